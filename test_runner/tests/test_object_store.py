"""The object store is the truth of the pageserver: its own disk may be lost at any moment."""

import signal
import subprocess
import time

import pytest

from harness import metrics
from harness.cluster import NO_CACHES, lsn, pg_bin, pgbench, pgbench_invariants, wait_until
from harness.levels import SCALE
from harness.ministack import Ministack
from harness.project import AS_DEPLOYED, MakeProject, Project


@pytest.fixture
def s3(monkeypatch):
    server = Ministack()
    for name, value in server.environment("cluster").items():
        monkeypatch.setenv(name, value)
    yield server
    server.stop()


def remote_consistent(project: Project) -> int:
    return lsn(project.cluster.http("pageserver", project.timeline_path())["remote_consistent_lsn"])


def test_lost_pageserver_disk_under_load(s3, make_isolated_project: MakeProject):
    project = make_isolated_project(**NO_CACHES)
    pgbench(project, "-i", "-q", "-s", "1")
    command = [pg_bin("pgbench"), "-n", "-c", "2", "-R", "200", "-T", "300", project.url()]
    load = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def commits() -> int:
        assert load.poll() is None, load.communicate()[1][-4000:]
        return project.sql("SELECT count(*) FROM pgbench_history")[0][0]

    def wait_for_commits() -> None:
        before = commits()
        wait_until(lambda: commits() >= before + 200, "pgbench commits")

    times = []
    for _ in range(2):
        wait_for_commits()  # so that there is something to lose
        started = time.monotonic()
        project.cluster.chaos("wipe", "pageserver")
        layers = project.cluster.dir / "pageserver" / "tenants"
        wait_until(lambda: project.cluster.http("pageserver", project.timeline_path())["state"] == "active", "the timeline is back")
        times.append(time.monotonic() - started)
        print(f"back after {times[-1]:.1f} s with {sum(f.stat().st_size for f in layers.rglob('*.layer'))} bytes on its disk")
    wait_for_commits()
    load.send_signal(signal.SIGALRM)  # as pgbench's own timer does when its time is over
    _, errors = load.communicate(timeout=120)
    assert load.returncode == 0, errors[-4000:]
    rows = pgbench_invariants(project)
    assert rows > 0

    # Nothing of it was on the pageserver's disk only.
    project.cluster.chaos("wipe", "pageserver")
    assert pgbench_invariants(project) == rows
    assert project.sql("SELECT count(*) FROM pgbench_accounts") == [(100_000,)]


def requests_to_come_back(project: Project, aid: int) -> float:
    """Requests to the object store from a lost disk to a row that only the pageserver has."""
    started = time.monotonic()
    project.cluster.chaos("wipe", "pageserver")
    assert project.sql(f"SELECT count(*) FROM pgbench_accounts WHERE aid = {aid}") == [(1,)]
    print(f"the first row after {time.monotonic() - started:.2f} s")
    counted = metrics.read(project.cluster.http("pageserver", "/metrics").decode())
    return sum(counted["pageserver_object_store_requests_total"].values.values())


@pytest.mark.slow
def test_the_time_to_come_back_does_not_grow_with_the_database(s3, monkeypatch, make_isolated_project: MakeProject):
    """With the default limits. Scaled-down ones leave compactions running, whose requests would be counted too."""
    monkeypatch.setitem(AS_DEPLOYED, SCALE, "1")
    project = make_isolated_project(**NO_CACHES)
    medians = {}
    for scale in (1, 20):
        pgbench(project, "-i", "-q", "-s", str(scale))
        project.cluster.http("pageserver", f"{project.timeline_path()}/checkpoint", "POST")
        requests = sorted(requests_to_come_back(project, 1 + n * scale * 100_000 // 5) for n in range(5))
        megabytes = project.sql("SELECT pg_database_size(current_database()) / 1000000")[0][0]
        local = sum(file.stat().st_size for file in (project.cluster.dir / "pageserver").rglob("*.layer")) // 1_000_000
        medians[megabytes] = requests[2]
        print(f"{megabytes} MB: the first row after {requests} requests, {local} MB on the new disk")
    (small, before), (large, after) = medians.items()
    assert large > 8 * small
    assert 0 < after < 3 * before, medians
    assert project.sql("SELECT count(*) FROM pgbench_accounts") == [(scale * 100_000,)]


@pytest.mark.slow
def test_clean_restart_keeps_everything_in_the_store(s3, make_isolated_project: MakeProject):
    project = make_isolated_project()
    project.sql("CREATE TABLE kept AS SELECT generate_series(1, 10000) AS id")
    written = lsn(project.sql("SELECT pg_current_wal_flush_lsn()")[0][0])
    # What the pageserver has not taken in is not its to upload: the safekeepers have that.
    wait_until(lambda: lsn(project.cluster.http("pageserver", project.timeline_path())["last_record_lsn"]) >= written, "the pageserver has the table")
    project.cluster.ogel("down")
    project.cluster.up()
    assert project.sql("SELECT count(*), sum(id) FROM kept") == [(10_000, 50_005_000)]
    assert remote_consistent(project) >= written, "the stop uploaded what was in memory"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value"), [("OGEL_S3_SECRET_ACCESS_KEY", ""), ("OGEL_REMOTE", "s3://no-such-bucket/x")]
)
@pytest.mark.parametrize("cluster_environment", [{}], ids=["unencrypted"])
def test_a_restart_that_cannot_use_the_store_stops_nothing(s3, make_cluster, monkeypatch, name: str, value: str):
    cluster = make_cluster().up()
    before = cluster.node("pageserver")["process"]["pid"]
    with monkeypatch.context() as shell:
        shell.setenv(name, value)
        assert cluster.run("restart", "--accept-environment").returncode == 1
    assert cluster.node("pageserver")["process"]["pid"] == before
    cluster.ogel("restart")


@pytest.mark.slow
def test_store_that_cannot_be_used_is_named(s3, make_cluster, monkeypatch):
    monkeypatch.setenv("OGEL_REMOTE", "s3://no-such-bucket/x")
    cluster = make_cluster()
    done = cluster.run("up", "--port", "0")
    assert done.returncode != 0
    assert "no-such-bucket" in done.stderr + cluster.log("pageserver")
