"""Clients that commit short transactions at a fixed rate, and never retry one."""

import itertools
import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field

import psycopg

from harness.cluster import wait_until

TABLES = """
    CREATE TABLE steady (id bigint PRIMARY KEY, filler text);
    CREATE TABLE steady_source AS SELECT id, md5(id::text) AS filler FROM generate_series(0, 99999) id;
    CREATE UNIQUE INDEX ON steady_source (id)"""
INSERT = "INSERT INTO steady SELECT %s, filler FROM steady_source WHERE id = %s"
INTERVAL_S = 0.1
NUMBERS = itertools.count(time.time_ns())


@dataclass
class Failure:
    sqlstate: str | None
    step: str
    is_pooled: bool
    message: str


@dataclass
class Outcome:
    errors: list[Failure] = field(default_factory=list)
    pause_s: float = 0
    pause_ended: str = ""
    acknowledged: set[int] = field(default_factory=set)


def clock() -> str:
    """For comparisons with the services' logs."""
    return time.strftime("%T", time.gmtime())


class Client(threading.Thread):
    """With a `lifetime_s`, it replaces its connection as a pool does."""

    def __init__(self, url: str, lifetime_s: float | None, outcome: Outcome) -> None:
        super().__init__(daemon=True)
        self.url, self.lifetime_s, self.outcome = url, lifetime_s, outcome
        self.ends, self.step, self.commits, self.committed_at = threading.Event(), "", 0, 0.0

    def run(self) -> None:
        while not self.ends.is_set():
            try:
                self.step = "connect"
                with closing(psycopg.connect(self.url, autocommit=True)) as connection:
                    expires = time.monotonic() + (self.lifetime_s or 1e9)
                    while time.monotonic() < expires and not self.ends.wait(INTERVAL_S):
                        self.commit(connection)
            except psycopg.Error as error:
                self.outcome.errors.append(
                    Failure(error.sqlstate, self.step, bool(self.lifetime_s), f"{clock()} {error}".splitlines()[0])
                )
                self.ends.wait(INTERVAL_S)

    def commit(self, connection: psycopg.Connection) -> None:
        number, self.step = next(NUMBERS), "begin"
        connection.execute("BEGIN")
        self.step = "transaction"
        assert connection.execute(INSERT, (number, number * 7919 % 100000)).rowcount == 1
        assert connection.execute("COMMIT").statusmessage == "COMMIT"
        self.outcome.acknowledged.add(number)
        now = time.monotonic()
        if self.commits and (pause_s := now - self.committed_at - INTERVAL_S) > self.outcome.pause_s:
            self.outcome.pause_s, self.outcome.pause_ended = pause_s, clock()
        self.commits, self.committed_at = self.commits + 1, now


def during(url: str, event: Callable[[], object], clients: int = 16, commits: int = 5) -> Outcome:
    """Half of the clients are pooled. Fails if an acknowledged commit is missing afterwards."""
    outcome = Outcome()
    running = [Client(url, 5 + n / 4 if n % 2 else None, outcome) for n in range(clients)]

    def until_all_commit() -> None:
        goals = {client: client.commits + commits for client in running}
        wait_until(lambda: all(client.commits >= goal for client, goal in goals.items()), "all clients commit")

    try:
        for client in running:
            client.start()
        until_all_commit()
        event()
        until_all_commit()
    finally:
        for client in running:
            client.ends.set()
        messages = {error.message for error in outcome.errors}
        print(
            f" pause {outcome.pause_s:.2f} s at {outcome.pause_ended}, {len(outcome.errors)} errors",
            *sorted(messages),
            sep="\n  ",
        )
    for client in running:
        client.join()
    with psycopg.connect(url) as connection:
        assert not outcome.acknowledged - {row[0] for row in connection.execute("SELECT id FROM steady")}
    return outcome


def usual_pause_s(url: str) -> float:
    """The longest pause without an event."""
    outcome = during(url, lambda: None, commits=75)
    assert not outcome.errors
    return outcome.pause_s
