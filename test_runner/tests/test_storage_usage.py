"""The usage report shows the real size of each project's history and backups."""

from __future__ import annotations

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import wait_until
from harness.keys import create_key
from harness.project import AS_DEPLOYED, Project


def size(directory: Path, *patterns: str) -> int:
    return sum(file.stat().st_size for pattern in patterns for file in directory.glob(pattern) if file.is_file())


def test_history_and_backups_have_the_sizes_of_their_directories(make_cluster, tmp_path: Path):
    backups = {
        "OGEL_SECOND_REMOTE": tmp_path.as_uri(),
        "OGEL_SECOND_ALLOW_UNLOCKED": "true",
        "OGEL_SECOND_EVERY_S": "3",
    }
    cluster = make_cluster()
    cluster.environment = AS_DEPLOYED | backups | {"OGEL_MINUTE_S": "1"}
    cluster.up("--no-compute")
    shop = Project(cluster, "shop")
    shop.sql("CREATE TABLE t AS SELECT i, md5(i::text) FROM generate_series(1, 20000) i")
    ((database_bytes,),) = shop.sql("SELECT sum(pg_database_size(oid))::int8 FROM pg_database")
    shop.api.ask("POST", f"{shop.endpoint_path()}/suspend")
    (tenant,) = shop.api.catalog("SELECT tenant FROM project WHERE name = 'shop'")
    store, repository = (root / "tenants" / tenant for root in (cluster.dir / "remote", tmp_path))
    reader = create_key(shop.api, "billing", "--permission", "read", "-p", "shop")

    def report() -> Any:
        return reader.ask("GET", "/ogel/v1/usage")["storage"]

    def is_current() -> Any:
        (row,) = report()["projects"]
        try:
            real = [size(store, "**/*"), size(store, "**/wal/*", "**/tails/*"), size(repository, "**/*")]
        except FileNotFoundError:
            return None
        figures = [row["history_bytes"], row["wal_bytes"], row["backup_bytes"]]
        return figures == real and min(real) > 100_000 and row["logical_bytes"] and row

    row = wait_until(is_current, "the figures equal the directories", timeout_s=120)
    assert row["project"] == shop.id and row["logical_bytes"] == pytest.approx(database_bytes, rel=0.1)
    assert Decimal(row["monthly_cost"]) == (row["history_bytes"] + row["backup_bytes"]) * Decimal("0.015") / 10**9
    assert report()["history"]["other_bytes"] is None and shop.is_suspended()
    everything = cluster.ogel("usage")["storage"]
    assert [one["project_name"] for one in everything["projects"]] == ["main", "shop"]
    assert everything["history"]["other_bytes"] > 0 and everything["backups"]["other_bytes"] > 0
    assert "storage" not in cluster.ogel("usage", "--month", "2020-01")

    # Requests do not list the store.
    assert len({report()["history"]["measured_at"] for _ in range(4)}) <= 2

    for service in ("copier", "pageserver"):
        cluster.chaos("stop", service)
    during = report()
    for service in ("copier", "pageserver"):
        cluster.chaos("resume", service)
    assert during["backups"]["error"] and during["projects"][0]["backup_bytes"] >= row["backup_bytes"]
    # The hourly count supplies the logical size if an hour has ended meanwhile.
    assert (during["projects"][0]["logical_bytes"] is None) == bool(during["logical"]["error"])
