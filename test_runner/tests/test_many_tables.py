"""Tens of thousands of tables, tried with caches that some hundred fill: all can be made, vacuumed, emptied and dropped, and none shows rows that are not its own."""

import random
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable

import pytest

from harness.cluster import ROOT, Cluster, Database, pg_bin, wait_until
from harness.other_sessions import vacuum
from harness.project import MakeProject

# The least there can be: the sizes of some 300 filled tables.
FEW_SIZES = {"ogel.relsize_cache_size": "1024"}
STATS = "SELECT (ogel.file_cache_counts()).used_bytes"


def for_each(db: Database, tables: int, statement: str, sessions: int = 4) -> None:
    """Runs a statement, in which %s is the number of a table, for each of them, 50 in a transaction."""
    def some(first: int) -> None:
        last = min(first + 49, tables)
        db.sql(f"DO $$ BEGIN FOR i IN {first}..{last} LOOP EXECUTE format('{statement}', i); END LOOP; END $$")

    with ThreadPoolExecutor(sessions) as pool:
        list(pool.map(some, range(1, tables + 1, 50)))


def tables_with_other_rows(db: Database, tables: int, right: tuple[int, int | None]) -> list[tuple[int, int, int]]:
    db.sql("""CREATE OR REPLACE FUNCTION rows_of(i int, OUT n bigint, OUT total bigint) LANGUAGE plpgsql
        AS $$ BEGIN EXECUTE format('SELECT count(*), sum(id) FROM t%s', i) INTO n, total; END $$""")
    return db.sql(f"SELECT i, n, total FROM generate_series(1, {tables}) i, rows_of(i) WHERE (n, total) IS DISTINCT FROM (%s::bigint, %s::bigint)", *right)


def test_more_tables_than_sizes_fit(make_cluster: Callable[..., Cluster]):
    """Each table has a free space map, an index and TOAST. After a kill all rows are there, after a stop also what is known of free space."""
    tables = 400
    cluster = make_cluster(autovacuum="off", **FEW_SIZES).up()
    for_each(cluster, tables, "CREATE TABLE t%s WITH (fillfactor = 10) AS SELECT g AS id, repeat(''x'', 600) AS pad FROM generate_series(1, 7) g")
    for_each(cluster, tables, "ALTER TABLE t%s ADD PRIMARY KEY (id)")
    cluster.sql("VACUUM")
    cluster.restart_compute("kill")
    assert tables_with_other_rows(cluster, tables, (7, 28)) == []

    for_each(cluster, tables, "DELETE FROM t%s WHERE id < 7")
    cluster.sql("VACUUM")
    sizes = cluster.sql("SELECT sum(pg_relation_size(oid)) FROM pg_class WHERE relname ~ '^t[0-9]+$'")
    cluster.restart_compute("stop")
    postgres_log = (cluster.dir / "compute-main/postgres.log").read_text()
    assert "received fast shutdown request" in postgres_log and "received immediate shutdown request" not in postgres_log
    for_each(cluster, tables, "INSERT INTO t%s SELECT g, repeat(''y'', 600) FROM generate_series(11, 15) g")
    assert cluster.sql("SELECT sum(pg_relation_size(oid)) FROM pg_class WHERE relname ~ '^t[0-9]+$'") == sizes, "free space was known"
    for_each(cluster, tables, "DROP TABLE t%s")
    assert cluster.sql("SELECT count(*) FROM pg_class WHERE relname ~ '^t[0-9]+$'") == [(0,)]


@pytest.mark.slow
def test_emptied_tables_show_no_old_rows(make_project: MakeProject):
    """Truncated, cut by VACUUM, rolled back and extended again, while neither pages nor sizes stay in memory (H13)."""
    tables = 200
    project = make_project(shared_buffers="1MB", autovacuum="off", **FEW_SIZES, **{"ogel.file_cache_size": "16MB", "ogel.file_cache_max_size": "16MB"})
    fill = "INSERT INTO t%s SELECT g, repeat(''{}'', 700) FROM generate_series({}, {}) g"
    for_each(project, tables, "CREATE TABLE t%s (id int PRIMARY KEY, pad text)")
    for_each(project, tables, fill.format("a", 1, 60))
    assert tables_with_other_rows(project, tables, (60, 1830)) == []
    for_each(project, tables, "TRUNCATE t%s")
    for_each(project, tables, fill.format("b", 101, 110))
    assert tables_with_other_rows(project, tables, (10, 1055)) == []
    for_each(project, tables, fill.format("c", 111, 160))
    for_each(project, tables, "DELETE FROM t%s WHERE id > 110")
    project.sql("VACUUM")
    for_each(project, tables, fill.format("d", 201, 220))
    assert tables_with_other_rows(project, tables, (30, 1055 + 4210)) == []
    with project.connect(autocommit=False) as connection:
        for number in random.sample(range(1, tables + 1), 40):
            connection.execute(f"TRUNCATE t{number}")
            connection.execute(f"INSERT INTO t{number} SELECT g, repeat('e', 700) FROM generate_series(1, 100) g")
        connection.rollback()
    assert tables_with_other_rows(project, tables, (30, 1055 + 4210)) == []


