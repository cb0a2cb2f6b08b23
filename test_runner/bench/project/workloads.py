"""The suites: what each loads, and the cases that run on it."""

from __future__ import annotations

import hashlib
import re
import subprocess
from argparse import Namespace
from collections.abc import Callable, Container
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import psycopg
from psycopg.conninfo import conninfo_to_dict

from harness.cluster import ROOT, pg_bin


@dataclass
class Outcome:
    # Must be equal on both systems.
    result: object
    # Times are compared per operation.
    operations: int = 1


# Takes a connection string, and the state in which the system is.
Case = Callable[[str, str], Outcome]


@dataclass
class Suite:
    # Takes a connection string.
    load: Callable[[str], object]
    cases: dict[str, Case]
    # The cases that leave the data files unchanged.
    read_only: Container[str] = ()


def execute(statements: str, url: str, _state: str = "") -> Outcome:
    """The result has the row count and the sorted rows of each statement."""
    with psycopg.connect(url, autocommit=True) as connection:
        cursor, results = connection.execute(statements), []
        while True:
            results.append((cursor.rowcount, sorted(map(repr, cursor)) if cursor.description else []))
            if not cursor.nextset():
                return Outcome(results)


TPCH_KEYS = {
    "region": "r_regionkey",
    "nation": "n_nationkey",
    "part": "p_partkey",
    "supplier": "s_suppkey",
    "partsupp": "ps_partkey, ps_suppkey",
    "customer": "c_custkey",
    "orders": "o_orderkey",
    "lineitem": "l_orderkey, l_linenumber",
}
TPCH_QUERIES = [f"q{number}" for number in range(1, 23)]


def tpch(names: list[str], options: Namespace, scratch: Path) -> Suite:
    python = subprocess.check_output([ROOT / "test_runner/venv", "path", "tpch"], text=True).strip()
    subprocess.run([python, Path(__file__).with_name("tpch_files.py"), scratch, str(options.scale)], check=True)

    def load(url: str) -> None:
        with psycopg.connect(url, autocommit=True) as connection:
            for table, key in TPCH_KEYS.items():
                connection.execute((scratch / f"{table}.sql").read_text())
                copying = connection.cursor().copy(f"COPY {table} FROM STDIN (FORMAT csv)")
                with copying as copy, (scratch / f"{table}.csv").open("rb") as file:
                    while data := file.read(1 << 20):
                        copy.write(data)
                connection.execute(f"ALTER TABLE {table} ADD PRIMARY KEY ({key})")
            connection.execute("CREATE INDEX ON lineitem (l_partkey, l_suppkey); CREATE INDEX ON orders (o_custkey)")

    return Suite(load, {name: partial(execute, (scratch / f"{name}.sql").read_text()) for name in names}, names)


