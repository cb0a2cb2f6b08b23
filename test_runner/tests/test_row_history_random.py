"""Diff, undo and merge on random interleaved transactions.

The oracle is a `COPY` of every table after each commit, and a three-way merge of those copies.
"""

from __future__ import annotations

import itertools
import os
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import psycopg
import pytest
from psycopg.pq import TransactionStatus

from harness.cluster import Cluster
from harness.journal import seed_passed
from harness.row_history import Project, current_xid, position

SCHEMA = """
CREATE TABLE parent (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, u int UNIQUE, n int, big text, j json,
  twice int GENERATED ALWAYS AS (n * 2) STORED, touched int DEFAULT 0);
ALTER TABLE parent ALTER big SET STORAGE EXTERNAL;
CREATE TABLE child (id int PRIMARY KEY, p int REFERENCES parent ON DELETE CASCADE, n int, pad char(300) DEFAULT 'x');
CREATE TABLE bag (id int, n int, pad char(300) DEFAULT 'x');
CREATE TABLE parts (id int PRIMARY KEY, n int, "t.c ""p" char(300) DEFAULT 'x') PARTITION BY HASH (id);
CREATE TABLE part0 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
CREATE TABLE "Part 1" PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN NEW.touched := NEW.touched + 1; INSERT INTO public.bag VALUES (NEW.id, -1); RETURN NEW; END';
CREATE TRIGGER touch BEFORE UPDATE ON parent FOR EACH ROW EXECUTE FUNCTION touch();
INSERT INTO parent (u, n, big) SELECT i, i, repeat('y', i % 9 * 300) FROM generate_series(1, 150) i;
INSERT INTO child SELECT i, 1 + i % 150, i FROM generate_series(1, 300) i;
INSERT INTO bag SELECT i % 150, 0 FROM generate_series(1, 300) i;
INSERT INTO parts SELECT i, i FROM generate_series(1, 300) i"""
# Each temporary compute copies the WAL of its first segment, so the run is faster near the start of one.
FILL_SEGMENT = """SELECT pg_logical_emit_message(
  true, 'test', repeat('x', (16777216 - (pg_current_wal_insert_lsn() - '0/0') % 16777216)::int))"""
TABLES = ["parent", "child", "bag", "part0", '"Part 1"']
WRITTEN = ["parent", "child", "bag", "parts"]

Row = tuple[str | None, ...]
Tables = dict[str, list[dict[str, str | None]]]
Bags = dict[str, Counter[Row]]


@dataclass
class Moment:
    branch: str
    lsn: str
    tables: Tables
    xid: int = 0


def copy(connection: psycopg.Connection) -> Tables:
    tables = {}
    for table in TABLES:
        with connection.cursor().copy(f"COPY {table} TO STDOUT (HEADER)") as stream:
            names, *lines = (line.split("\t") for line in b"".join(stream).decode().splitlines())
        tables[table] = [
            {name: None if value == "\\N" else value for name, value in zip(names, line, strict=True)} for line in lines
        ]
    return tables


def bag(table: list[dict[str, str | None]], columns: list[str]) -> Counter[Row]:
    return Counter(tuple(row[column] for column in columns) for row in table)


def bags(tables: Tables) -> Bags:
    return {name: bag(table, list(table[0])) for name, table in tables.items()}


def keys(table: Counter[Row]) -> set[str | None]:
    return {row[0] for row in table}


def may_hide_increment(old: Row | None, new: Row | None, present: Row | None, is_merge: bool) -> bool:
    """Whether both sides have given a column outside the key the same new value."""
    if not new or not present or not (old or is_merge):
        return False
    positions = range(1, len(new))
    return any(new[at] is not None and new[at] == present[at] and (not old or old[at] != new[at]) for at in positions)


def three_way(old: Bags, new: Bags, present: Bags, is_merge: bool) -> Bags | None:
    """The result of applying the change from `old` to `new`, or None for a conflict."""
    if old["bag"] - new["bag"] - present["bag"]:
        return None
    result = {"bag": present["bag"] - (old["bag"] - new["bag"]) + (new["bag"] - old["bag"])}
    for table in set(TABLES) - {"bag"}:
        # A missing row may have another key.
        if keys(old[table]) - keys(new[table]) - keys(present[table]):
            return None
        sides: list[dict[Any, Any]] = [{row[0]: row for row in side[table]} for side in (old, new, present)]
        for key in sides[0].keys() | sides[1].keys():
            three = [side.get(key) for side in sides]
            cells: list[Any] = list(zip(*filter(None, three), strict=True)) if all(three) else [three]
            if any(was != wanted and now not in (was, wanted) for was, wanted, now in cells):
                return None
            if may_hide_increment(three[0], three[1], three[2], is_merge):
                return None
            merged = tuple(now if was == wanted else wanted for was, wanted, now in cells)
            sides[2][key] = merged if all(three) else merged[0]
        result[table] = Counter(row for row in sides[2].values() if row)
    parents = result["parent"]
    is_unique = len({row[1] for row in parents}) == len(parents)
    return result if is_unique and {row[1] for row in result["child"]} <= {row[0] for row in parents} else None


