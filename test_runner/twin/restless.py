"""Lives in which our pages leave memory at any moment, also within a statement (`make restless`).

Beside the statements of the schedule, on our server only: a session evicts buffers all the time, another one vacuums and makes and drops tables. Before some
statements the same one is begun and cancelled, or runs out of time, and is rolled back. None of that may change an answer. At a moment that the seed chooses
and at the end, a branch is made: it holds what is committed, its relations are sound, VACUUM and REINDEX get through, its sequences give out no value again.
"""

from __future__ import annotations

import re
import threading
from pathlib import Path
from random import Random

import psycopg
from psycopg.pq import TransactionStatus

from twin.pair import Difference
from twin.schedule import Counts, Life
from twin.sequences import check_gap, positions
from twin.servers import Ours, Stock
from twin.session import Outcome, Session, Statement
from twin.tables import fold
from twin.verdict import SOUND

# Their effects are undone with the transaction, and they draw from no sequence.
REPEATABLE = re.compile(r"(INSERT|UPDATE|DELETE|MERGE|WITH|TRUNCATE|REINDEX|CLUSTER|ALTER TABLE|CREATE (UNIQUE )?INDEX|DROP|SELECT)\b(?!.*(nextval|setval|advisory|BEGIN|CONCURRENTLY))",
                        re.DOTALL)
NEEDS_INDEXES = re.compile(r"REINDEX|CLUSTER|DROP INDEX")
VACUUM = re.compile(r"(VACUUM|ANALYZE)\b")
EVICT = "SELECT count(pg_buffercache_evict(b)) FROM generate_series(1, (SELECT setting::int FROM pg_settings WHERE name = 'shared_buffers')) b WHERE random() < {}"


class Beside(threading.Thread):
    """A session of our server alone that works until it is told to stop; the server may go away meanwhile."""

    def __init__(self, conninfo: str, seed: int):
        super().__init__(daemon=True)
        self.conninfo = conninfo
        self.random = Random(seed)
        self.over = threading.Event()
        self.rounds = 0
        self.error: Exception | None = None

    def run(self) -> None:
        while not self.over.is_set():
            try:
                with psycopg.connect(self.conninfo, autocommit=True) as connection:
                    while not self.over.is_set():
                        self.work(connection)
                        self.rounds += 1
                        self.over.wait(self.random.choice((0, 0.001, 0.01, 0.05)))
            except psycopg.OperationalError:
                self.over.wait(0.05)  # killed by the schedule
            except psycopg.Error as error:
                self.error = error
                return

    def work(self, connection: psycopg.Connection) -> None:
        raise NotImplementedError

    def finish(self) -> None:
        self.over.set()
        self.join(60)


class Evictor(Beside):
    """Pages leave memory, dirty ones are written first."""

    def work(self, connection: psycopg.Connection) -> None:
        connection.execute(EVICT.format(self.random.choice((0.02, 0.2, 1))))


class Janitor(Beside):
    """Vacuums what the schedule works on, without ever being waited for, and makes relations whose files and numbers come and go."""

    def work(self, connection: psycopg.Connection) -> None:
        connection.execute("SET statement_timeout = '300ms'")
        tables = connection.execute("SELECT quote_ident(relname) FROM pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace AND relpersistence <> 't'").fetchall()
        for (table,) in self.random.sample(tables, min(len(tables), 2)):
            try:
                connection.execute(f"VACUUM (SKIP_LOCKED, INDEX_CLEANUP ON, TRUNCATE {self.random.choice(('ON', 'OFF'))}) {table}")
            except (psycopg.errors.QueryCanceled, psycopg.errors.UndefinedTable):
                pass
        try:
            connection.execute("CREATE SCHEMA IF NOT EXISTS beside; DROP TABLE IF EXISTS beside.t; "
                               "CREATE TABLE beside.t (i int PRIMARY KEY, t text); INSERT INTO beside.t SELECT g, repeat('x', 900) FROM generate_series(1, 60) g")
            connection.execute("BEGIN; TRUNCATE beside.t; INSERT INTO beside.t SELECT g, 'y' FROM generate_series(1, 9) g; " + self.random.choice(("COMMIT", "ROLLBACK")))
            left = connection.execute("SELECT count(*), count(DISTINCT t) FROM beside.t").fetchone()
            if left not in ((9, 1), (60, 1)):
                raise psycopg.DataError(f"a table has rows of its former life: {left}")
        except psycopg.errors.QueryCanceled:
            connection.rollback()


