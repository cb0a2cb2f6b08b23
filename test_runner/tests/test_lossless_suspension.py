"""A suspension or a stop loses nothing, or does not happen. A failed one ends the sessions, and is reported."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.cluster import Cluster, freeze, wait_until
from harness.project import MakeProject, Project, project_cluster

# About 160 incompressible bytes per row.
UNLOGGED = "CREATE UNLOGGED TABLE u AS SELECT sha512(int4send(i)) || sha512(int4send(-i)) FROM generate_series(1, {}) i"
COUNT = "SELECT count(*) FROM u"


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[Cluster]:
    """The tests stop its services, and fill its disk. An exhausted budget shortens the idle timeout to a second."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OGEL_MINUTE_S", "1")
        with project_cluster() as cluster:
            yield cluster


def set_timeout(project: Project, seconds: int) -> None:
    project.api.ask("PATCH", project.endpoint_path(), {"endpoint": {"suspend_timeout_seconds": seconds}})


def why(project: Project) -> dict[str, Any]:
    return dict(project.api.ask("GET", f"/ogel/v1/projects/{project.id}/why")[0])


def wait_for_obstacle(project: Project, kind: str) -> dict[str, Any]:
    """The response omits the obstacle while the host or the pageserver is slow."""
    return dict(wait_until(lambda: (found := why(project)).get("obstacle") == kind and found, f"{kind} is reported"))


def has_no_client(project: Project) -> bool:
    return bool(project.cluster.http("host", f"/v1/computes/{project.endpoint()}")["clients"] == 0)


def suspend_on_host(project: Project) -> dict[str, Any]:
    """Sends the request of a control plane whose own checks have just passed."""
    path, body = f"/v1/computes/{project.endpoint()}", json.dumps({"idle_s": 0, "because": "it was idle"}).encode()
    wait_until(lambda: has_no_client(project), "the proxy releases the compute")
    return dict(project.cluster.http("host", f"{path}/suspend", "POST", body, "application/json"))


def obstacle_of(response: dict[str, Any]) -> str | None:
    return None if response["stopped"] else response["obstacle"]["kind"]


def pid_file(project: Project) -> Path:
    (path,) = project.compute_dir().glob("lives/*/pgdata/postmaster.pid")
    return path


@contextmanager
def blocked_shutdown(project: Project) -> Iterator[int]:
    """Freezes the process that saves the compute's state, and returns its ID."""
    postmaster = pid_file(project).read_text().split()[0]
    children = Path(f"/proc/{postmaster}/task/{postmaster}/children").read_text().split()

    def is_state_keeper(pid: str) -> bool:
        with suppress(OSError):
            return b"ogel state keeper" in Path(f"/proc/{pid}/cmdline").read_bytes()
        return False

    (keeper,) = map(int, filter(is_state_keeper, children))
    freeze(keeper)
    try:
        yield keeper
    finally:
        with suppress(ProcessLookupError):
            os.kill(keeper, signal.SIGCONT)


@pytest.mark.parametrize("enforced", ["no", pytest.param("yes", marks=pytest.mark.slow)])
def test_an_exhausted_budget_empties_no_table(make_project: MakeProject, enforced: str) -> None:
    project, witness = make_project(**{"ogel.unlogged_save_limit": "1MB"}), make_project()
    project.sql(UNLOGGED.format(10_000))
    project.cluster.ogel("project", "limits", project.name, "--hours", "0", "--enforce-budget", enforced)
    set_timeout(project, 1)
    set_timeout(witness, 4)
    witness.sql("SELECT 1")
    wait_until(witness.is_suspended, "the project with the longer timeout is suspended")
    assert not project.is_suspended()
    project.cluster.ogel("project", "limits", project.name, "--hours", "none", "--enforce-budget", "no")
    assert project.sql(COUNT) == [(10_000,)]
    wait_for_obstacle(project, "unlogged_tables")


def test_a_subscriber_is_suspended_only_by_its_own_timeout(make_project: MakeProject) -> None:
    publisher, subscriber, witness = make_project(wal_level="logical"), make_project(), make_project()
    publisher.sql("CREATE TABLE t AS SELECT 1 AS id; CREATE PUBLICATION p FOR TABLE t")
    subscriber.sql("CREATE TABLE t (id int)")
    subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION '{publisher.url()}' PUBLICATION p")
    wait_until(lambda: subscriber.sql("TABLE t"), "the table is copied")
    # The idle timeout of the subscriber remains the default, but expires at once.
    subscriber.cluster.ogel("project", "limits", subscriber.name, "--hours", "0", "--enforce-budget", "no")
    set_timeout(witness, 5)
    witness.sql("SELECT 1")
    wait_until(witness.is_suspended, "the project with the longer timeout is suspended")
    assert not subscriber.is_suspended()
    wait_until(lambda: "subscription" in why(subscriber).get("busy", ""), "the reason is shown")
    set_timeout(subscriber, 1)
    wait_until(subscriber.is_suspended, "the subscriber is suspended")


