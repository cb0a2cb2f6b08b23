"""LISTEN at full size: a hundred sleeps, and ten thousand clients. `make test-listeners`"""

from __future__ import annotations

import json
import os
import resource
import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bench.proxy import memory_kb
from harness.cluster import ROOT, Cluster, wait_until
from harness.listening import Listener, Shop, notify
from harness.marks import first_in_ci

pytestmark = pytest.mark.timeout(3600)

SLEEPS = int(os.environ.get("SLEEPS", "100"))
LISTENERS = int(os.environ.get("LISTENERS", "10000"))
# Too few for the limit on memory, because the fixed part dominates.
FEW = 40
MOST_KB = 16
PACKAGES = {"graphile-worker": "0.16.6", "pg-boss": "12.38.1", "pg": "^8"}


@pytest.fixture
def shop(cluster: Cluster) -> Iterator[Shop]:
    """Its proxy shares connections as by default."""
    shop = Shop(cluster, pool_size=50)
    yield shop
    shop.close()


class JobQueues:
    """Graphile Worker and pg-boss in one process (`harness/job_queues.cjs`)."""

    def __init__(self, process: subprocess.Popen[str], output: Path) -> None:
        self.process, self.output = process, output

    def lines(self, beginning: str) -> list[str]:
        text = self.output.read_text()
        assert self.process.poll() is None, text
        return [line for line in text.splitlines() if line.startswith(beginning)]

    def wait_for(self, line: str) -> None:
        wait_until(lambda: line in self.lines(line), line)

    def add_jobs(self, connection: psycopg.Connection[Any], number: int) -> None:
        """One for each, by the way that this connection has taken."""
        connection.execute("SELECT graphile_worker.add_job('note', json_build_object('number', %s))", [number])
        login = {name: getattr(connection.info, name) for name in ("host", "port", "user", "password", "options")}
        print(json.dumps({"login": login, "number": number}), file=self.process.stdin, flush=True)
        self.wait_for(f"sent {number}")


@contextmanager
def job_queues(shop: Shop, folder: Path) -> Iterator[JobQueues]:
    variables = os.environ | {
        "NODE_PATH": str(folder / "node_modules"),
        "DATABASE_URL": f"postgresql://shop.{shop.endpoint}:{shop.login['password']}@127.0.0.1:{shop.port}/shop",
    }
    (folder / "package.json").write_text(json.dumps({"dependencies": PACKAGES}))
    install = ["npm", "install", "--no-audit", "--no-fund", "--prefer-offline"]
    subprocess.run(install, cwd=folder, env=variables, check=True, capture_output=True)
    with (folder / "output").open("w") as log:
        command = ["node", str(ROOT / "test_runner/harness/job_queues.cjs")]
        process = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True)
    with process:
        try:
            queues = JobQueues(process, folder / "output")
            queues.wait_for("started")
            yield queues
        finally:
            process.kill()


def until_asleep_s(shop: Shop) -> float:
    """Waits until it has fallen asleep by itself."""
    began = time.monotonic()
    wait_until(shop.is_asleep, "it sleeps")
    return time.monotonic() - began


def usual_wait_s(shop: Shop) -> float:
    """From a short visit to the sleep."""
    waits = []
    for _ in range(3):
        with shop.connect_directly() as other:
            notify(other, "for nobody", channel="other")
        waits.append(until_asleep_s(shop))
    return statistics.median(waits)


@pytest.mark.heavy
def test_programs_live_through_a_hundred_sleeps(shop: Shop, tmp_path: Path) -> None:
    ways = [shop.connect, shop.connect_beside, shop.connect_directly]
    with shop.short_nights():
        without_s = usual_wait_s(shop)
        with job_queues(shop, tmp_path) as queues, shop.connect() as connection:
            listener, sent = Listener(connection, "news"), list[str]()
            until_asleep_s(shop)
            beside_s = usual_wait_s(shop)
            for number in range(SLEEPS):
                if number % 4 == 3:
                    shop.api.ask("POST", f"{shop.path}/start")
                with ways[number % 3]() as other:
                    sent += [f"{number} first", f"{number} second"]
                    notify(other, *sent[-2:])
                    queues.add_jobs(other, number)
                listener.expect(sent)
                for queue in ("graphile", "boss"):
                    queues.wait_for(f"job {queue} {number}")
                until_asleep_s(shop)
            for queue in ("graphile", "boss"):
                assert queues.lines(f"job {queue}") == [f"job {queue} {number}" for number in range(SLEEPS)]
            assert queues.lines("disconnected") == []
    assert shop.metric("listeners_cut_total") == 0
    print(
        f"\n{SLEEPS} sleeps: each job and each notification once and in order. Asleep after"
        f" {beside_s:.1f} s with listeners, {without_s:.1f} s without (medians)"
    )
    assert beside_s <= 2 * without_s + 5


def connections_to(port: int) -> int:
    """Those that the server on this port has open."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(int(row[1].split(":")[1], 16) == port and row[3] != "0A" and row[9] != "0" for row in rows)


@pytest.mark.parametrize("sslmode", first_in_ci("disable", "require", mark=pytest.mark.heavy))
@pytest.mark.parametrize("count", first_in_ci(FEW, LISTENERS, mark=pytest.mark.heavy))
def test_ten_thousand_listeners_share_one_connection(shop: Shop, count: int, sslmode: str) -> None:
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with ExitStack() as stack:

        def listen(number: int) -> Listener:
            connection = shop.connect(sslmode=sslmode)
            stack.callback(connection.close)
            connection.execute(f'LISTEN news; LISTEN "own {number}"'.encode())
            return Listener(connection)

        before, port = memory_kb(shop.proxy.pid), shop.compute_port()
        with ThreadPoolExecutor(4) as threads:
            listeners = list(threads.map(listen, range(count)))
        shop.until_shared(count)
        wait_until(lambda: connections_to(port) == 1, "one connection is left")
        with shop.short_nights():
            until_asleep_s(shop)
        with shop.connect_beside() as other:
            notify(other, "one", "two")
            notify(other, "three", channel="own 0")
        for number, listener in enumerate(listeners):
            listener.expect(["one", "two", "three"][: 3 if number == 0 else 2])
        each_kb = (memory_kb(shop.proxy.pid) - before) / count
        print(f"\n{count} listeners, sslmode={sslmode}: one connection, {each_kb:.1f} KB each (goal: {MOST_KB})")
        assert each_kb <= MOST_KB or count == FEW