@pytest.mark.slow
def test_dropped_tables_leave_the_file_cache(make_project: MakeProject):
    """Also those whose size nobody remembers."""
    tables = 400
    project = make_project(shared_buffers="1MB", autovacuum="off", **FEW_SIZES, **{
        "ogel.file_cache_size": "64MB", "ogel.file_cache_max_size": "64MB", "ogel.state_save_interval": "1s"})
    project.sql("CREATE EXTENSION ogel")
    before = project.sql(STATS)[0][0]
    for_each(project, tables, "CREATE TABLE t%s AS SELECT g AS id, repeat(''x'', 900) AS pad FROM generate_series(1, 60) g")
    assert tables_with_other_rows(project, tables, (60, 1830)) == []
    assert project.sql(STATS)[0][0] - before > 15 << 20
    for_each(project, tables, "DROP TABLE t%s")
    project.sql("CREATE TABLE tick (i int)")

    def gone() -> bool:
        project.sql("INSERT INTO tick VALUES (1)")
        return project.sql(STATS)[0][0] - before < 8 << 20

    wait_until(gone, "the dropped tables' pages are gone")


@pytest.mark.slow
def test_new_tables_ask_the_pageserver_little(make_project: MakeProject):
    """Nobody but this compute can know anything of a table that it has just made."""
    project = make_project(autovacuum="off")
    project.sql("CREATE EXTENSION ogel")
    questions = "SELECT requests FROM ogel.page_requests WHERE kind = 'relation size'"
    # Whether a number is free is asked for many at once, but sessions that come meanwhile ask for theirs alone: how many do depends on the machine.
    for_each(project, 50, "CREATE TABLE warm%s (id int PRIMARY KEY, pad text)", sessions=1)
    before = project.sql(questions)[0][0]
    for_each(project, 200, "CREATE TABLE t%s (id int PRIMARY KEY, pad text)", sessions=1)
    for_each(project, 200, "INSERT INTO t%s VALUES (1, ''x'')", sessions=1)
    asked = project.sql(questions)[0][0] - before
    assert asked < 200, "not once for each table"


@pytest.fixture
def oid_counter() -> Iterator[Path]:
    """The library of a function that sets the counter of OIDs. Its folder can be read by whoever runs PostgreSQL."""
    folder = Path(tempfile.mkdtemp(prefix="ogel-oid-"))
    try:
        folder.chmod(0o755)
        shutil.copytree(ROOT / "pgxn" / "modules" / "oid_counter", folder, dirs_exist_ok=True)
        subprocess.run(["make", "-s", "-C", folder, f"PG_CONFIG={pg_bin('pg_config')}", "with_llvm=no"], check=True)
        yield folder / "oid_counter"
    finally:
        shutil.rmtree(folder)


def test_a_new_table_never_gets_the_number_of_another(cluster: Cluster, oid_counter: Path):
    """The counter goes round after four billion OIDs. A permanent table has no file that would tell."""
    cluster.sql("CREATE TABLE old AS SELECT 1 AS a")
    cluster.sql("VACUUM FULL old")
    with cluster.connect() as connection:
        vacuum(connection, "pg_class")  # or the table that it was made in has the number for a while
    cluster.sql(f"CREATE FUNCTION set_next_oid(oid) RETURNS void LANGUAGE c STRICT AS '{oid_counter}'")
    number = "SELECT pg_relation_filenode(%s)::bigint"
    (taken,) = cluster.sql(number, "old")[0]
    for kind in ["", "UNLOGGED"]:
        with cluster.connect() as connection:
            connection.execute("SELECT set_next_oid(%s::oid)", (taken,))
            connection.execute(f"CREATE {kind} TABLE new{kind} AS SELECT 2 AS a")
            assert connection.execute(number, (f"new{kind}",)).fetchone() != (taken,), kind
            assert connection.execute("SELECT a FROM old").fetchone() == (1,)


@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.slow
def test_sequences_that_left_memory(make_project: MakeProject, how: str):
    """Many share a file; each goes on with its own next value."""
    sequences = 300
    project = make_project(shared_buffers="1MB", autovacuum="off", **FEW_SIZES)
    for_each(project, sequences, "CREATE SEQUENCE s%s START %1$s")
    for_each(project, sequences, "SELECT nextval(''s%s'')")
    for_each(project, sequences, "SELECT nextval(''s%s'')")
    project.sql("DROP SEQUENCE s7")
    spilled = list(project.compute_dir().rglob("ogel_spill/*/*"))
    assert 0 < len(spilled) < 20, spilled
    right = [(i,) for i in range(1, sequences + 1) if i != 7]
    gap = "nextval(format('s%s', i)) - i - 2"
    query = f"SELECT i FROM generate_series(1, {sequences}) i WHERE i <> 7 AND {gap} "
    assert project.sql(query + "= 0 ORDER BY i") == right
    project.restart_compute(how)
    assert project.sql(query + ("= 1" if how == "stop" else "BETWEEN 1 AND 35") + " ORDER BY i") == right
