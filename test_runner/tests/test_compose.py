"""docker-compose.yml keeps its promises: SQL soon after `up`, and whatever is killed, re-created or thrown away, nothing acknowledged is lost."""

import json
import re
import shlex
import subprocess
import time
from pathlib import Path
from typing import Iterator

import psycopg
import pytest

from harness.cluster import RELEASE, ROOT, wait_until
from harness.composed import SERVICES, ComposeProject
from harness.encryption import files_with, new_key
from harness.engine import Engine
from harness.ministack import BUCKET, Ministack
from harness.recorder import Recorder
from harness.runbooks import execute, take_first_steps

LIMIT_MB = {"safekeeper": 80, "pageserver": 80, "control-plane": 80, "proxy": 80, "compute": 280}

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def engine() -> Iterator[Engine]:
    engine = Engine()
    yield engine
    engine.stop()


@pytest.fixture(scope="module")
def sizes(engine: Engine) -> dict[str, int]:
    return engine.build()


@pytest.fixture(scope="module")
def project(engine: Engine, sizes: dict[str, int]) -> Iterator[ComposeProject]:
    project = ComposeProject(engine)
    try:
        yield project
    finally:
        project.write_transcript(RELEASE.parent / "compose-transcript.txt")
        project.remove()


@pytest.fixture(scope="module")
def recorder(project: ComposeProject) -> Recorder:
    """Remembers over all tests of this module what was acknowledged."""
    seconds = project.up()
    assert seconds <= 30, f"SQL took {seconds:.1f} s"
    return Recorder(project, writers=2).create()


def commits_go_on(recorder: Recorder, count: int = 20) -> None:
    before = recorder.count()
    wait_until(lambda: recorder.count() >= before + count, "commits go on", timeout_s=120)


def test_images_are_small(sizes: dict[str, int]):
    megabytes = {target: size / 1e6 for target, size in sizes.items()}
    print(", ".join(f"{target} {size:.1f} MB" for target, size in megabytes.items()))
    for target, size in megabytes.items():
        assert size <= LIMIT_MB[target], f"the image {target} has {size:.1f} MB"


@pytest.mark.parametrize("target", SERVICES)
def test_no_service_runs_as_root(project: ComposeProject, recorder: Recorder, target: str):
    """Of the computes only PostgreSQL: their supervisors are another user, so that no superuser of a database reads the secrets."""
    processes = family(project.container(target)["State"]["Pid"])
    if target == "computes":
        owners = {user for user, program in processes if program == "postgres"}
        assert owners and min(owners) >= 200_000, processes
    else:
        assert {user for user, _ in processes} == {10001}, processes


def family(pid: int) -> list[tuple[int, str]]:
    """User and program of a process and of all that descend from it."""
    lines = subprocess.run(["ps", "-e", "-o", "pid=,ppid=,uid=,comm="], capture_output=True, text=True, check=True).stdout.splitlines()
    processes = [(int(own), int(parent), int(user), program) for own, parent, user, program in (line.split(None, 3) for line in lines)]
    members = {pid}
    while children := {own for own, parent, _, _ in processes if parent in members} - members:
        members |= children
    return [(user, program) for own, _, user, program in processes if own in members]


@pytest.mark.parametrize("service", SERVICES)
def test_a_killed_process_loses_nothing(project: ComposeProject, recorder: Recorder, service: str):
    recorder.start()
    commits_go_on(recorder)
    project.kill_process(service)
    commits_go_on(recorder)
    recorder.stop().check()


@pytest.mark.parametrize("service", SERVICES)
def test_a_recreated_container_loses_nothing(project: ComposeProject, recorder: Recorder, service: str):
    recorder.start()
    commits_go_on(recorder)
    old = project.compose_id(service)
    project.compose("up", "-d", "--no-build", "--no-deps", "--force-recreate", service)
    assert project.compose_id(service) != old
    project.healthy(service)
    commits_go_on(recorder)
    recorder.stop().check()


