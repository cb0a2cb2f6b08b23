"""The cost of TLS between services (`make bench-tls`), for a default project that its owner reaches through the proxy.

One cluster restarts with and without TLS in turn. Two clusters would differ in their layer files, which affect a scan
as much as TLS does.
"""

import argparse
import os
import re
import subprocess
import sys
import time
from statistics import median

from harness.cluster import pg_bin, wait_until
from harness.servers import Servers

TABLES = """
    CREATE TABLE log (n float);
    CREATE TABLE t AS SELECT sha512(int4send(n)) || sha512(int4send(-n)) || sha512(int8send(n)) AS filler
    FROM generate_series(1, {}) n"""
ROWS_PER_MB = 4400
GOALS = {"commits, 1 client": 0.9, "commits, 16 clients": 0.9, "cold scans": 0.8}
SCANS = 2


class Bench:
    def __init__(self, servers: Servers, size_mb: int) -> None:
        self.servers = servers.require_tls().start()
        self.tls_variables = servers.env[""]
        wait_until(lambda: servers.run("project", "create", "shop").returncode == 0, "the project is created")
        self.url = servers.ogel("url", "-p", "shop")["connection_string"]
        for statement in (TABLES.format(size_mb * ROWS_PER_MB), "VACUUM (FREEZE, ANALYZE)"):
            servers.sql(statement, self.url)

    def restart_compute(self) -> None:
        """The deletion of the file cache must not delay the next flush of a safekeeper."""
        wait_until(lambda: self.servers.run("compute", "restart", "-p", "shop").returncode == 0, "the compute restarts")
        os.sync()

    def commits_per_s(self, clients: int) -> float:
        pgbench = [pg_bin("pgbench"), "-nf-", "-T2", f"-c{clients}", self.url]
        report = subprocess.check_output(pgbench, input="INSERT INTO log VALUES (random())", text=True)
        return float(re.findall(r"tps = ([\d.]+)", report)[0])

    def cold_scans_per_s(self) -> float:
        """A restart deletes the file cache. The time includes all handshakes."""
        self.restart_compute()
        began = time.monotonic()
        self.servers.sql("SELECT sum(length(filler)) FROM t", self.url)
        return 1 / (time.monotonic() - began)

    def measure(self, has_tls: bool) -> list[float]:
        """The rates, in the order of `GOALS`. The faster scan counts, because the first one warms the pageserver."""
        self.servers.stop()
        self.servers.env[""] = self.tls_variables if has_tls else {}
        self.servers.start()
        self.restart_compute()
        assert self.servers.sql("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()", self.url) == [(has_tls,)]
        return [self.commits_per_s(1), self.commits_per_s(16), max(self.cold_scans_per_s() for _ in range(SCANS))]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--size-mb", type=int, default=400, help="of the scanned table")
    options, servers, rounds = parser.parse_args(), Servers(pageservers=1), []
    try:
        bench = Bench(servers, options.size_mb)
        for number in range(options.rounds):
            rates = {has_tls: bench.measure(has_tls) for has_tls in (number % 2 == 0, number % 2 == 1)}
            rounds.append([(plain, tls / plain) for plain, tls in zip(rates[False], rates[True], strict=True)])
            print(f"round {number + 1}:", *(f"{ratio:.2f}" for _, ratio in rounds[-1]), flush=True)
    finally:
        servers.remove()
    is_met = True
    for at, (name, goal) in enumerate(GOALS.items()):
        plain, ratios = zip(*(one[at] for one in rounds), strict=True)
        spread = f"{min(ratios):.2f} to {max(ratios):.2f}; goal {goal}"
        print(f"{name}: {median(plain):.1f}/s, and {median(ratios):.2f} of that with TLS ({spread})")
        is_met &= median(ratios) >= goal
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
