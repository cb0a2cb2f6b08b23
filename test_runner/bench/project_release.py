"""What caching and prefetching cost where they cannot help, compared with version 0.4 in turns.

Clients use the proxy, and each round trip to the pageserver takes 0.5 ms longer.
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

from bench.commit import mean_ratio
from bench.project.systems import PROJECT, Project
from bench.project.workloads import execute
from harness.api import Api
from harness.cluster import RELEASE, pg_bin
from harness.released_programs import programs

BASELINE = "e36cc6d6"
# One row per page, so that a table of many pages loads quickly.
TABLE = """
    CREATE TABLE t (id int PRIMARY KEY, v int, filler text) WITH (fillfactor = 10);
    INSERT INTO t SELECT i, 0, (SELECT string_agg(md5(i || '.' || j), '') FROM generate_series(1, 14) j)
    FROM generate_series(1, {} * 128) i"""
READ = "\\set id random(1, :rows)\nSELECT v FROM t WHERE id = :id;\n"
WRITE = "\\set id random(1, :rows)\nUPDATE t SET v = v + 1 WHERE id = :id;\n"
LOOKUP = "SELECT v FROM t WHERE id = 777"
DATA_MB = 600
SHARE_MB = 80
Figures = dict[str, float]


@contextmanager
def started(build: Path, environment: dict[str, str]) -> Iterator[Project]:
    options = argparse.Namespace(network_ms=0.5, cold_pageserver=False, pg_setting=[])
    with (
        tempfile.TemporaryDirectory(prefix="ogel-bench-") as scratch,
        closing(Project(options, Path(scratch))) as system,
    ):
        system.scratch.chmod(0o755)
        # A release keeps its PostgreSQL beside the directory of its programs.
        for path in build.parent.iterdir():
            (system.scratch / path.name).symlink_to(path)
        system.cluster.programs, system.cluster.environment = build, environment
        system.start(with_pgvector=False)
        yield system


def load(url: str, size_mb: int) -> None:
    execute(TABLE.format(size_mb), url)
    execute("VACUUM ANALYZE t", url)


def tps(url: str, script: str, size_mb: int, clients: int = 1, seconds: int = 2) -> float:
    command = [pg_bin("pgbench"), "-n", "-Mprepared", f"-c{clients}", f"-T{seconds}", f"-Drows={size_mb * 128}"]
    output = subprocess.check_output([*command, "-f-", url], input=script, text=True)
    return float(re.findall(r"tps = ([\d.]+)", output)[0])


def compare(systems: list[Project], measure: Callable[[Project], Figures], rounds: int) -> None:
    runs: dict[Project, list[Figures]] = {system: [] for system in systems}
    for number in range(rounds):
        for system in systems[:: -1 if number % 2 else 1]:
            runs[system].append(measure(system))
    for name in runs[systems[0]][0]:
        ours, theirs = ([run[name] for run in runs[system]] for system in systems)
        ratio, low, high = mean_ratio(ours, theirs)
        medians = f"{statistics.median(ours):.0f}; {BASELINE}: {statistics.median(theirs):.0f}"
        print(f"{name}: {medians}; ratio {ratio:.2f} ({low:.2f} to {high:.2f})", flush=True)


def wake(system: Project) -> Figures:
    began = time.monotonic()
    execute(LOOKUP, system.url())
    woken = time.monotonic()
    system.suspend()
    return {"wake to first row, ms": 1000 * (woken - began)}


def branch(system: Project) -> Figures:
    began = time.monotonic()
    execute(LOOKUP, system.cluster.ogel("branch", "create", "new", "-p", PROJECT)["connection_string"])
    created = time.monotonic()
    system.cluster.ogel("branch", "delete", "new", "-p", PROJECT, "--for-good", "--yes")
    return {"branch creation to first row, ms": 1000 * (created - began)}


def commits(system: Project) -> Figures:
    return {f"commits per second, {n} clients": tps(system.url(), WRITE, 8, n, seconds=1) for n in (1, 16)}


def lookup_pages(system: Project) -> Figures:
    system.new_branch()
    # The pause lets background fills show.
    execute(f"{LOOKUP}; SELECT pg_sleep(1)", system.url())
    return {"pages for a start and one lookup": system.counts()["pages"]}


def small_caches(system: Project) -> Figures:
    return {"tps with small caches": tps(system.url(), 5 * READ + WRITE, DATA_MB, clients=8)}


def configure(systems: list[Project], settings: dict[str, str]) -> None:
    """Moves each system to a new branch with these settings."""
    for system in systems:
        change = {"project": {"default_endpoint_settings": {"pg_settings": settings}}}
        Api(system.cluster).ask("PATCH", f"/projects/{system.project_id}", change)
        system.new_branch()


def one_project(systems: list[Project], rounds: int) -> None:
    for system in systems:
        load(system.url(), DATA_MB)
        system.suspend()
    compare(systems, wake, 3 * rounds)
    compare(systems, branch, 3 * rounds)
    configure(systems, {"ogel.hot_pages": "0"})
    compare(systems, lookup_pages, 2)
    compare(systems, commits, 2 * rounds)
    configure(systems, {"shared_buffers": "32MB", "ogel.file_cache_size": "64MB"})
    compare(systems, small_caches, 2 * rounds)


def many_projects(systems: list[Project], count: int, rounds: int) -> None:
    """The data is five times the budget. The baseline has no budget, so it gets fixed caches of the same total."""
    urls: dict[Project, list[str]] = {system: [] for system in systems}
    # The size is rounded up to a sixteenth of the maximum.
    fixed = dict.fromkeys(("ogel.file_cache_size", "ogel.file_cache_max_size"), f"{SHARE_MB}MB")
    for system, settings in zip(systems, ({}, fixed), strict=True):
        system.cluster.ogel("project", "delete", PROJECT, "--yes")
        for number in range(count):
            defaults = {"pg_settings": settings, "suspend_timeout_seconds": -1}
            project = {"name": f"p{number}", "default_endpoint_settings": defaults}
            Api(system.cluster).ask("POST", "/projects", {"project": project})
            urls[system].append(system.cluster.ogel("url", "-p", f"p{number}")["connection_string"])
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(partial(load, size_mb=5 * SHARE_MB), urls[system]))
    peaks = dict.fromkeys(systems, 0)

    def measure(system: Project) -> Figures:
        with ThreadPoolExecutor(count) as threads:
            rates = list(
                threads.map(partial(tps, script=9 * READ + WRITE, size_mb=5 * SHARE_MB, seconds=5), urls[system])
            )
        files = (system.cluster.dir / "host").rglob("ogel_file_cache*")
        peaks[system] = max(peaks[system], sum(file.stat().st_blocks for file in files) >> 11)
        return {f"tps of project {number}": rate for number, rate in enumerate(rates)} | {"tps of all": sum(rates)}

    compare(systems, measure, 2 * rounds)
    print(f"caches: at most {peaks[systems[0]]} MB; {BASELINE}: {peaks[systems[1]]} MB; budget {count * SHARE_MB} MB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--only", choices=("one", "many"), help="measure one project, or many within a cache budget")
    parser.add_argument("--rounds", type=int, default=10, help="turns of each version; short measurements take more")
    parser.add_argument("--projects", type=int, default=20, help="projects that share the cache budget")
    parser.add_argument("--baseline", type=Path, help=f"directory with the programs of {BASELINE}, if already built")
    options = parser.parse_args()
    baseline = options.baseline or programs(BASELINE)
    if options.only != "many":
        with started(RELEASE, {}) as ours, started(baseline, {}) as theirs:
            one_project([ours, theirs], options.rounds)
    if options.only != "one":
        budget = {"OGEL_FILE_CACHE_BUDGET_MB": str(options.projects * SHARE_MB)}
        with started(RELEASE, budget) as ours, started(baseline, {}) as theirs:
            many_projects([ours, theirs], options.projects, options.rounds)


if __name__ == "__main__":
    main()
