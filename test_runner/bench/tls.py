"""The cost of TLS between services (`make bench-tls`).

Two clusters take turns, each with a default project that its owner reaches through the proxy.
"""

import argparse
import re
import subprocess
import time
from contextlib import ExitStack
from statistics import median

from harness.cluster import PG_MAJOR, pg_manifest, wait_until
from harness.servers import Servers

TABLES = """
    CREATE TABLE log (n float);
    CREATE TABLE t AS SELECT sha512(int4send(n)) || sha512(int4send(-n)) || sha512(int8send(n)) AS filler
    FROM generate_series(1, {}) n"""
ROWS_PER_MB = 4400


class Side:
    def __init__(self, servers: Servers, size_mb: int) -> None:
        self.servers = servers.start()
        wait_until(lambda: servers.run("project", "create", "shop").returncode == 0, "the project is created")
        self.url = servers.ogel("url", "-p", "shop")["connection_string"]
        for statement in (TABLES.format(size_mb * ROWS_PER_MB), "VACUUM (FREEZE, ANALYZE)"):
            servers.sql(statement, self.url)

    def commits_per_s(self, clients: int) -> float:
        pgbench = [f"{pg_manifest(PG_MAJOR)['patched']}/bin/pgbench", "-nf-", "-T2", f"-c{clients}", self.url]
        report = subprocess.check_output(pgbench, input="INSERT INTO log VALUES (random())", text=True)
        return float(re.findall(r"tps = ([\d.]+)", report)[0])

    def cold_scans_per_s(self) -> float:
        """A restart deletes the file cache. The time includes all handshakes."""
        self.servers.ogel("compute", "restart", "-p", "shop")
        began = time.monotonic()
        self.servers.sql("SELECT sum(length(filler)) FROM t", self.url)
        rate = 1 / (time.monotonic() - began)
        self.servers.ogel("compute", "stop", "-p", "shop")
        return rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--size-mb", type=int, default=400, help="of the scanned table")
    options = parser.parse_args()
    with ExitStack() as stack:
        clusters = [Servers(pageservers=1), Servers(pageservers=1).require_tls()]
        for servers in clusters:
            stack.callback(servers.remove)
        sides = [Side(servers, options.size_mb) for servers in clusters]
        for name, clients in {"commits, 1 client": 1, "commits, 16 clients": 16, "cold scans": 0}.items():
            rates: dict[Side, list[float]] = {side: [] for side in sides}
            for number in range(options.rounds):
                for side in sides[:: -1 if number % 2 else 1]:
                    rates[side].append(side.commits_per_s(clients) if clients else side.cold_scans_per_s())
            ratios = [encrypted / plain for plain, encrypted in zip(*rates.values(), strict=True)]
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            print(f"{name}: {median(rates[sides[0]]):.1f}/s, and {median(ratios):.2f} of that with TLS ({spread})")


if __name__ == "__main__":
    main()