class RestlessLife(Life):
    """See the module."""

    def __init__(self, ours: Ours, stock: Stock, seed: int, statements: int, transcript: Path, sabotage: str | None = None):
        super().__init__(ours, stock, seed, statements, transcript, sabotage)
        # Of its own: the schedule is the one that `make twin` has for this seed.
        self.unrest = Random(f"unrest {seed}")
        self.branch_at = self.unrest.randrange(statements // 4, statements)
        self.attempts = 0
        self.beside: list[Beside] = []

    def create(self) -> None:
        super().create()
        ours = self.servers[0]
        with psycopg.connect(ours.conninfo("postgres"), autocommit=True) as connection:
            connection.execute("CREATE EXTENSION IF NOT EXISTS pg_buffercache")
        self.beside = [Evictor(ours.conninfo("postgres"), self.seed), Janitor(ours.conninfo(self.database), self.seed)]
        for one in self.beside:
            one.start()

    def finish_beside(self) -> None:
        for one in self.beside:
            one.finish()
            if one.error:
                raise Difference(f"beside the schedule: {one.error}")

    def live(self) -> Counts:
        try:
            return super().live()
        finally:
            for one in self.beside:
                one.finish()

    def say(self, number: int, statement: Statement) -> Outcome:
        if self.counts.statements == self.branch_at:
            self.look_at_a_branch()
        state, in_transaction = self.states[number], self.runner.pairs[number].ours.connection.transaction_status == TransactionStatus.INTRANS
        if in_transaction and (state.cursors or state.held) and NEEDS_INDEXES.match(statement.sql):
            # It fails when a cursor's plan uses the index: here VACUUM beside the schedule changes what plans are chosen by.
            statement = Statement("SELECT 1")
        if not self.releasing and self.unrest.random() < 0.3:
            self.attempt(self.runner.pairs[number].ours, statement)
        return super().say(number, statement)

    def attempt(self, session: Session, statement: Statement) -> None:
        """The statement is begun on our server and does not end, or is taken back."""
        status = session.connection.transaction_status
        if statement.copy or not (REPEATABLE if status != TransactionStatus.IDLE else re.compile(f"{REPEATABLE.pattern}|{VACUUM.pattern}", re.DOTALL)).match(statement.sql):
            return
        if status == TransactionStatus.IDLE:
            before, after = ("", "") if VACUUM.match(statement.sql) else ("BEGIN", "ROLLBACK")
        elif status == TransactionStatus.INTRANS:
            before, after = "SAVEPOINT attempt", "ROLLBACK TO attempt; RELEASE attempt"
        else:
            return
        milliseconds = int(10 ** self.unrest.uniform(0, 2.3))
        by_time = self.unrest.random() < 0.5
        self.transcript.write(f"/* attempt, {milliseconds} ms */\n")
        if before:
            session.ask(before)
        session.ask(f"SET statement_timeout = {milliseconds if by_time else 2000}")
        session.send(statement)
        if session.poll(2 if by_time else milliseconds / 1000) is None:
            session.connection.get_cancel().cancel()
            if session.poll(60) is None:
                raise Difference(f"a cancelled statement goes on: {statement.sql}")
        self.attempts += 1
        # The time limit, or a cancel that came late, may end these too.
        for statement in filter(None, (after, "SET statement_timeout = 0")):
            while session.ask(statement).sqlstate == "57014":
                pass

    def end(self) -> None:
        self.finish_beside()
        runner = self.runner
        runner.control.ours.ask("DROP SCHEMA IF EXISTS beside CASCADE")
        super().end()
        self.look_at_a_branch()
        for statement in ("VACUUM (FREEZE, INDEX_CLEANUP ON)", f"REINDEX DATABASE {self.database}"):
            if (outcome := runner.control.ours.ask(statement, 300)).sqlstate:
                raise Difference(f"{statement}: {outcome.message}")

    def look_at_a_branch(self) -> None:
        """A branch of this moment, compared with what is committed on stock."""
        self.transcript.write("/* branch */\n")
        ours, name = self.servers[0], f"life{self.seed}-{self.counts.statements}"
        given_out = positions(self.runner.control.ours)
        self.flush()
        ours.cluster.ogel("branch", "create", name)
        try:
            ours.cluster.ogel("compute", "start", name)
            session = Session(ours.conninfo(self.database, name))
            self.compare(session)
            for was, now in zip(given_out, positions(session)):
                check_gap("kill", f"branch {name}", was, now)
            # A branch has its parent's prepared transactions with their locks, for which REINDEX would wait.
            for (gid,) in session.ask("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()").rows:
                session.ask(f"ROLLBACK PREPARED '{gid.decode()}'")
            for statement in (SOUND, "VACUUM (INDEX_CLEANUP ON)", f"REINDEX DATABASE {self.database}"):
                outcome = session.ask(statement, 300)
                damage = [row for row in outcome.rows if row[-1]]
                if outcome.sqlstate or damage:
                    raise Difference(f"on a branch, {statement[:40]}: {outcome.message} {damage[:10]}")
            session.close()
        finally:
            ours.cluster.ogel("branch", "delete", name, "--for-good", "--yes")

    def compare(self, branch: Session) -> None:
        """Every table that nobody has locked. Unlogged ones are empty on a branch."""
        stock = self.runner.observer.stock
        stock.ask("SET lock_timeout = '50ms'")
        for table in self.catalog.tables(0, "rpm"):
            if table.persistence != "p":
                continue
            row = fold(table.columns)
            question = f"SELECT count(*), md5(string_agg(md5({row}), '' ORDER BY md5({row}))) FROM {table.name}"
            expected = stock.ask(question, 300)
            # Locked, or made by a transaction that is open.
            if expected.sqlstate in ("55P03", "42P01", "42703"):
                continue
            found = branch.ask(question, 300)
            if found.rows != expected.rows or found.sqlstate != expected.sqlstate:
                raise Difference(f"{table.name} of a branch: {found.message or found.rows}, stock {expected.message or expected.rows}")
        stock.ask("SET lock_timeout = 0")
