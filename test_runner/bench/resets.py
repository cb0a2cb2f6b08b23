"""Wake and read time of a branch after one reset and after many, with expired history (`make bench-resets`).

Two clusters take turns. Each sample restarts the pageserver, starts the compute and scans a table. Prints the median
times, and the pageserver's memory and file descriptors. Exits with status 1 if the ratio of the times exceeds 1.2.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import time
from pathlib import Path

from harness.cluster import Cluster, process_status, row, wait_until

MAX_RATIO = 1.2
ROWS = 100_000


def reset(cluster: Cluster) -> None:
    with cluster.connect() as connection:
        connection.execute("UPDATE counter SET n = n + 1")
        (lsn,) = row(connection, "SELECT pg_current_wal_flush_lsn()::text")
        connection.execute("UPDATE counter SET n = -1000000")
    cluster.ogel("branch", "reset", "main", "--to", lsn, "--keep", "no")


def expire(cluster: Cluster) -> None:
    """Returns when the branch has absorbed its ancestors and the control plane has deleted them."""

    def is_absorbed() -> bool:
        cluster.sql("UPDATE counter SET n = n")
        return cluster.http("pageserver", cluster.timeline_path())["ancestor"] is None

    wait_until(is_absorbed, "the ancestors are absorbed", timeout_s=3600)
    wait_until(
        lambda: len(cluster.http("pageserver", "/v1/status")["timelines"]) == 1,
        "the ancestors are deleted",
        timeout_s=3600,
    )


def wake_and_read_ms(cluster: Cluster, resets: int) -> float:
    cluster.ogel("compute", "stop", "main")
    cluster.chaos("kill", "pageserver")
    cluster.chaos("resume", "pageserver")
    began = time.perf_counter()
    cluster.ogel("compute", "start", "main")
    found = cluster.sql("SELECT count(*), (SELECT n FROM counter) FROM data")
    elapsed_ms = (time.perf_counter() - began) * 1e3
    assert found == [(ROWS, resets)], found
    return elapsed_ms


def prepare(cluster: Cluster, resets: int) -> None:
    cluster.up()
    cluster.sql("CREATE TABLE counter AS SELECT 0 AS n")
    cluster.sql(f"CREATE TABLE data AS SELECT i, md5(i::text) FROM generate_series(1, {ROWS}) i")
    for done in range(1, resets + 1):
        reset(cluster)
        if done % 100 == 0:
            print(f"{done} resets done", flush=True)
    expire(cluster)


def report(cluster: Cluster, resets: int, samples_ms: list[float]) -> float:
    median_ms = statistics.median(samples_ms)
    pid = cluster.node("pageserver")["process"]["pid"]
    memory, descriptors = process_status(pid)["VmRSS"].strip(), len(list(Path(f"/proc/{pid}/fd").iterdir()))
    print(f"{resets:5} resets: median {median_ms:.0f} ms; pageserver {memory}, {descriptors} descriptors")
    return median_ms


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--resets", type=int, default=1000, help="number of resets")
    parser.add_argument("--samples", type=int, default=41, help="wakes per measurement")
    args = parser.parse_args()
    # A few seconds of retention keep each reset's target available.
    os.environ.update(OGEL_RETENTION_S="5", OGEL_FREEZE_AGE_S="2", OGEL_IDLE_AFTER_S="5")
    once, often = Cluster(), Cluster()
    try:
        prepare(often, args.resets)
        prepare(once, 1)
        pairs = [(wake_and_read_ms(once, 1), wake_and_read_ms(often, args.resets)) for _ in range(args.samples)]
        once_ms = report(once, 1, [first for first, _ in pairs])
        ratio = report(often, args.resets, [second for _, second in pairs]) / once_ms
    finally:
        once.remove()
        often.remove()
    print(f"ratio {ratio:.2f}, limit {MAX_RATIO}")
    sys.exit(int(ratio > MAX_RATIO))


if __name__ == "__main__":
    main()
