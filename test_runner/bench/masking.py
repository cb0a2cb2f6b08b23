"""A masked project, compared with `pg_dump | pg_restore` between two projects of one cluster (`make bench-masking`).

Four of twelve columns, with about a third of the bytes, are masked. The data compresses poorly. The source is suspended
before each copy, and the changed rows are spread evenly over all tables.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from contextlib import suppress

from harness.cluster import Cluster, pg_bin, wait_until
from harness.masking import Masked
from harness.peak_memory import growth, private_mb
from harness.processes import import_jobs
from harness.project import Project

MAX_COPY_RATIO = 1.5
MAX_REFRESH_SHARE = 0.05
MAX_MEMORY_MB = 500
ROWS_PER_MB = 1000
SHARES = {"large": 0.7, "medium": 0.2, "small": 0.1}
FILL = """
    CREATE TABLE {table} AS SELECT id::bigint, gen_random_uuid() AS account, md5(id::text) || '@mail.test' AS email,
        md5(random()::text) AS name, '+1 ' || (1e9 + random() * 9e9)::bigint AS phone,
        encode(gen_random_bytes(180), 'base64') AS notes, now() - random() * interval '1 year' AS created_at,
        random() < 0.5 AS active, (random() * 1e4)::numeric(10, 2) AS balance, (random() * 200)::int AS country,
        random() AS score, encode(gen_random_bytes(405), 'base64') AS payload
    FROM generate_series(1, {rows}) id;
    ALTER TABLE {table} ADD PRIMARY KEY (id), ADD UNIQUE (email)"""
RULES = """
    [tables."public.{table}"]
    keep = ["id", "account", "created_at", "active", "balance", "country", "score", "payload"]
    mask = {{ email = "email", name = "name", phone = "scramble", notes = "text" }}"""


def suspend(project: Project) -> None:
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    os.sync()


def measure_pipe(source: Project) -> float:
    """Includes the creation of the project and ANALYZE, as the masked copy does."""
    suspend(source)
    began = time.perf_counter()
    target = Project(source.cluster, "pipe")
    script = f'{pg_bin("pg_dump")} -Fc -Z0 "$0" | {pg_bin("pg_restore")} --no-owner --no-acl -d "$1"'
    subprocess.run(["bash", "-o", "pipefail", "-c", script, source.url(), target.url()], check=True)
    target.sql("ANALYZE")
    seconds = time.perf_counter() - began
    target.remove()
    wait_until(lambda: not source.api.catalog("SELECT timeline FROM unfinished"), "the copy is deleted", timeout_s=600)
    return seconds


def memory_mb(pids: dict[str, int]) -> dict[str, int]:
    sizes = {name: private_mb(pid) for name, pid in pids.items()} | {"job": 0}
    with suppress(OSError, KeyError):  # A process has exited.
        sizes["job"] = sum(map(private_mb, import_jobs(pids["host"])))
    return sizes


def measure_refresh(masked: Masked) -> float:
    began, steps = time.perf_counter(), dict[str, float]()
    masked.start()
    while (refresh := masked.status()["refresh"])["state"] == "running":
        steps.setdefault(refresh["details"]["progress"]["step"], round(time.perf_counter() - began, 1))
        time.sleep(0.1)
    assert refresh["state"] == "completed" and not refresh["is_full"], refresh
    print(f"{refresh['details']['progress']['rows']} rows; start of each step: {steps}")
    return time.perf_counter() - began


def measure(cluster: Cluster, size_mb: int, changed_rows: int) -> bool:
    source = Project(cluster, "shop")
    source.sql("CREATE EXTENSION pgcrypto")
    rows = {table: int(size_mb * ROWS_PER_MB * share) for table, share in SHARES.items()}
    for table, count in rows.items():
        source.sql(FILL.format(table=table, rows=count))
    source.sql("VACUUM ANALYZE")
    print("size:", *source.sql("SELECT pg_size_pretty(pg_database_size('shop'))")[0], flush=True)
    print(f"pg_dump | pg_restore: {(pipe_s := measure_pipe(source)):.1f} s", flush=True)

    suspend(source)
    pids = {name: cluster.node(name)["process"]["pid"] for name in ("host", "control-plane", "pageserver")}
    with growth(lambda: memory_mb(pids)) as peaks:
        began = time.perf_counter()
        masked = Masked(source, "masked", "".join(RULES.format(table=table) for table in SHARES))
        copy_s = time.perf_counter() - began
    print(f"first copy: {copy_s:.1f} s, ratio {copy_s / pipe_s:.2f}; growth of memory in MB: {peaks}", flush=True)
    is_met = copy_s <= MAX_COPY_RATIO * pipe_s and sum(peaks.values()) <= MAX_MEMORY_MB and source.is_suspended()

    stride = sum(rows.values()) // changed_rows
    for first in (1, stride // 3, stride // 2):
        for table, count in rows.items():
            ids = f"ARRAY(SELECT generate_series({first}, {count}, {stride}))"
            source.sql(f"UPDATE {table} SET name = md5(name), balance = balance + 1 WHERE id = ANY ({ids})")
        suspend(source)
        refresh_s = measure_refresh(masked)
        print(f"refresh: {refresh_s:.1f} s, {refresh_s / copy_s:.1%} of the first copy", flush=True)
        is_met &= refresh_s <= MAX_REFRESH_SHARE * copy_s and source.is_suspended()
    return is_met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size-mb", type=int, default=5000, help="size of the source")
    parser.add_argument("--changed-rows", type=int, default=10_000, help="rows that change before each refresh")
    args, cluster = parser.parse_args(), Cluster()
    try:
        return 0 if measure(cluster.up("--no-compute"), args.size_mb, args.changed_rows) else 1
    finally:
        cluster.remove()


if __name__ == "__main__":
    sys.exit(main())
