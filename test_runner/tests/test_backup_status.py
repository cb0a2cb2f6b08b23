"""What `ogel status` reports about the latest backup."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from harness.cluster import Cluster, wait_until
from harness.project import Project


@pytest.fixture
def backed_up(make_cluster: Callable[..., Cluster], tmp_path: Path) -> Cluster:
    cluster = make_cluster()
    repository = {"OGEL_SECOND_REMOTE": (tmp_path / "backups").as_uri(), "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    cluster.environment = cluster.environment | repository
    cluster.up()
    wait_until(lambda: cluster.run("status").returncode == 0, "the first scheduled backup completes")
    return cluster


def test_lost_backups_are_reported_and_replaced(backed_up: Cluster, tmp_path: Path) -> None:
    cluster = backed_up
    assert cluster.ogel("status")["second_store"]["warnings"] == []
    (tmp_path / "backups").rename(tmp_path / "unmounted")
    (tmp_path / "backups").mkdir(exist_ok=True)
    wait_until(lambda: cluster.ogel("status")["second_store"]["warnings"], "the status shows the loss", 40)
    wait_until(lambda: cluster.run("status").returncode == 0, "a new backup completes")
    assert len(cluster.ogel("backup", "list")["copies"]) == 1
    assert len(cluster.ogel("status")["second_store"]["warnings"]) == 1


def test_lost_data_of_a_backup_is_reported_and_replaced(backed_up: Cluster, tmp_path: Path) -> None:
    cluster, data = backed_up, tmp_path / "backups/tenants"
    cluster.ogel("backup", "create")
    data.rename(tmp_path / "deleted")
    wait_until(lambda: cluster.ogel("status")["second_store"]["warnings"], "the status shows the loss", 40)
    wait_until(lambda: any(data.glob("*/timelines/*/layers/*")), "the service copies the layers again")


def test_an_incomplete_manual_backup_is_reported(backed_up: Cluster) -> None:
    cluster = backed_up
    project = Project(cluster, "shop")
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
