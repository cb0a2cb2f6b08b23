"""A diff of 100 rows in a large table, and the undo of a mass update (`make bench-undo`).

The page counts are the blocks that the pageserver lists for the table, once for each of the two temporary
computes. Memory is the peak private size of each service, and of the largest PostgreSQL process, above its size
before the undo. The undo is then undone, which shows the growth once the pageserver's caches are full.
"""

from __future__ import annotations

import argparse
import json
import math
import time
from collections.abc import Callable

from harness.cluster import Cluster, row
from harness.peak_memory import growth, largest_backend_mb, private_mb
from harness.row_history import Project, commit, position

CHANGED_ROWS = 100
ROWS_PER_MB = 128 * 7
SERVICES = ["control-plane", "pageserver", "host", "proxy", "safekeeper-1", "safekeeper-2", "safekeeper-3"]


def seconds(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return round(time.perf_counter() - began, 2)


def listed_blocks(project: Project, start: str, end: str, file: int, database: int) -> int:
    states = project.api.ask("GET", f"/ogel/v1/projects/{project.id}/states")
    timeline = states["branches"][0]["timeline"]
    body = {"lsn": start, "other_timeline": timeline, "other_lsn": end, "database": database}
    path = f"/v1/tenant/{states['tenant']}/timeline/{timeline}/changes"
    files = project.cluster.http("pageserver", path, "POST", json.dumps(body).encode())["changes"]["files"]
    return sum(last - first + 1 for one in files if one["file"] == file for first, last in one["blocks"])


def small_diff(project: Project, table_mb: int, rounds: int) -> dict[str, float]:
    count = table_mb * ROWS_PER_MB
    with project.connect() as db:
        db.execute("CREATE EXTENSION pgcrypto; CREATE TABLE large (id int PRIMARY KEY, v int, pad text)")
        pad = "encode(gen_random_bytes(500), 'hex')"
        db.execute(f"INSERT INTO large SELECT i, 0, {pad} FROM generate_series(1, {count}) i")
        ids = row(db, "SELECT pg_relation_filenode('large'), oid FROM pg_database WHERE datname = current_database()")
        start = position(db)
        db.execute(f"UPDATE large SET v = 1 WHERE id IN (SELECT generate_series(1, {count}, {count // CHANGED_ROWS}))")
        end = position(db)
        times = sorted(seconds(lambda: project.changed_rows(("main", start), ("main", end))) for _ in range(rounds))
        db.execute("VACUUM FREEZE large")
        db.execute("COMMENT ON TABLE large IS 'a commit after the vacuum'")
        return {
            "heap_pages": 2 * listed_blocks(project, start, end, *ids),
            "heap_pages_after_vacuum": 2 * listed_blocks(project, start, position(db), *ids),
            "median_s": times[rounds // 2],
            "p95_s": times[math.ceil(0.95 * rounds) - 1],
            "maximum_s": times[-1],
        }


def mass_undo(project: Project, count: int) -> None:
    table = f"wrong_{count}"
    with project.connect() as db:
        db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, price int, name text)")
        db.execute(f"INSERT INTO {table} SELECT i, i, md5(i::text) FROM generate_series(1, {count}) i")
        xid = commit(db, f"UPDATE {table} SET price = 0")
        for price in ("id", "0"):
            xid, figures = measure_undo(project, xid)
            assert row(db, f"SELECT count(*) FROM {table} WHERE price = {price}") == (count,)
            print(json.dumps({"rows": count, **figures}), flush=True)


def measure_undo(project: Project, xid: int) -> tuple[int, dict[str, float]]:
    """Also returns the ID of the undoing transaction."""
    project.ogel("history", "--limit", "1")
    pids = {name: project.cluster.node(name)["process"]["pid"] for name in SERVICES}

    def sizes_mb() -> dict[str, int]:
        return {name: private_mb(pid) for name, pid in pids.items()} | {"backend": largest_backend_mb(project.cluster)}

    before_mb, began = private_mb(pids["pageserver"]), time.perf_counter()
    with growth(sizes_mb) as grown:
        xid = project.ogel("undo", str(xid), "--yes")["xid"]
        took = round(time.perf_counter() - began, 2)
    return xid, {"undo_s": took, "pageserver_mb": before_mb, **{f"{name}_growth_mb": mb for name, mb in grown.items()}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--table-mb", type=int, default=1024, help="size of the table of the diff; 0 skips it")
    parser.add_argument("--rounds", type=int, default=20, help="number of diffs")
    parser.add_argument("--rows", type=int, nargs="*", default=[40_000], help="rows of each undone update")
    options = parser.parse_args()
    cluster = Cluster()
    try:
        project = Project(cluster.up(), "bench")
        if options.table_mb:
            print(json.dumps(small_diff(project, options.table_mb, options.rounds)), flush=True)
        for count in options.rows:
            mass_undo(project, count)
    finally:
        cluster.remove()


if __name__ == "__main__":
    main()
