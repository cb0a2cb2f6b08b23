"""The cost of TLS between services (`make bench-tls`), for a default project that its owner reaches through the proxy.

Two copies of one cluster run each workload in alternating time slices. Each copy has TLS in half of the rounds.
Separately loaded clusters would differ in their layer files, which affect a scan as much as TLS does.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from math import sqrt
from statistics import geometric_mean, median

from bench.time_slices import Clock, alternate
from harness.cluster import pg_bin, row, wait_until
from harness.read_counts import read_counts
from harness.servers import Servers

TABLES = """
    CREATE EXTENSION ogel;
    CREATE TABLE log (n float);
    CREATE TABLE t AS SELECT sha512(int4send(n)) || sha512(int4send(-n)) || sha512(int8send(n)) AS filler
    FROM generate_series(1, {}) n"""
ROWS_PER_MB = 4400
NEXT_XID = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint"
WARM_UP_COMMITS = 1000
COMMITS_S = 4

Rate = Callable[[Clock], float]


def succeed(servers: Servers, *command: str) -> None:
    wait_until(lambda: servers.run(*command).returncode == 0, f"ogel {' '.join(command)} succeeds")


def owner_url(servers: Servers) -> str:
    return str(servers.ogel("url", "-p", "shop")["connection_string"])


@contextmanager
def commits(clients: int, servers: Servers) -> Iterator[Rate]:
    """On established connections."""
    url, script = owner_url(servers), servers.dir / "commit.sql"
    script.write_text("INSERT INTO log VALUES (random())")
    command = [pg_bin("pgbench"), f"-nf{script}", "-T600", f"-c{clients}", url]
    with servers.connect(url) as observer, subprocess.Popen(command, stdout=subprocess.DEVNULL) as pgbench:

        def count() -> int:
            assert pgbench.poll() is None, "pgbench has failed"
            return int(observer.execute(NEXT_XID).fetchall()[0][0])

        def rate(clock: Clock) -> float:
            before, began = count(), clock()
            time.sleep(COMMITS_S)
            return (count() - before) / (clock() - began)

        try:
            warm = count() + WARM_UP_COMMITS
            wait_until(lambda: count() > warm, "pgbench commits")
            yield rate
        finally:
            pgbench.terminate()


@contextmanager
def cold_scan(servers: Servers) -> Iterator[Rate]:
    """The host keeps no cache across the restart. The time includes all handshakes."""
    url = owner_url(servers)
    succeed(servers, "compute", "restart", "-p", "shop")
    os.sync()

    def rate(clock: Clock) -> float:
        servers.sql("SELECT sum(length(filler)) FROM t", url)
        return 1 / clock()

    yield rate
    with servers.connect(url) as connection:
        (pages,) = row(connection, "SELECT relpages FROM pg_class WHERE relname = 't'")
        assert read_counts(connection)["pages"] >= pages, "the scan has read cached pages"


WORKLOADS: dict[str, tuple[Callable[[Servers], AbstractContextManager[Rate]], float]] = {
    "commits, 1 client": (partial(commits, 1), 0.9),
    "commits, 16 clients": (partial(commits, 16), 0.9),
    "cold scans": (cold_scan, 0.8),
}


def load(first: Servers, second: Servers, size_mb: int) -> None:
    first.require_tls().env[""]["OGEL_KEEP_CACHE_S"] = "0"
    first.start()
    succeed(first, "project", "create", "shop")
    for statement in (TABLES.format(size_mb * ROWS_PER_MB), "VACUUM (FREEZE, ANALYZE)"):
        first.sql(statement, owner_url(first))
    first.stop()
    subprocess.run(["cp", "-a", f"{first.dir}/.", second.dir], check=True)
    second.tls, second.env = first.tls, {"": dict(first.env[""])}


def restart(servers: Servers, has_tls: bool) -> None:
    servers.stop()
    servers.env[""]["OGEL_CLUSTER_TLS"] = "require" if has_tls else "off"
    succeed(servers.start(), "compute", "restart", "-p", "shop")
    assert servers.sql("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", owner_url(servers)) == [(has_tls,)]
    os.sync()


def run(name: str, first: Servers, second: Servers) -> list[float]:
    workload, _ = WORKLOADS[name]
    with workload(first) as first_rate, workload(second) as second_rate:
        return alternate({first: first_rate, second: second_rate})


def measure(name: str, plain: Servers, tls: Servers) -> tuple[float, float]:
    """The rate without TLS, and the ratio. The copy that starts has an advantage, so each starts once."""
    both_orders = zip(run(name, plain, tls), reversed(run(name, tls, plain)), strict=True)
    without, with_tls = map(geometric_mean, both_orders)
    return without, with_tls / without


def report(name: str, rounds: list[tuple[float, float]]) -> bool:
    """Prints the median ratio with its 95% confidence interval (sign test), and returns whether it meets the goal."""
    rates, ratios = map(sorted, zip(*rounds, strict=True))
    outside, goal = max(0, int((len(rounds) - 1 - 1.96 * sqrt(len(rounds))) / 2)), WORKLOADS[name][1]
    interval = f"{ratios[outside]:.2f} to {ratios[-1 - outside]:.2f}; goal {goal}"
    print(f"{name}: {median(rates):.2f}/s, and {median(ratios):.3f} of that with TLS ({interval})")
    return bool(median(ratios) >= goal)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="with TLS in each copy, after one to warm up")
    parser.add_argument("--size-mb", type=int, default=1024, help="of the scanned table")
    parser.add_argument("--control", action="store_true", help="use TLS in neither copy, to show the method's error")
    options = parser.parse_args()
    rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in WORKLOADS}
    with ExitStack() as cleanup:
        first, second = Servers(pageservers=1), Servers(pageservers=1)
        cleanup.callback(first.remove)
        cleanup.callback(second.remove)
        load(first, second, options.size_mb)
        for plain, tls in ((first, second), (second, first)):
            restart(plain, has_tls=False)
            restart(tls, has_tls=not options.control)
            for name in WORKLOADS:
                _, *measured = (measure(name, plain, tls) for _ in range(1 + options.rounds))
                print(f"  {name}:", *(f"{ratio:.2f}" for _, ratio in measured), flush=True)
                rounds[name] += measured
    are_met = [report(name, measured) for name, measured in rounds.items()]
    return 0 if all(are_met) else 1


if __name__ == "__main__":
    sys.exit(main())
