"""A project runs only on the CPU architecture that has written its data."""

import platform
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from harness.cluster import Cluster, wait_until
from harness.project import Project

OTHER = "aarch64" if platform.machine() == "x86_64" else "x86_64"


def record(cluster: Cluster, architectures: dict[str, str | None]) -> None:
    """Restarts the cluster with a catalog in which these projects come from other machines, or an earlier release."""
    cluster.ogel("down")
    with closing(sqlite3.connect(cluster.dir / "control-plane/catalog.sqlite")) as catalog, catalog:
        catalog.executemany("UPDATE project SET architecture = ?2 WHERE name = ?1", architectures.items())
    cluster.up("--no-compute")


def test_no_compute_starts_on_another_architecture(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster().up("--no-compute")
    shop = Project(cluster, "shop")

    def is_recorded(project: str) -> bool:
        return shop.api.catalog(f"SELECT architecture FROM project WHERE name = '{project}'") == {platform.machine()}

    assert shop.sql("SELECT 1") == [(1,)]
    wait_until(lambda: is_recorded("shop"), "the project has the architecture of its compute", 30)
    record(cluster, {"shop": OTHER, "main": None})
    with pytest.raises(psycopg.OperationalError, match=OTHER):
        shop.sql("SELECT 1")
    wait_until(lambda: is_recorded("main"), "a project of an earlier release gets the architecture of the hosts", 30)

    # The directory of a local cluster was copied from another machine.
    cluster.ogel("down")
    (cluster.dir / "host/architecture").write_text(OTHER)
    refused = cluster.run("up")
    assert refused.returncode == 1 and OTHER in refused.stderr


@pytest.mark.slow
def test_a_restore_refuses_another_architecture(
    make_cluster: Callable[..., Cluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups, cluster = f"file://{tmp_path}/backups", make_cluster()
    monkeypatch.setenv("OGEL_SECOND_REMOTE", backups)
    Project(cluster.up("--no-compute"), "shop")
    for project, is_restored in [("shop", True), ("main", False)]:
        monkeypatch.setenv("OGEL_SECOND_REMOTE", backups)
        record(cluster, {project: OTHER})
        cluster.ogel("backup", "create")
        monkeypatch.delenv("OGEL_SECOND_REMOTE")
        restored = make_cluster()
        done = restored.run("restore", backups, "--port=0", "--no-compute")
        assert done.returncode != 0 and OTHER in done.stdout + done.stderr
        assert (restored.dir / "ogel.json").exists() == is_restored
