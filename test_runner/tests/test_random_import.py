"""Live imports of random schemas, with migrations and writers (`make test-random-import`).

The source, on stock PostgreSQL, is the oracle. After the cutover, both sides have the same dump and the same roles.
Otherwise the cutover must refuse, and leave the source as it was. It may refuse only a changed schema.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import psycopg
import pytest

from harness.cluster import Cluster
from harness.imports import Source, Writer, differences, run_import, sql
from harness.journal import chosen_seeds, seed_passed
from harness.random_schema import PASSWORD, Schema

SEEDS = [pytest.param(seed, marks=[pytest.mark.heavy, pytest.mark.seeded]) for seed in chosen_seeds(3)]
ROLES = """
    SELECT rolname, rolcanlogin, rolcreatedb, rolconnlimit, rolconfig,
        ARRAY(SELECT roleid::regrole::text FROM pg_auth_members WHERE member = r.oid ORDER BY 1)
    FROM pg_roles r WHERE rolname ~ '^r_' ORDER BY 1"""
DATABASE = """
    SELECT datconnlimit, ARRAY(SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setdatabase = d.oid ORDER BY 1)
    FROM pg_database d WHERE datname = current_database()"""


@pytest.fixture(scope="module")
def ogel(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


@pytest.fixture(scope="module")
def outcomes() -> Iterator[Counter[str]]:
    counted: Counter[str] = Counter()
    yield counted
    print(f"\n{counted['completed']} cutovers completed, and {counted['refused']} were refused")


@pytest.fixture
def source() -> Iterator[Source]:
    server = Source(deadlock_timeout="100ms")
    try:
        server.sql("CREATE DATABASE shop", "postgres")
        yield server
    finally:
        server.remove()


def migrate(source: Source, statement: str) -> None:
    """Repeats a migration that has deadlocked with a writer."""
    print(f"{statement};")
    while True:
        try:
            source.sql(statement)
            return
        except psycopg.errors.DeadlockDetected:
            continue


def restored(source: Source) -> str:
    """A copy of the source by pg_dump and pg_restore. PostgreSQL prints some expressions differently afterward."""
    file, copy = str(source.dir / "dump"), source.conninfo("copy")
    source.sql("CREATE DATABASE copy", "postgres")
    source.program("pg_dump", "--format=custom", "--file", file, "--dbname", source.conninfo("shop"))
    restore = partial(source.program, "pg_restore", "--exit-on-error", "--dbname", copy, file)
    restore("--section=pre-data")
    # pg_restore has an empty search_path, on which this function fails.
    sql(copy, "ALTER FUNCTION is_valid SET search_path = public")
    restore("--section=data", "--section=post-data")
    sql(copy, "ALTER FUNCTION is_valid RESET search_path")
    return copy


@pytest.mark.parametrize("seed", [pytest.param(1, id="fixed"), *SEEDS])
def test_the_target_equals_the_source_or_the_cutover_refuses(
    ogel: Cluster, source: Source, outcomes: Counter[str], seed: int
) -> None:
    print(f"SEED={seed}")
    dice, project = random.Random(seed), f"seed-{seed}"
    schema = Schema(dice)
    for statement in schema.creation():
        migrate(source, statement)
    migrations = [schema.migration() for _ in range(dice.randint(0, 3))]
    app, publications = source.url(user="r_app", password=PASSWORD), source.traces()
    with ExitStack() as stack:
        stack.callback(ogel.run, "project", "delete", project, "--yes", "--for-good")
        stack.callback(ogel.run, "import", "abort", "-p", project, "--force")
        writers = [
            stack.enter_context(Writer(app, partial(schema.write, random.Random(dice.random())), dice.random() < 0.3))
            for _ in range(2)
        ]
        status, result = run_import(ogel, source.url(), "-p", project)
        assert (status, result["progress"]["state"]) == (0, "ready"), result
        for migration in migrations:
            migrate(source, migration.sql)
        settings = source.sql(DATABASE)
        status, result = run_import(ogel, "cutover", "-p", project, "--yes")
        progress = result["progress"]
        if progress["state"] == "completed":
            for writer in writers:
                writer.wait_for_failure()
            source.allow_connections()
            target = result["connection_string"]
            assert differences(restored(source), target) == []
            assert (sql(target, ROLES), sql(target, DATABASE)) == (source.sql(ROLES), settings)
            assert (status, source.traces()) == (0, publications), progress
            outcomes["completed"] += 1
        else:
            assert (status, progress["state"]) == (1, "ready"), progress
            assert any(migration.changes_schema for migration in migrations), progress["error"]
            for writer in writers:
                writer.wait_for_commit()
            assert source.sql(DATABASE) == settings
            assert (run_import(ogel, "abort", "-p", project)[0], source.traces()) == (0, publications)
            outcomes["refused"] += 1
    seed_passed(seed)
