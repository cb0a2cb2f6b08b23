"""The pageserver's CPU time and uploads per MB of WAL from random updates, in a default project with a delayed store.

Each run loads a new cluster. The measurement begins and ends with an idle pageserver, so it includes all compaction
that the updates have made due.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections import Counter
from pathlib import Path

import psycopg

from bench.commit import processor_us
from bench.scale.__main__ import at_least
from bench.scale.systems import STOP_TIMEOUT_S, directory_mb
from bench.scale.throughput import show
from bench.scale.workloads import RandomRows
from harness import metrics
from harness.cluster import RELEASE, Cluster, row
from harness.far_store import far_store
from harness.project import Project

ROWS_PER_STATEMENT = 5000
# The pageserver is idle once it takes less than IDLE_CPU_US in IDLE_S, which exceeds its interval between compactions.
IDLE_S, IDLE_CPU_US = 12, 100_000


def wal_bytes(connection: psycopg.Connection) -> int:
    return int(row(connection, "SELECT pg_current_wal_lsn() - '0/0'")[0])


def idle_totals(cluster: Cluster) -> Counter[str]:
    """The CPU time of each program and the pageserver's byte counts, once the pageserver is idle."""
    deadline, before = time.monotonic() + STOP_TIMEOUT_S, -IDLE_CPU_US
    while (totals := processor_us(cluster.dir))["pageserver"] - before >= IDLE_CPU_US:
        assert time.monotonic() < deadline, "the pageserver does not become idle"
        before = totals["pageserver"]
        time.sleep(IDLE_S)
    found = metrics.of(cluster.http_port("pageserver"))
    moved = found["pageserver_object_store_moved_bytes_total"].values
    totals["uploaded"] = int(sum(value for labels, value in moved.items() if '"put' in labels or '"part' in labels))
    totals["compacted"] = int(sum(found["pageserver_layers_compacted_bytes_total"].values.values()))
    return totals


def update(connection: psycopg.Connection, workload: RandomRows, wanted_bytes: int) -> int:
    """Returns the number of WAL bytes."""
    connection.execute("SELECT setseed(%s)", (1 / (workload.options.seed + 1),))
    connection.execute("SET enable_seqscan = off; SET enable_bitmapscan = off")
    keys = f"ARRAY(SELECT 1 + floor(random() * {workload.rows})::bigint FROM generate_series(1, {ROWS_PER_STATEMENT}))"
    start = wal_bytes(connection)
    while (written := wal_bytes(connection) - start) < wanted_bytes:
        for change in "payload = reverse(payload)", "balance = balance + 1":
            connection.execute(f"UPDATE accounts SET {change} WHERE id = ANY ({keys})")
    return written


def measure(programs: Path, workload: RandomRows) -> dict[str, float]:
    options = workload.options
    with tempfile.TemporaryDirectory() as scratch:
        store = Path(scratch) / "store"
        store.mkdir()
        Path(scratch).chmod(0o755)
        cluster = Cluster(environment=far_store(store, options.bucket_ms) | {"OGEL_REMOTE": store.as_uri()})
        cluster.programs = programs.resolve()
        try:
            with Project(cluster.up("--no-compute"), "updates").connect() as connection:
                workload.load(connection)
                before = idle_totals(cluster)
                written = update(connection, workload, options.wal_mb * 10**6)
                costs = idle_totals(cluster) - before
            return {
                **{f"{name}_cpu_ms_per_mb": 1000 * costs[name] / written for name in ("pageserver", "safekeeper")},
                **{f"{name}_per_wal_byte": costs[name] / written for name in ("uploaded", "compacted")},
                "store_mb": directory_mb(store),
            }
        finally:
            cluster.remove()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--programs", type=Path, nargs="+", default=[RELEASE], help="directories of builds, which take turns")
    add("--size-mb", type=at_least(16), default=2048, help="approximate size of tables and indexes")
    add("--wal-mb", type=at_least(1), default=1200, help="WAL of the updates")
    add("--rounds", type=at_least(1), default=3, help="runs of each build; the summary has their medians")
    add("--bucket-ms", type=at_least(0), default=30, help="latency of the object store")
    add("--seed", type=at_least(0), default=1, help="of the data and the keys")
    options = parser.parse_args()
    runs: dict[Path, list[dict[str, float]]] = {programs: [] for programs in options.programs}
    with tempfile.TemporaryDirectory() as scratch:
        workload = RandomRows(options, Path(scratch))
        for number in range(1, options.rounds + 1):
            for programs, figures in runs.items():
                figures.append(measure(programs, workload))
                show(f"{programs}, round {number}", figures[-1])
    for programs, figures in runs.items():
        show(f"{programs}, median", {name: statistics.median(run[name] for run in figures) for name in figures[0]})


if __name__ == "__main__":
    main()
