"""Under a host that runs as root, the programs that parse a project's data run as that project's system user."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from harness.cluster import Cluster, row, wait_until
from harness.import_process import process_status, sleeping_import
from harness.imports import sql
from harness.processes import children
from harness.servers import Servers

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture(scope="module")
def ogel(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


def identity(pid: int) -> list[list[str]]:
    status = process_status(pid)
    return [status["Uid"], status["Gid"], status["Groups"]]


def user_of(url: str) -> list[list[str]]:
    with psycopg.connect(url) as connection:
        return identity(row(connection, "SELECT pg_backend_pid()")[0])


def test_an_import_runs_as_the_user_of_its_project(ogel: Cluster, tmp_path: Path) -> None:
    (file := tmp_path / "dump.sql").write_text("SELECT pg_sleep(600);")
    with sleeping_import(ogel, file, "imported") as (job, backend):
        assert identity(job) == identity(backend)
        assert "0" not in identity(job)[0]


def client_programs(host: int) -> dict[str, list[list[str]]]:
    """The identities of the running pg_dump and pg_restore of a host."""
    found = {}
    with suppress(FileNotFoundError, ProcessLookupError):
        for pid in children(host):
            if (name := process_status(pid)["Name"][0]) in ("pg_dump", "pg_restore"):
                found[name] = identity(pid)
    return found


def test_the_programs_of_a_diff_run_as_the_user_of_its_project(ogel: Cluster) -> None:
    url = ogel.ogel("project", "create", "compared")["connection_string"]
    sql(ogel.ogel("branch", "create", "dev", "-p", "compared")["connection_string"], "CREATE TABLE t ()")
    host, user = ogel.node("host")["process"]["pid"], user_of(url)
    seen: dict[str, list[list[str]]] = {}

    def observe_diff() -> bool:
        with ThreadPoolExecutor() as pool:
            diff = pool.submit(ogel.ogel, "diff", "dev", "-p", "compared")
            while not wait([diff], timeout=0.001).done:
                seen.update(client_programs(host))
        diff.result()
        return len(seen) == 2

    wait_until(observe_diff, "both programs are observed")
    assert seen == {"pg_dump": user, "pg_restore": user}


@pytest.mark.slow
def test_a_stopped_project_keeps_its_user(ogel: Cluster) -> None:
    first = ogel.ogel("project", "create", "first")["connection_string"]
    user = user_of(first)
    ogel.ogel("compute", "stop", "-p", "first")
    assert user_of(ogel.ogel("project", "create", "second")["connection_string"]) != user
    ogel.ogel("compute", "start", "-p", "first")
    assert user_of(first) == user


def test_the_host_follows_no_link_to_the_socket_of_another_project(ogel: Cluster) -> None:
    def socket(name: str) -> Path:
        query = "SELECT min(pid), current_setting('port') FROM pg_stat_activity"
        ((pid, port),) = sql(ogel.ogel("project", "create", name)["connection_string"], query)
        return next(Path(f"/proc/{pid}/cwd").resolve().parent.glob(f"socket/.s.PGSQL.{port}"))

    own, other = socket("linking"), socket("linked")
    own.unlink()
    own.symlink_to(other)
    assert ogel.run("role", "create", "stray", "-p", "linking").returncode == 1
    other_url = ogel.ogel("url", "-p", "linked")["connection_string"]
    assert sql(other_url, "SELECT FROM pg_roles WHERE rolname = 'stray'") == []


def test_services_give_up_root_and_keep_their_data(make_servers: Callable[..., Servers]) -> None:
    servers = make_servers(pageservers=1).start()
    servers.sql("CREATE TABLE t AS SELECT 1 AS a")
    servers.stop()
    kinds = ["safekeeper", "pageserver", "control-plane", "proxy"]
    servers.env = {kind: {"OGEL_RUN_AS": "10001"} for kind in kinds}
    subprocess.run(["chown", "-R", "10001", servers.keys, servers.dir / "remote"], check=True)
    assert servers.start().sql("UPDATE t SET a = a + 1 RETURNING a") == [(2,)]
    for kind in kinds:
        assert identity(servers.processes[f"{kind}-1"].pid) == [["10001"] * 4, ["10001"] * 4, []]