# {n} is 1,000 at scale 1. pick(i, limit) is a repeatable random number from 1 to limit.
PICK = "CREATE FUNCTION pick(i int, n int) RETURNS int IMMUTABLE RETURN 1 + (hashint4(i) & 2147483647) % n;"
TABLES = {
    "documents": """
        CREATE TABLE documents (id int PRIMARY KEY, body text STORAGE EXTERNAL);
        INSERT INTO documents SELECT i, (SELECT string_agg(md5(i || '.' || j), '') FROM generate_series(1, 245) j)
        FROM generate_series(1, 40 * {n}) i;""",
    "items": """
        CREATE TABLE items AS SELECT i AS id, pick(i, 1000 * {n}) AS link, md5(i::text)::uuid AS token,
            md5(i || 'n') AS name, repeat(md5(i || 'p'), 3) AS payload FROM generate_series(1, 1000 * {n}) i;
        ALTER TABLE items ADD PRIMARY KEY (id);
        CREATE INDEX ON items (link); CREATE INDEX ON items (token); CREATE INDEX ON items (name);
        CREATE TABLE notes AS SELECT pick(-i, 1000 * {n}) AS item, md5(i::text) FROM generate_series(1, 1000 * {n}) i;
        CREATE INDEX ON notes (item);
        ALTER TABLE notes ADD FOREIGN KEY (item) REFERENCES items ON DELETE CASCADE;
        CREATE FUNCTION visit(steps int) RETURNS bigint LANGUAGE plpgsql AS $$
        DECLARE total bigint := 0;
        BEGIN
            FOR i IN 1..steps LOOP total := total + (SELECT link FROM items WHERE id = pick(i, 1000 * {n})); END LOOP;
            RETURN total;
        END $$;""",
    "places": """
        CREATE TABLE places AS SELECT i AS id, point(pick(i, 1000000), pick(-i, 1000000)) AS location,
            ARRAY(SELECT pick(8 * i + j, 200 * {n}) FROM generate_series(0, 7) j) AS tags
        FROM generate_series(1, 400 * {n}) i;
        CREATE INDEX ON places USING gist (location); CREATE INDEX ON places USING gin (tags);""",
    "embeddings": """
        CREATE EXTENSION IF NOT EXISTS vector;
        CREATE FUNCTION embed(i int) RETURNS vector IMMUTABLE
        RETURN ARRAY(SELECT pick(64 * i + j, 1000) FROM generate_series(0, 63) j)::vector;
        CREATE TABLE embeddings AS SELECT embed(i)::vector(64) AS value FROM generate_series(1, 50 * {n}) i;
        CREATE INDEX ON embeddings USING hnsw (value vector_l2_ops);""",
}
# Name: the entry of TABLES, and the statement. Each is rolled back, so that it can be repeated.
PATHS = {
    "toast-scan": ("documents", "SELECT sum(hashtext(body)) FROM documents"),
    "toast-lookups": (
        "documents",
        """SELECT sum((SELECT hashtext(body) FROM documents WHERE id = pick(i, 40 * {n})))
           FROM generate_series(1, {n}) i""",
    ),
    "toast-list": (
        "documents",
        """SELECT sum(hashtext(body)) FROM documents
           WHERE id = ANY (ARRAY(SELECT pick(i, 40 * {n}) FROM generate_series(1, {n}) i))""",
    ),
    "one-lookup": ("items", "SELECT * FROM items WHERE id = 500 * {n}"),
    "index-insertions": (
        "items",
        """INSERT INTO items SELECT -i, pick(-i, 1000 * {n}), md5(i || 't')::uuid, md5(i || 'm')
           FROM generate_series(1, 5 * {n}) i""",
    ),
    "foreign-keys": ("items", "INSERT INTO notes SELECT pick(i, 1000 * {n}) FROM generate_series(1, 5 * {n}) i"),
    "cascade": ("items", "DELETE FROM items WHERE id <= 5 * {n}; SELECT count(*) FROM notes WHERE item <= 6 * {n}"),
    "plpgsql-loop": ("items", "SELECT visit(10 * {n})"),
    "recursion": (
        "items",
        """WITH RECURSIVE walk (step, item) AS (VALUES (1, 1) UNION ALL
               SELECT step + 1, (SELECT pick(link + step, 1000 * {n}) FROM items WHERE id = item)
               FROM walk WHERE step < 10 * {n})
           SELECT sum(item) FROM walk""",
    ),
    "gin": (
        "places",
        """SELECT sum((SELECT sum(id) FROM places WHERE tags @> ARRAY[pick(-i, 200 * {n})]))
           FROM generate_series(1, {n}) i""",
    ),
    "gist": (
        "places",
        """SELECT sum((SELECT id FROM places ORDER BY location <-> point(pick(i, 999983), pick(-i, 999979)) LIMIT 1))
           FROM generate_series(1, 2 * {n}) i""",
    ),
    # The graph is random and the search approximate, so only the number of neighbors is comparable.
    "hnsw": (
        "embeddings",
        """SELECT count(*) FROM (SELECT embed(-i) AS wanted FROM generate_series(1, {n} / 5) i OFFSET 0) searches,
           LATERAL (SELECT FROM embeddings ORDER BY value <-> wanted LIMIT 10) nearest""",
    ),
}
DUMPED_TABLES = ("documents", "items")


def dump(url: str, _state: str) -> Outcome:
    command = [pg_bin("pg_dump"), "--data-only", *(f"--table={table}" for table in DUMPED_TABLES), url]
    digest = hashlib.sha1()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        for line in process.stdout or ():
            if line[:1].isdigit():
                digest.update(line)
    assert process.returncode == 0, "pg_dump has failed"
    return Outcome(digest.hexdigest())


def paths(names: list[str], options: Namespace, _scratch: Path) -> Suite:
    n = max(round(1000 * options.scale), 5)
    tables: set[str] = set()
    cases: dict[str, Case] = {}
    for name in names:
        if name == "pg_dump":
            tables.update(DUMPED_TABLES)
            cases[name] = dump
        else:
            table, statement = PATHS[name]
            tables.add(table)
            cases[name] = partial(execute, f"BEGIN; {statement.format(n=n)}; ROLLBACK")
    load = partial(execute, PICK + "".join(TABLES[table].format(n=n) for table in sorted(tables)))
    writing = {name for name, (_, statement) in PATHS.items() if statement.startswith(("INSERT", "DELETE"))}
    return Suite(load, cases, cases.keys() - writing)


def sysbench(names: list[str], options: Namespace, _scratch: Path) -> Suite:
    (script,) = names

    def run(url: str, *arguments: str) -> str:
        server = {name: str(value) for name, value in conninfo_to_dict(url).items()}
        command = ["sysbench", script, "--db-driver=pgsql", f"--pgsql-db={server['dbname']}"]
        command += [f"--pgsql-{name}={server.get(name, '')}" for name in ("host", "port", "user", "password")]
        command += ["--tables=4", f"--table-size={round(1_000_000 * options.scale)}", "--rand-type=uniform"]
        done = subprocess.run([*command, *arguments], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr
        return done.stdout

    def transactions(url: str, state: str) -> Outcome:
        seconds = options.seconds / {"branch": 1, "warm": 3}.get(state, 6)
        output = run(url, "--threads=8", f"--time={max(round(seconds), 1)}", "run")
        return Outcome(None, int(re.findall(r"transactions:\s+(\d+)", output)[0]))

    return Suite(lambda url: run(url, "prepare"), {script: transactions})


SUITES = {
    "tpch": (tpch, TPCH_QUERIES),
    "paths": (paths, [*PATHS, "pg_dump"]),
    "sysbench": (sysbench, ["oltp_read_write"]),
}
