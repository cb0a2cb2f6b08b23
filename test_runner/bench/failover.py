"""A pageserver with many awake projects is killed: how long the first and the last of them wait for their pages.

With `--secondary-mb`, it instead compares the reads that go to the object store after a failover under writes, with a
cold pageserver and with a warm secondary.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.request import Request, urlopen

import psycopg

from harness import metrics
from harness.cluster import row, wait_until
from harness.far_store import far_store
from harness.secondary import Counters
from harness.servers import Servers

GOAL_S = 10
# A warm secondary may send this share of a cold pageserver's reads to the store.
MAX_REMOTE_SHARE = 0.05
# The table has twice as many pages as the compute has buffers, so no scan of it ends without a pageserver.
SETTINGS = {"shared_buffers": "1MB", "ogel.file_cache_size": "0", "autovacuum": "off"}
PAGES = 256


def make_project(servers: Servers, number: int) -> psycopg.Connection[Any]:
    """A project with a row on each page of its table, and a client of it."""
    project = {"name": f"p{number}", "default_endpoint_settings": {"pg_settings": SETTINGS}}
    made = servers.http("control-plane-1", "/api/v2/projects", "POST", {"project": project})
    client = servers.connect(made["connection_uris"][0]["connection_uri"])
    client.execute("CREATE TABLE t (n int, filler text) WITH (fillfactor = 10)")
    client.execute(f"INSERT INTO t SELECT n, repeat('x', 800) FROM generate_series(1, {PAGES}) n")
    assert row(client, "SELECT current_setting('shared_buffers'), pg_relation_size('t') / 8192") == ("1MB", PAGES)
    return client


def number_from(client: psycopg.Connection[Any], query: str) -> int:
    """Waits in libpq. psycopg would wake each of hundreds of threads ten times a second, on the servers' processors."""
    result = client.pgconn.exec_(query.encode())
    assert result.ntuples == 1, result.error_message
    return int(result.get_value(0, 0) or b"")


def scan(client: psycopg.Connection[Any]) -> float:
    """When the right answer has come."""
    assert number_from(client, "SELECT sum(n) FROM t") == PAGES * (PAGES + 1) // 2
    return time.monotonic()


def read_and_scan(client: psycopg.Connection[Any], page: int) -> tuple[float, float]:
    """When the right answer has come for one row that is in no cache, and then for all."""
    assert number_from(client, f"SELECT n FROM t WHERE ctid = '({page},1)'") == page + 1
    return time.monotonic(), scan(client)


def listed(servers: Servers) -> dict[int, dict[str, Any]]:
    return {one["number"]: one for one in servers.ogel("pageserver", "list")["pageservers"]}


def lose(servers: Servers, clients: list[psycopg.Connection[Any]], number: int, how: str) -> dict[str, Any]:
    """Seconds from the loss of the pageserver that has all projects to their answers, beside those without a loss."""
    name = f"pageserver-{number}"
    wait_until(lambda: [one["state"] for one in listed(servers).values()] == ["well"] * 2, "both are well")
    assert listed(servers)[number]["awake_projects"] >= len(clients), listed(servers)
    with ThreadPoolExecutor(len(clients)) as threads:
        began = time.monotonic()
        undisturbed_s = max(threads.map(scan, clients)) - began
        began = time.monotonic()
        servers.kill(name) if how == "killed" else servers.freeze(name)
        answers = list(threads.map(lambda client: read_and_scan(client, 10 * number), clients))
    waits, scanned_s = [read - began for read, _ in answers], max(scanned for _, scanned in answers) - began
    assert min(waits) > 2, "a page came before any pageserver had its project, so from a cache"
    servers.kill(name)
    servers.start(name)
    times = {"first_s": min(waits), "median_s": statistics.median(waits), "last_s": max(waits)}
    return {"how": how, **times, "last_scan_s": scanned_s, "last_scan_without_a_loss_s": undisturbed_s}


def mean_get_ms(servers: Servers, name: str) -> float:
    """How long a pageserver's reads of the store have taken."""
    token = (servers.keys / "control-plane" / "admin.token").read_text().strip()
    request = Request(f"http://{servers.http_address(name)}/metrics", headers={"authorization": f"Bearer {token}"})
    metric = "pageserver_object_store_request_seconds"
    with urlopen(request, timeout=30) as answer:
        values = metrics.read(answer.read().decode())[metric].values
    return 1000 * values[f'{metric}_sum{{operation="get"}}'] / values[f'{metric}_count{{operation="get"}}']


