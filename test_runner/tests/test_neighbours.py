"""Projects on one host: one of them takes all the disk and memory that it can get, and the others notice nothing."""

from __future__ import annotations

import os
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from harness.cluster import Cluster, wait_until

DISK_MB = 1024
MEMORY_MB = 400
# What a statement is told that takes more than its compute may have.
DISK_FULL, OUT_OF_MEMORY = "53100", "53200"
LARGE_SORT = """
    SELECT count(*) FROM (
        SELECT i, repeat('x', 2000) FROM generate_series(1, 10000000) i ORDER BY 2, 1 DESC OFFSET 1
    ) s"""
MINUTES = float(os.environ.get("OGEL_TEST_MINUTES", "10"))


@pytest.fixture
def crowded(make_cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Its host works on a small disk, and gives each compute little memory: this machine's are never used up."""
    monkeypatch.setenv("OGEL_MEMORY_LIMIT_MB", str(MEMORY_MB))
    cluster = make_cluster().up()
    cluster.ogel("down")
    folder = cluster.dir / "host"
    command = ["mount", "-t", "tmpfs", "-o", f"size={DISK_MB}m,mode=711", "tmpfs", folder]
    mounted = subprocess.run(command, capture_output=True, text=True)
    if mounted.returncode != 0:
        pytest.skip(f"a small disk cannot be made here: {mounted.stderr}")
    try:
        yield cluster.up()
        cluster.ogel("down")
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


class Neighbour:
    """Somebody who works all the time, and keeps account."""

    def __init__(self, url: str, interval_s: float = 0.005):
        self.url, self.rows, self.interval_s = url, 0, interval_s
        self.took: list[float] = []
        self.failure: Exception | None = None
        self.stops = threading.Event()
        with psycopg.connect(url, autocommit=True) as client:
            client.execute("CREATE TABLE account (entry int PRIMARY KEY, filler text)")
        self.thread = threading.Thread(target=self.work)

    def work(self) -> None:
        try:
            with psycopg.connect(self.url, autocommit=True) as client:
                while not self.stops.wait(self.interval_s):
                    began = time.monotonic()
                    client.execute("INSERT INTO account VALUES (%s, repeat('x', 500))", (self.rows,))
                    self.rows += 1
                    client.execute("SELECT filler FROM account WHERE entry = %s", (self.rows // 2,)).fetchone()
                    self.took.append(time.monotonic() - began)
        except Exception as failure:  # noqa: BLE001, it is raised where it is looked at
            self.failure = failure

    def end(self) -> None:
        self.stops.set()
        self.thread.join(60)

    def check(self) -> None:
        """No error, and everything that was acknowledged is there."""
        if self.failure:
            raise self.failure
        with psycopg.connect(self.url) as client:
            assert client.execute("SELECT count(*), max(entry) FROM account").fetchone() == (self.rows, self.rows - 1)


def takes_disk_for_tables(client: psycopg.Connection) -> None:
    """TRUNCATE gives room again, also when there is none."""
    client.execute("CREATE UNLOGGED TABLE IF NOT EXISTS hoard (i int PRIMARY KEY, filler text)")
    client.execute("TRUNCATE hoard")
    client.execute("INSERT INTO hoard SELECT i, repeat('x', 2000) FROM generate_series(1, 10000000) i")


def takes_disk_for_sorts(client: psycopg.Connection) -> None:
    client.execute("SET work_mem = '64kB'")
    client.execute(LARGE_SORT)


def takes_memory(client: psycopg.Connection) -> None:
    client.execute("SET work_mem = '1000GB'; SET max_parallel_workers_per_gather = 0")
    client.execute(LARGE_SORT)


def refused(url: str, take: Callable[[psycopg.Connection], None]) -> str:
    """How the greedy one is told to stop; its session goes on."""
    with psycopg.connect(url, autocommit=True) as client:
        with pytest.raises(psycopg.Error) as refusal:
            take(client)
        assert client.execute("SELECT 1").fetchone() == (1,), refusal.value
    return refusal.value.sqlstate or str(refusal.value)


def projects(cluster: Cluster, *names: str) -> list[str]:
    return [cluster.ogel("project", "create", name)["connection_string"] for name in names]


def test_who_takes_too_much_is_told_and_nobody_else(crowded: Cluster):
    greedy, first, second = projects(crowded, "greedy", "first", "second")
    neighbours = [Neighbour(url, interval_s=0.1) for url in (first, second)]
    for neighbour in neighbours:
        neighbour.thread.start()
    assert refused(greedy, takes_memory) == OUT_OF_MEMORY
    assert refused(greedy, takes_disk_for_tables) == DISK_FULL
    assert refused(greedy, takes_disk_for_sorts) == DISK_FULL
    with psycopg.connect(greedy, autocommit=True) as client:
        client.execute("CREATE TABLE kept AS SELECT generate_series(1, 1000) i")
        # If the machine itself runs out of memory, sessions go before services.
        backend = client.execute("SELECT pg_backend_pid()").fetchall()[0][0]
        assert int(Path(f"/proc/{backend}/oom_score_adj").read_text()) >= 800
        # While the disk is taken, others still get what they need to begin.
        (late,) = projects(crowded, "late")
        with psycopg.connect(late, autocommit=True) as other:
            other.execute("CREATE TABLE t AS SELECT generate_series(1, 100000) i")
        with pytest.raises(psycopg.errors.DiskFull, match="temporary data and unlogged tables") as full:
            client.execute("INSERT INTO hoard SELECT -i, repeat('x', 2000) FROM generate_series(1, 10000000) i")
        assert "MB" in (full.value.diag.message_detail or "")
        client.execute("TRUNCATE hoard")

        def has_room() -> bool:
            try:
                client.execute("CREATE TEMP TABLE t AS SELECT i, repeat('x', 2000) FROM generate_series(1, 10000) i")
            except psycopg.errors.DiskFull:
                return False
            return True

        wait_until(has_room, "there is room again", 20)
    for neighbour in neighbours:
        neighbour.end()
        neighbour.check()


@pytest.mark.heavy
@pytest.mark.timeout(MINUTES * 60 + 600)
def test_neighbours_of_a_greedy_one_are_served(crowded: Cluster):
    """For `OGEL_TEST_MINUTES`. How much slower they get is printed, not judged: this machine may have other work."""
    greedy, first, second = projects(crowded, "greedy", "first", "second")
    neighbours = [Neighbour(first), Neighbour(second)]
    for neighbour in neighbours:
        neighbour.thread.start()

    def p95(before: list[int]) -> float:
        took = [time for neighbour, begin in zip(neighbours, before, strict=True) for time in neighbour.took[begin:]]
        return statistics.quantiles(took, n=20)[-1]

    def measured() -> list[int]:
        return [len(neighbour.took) for neighbour in neighbours]

    wait_until(lambda: all(count > 2000 for count in measured()), "there is something to compare with", 300)
    alone, begin, end, seen = p95([0, 0]), measured(), time.monotonic() + MINUTES * 60, []

    def take_all(take: Callable[[psycopg.Connection], None]) -> None:
        while time.monotonic() < end:
            try:
                with psycopg.connect(greedy, autocommit=True) as client:
                    take(client)
            except psycopg.Error as error:
                seen.append((take.__name__, error.sqlstate))

    kinds = (takes_memory, takes_disk_for_sorts, takes_disk_for_tables)
    takers = [threading.Thread(target=take_all, args=(take,)) for take in kinds]
    for taker in takers:
        taker.start()
    for taker in takers:
        taker.join()
    beside = p95(begin)
    for neighbour in neighbours:
        neighbour.end()
    print(f"\np95 of the neighbours: {alone * 1000:.1f} ms alone, {beside * 1000:.1f} ms beside the greedy one")
    print(f"ratio: {beside / alone:.2f}")
    print(f"what the greedy one was told: { {one: seen.count(one) for one in set(seen)} }")
    for neighbour in neighbours:
        neighbour.check()
    assert {code for _, code in seen} >= {DISK_FULL, OUT_OF_MEMORY}, seen
