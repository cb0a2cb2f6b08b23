"""pgbench and long scans while their project moves back and forth between two pageservers (`make moves`).

First nothing is killed: no statement may fail or wait for more than a second. Then each participant is killed once at
each step of a move, and started again. Only a killed host may cost connections. No acknowledged commit may be lost.

In between, the project moves during bulk writes, to a cold target and to a secondary, and fails over to its secondary.
"""

from __future__ import annotations

import argparse
import itertools
import random
import re
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import psycopg

from harness.cluster import pg_bin, row, wait_until
from harness.secondary import remote_reads
from harness.servers import SMALL_CACHES, Servers

PLANE, HOST = "control-plane-1", "host-1"
STEPS = ["warm", "pause", "claim", "catch_up", "tell", "let_go"]
VICTIMS = ["old", "new", "plane", "host"]
# The control plane waits so long before each step, which is the time to kill somebody.
DWELL_MS = 400
CLIENTS = 2
ROWS_PER_FETCH = 2000
BOOKS = """
    SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
           (SELECT sum(bbalance) FROM pgbench_branches), (SELECT coalesce(sum(delta), 0) FROM pgbench_history),
           (SELECT count(*) FROM pgbench_history)"""
READS = """
    SELECT sum(pages), greatest(max(max_ms), (SELECT max(max_ms) FROM ogel.waits)),
           (SELECT waits FROM ogel.waits WHERE wait_event = 'OgelPageServerConnect')
    FROM ogel.page_requests"""


@dataclass
class Seen:
    """What the clients of one load have seen."""

    commits: int = 0
    scans: int = 0
    longest_wait_s: float = 0
    lost_connections: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


class Scanner(threading.Thread):
    """Reads all accounts again and again, piece by piece so that a pause shows, and adds them up."""

    def __init__(self, servers: Servers, url: str) -> None:
        super().__init__(daemon=True)
        self.connection = servers.connect(url)
        self.seen = Seen()
        self.shall_stop = threading.Event()

    def run(self) -> None:
        try:
            while not self.shall_stop.is_set():
                self.scan()
        except Exception as error:
            (self.seen.lost_connections if self.connection.closed else self.seen.errors).append(repr(error))
        finally:
            self.connection.close()

    def timed(self, statement: str) -> list[tuple[Any, ...]]:
        began = time.monotonic()
        cursor = self.connection.execute(statement)
        self.seen.longest_wait_s = max(self.seen.longest_wait_s, time.monotonic() - began)
        return cursor.fetchall() if cursor.description else []

    def scan(self) -> None:
        self.timed("BEGIN ISOLATION LEVEL REPEATABLE READ")
        ((due, branches),) = self.timed("SELECT sum(bbalance), count(*) FROM pgbench_branches")
        self.timed("DECLARE accounts CURSOR FOR SELECT abalance FROM pgbench_accounts")
        total = count = 0
        while rows := self.timed(f"FETCH {ROWS_PER_FETCH} FROM accounts"):
            total, count = total + sum(balance for (balance,) in rows), count + len(rows)
            # The scans leave processor time for the moves.
            time.sleep(0.005)
        self.timed("COMMIT")
        assert (total, count) == (due, branches * 100_000), f"a scan has {count} accounts with {total}, not {due}"
        self.seen.scans += 1


