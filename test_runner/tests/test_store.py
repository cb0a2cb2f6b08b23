"""The object store does not grow for ever.

WAL goes when nobody needs it, whoever does finds it, and `ogel store` says who that is.
"""

from __future__ import annotations

import json
import urllib.error
from collections.abc import Callable
from typing import Any

import psycopg
import pytest

from harness.cluster import Cluster, lsn, wait_until
from test_archive import archive, local_files, states
from test_readers import SEGMENT_BYTES, ReceiveWal, segment_name

SLOTS = "SELECT slot_name, wal_status FROM pg_replication_slots WHERE slot_name <> 'ogel' ORDER BY 1"


@pytest.fixture
def forgetful(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch) -> Callable[[], Cluster]:
    """Makes a cluster that keeps no history and no margin."""
    monkeypatch.setenv("OGEL_RETENTION_S", "0")
    monkeypatch.setenv("OGEL_WAL_MARGIN_S", "0")
    return lambda: make_cluster(wal_level="logical").up()


def fill(cluster: Cluster, segments: int) -> None:
    """A row in each of so many segments, and one in the next."""
    for _ in range(segments):
        cluster.sql("INSERT INTO t VALUES (1)")
        cluster.sql("SELECT pg_switch_wal()")
    cluster.sql("INSERT INTO t VALUES (1)")


def head(cluster: Cluster) -> int:
    """Number of the segment that is written to."""
    return lsn(cluster.sql("SELECT pg_current_wal_lsn()::text")[0][0]) // SEGMENT_BYTES


def archived(cluster: Cluster) -> list[int]:
    return sorted(int(path.name[16:24], 16) for path in archive(cluster).glob("*.zst"))


def ask(cluster: Cluster, verb: str, body: dict[str, Any] | None = None) -> Any:
    data = json.dumps(body).encode() if body else None
    return cluster.http("pageserver", f"{cluster.timeline_path()}/{verb}", "POST", data, "application/json")


def let_history_go(cluster: Cluster) -> None:
    ask(cluster, "checkpoint")
    ask(cluster, "gc")


