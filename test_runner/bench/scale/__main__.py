"""A large database under sustained load, compared with stock PostgreSQL with equal durability and memory.

Both systems load the same data, and then run in turns; the other one is stopped meanwhile. The pageserver takes
further settings from the environment, for example OGEL_RETENTION_S or OGEL_FREEZE_SIZE_MB. All data is in TMPDIR.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, redirect_stdout
from pathlib import Path
from typing import Any

from bench.commit import compiled
from bench.scale import statements, storage, throughput
from bench.scale.systems import OgelBase, Stock, System, running
from bench.scale.workloads import WORKLOADS, RandomRows
from harness.cluster import row

# Both systems, their WAL, the object store and the input file, as a multiple of --size-mb.
DISK_FACTOR = 9


def at_least(minimum: float, kind: Callable[[str], float] = int) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not minimum <= kind(text) < math.inf:
            raise argparse.ArgumentTypeError(f"must be a number of at least {minimum}")
        return kind(text)

    return number


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="bench.scale", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    add = parser.add_argument
    add("--workload", choices=WORKLOADS, default="random", help="random rows of one table, or TPC-C-like")
    add("--size-mb", type=at_least(16), default=6144, help="approximate size of tables and indexes")
    add("--minutes", type=at_least(0.01, float), default=30, help="duration of a run; its first third is warm-up")
    add("--rounds", type=at_least(1), default=1, help="runs of each system")
    add("--report-s", type=at_least(1), default=60, help="seconds between reports")
    add("--keys", choices=("uniform", "zipfian"), default="uniform", help="distribution of rows or warehouses")
    add("--caches", choices=("default", "small", "both"), default="default", help="small: 5/32 of the data in total")
    add("--bucket-ms", type=at_least(0), default=30, help="latency of the object store")
    add("--network-ms", type=at_least(0, float), default=0, help="added to a round trip to the pageserver")
    add("--clients", type=at_least(1), default=16, help="pgbench clients")
    add("--latency-minutes", type=at_least(0, float), default=0, help="a further run at 70%% of OgelBase's tps")
    add("--statements", action="store_true", help="count waits and pages of single statements instead")
    add("--without-stock", action="store_true", help="run only OgelBase, for results that are not ratios to stock")
    add("--then", nargs="+", choices=storage.SCENARIOS, default=[], help="further measurements after the runs")
    add("--seed", type=at_least(0), default=1, help="of the data and the keys")
    add("--json", action="store_true", help="print all results as JSON, and the reports to standard error")
    options = parser.parse_args()
    if options.statements and (options.workload, options.keys) != ("random", "uniform"):
        parser.error("--statements requires --workload random and --keys uniform")
    if options.caches == "both" and (options.statements or options.network_ms or options.without_stock):
        parser.error("--caches both cannot be combined with --statements, --network-ms or --without-stock")
    if "backlog" in options.then and (options.workload != "random" or "OGEL_COMPACTION_SCALE" not in os.environ):
        parser.error("--then backlog requires --workload random and OGEL_COMPACTION_SCALE")
    if options.without_stock and (options.statements or options.latency_minutes):
        parser.error("--statements and --latency-minutes need stock PostgreSQL")
    free_mb = shutil.disk_usage(tempfile.gettempdir()).free >> 20
    if free_mb < (needed_mb := DISK_FACTOR * options.size_mb):
        parser.error(f"the run needs about {needed_mb} MB in {tempfile.gettempdir()}, but only {free_mb} MB are free")
    return options


def run(options: argparse.Namespace, stack: ExitStack) -> dict[str, Any]:
    print(compiled())
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ogel-scale-")))
    workload = WORKLOADS[options.workload](options, directory)
    loads = {}

    def load(system: System) -> None:
        with running(system) as connection:
            began = time.monotonic()
            workload.load(connection)
            seconds = time.monotonic() - began
            # pg_database_size() returns an older size while the pageserver lags.
            size_mb = row(connection, "SELECT sum(pg_relation_size(oid))::bigint >> 20 FROM pg_class")[0]
        loads[system.name] = {"seconds": seconds, "size_mb": size_mb}
        print(f"{system.name}: loaded {size_mb} MB in {seconds:.1f} s", flush=True)

    ours = stack.enter_context(closing(OgelBase(options, directory)))
    load(ours)
    with running(ours) as connection:
        caches = ours.cache_sizes_mb(connection)
    results = {"options": vars(options), "load": loads, "caches_mb": caches}
    if options.without_stock:
        return results | throughput.compare([ours], workload) | storage.measure(ours, workload)
    # A file cache of default size corresponds to the kernel's cache below stock PostgreSQL.
    buffers_mb = sum(caches.values()) - (caches["file_cache"] if options.caches == "default" else 0)
    stock = stack.enter_context(closing(Stock(options, buffers_mb)))
    load(stock)
    caches["stock_shared_buffers"] = buffers_mb
    print("caches:", ", ".join(f"{name} {size} MB" for name, size in caches.items()))
    if options.statements:
        assert isinstance(workload, RandomRows)
        return results | {"statements": statements.compare(ours, stock, workload)}
    systems: list[System] = [ours, stock, *([ours.with_default_caches()] if options.caches == "both" else [])]
    return results | throughput.compare(systems, workload) | storage.measure(ours, workload)


def main() -> None:
    options = parse_options()
    with redirect_stdout(sys.stderr if options.json else sys.stdout), ExitStack() as stack:
        results = run(options, stack)
    if options.json:
        print(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
