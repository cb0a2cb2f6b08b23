"""What the cluster of `ogel up` costs (`make bench-local`).

`pgbench -S` at the ports of `main` and of a branch, whose sockets the host holds, in turns with a
compute whose PostgreSQL has made its socket itself. Then the time and the memory of `ogel up`, in
turns with the last release, which is built once for that.
"""

from __future__ import annotations

import argparse
import os
import re
import statistics
import subprocess
import sys
import time
from contextlib import suppress
from itertools import permutations
from pathlib import Path

import psycopg

from bench.commit import mean_ratio
from harness.cluster import Cluster, pg_bin
from harness.processes import children
from harness.released_programs import LAST_RELEASE, programs
from harness.second_compute import SecondCompute

SHARED_BUFFERS = "128MB"
QUERIES = 4000
LEAST_RATIO = 0.98
MOST_S = 0.4
MOST_MB = 160


def rates_of_one_life(cluster: Cluster) -> dict[str, float]:
    """Queries a second at each port, of servers that have just started: where the system puts a
    server's memory changes its speed by some percent for as long as it lives."""
    for name in ("main", "dev"):
        cluster.ogel("compute", "stop", name)
        cluster.ogel("compute", "start", name)
    timelines = {branch["name"]: branch["timeline"] for branch in cluster.config()["branches"]}
    own = SecondCompute(cluster, timelines["own"], shared_buffers=SHARED_BUFFERS)
    try:
        own.connect_when_ready().close()
        urls = {"main": cluster.url(), "dev": cluster.url("dev")}
        urls["own"] = f"postgresql://postgres@127.0.0.1:{own.sql_port}/postgres"
        for url in urls.values():
            with psycopg.connect(url) as connection:
                connection.execute("SET enable_seqscan = off; SELECT sum(abalance) FROM pgbench_accounts WHERE aid > 0")
        rates: dict[str, list[float]] = {name: [] for name in urls}
        for order in permutations(urls):
            for name in order:
                rates[name].append(rate(urls[name]))
        return {name: statistics.median(of_port) for name, of_port in rates.items()}
    finally:
        own.stop()


def rate(url: str) -> float:
    command = [pg_bin("pgbench"), "-n", "-S", "-M", "prepared", "-t", str(QUERIES), url]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return float(re.findall(r"tps = ([\d.]+)", said)[0])


def ports(lives: int) -> bool:
    """Prints each port's speed as a ratio to that of PostgreSQL's own. Tells whether the goal is met."""
    cluster, processors = Cluster({"shared_buffers": SHARED_BUFFERS}), os.sched_getaffinity(0)
    # To wake another processor costs more, and varies more, than a query.
    os.sched_setaffinity(0, [min(processors)])
    try:
        subprocess.run([pg_bin("pgbench"), "-i", "-q", cluster.up().url()], check=True, capture_output=True)
        for name in ("dev", "own"):
            cluster.ogel("branch", "create", name)
        cluster.ogel("compute", "stop", "own")
        measured = [rates_of_one_life(cluster) for _ in range(lives)]
    finally:
        cluster.remove()
        os.sched_setaffinity(0, processors)
    own, met = [rates["own"] for rates in measured], True
    print(f"PostgreSQL's own socket: {statistics.median(own):.0f} queries a second")
    for name in ("main", "dev"):
        ratio, low, high = mean_ratio([rates[name] for rates in measured], own)
        print(f"the port of {name}: {ratio:.3f} of that, {low:.3f} to {high:.3f} (goal: {LEAST_RATIO})")
        met &= ratio >= LEAST_RATIO
    return met


def memory_mb(cluster: Cluster) -> float:
    """Of the daemon and all below it; what they share is counted once."""
    (daemon,) = {parent_of(cluster.node(name)["process"]["pid"]) for name in ("pageserver", "safekeeper-1")}
    pids, kib = [daemon], 0
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # a session that has just ended
            pids += children(pid)
            sizes = re.findall(r"^Pss:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.M)
            kib += sum(map(int, sizes))
    return kib / 1024


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def start(cluster: Cluster) -> tuple[float, float]:
    """Seconds of `ogel up`, and megabytes after the first query. No other cluster shares its pages."""
    began = time.perf_counter()
    cluster.up()
    took = time.perf_counter() - began
    cluster.sql("SELECT 1")
    megabytes = memory_mb(cluster)
    cluster.ogel("down")
    return took, megabytes


def up(starts: int, branches: int) -> bool:
    """Prints both of a cluster with so many sleeping branches. Tells whether the goals are met."""
    now, before = Cluster(), Cluster()
    before.programs = programs()
    try:
        for cluster in (now, before):
            cluster.up()
            for number in range(branches):
                cluster.ogel("branch", "create", f"dev-{number}")
            cluster.ogel("down")
        pairs = [(*start(now), *start(before)) for _ in range(starts)]
    finally:
        now.remove()
        before.remove()
    took, megabytes, took_before, megabytes_before = map(statistics.median, zip(*pairs, strict=True))
    print(
        f"ogel up, {branches} branches beside main: {took:.2f} s and {megabytes:.0f} MB;"
        f" {LAST_RELEASE}: {took_before:.2f} s and {megabytes_before:.0f} MB"
        f" (goal: at most {MOST_S} s and {MOST_MB} MB)"
    )
    return took <= MOST_S and megabytes <= MOST_MB


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lives", type=int, default=40, help="of the servers under pgbench [default: %(default)s]")
    parser.add_argument("--starts", type=int, default=11, help="0 leaves them out [default: %(default)s]")
    args = parser.parse_args()
    met = [ports(args.lives)] if args.lives else []
    met += [up(args.starts, branches) for branches in (0, 1) if args.starts]
    print("the goals are met" if all(met) else "a goal is missed")
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
