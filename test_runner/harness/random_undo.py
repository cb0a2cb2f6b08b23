"""One random undo or merge, compared with two databases on stock PostgreSQL.

The *source* statements are the accident, or the work on a branch. *Later* statements and migrations follow on the
target. The database `expected` runs the history as it should be after the command, and `unchanged` runs the target's
own. The target must equal the first if the command succeeds, and the second if it refuses.

No statement reads a value, because an undo does not correct transactions that read wrong ones. Each row has a constant
`uid`, by which the statements find it.
"""

from __future__ import annotations

import itertools
import random
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Any

import psycopg

from harness.cluster import pg_bin, row
from harness.row_history import Failed, Project, current_xid

ROLES = "CREATE ROLE web; CREATE ROLE staff; CREATE ROLE app"
TYPES = ["int", "int", "varchar(20)", "text", "numeric(12, 2)", "int[]", "jsonb"]
TABLES = """SELECT oid::regclass::text FROM pg_class
    WHERE relkind IN ('r', 'p') AND NOT relispartition AND relnamespace::regnamespace::text = 'public'"""

Rows = dict[int, dict[str, Any]]


@dataclass
class Table:
    name: str
    #: `serial`, `partitioned` or `keyless`.
    kind: str
    #: The types of the columns that statements assign and migrations change.
    columns: dict[str, str] = field(default_factory=dict)
    parent: Table | None = None
    is_referenced: bool = False


@dataclass
class Database:
    url: str
    connection: psycopg.Connection

    def rows(self, table: str) -> Rows:
        if row(self.connection, "SELECT to_regclass(%s)", table) == (None,):
            return {}
        return dict(self.connection.execute(f"SELECT uid, to_jsonb(t) FROM {table} t").fetchall())

    def state(self) -> dict[str, list[Any]]:
        """The rows of each table, the schema and the privileges, and the published tables."""
        queries = {
            name: f"SELECT to_jsonb(t)::text FROM {name} t ORDER BY uid, 1"
            for (name,) in self.connection.execute(TABLES)
        }
        queries["published"] = "SELECT pubname, schemaname, tablename FROM pg_publication_tables ORDER BY 1, 2, 3"
        command = [pg_bin("pg_dump"), "--schema-only", "--restrict-key=test", "-N", "ogel_history", self.url]
        dump = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
        lines = [line for line in dump if line and not line.startswith("--")]
        privileges = sorted(line for line in lines if "GRANT " in line or "REVOKE " in line)
        found = {name: self.connection.execute(query).fetchall() for name, query in queries.items()}
        return found | {"privileges": privileges, "schema": [line for line in lines if line not in privileges]}


