"""The same random life directly and through a proxy whose client loses its server all the time (`twin --proxy`).

`talk` makes the life, `drivers` says it as drivers do, `wire` hears the answers. The client must not notice: each
answer is the same, and so is what it was told of its settings. When one differs, steps are left out as long as
something still differs, so that what is left shows the fault.

docs/compatibility.md has what may differ. The direct session reports, too (`ogel.reports_session`): then literals in
kept plans are read anew, and DEALLOCATE of an unknown name is no error. And where the columns of a statement have
changed, a new server may take it as it is now (`Conversation.follows`).
"""

from __future__ import annotations

import contextlib
import os
import time
import unittest.mock
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qs, urlsplit

import psycopg

from harness.cluster import Cluster
from harness.journal import seed_passed
from twin.pair import Difference
from twin.session import Lost
from twin.talk import SCHEMA, Step, Visit, life
from twin.wire import SYNC, Answer, Client, Message, Turn, close, simple, turn

SHRINK_S = 120
# Once: extensions and types stay, so that statements of an earlier life cannot meet others of the same name.
SETUP = """
CREATE SCHEMA ext; GRANT USAGE ON SCHEMA ext TO PUBLIC;
CREATE EXTENSION pg_trgm SCHEMA ext;
CREATE TYPE ext.mood AS ENUM ('sad', 'fine')"""

END_OTHERS = """
SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity
 WHERE datname = current_database() AND usename = current_user AND pid <> pg_backend_pid()"""
# That of a visitor, if the client still has its own.
END_SPARE = """
SELECT pg_terminate_backend(%(process)s, 10000) FROM pg_stat_activity
 WHERE datname = current_database() AND usename = current_user AND pid NOT IN (pg_backend_pid(), %(process)s)"""
PROCESS = turn(simple("SELECT pg_catalog.pg_backend_pid()"))


@dataclass
class Side:
    """A database, and how the client gets there. `work`: a session past the proxy, for what others do."""

    login: dict[str, Any]
    options: str
    work: psycopg.Connection
    types: dict[int, str]

    def conninfo(self, options: str) -> str:
        return psycopg.conninfo.make_conninfo(**self.login, options=f"{self.options} {options}".strip())


def side(direct: dict[str, Any], login: dict[str, Any], options: str) -> Side:
    """A new database, which the client reaches by `login`."""
    with psycopg.connect(**direct, autocommit=True) as owner:
        owner.execute(f"CREATE DATABASE {login['dbname']}")
    work = psycopg.connect(**{**direct, "dbname": login["dbname"]}, autocommit=True)
    work.execute(SETUP)
    types = {oid: name for oid, name in work.execute("SELECT oid::int, typname FROM pg_type WHERE oid >= 16384")}
    return Side(login, options, work, types)


@contextlib.contextmanager
def two_ways() -> Iterator[tuple[Side, Side]]:
    """Directly, and through a proxy whose clients share from the first connection on."""
    cluster = Cluster()
    with unittest.mock.patch.dict(os.environ, OGEL_POOL_SIZE="1"), contextlib.ExitStack() as stack:
        stack.callback(cluster.remove)
        cluster.up()
        made = urlsplit(cluster.ogel("project", "create", "shop")["connection_string"])
        (path,) = cluster.dir.glob("host/computes/*/lives/*/socket/.s.PGSQL.*[0-9]")
        pooled: dict[str, Any] = {"host": made.hostname or "", "port": str(made.port), "user": made.username or ""}
        pooled |= {"password": made.password or "", "sslmode": "disable", "connect_timeout": "30"}
        direct = {**pooled, "port": path.suffix[1:], "user": "shop", "dbname": "shop"}
        with psycopg.connect(**direct, autocommit=True) as owner:
            owner.execute("CREATE ROLE reader; GRANT reader TO shop")
        options = parse_qs(made.query).get("options", [""])[0]
        sides = (
            side(direct, {**direct, "dbname": "direct"}, "-c ogel.reports_session=on"),
            side(direct, {**pooled, "dbname": "pooled"}, options),
        )
        for one in sides:
            stack.callback(one.work.close)
        yield sides