@pytest.mark.parametrize("place", ["in its container", "from outside"])
def test_the_readmes_first_steps(project: ComposeProject, recorder: Recorder, tmp_path: Path, place: str):
    """The same commands as on a laptop, by the program in the container and by one that has logged in."""
    inside = shlex.join([*project.engine.compose, "-p", project.name, "-f", str(ROOT / "docker-compose.yml"), "exec", "-T", "control-plane", "ogel"])
    env = project.env | {"HOME": str(tmp_path), "PATH": f"{RELEASE}:{project.env['PATH']}"}
    env.pop("XDG_CONFIG_HOME", None)
    ogel = ""
    if place == "in its container":
        ogel = f'ogel() {{ {inside} "$@"; }}\n'
    else:
        (shown,) = set(re.findall(r"loaded the TLS certificate.*?((?:[0-9A-F]{2}:){31}[0-9A-F]{2})", project.logs("proxy", 4000)))
        key = subprocess.run([*shlex.split(inside), "key", "create", "laptop"], env=env, capture_output=True, text=True, check=True).stdout
        login = ["ogel", "login", f"https://127.0.0.1:{project.port}", "--fingerprint", shown]
        subprocess.run(login, env=env | {"OGEL_API_KEY": key.strip()}, cwd=tmp_path, check=True)
    take_first_steps(env, tmp_path, ogel)
    # A dump goes out of one branch and into another. Who names only the database is let in again when there is one branch.
    end = """
    ogel exec dev pg_dump --table notes > dump.sql
    ogel psql -- -c 'DROP TABLE notes'
    ogel psql main < dump.sql
    test "$(ogel psql --at "$(date -Ins)" -- -Atc 'SELECT count(*) FROM notes')" = 1000
    ogel psql -- -c 'DROP TABLE notes'
    for branch in dev dev-before-1; do ogel branch delete $branch -p main; done
    """
    subprocess.run(["bash", "-euo", "pipefail", "-c", ogel + end], env=env, cwd=tmp_path, check=True, timeout=240)


def test_a_project_of_17_is_upgraded_while_its_client_waits(project: ComposeProject, recorder: Recorder):
    """The host's container has both versions, and the users and folders that pg_upgrade needs."""

    def ogel(*args: str) -> dict:
        return json.loads(project.compose("exec", "-T", "control-plane", "ogel", "--json", *args))

    major = "SELECT current_setting('server_version_num')::int / 10000, sum(n) FROM t"
    url = ogel("project", "create", "old", "--pg-version", "17")["connection_string"]
    with psycopg.connect(url, autocommit=True, host="127.0.0.1", port=project.port) as client:
        client.execute("CREATE TABLE t AS SELECT generate_series(1, 100) AS n")
        assert client.execute(major).fetchone() == (17, 5050)
        assert ogel("upgrade", "main", "-p", "old", "--try")["state"] == "done"
        assert ogel("upgrade", "main", "-p", "old", "--yes")["state"] == "done"
        assert client.execute(major).fetchone() == (18, 5050)
    assert project.sql("SELECT current_setting('server_version_num')::int / 10000") == [(18,)]
    ogel("project", "delete", "old", "--yes")


def test_all_stop_cleanly_within_their_grace(project: ComposeProject, recorder: Recorder):
    project.compose("stop")
    for service in SERVICES:
        state = project.container(service)["State"]
        assert state["ExitCode"] == 0, f"{service} was stopped with {state['ExitCode']}:\n{project.logs(service)}"
    project.up()
    recorder.check()


def test_down_and_up_loses_nothing(project: ComposeProject, recorder: Recorder):
    recorder.start()
    commits_go_on(recorder)
    recorder.stop()
    project.compose("down")
    seconds = project.up()
    assert seconds <= 30, f"SQL took {seconds:.1f} s"
    recorder.check()


def test_the_pageservers_volume_may_be_deleted(project: ComposeProject, recorder: Recorder):
    recorder.start()
    commits_go_on(recorder)
    started = time.monotonic()
    project.compose("rm", "-s", "-f", "pageserver")
    project.engine.run("volume", "rm", project.volume("pageserver"))
    project.compose("up", "-d", "--no-build", "--no-deps", "pageserver")
    project.healthy("pageserver")
    commits_go_on(recorder)
    project.note("pageserver and its volume removed, made again, commits seen", time.monotonic() - started)
    recorder.stop().check()
    # Nor is anything kept in the compute's memory only.
    project.compose("up", "-d", "--no-build", "--no-deps", "--force-recreate", "computes")
    project.serves()
    recorder.check()