class Run:
    def __init__(self, project: Project, seed: int, seen: Counter[str]):
        print(f"SEED={seed}", flush=True)
        self.project, self.rng, self.seen, self.top = project, random.Random(seed), seen, f"r{seed}"
        self.branches = [self.top]
        with project.branch(self.top) as connection:
            connection.execute(SCHEMA)

    def create_branch(self, suffix: str, *options: str) -> str:
        self.branches.append(self.top + suffix)
        self.project.branch(self.branches[-1], "--from", self.top, *options).close()
        return self.branches[-1]

    def close(self) -> None:
        for name in reversed(self.branches):
            self.project.ogel("branch", "delete", name, "--yes", "--for-good")

    def statement(self) -> str:
        rng = self.rng
        i, n, table = rng.randrange(1, rng.choice([25, 320])), rng.randrange(1000), rng.choice(WRITTEN)
        p = 1 + i % 150
        return rng.choice(
            [
                f"UPDATE {table} SET n = {n} WHERE id = {i}",
                f"UPDATE {table} SET n = {n} WHERE id BETWEEN {i} AND {i + 3}",
                f"UPDATE {table} SET n = n WHERE id = {i}",
                f"DELETE FROM {table} WHERE id = {i}",
                f"UPDATE parent SET big = repeat('{n}', {n * 3}), j = '{{\"a\":  {n}}}' WHERE id = {p}",
                f"UPDATE parent SET u = -u WHERE id = {p}",
                f"INSERT INTO parent (u, n) VALUES ({1000 + n}, {n})",
                f"INSERT INTO bag VALUES ({i}, 0), ({i}, 0)",
                f"INSERT INTO child VALUES ({i + 100}, {p}, {n}) ON CONFLICT (id) DO UPDATE SET n = {n}, p = {p}",
                f"UPDATE parts SET id = id + 1000 WHERE id = {i}",
                f"SELECT FROM {table} WHERE id < {i % 20} FOR KEY SHARE",
                "SAVEPOINT s",
                "SAVEPOINT s",
                "ROLLBACK TO s",
            ]
        )

    def maintenance(self, with_ddl: bool) -> str:
        table, n = self.rng.choice(WRITTEN), self.rng.randrange(99)
        ddl = [
            f"ALTER TABLE {table} ADD extra int DEFAULT {n}",
            f"ALTER TABLE {table} DROP extra, ADD extra int DEFAULT {n}",
            f"ALTER TABLE child ALTER n TYPE bigint USING n + {n % 2}",
            "TRUNCATE bag; INSERT INTO bag SELECT i % 150, 0 FROM generate_series(1, 300) i",
        ]
        return self.rng.choice([f"VACUUM {table}", f"VACUUM FREEZE {table}", f"VACUUM FULL {table}", *ddl * with_ddl])

    def work(self, branch: str, steps: int, with_ddl: bool = False) -> list[Moment]:
        """Runs interleaved transactions, and returns the state after each commit."""
        watcher, *sessions = (self.project.connect(branch) for _ in range(5))
        for connection in (watcher, *sessions):
            connection.execute("SET lock_timeout = '5ms'")
        prepared = watcher.execute("SELECT gid, transaction::text::int FROM pg_prepared_xacts").fetchall()
        moments = []

        def note(xid: int = 0) -> None:
            moments.append(Moment(branch, position(watcher), copy(watcher), xid))

        def attempt(connection: psycopg.Connection, sql: str) -> bool:
            try:
                connection.execute(sql)
            except psycopg.Error:
                connection.execute("ROLLBACK")
                return False
            return True

        def commit_prepared() -> None:
            gid, xid = prepared.pop(0)
            watcher.execute(f"COMMIT PREPARED '{gid}'")
            note(xid)

        note()
        for step in range(steps):
            session, dice = self.rng.choice(sessions), self.rng.random()
            if dice < 0.08:
                if attempt(watcher, sql := self.maintenance(with_ddl)) and "VACUUM" not in sql:
                    note()
            elif dice < 0.11 and prepared:
                commit_prepared()
            elif session.info.transaction_status == TransactionStatus.IDLE:
                session.execute("BEGIN; SAVEPOINT s" if dice < 0.6 else "BEGIN")
            elif dice >= 0.28:
                attempt(session, self.statement())
            elif dice < 0.135 and len(prepared) < 3:
                prepared.append((f"{branch}{step}", current_xid(session)))
                session.execute(f"PREPARE TRANSACTION '{branch}{step}'")
            elif dice < 0.15:
                session.execute("ROLLBACK")
            else:
                # The message makes the commit synchronous, so that `position` follows it.
                session.execute("SELECT pg_logical_emit_message(true, 'test', '')")
                xid = current_xid(session)
                session.execute("COMMIT")
                note(xid)
        for session in sessions:
            session.execute("ROLLBACK")
        while prepared:
            commit_prepared()
        for connection in (watcher, *sessions):
            connection.close()
        return moments

    def check_diff(self, one: Moment, other: Moment) -> None:
        found = self.project.changed_rows((one.branch, one.lsn), (other.branch, other.lsn))
        for table in TABLES:
            columns = [name for name in other.tables[table][0] if name in one.tables[table][0]]
            old, new = bag(one.tables[table], columns), bag(other.tables[table], columns)
            sides = [Counter(tuple(pair[side]) for pair in found.get(table, []) if pair[side]) for side in (0, 1)]
            assert sides == [old - new, new - old], f"{table}: {one.branch}@{one.lsn} to {other.branch}@{other.lsn}"
        self.seen["diffs" if one.branch == other.branch else "diffs across branches"] += 1

    def diffs(self, count: int) -> None:
        moments = self.work(self.top, 500, with_ddl=True)
        histories, fork = [moments], self.rng.choice(moments).lsn
        histories += [self.work(self.create_branch(suffix, "--at", fork), 150, with_ddl=True) for suffix in "ab"]
        chosen = []
        for history in histories:
            start = self.rng.randrange(max(1, len(history) - 3))
            chosen += [*history[start : start + 3], self.rng.choice(history)]
        for pair in self.rng.sample(list(itertools.combinations(chosen, 2)), count):
            self.check_diff(*self.rng.sample(pair, 2))

    def check_apply(self, kind: str, old: Tables, new: Tables, apply: Callable[[], dict[str, Any]]) -> bool:
        """Returns whether the change remains applied."""
        with self.project.connect(self.top) as connection:
            present = bags(copy(connection))
            expected = three_way(bags(old), bags(new), present, kind == "merges")
            report = apply()
            assert (report["outcome"] == "conflicts") == (expected is None), report
            assert bags(copy(connection)) == (expected or present), report
            self.seen[kind if expected else f"{kind} with conflicts"] += 1
            if report["outcome"] != "applied" or self.rng.random() > 0.4:
                return expected is not None
            assert self.project.undo(report["xid"], self.top)["outcome"] == "applied"
            assert bags(copy(connection)) == present, f"the undo of transaction {report['xid']} differs"
            self.seen[f"{kind} reversed"] += 1
            return False

    def undos(self, count: int) -> None:
        moments = self.work(self.top, 200 + 20 * count)
        changes = [(before, after) for before, after in itertools.pairwise(moments) if before.tables != after.tables]
        for before, after in self.rng.sample(changes[-2 * count :], min(count, len(changes))):
            self.check_apply("undos", after.tables, before.tables, partial(self.project.undo, after.xid, self.top))

    def merges(self, count: int) -> None:
        for number in range(count):
            # A conflict usually persists, so some merges start from a new branch.
            if number % 4 == 0:
                branch = self.create_branch(f"m{number}")
                base = self.work(branch, 0)[0].tables
            tip = self.work(branch, 50)[-1].tables
            self.work(self.top, self.rng.choice([15, 100]))
            if self.check_apply("merges", base, tip, partial(self.project.merge, branch)):
                base = tip


