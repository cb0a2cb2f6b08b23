"""What a compute restart costs a default project: throughput through the proxy, and the share of pages fetched.

Each round measures the steady state, restarts the compute, measures the same time again, and then reads the whole
table. Several builds take turns.
"""

from __future__ import annotations

import argparse
import statistics
import time
from contextlib import ExitStack
from pathlib import Path

from bench.project_release import READ, WRITE, Figures, load, tps
from harness.cluster import RELEASE, Cluster
from harness.project import Project

SCRIPT = 5 * READ + WRITE
SCAN = "SELECT sum(v) FROM t"


def measure(project: Project, options: argparse.Namespace) -> Figures:
    def throughput() -> float:
        return tps(project.url(), SCRIPT, options.size_mb, options.clients, options.seconds)

    project.sql(SCAN)
    steady = throughput()
    ((cached_pages,),) = project.sql("SELECT used_bytes / 8192 FROM ogel.file_cache")
    began = time.monotonic()
    project.api.ask("POST", f"{project.endpoint_path()}/restart")
    project.sql("SELECT v FROM t WHERE id = 1")
    restart_s = time.monotonic() - began
    afterward = throughput()
    project.sql(SCAN)
    ((fetched_pages,),) = project.sql("SELECT sum(pages) FROM ogel.request_counts()")
    return {
        "steady state, tps": steady,
        "restart to first row, s": restart_s,
        f"first {options.seconds} s after the restart, tps": afterward,
        "pages fetched, % of the cached pages": 100 * float(fetched_pages) / cached_pages,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, nargs="+", default=[RELEASE], help="directories of binaries")
    parser.add_argument("--size-mb", type=int, default=6144)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with ExitStack() as clusters:
        runs: dict[Project, list[Figures]] = {}
        for programs in options.programs:
            cluster = Cluster()
            clusters.callback(cluster.remove)
            cluster.programs = programs.resolve()
            project = Project(cluster.up("--no-compute"), "shop")
            project.sql("CREATE EXTENSION ogel")
            load(project.url(), options.size_mb)
            # Default sizes follow the size of the database at the start.
            project.api.ask("POST", f"{project.endpoint_path()}/restart")
            runs[project] = []
        for _ in range(options.rounds):
            for project, figures in runs.items():
                figures.append(measure(project, options))
        for project, figures in runs.items():
            print(f"{project.cluster.programs}, medians of {options.rounds}:")
            for name in figures[0]:
                print(f"  {name}: {statistics.median(one[name] for one in figures):.2f}")


if __name__ == "__main__":
    main()
