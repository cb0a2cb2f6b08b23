"""Disks return to an older state. The cluster never forks its history unnoticed, and `ogel recover` continues it."""

import json
import shutil
import subprocess
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.cluster import Cluster, wait_until
from harness.project import Project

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


def assert_refused(project: Project) -> None:
    with pytest.raises(psycopg.OperationalError):
        project.connect(connect_timeout=4)
    wait_until(lambda: ("rollback", "shop/main") in failures(project.cluster), "the status reports the rollback")


def archive_tail(project: Project) -> dict[str, Any]:
    tails = project.cluster.http("safekeeper-1", "/v1/tails", "POST")["timelines"]
    return next(tail for tail in tails if tail["timeline"] == project.timeline())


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

    assert_refused(shop)
    timeline = shop.timeline()
    causes = {name: one["cause"] for name, one in recover(cluster, "--dry-run", status=1).items()}
    assert causes == {"main": "rolled_back", "dev": "quorum_lost", "before": "quorum_lost"}
    assert shop.timeline() == timeline
    assert {name for name, one in recover(cluster).items() if one["is_recovered"]} == causes.keys()
    assert recover(cluster) == {} and failures(cluster) == {("process", "compute-main")}  # --no-compute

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

    commit_and_roll_back(SAFEKEEPERS, lambda: archive_tail(shop))
    assert_refused(shop)
    cluster.chaos("kill", "safekeeper-3")
    assert not recover(cluster, status=1)["main"]["is_recovered"], "the third safekeeper may have later commits"
    cluster.chaos("resume", "safekeeper-3")
    assert recover(cluster)["main"]["is_recovered"]
    assert shop.sql(COUNT) == [(101,)]

    def is_committed_on_third() -> bool:
        state = cluster.http("safekeeper-3", shop.timeline_path())
        return bool(state["proposer_connected"] and state["commit_lsn"] == state["flush_lsn"])

    commit_and_roll_back(SAFEKEEPERS[:2], lambda: wait_until(is_committed_on_third, "the third has the commit"))
    assert wait_until(lambda: shop.run("psql", "-XAtc", COUNT).stdout.strip(), "the others catch up") == "102"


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
    suspend(shop)

    copy(tmp_path / "first" / tails, store / tails)
    (first,) = (store / tails).iterdir()
    assert archive_tail(shop)["stored_lsn"] is None
    assert list((store / tails).iterdir()) == [first]

    first.unlink()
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

    wait_until(has_rejoined, "both safekeepers copy the branch from the second", 40)
    cluster.chaos("kill", "safekeeper-2")
    shop.restart_compute(branch="dev")
    add_rows(shop, 1, "dev")
    assert shop.sql(COUNT, branch="dev") == [(106,)]


def test_a_branch_whose_wal_was_lost_with_the_store_is_not_reported_as_intact(
    shop: Project, store: Path, tmp_path: Path
) -> None:
    cluster, timeline = shop.cluster, shop.timeline()
    ((segment,),) = shop.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
    cluster.ogel("down")
    copy(store, tmp_path / "older")
    start(shop)
    shop.sql("SELECT pg_logical_emit_message(true, 'pad', repeat('x', 34000000))")
    add_rows(shop, 1)
    cluster.http("pageserver", f"{shop.timeline_path()}/checkpoint", "POST")
    files = f"safekeeper-*/tenants/*/timelines/{timeline}/{segment}*"
    wait_until(lambda: not any(cluster.dir.glob(files)), "the safekeepers remove the segment")
    cluster.ogel("down")
    copy(tmp_path / "older", store)
    start(shop)
    done = cluster.run("--json", "recover", "shop")
    assert done.returncode == 1, done.stdout