def run_seeds(cluster: Cluster, seeds: range, diffs: int, undos: int, merges: int) -> None:
    project, seen = Project(cluster.up(), "random"), Counter[str]()
    with project.connect() as connection:
        connection.execute(FILL_SEGMENT)
    for seed in seeds:
        run = Run(project, seed, seen)
        run.undos(undos)
        run.merges(merges)
        run.diffs(diffs)
        run.close()
        print(dict(seen), flush=True)
        seed_passed(seed)


def first_seed() -> int:
    return int(os.environ.get("SEED") or os.environ.get("FIRST") or random.randrange(1 << 30))


def test_a_few_random_operations_match_the_oracle(make_cluster: Callable[..., Cluster]) -> None:
    seed = int(os.environ.get("SEED") or 1)
    run_seeds(make_cluster(), range(seed, seed + 1), diffs=2, undos=1, merges=1)


@pytest.mark.heavy
@pytest.mark.seeded
@pytest.mark.timeout(6 * 3600)
def test_many_random_operations_match_the_oracle(make_cluster: Callable[..., Cluster]) -> None:
    """Each seed runs 40 diffs, 8 undos and 4 merges."""
    seed = first_seed()
    run_seeds(make_cluster(), range(seed, seed + int(os.environ.get("N") or 25)), diffs=40, undos=8, merges=4)
