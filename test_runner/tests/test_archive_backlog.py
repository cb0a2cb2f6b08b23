"""The WAL archive falls behind: its parallel uploads leave temporary gaps, and its backlog slows writers."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import metrics
from harness.cluster import Cluster, lsn, row, wait_until
from harness.held_uploads import HeldUploads, held_uploads
from harness.project import Project

MakeCluster = Callable[..., Cluster]
SEGMENT = 16 << 20
SAFEKEEPERS = ["safekeeper-1", "safekeeper-2", "safekeeper-3"]


@pytest.fixture
def uploads() -> Iterator[HeldUploads]:
    with held_uploads() as held:
        yield held


def start(cluster: Cluster, uploads: HeldUploads, **variables: str) -> Project:
    """A project whose WAL cannot be archived."""
    cluster.environment = cluster.environment | uploads.environment | variables
    project = Project(cluster.up("--no-compute"), "shop")
    uploads.hold(f"{project.timeline()}/wal/")
    project.sql("CREATE TABLE t (a int, filler text)")
    return project


def position(project: Project) -> int:
    return lsn(project.sql("SELECT pg_current_wal_flush_lsn()")[0][0])


def finish_segments(project: Project, count: int) -> None:
    """Commits a row in each. A record spans each boundary."""
    for _ in range(count):
        length = SEGMENT - position(project) % SEGMENT
        project.sql(f"INSERT INTO t VALUES (1); SELECT pg_logical_emit_message(true, 'p', repeat('x', {length}))")


def segments(store: Path, project: Project) -> list[int]:
    found = store.glob(f"tenants/*/timelines/{project.timeline()}/wal/*")
    return sorted(int(path.name[16:24], 16) for path in found if "#" not in path.name)


def status(cluster: Cluster) -> Any:
    return json.loads(cluster.run("--json", "status").stdout)


def test_h145_a_delayed_segment_leaves_no_gap_in_backups_or_after_a_failover(
    make_cluster: MakeCluster, uploads: HeldUploads, tmp_path: Path
) -> None:
    cluster = make_cluster()
    shop = start(cluster, uploads)
    path, store, first = shop.timeline_path(), cluster.dir / "remote", position(shop) // SEGMENT
    finish_segments(shop, 4)
    # A safekeeper overlaps its uploads only if it knows of the later segments when its first upload ends.
    wait_until(
        lambda: all(lsn(cluster.http(node, path)["commit_lsn"]) // SEGMENT == first + 4 for node in SAFEKEEPERS),
        "all safekeepers have the segments",
    )
    uploads.hold(f"{shop.timeline()}/wal/00000001{first + 1:016X}")
    wait_until(lambda: segments(store, shop) == [first, first + 2, first + 3], "later segments are archived")

    def archived(node: str) -> int:
        return lsn(cluster.http(node, path)["backup_lsn"]) // SEGMENT

    def are_pages_ahead() -> bool:
        cluster.http("pageserver", f"{path}/checkpoint", "POST")
        return lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= (first + 4) * SEGMENT

    wait_until(are_pages_ahead, "the pageserver has stored the pages after the gap")
    assert max(map(archived, SAFEKEEPERS)) == first + 1
    wait_until(
        lambda: status(cluster)["backlogs"].get("archive", {}).get("bytes") == 3 * SEGMENT, "the status has the backlog"
    )
    assert cluster.ogel("store", "check")["good"] and cluster.ogel("store", "scrub")["good"]
    cluster.environment |= {"OGEL_SECOND_REMOTE": tmp_path.as_uri(), "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    assert cluster.run("backup", "create").returncode != 0, "the backup lacks commits"
    assert segments(tmp_path, shop) == [first]

    def uploaded(node: str) -> float:
        return sum(metrics.of(cluster.http_port(node))["safekeeper_archive_uploaded_bytes_total"].values.values())

    uploader = max(SAFEKEEPERS, key=uploaded)
    cluster.chaos("kill", uploader)
    uploads.release()
    wait_until(lambda: {archived(node) for node in SAFEKEEPERS if node != uploader} == {first + 4}, "a peer continues")
    cluster.ogel("backup", "create")
    assert segments(tmp_path, shop) == list(range(first, first + 4))
    restored, key = make_cluster(), str(cluster.dir / "passwords.key")
    report = restored.ogel("restore", tmp_path.as_uri(), "--port", "0", "--no-compute", "--passwords-key", key)
    assert report["problems"] == []
    with psycopg.connect(restored.ogel("url", "-p", "shop")["connection_string"]) as connection:
        assert row(connection, "SELECT count(*) FROM t") == (4,)


def test_h146_a_backlog_that_threatens_the_disks_slows_writers_until_it_drains(
    make_cluster: MakeCluster, uploads: HeldUploads
) -> None:
    cluster = make_cluster()
    shop = start(cluster, uploads, OGEL_TIMELINE_QUOTA_BYTES=str(5 * SEGMENT))
    compute = f"/v1/computes/{shop.endpoint()}/metrics"

    def limit() -> float:
        return sum(metrics.of(cluster.http_port("host"), compute)["ogel_compute_wal_rate_limit_bytes"].values.values())

    def warnings() -> int:
        return sum(one["check"] == "backlog" and one["status"] == "warning" for one in status(cluster)["findings"])

    def is_slowed() -> bool:
        """Whether a statement that writes 3 MB pauses. It must succeed."""
        pauses = "SELECT waits FROM ogel.wait_counts() WHERE wait_event = 'OgelBackpressure'"
        with shop.connect() as writer:
            before = row(writer, pauses)
            writer.execute("INSERT INTO t SELECT 1, repeat('x', 1000) FROM generate_series(1, 3000)")
            return row(writer, pauses) > before

    finish_segments(shop, 3)
    wait_until(lambda: 1e6 < limit() < 16e6, "the compute has a limit for three quarters of the space")
    shop.sql("CREATE EXTENSION ogel")
    assert is_slowed()
    wait_until(lambda: warnings() == 3, "each safekeeper warns")
    uploads.release()
    wait_until(lambda: limit() == 0 and warnings() == 0, "the limit is lifted")
    assert not is_slowed() and shop.sql("SELECT count(*) FROM t") == [(6003,)]
