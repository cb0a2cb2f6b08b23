"""A branch after a major upgrade has two positions and two versions behind it: all who read it must cope (H80)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from harness.cluster import PG_MAJOR, Cluster, lsn, wait_until
from harness.exported import export
from harness.replica import Replica
from test_restore import burn, goes_on, now, store_pages

MakeCluster = Callable[..., Cluster]

STATE = "SELECT current_setting('server_version_num')::int / 10000, count(*) FROM t"


def upgrade_with_rows(cluster: Cluster) -> str:
    """`main` has 1,000 rows on 17, then 10 on 17, and is upgraded. Returns a time at which it had all."""
    cluster.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    then = now(cluster.url()).isoformat()
    cluster.sql("DELETE FROM t WHERE a > 10")
    cluster.ogel("upgrade", "main", "--yes", timeout_s=240)
    return then


@pytest.mark.skipif(PG_MAJOR != 18, reason="replicas and exports of the tests run the version under test")
def test_replicas_exports_and_branches_follow_an_upgrade(make_cluster: MakeCluster) -> None:
    cluster = make_cluster().up("--pg-version", "17")
    then = upgrade_with_rows(cluster)
    with Replica(cluster) as replica, export(cluster, "follower", "--follow").running() as follower:
        cluster.sql("INSERT INTO t VALUES (0)")
        follower.catch_up(cluster)
        assert follower.sql(STATE) == [(18, 11)]
        wait_until(lambda: replica.sql(STATE) == [(18, 11)], "the replica has the row")
    assert (export(cluster, "past", "--at", then).folder / "PG_VERSION").read_text() == "17\n"

    # The old state's name may go; its pages stay as long as anything reads them.
    cluster.ogel("branch", "create", "dev")
    cluster.ogel("branch", "delete", "main-pg17-1")
    cluster.chaos("wipe", "pageserver")
    cluster.ogel("restart")
    assert [cluster.sql(STATE, branch=name) for name in ("main", "dev")] == [[(18, 11)]] * 2
    assert cluster.ogel("check", "--deep")["good"]


@pytest.mark.heavy
def test_an_upgrade_comes_back_from_the_bucket_before_any_of_its_wal_is_there(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    objects = tmp_path / "objects"
    monkeypatch.setenv("OGEL_REMOTE", f"file://{objects}")
    old = make_cluster().up("--pg-version", "17")
    path_of_17 = old.timeline_path()
    then = upgrade_with_rows(old)
    old.sql("SELECT pg_log_standby_snapshot()")  # so that dev begins behind a record that is no commit
    written = lsn(old.sql("SELECT pg_current_wal_insert_lsn()")[0][0])
    wait_until(lambda: lsn(old.http("pageserver", old.timeline_path())["last_record_lsn"]) >= written, "it is ingested")
    old.ogel("branch", "create", "dev")
    old.sql("INSERT INTO t VALUES (0)")
    store_pages(old)
    end = old.http("pageserver", f"{path_of_17}/checkpoint", "POST")["disk_consistent_lsn"]
    wait_until(lambda: old.http("pageserver", path_of_17)["remote_consistent_lsn"] == end, "the pages of 17 are stored")
    wait_until(lambda: any(b'"dev"' in file.read_bytes() for file in objects.glob("control/*/*.json")), "dev is stored")
    timeline = objects / old.timeline_path().replace("/v1/tenant/", "tenants/").replace("/timeline/", "/timelines/")
    burn(old)
    assert (timeline / "wal_prefix").exists() and not [*timeline.glob("wal/*"), *timeline.glob("tails/*")]

    monkeypatch.delenv("OGEL_REMOTE")
    new = make_cluster()
    assert new.ogel("restore", f"file://{objects}")["remade"] == []
    new.ogel("branch", "create", "past", "--at", then)
    found = {name: new.sql(STATE, branch=name)[0] for name in ("main", "dev", "main-pg17-1", "past")}
    assert found == {"main": (18, 11), "dev": (18, 10), "main-pg17-1": (17, 10), "past": (17, 1000)}
    goes_on(new)
