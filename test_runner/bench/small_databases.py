"""Small databases, compared with the last release in turns (`make bench-small-databases`).

It measures pgbench TPC-B with its WAL and CPU time per transaction, a cold start and the creation of a branch, each
to the first row, and each service's memory with idle projects. The last release is built once for that.
"""

from __future__ import annotations

import argparse
import re
import statistics
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import psycopg

from bench.commit import mean_ratio, processor_us
from harness.api import Api
from harness.cluster import RELEASE, Cluster, pg_bin, pgbench, process_status, row
from harness.released_programs import LAST_RELEASE, programs

SETTINGS = {"shared_buffers": "128MB", "autovacuum": "off"}
TRANSACTIONS = 2400
STARTS = 5
WAL_BYTES = "SELECT (pg_current_wal_lsn() - '0/0')::bigint"


def commits(cluster: Cluster, clients: int) -> dict[str, float]:
    command = [pg_bin("pgbench"), "-n", "-Mprepared", f"-c{clients}", f"-t{TRANSACTIONS // clients}", cluster.url()]
    with cluster.connect() as connection:
        cpu_us, (wal_bytes,) = processor_us(cluster.dir).total(), row(connection, WAL_BYTES)
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        cpu_us, wal_bytes = processor_us(cluster.dir).total() - cpu_us, row(connection, WAL_BYTES)[0] - wal_bytes
    return {
        f"tps, {clients} clients": float(re.findall(r"tps = ([\d.]+)", output)[0]),
        f"CPU microseconds per transaction, {clients} clients": cpu_us / TRANSACTIONS,
        f"WAL bytes per transaction, {clients} clients": wal_bytes / TRANSACTIONS,
    }


def first_row_ms(cluster: Cluster, *command: str, url: str = "") -> float:
    began = time.perf_counter()
    started = cluster.ogel(*command)
    with psycopg.connect(url or started["connection_string"]) as connection:
        row(connection, "SELECT abalance FROM pgbench_accounts WHERE aid = 1")
    return 1000 * (time.perf_counter() - began)


def starts(cluster: Cluster, number: int) -> dict[str, float]:
    url, cold, branched = cluster.url(), [], []
    for name in (f"branch-{number}-{attempt}" for attempt in range(STARTS)):
        branched.append(first_row_ms(cluster, "branch", "create", name))
        cluster.ogel("branch", "delete", name)
        cluster.ogel("compute", "stop", "main")
        cold.append(first_row_ms(cluster, "compute", "start", "main", url=url))
    return {"cold start, ms": statistics.median(cold), "branch creation, ms": statistics.median(branched)}


def idle_mb(cluster: Cluster, count: int) -> dict[str, float]:
    """The total varies by more than these projects add; `make bench-density` measures the memory per project."""
    api = Api(cluster)
    for number in range(count):
        made = api.create(f"idle-{number}")
        api.ask("POST", f"/projects/{made['project']['id']}/endpoints/{made['endpoints'][0]['id']}/suspend")
    # The allocator keeps much of what the creation of projects has used.
    cluster.ogel("down")
    cluster.up("--no-compute")
    used_kb: Counter[str] = Counter()
    for node in cluster.ogel("status")["nodes"]:
        if pid := (node["process"] or {}).get("pid"):
            status = process_status(pid)
            used_kb[status["Name"]] += int(status["RssAnon"].split()[0])
    return {name: kb / 1024 for name, kb in [*used_kb.items(), ("total", used_kb.total())]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=8, help="turns of each version")
    parser.add_argument("--projects", type=int, default=200, help="idle projects; 0 skips them")
    parser.add_argument("--baseline", type=Path, help=f"directory of another build to compare with than {LAST_RELEASE}")
    options = parser.parse_args()
    baseline = options.baseline or LAST_RELEASE
    with ExitStack() as stack:
        rounds: dict[Cluster, list[dict[str, float]]] = {}
        for directory in (RELEASE, options.baseline or programs()):
            cluster = Cluster(SETTINGS)
            stack.callback(cluster.remove)
            cluster.programs, rounds[cluster] = directory, []
            pgbench(cluster.up(), "-i", "-q", "-s", "10")
        for number in range(options.rounds):
            for cluster in list(rounds)[:: -1 if number % 2 else 1]:
                cluster.sql("SELECT sum(abalance) FROM pgbench_accounts")
                rounds[cluster].append(commits(cluster, 1) | commits(cluster, 16) | starts(cluster, number))
        now, before = rounds.values()
        for name in now[0]:
            ours, theirs = [one[name] for one in now], [one[name] for one in before]
            ratio, low, high = mean_ratio(ours, theirs)
            medians = f"{statistics.median(ours):.0f}; {baseline}: {statistics.median(theirs):.0f}"
            print(f"{name}: {medians}; ratio {ratio:.2f} ({low:.2f} to {high:.2f})", flush=True)
        if options.projects:
            ours_mb, theirs_mb = (idle_mb(cluster, options.projects) for cluster in rounds)
            for name, used_mb in ours_mb.items():
                print(f"{name} memory with idle projects, MB: {used_mb:.1f}; {baseline}: {theirs_mb.get(name, 0):.1f}")


if __name__ == "__main__":
    main()
