"""A wrong system clock destroys no deleted project, expiring branch or backup."""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest

from harness.cluster import Cluster, wait_until
from harness.stepped_clock import SteppedClock
from test_restore import rows
from test_undelete import deleted

MakeCluster = Callable[..., Cluster]


def wait_for_deadline_checks(cluster: Cluster) -> None:
    """Returns when each task that deletes has run a complete round."""

    def rounds(task: str) -> int:
        port = cluster.config()["platform"]["control_plane_port"]
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            found = re.search(rf'rounds_total{{duty="{task}"}} (\d+)', response.read().decode())
        return int(found[1]) if found else 0

    before = {task: rounds(task) for task in ("purge", "expiry")}
    wait_until(lambda: all(rounds(task) > count + 1 for task, count in before.items()), "the deadlines are checked")


def branches(cluster: Cluster) -> set[str]:
    return {branch["name"] for branch in cluster.ogel("branch", "list")["branches"]}


def test_a_jump_of_the_clock_deletes_nothing(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {"REMOTE": f"file://{tmp_path}/second", "ALLOW_UNLOCKED": "true", "PRUNE_EVERY_S": "1"}.items():
        monkeypatch.setenv(f"OGEL_SECOND_{name}", value)
    clock, cluster = SteppedClock(tmp_path), make_cluster()
    cluster.prefix = clock.prefix
    cluster.up().ogel("project", "create", "shop")
    rows(cluster.ogel("url", "-p", "shop")["connection_string"], "CREATE TABLE orders AS SELECT 7 AS a")
    cluster.ogel("branch", "create", "preview", "--expires", "2d")
    backups = {cluster.ogel("store", "copy")["began_at"] for _ in range(3)}
    cluster.ogel("project", "delete", "shop", "--yes")

    for days, restarts in [(60, False), (60, True), (-60, False), (0, False)]:
        clock.set_offset(timedelta(days=days))
        if restarts:
            cluster.ogel("restart")
        wait_for_deadline_checks(cluster)
        assert (deleted(cluster, "project"), branches(cluster)) == (["shop"], {"main", "preview"}), days
        pruned = cluster.ogel("store", "prune")
        assert backups <= set(cluster.ogel("store", "copies")["copies"]), days
        if days > 0:
            by_clock = cluster.ogel("store", "prune", "--trust-clock", "--dry-run")
            assert by_clock["copies"] == pruned["copies_deferred"] >= 2

    cluster.ogel("project", "undelete", "shop")
    assert rows(cluster.ogel("url", "-p", "shop")["connection_string"], "TABLE orders") == [(7,)]


@pytest.mark.slow
def test_deadlines_that_passed_while_the_cluster_was_stopped_take_effect(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """150 seconds of downtime count after 15 seconds of running time."""
    monkeypatch.setenv("OGEL_KEEP_DELETED_S", "150")
    clock, cluster = SteppedClock(tmp_path), make_cluster()
    cluster.prefix = clock.prefix
    cluster.up().ogel("branch", "create", "preview", "--expires", "150s")
    cluster.ogel("branch", "create", "dev")
    cluster.ogel("branch", "delete", "dev")
    cluster.ogel("down")
    clock.set_offset(timedelta(days=30))
    cluster.up()
    wait_until(lambda: "dev" not in deleted(cluster, "branch") and branches(cluster) == {"main"}, "both are gone", 60)


def test_a_lease_survives_a_start_with_a_wrong_date(make_cluster: MakeCluster, tmp_path: Path) -> None:
    clock, cluster = SteppedClock(tmp_path), make_cluster()
    cluster.prefix = clock.prefix
    timeline = cluster.up().timeline_path()
    for name, seconds in [("export", 3600), ("expired", 0)]:
        lease = json.dumps({"id": name, "ttl_s": seconds}).encode()
        cluster.http("pageserver", f"{timeline}/lease", "POST", lease, "application/json")
    cluster.ogel("down")
    clock.set_offset(timedelta(days=60))
    cluster.up()
    cluster.http("pageserver", f"{timeline}/gc", "POST")
    assert set(cluster.http("pageserver", timeline)["leases"]) == {"export"}
