"""Disks return to an older state. The cluster never forks its history unnoticed, and `ogel recover` continues it."""

import json
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import psycopg
import pytest

from harness.cluster import Cluster, freeze, lsn, wait_until
from harness.held_uploads import held_uploads
from harness.project import Project
from scenarios.deployments import run_with_repository

SAFEKEEPERS = ["safekeeper-1", "safekeeper-2", "safekeeper-3"]
COUNT = "SELECT count(*) FROM t"


@pytest.fixture
def store(tmp_path: Path) -> Path:
    (tmp_path / "store").mkdir()
    return tmp_path / "store"


@pytest.fixture
def shop(make_cluster: Callable[..., Cluster], store: Path) -> Project:
    """A project with 100 rows, whose object store is outside the cluster's directory."""
    cluster = make_cluster()
    cluster.environment = cluster.environment | {"OGEL_REMOTE": f"file://{store}"}
    project = Project(cluster.up("--no-compute"), "shop")
    project.sql("CREATE TABLE t AS SELECT generate_series(1, 100) AS a")
    return project


def copy(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", source, target], check=True)


def add_rows(project: Project, count: int, branch: str = "main") -> None:
    project.sql(f"INSERT INTO t SELECT generate_series(1, {count})", branch=branch)


def suspend(project: Project, branch: str = "main") -> None:
    project.api.ask("POST", f"{project.endpoint_path(branch)}/suspend")


def start(project: Project) -> None:
    project.cluster.up("--no-compute")
    project.cluster.ogel("env")


def copy_safekeepers(cluster: Cluster, names: list[str], source: Path, target: Path) -> None:
    for name in names:
        cluster.chaos("kill", name)
    for name in names:
        copy(source / name, target / name)
    for name in names:
        cluster.chaos("resume", name)


def failures(cluster: Cluster) -> set[tuple[str, str]]:
    findings = json.loads(cluster.run("--json", "status").stdout)["findings"]
    return {(one["check"], one["subject"]) for one in findings if one["status"] == "failed"}


def recover(cluster: Cluster, *options: str, status: int = 0) -> dict[str, dict[str, Any]]:
    """The affected branches and snapshots of the project, by name."""
    done = cluster.run("--json", "recover", *options)
    assert done.returncode == status, done.stdout + done.stderr
    (result,) = (one for one in json.loads(done.stdout)["projects"] if one["project"] == "shop")
    return {one["name"]: one for one in result["branches"]}


def has_expiry_run_since(cluster: Cluster, time: datetime) -> bool:
    elapsed, services = datetime.now(UTC) - time, json.loads(cluster.run("--json", "status").stdout)["jobs"]
    (age_s,) = (one["last_success_s"] for service in services for one in service["jobs"] if one["name"] == "expiry")
    # The age is rounded down, and the round has begun before it ended.
    return age_s is not None and age_s + 2 < elapsed.total_seconds()


def assert_refused(project: Project) -> None:
    with pytest.raises(psycopg.OperationalError):
        project.connect(connect_timeout=4)
    wait_until(lambda: ("rollback", "shop/main") in failures(project.cluster), "the status reports the rollback")


def assert_start_fails_at_once(project: Project, branch: str) -> None:
    """A start holds the project's lock, so other commands would wait for every further attempt."""
    log = project.cluster.dir / f"host/logs/{project.endpoint(branch)}.log"
    done = project.run("compute", "start", branch)
    assert (done.returncode, "ogel recover" in done.stderr) == (1, True), done.stderr
    assert log.read_text().count("compute has failed") == 1


def archive_tail(project: Project) -> dict[str, Any]:
    tails = project.cluster.http("safekeeper-1", "/v1/tails", "POST")["timelines"]
    return next(tail for tail in tails if tail["timeline"] == project.timeline())


def wait_for_commits(project: Project, safekeeper: str) -> None:
    """A commit waits only for a majority, so any one safekeeper can lag."""
    written, path = lsn(project.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0]), project.timeline_path()

    def has_commits() -> bool:
        state = project.cluster.http(safekeeper, path)
        return lsn(state["flush_lsn"]) >= lsn(state["commit_lsn"]) >= written

    wait_until(has_commits, f"{safekeeper} has all commits")


def test_h140_a_rolled_back_machine_refuses_writes_until_it_is_recovered(
    shop: Project, store: Path, tmp_path: Path, make_cluster: Callable[..., Cluster]
) -> None:
    cluster, url = shop.cluster, shop.url()
    cluster.ogel("down")
    copy(cluster.dir, tmp_path / "snapshot")
    start(shop)
    add_rows(shop, 20)
    between = datetime.now(UTC).isoformat()
    add_rows(shop, 3)
    shop.ogel("branch", "create", "dev")
    shop.ogel("snapshot", "create", "before")
    shop.ogel("branch", "protect", "main")
    assert recover(cluster) == {}
    suspend(shop)
    suspend(shop, "dev")
    cluster.ogel("down")
    copy(tmp_path / "snapshot", cluster.dir)
    start(shop)

    for branch in ("main", "dev"):
        assert_start_fails_at_once(shop, branch)
    assert_refused(shop)
    timeline = shop.timeline()
    causes = {name: one["cause"] for name, one in recover(cluster, "--dry-run", status=1).items()}
    assert causes == {"main": "rolled_back", "dev": "quorum_lost", "before": "quorum_lost"}
    assert shop.timeline() == timeline
    assert {name for name, one in recover(cluster).items() if one["is_recovered"]} == causes.keys()
    assert recover(cluster) == {}
    wait_until(lambda: failures(cluster) == {("process", "compute-main")}, "only the failure from --no-compute remains")

    assert shop.url() == url and shop.sql(COUNT) == shop.sql(COUNT, branch="dev") == [(123,)]
    add_rows(shop, 1000)
    shop.ogel("branch", "create", "past", "--at", between)
    assert shop.sql(COUNT, branch="past") == [(120,)]
    assert archive_tail(shop)["error"] is None
    cluster.ogel("down")
    cluster.ogel("store", "check")
    restored = make_cluster()
    key = str(cluster.dir / "passwords.key")
    restored.ogel("restore", f"file://{store}", "--port", "0", "--no-compute", "--passwords-key", key)
    with psycopg.connect(restored.ogel("url", "-p", "shop")["connection_string"]) as connection:
        assert connection.execute(COUNT).fetchall() == [(1123,)]