def process_of(client: Client) -> int:
    """The number of its server's process."""
    (row,) = (answer[1] for answer in client.say(PROCESS) if answer[0] == "D")
    assert isinstance(row, bytes)
    return int(row[6:])


def different(direct: list[Answer], pooled: list[Answer]) -> str:
    pairs = zip(direct, pooled, strict=False)
    at = next((number for number, (one, other) in enumerate(pairs) if one != other), min(len(direct), len(pooled)))
    return "\n".join(
        f"{name}: {answers[at : at + 1]!r:.700}"
        for name, answers in zip(("direct", "pooled"), (direct, pooled), strict=True)
    )


class Enough(Exception):
    """From here on the two sides may differ."""


class Conversation:
    """One life on both sides."""

    def __init__(self, sides: tuple[Side, Side], start: str):
        self.sides = sides
        self.start = start
        self.parsed: dict[str, Message] = {}
        self.read_by: dict[str, tuple[str, ...]] = {}
        self.told: set[str] = set()
        for side in sides:
            side.work.execute(SCHEMA)
        self.clients = [Client(side.conninfo(start), side.types) for side in sides]

    def hold(self, steps: list[Step]) -> None:
        """Raises `Difference` at the first answer that is not the same."""
        try:
            self.compare_settings()
            for step in steps:
                self.take(step)
        except Enough:
            return
        finally:
            self.leave()

    def leave(self) -> None:
        """One server is left: with two, the next life's visitors would not need that of its client."""
        for client in self.clients:
            client.close()
        self.sides[1].work.execute(END_OTHERS)
        for is_stranger in (False, True):
            # The proxy notices that a server has ended when somebody could have it.
            self.receive(Visit("SELECT 1", is_stranger))

    def take(self, step: Step) -> None:
        if isinstance(step.turn, str):
            if self.clients[0].state == "I":
                self.change(step.turn)
        else:
            self.compare(step.turn)
        if step.visit and self.clients[1].state == "I":
            self.receive(step.visit)

    def compare(self, turn: Turn) -> None:
        direct, pooled = (self.say(client, turn) for client in self.clients)
        if direct != pooled and self.follows(turn, direct):
            direct = self.prepare_anew(turn)
        if ("I", b"") in direct and any("C34000" in answer for answer in pooled):
            raise Enough  # a portal whose Bind was refused is there until the transaction ends, and returns nothing
        if any("C0A000" in answer for answer in pooled) and self.reads_otherwise(turn):
            raise Enough  # it has to be prepared anew
        ours, theirs = next(((a, b) for a, b in zip(pooled, direct, strict=False) if a != b), ((), ()))
        if "Minsufficient data left in message" in theirs and "VERROR" in ours:
            raise Enough  # both refuse the Bind, but PostgreSQL checks its parameters before it checks the statement
        if direct != pooled:
            raise Difference(f"{turn}\n{different(direct, pooled)}")
        self.compare_settings()
        parsed = {one.statement: one for one in turn.messages if one.tag == "P" and one.statement is not None}
        self.parsed |= parsed
        self.read_by |= dict.fromkeys(parsed, self.reads_by())
        if any(answer[0] == "T" for answer in direct):
            self.told |= {one.statement for one in turn.messages if one.statement is not None}

    def follows(self, turn: Turn, direct: list[Answer]) -> bool:
        """Whether a statement may have other columns by now, since the client was not told of them, or asks at once; or
        parameters of other types, which it has left to the server."""
        bound = {one.statement for one in turn.messages if one.tag == "B"}
        asks = "BD" in "".join(one.tag for one in turn.messages)
        codes = {field for answer in direct for field in answer}
        return not codes.isdisjoint({"C42804", "C42883"}) or "C0A000" in codes and (asks or not bound & self.told)

    def reads_by(self) -> tuple[str, ...]:
        """The settings by which a server reads the text of a statement."""
        return tuple(self.clients[0].told[name] for name in ("client_encoding", "standard_conforming_strings"))

    def reads_otherwise(self, turn: Turn) -> bool:
        """Whether a statement has characters that mean something else since it was prepared."""
        names = [one.statement for one in turn.messages if one.tag in "BD" and one.statement in self.parsed]
        changed = [self.parsed[name].data for name in names if name and self.read_by[name] != self.reads_by()]
        return any(b"\\" in data or not data.isascii() for data in changed)

    def prepare_anew(self, turn: Turn) -> list[Answer]:
        """What the direct server says then, if nothing else was said and the transaction is not lost."""
        name = turn.messages[0].statement
        is_alone = all(one.tag in "BDES" and one.statement in (name, None) for one in turn.messages)
        if not is_alone or name not in self.parsed or self.clients[0].state != "I":
            raise Enough
        self.say(self.clients[0], Turn((close("S", name), self.parsed[name], SYNC)))
        return self.say(self.clients[0], turn)

    def say(self, client: Client, turn: Turn) -> list[Answer]:
        try:
            return client.say(turn)
        except Lost as lost:
            return [("lost", str(lost))]

    def change(self, sql: str) -> None:
        for side in self.sides:
            with contextlib.suppress(psycopg.Error):
                side.work.execute(sql)

    def compare_settings(self) -> None:
        told = [set(client.told.items()) for client in self.clients]
        if told[0] != told[1]:
            raise Difference(f"the client was told other settings: {sorted(told[0] ^ told[1])}")

    def receive(self, visit: Visit) -> None:
        """A visitor takes the server, a stranger has it ended: what it was logged in with differs."""
        options = f"{self.start} -c work_mem=5MB" if visit.is_stranger else self.start
        for _ in range(3):
            visitor = Client(self.sides[1].conninfo(options), {})
            visitor.say(turn(simple(visit.sql)) + turn(simple("ROLLBACK")))
            process = process_of(visitor)
            visitor.close()
            # On a busy machine the proxy makes another server rather than wait for the client's.
            if not self.sides[1].work.execute(END_SPARE, {"process": process}).fetchall():
                return