@pytest.mark.parametrize("name, env", [
    ("compose-lost-safekeeper", {}),
    ("compose-lost-pageserver", {}),
    # A change of the environment makes new containers, as a new image does.
    ("compose-upgrade", {"OGEL_LOG_FORMAT": "json"}),
])
def test_runbook(project: ComposeProject, recorder: Recorder, name: str, env: dict[str, str]):
    recorder.start()
    commits_go_on(recorder)
    started = time.monotonic()
    before = project.compose_id("computes")
    execute(name, project.env | {"COMPOSE_PROJECT_NAME": project.name} | env, ROOT)
    project.note(f"runbook {name}", time.monotonic() - started)
    commits_go_on(recorder)
    recorder.stop().check()
    assert (project.compose_id("computes") != before) == bool(env)


def test_encryption_is_enabled_under_load(project: ComposeProject, recorder: Recorder, tmp_path: Path):
    """The following tests of this project run with encryption."""
    text = "confidential7f3a"

    def volumes_with_text() -> list[str]:
        inspect = ["volume", "inspect", "--format", "{{.Mountpoint}}"]
        paths = {name: project.engine.run(*inspect, project.volume(name)).stdout for name in ("objects", "pageserver")}
        return [name for name, path in paths.items() if files_with(text, Path(path.strip()))]

    project.sql(f"CREATE TABLE notes AS SELECT '{text}' AS note")
    project.compose("restart", "pageserver")
    wait_until(lambda: volumes_with_text() == ["objects", "pageserver"], "the text is stored in clear")
    recorder.start()
    commits_go_on(recorder)
    project.env["OGEL_KEY"] = Path(new_key(tmp_path / "key").removeprefix("file:")).read_text().strip()
    execute("compose-upgrade", project.env | {"COMPOSE_PROJECT_NAME": project.name}, ROOT)
    project.compose("exec", "-T", "pageserver", "pageserver", "encryption", "wait")
    commits_go_on(recorder)
    recorder.stop().check()
    status = json.loads(project.compose("exec", "-T", "pageserver", "pageserver", "encryption", "status", "--json"))
    assert (status["is_complete"], volumes_with_text(), project.sql("TABLE notes")) == (True, [], [(text,)])


def test_two_pageservers_stand_in_for_each_other(project: ComposeProject, recorder: Recorder):
    """The cluster grows to two and shrinks again while it is written to. Both have the one name `pageserver`."""

    def ogel(*args: str) -> dict:
        return json.loads(project.compose("exec", "-T", "control-plane", "ogel", "--json", "pageserver", *args))

    def states() -> dict[int, str]:
        return {one["number"]: one["state"] for one in ogel("list")["pageservers"]}

    def pages_are_read() -> None:
        commits_go_on(recorder)
        assert project.sql("SELECT count(*) FROM larger_than_memory") == [(100_000,)]

    project.sql("CREATE TABLE larger_than_memory AS SELECT generate_series(1, 100000) AS n")
    recorder.start()
    first = project.compose_id("pageserver")
    project.compose("up", "-d", "--no-build", "--no-deps", "--no-recreate", "--scale", "pageserver=2", "pageserver")
    wait_until(lambda: states() == {1: "well", 2: "well"}, "the control plane finds both")
    (second,) = set(project.compose_ids("pageserver")) - {first}
    assert ogel("move", "main", "2")["pageserver"] == 2
    pages_are_read()
    for container, number in ((second, 2), (first, 1)):
        project.engine.run("kill", container)
        started = time.monotonic()
        wait_until(lambda: states()[number] == "lost", f"pageserver {number} is given up")
        pages_are_read()
        project.note(f"pageserver {number} of two killed, until pages were read", time.monotonic() - started)
        project.engine.run("start", container)
        wait_until(lambda: states() == {1: "well", 2: "well"}, "both are back")
    assert ogel("drain", "2")["projects"] == 0
    project.compose("up", "-d", "--no-build", "--no-deps", "--no-recreate", "pageserver")
    wait_until(lambda: states()[2] == "lost", "the second one is gone")
    ogel("forget", "2")
    assert states() == {1: "well"}
    pages_are_read()
    project.sql("DROP TABLE larger_than_memory")
    recorder.stop().check()


