"""A machine is restored from a snapshot, and only its backup repository knows the later history (H56)."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import Cluster, wait_until
from harness.marks import first_in_ci
from harness.project import Project
from test_restore import rows

NOTES = "SELECT note, count(*) FROM account GROUP BY note ORDER BY note"
INSERT = "INSERT INTO account SELECT %s, repeat('x', 500) FROM generate_series(1, %s)"


def copy(source: Path, target: Path) -> None:
    """Keeps the owners of the files, unlike `shutil.copytree`."""
    subprocess.run(["cp", "-a", source, target], check=True)


def findings(cluster: Cluster, check: str) -> list[dict[str, Any]]:
    return [finding for finding in cluster.ogel("status")["findings"] if finding["check"] == check]


# 60,000 rows fill two WAL segments.
@pytest.mark.parametrize(
    ("abandoned_rows", "new_rows"),
    [
        (2_000, 100),
        pytest.param(60_000, 100, marks=pytest.mark.slow),
        pytest.param(30_000, 60_000, marks=pytest.mark.slow),
    ],
)
def test_the_backups_of_both_histories_are_restored(
    make_cluster: Callable[..., Cluster],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    abandoned_rows: int,
    new_rows: int,
) -> None:
    repository = f"file://{tmp_path}/repository"
    monkeypatch.setenv("OGEL_SECOND_REMOTE", repository)
    monkeypatch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")
    cluster = make_cluster().up("--no-compute")
    shop = Project(cluster, "shop")
    shop.sql("CREATE TABLE account AS SELECT 'common' AS note, '' AS filler")
    cluster.ogel("down")
    copy(cluster.dir, tmp_path / "snapshot")

    cluster.up("--no-compute")
    shop.sql(INSERT, "abandoned", abandoned_rows)
    shop.ogel("branch", "create", "abandoned")
    abandoned = cluster.ogel("backup", "create")
    assert findings(cluster, "rollback") == []
    cluster.ogel("down", "--immediate")
    last = cluster.ogel("backup", "list")["copies"][-1]
    shutil.rmtree(cluster.dir)
    copy(tmp_path / "snapshot", cluster.dir)

    cluster.up("--no-compute")
    shop.sql(INSERT, "new", new_rows)
    current = cluster.ogel("backup", "create")
    cluster.ogel("down")
    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    for backup, expected, branches in [
        (current, [("common", 1), ("new", new_rows)], {"main"}),
        (abandoned, [("abandoned", abandoned_rows), ("common", 1)], {"abandoned", "main"}),
    ]:
        restored = make_cluster()
        options = ["--at", backup["began_at"], "--passwords-key", str(cluster.dir / "passwords.key")]
        assert restored.ogel("restore", repository, "--port=0", "--no-compute", *options)["problems"] == []
        assert rows(restored.ogel("url", "-p", "shop")["connection_string"], NOTES) == expected
        assert {one["name"] for one in restored.ogel("branch", "list", "-p", "shop")["branches"]} == branches
        restored.ogel("down", "--immediate")

    cluster.up("--no-compute")
    (finding,) = wait_until(lambda: findings(cluster, "rollback"), "the backup service has read the repository")
    assert finding["status"] == "warning"
    wait_until(lambda: not findings(cluster, "backup"), "the backups are healthy")
    for report in (current, cluster.ogel("status")["second_store"], cluster.ogel("backup", "list")):
        assert [rollback["last_abandoned_backup"] for rollback in report["rollbacks"]] == [last]


@pytest.mark.parametrize("has_new_base", first_in_ci(True, False))
def test_no_backup_succeeds_with_an_earlier_catalog(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path, has_new_base: bool
) -> None:
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/repository")
    monkeypatch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")
    cluster = make_cluster().up("--no-compute")
    catalog = cluster.dir / "remote/control" / cluster.config()["tenant"]
    cluster.chaos("kill" if has_new_base else "stop", "control-plane")
    shutil.copytree(catalog, tmp_path / "earlier")
    copied_s = int(time.time())
    cluster.chaos("resume", "control-plane")
    cluster.ogel("branch", "create", "later")
    cluster.chaos("kill", "control-plane")
    wait_until(lambda: int(time.time()) > copied_s, "the store's clock has advanced")
    cluster.ogel("backup", "create")
    shutil.rmtree(catalog)
    shutil.copytree(tmp_path / "earlier", catalog)

    assert [cluster.run("backup", "create").returncode for _ in range(2)] == [1, 1]
    cluster.chaos("resume", "control-plane")
    cluster.ogel("branch", "protect", "later")
    assert cluster.ogel("backup", "create")["problems"] == []
