"""Runs TPC-H, access paths and sysbench on a default project and on stock PostgreSQL, and compares the results.

Each case runs on a new branch, a second time unmeasured, a third time (warm), and after a wake.
"""

from __future__ import annotations

import argparse
import json
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from statistics import geometric_mean, median
from typing import Any

from bench.project.systems import DefaultStock, PooledStock, Project, System
from bench.project.workloads import SUITES, Case, Suite, execute

STATES = ("branch", "warm", "wake")
COLUMNS = {"ratio": ".2f", "ms": ",.1f", "stock_ms": ",.1f", "pages": ",.0f", "waits": ",.0f", "operations": ",.0f"}
Costs = dict[str, dict[str, float]]


def measure(system: System, case: Case) -> tuple[Costs, list[object]]:
    """Returns the costs by state, and the results."""
    costs, results = {}, []
    for state in STATES:
        if state == "branch":
            system.new_branch()
        elif state == "warm":
            results.append(case(system.url(), "warming").result)
        else:
            system.suspend()
        # Reading the counts starts the compute, which belongs to the measurement only for a wake.
        before = {} if state == "wake" else system.counts()
        began = time.monotonic()
        outcome = case(system.url(), state)
        costs[state] = {"ms": (time.monotonic() - began) * 1000 / outcome.operations, "operations": outcome.operations}
        costs[state] |= {name: count - before.get(name, 0) for name, count in system.counts().items()}
        results.append(outcome.result)
    return costs, results


def compare(name: str, suite: Suite, ours: Project, stock: DefaultStock, rounds: int) -> Costs:
    """Prints and returns the medians."""
    case, runs = suite.cases[name], []
    for _ in range(rounds):
        (costs, results), (baseline, expected) = measure(ours, case), measure(stock, case)
        stock.is_pristine = name in suite.read_only
        assert results == expected, f"{name}: the results differ from stock's"
        runs.append({state: costs[state] | {"stock_ms": baseline[state]["ms"]} for state in STATES})
    medians = {state: {key: median(run[state][key] for run in runs) for key in runs[0][state]} for state in STATES}
    for state, values in medians.items():
        values["ratio"] = values["ms"] / values["stock_ms"]
        print(f"{name:18}{state:7}", *(f"{values[key]:11{form}}" for key, form in COLUMNS.items()), flush=True)
    return medians


def load_seconds(system: System, load: Callable[[str], object]) -> float:
    began = time.monotonic()
    load(system.url())
    execute("VACUUM ANALYZE", system.url())
    seconds = time.monotonic() - began
    system.finish_load()
    return seconds


def run_suite(title: str, names: list[str], options: argparse.Namespace, scratch: Path) -> dict[str, Any]:
    suite = SUITES[title][0](names, options, scratch)
    make_stock = PooledStock if options.pgbouncer else DefaultStock
    with closing(Project(options, scratch)) as ours, closing(make_stock()) as stock:
        ours.start(with_pgvector="hnsw" in names)
        if "hnsw" in names:
            stock.add_pgvector(ours)
        stock.start()
        load_ratio = load_seconds(ours, suite.load) / load_seconds(stock, suite.load)
        print(f"\n{title:25}", *(f"{column:>11}" for column in COLUMNS))
        print(f"{'load':25} {load_ratio:11.2f}", flush=True)
        cases = {name: compare(name, suite, ours, stock, options.rounds) for name in suite.cases}
    for state in STATES:
        ratios, pages, waits = ([costs[state][key] for costs in cases.values()] for key in ("ratio", "pages", "waits"))
        print(
            f"{title}, {state}: geometric mean {geometric_mean(ratios):.2f}, worst {max(ratios):.2f};",
            f"{sum(pages):,.0f} pages, {sum(waits):,.0f} waits",
        )
    return {"load_ratio": load_ratio, "cases": cases}


def main() -> None:
    known = [*SUITES, *(name for _, names in SUITES.values() for name in names)]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--only", nargs="+", choices=known, default=list(SUITES), metavar="NAME", help="any of: %(choices)s")
    add("--skip", nargs="+", choices=known, default=[], metavar="NAME", help="suites or cases to omit")
    add("--scale", type=float, default=1, help="factor for the size of all data")
    add("--rounds", type=int, default=3, help="measurements of each case")
    add("--seconds", type=int, default=60, help="of sysbench on a new branch; a third warm, a sixth after a wake")
    add("--network-ms", type=float, default=0.5, help="delay added to each round trip to the pageserver")
    add("--cold-pageserver", action="store_true", help="also empty the pageserver's caches for each new branch")
    add("--pgbouncer", action="store_true", help="connect to stock through PgBouncer")
    add("--pg-setting", action="append", default=[], metavar="NAME=VALUE", help="for the measured computes, not stock")
    add("--json", type=Path, help="file for the results")
    options = parser.parse_args()
    if min(options.scale, options.rounds, options.seconds) <= 0:
        parser.error("--scale, --rounds and --seconds must be positive")
    selected = {
        title: [name for name in names if {title, name} & {*options.only} and not {title, name} & {*options.skip}]
        for title, (_, names) in SUITES.items()
    }
    if selected["sysbench"] and not shutil.which("sysbench"):
        parser.error("sysbench is not installed; install it, or use --skip sysbench")
    report = {}
    for title, names in selected.items():
        if names:
            with tempfile.TemporaryDirectory(prefix="ogel-bench-") as scratch:
                Path(scratch).chmod(0o755)
                report[title] = run_suite(title, names, options, Path(scratch))
    if options.json:
        options.json.write_text(json.dumps(report, indent=2))


if __name__ == "__main__":
    main()
