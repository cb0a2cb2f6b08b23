"""What `ogel status` reports about the latest backup."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from harness.cluster import Cluster, wait_until
from harness.project import Project


def test_an_incomplete_manual_backup_is_reported(make_cluster: Callable[..., Cluster], tmp_path: Path) -> None:
    cluster = make_cluster()
    repository = {"OGEL_SECOND_REMOTE": tmp_path.as_uri(), "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    cluster.environment = cluster.environment | repository
    project = Project(cluster.up(), "shop")
    wait_until(lambda: cluster.run("status").returncode == 0, "the first scheduled backup completes")
    for _ in range(3):
        project.sql("SELECT pg_logical_emit_message(true, 'filler', repeat('a', 16 << 20))")

    def segments() -> list[Path]:
        return sorted(cluster.dir.glob(f"remote/tenants/*/timelines/{project.timeline()}/wal/*"))

    wait_until(lambda: len(segments()) >= 3, "the segments are archived")
    with segments()[1].open("r+b") as segment:
        segment.seek(100)
        segment.write(b"XXXX")
    assert cluster.run("backup", "create").returncode == 1
    wait_until(lambda: cluster.ogel("status")["second_store"]["lacks"], "the status shows the incomplete backup", 40)
    assert cluster.run("status").returncode == 3