class Load:
    """pgbench on the writer, and a scanner each on the writer and on a replica, all through the proxy."""

    def __init__(self, servers: Servers, writer: str, replica: str, rate: int) -> None:
        self.servers, self.writer = servers, writer
        self.scanners = [Scanner(servers, url) for url in (writer, replica)]
        self.history_before = self.balanced_history()
        options = ["-n", "-M", "prepared", f"-c{CLIENTS}", f"-R{rate}", "-T86400", "-l", "--log-prefix=pgbench"]
        self.pgbench = subprocess.Popen(
            [pg_bin("pgbench"), *options, writer],
            cwd=servers.dir,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        for scanner in self.scanners:
            scanner.start()
        wait_until(lambda: self.history() > self.history_before, "pgbench commits")

    def history(self) -> int:
        return int(self.servers.sql("SELECT count(*) FROM pgbench_history", self.writer)[0][0])

    def balanced_history(self) -> int:
        with self.servers.connect(self.writer) as connection:
            accounts, tellers, branches, history, rows = row(connection, BOOKS)
        assert accounts == tellers == branches == history, f"the books: {accounts}, {tellers}, {branches}, {history}"
        return int(rows)

    def end(self) -> Seen:
        """Lets each client finish what it does, and checks that the database has what was acknowledged."""
        for scanner in self.scanners:
            scanner.shall_stop.set()
        self.pgbench.send_signal(signal.SIGALRM)  # as if its time were over
        _, complaints = self.pgbench.communicate(timeout=120)
        seen = self.read_log()
        if self.pgbench.returncode != 0:
            (seen.errors if "ERROR:" in complaints else seen.lost_connections).append(f"pgbench: {complaints}")
        for scanner in self.scanners:
            scanner.join(120)
            assert not scanner.is_alive(), "a scan hangs"
            seen.scans += scanner.seen.scans
            seen.longest_wait_s = max(seen.longest_wait_s, scanner.seen.longest_wait_s)
            seen.lost_connections += scanner.seen.lost_connections
            seen.errors += scanner.seen.errors
        unanswered = self.balanced_history() - self.history_before - seen.commits
        assert 0 <= unanswered <= (CLIENTS if seen.lost_connections else 0), f"{unanswered} commits beyond {seen}"
        return seen

    def read_log(self) -> Seen:
        """A line has the transaction's time in its third field, and the part of it before it began in its last."""
        lines = [line.split() for line in (self.servers.dir / f"pgbench.{self.pgbench.pid}").read_text().splitlines()]
        waits_us = [int(fields[2]) - int(fields[-1]) for fields in lines]
        return Seen(commits=len(waits_us), longest_wait_s=max(waits_us, default=0) / 1e6)


class Project:
    """A project with pgbench's tables and a replica. Their caches are so small that pages travel all the time."""

    def __init__(self, servers: Servers, scale: int, rate: int) -> None:
        self.servers, self.rate = servers, rate
        made = servers.ogel("project", "create", "shop")
        self.path = f"/ogel/v1/projects/{made['project']['id']}/pageserver"
        self.writer = made["connection_string"]
        subprocess.run([pg_bin("pgbench"), "-iq", f"-s{scale}", self.writer], check=True, capture_output=True)
        servers.sql("CREATE EXTENSION ogel", self.writer)
        project = f"/api/v2/projects/{made['project']['id']}"
        small = {"pg_settings": dict(setting.split("=") for setting in SMALL_CACHES.split(";"))}
        servers.http(PLANE, project, "PATCH", {"project": {"default_endpoint_settings": small}})
        (endpoint,) = servers.http(PLANE, f"{project}/endpoints")["endpoints"]
        servers.http(PLANE, f"{project}/endpoints/{endpoint['id']}/restart", "POST")
        self.replica = servers.ogel("replica", "create", "main", "-p", "shop")["connection_string"]

    def load(self) -> Load:
        return Load(self.servers, self.writer, self.replica, self.rate)

    def served(self) -> dict[str, Any]:
        return dict(self.servers.http(PLANE, self.path))

    def step(self) -> str:
        """A control plane that has just started knows nothing of moves that had ended."""
        return str(self.served().get("move", {}).get("step", "done"))

    def begin_move(self) -> tuple[int, int]:
        """Returns the numbers of the old and the new pageserver."""

        def both_are_well() -> bool:
            known = self.servers.http(PLANE, "/ogel/v1/pageservers")["pageservers"]
            return [one["state"] for one in known] == ["well", "well"]

        wait_until(both_are_well, "the control plane knows both pageservers")
        old = self.served()["pageserver"]
        self.servers.http(PLANE, self.path, "PUT", {"pageserver": 3 - old})
        return old, 3 - old

    def wait_for_end(self, new: int) -> None:
        wait_until(lambda: self.step() not in STEPS, "the move ends")
        assert self.served()["pageserver"] == new, self.served()

    def wait_for_secondary(self) -> int:
        def number() -> int | None:
            secondary = self.served()["secondary"]
            return secondary["pageserver"] if secondary["state"] == "warm" else None

        return int(wait_until(number, "the secondary is warm"))

    def wait_until_served(self) -> None:
        def answers(url: str) -> bool:
            try:
                return bool(self.servers.sql("SELECT 1", url))
            except psycopg.OperationalError:
                return False

        wait_until(lambda: answers(self.writer) and answers(self.replica), "writer and replica answer")


def store_requests(servers: Servers) -> float:
    texts = (servers.http(name, "/metrics") for name in servers.of_kind("pageserver"))
    counter = re.compile(r"^pageserver_object_store_requests_total\S* (\S+)$", re.M)
    return sum(float(count) for text in texts for count in counter.findall(text))


def move_undisturbed(project: Project, moves: int, longest_wait_s: float) -> None:
    load, requests, began = project.load(), store_requests(project.servers), time.monotonic()
    for _ in range(moves):
        project.wait_for_end(project.begin_move()[1])
    each_s, requests = (time.monotonic() - began) / moves, (store_requests(project.servers) - requests) / moves
    seen = load.end()
    print(f"{moves} moves of {each_s:.2f} s and {requests:.0f} requests to the store each: {summary(seen)}", flush=True)
    for name, url in [("writer", project.writer), ("replica", project.replica)]:
        ((pages, longest_ms, connections),) = project.servers.sql(READS, url)
        print(f"the {name} has read {pages} pages, and waited at most {longest_ms:.0f} ms for one", flush=True)
        assert connections >= moves, f"the {name} has connected to a pageserver only {connections} times"
    assert not seen.errors and not seen.lost_connections, seen
    assert seen.longest_wait_s <= longest_wait_s, f"a statement has waited {seen.longest_wait_s:.2f} s"


def move_with_a_kill(project: Project, victim: str, step: str, dice: random.Random) -> None:
    servers, load = project.servers, project.load()
    while True:
        old, new = project.begin_move()
        if wait_until(lambda: (now := project.step()) not in STEPS[: STEPS.index(step)] and now, step) == step:
            break
        project.wait_for_end(new)
    # Before the step's order, or while it is carried out.
    time.sleep(dice.choice([0, dice.uniform(0.9, 1.1) * DWELL_MS / 1000]))
    name = {"old": f"pageserver-{old}", "new": f"pageserver-{new}", "plane": PLANE, "host": HOST}[victim]
    servers.kill(name)
    servers.start(name)
    project.wait_for_end(new)
    project.wait_until_served()
    seen = load.end()
    print(f"{victim} killed at {step}: {summary(seen)}", flush=True)
    assert not seen.errors and (victim == "host" or not seen.lost_connections), seen


def move_during_bulk_writes(project: Project, moves: int) -> None:
    """The source creates and replaces layers all the time."""
    servers, load, has_ended = project.servers, project.load(), threading.Event()

    def write() -> int:
        with servers.connect(project.writer) as connection:
            connection.execute("CREATE TABLE bulk (filler text)")
            batches = 0
            while not has_ended.is_set():
                connection.execute("INSERT INTO bulk SELECT md5(random()::text) FROM generate_series(1, 20000)")
                batches += 1
            assert row(connection, "SELECT count(*) FROM bulk") == (20_000 * batches,)
            connection.execute("DROP TABLE bulk")
            return batches

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            for _ in range(moves):
                project.wait_for_end(project.begin_move()[1])
        finally:
            has_ended.set()
    seen = load.end()
    print(f"{moves} moves during {writer.result()} bulk inserts: {summary(seen)}", flush=True)
    assert not seen.errors and not seen.lost_connections, seen


def fail_over_to_secondary(project: Project) -> None:
    servers, load = project.servers, project.load()
    new = project.wait_for_secondary()
    before = remote_reads(servers, new)
    servers.kill(f"pageserver-{3 - new}")
    wait_until(lambda: project.served()["pageserver"] == new, "the secondary takes over")
    servers.start(f"pageserver-{3 - new}")
    wait_until(lambda: project.wait_for_secondary() == 3 - new, "the former owner is the secondary")
    seen = load.end()
    print(f"failover with {remote_reads(servers, new) - before:.0f} reads of the store: {summary(seen)}", flush=True)
    assert not seen.errors and not seen.lost_connections, seen


def summary(seen: Seen) -> str:
    return f"{seen.commits} commits, {seen.scans} scans, longest wait {seen.longest_wait_s * 1000:.0f} ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--moves", type=int, default=100, help="moves in which nothing is killed")
    parser.add_argument("--bulk-moves", type=int, default=6, help="moves during bulk writes, per kind of target")
    parser.add_argument("--failovers", type=int, default=4, help="failovers to a secondary")
    parser.add_argument("--victims", nargs="*", choices=VICTIMS, default=VICTIMS, help="who is killed")
    parser.add_argument("--steps", nargs="*", choices=STEPS, default=STEPS, help="at which steps")
    parser.add_argument("--scale", type=int, default=2, help="of pgbench's tables")
    parser.add_argument("--rate", type=int, default=100, help="transactions a second")
    parser.add_argument("--longest-wait-s", type=float, default=1, help="of a statement, while nothing is killed")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="for the moments of the kills")
    args = parser.parse_args()
    print(f"seed {args.seed}", flush=True)
    servers, dice = Servers(pageservers=2), random.Random(args.seed)
    try:
        project = Project(servers.start(), args.scale, args.rate)
        if args.moves > 0:
            move_undisturbed(project, args.moves, args.longest_wait_s)
        move_during_bulk_writes(project, args.bulk_moves)
        servers.ogel("pageserver", "secondary", "shop", "on")
        move_during_bulk_writes(project, args.bulk_moves)
        for _ in range(args.failovers):
            fail_over_to_secondary(project)
        servers.env[PLANE] = {"OGEL_MOVE_DWELL_MS": str(DWELL_MS)}
        servers.stop(PLANE)
        servers.start(PLANE)
        project.wait_until_served()
        for victim, step in itertools.product(args.victims, args.steps):
            servers.ogel("pageserver", "secondary", "shop", dice.choice(["on", "off"]), "--no-wait")
            move_with_a_kill(project, victim, step, dice)
    except BaseException:
        print(servers.logs_tail())
        raise
    finally:
        servers.remove()


if __name__ == "__main__":
    main()