class Scenario:
    """In an *ordinary* scenario, nothing later conflicts with the source, so the command must succeed."""

    def __init__(self, seed: int, project: Project, oracles: tuple[Database, Database], stack: ExitStack) -> None:
        self.rng, self.project, self.stack = random.Random(seed), project, stack
        self.is_undo, self.is_ordinary = self.rng.random() < 0.7, self.rng.random() < 0.6
        self.expected, self.unchanged = oracles
        self.branch = f"s{seed}"
        self.target = self.create_branch(self.branch, "main")
        self.source: Database | None = None
        self.tables: list[Table] = []
        self.numbers = itertools.count(1000)
        self.drops_objects = False
        self.log: list[str] = []
        self.refusal = ""

    def create_branch(self, name: str, parent: str) -> Database:
        connection = self.project.branch(name, "--from", parent)
        self.stack.callback(self.project.ogel, "branch", "delete", name, "--yes", "--for-good")
        return Database(self.project.url(name), self.stack.enter_context(connection))

    def run(self, label: str, sql: str, *databases: Database | None) -> bool:
        """Runs a transaction in all of the databases, or in none if one of them rejects it."""
        try:
            with ExitStack() as transactions:
                for database in filter(None, databases):
                    transactions.enter_context(database.connection.transaction())
                    database.connection.execute(sql)
        except psycopg.DatabaseError as error:
            if error.sqlstate is None or label == "setup":
                raise
            return False
        self.log.append(f"{label}: {sql}")
        return True

    def run_everywhere(self, label: str, sql: str) -> bool:
        return self.run(label, sql, self.expected, self.unchanged, self.target, self.source)

    def value(self, type_name: str) -> str:
        number = next(self.numbers)
        return f"'{{{number}}}'" if type_name.endswith("[]") else f"'{number}'"

    def insert(self, table: Table) -> str:
        uid = next(self.numbers)
        values = {"id": str(uid), "uid": str(uid), "part": str(self.rng.randrange(9))}
        values |= {name: self.value(kind) for name, kind in table.columns.items() if self.rng.random() < 0.9}
        if table.parent and (parents := self.common_rows(table.parent)):
            values["parent"] = str(self.rng.choice(parents))
        sql = f"INSERT INTO {table.name} ({', '.join(values)}) VALUES ({', '.join(values.values())})"
        return sql + self.draw_id(table, uid)

    def draw_id(self, table: Table, value: int) -> str:
        return f"; SELECT setval(pg_get_serial_sequence('{table.name}', 'id'), {value})" * (table.kind == "serial")

    def move(self, table: Table, uid: int) -> str:
        """Changes a row's key or partition."""
        value, column = next(self.numbers), "part" if table.kind == "partitioned" else "id"
        return f"UPDATE {table.name} SET {column} = {value} WHERE uid = {uid}{self.draw_id(table, value)}"

    def common_rows(self, table: Table, is_equal: bool = False) -> list[int]:
        expected, unchanged = self.expected.rows(table.name), self.unchanged.rows(table.name)
        both = sorted(expected.keys() & unchanged.keys())
        return [uid for uid in both if not is_equal or expected[uid] == unchanged[uid]]

    def create_table(self, name: str) -> None:
        rng = self.rng
        table = Table(name, rng.choice(["serial", "serial", "partitioned", "keyless"]))
        table.columns = {f"c{number}": rng.choice(TYPES) for number in range(rng.randint(2, 4))}
        parts = ["id serial PRIMARY KEY" if table.kind == "serial" else "id int", "uid int", "part int"]
        parts += ["hits int DEFAULT 0 CHECK (hits >= 0)", *(" ".join(column) for column in table.columns.items())]
        parts += ["mood mood DEFAULT 'calm'"] * (rng.random() < 0.3)
        parts += {"serial": ["UNIQUE (uid)"], "partitioned": ["PRIMARY KEY (id, part)"], "keyless": []}[table.kind]
        if (parents := [one for one in self.tables if one.kind == "serial"]) and rng.random() < 0.6:
            table.parent = rng.choice(parents)
            table.parent.is_referenced = True
            parts.append(f"parent int REFERENCES {table.parent.name} (uid) ON DELETE CASCADE")
        sql = [
            f"CREATE TABLE {name} ({', '.join(parts)})" + " PARTITION BY HASH (part)" * (table.kind == "partitioned")
        ]
        for number in range(3 * (table.kind == "partitioned")):
            sql.append(
                f"CREATE TABLE {name}_{number} PARTITION OF {name} FOR VALUES WITH (MODULUS 3, REMAINDER {number})"
            )
        optional = [
            f"REVOKE ALL ON {name} FROM web",
            f"GRANT SELECT, UPDATE (hits) ON {name} TO staff WITH GRANT OPTION",
            f"ALTER TABLE {name} OWNER TO app",
            f"CREATE INDEX {name}_index ON {name} (uid) WHERE hits < 5",
            f"CREATE VIEW {name}_view AS SELECT uid, c0 FROM {name}",
            f"CREATE PUBLICATION {name}_publication FOR TABLE {name}",
            f"ALTER TABLE {name} ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON {name} TO web USING (part = 1)",
        ]
        sql += [f"ALTER TABLE {name} REPLICA IDENTITY FULL", *(one for one in optional if rng.random() < 0.35)]
        self.run_everywhere("setup", "; ".join(sql))
        self.run_everywhere("setup", "; ".join(self.insert(table) for _ in range(rng.randint(4, 12))))
        self.tables.append(table)

    def create_schema(self) -> None:
        sql = ["CREATE TYPE mood AS ENUM ('calm')", "CREATE TYPE unused AS ENUM ('a')"]
        sql += ["GRANT CREATE ON SCHEMA public TO app"]
        optional = [
            "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO web",
            "ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT USAGE ON SEQUENCES TO web",
            "CREATE PUBLICATION everything FOR ALL TABLES",
            "CREATE FUNCTION secret() RETURNS int RETURN 1; REVOKE ALL ON FUNCTION secret() FROM PUBLIC",
        ]
        self.run_everywhere("setup", "; ".join(sql + [one for one in optional if self.rng.random() < 0.4]))
        for number in range(self.rng.randint(1, 3)):
            self.create_table(f"t{number}")

    def source_statement(self) -> str:
        rng, table = self.rng, self.rng.choice(self.tables)
        where, column = f"WHERE uid % {rng.randint(1, 3)} = 0", rng.choice(list(table.columns))
        statements = [
            f"DELETE FROM {table.name} {where}",
            f"DELETE FROM {table.name} {where}",
            f"UPDATE {table.name} SET {column} = {self.value(table.columns[column])} {where}",
            f"UPDATE {table.name} SET {column} = NULL {where}",
            self.insert(table),
            "; ".join(["SELECT", *(self.move(table, uid) for uid in self.common_rows(table)[::2])]),
            f"TRUNCATE {table.name} {'RESTART IDENTITY' * self.is_undo} CASCADE",
        ]
        return rng.choices(statements, [2, 2, 3, 1, 2, 4 if self.is_ordinary else 12, 1])[0]

    def drop_statement(self) -> str:
        name = self.rng.choice(self.tables).name
        statements = [
            f"DROP TABLE {name} CASCADE",
            f"DROP VIEW IF EXISTS {name}_view; DROP INDEX IF EXISTS {name}_index; DELETE FROM {name}",
            "DROP SCHEMA public CASCADE",
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public",
        ]
        return self.rng.choices(statements, [4, 1, 1, 1])[0]

    def commit_accident(self) -> int:
        self.drops_objects = self.rng.random() < 0.3
        while True:
            count = self.rng.randint(1, 2)
            sql = (
                self.drop_statement()
                if self.drops_objects
                else "; ".join(self.source_statement() for _ in range(count))
            )
            if self.run("accident", sql, self.unchanged):
                with self.target.connection.transaction():
                    self.target.connection.execute(sql)
                    return current_xid(self.target.connection)

    def later_statement(self, table: Table) -> str:
        rng, expected, unchanged = self.rng, self.expected.rows(table.name), self.unchanged.rows(table.name)
        touched = [uid for uid in sorted(unchanged) if unchanged[uid] != expected.get(uid)]
        untouched = self.common_rows(table, is_equal=True)
        uids = touched if touched and not self.is_ordinary and rng.random() < 0.7 else untouched
        if not uids or rng.random() < 0.2:
            return self.insert(table)
        uid, column = rng.choice(uids), rng.choice(list(table.columns))
        statements = [f"UPDATE {table.name} SET {column} = {self.value(table.columns[column])} WHERE uid = {uid}"]
        if not (self.is_ordinary and table.is_referenced):
            statements.append(f"DELETE FROM {table.name} WHERE uid = {uid}")
        return rng.choice([*statements, self.move(table, uid)])

    def fills_each_partition(self, table: Table) -> bool:
        (filled,) = row(self.unchanged.connection, f"SELECT count(DISTINCT tableoid) FROM {table.name}")
        return bool(filled == (3 if table.kind == "partitioned" else 1))

    def migrate(self, table: Table) -> None:
        rng, new, columns = self.rng, f"c{next(self.numbers)}", table.columns
        old, alter = rng.choice(list(columns)), f"ALTER TABLE {table.name}"
        others = {name: kind for name, kind in columns.items() if name != old}
        add, added = f"{alter} ADD {new} int DEFAULT {next(self.numbers)}", columns | {new: "int"}
        choices = [
            (f"{alter} ADD {new} int; {alter} ALTER {new} SET DEFAULT 7", added),
            (f"{add}; {alter} ALTER {new} SET DEFAULT 7", added),
            (f"{add} NOT NULL; {alter} ALTER {new} DROP DEFAULT", added),
            (add, added),
            ("ALTER DEFAULT PRIVILEGES GRANT INSERT ON TABLES TO staff", columns),
            ("ALTER TYPE unused RENAME VALUE 'a' TO 'b'", columns),
        ]
        if not (self.is_ordinary and self.drops_objects):
            choices.append(
                (f"{alter} RENAME {old} TO {new}; {alter} ADD {old} {columns[old]}", columns | {new: columns[old]})
            )
            choices += [(f"{alter} DROP {old} CASCADE", others)] * bool(others)
        if not self.is_ordinary:
            choices.append((f"{alter} ADD {new} int DEFAULT floor(random())", added))
            choices += [(f"{alter} ALTER {old} TYPE bigint USING {old} * 1000", others | {old: "bigint"})] * (
                columns[old] == "int"
            )
        # A rewrite hides whether a change of type has converted the values, so an undo may refuse the two together.
        if columns[old] == "varchar(20)" and not (self.is_ordinary and any("VACUUM" in line for line in self.log)):
            choices.append((f"{alter} ALTER {old} TYPE text", others | {old: "text"}))
        sql, migrated = rng.choice(choices)
        if self.run_everywhere("migration", sql):
            table.columns = migrated
        # In an empty table, clearing the initial value of a column without a default looks like a conversion.
        hiding = ["TYPE text", *["DROP DEFAULT"] * (self.is_undo and not self.fills_each_partition(table))]
        if rng.random() < 0.3 and not (self.is_ordinary and any(one in line for one in hiding for line in self.log)):
            rewritten = rng.choice([self.target, self.source or self.target])
            rewritten.connection.execute(f"VACUUM FULL {table.name}")
            self.log.append(f"{'target' if rewritten is self.target else 'source'}: VACUUM FULL {table.name}")

    @contextmanager
    def concurrent_writers(self) -> Iterator[None]:
        """Increments counters on the target, and afterward in both oracles."""
        rows = []
        for table in self.tables:
            expected, unchanged = self.expected.rows(table.name), self.unchanged.rows(table.name)
            for uid in self.common_rows(table, is_equal=table.kind == "keyless"):
                if all(expected[uid][key] == unchanged[uid][key] for key in ("id", "part")):
                    rows.append(f"UPDATE {table.name} SET hits = hits + 1 WHERE uid = {uid}")
        stop, committed = threading.Event(), []

        def write(rng: random.Random) -> None:
            with psycopg.connect(self.target.url, autocommit=True) as connection:
                while len(rows) > 1 and not stop.wait(0.05):
                    first, second = sorted(rng.sample(rows, 2))
                    connection.execute(f"BEGIN; {first}; SELECT pg_sleep(0.02); {second}; COMMIT")
                    committed.append(f"{first}; {second}")

        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(write, random.Random(self.rng.random())) for _ in range(self.rng.randrange(3))]
            try:
                yield
            finally:
                stop.set()
        for writer in writers:
            writer.result()
        for database in self.expected, self.unchanged:
            database.connection.execute("; ".join(committed))

    def prepare(self) -> Callable[[], dict[str, Any]]:
        """Runs the history, and returns the command."""
        self.create_schema()
        if self.is_undo:
            xid = self.commit_accident()
        else:
            self.source = self.create_branch(f"{self.branch}-dev", self.branch)
            for _ in range(self.rng.randint(1, 4)):
                if self.rng.random() < 0.4:
                    self.migrate(self.rng.choice(self.tables))
                self.run("source", self.source_statement(), self.expected, self.source)
        remaining = {name for (name,) in self.unchanged.connection.execute(TABLES)}
        self.tables = [table for table in self.tables if table.name in remaining]
        changed = [table for table in self.tables if self.expected.rows(table.name) != self.unchanged.rows(table.name)]
        # Among many conflicts, one that is overlooked would not show.
        for _ in range(self.rng.randint(1, 7 if self.is_ordinary else 3) if self.tables else 0):
            table = self.rng.choice(self.tables + changed * 3)
            if self.rng.random() < 0.35:
                self.migrate(table)
            else:
                self.run("later", self.later_statement(table), self.expected, self.unchanged, self.target)
        if self.is_undo:
            return lambda: self.project.undo(xid, self.branch)
        return lambda: self.project.merge(f"{self.branch}-dev")

    def check(self) -> str:
        """Returns what happened. Raises `AssertionError` for a wrong result, or for a refusal that is not allowed."""
        command = self.prepare()
        with self.concurrent_writers():
            try:
                report = command()
                refusal = report["conflicts"] if report["outcome"] == "conflicts" else None
            except Failed as failure:
                refusal = str(failure)
        expected, unchanged, found = self.expected.state(), self.unchanged.state(), self.target.state()
        wanted = unchanged if refusal else expected
        differences = {
            name: (
                [one for one in wanted.get(name, []) if one not in found.get(name, [])],
                [one for one in found.get(name, []) if one not in wanted.get(name, [])],
            )
            for name in wanted.keys() | found.keys()
            if wanted.get(name) != found.get(name)
        }
        assert not differences, f"missing and surplus: {differences}; refusal: {refusal}"
        assert not (refusal and self.is_ordinary and expected != unchanged), f"refused: {refusal}"
        for name in [] if refusal else [name for (name,) in self.target.connection.execute(TABLES)]:
            query = f"SELECT nextval(pg_get_serial_sequence('{name}', 'id')) <= max(id) FROM {name}"
            assert not row(self.target.connection, query)[0], f"the sequence of {name} returns a used key"
        kind = f"{'ordinary' if self.is_ordinary else 'other'} {'undo' if self.is_undo else 'merge'}"
        self.refusal = str(refusal or "")
        return f"{kind}, {'without changes' if expected == unchanged else 'refused' if refusal else 'applied'}"
