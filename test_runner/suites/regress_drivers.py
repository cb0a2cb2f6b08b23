"""The suites of drivers through the proxy, beside the same suites without it (`make regress-drivers`).

asyncpg, pg8000 and tokio-postgres in the versions named here and in `requirements/drivers.txt`, libpq's pipelines, and
pgbench in its three modes. All clients share as few connections to the compute as they can. A test that ends otherwise
than without the proxy is printed, and fails this command unless it is one of those that `test_runner/README.md` names.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import psycopg

from harness.cluster import Cluster, pg_bin, pg_manifest
from suites.regress import Server, project

TEST_RUNNER = Path(__file__).parents[1]
TOKIO_POSTGRES = "0.7.13"
PASSWORD = "boss"
# They compare numbers of server processes, end a process by its number, or log in as a new role without naming the
# compute.
KNOWN = {
    "test_listen_02",
    "test_listen_notletters",
    "test_pool_min_size_restored_after_idle_connection_loss",
    "test_notify",
    "test_notify_with_payload",
    "test_broken_pipe_read",
    "test_broken_pipe_flush",
    "test_password_bytes",
    "test_bytes_password",
    "testBytesPassword",
}
# These tests of asyncpg race with the server: those of the pool must connect within 100 ms, and the last one must
# receive an error before it has sent 4 MB. They have failed only if every attempt has.
RACES = (
    "test_pool_04",
    "test_pool_08",
    "test_pool_09",
    "test_pool_handles_inactive_connection_errors",
    "test_pool_remote_close",
    "test_executemany_server_failure_during_writes",
)
ATTEMPTS = 5

Results = dict[str, str]


@dataclass(frozen=True)
class Suite:
    """`connections`: how many serve all clients that need none of their own."""

    connections: int
    run: Callable[[Server, str, Path], Results]


def python_of_drivers() -> str:
    return subprocess.check_output([TEST_RUNNER / "venv", "path", "drivers"], text=True).strip()


def source_of(package: str, work: Path) -> Path:
    """The source distribution of a driver, in the version that is installed: it has the tests."""
    version = re.search(rf"^{package}==(\S+)", (TEST_RUNNER / "requirements/drivers.txt").read_text(), re.M)
    assert version, package
    named = f"{package}=={version[1]}"
    download = ["-m", "pip", "download", "--quiet", "--no-deps", f"--no-binary={package}", f"--dest={work}", named]
    subprocess.run([python_of_drivers(), *download], check=True)
    shutil.unpack_archive(next(work.glob(f"{package}-*.tar.gz")), work)
    return next(path for path in work.glob(f"{package}-*") if path.is_dir())


def pytest(tests: Path, server: Server, user: str, *options: str) -> Results:
    """Names with how they ended."""
    report = tests.parent / "report.xml"
    login = {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": user, "PGPASSWORD": PASSWORD}
    environment = {**os.environ, **login, "PGDATABASE": "postgres", "PGSSLMODE": "disable"}
    command = [python_of_drivers(), "-m", "pytest", "-q", "--timeout=60", f"--junitxml={report}", *options, tests.name]
    with (tests.parent / "output.txt").open("w") as output:
        ended = subprocess.run(command, cwd=tests.parent, env=environment, stdout=output, stderr=subprocess.STDOUT)
    if ended.returncode > 1:
        sys.exit(f"pytest did not come to the end of {tests}: {Path(output.name).read_text()[-2000:]}")
    ends = {}
    for case in ElementTree.parse(report).iter("testcase"):
        outcome = next((child.tag for child in case if child.tag in ("failure", "error", "skipped")), "passed")
        ends[f"{case.get('classname')}.{case.get('name')}"] = outcome
    return ends


def asyncpg(server: Server, user: str, work: Path) -> Results:
    # Beside the source the tests would import that instead of what is installed.
    tests = work / "asyncpg-tests" / "tests"
    shutil.copytree(source_of("asyncpg", work) / "tests", tests)
    ignored = "--ignore-glob=*/test__*"
    ends = pytest(tests, server, user, ignored)
    for _ in range(ATTEMPTS - 1):
        if lost := [name.split(".")[-1] for name, end in ends.items() if name.endswith(RACES) and end == "failure"]:
            ends |= pytest(tests, server, user, ignored, "-k", " or ".join(lost))
    return ends


def pg8000(server: Server, user: str, work: Path) -> Results:
    tests = work / "pg8000-tests" / "test"
    shutil.copytree(source_of("pg8000", work) / "test", tests)
    for file in tests.glob("*/conftest.py"):
        file.write_text(file.read_text().replace('"user": "postgres"', f'"user": "{user}", "database": "postgres"'))
    return pytest(tests, server, user, "--benchmark-skip", "--ignore-glob=*/auth/*", "--ignore-glob=*/test_readme.py")


def tokio_postgres(server: Server, user: str, work: Path) -> Results:
    """Its tests name port and users in their text."""
    fetched = work / "fetched"
    (fetched / "src").mkdir(parents=True)
    (fetched / "src" / "lib.rs").touch()
    manifest = fetched / "Cargo.toml"
    wanted = f'tokio-postgres = "={TOKIO_POSTGRES}"'
    manifest.write_text(f'[package]\nname = "fetched"\nedition = "2021"\n[dependencies]\n{wanted}\n[workspace]\n')
    asked = ["cargo", "metadata", "--format-version=1", f"--manifest-path={manifest}"]
    packages = json.loads(subprocess.run(asked, check=True, capture_output=True).stdout)["packages"]
    source = next(Path(one["manifest_path"]).parent for one in packages if one["name"] == "tokio-postgres")
    crate = work / "tokio-postgres"
    shutil.copytree(source, crate)
    endpoint = user.partition(".")[1:]
    for file in crate.glob("tests/**/*.rs"):
        text = file.read_text().replace("5433", str(server.port))
        text = re.sub(r"user=postgres\b", f"user={user} password={PASSWORD} dbname=postgres", text)
        file.write_text(re.sub(r"user=(\w+_user)\b", lambda found: f"user={found[1]}{''.join(endpoint)}", text))
    features = tomllib.loads((crate / "Cargo.toml").read_text())["features"]
    chosen = ",".join(name for name in features if name.startswith("with-") or name == "array-impls")
    command = ["cargo", "test", "--test=test", f"--features={chosen}", "--no-fail-fast"]
    environment = {**os.environ, "CARGO_TARGET_DIR": str(work / "target")}
    said = subprocess.run(command, cwd=crate, env=environment, capture_output=True, text=True)
    (crate / "output.txt").write_text(said.stdout + said.stderr)
    return dict(re.findall(r"^test (\S+) \.\.\. (ok|FAILED|ignored)", said.stdout, re.M))


def libpq_pipeline(server: Server, user: str, work: Path) -> Results:
    program = Path(pg_manifest()["patched"]) / "suites/modules/libpq_pipeline/libpq_pipeline"
    names = subprocess.run([program, "tests"], check=True, capture_output=True, text=True).stdout.split()
    login = f"host=127.0.0.1 port={server.port} user={user} password={PASSWORD} dbname=postgres"
    return {name: str(subprocess.run([program, name, login], capture_output=True).returncode) for name in names}


def pgbench(server: Server, user: str, work: Path) -> Results:
    """Every transaction is done, and the sums agree."""
    url = f"postgresql://{user}:{PASSWORD}@127.0.0.1:{server.port}/postgres"
    subprocess.run([pg_bin("pgbench"), "-i", "-q", url], check=True, capture_output=True)
    sums = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history"
    ends = {}
    for mode in ("simple", "extended", "prepared"):
        command = [pg_bin("pgbench"), "-n", "-M", mode, "-c", "10", "-t", "200", url]
        said = subprocess.run(command, capture_output=True, text=True)
        done = re.search(r"actually processed: (\S+)", said.stdout)
        with psycopg.connect(url) as connection:
            ends[mode] = f"{done[1] if done else said.stderr}, {connection.execute(sums).fetchone()}"
    return ends


SUITES = {
    "asyncpg": Suite(1, asyncpg),
    "pg8000": Suite(1, pg8000),
    "tokio-postgres": Suite(1, tokio_postgres),
    # Its test `cancel` watches one connection from another.
    "libpq_pipeline": Suite(4, libpq_pipeline),
    "pgbench": Suite(4, pgbench),
}


def run(name: str, proxy: bool, keep: bool) -> Results:
    """A suite on a project of its own."""
    os.environ["OGEL_POOL_SIZE"] = str(SUITES[name].connections)
    cluster = Cluster()
    try:
        server = project(cluster.up(), proxy, {})
        endpoint = server.environment.get("PGOPTIONS", "").removeprefix("endpoint=")
        user = f"{server.user}.{endpoint}" if endpoint else server.user
        with psycopg.connect(f"postgresql://{user}:{PASSWORD}@127.0.0.1:{server.port}/postgres") as connection:
            for role in ("pass_user", "md5_user", "scram_user"):
                connection.execute(f"CREATE ROLE {role} LOGIN PASSWORD 'password'")
            for extension in ("hstore", "citext", "ltree"):
                connection.execute(f"CREATE EXTENSION {extension}")
        work = cluster.dir / "suites"
        work.mkdir()
        return SUITES[name].run(server, user, work)
    finally:
        if keep:
            print(f"kept: {cluster.dir}", file=sys.stderr)
        else:
            cluster.remove()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("suites", nargs="*", metavar="SUITE", help=f"{', '.join(SUITES)} [default: all]")
    parser.add_argument("--keep", action="store_true", help="keep the clusters and what the suites have printed")
    args = parser.parse_args()
    if unknown := set(args.suites) - set(SUITES):
        parser.error(f"no suite is called {' '.join(sorted(unknown))}: there are {', '.join(SUITES)}")
    ok = True
    for name in args.suites or SUITES:
        without, through = (run(name, proxy, args.keep) for proxy in (False, True))
        differing = [test for test in without | through if without.get(test) != through.get(test)]
        new = [test for test in differing if re.split(r"[.:]", test)[-1].partition("[")[0] not in KNOWN]
        print(f"{name:<16} {len(without) - len(differing):>4} of {len(without):>4} tests end as without the proxy")
        for test in differing:
            known = "" if test in new else " (known)"
            print(f"    {test}: {without.get(test)}, through the proxy {through.get(test)}{known}")
        ok &= bool(without) and not new
    return 0 if ok else 1


if __name__ == "__main__":
    sys.exit(main())
