"""Clusters that the last release has written: their branches are imported, and a large store is converted."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.api import Api
from harness.cluster import RELEASE, Cluster, row, wait_until
from harness.released_programs import programs

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(5400)]


def notes(cluster: Cluster) -> dict[str, list[str]]:
    """What was written to each branch."""
    names = [branch["name"] for branch in cluster.config()["branches"]]
    return {name: [text for (text,) in cluster.sql("SELECT * FROM notes ORDER BY 1", branch=name)] for name in names}


def write(cluster: Cluster, branch: str, text: str) -> None:
    cluster.sql("INSERT INTO notes VALUES (%s)", text, branch=branch)


def contents(cluster: Cluster) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in cluster.dir.rglob("*") if path.is_file()}


def test_an_earlier_release_refuses_an_imported_cluster(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster()
    cluster.programs = older = programs(is_optimized=False)
    cluster.up().sql("CREATE TABLE notes AS SELECT 'first' AS text")
    urls = {name: cluster.ogel("branch", "create", name)["connection_string"] for name in ("dev", "gone")}
    write(cluster, "dev", "old")
    cluster.ogel("branch", "reset", "dev")
    cluster.ogel("branch", "delete", "gone")
    before, listed = notes(cluster), cluster.ogel("branch", "list")["branches"]
    cluster.ogel("down")

    cluster.programs = RELEASE
    assert notes(cluster.up()) == before and cluster.url("dev") == urls["dev"]
    fields = ("name", "timeline", "parent", "resets_to", "kept_from", "connection_string")
    for old, new in zip(listed, cluster.ogel("branch", "list")["branches"], strict=True):
        assert [old[field] for field in fields] == [new[field] for field in fields]
    assert Api(cluster).catalog("SELECT name FROM branch") == set(before)
    cluster.ogel("down")

    cluster.programs, files = older, contents(cluster)
    refused = cluster.run("up")
    cluster.programs = RELEASE
    assert refused.returncode == 1 and "another version" in refused.stderr
    assert contents(cluster) == files
    assert notes(cluster.up()) == before and cluster.ogel("status")["healthy"]


def test_a_large_store_converts_while_it_serves(make_cluster: Callable[..., Cluster]):
    """CONVERTED_MB sets the size. The digests are read with empty caches, and the last ones from the object store."""
    count = int(os.environ.get("CONVERTED_MB") or 2048) * 1024
    digest = "SELECT count(*), sum(n), sum(hashtext(t::text)) FROM (SELECT id, n, sha256(body) FROM t) t"
    update = f"UPDATE t SET n = n + 1 WHERE id = (SELECT ceil(random() * {count})::int)"
    cluster = make_cluster(**{"ogel.file_cache_size": "0", "ogel.file_cache_max_size": "0"})
    cluster.programs = programs(is_optimized=False)
    with cluster.up().connect() as db:
        db.execute("CREATE EXTENSION pgcrypto; CREATE EXTENSION amcheck")
        db.execute(f"CREATE TABLE t AS SELECT id, 0 n, gen_random_bytes(980) body FROM generate_series(1, {count}) id")
        db.execute("ALTER TABLE t ADD PRIMARY KEY (id)")
        loaded, (loaded_at,) = row(db, digest), row(db, "SELECT pg_current_wal_flush_lsn()::text")
        db.execute("UPDATE t SET n = 1 WHERE id % 50 = 0")
    cluster.ogel("down", timeout_s=1800)

    def layers() -> dict[str, int]:
        summary: dict[str, int] = cluster.http("pageserver", cluster.timeline_path())["layers"]
        return summary

    cluster.up().sql("SELECT 1")
    old = layers()
    cluster.ogel("down")
    cluster.programs, latencies, began = RELEASE, [], time.monotonic()
    with cluster.up().connect() as db:

        def has_converted() -> bool:
            for _ in range(20):
                sent = time.monotonic()
                db.execute(update)
                latencies.append(time.monotonic() - sent)
            return layers()["epochs"] >= 0.8 * old["partitions"]

        wait_until(has_converted, "most stacks are sealed", timeout_s=1800)
        print(f"{old} to {layers()} in {time.monotonic() - began:.0f} s")
        print(f"{len(latencies)} updates meanwhile; the slowest took {max(latencies):.2f} s")
        current = row(db, digest)
    assert current[:2] == (count, count // 50 + len(latencies))
    cluster.ogel("compute", "stop", "main")
    cluster.chaos("wipe", "pageserver")
    cluster.ogel("compute", "start", "main")
    assert cluster.sql(digest) == [current]
    cluster.sql("SELECT bt_index_check('t_pkey', true)")
    cluster.ogel("branch", "create", "past", "--at", loaded_at)
    assert cluster.sql(digest, branch="past") == [loaded]