@contextmanager
def without_quorum(cluster: Cluster, fault: str) -> Iterator[None]:
    with ExitStack() as recovery:
        for node in ("safekeeper-1", "safekeeper-2"):
            cluster.chaos(fault, node)
            recovery.callback(cluster.chaos, "resume", node)
        yield


def assert_stops_are_refused(project: Project) -> None:
    for command in (["compute", "restart"], ["compute", "stop"], ["project", "publish", project.name]):
        refused = project.run(*command)
        assert refused.returncode == 1 and "--accept-loss" in refused.stderr, refused.stderr
    assert "--accept-loss" in project.api.refusal("POST", f"{project.endpoint_path()}/suspend")
    assert "--accept-loss" in project.api.refusal("DELETE", project.endpoint_path())
    assert not project.api.ask("GET", f"/projects/{project.id}")["project"]["settings"]["enable_logical_replication"]


def test_a_compute_without_a_quorum_keeps_running(project: Project) -> None:
    with project.connect() as session:
        session.execute(f"{UNLOGGED.format(1000)}; CREATE TABLE t AS SELECT 1 AS i; INSERT INTO t VALUES (2)")
        session.execute("SET synchronous_commit = off")
        before = why(project)
        with without_quorum(project.cluster, "kill"):
            session.execute("INSERT INTO t VALUES (3)")
            set_timeout(project, 1)
            assert obstacle_of(suspend_on_host(project)) == "quorum"
            during = wait_for_obstacle(project, "quorum")
            assert (during["is_awake"], during["since"]) == (True, before["since"])
            assert_stops_are_refused(project)
        wait_until(project.is_suspended, "the compute is suspended after the outage")
        assert session.execute(f"SELECT ({COUNT}), count(*) FROM t").fetchall() == [(1000, 3)]
    assert "last_loss" not in why(project)


def test_a_stop_is_refused_if_the_tables_cannot_be_measured(project: Project) -> None:
    project.sql(UNLOGGED.format(1000))
    postmaster = int(pid_file(project).read_text().split()[0])
    freeze(postmaster)
    try:
        assessment = project.cluster.http("host", f"/v1/computes/{project.endpoint()}/suspension")
    finally:
        os.kill(postmaster, signal.SIGCONT)
    assert assessment["obstacle"] and assessment["stop_obstacle"]


@pytest.mark.slow
def test_a_suspension_detects_safekeepers_that_have_just_frozen(project: Project) -> None:
    """The compute is connected to them, and all of its WAL is committed."""
    project.sql(UNLOGGED.format(1000))
    wait_until(lambda: has_no_client(project), "the proxy releases the compute")
    with without_quorum(project.cluster, "stop"):
        assert obstacle_of(suspend_on_host(project)) == "quorum"
    assert project.sql(COUNT) == [(1000,)]


@pytest.fixture
def small_disk(shared_cluster: Cluster) -> Iterator[Path]:
    """Holds the directories of the computes that start from now on."""
    directory = shared_cluster.dir / "host/computes"
    command = ["mount", "-t", "tmpfs", "-o", "size=2g,mode=711", "tmpfs", str(directory)]
    mounted = subprocess.run(command, capture_output=True, text=True)
    if mounted.returncode != 0:
        pytest.skip(f"no tmpfs can be mounted here: {mounted.stderr.strip()}")
    yield directory
    subprocess.run(["umount", "--lazy", directory], check=True)


def leave_free(disk: Path, megabytes: int) -> None:
    size = shutil.disk_usage(disk).used + (megabytes << 20)
    subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)


