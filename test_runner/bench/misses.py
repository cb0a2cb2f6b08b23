"""CPU time per page miss, of the compute and the pageserver, on a database after random updates.

A miss is a blocking request for one page that no cache of the compute or the pageserver has. The builds take turns on
the same layer files. Each run starts the cluster again, and ends before its reads have paid for local images.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import threading
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from bench.commit import processor_us
from bench.scale.throughput import show
from bench.scale.workloads import RandomRows
from harness import metrics
from harness.cluster import NO_CACHES, RELEASE, Cluster, row, wait_until
from harness.levels import SCALE
from harness.read_counts import read_counts

# The scaled-down limits give the data the tree of a database of this size.
SIMULATED_MB = 16384
UPDATE_ROUNDS = 16
EVICTION_INTERVAL_S = 0.05

READ_PAGES = """
    CREATE FUNCTION read_pages(reads int, pages int) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
    DECLARE place tid;
    BEGIN
        FOR i IN 1..reads LOOP
            place := format('(%s,1)', floor(random() * pages));
            PERFORM FROM accounts WHERE ctid = place;
        END LOOP;
    END $$"""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench.misses", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--programs", type=Path, nargs="+", default=[RELEASE], help="directories of builds; the first loads the data")
    add("--size-mb", type=int, default=2048, help="approximate size of tables and indexes")
    add("--updates-per-page", type=float, default=8, help="row updates before the runs")
    add("--rounds", type=int, default=3, help="runs of each build; the summary has their medians")
    add("--clients", type=int, default=4, help="concurrent sessions")
    add("--seed", type=int, default=1, help="of the data and the keys")
    options = parser.parse_args()
    if options.size_mb < 32 or min(options.rounds, options.clients) < 1 or options.updates_per_page < 0:
        parser.error("--size-mb must be at least 32, --rounds and --clients at least 1, --updates-per-page at least 0")
    return options


def pageserver_totals(cluster: Cluster) -> dict[str, float]:
    found = metrics.of(cluster.http_port("pageserver"))
    hits = found["pageserver_cache_hits_total"].values
    return {
        "file_reads": sum(value for labels, value in hits.items() if '"3_local"' in labels),
        "deltas": sum(found["pageserver_deltas_applied_total"].values.values()),
        "compacted_bytes": sum(found["pageserver_layers_compacted_bytes_total"].values.values()),
    }


def load(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.settings = {"autovacuum": "off", "shared_buffers": f"{options.size_mb * 3 // 2}MB"}
    with tempfile.TemporaryDirectory() as directory, cluster.up().connect() as connection:
        workload = RandomRows(options, Path(directory))
        workload.load(connection)
        connection.execute(f"CREATE EXTENSION ogel; {READ_PAGES}; SELECT setseed(1.0 / {abs(options.seed) + 1})")
        pages = row(connection, "SELECT relpages FROM pg_class WHERE relname = 'accounts'")[0]
        keys = "ARRAY(SELECT 1 + floor(random() * %s)::bigint FROM generate_series(1, %s))"
        for number in range(UPDATE_ROUNDS):
            change = "payload = reverse(payload)" if number % 2 else "balance = balance + 1"
            count = round(pages * options.updates_per_page / UPDATE_ROUNDS)
            connection.execute("SET enable_seqscan = off; SET enable_bitmapscan = off")
            connection.execute(f"UPDATE accounts SET {change} WHERE id = ANY ({keys})", (workload.rows, count))
    wait_until(lambda: cluster.sql("SELECT pageserver_lag_bytes FROM ogel.lsn") == [(0,)], "the WAL is ingested", 3600)
    cluster.ogel("down", timeout_s=3600)


@contextmanager
def evicting_layers(cluster: Cluster) -> Iterator[None]:
    """Keeps the layer files out of the kernel's cache, as in a database that is much larger than memory."""
    done, files = threading.Event(), list((cluster.dir / "pageserver").rglob("*.layer"))

    def evict() -> None:
        for path in files:
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def keep_evicting() -> None:
        while not done.wait(EVICTION_INTERVAL_S):
            evict()

    evict()
    with ThreadPoolExecutor() as threads:
        evictor = threads.submit(keep_evicting)
        try:
            yield
        finally:
            done.set()
        evictor.result()


def read(cluster: Cluster, clients: int, reads: int, pages: int) -> dict[str, float]:
    """Returns what random reads of the table's first pages have cost in total."""

    def totals() -> dict[str, float]:
        cpu_us = processor_us(cluster.dir)
        counts = pageserver_totals(cluster) | {"misses": read_counts(connections[0])["pages"]}
        return counts | {"compute_us": cpu_us["postgres"], "pageserver_us": cpu_us["pageserver"]}

    connections = [cluster.connect() for _ in range(clients)]
    before = totals()
    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(lambda one: one.execute("SELECT read_pages(%s, %s)", (reads // clients, pages)), connections))
    costs = {name: value - before[name] for name, value in totals().items()}
    for connection in connections:
        connection.close()
    return costs


def measure(cluster: Cluster, clients: int, is_cached: bool) -> dict[str, float]:
    """The compute's share excludes the CPU time that the same statements take without misses."""
    cluster.settings = NO_CACHES | {"autovacuum": "off", "ogel.hot_pages": "0"}
    pages = cluster.up().sql("SELECT relpages FROM pg_class WHERE relname = 'accounts'")[0][0]
    for path in (cluster.dir / "pageserver").rglob("*.layer"):
        with suppress(FileNotFoundError):
            path.read_bytes()
    reads = pages if is_cached else pages // 4
    hits = read(cluster, clients, reads, 1)
    with nullcontext() if is_cached else evicting_layers(cluster):
        costs = read(cluster, clients, reads, pages)
    cluster.ogel("down", timeout_s=3600)
    costs = {name: value - hits[name] for name, value in costs.items()}
    misses = costs.pop("misses")
    costs["total_us"] = costs["compute_us"] + costs["pageserver_us"]
    return {name: value / misses for name, value in costs.items()}


def compare(cluster: Cluster, options: argparse.Namespace) -> None:
    for is_cached, label in ((True, "layers in the kernel's cache"), (False, "layers on disk")):
        runs = defaultdict(list)
        for _ in range(options.rounds):
            for programs in options.programs:
                cluster.programs = programs.resolve()
                runs[programs].append(measure(cluster, options.clients, is_cached))
        for programs, figures in runs.items():
            medians = {name: statistics.median(run[name] for run in figures) for name in figures[0]}
            show(f"{programs}, {label}, per miss", medians)


def main() -> None:
    options = parse_options()
    cache_mb = str(max(options.size_mb // 512, 1))
    environment = {SCALE: str(max(SIMULATED_MB // options.size_mb, 1))}
    cluster = Cluster(environment=environment | {"OGEL_PAGE_CACHE_MB": cache_mb, "OGEL_BLOCK_CACHE_MB": cache_mb})
    cluster.programs = options.programs[0].resolve()
    try:
        load(cluster, options)
        compare(cluster, options)
    finally:
        cluster.remove()


if __name__ == "__main__":
    main()