def test_h140_commits_that_only_the_archive_or_one_safekeeper_has_are_kept(shop: Project, tmp_path: Path) -> None:
    cluster = shop.cluster

    def commit_and_roll_back(rolled_back: list[str], before_rollback: Callable[[], object]) -> None:
        """The pageserver is killed while it has the commit only in memory."""
        shop.sql(COUNT)
        copy_safekeepers(cluster, rolled_back, cluster.dir, tmp_path)
        add_rows(shop, 1)
        before_rollback()
        cluster.chaos("kill", "pageserver")
        cluster.chaos("kill", "host")
        cluster.ogel("down")
        for name in rolled_back:
            copy(tmp_path / name, cluster.dir / name)
        start(shop)

    def archive_commit() -> None:
        wait_for_commits(shop, "safekeeper-1")
        archive_tail(shop)

    def all_respond() -> bool:
        return not recover(cluster, "--dry-run", status=1)["main"]["unavailable_safekeepers"]

    commit_and_roll_back(SAFEKEEPERS, archive_commit)
    assert_refused(shop)
    cluster.chaos("kill", "safekeeper-3")
    assert not recover(cluster, status=1)["main"]["is_recovered"], "the third safekeeper may have later commits"
    cluster.chaos("resume", "safekeeper-3")
    wait_until(all_respond, "the third safekeeper has opened the timeline")
    assert recover(cluster)["main"]["is_recovered"]
    assert shop.sql(COUNT) == [(101,)]

    def is_committed_on_third() -> bool:
        wait_for_commits(shop, "safekeeper-3")
        state = cluster.http("safekeeper-3", shop.timeline_path())
        return bool(state["proposer_connected"] and state["commit_lsn"] == state["flush_lsn"])

    commit_and_roll_back(SAFEKEEPERS[:2], lambda: wait_until(is_committed_on_third, "the third has the commit"))
    assert wait_until(lambda: shop.run("psql", "-XAtc", COUNT).stdout.strip(), "the others catch up") == "102"


def save_machine(project: Project, snapshot: Path) -> None:
    project.cluster.ogel("down")
    copy(project.cluster.dir, snapshot)
    start(project)


def crash(project: Project) -> None:
    for name in ["pageserver", "host", "control-plane", *SAFEKEEPERS]:
        project.cluster.chaos("kill", name)
    project.cluster.ogel("down")


def crash_and_roll_back(project: Project, snapshot: Path) -> None:
    crash(project)
    copy(snapshot, project.cluster.dir)
    start(project)