def test_the_copier_makes_whole_copies(project: ComposeProject, recorder: Recorder):
    """Into a folder of its own container, which is no lock: it says that, and nothing else."""
    project.env["OGEL_SECOND_REMOTE"] = "file:///tmp/second"
    try:
        project.compose("--profile", "second-store", "up", "-d", "--no-build", "--no-deps", "copier")
        project.healthy("copier")
        ask = ["--profile", "second-store", "exec", "-T", "copier", "wget", "-qO-", "http://127.0.0.1:9899/v1/status"]
        wait_until(lambda: json.loads(project.compose(*ask))["age_s"] is not None, "there is a whole copy", timeout_s=120)
        status = json.loads(project.compose(*ask))
        assert status["is_locked"] is False and len(status["troubles"]) == 1, status
    finally:
        project.compose("--profile", "second-store", "rm", "-s", "-f", "copier")
        del project.env["OGEL_SECOND_REMOTE"]


def test_with_a_bucket(engine: Engine, sizes: dict[str, int]):
    """The S3 override: nothing lies in the volume, and nothing is lost with the pageserver's. A key that is refused is said, not waited for."""
    server = Ministack(engine.host_address())
    settings = server.environment("")
    bucket = {name: settings[name] for name in ("OGEL_S3_ENDPOINT", "OGEL_S3_REGION", "OGEL_S3_ACCESS_KEY_ID", "OGEL_S3_SECRET_ACCESS_KEY")}
    project = ComposeProject(engine, bucket | {"OGEL_S3_BUCKET": BUCKET})
    try:
        seconds = project.up()
        assert seconds <= 30, f"SQL took {seconds:.1f} s"
        recorder = Recorder(project, writers=2).create().start()
        commits_go_on(recorder)
        project.compose("rm", "-s", "-f", "pageserver")
        project.engine.run("volume", "rm", project.volume("pageserver"))
        project.compose("up", "-d", "--no-build", "--no-deps", "pageserver")
        project.healthy("pageserver")
        commits_go_on(recorder)
        recorder.stop()
        project.compose("down")
        project.up()
        recorder.check()
        project.env["OGEL_S3_BUCKET"] = "no-such-bucket"
        started = time.monotonic()
        project.compose("up", "-d", "--no-build", "--no-deps", "--force-recreate", "pageserver")
        wait_until(lambda: "OGEL_REMOTE" in project.logs("pageserver"), "the pageserver says what to change", timeout_s=10)
        project.note("an absent bucket, until the log names the variable", time.monotonic() - started)
    finally:
        project.write_transcript(RELEASE.parent / "compose-s3-transcript.txt")
        project.remove()
        server.stop()


def test_the_bucket_must_be_named(project: ComposeProject):
    """The S3 override says which variable is missing before anything is started."""
    command = [*project.engine.compose, "-f", "docker-compose.yml", "-f", "docker-compose.s3.yml", "config"]
    bucket = {"OGEL_S3_BUCKET": "pages", "OGEL_S3_ENDPOINT": "https://s3.example", "OGEL_S3_ACCESS_KEY_ID": "id", "OGEL_S3_SECRET_ACCESS_KEY": "secret"}
    complete = subprocess.run(command, cwd=ROOT, env=project.env | bucket, capture_output=True, text=True)
    assert complete.returncode == 0, complete.stderr
    assert complete.stdout.count("s3://pages/ogelbase") == 7 and "file:///objects" not in complete.stdout
    for variable in bucket:
        without = {name: value for name, value in bucket.items() if name != variable}
        done = subprocess.run(command, cwd=ROOT, env=project.env | without, capture_output=True, text=True)
        assert done.returncode != 0 and f"set {variable}" in done.stderr, done.stderr