def test_computes_do_not_count_on_the_same_disk_space(small_disk: Path, make_project: MakeProject) -> None:
    """Each has 8 MB of unlogged rows, and needs 16 MB more."""
    projects = [make_project(**{"ogel.file_cache_size": "0"}) for _ in range(2)]
    for project in projects:
        project.sql(UNLOGGED.format(50_000))
    leave_free(small_disk, 4)
    assert obstacle_of(suspend_on_host(projects[0])) == "disk_space"
    wait_for_obstacle(projects[0], "disk_space")
    assert_stops_are_refused(projects[0])
    reset = projects[0].run("branch", "reset", "main", "--to", "now", "--keep", "yes")
    assert reset.returncode == 1 and "--accept-loss" in reset.stderr, reset.stderr
    # A shutdown that stays blocked for ten seconds is forced, so neither request may have to wait for the proxy.
    wait_until(lambda: all(map(has_no_client, projects)), "the proxy releases both computes")
    leave_free(small_disk, 28)
    with ThreadPoolExecutor() as pool, blocked_shutdown(projects[0]), blocked_shutdown(projects[1]):
        responses = [pool.submit(suspend_on_host, project) for project in projects]
        wait(responses, return_when=FIRST_COMPLETED)
    assert {obstacle_of(response.result()) for response in responses} == {None, "disk_space"}
    leave_free(small_disk, 1024)
    assert [project.sql(COUNT) for project in projects] == [[(50_000,)]] * 2
    leave_free(small_disk, 4)
    stopped = projects[0].run("compute", "stop", "--accept-loss")
    assert stopped.returncode == 0 and "warning" in stopped.stderr, stopped.stderr


@pytest.mark.slow
def test_a_stop_needs_no_space_for_a_second_copy(small_disk: Path, make_project: MakeProject) -> None:
    project = make_project(**{"ogel.file_cache_size": "0", "shared_buffers": "16MB"})
    project.sql(UNLOGGED.format(600_000))
    leave_free(small_disk, 70)
    assert "warning" not in project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    leave_free(small_disk, 1024)
    assert project.sql(COUNT) == [(600_000,)]


@pytest.mark.slow
def test_no_slot_is_lost_because_the_saved_tables_do_not_fit(small_disk: Path, make_project: MakeProject) -> None:
    project = make_project(**{"ogel.file_cache_size": "0", "wal_level": "logical"})
    project.sql(UNLOGGED.format(140_000))
    project.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
    leave_free(small_disk, 100)
    refused = project.run("compute", "stop")
    leave_free(small_disk, 1024)
    project.ogel("compute", "stop")
    wait_until(lambda: shutil.disk_usage(small_disk).used < 1 << 20, "the compute's directory is deleted")
    leave_free(small_disk, 150)
    failed = project.run("compute", "start")
    leave_free(small_disk, 1024)
    project.ogel("compute", "start")
    assert project.sql(f"SELECT ({COUNT}), wal_status FROM pg_replication_slots WHERE slot_name = 'feed'") == [
        (140_000, "reserved")
    ]
    assert (refused.returncode, failed.returncode) == (1, 1)


@pytest.mark.slow
def test_ogel_down_reports_a_loss(make_isolated_project: MakeProject) -> None:
    project = make_isolated_project()
    project.sql(UNLOGGED.format(1000))
    endpoint = project.endpoint()
    for node in ("safekeeper-1", "safekeeper-2"):
        project.cluster.chaos("kill", node)
    down = project.cluster.run("down")
    assert down.returncode == 0 and f"warning: {endpoint}" in down.stderr, down.stderr
    project.cluster.up("--no-compute")
    assert wait_until(lambda: why(project).get("last_loss"), "the loss is still shown")["unlogged_rows"]


@pytest.mark.parametrize("restarted", [None, pytest.param("control-plane", marks=pytest.mark.slow)])
def test_a_failed_suspension_ends_the_sessions_and_is_reported(project: Project, restarted: str | None) -> None:
    with project.connect() as session:
        session.execute(UNLOGGED.format(1000))
        with blocked_shutdown(project) as keeper:
            set_timeout(project, 1)
            wait_until(lambda: "stopping" in pid_file(project).read_text(), "the shutdown begins")
            if restarted:
                project.cluster.chaos("kill", restarted)
            os.kill(keeper, signal.SIGKILL)
        if restarted:
            project.cluster.chaos("resume", restarted)
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute(COUNT)
    assert project.sql(COUNT) == [(0,)]
    loss = project.ogel("why")["why"]["last_loss"]
    assert (loss["unlogged_rows"], loss["asynchronous_commits"]) == (True, False)
    assert loss["at"][:16] in project.run("why").stdout
    with project.connect() as later:
        later.execute("INSERT INTO u VALUES ('')")
        wait_until(project.is_suspended, "the next suspension succeeds")
        assert later.execute(COUNT).fetchall() == [(1,)]


@pytest.mark.slow
def test_sessions_continue_if_no_saving_was_needed(make_project: MakeProject) -> None:
    project = make_project(**{"ogel.unlogged_save_limit": "0"})
    set_timeout(project, 1)
    with project.connect() as session:
        session.execute("CREATE UNLOGGED TABLE u (id serial)")
        wait_until(project.is_suspended, "the compute is suspended")
        session.execute("INSERT INTO u DEFAULT VALUES")
        wait_until(project.is_suspended, "the compute is suspended with a row")
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute(COUNT)