def test_h140_a_crash_and_a_rollback_lose_no_position_that_is_referred_to(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster = shop.cluster
    # Without endpoints at first, which saves a start of each compute.
    requests = [{"branch": {"name": name}} for name in ("parent", "saved", "restarted", "archived")]
    branches = [shop.api.ask("POST", f"/projects/{shop.id}/branches", one)["branch"]["id"] for one in requests]
    suspend(shop)
    save_machine(shop, tmp_path / "snapshot")
    for branch in branches:
        shop.api.ask(
            "POST", f"/projects/{shop.id}/endpoints", {"endpoint": {"branch_id": branch, "type": "read_write"}}
        )

    add_rows(shop, 1, "parent")
    shop.ogel("branch", "create", "child", "--from", "parent")
    child_url = shop.url("child")
    add_rows(shop, 2, "saved")
    shop.ogel("snapshot", "create", "before", "--from", "saved")
    add_rows(shop, 3, "restarted")
    written = lsn(shop.sql("SELECT pg_current_wal_flush_lsn()::text", branch="restarted")[0][0])
    shop.restart_compute(branch="restarted")
    path = shop.timeline_path("restarted")
    wait_until(lambda: lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= written, "a flush follows")
    add_rows(shop, 4)
    ((position,),) = shop.sql("SELECT pg_current_wal_flush_lsn()::text")
    shop.sql("DELETE FROM t")
    shop.ogel("branch", "reset", "main", "--to", position)
    add_rows(shop, 10)
    ((xid,),) = shop.sql("WITH d AS (DELETE FROM t WHERE a > 50) SELECT pg_current_xact_id()::text", branch="archived")
    # The control plane keeps trying to start the other two.
    for name in ("archived", "parent", "saved", "restarted"):
        suspend(shop, name)
    for name in SAFEKEEPERS:
        cluster.http(name, "/v1/tails", "POST")
    # These keep only what a branch, a snapshot, a term or the reset has caused to be flushed.
    for name in ("parent", "saved", "restarted", "main-before-1"):
        for tail in store.glob(f"tenants/*/timelines/{shop.timeline(name)}/tails/*"):
            tail.unlink()
    crash_and_roll_back(shop, tmp_path / "snapshot")

    copies = [("branch", "create", "early", "--from"), ("snapshot", "create", "early", "--from"), ("history", "-b")]
    for command in copies:
        done = shop.run(*command, "archived")
        assert (done.returncode, "ogel recover" in done.stderr) == (1, True), done.stderr
    assert all(one["is_recovered"] for one in recover(cluster, "--force").values())
    shop.ogel("snapshot", "restore", "before", "restored")
    add_rows(shop, 1000, "parent")
    rows = {"main": 114, "parent": 1101, "child": 101, "saved": 102, "restored": 102, "restarted": 103, "archived": 50}
    assert {name: shop.sql(COUNT, branch=name)[0][0] for name in rows} == rows

    assert shop.url("child") == child_url
    assert int(xid) in [one["xid"] for one in shop.ogel("history", "-b", "archived")["transactions"]]
    shop.ogel("undo", xid, "-b", "archived", "--yes")
    assert shop.sql(COUNT, branch="archived") == [(100,)]


def test_h140_terms_of_lost_wal_fence_no_compute(shop: Project, store: Path, tmp_path: Path) -> None:
    cluster, layers = shop.cluster, local_directory(shop) / "layers"
    save_machine(shop, tmp_path / "snapshot")
    shop.sql(COUNT)
    # Flushes now fail, but the manifest still receives each term.
    layers.rename(tmp_path / "layers")
    suspend(shop)
    add_rows(shop, 1)
    edits = f"tenants/*/timelines/{shop.timeline()}/manifest/*"
    wait_until(lambda: sum(b"terms" in path.read_bytes() for path in store.glob(edits)) >= 2, "both terms are stored")
    crash_and_roll_back(shop, tmp_path / "snapshot")

    assert recover(cluster) == {}
    shop.sql("CREATE TABLE later AS SELECT generate_series(1, 50000)")
    state = cluster.http("pageserver", shop.timeline_path())
    assert state["term_history"][-1]["term"] == cluster.http("safekeeper-1", shop.timeline_path())["term"]
    shop.restart_compute()
    assert shop.sql("SELECT count(*) FROM later") == [(50000,)]


def create_unflushed_branch(project: Project) -> str:
    """0.5.0 stored every branch before its parent's WAL, which a temporary branch imitates. Returns its timeline."""
    child, source = "cd" * 16, {"branch": {"ancestor": project.timeline(), "is_temporary": True}}
    path = project.timeline_path().replace(project.timeline(), child)
    project.cluster.http("pageserver", path, "PUT", json.dumps({"source": source}).encode(), "application/json")
    return child


def roll_back_with_dev(project: Project, snapshot: Path, timeline: str) -> None:
    """Afterward, the branch `dev` has this timeline."""
    copy(snapshot, project.cluster.dir)
    start(project)
    project.cluster.ogel("down")
    with closing(sqlite3.connect(project.cluster.dir / "control-plane/catalog.sqlite")) as catalog, catalog:
        catalog.execute("UPDATE branch SET timeline = ? WHERE name = 'dev'", [timeline])
    start(project)


def test_h140_a_branch_whose_branch_point_is_lost_is_given_up_only_by_force(shop: Project, tmp_path: Path) -> None:
    cluster = shop.cluster
    shop.ogel("branch", "create", "dev")
    suspend(shop, "dev")
    save_machine(shop, tmp_path / "snapshot")
    add_rows(shop, 1)
    child = create_unflushed_branch(shop)
    crash(shop)
    roll_back_with_dev(shop, tmp_path / "snapshot", child)

    assert_refused(shop)
    found = recover(cluster, status=1)
    assert {name: (one["cause"], one["is_recovered"]) for name, one in found.items()} == {
        "main": ("rolled_back", True),
        "dev": ("branch_point_lost", False),
    }
    add_rows(shop, 1000)
    assert recover(cluster, "--force")["dev"]["is_recovered"]
    assert shop.sql(COUNT, branch="dev") == [(100,)]


def create_plain_shop(cluster: Cluster, store: Path, **variables: str) -> Project:
    """Like `shop`, but unencrypted, and with the default limits, under which several segments cause no flush."""
    cluster.environment = {"OGEL_REMOTE": f"file://{store}"} | variables
    project = Project(cluster.up("--no-compute"), "shop")
    project.sql("CREATE TABLE t AS SELECT generate_series(1, 100) AS a")
    return project


def finish_segment(project: Project, store: Path) -> Path:
    """Continues the WAL in a later segment, and returns the archived object of the current one."""
    ((segment,),) = project.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
    project.sql("SELECT pg_logical_emit_message(true, 'pad', repeat('x', 17000000))")
    pattern = f"tenants/*/timelines/{project.timeline()}/wal/{segment}.zst"
    archived: Path = wait_until(lambda: next(store.glob(pattern), None), "the segment is archived")
    return archived


@pytest.mark.slow
@pytest.mark.parametrize("defect", ["missing", "empty", "oversized"])
def test_h140_a_defect_in_the_archive_before_a_branch_point_is_given_up_only_by_force(
    make_cluster: Callable[..., Cluster], store: Path, tmp_path: Path, defect: str
) -> None:
    shop = create_plain_shop(make_cluster(), store)
    shop.ogel("branch", "create", "dev")
    suspend(shop, "dev")
    save_machine(shop, tmp_path / "snapshot")
    finish_segment(shop, store)
    add_rows(shop, 1)
    segment = finish_segment(shop, store)
    add_rows(shop, 10)
    child = create_unflushed_branch(shop)
    suspend(shop)
    for name in SAFEKEEPERS:
        shop.cluster.http(name, "/v1/tails", "POST")
    if defect == "missing":
        segment.unlink()
    else:
        os.truncate(segment, 0 if defect == "empty" else 20 << 20)
    crash(shop)
    roll_back_with_dev(shop, tmp_path / "snapshot", child)

    if defect == "missing":
        assert [one["kept_lsn"] for one in recover(shop.cluster, "--dry-run", status=1).values()] == [None, None]
    found = recover(shop.cluster, status=1)
    assert [found["main"]["is_recovered"], found["dev"]["is_recovered"]] == [False, False]
    found = recover(shop.cluster, "--force")
    assert found["main"]["discarded_lsn"] is not None and found["dev"]["cause"] == "branch_point_lost"
    assert shop.sql(COUNT) == shop.sql(COUNT, branch="dev") == [(100,)]


@pytest.mark.slow
def test_h140_a_safekeeper_that_returns_during_a_recovery_moves_no_branch_point(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, third, parent = shop.cluster, shop.cluster.dir / "safekeeper-3", shop.timeline()
    shop.ogel("branch", "create", "dev")
    suspend(shop, "dev")
    save_machine(shop, tmp_path / "snapshot")
    add_rows(shop, 1)
    child = create_unflushed_branch(shop)
    add_rows(shop, 10)
    wait_for_commits(shop, "safekeeper-3")
    cluster.chaos("kill", "pageserver")
    cluster.chaos("kill", "host")
    cluster.ogel("down")
    copy(third, tmp_path / "third")
    for tail in store.glob(f"tenants/*/timelines/{parent}/tails/*"):
        tail.unlink()
    roll_back_with_dev(shop, tmp_path / "snapshot", child)
    cluster.chaos("kill", "safekeeper-3")
    copy(tmp_path / "third", third)
    control_plane, path = cluster.node("control-plane")["process"]["pid"], shop.timeline_path()

    with ThreadPoolExecutor() as pool:
        # The control plane fences a timeline after its examination, and before its salvage.
        with socket.create_server(("127.0.0.1", cluster.http_port("safekeeper-3"))) as listener:
            listener.settimeout(120)
            recovery = pool.submit(recover, cluster, "--force", status=1)
            while True:
                with listener.accept()[0] as connection:
                    if child.encode() in connection.recv(4096):
                        freeze(control_plane)
                        break
        try:
            cluster.chaos("resume", "safekeeper-3")
            wait_until(lambda: cluster.http("safekeeper-3", path), "the third safekeeper has opened the parent")
        finally:
            os.kill(control_plane, signal.SIGCONT)
        assert not recovery.result()["dev"]["is_recovered"]
    assert recover(cluster)["dev"]["is_recovered"]
    assert shop.sql(COUNT, branch="dev") == [(101,)]


@pytest.mark.parametrize("defect", [pytest.param("slow", marks=pytest.mark.slow), "corrupt"])
def test_h140_force_gives_up_no_wal_that_the_last_safekeeper_can_send(
    make_cluster: Callable[..., Cluster], store: Path, defect: str
) -> None:
    """The defect is in its first segment. Only if that is corrupt, the archive has a copy."""
    with held_uploads(holds_reads=True) as disk:
        cluster = make_cluster()
        shop = create_plain_shop(cluster, store, **disk.environment)
        shop.sql("SELECT pg_logical_emit_message(true, 'test', 'the corrupt record')")
        archived = finish_segment(shop, store)
        finish_segment(shop, store)
        add_rows(shop, 1)
        wait_for_commits(shop, "safekeeper-3")
        suspend(shop)
        for name in ("pageserver", *SAFEKEEPERS[:2]):
            cluster.chaos("kill", name)
        for name in SAFEKEEPERS[:2]:
            cluster.ogel("chaos", "wipe", "--force", name)
        (segment,) = cluster.dir.glob(f"safekeeper-3/tenants/*/timelines/{shop.timeline()}/{archived.stem}")
        if defect == "slow":
            archived.unlink()
            disk.hold(str(segment.relative_to(cluster.dir)))
        else:
            segment.write_bytes(segment.read_bytes().replace(b"the corrupt", b"THE CORRUPT"))
        cluster.chaos("resume", "pageserver")

        if defect == "slow":
            assert not recover(cluster, "shop", "--force", status=1)["main"]["is_recovered"]
            disk.release()
        assert recover(cluster, "shop", "--force")["main"]["is_recovered"]
        assert shop.sql(COUNT) == [(101,)]


def test_h140_archived_wal_that_cannot_be_decoded_is_given_up_only_by_force(
    make_cluster: Callable[..., Cluster], store: Path, tmp_path: Path
) -> None:
    cluster = make_cluster()
    shop = create_plain_shop(cluster, store)
    save_machine(shop, tmp_path / "snapshot")
    add_rows(shop, 1)
    shop.sql("SELECT pg_logical_emit_message(true, 'test', 'the corrupt record')")
    add_rows(shop, 10)
    wait_for_commits(shop, "safekeeper-1")
    archive_tail(shop)
    crash_and_roll_back(shop, tmp_path / "snapshot")
    # Uncompressed objects, as earlier releases wrote them, have no checksum of their own.
    for tail in list(store.glob(f"tenants/*/timelines/{shop.timeline()}/tails/*.zst")):
        wal = subprocess.run(["zstd", "-dc", tail], check=True, capture_output=True).stdout
        tail.with_suffix("").write_bytes(wal.replace(b"the corrupt", b"THE CORRUPT"))
        tail.unlink()

    assert not recover(cluster, status=1)["main"]["is_recovered"]
    assert recover(cluster, "--force")["main"]["discarded_lsn"] is not None
    assert shop.sql(COUNT) == [(101,)]


@pytest.mark.slow
def test_h140_force_keeps_the_wal_of_a_shorter_object_beside_a_corrupt_one(
    make_cluster: Callable[..., Cluster], store: Path, tmp_path: Path
) -> None:
    cluster = make_cluster()
    shop = create_plain_shop(cluster, store)
    save_machine(shop, tmp_path / "snapshot")

    def archive_rows(count: int) -> dict[Path, bytes]:
        add_rows(shop, count)
        wait_for_commits(shop, "safekeeper-1")
        archive_tail(shop)
        return {tail: tail.read_bytes() for tail in store.glob(f"tenants/*/timelines/{shop.timeline()}/tails/*.zst")}

    earlier, later = archive_rows(1), archive_rows(10)
    crash_and_roll_back(shop, tmp_path / "snapshot")
    for tail, content in ({tail: content[:-9] for tail, content in later.items()} | earlier).items():
        tail.write_bytes(content)

    assert not recover(cluster, status=1)["main"]["is_recovered"]
    assert recover(cluster, "--force")["main"]["discarded_lsn"] is not None
    assert shop.sql(COUNT) == [(101,)]


def test_h140_wal_of_two_histories_is_not_mixed_in_a_store(shop: Project, store: Path, tmp_path: Path) -> None:
    """The store is rolled back too, so nothing proves the first history until its objects return."""
    cluster = shop.cluster
    tails = shop.timeline_path().replace("/v1/tenant", "tenants").replace("timeline", "timelines") + "/tails"
    cluster.ogel("down")
    copy(cluster.dir, tmp_path / "machine")
    copy(store, tmp_path / "old")
    start(shop)
    add_rows(shop, 300)
    archive_tail(shop)
    cluster.ogel("down")
    copy(store, tmp_path / "first")
    copy(tmp_path / "machine", cluster.dir)
    copy(tmp_path / "old", store)
    start(shop)
    shop.sql("SELECT pg_logical_emit_message(true, 'second', repeat('x', 500000))")
    wait_for_commits(shop, "safekeeper-1")
    suspend(shop)

    copy(tmp_path / "first" / tails, store / tails)
    # A safekeeper that lagged at the shutdown has left a shorter tail beside the complete one.
    first = set((store / tails).iterdir())
    assert archive_tail(shop)["stored_lsn"] is None
    assert set((store / tails).iterdir()) == first

    for tail in first:
        tail.unlink()
    assert archive_tail(shop)["error"] is None
    cluster.ogel("down")
    cluster.ogel("store", "check")
    copy(store / tails, tmp_path / "first" / tails)
    copy(tmp_path / "first", store)
    done = cluster.run("--json", "store", "check")
    assert done.returncode == 1
    assert [(one["kind"], tails in one["object"]) for one in json.loads(done.stdout)["pages"]["problems"]] == [
        ("damaged", True)
    ]


def test_h4_a_branch_that_one_safekeeper_missed_survives_the_loss_of_another(shop: Project) -> None:
    cluster = shop.cluster
    cluster.chaos("kill", "safekeeper-1")
    shop.ogel("branch", "create", "dev")
    add_rows(shop, 5, "dev")
    cluster.chaos("wipe", "safekeeper-3")
    cluster.chaos("resume", "safekeeper-1")

    def has_rejoined() -> bool:
        held = cluster.http("safekeeper-3", "/v1/status")["timelines"]
        return shop.timeline("dev") in {one["timeline"] for one in held}

    wait_until(has_rejoined, "both safekeepers copy the branch from the second")
    cluster.chaos("kill", "safekeeper-2")
    shop.restart_compute(branch="dev")
    add_rows(shop, 1, "dev")
    assert shop.sql(COUNT, branch="dev") == [(106,)]


def flush_layers(project: Project) -> int:
    """Writes all commits to a layer, and returns their LSN. The upload continues in the background."""
    cluster, path = project.cluster, project.timeline_path()
    written = lsn(project.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])
    wait_until(lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= written, "the WAL is ingested")
    cluster.http("pageserver", f"{path}/checkpoint", "POST")
    return written


def store_layers(project: Project) -> None:
    cluster, path, written = project.cluster, project.timeline_path(), flush_layers(project)
    wait_until(lambda: lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= written, "the upload ends")


def commit_and_remove_wal(project: Project) -> None:
    """Adds one row. Afterward the layers are needed to reach it, because the safekeepers lack the earlier WAL."""
    ((segment,),) = project.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
    project.sql("SELECT pg_logical_emit_message(true, 'pad', repeat('x', 17000000))")
    add_rows(project, 1)
    store_layers(project)
    files = f"safekeeper-*/tenants/*/timelines/{project.timeline()}/{segment}*"
    wait_until(lambda: not any(project.cluster.dir.glob(files)), "the safekeepers remove the segment")


@contextmanager
def frozen(cluster: Cluster) -> Iterator[None]:
    """Pauses the services that write to the store."""
    pids = [cluster.node(name)["process"]["pid"] for name in ["control-plane", "pageserver", *SAFEKEEPERS]]
    try:
        freeze(*pids)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def claims(store: Path) -> dict[str, str]:
    """The writer of each ownership record."""
    records = (path for path in store.glob("tenants/*/generations/*") if "#" not in path.name)
    return {str(path): json.loads(path.read_text())["writer"] for path in records}


def local_directory(project: Project, branch: str = "main") -> Path:
    (directory,) = project.cluster.dir.glob(f"pageserver/tenants/*/timelines/{project.timeline(branch)}")
    return directory


def test_h143_the_pageserver_repairs_a_store_that_was_rolled_back(shop: Project, store: Path, tmp_path: Path) -> None:
    cluster = shop.cluster
    cluster.ogel("down")
    copy(store, tmp_path / "older")
    start(shop)
    commit_and_remove_wal(shop)
    shop.ogel("branch", "create", "dev")
    add_rows(shop, 2, "dev")
    late = Project(cluster, "late")
    late.sql("CREATE TABLE t AS SELECT 1 AS a")
    manifests = store / late.timeline_path().replace("/v1/tenant", "tenants").replace("timeline", "timelines")
    suspend(shop, "dev")
    suspend(late)
    cluster.ogel("down")
    abandoned = claims(store)
    copy(tmp_path / "older", store)
    start(shop)
    wait_until(lambda: any(manifests.glob("manifest/*.base")), "a project that nobody uses is uploaded again")
    assert recover(cluster) == {}
    # H144: no lost generation has a second writer.
    assert {claims(store)[name] for name in abandoned} <= {*abandoned.values(), "rollback"}

    # The same while all services run. This time the store keeps the ownership record of the running process.
    with frozen(cluster):
        copy(store, tmp_path / "older")
    add_rows(shop, 10)
    store_layers(shop)
    with frozen(cluster):
        copy(tmp_path / "older", store)
        before = len(claims(store))
    add_rows(shop, 20)
    with suppress(HTTPError):  # the upload ends when the tenant is reopened
        flush_layers(shop)
    wait_until(lambda: len(claims(store)) > before, "the next upload notices the rollback")
    assert shop.sql(COUNT) == [(131,)]

    cluster.ogel("down")
    shutil.rmtree(cluster.dir / "pageserver")
    start(shop)
    assert [shop.sql(COUNT), shop.sql(COUNT, branch="dev"), late.sql(COUNT)] == [[(131,)], [(103,)], [(1,)]]

    # The first rollback has lost a segment of main, which a restore would report.
    done = run_with_repository(tmp_path / "repository", "ogel", "--dir", str(cluster.dir), "store", "copy")
    assert (done.returncode, [shop.timeline() in one for one in json.loads(done.stdout)["warnings"]]) == (0, [True])


@pytest.mark.parametrize("is_idle", [False, True])
def test_h143_a_backup_has_the_safekeepers_upload_lost_wal_again(
    make_cluster: Callable[..., Cluster], store: Path, tmp_path: Path, is_idle: bool
) -> None:
    cluster = make_cluster()
    cluster.environment = cluster.environment | {
        "OGEL_REMOTE": f"file://{store}",
        "OGEL_IDLE_AFTER_S": "1" if is_idle else "3600",
    }
    shop = Project(cluster.up("--no-compute"), "shop")
    shop.sql("CREATE TABLE t AS SELECT generate_series(1, 100) AS a")
    suspend(shop)
    path, tails = shop.timeline_path(), f"tenants/*/timelines/{shop.timeline()}/tails/*"
    if is_idle:
        wait_until(lambda: all(cluster.http(one, path)["wal_dropped"] for one in SAFEKEEPERS), "the WAL is evicted")
    for name in SAFEKEEPERS:
        cluster.http(name, "/v1/tails", "POST")
    last = max(store.glob(tails))
    for tail in store.glob(tails):
        tail.unlink()

    done = run_with_repository(tmp_path / "repository", "ogel", "--dir", str(cluster.dir), "store", "copy")
    assert (done.returncode, json.loads(done.stdout)["warnings"]) == (0, [])
    assert (tmp_path / "repository" / last.relative_to(store)).read_bytes() == last.read_bytes()
    assert shop.sql(COUNT) == [(100,)]


@pytest.mark.timeout(600)
def test_h143_commits_that_a_rollback_has_lost_are_reported_and_given_up_only_by_force(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, directory = shop.cluster, local_directory(shop)
    cluster.ogel("down")
    copy(store, tmp_path / "older")
    start(shop)
    commit_and_remove_wal(shop)
    shop.ogel("branch", "create", "dev")
    dev = local_directory(shop, "dev")
    suspend(shop)
    cluster.ogel("down")
    lost = {path.name for path in store.rglob("*.layer")} - {path.name for path in tmp_path.glob("older/**/*.layer")}
    next(path for path in sorted(directory.glob("layers/*")) if path.name in lost).unlink()  # as an eviction does
    shutil.rmtree(dev)
    copy(tmp_path / "older", store)
    files = set(directory.rglob("*"))
    start(shop)
    assert recover(cluster, "--force", status=1).keys() == {"main", "dev"}
    assert set(directory.rglob("*")) == files

    def repair_fails() -> bool:
        services = json.loads(cluster.run("--json", "status").stdout)["jobs"]
        jobs = [job for service in services for job in service["jobs"]]
        return [job["failure"] is not None for job in jobs if job["name"] == "store_rollback"] == [True]

    wait_until(repair_fails, "the status reports the failed repair")

    # Now only the safekeepers know of the later commits.
    directory.rename(tmp_path / "given up")
    assert {name: one["cause"] for name, one in recover(cluster, status=1).items()} == {
        "main": "wal_missing",
        "dev": None,
    }
    wait_until(lambda: ("rollback", "shop/main") in failures(cluster), "the status reports the rollback")
    done = cluster.run("--json", "store", "check")
    assert done.returncode == 1
    assert [Path(one["object"]).name for one in json.loads(done.stdout)["branches"]["problems"]] == [dev.name]
    shop.ogel("branch", "delete", "dev", "--permanent", "--yes")
    assert recover(cluster, "--force")["main"]["is_recovered"]
    add_rows(shop, 5)
    assert shop.sql(COUNT) == [(105,)]
    repository = tmp_path / "repository"
    command = ["ogel", "--dir", str(cluster.dir), "store", "copy"]
    wait_until(lambda: run_with_repository(repository, *command).returncode == 0, "backups succeed again", 240)


@pytest.mark.slow
def test_h143_evicted_layers_are_rebuilt_from_the_wal_of_the_safekeepers(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, directory = shop.cluster, local_directory(shop)
    cluster.ogel("down")
    copy(store, tmp_path / "older")
    start(shop)
    add_rows(shop, 1)
    shop.ogel("branch", "create", "dev")
    cluster.ogel("down")
    for path in directory.glob("layers/*"):
        path.unlink()
    copy(tmp_path / "older", store)
    start(shop)
    assert shop.sql(COUNT) == shop.sql(COUNT, branch="dev") == [(101,)]
    assert recover(cluster) == {}


def test_h154_a_catalog_that_was_rolled_back_with_the_store_is_recovered(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, catalog = shop.cluster, shop.cluster.dir / "control-plane"
    safekeepers = ",".join(f"127.0.0.1:{node['http_port']}" for node in cluster.config()["safekeepers"])
    pageserver = f"127.0.0.1:{cluster.config()['pageserver']['http_port']}"
    by_hand = ["--tenant", shop.timeline_path().split("/")[3], "--timeline", "ab" * 16]
    by_hand += ["--auth-token-file", str(cluster.dir / "auth/admin.token")]
    done = cluster.run("create-timeline", *by_hand, "--pageserver", pageserver, "--safekeepers", safekeepers)
    assert done.returncode == 0, done.stderr
    assert ("rollback", "catalog") not in failures(cluster)
    shop.ogel("branch", "create", "dev")
    cluster.ogel("down")
    copy(store, tmp_path / "older")
    copy(catalog, tmp_path / "catalog")
    start(shop)
    shop.ogel("branch", "reset", "dev")
    add_rows(shop, 7, "dev")
    late = Project(cluster, "late")
    late.sql("CREATE TABLE t AS SELECT 1 AS a")
    timelines = [shop.timeline("dev"), late.timeline()]
    suspend(shop, "dev")
    suspend(late)
    cluster.ogel("down")
    copy(tmp_path / "older", store)
    copy(tmp_path / "catalog", catalog)
    start(shop)

    with pytest.raises(psycopg.OperationalError):
        add_rows(shop, 1, "dev")
    assert recover(cluster, "--dry-run", status=1) == {}
    assert ("rollback", "catalog") in failures(cluster)
    found = {one["timeline"]: (one["project"], one["branch"]) for one in cluster.ogel("recover")["later_timelines"]}
    assert found == {timelines[0]: ("shop", "found-1"), timelines[1]: ("found-1", "main")}
    assert ("rollback", "catalog") not in failures(cluster)

    shop.ogel("role", "password", "shop", "--new", "-b", "found-1")
    shop.ogel("branch", "reset", "dev", "--from", "found-1")
    assert shop.sql(COUNT, branch="dev") == [(107,)]
    cluster.ogel("role", "password", "late", "--new", "-p", "found-1")
    with psycopg.connect(cluster.ogel("url", "-p", "found-1")["connection_string"]) as connection:
        assert connection.execute(COUNT).fetchall() == [(1,)]


@pytest.mark.parametrize("has_older_cache", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_h154_the_local_project_takes_no_write_until_its_catalog_is_recovered(
    cluster: Cluster, tmp_path: Path, has_older_cache: bool
) -> None:
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    ((earlier,),) = cluster.sql("SELECT pg_current_wal_flush_lsn()::text")
    cluster.ogel("down")
    names = ["remote", "control-plane"] + ["endpoints.json", "endpoints.generation"] * has_older_cache
    for name in names:
        copy(cluster.dir / name, tmp_path / name)
    cluster.up().ogel("branch", "reset", "main", "--to", earlier)
    cluster.sql("INSERT INTO t VALUES (2)")
    cluster.ogel("down")
    for name in names:
        copy(tmp_path / name, cluster.dir / name)

    refused = cluster.run("up")
    assert refused.returncode == 1 and "ogel recover" in refused.stderr, refused.stderr
    with pytest.raises(psycopg.OperationalError, match="ogel recover"):
        cluster.sql("INSERT INTO t VALUES (3)")
    (found,) = cluster.ogel("recover")["later_timelines"]
    cluster.ogel("branch", "reset", "main", "--from", found["branch"])
    assert cluster.up().sql("SELECT a FROM t ORDER BY a") == [(1,), (2,)]


def test_h154_a_rolled_back_catalog_removes_no_branch_that_was_completed_later(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, catalog = shop.cluster, shop.cluster.dir / "control-plane"
    suspend(shop)
    shop.api.ask("POST", f"/projects/{shop.id}/branches", {"branch": {"name": "extended"}})
    with ThreadPoolExecutor() as pool:
        cluster.chaos("stop", "pageserver")
        creation = pool.submit(shop.ogel, "branch", "create", "dev")
        (timeline,) = wait_until(lambda: shop.api.catalog("SELECT timeline FROM unfinished"), "the creation begins")
        cluster.chaos("stop", "control-plane")
        copy(store, tmp_path / "older")
        copy(catalog, tmp_path / "catalog")
        cluster.chaos("resume", "control-plane")
        cluster.chaos("resume", "pageserver")
        creation.result()
    add_rows(shop, 7, "dev")
    shop.ogel("snapshot", "create", "later")
    suspend(shop, "dev")
    cluster.ogel("down")
    copy(tmp_path / "older", store)
    copy(tmp_path / "catalog", catalog)
    start(shop)

    deadline = datetime.now(UTC) + timedelta(seconds=3)
    shop.api.ask("PATCH", f"/projects/{shop.id}/branches/extended", {"branch": {"expires_at": deadline.isoformat()}})
    wait_until(lambda: has_expiry_run_since(cluster, deadline), "the deadline has passed")
    # This deletion waits for a round of the cleanup.
    cluster.ogel("branch", "create", "scratch")
    cluster.ogel("branch", "delete", "scratch", "--permanent", "--yes")
    found = {one["timeline"]: one["branch"] for one in cluster.ogel("recover")["later_timelines"]}
    shop.ogel("role", "password", "shop", "--new", "-b", found[timeline])
    assert shop.sql(COUNT, branch=found[timeline]) == [(107,)]
    extended = shop.api.ask("GET", f"/projects/{shop.id}/branches/extended")["branch"]
    assert datetime.fromisoformat(extended["expires_at"]) > deadline + timedelta(days=6)

    shop.ogel("branch", "delete", found[timeline], "--permanent", "--yes")
    wait_until(lambda: not shop.api.catalog("SELECT timeline FROM unfinished"), "the cleanup resumes")


@pytest.mark.slow
def test_h154_a_branch_whose_earlier_state_was_not_kept_is_not_intact(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, catalog = shop.cluster, shop.cluster.dir / "control-plane"
    ((earlier,),) = shop.sql("SELECT pg_current_wal_flush_lsn()::text")
    add_rows(shop, 1)
    replaced = shop.timeline_path()
    cluster.ogel("down")
    copy(store, tmp_path / "older")
    copy(catalog, tmp_path / "catalog")
    start(shop)
    shop.ogel("branch", "reset", "main", "--to", earlier, "--keep", "no")
    add_rows(shop, 7)
    wait_until(lambda: cluster.http("pageserver", replaced)["state"] == "deleting", "the old timeline is retired")
    cluster.ogel("down")
    copy(tmp_path / "older", store)
    copy(tmp_path / "catalog", catalog)
    start(shop)

    assert not recover(cluster, status=1)["main"]["is_recovered"]
    shop.ogel("role", "password", "shop", "--new", "-b", "found-1")
    shop.ogel("branch", "reset", "main", "--from", "found-1", "--keep", "no")
    assert (recover(cluster), shop.sql(COUNT)) == ({}, [(107,)])


@pytest.mark.slow
def test_h154_one_safekeeper_proves_the_rollback_until_it_is_recovered(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster = shop.cluster
    directories = [store, *(cluster.dir / name for name in ("control-plane", *SAFEKEEPERS[:2]))]
    shop.ogel("branch", "create", "dev")
    suspend(shop)
    cluster.ogel("down")
    for directory in directories:
        copy(directory, tmp_path / f"older-{directory.name}")
    start(shop)
    shop.ogel("branch", "reset", "dev")
    later = shop.timeline("dev")
    suspend(shop, "dev")
    wait_until(lambda: later in str(cluster.http("safekeeper-3", "/v1/status")), "safekeeper-3 has the timeline")
    cluster.ogel("down")
    copy(cluster.dir / "safekeeper-3", tmp_path / "safekeeper-3")
    for directory in directories:
        copy(tmp_path / f"older-{directory.name}", directory)
    start(shop)

    wait_until(lambda: ("rollback", "catalog") in failures(cluster), "the status reports the rollback")
    cluster.chaos("kill", "safekeeper-3")
    assert ("rollback", "catalog") in failures(cluster)
    with pytest.raises(psycopg.OperationalError):
        add_rows(shop, 1, "dev")
    cluster.chaos("resume", "safekeeper-3")
    wait_until(lambda: cluster.run("recover").returncode == 0, "the cluster is recovered")

    shop.ogel("branch", "delete", "found-1", "--permanent", "--yes")
    wait_until(lambda: not shop.api.catalog("SELECT timeline FROM unfinished"), "the found branch is deleted")
    copy_safekeepers(cluster, ["safekeeper-3"], tmp_path, cluster.dir)
    assert later in str(cluster.http("safekeeper-3", "/v1/status"))
    assert ("rollback", "catalog") not in failures(cluster)
    assert shop.sql(COUNT, branch="dev") == [(100,)]