def reads_after_failover(options: argparse.Namespace, has_secondary: bool) -> dict[str, float]:
    servers = Servers(pageservers=2)
    try:
        if options.store_ms:
            (servers.dir / "remote").mkdir()
            servers.env["pageserver"] = far_store(servers.dir / "remote", options.store_ms)
        project = Counters(servers.start(), options.secondary_mb)
        project.flush()
        if has_secondary:
            servers.ogel("pageserver", "secondary", "shop", "on", "--no-wait")
            project.await_secondary()
        began = time.monotonic()
        _, reads = project.fail_over(options.updates)
        return {"remote_reads": reads, "seconds": time.monotonic() - began}
    except BaseException:
        print(servers.logs_tail(), file=sys.stderr)
        raise
    finally:
        servers.remove()


def compare_secondary(options: argparse.Namespace) -> None:
    results = {"cold": reads_after_failover(options, False), "warm": reads_after_failover(options, True)}
    assert results["cold"]["remote_reads"] > 0, "the cold pageserver read nothing from the store"
    share = results["warm"]["remote_reads"] / results["cold"]["remote_reads"]
    if options.json:
        print(json.dumps({"size_mb": options.secondary_mb, "store_ms": options.store_ms, "share": share} | results))
    else:
        print(f"{options.updates} updates of {options.secondary_mb} MB before and after a failover, then a scan")
        for name, one in results.items():
            print(f"{name}: {one['remote_reads']:.0f} reads of the store, {one['seconds']:.1f} s")
        print(f"warm against cold: {share:.1%}; at most {MAX_REMOTE_SHARE:.0%} is required")
    sys.exit(share > MAX_REMOTE_SHARE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--projects", type=int, default=200)
    parser.add_argument(
        "--store-ms",
        type=int,
        default=0,
        choices=range(1001),
        metavar="0..1000",
        help="delay of the successor's requests to the store [default: 0]",
    )
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--secondary-mb", type=int, metavar="MB", help="compare a warm secondary on this much data")
    parser.add_argument("--updates", type=int, default=500, help="with it, the statements before and after the loss")
    options = parser.parse_args()
    if options.secondary_mb:
        compare_secondary(options)
    servers = Servers(pageservers=2)
    try:
        # The second one comes when the first has all projects, so its disk has nothing of them.
        servers.start(*(name for name in servers.names if name != "pageserver-2"))
        servers.sql("SELECT 1")
        print(f"making {options.projects} projects", file=sys.stderr)
        with ThreadPoolExecutor(4) as threads:
            clients = list(threads.map(lambda number: make_project(servers, number), range(options.projects)))
        if options.store_ms:
            servers.env["pageserver"] = far_store(servers.dir / "remote", options.store_ms)
        servers.start("pageserver-2")
        # A frozen one refuses no connection, as a machine that is gone.
        results = [lose(servers, clients, 1, "killed"), lose(servers, clients, 2, "frozen")]
        get_ms = mean_get_ms(servers, "pageserver-1")
        assert get_ms >= options.store_ms, f"the store was not delayed: a read took {get_ms:.1f} ms"
    except BaseException:
        print(servers.logs_tail(), file=sys.stderr)
        raise
    finally:
        servers.remove()
    if options.json:
        print(json.dumps({"projects": options.projects, "store_ms": options.store_ms, "losses": results}))
        return
    print(f"{options.projects} awake projects read a page, then scan {PAGES}; seconds from the loss to their answers")
    print(f"the store is delayed by {options.store_ms} ms; a read of it took {get_ms:.1f} ms on average")
    print(f"{'pageserver':<12}{'first':>7}{'median':>8}{'last':>7}{'goal':>7}{'last scan':>11}{'without a loss':>16}")
    for one in results:
        times = f"{one['first_s']:7.1f}{one['median_s']:8.1f}{one['last_s']:7.1f}{GOAL_S:7}"
        print(f"{one['how']:<12}{times}{one['last_scan_s']:11.1f}{one['last_scan_without_a_loss_s']:16.1f}")


if __name__ == "__main__":
    main()