def fails(sides: tuple[Side, Side], start: str, steps: list[Step]) -> str | None:
    """What differs."""
    try:
        Conversation(sides, start).hold(steps)
    except (Difference, Lost) as error:
        return str(error)
    return None


def smallest(steps: list[Step], still_fails: Callable[[list[Step]], bool]) -> list[Step]:
    """Leaves out what is not needed for it to fail."""
    size = len(steps) // 2
    while size > 0:
        at = 0
        while at < len(steps):
            fewer = steps[:at] + steps[at + size :]
            if still_fails(fewer):
                steps = fewer
            else:
                at += size
        size //= 2
    for at, step in enumerate(steps):
        quieter = [*steps[:at], Step(step.turn), *steps[at + 1 :]]
        if step.visit and still_fails(quieter):
            steps = quieter
    return steps


def shown(sides: tuple[Side, Side], start: str, steps: list[Step], difference: str) -> str:
    """The smallest conversation that differs, and how; as far as it is found in time."""
    until = time.monotonic() + SHRINK_S
    steps = smallest(steps, lambda fewer: time.monotonic() < until and fails(sides, start, fewer) is not None)
    said = "\n".join(f"  {step}" for step in steps)
    return f"{fails(sides, start, steps) or difference}\nlogged in with {start!r}, said:\n{said}"


def run_changes(seeds: list[int], length: int) -> list[str]:
    """Returns what went wrong, one text for each seed that failed."""
    failures = []
    with two_ways() as sides:
        for seed in seeds:
            began = time.monotonic()
            start, steps = life(seed, length)
            difference = fails(sides, start, steps)
            if difference is None:
                print(f"seed {seed}: {len(steps)} turns, {time.monotonic() - began:.1f} s", flush=True)
                seed_passed(seed)
            else:
                failures.append(f"seed {seed}: {shown(sides, start, steps, difference)}")
                print(failures[-1], flush=True)
    return failures