def trim_to(cluster: Cluster, segment: int, holder: str) -> None:
    def floor() -> tuple[int, str] | None:
        let_history_go(cluster)
        found = ask(cluster, "trim_wal")["floor"]
        return found and (lsn(found["lsn"]) // SEGMENT_BYTES, found["holder"]["kind"])

    wait_until(lambda: floor() == (segment, holder), f"the floor is at segment {segment}, for {holder}", 60)


def trim_until_only(cluster: Cluster, segments: list[int]) -> None:
    """A safekeeper that has stalled can upload a segment again after its deletion. The next pass deletes it."""

    def is_trimmed() -> bool:
        ask(cluster, "trim_wal")
        return archived(cluster) == segments

    wait_until(is_trimmed, f"the archive has exactly the segments {segments}", 60)


def shown(cluster: Cluster, project: str, branch: str) -> dict[str, Any]:
    (found,) = [one for one in cluster.ogel("store")["projects"] if one["name"] == project]
    return next(one for one in found["branches"] if one["name"] == branch)


def test_wal_stays_for_whoever_needs_it_and_no_longer(forgetful: Callable[[], Cluster]):
    cluster = forgetful()
    cluster.sql("CREATE TABLE t (a int)")
    fill(cluster, 1)
    cluster.ogel("branch", "create", "old")
    branched = head(cluster)
    fill(cluster, 2)
    cluster.sql("SELECT pg_create_logical_replication_slot('slow', 'test_decoding')")
    slot = head(cluster)
    fill(cluster, 2)
    leased = lsn(ask(cluster, "lease", {"id": "reader", "ttl_s": 3600})["lsn"]) // SEGMENT_BYTES
    fill(cluster, 2)

    trim_to(cluster, slot, "slot")
    trim_until_only(cluster, [branched, *range(slot, head(cluster))])
    main = shown(cluster, "main", "main")
    assert (lsn(main["wal_floor"]), main["wal_floor_holder"]) == (slot * SEGMENT_BYTES, "replication slot slow")
    assert main["bytes"]["branch_beginnings"] == (archive(cluster) / f"{segment_name(branched)}.zst").stat().st_size
    assert "for replication slot slow" in cluster.run("store").stdout
    cluster.ogel("down")
    cluster.up()
    changes = cluster.sql(
        "SELECT count(*) FROM pg_logical_slot_get_changes('slow', NULL, NULL) WHERE data LIKE '%%INSERT%%'"
    )
    assert changes == [(6,)], "the slot goes on where it was"

    cluster.sql("SELECT pg_drop_replication_slot('slow')")
    trim_to(cluster, leased, "lease")
    cluster.http("pageserver", f"{cluster.timeline_path()}/lease/reader", "DELETE")
    fill(cluster, 1)
    trim_to(cluster, head(cluster), "history")
    trim_until_only(cluster, [branched])
    assert cluster.ogel("store", "check", "--whole")["good"]

    # A branch of the old branch begins with its grandparent's WAL.
    cluster.ogel("branch", "create", "older", "--from", "old")
    assert cluster.sql("SELECT count(*) FROM t", branch="older") == [(2,)]
    floor = head(cluster) * SEGMENT_BYTES
    received = ReceiveWal(cluster, 1, cluster.dir / "received")
    try:
        wait_until(lambda: any(received.wal(floor, floor + 8)), "stock pg_receivewal begins at the floor")
    finally:
        received.stop()

    beginning = archive(cluster) / f"{segment_name(branched)}.zst"
    beginning.rename(cluster.dir / "aside")
    done = cluster.run("store", "check")
    assert done.returncode == 1 and beginning.name in done.stdout, done.stdout
    (cluster.dir / "aside").rename(beginning)
    for name in ("older", "old"):
        cluster.ogel("branch", "delete", name, "--for-good", "--yes")
    trim_to(cluster, head(cluster), "history")
    trim_until_only(cluster, [])


def test_an_export_keeps_the_wal_since_the_last_checkpoint(forgetful: Callable[[], Cluster]) -> None:
    cluster = forgetful()
    cluster.sql("CREATE TABLE t (a int)")
    fill(cluster, 1)
    cluster.sql("CHECKPOINT")
    redo = head(cluster)
    fill(cluster, 1)
    ask(cluster, "lease", {"id": "export-1", "ttl_s": 3600})
    fill(cluster, 1)
    trim_to(cluster, redo, "lease")


@pytest.mark.slow
def test_a_standby_export_needs_a_checkpoint_within_the_retained_wal(forgetful: Callable[[], Cluster]) -> None:
    cluster = forgetful()
    cluster.sql("CREATE TABLE t (a int)")
    fill(cluster, 3)
    trim_to(cluster, head(cluster), "history")
    old_segment = "safekeeper-*/**/000000010000000000000002*"
    wait_until(lambda: not list(cluster.dir.glob(old_segment)), "the safekeepers have removed old WAL", 30)
    standby = cluster.dir / "standby"
    refused = cluster.run("export", "main", str(standby), "--follow")
    assert refused.returncode == 1 and "CHECKPOINT" in refused.stderr, refused.stderr
    cluster.sql("CHECKPOINT")
    cluster.ogel("export", "main", str(standby), "--follow")
    assert (standby / "standby.signal").exists()


@pytest.mark.slow
def test_a_safekeeper_returns_after_its_wal_has_gone(forgetful: Callable[[], Cluster]):
    cluster = forgetful()
    cluster.sql("CREATE TABLE t (a int)")
    cluster.chaos("kill", "safekeeper-3")
    fill(cluster, 3)
    trim_to(cluster, head(cluster), "history")
    # Else the peers would serve it from their disks or their memory.
    wait_until(
        lambda: all(segment_name(head(cluster) - 1) not in local_files(cluster, node) for node in (1, 2)),
        "the peers remove segments",
    )
    cluster.ogel("compute", "stop", "main")
    for node in (1, 2):
        cluster.chaos("kill", f"safekeeper-{node}")
        cluster.chaos("resume", f"safekeeper-{node}")
    cluster.ogel("compute", "start", "main")
    cluster.chaos("resume", "safekeeper-3")
    wait_until(lambda: "replaced outdated WAL" in cluster.log("safekeeper-3"), "it takes a peer's log")
    cluster.chaos("kill", "safekeeper-1")
    fill(cluster, 1)
    assert cluster.sql("SELECT count(*) FROM t") == [(6,)]
    cluster.chaos("resume", "safekeeper-1")
    wait_until(lambda: len({state["commit_lsn"] for state in states(cluster)}) == 1, "all three agree")
    assert cluster.ogel("check")["good"]


def test_all_wal_can_be_kept_and_a_slot_without_its_wal_stops_no_start(
    forgetful: Callable[[], Cluster], monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("OGEL_KEEP_WAL", "true")
    cluster = forgetful()
    monkeypatch.delenv("OGEL_KEEP_WAL")
    cluster.sql("CREATE TABLE t (a int)")
    first = head(cluster)
    cluster.sql("SELECT pg_create_logical_replication_slot('left', 'test_decoding')")
    fill(cluster, 2)
    cluster.sql("SELECT pg_create_logical_replication_slot('read', 'test_decoding')")

    def has_left_the_disks() -> bool:
        let_history_go(cluster)
        return all(segment_name(first) not in local_files(cluster, node) for node in (1, 2, 3))

    wait_until(has_left_the_disks, "only the store has it")
    cluster.ogel("down")
    folder = archive(cluster).with_name("wal_floor")
    folder.mkdir()
    (folder / f"{(first + 1) * SEGMENT_BYTES:016X}-00000000").write_text("{}")
    (archive(cluster) / f"{segment_name(first)}.zst").unlink()
    cluster.up()
    assert cluster.sql(SLOTS) == [("left", "lost"), ("read", "reserved")]
    with pytest.raises(urllib.error.HTTPError, match="409"):
        ask(cluster, "trim_wal")  # the setting is kept with the cluster
    assert archived(cluster) == [first + 1]


def test_the_statement_has_names_and_every_byte(cluster: Cluster):
    shop = cluster.ogel("project", "create", "shop")
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    cluster.ogel("branch", "create", "dev", "-p", "shop")
    assert shown(cluster, "shop", "dev")["ancestor"] == shown(cluster, "shop", "main")["timeline"]
    assert cluster.run("store", "--price", "nan").returncode == 2
    cluster.ogel("down")
    statement = cluster.ogel("store", "--price", "1000")
    files = [
        path for top in ("tenants", "control") for path in (cluster.dir / "remote" / top).rglob("*") if path.is_file()
    ]
    assert statement["total_bytes"] == sum(path.stat().st_size for path in files)
    assert statement["usd_per_month"] == pytest.approx(statement["total_bytes"] / 1e6)
    assert {project["name"] for project in statement["projects"]} == {"main", None}, "the control plane does not run"
