"""Pages that leave memory at the wrong moment: what PostgreSQL keeps on a page without logging it must not be missed when the page comes back."""

from __future__ import annotations

from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Callable, Iterator

import psycopg
import pytest

from harness.cluster import NO_CACHES, Cluster, Database, wait_until
from harness.other_sessions import wait_for_older_snapshots
from harness.project import MakeProject

BY_INDEX = "SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off"


@pytest.fixture
def roomy(make_cluster: Callable[..., Cluster]) -> Cluster:
    """Its pages leave memory when a test wants it, and then travel."""
    cluster = make_cluster(shared_buffers="16MB", autovacuum="off", **{"ogel.file_cache_size": "0"}).up()
    cluster.sql("CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_visibility; CREATE EXTENSION pageinspect; CREATE EXTENSION amcheck")
    return cluster


@pytest.fixture
def background() -> Iterator[Callable[..., Future]]:
    """Runs a statement on a connection without waiting for it. One that hangs ends with its cluster."""
    threads = ThreadPoolExecutor()
    yield lambda connection, statement: threads.submit(lambda: connection.execute(statement))
    threads.shutdown(wait=False)


def evict(connection: psycopg.Connection, relation: str, fork: int = 0) -> int:
    """Writes the pages of a relation's fork and takes them out of the buffer pool, as happens by itself when memory is short."""
    # 17 answers whether the page is gone, 18 with a row that begins with that.
    query = """
        SELECT count(*) FILTER (WHERE pg_buffercache_evict(bufferid)::text ~ '^[(]?t') FROM pg_buffercache
        WHERE relfilenode = pg_relation_filenode(%s::regclass) AND relforknumber = %s
          AND reldatabase = (SELECT oid FROM pg_database WHERE datname = current_database())"""
    return value(connection, query, relation, fork)


def value(connection: psycopg.Connection, query: str, *params: Any) -> Any:
    row = connection.execute(query, params or None).fetchone()
    assert row
    return row[0]


def database(db: Database, name: str, branch: str = "main") -> psycopg.Connection:
    return db.connect(branch, dbname=name)


def test_a_cancelled_split_leaves_no_page_that_vacuum_stumbles_over(roomy: Cluster):
    """A split needs its right neighbour, which storage does not give; the insertion is given up."""
    with roomy.connect() as connection:
        # Full leaves of some 400 ids each. All but the neighbour's page is known when storage freezes: the first split looks for free pages.
        connection.execute("CREATE TABLE t (id int); INSERT INTO t SELECT g * 10 FROM generate_series(1, 2000) g")
        connection.execute("CREATE INDEX t_id ON t (id) WITH (fillfactor = 100); INSERT INTO t VALUES (11)")
        pages = value(connection, "SELECT pg_relation_size('t_id') / 8192")
        connection.execute(BY_INDEX)
        assert evict(connection, "t_id") > 0
        assert value(connection, "SELECT id FROM t WHERE id = 6000") == 6000
        connection.execute("SET statement_timeout = '1s'")
        roomy.chaos("stop", "pageserver")
        try:
            with pytest.raises(psycopg.errors.QueryCanceled):
                connection.execute("INSERT INTO t VALUES (6001)")
        finally:
            roomy.chaos("resume", "pageserver")
        connection.execute("RESET statement_timeout")
        assert value(connection, "SELECT pg_relation_size('t_id') / 8192") == pages + 1, "the split has taken a new page"
        assert set(value(connection, "SELECT get_raw_page('t_id', %s)", pages)) == {0}, "and leaves it empty"
        for part in (0, 1):
            connection.execute("DELETE FROM t WHERE id BETWEEN 4000 AND 9000 AND id / 10 %% 2 = %s", (part,))
            wait_for_older_snapshots(connection)
            connection.execute("VACUUM (INDEX_CLEANUP ON) t")
            evict(connection, "t_id")
        connection.execute("SELECT bt_index_parent_check('t_id', true)")


def test_rolled_back_rows_stay_hidden_after_vacuum_has_cut_a_table(roomy: Cluster, background: Callable[..., Future]):
    """The map's page comes back from storage that has not heard of the truncation yet."""
    with roomy.connect() as lock, roomy.connect() as vacuum, roomy.connect() as writer, roomy.connect() as observer:
        writer.execute("""
            CREATE TABLE t (id int, pad text) WITH (autovacuum_enabled = off); ALTER TABLE t ALTER pad SET STORAGE PLAIN;
            INSERT INTO t SELECT g, repeat('x', 500) FROM generate_series(1, 3000) g;
            CREATE INDEX t_id ON t (id)""")
        writer.execute("VACUUM t")
        writer.execute("DELETE FROM t WHERE id > 1000")
        wait_for_older_snapshots(writer)
        lock.execute("BEGIN; LOCK TABLE t IN ACCESS SHARE MODE")
        vacuuming = background(vacuum, "VACUUM t")
        phase = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE phase = 'truncating heap'"
        wait_until(lambda: value(observer, phase) == 1, "VACUUM wants to cut the table's end")
        # What the next steps need is in memory of sessions that are open.
        writer.execute(BY_INDEX)
        count_some = "SELECT count(*) FROM t WHERE id BETWEEN 1 AND 100"
        message = "SELECT count(pg_logical_emit_message(false, 'x', repeat(md5(g::text), %s))) FROM generate_series(1, 100) g"
        value(writer, count_some), value(writer, message, 3), evict(writer, "t", 3)
        reads = "SELECT count(*) FROM pg_stat_activity WHERE pid = %s AND state = 'active' AND wait_event IS NOT NULL"
        value(observer, reads, writer.info.backend_pid)
        roomy.chaos("stop", "pageserver")
        try:
            value(writer, message, 30000)
            lock.execute("COMMIT")
            vacuuming.result(30)
            assert evict(writer, "t", 2) == 1
            reading = background(writer, count_some)
            wait_until(lambda: value(observer, reads, writer.info.backend_pid) == 1, "the map's page is asked for")
        finally:
            roomy.chaos("resume", "pageserver")
        reading.result(60)
        writer.execute("BEGIN; INSERT INTO t SELECT 10000 + g, repeat('y', 500) FROM generate_series(1, 2500) g; ROLLBACK")
        assert value(writer, "SELECT count(*) FROM t WHERE id > 10000") == 0
        assert value(writer, "SELECT count(*) FROM pg_check_visible('t')") == 0


def test_vacuum_follows_a_page_that_splits_under_it(roomy: Cluster, background: Callable[..., Future]):
    """Otherwise index entries of removed rows stay, and later point to others."""
    with roomy.connect() as reader, roomy.connect() as vacuum, roomy.connect() as writer:
        writer.execute("""
            CREATE TABLE t (id int, pad text) WITH (autovacuum_enabled = off);
            INSERT INTO t SELECT g * 10, 'old' FROM generate_series(1, 20000) g;
            CREATE INDEX t_id ON t (id)""")
        # Free pages at the beginning of the index: emptied, given up, and old enough to be used again.
        writer.execute("DELETE FROM t WHERE id <= 40000")
        wait_for_older_snapshots(writer)
        writer.execute("VACUUM (INDEX_CLEANUP ON) t")
        for _ in range(3):
            writer.execute("SELECT pg_current_xact_id()")
        writer.execute("DELETE FROM t WHERE id BETWEEN 40010 AND 40100")
        wait_for_older_snapshots(writer)
        writer.execute("VACUUM (INDEX_CLEANUP ON, FREEZE) t")
        writer.execute("DELETE FROM t WHERE id > 120000 AND id % 100 = 0")
        wait_for_older_snapshots(writer)
        # A cursor holds a page in the middle of the index: VACUUM waits there.
        reader.execute(f"{BY_INDEX}; BEGIN; DECLARE c CURSOR FOR SELECT id FROM t WHERE id >= 80000 ORDER BY id; FETCH 1 FROM c")
        vacuuming = background(vacuum, "VACUUM (INDEX_CLEANUP ON) t")
        waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'BufferPin' AND query LIKE 'VACUUM%'"
        wait_until(lambda: value(writer, waiting) == 1, "VACUUM waits for the cursor's page")
        writer.execute("INSERT INTO t SELECT g * 10 + 5, 'new' FROM generate_series(12000, 19999) g")
        evict(writer, "t_id")
        reader.execute("COMMIT")
        vacuuming.result(60)
        # New rows take the places of the removed ones.
        writer.execute("INSERT INTO t SELECT 1000000 + g, 'later' FROM generate_series(1, 3000) g")
        writer.execute(BY_INDEX)
        found = """
            SELECT count(*), min(g), min(id) FROM generate_series(120100, 200000, 100) g,
                   LATERAL (SELECT id FROM t WHERE id = g OFFSET 0) s"""
        assert writer.execute(found).fetchone() == (0, None, None), "times, asked for, got"


def test_copied_sequences_give_no_value_twice(make_project: MakeProject):
    """A copy by CREATE DATABASE and one by SET LOGGED, each used once before a branch is made."""
    project = make_project(**NO_CACHES)
    with project.connect() as connection:
        connection.execute("CREATE UNLOGGED SEQUENCE made_logged; CREATE SEQUENCE original")
        connection.execute("SELECT nextval('made_logged'), nextval('original') FROM generate_series(1, 10)")
        connection.execute("ALTER SEQUENCE made_logged SET LOGGED")
        connection.execute(f"CREATE DATABASE copy TEMPLATE {project.name}")
        assert value(connection, "SELECT nextval('made_logged')") == 11
    with database(project, "copy") as connection:
        assert value(connection, "SELECT nextval('original')") == 11
        assert value(connection, "SELECT nextval('made_logged')") == 11
    project.ogel("branch", "create", "b")
    project.ogel("compute", "start", "b")
    for name in (project.name, "copy"):
        with database(project, name, "b") as connection:
            made_logged, original = connection.execute("SELECT nextval('made_logged'), nextval('original')").fetchone() or (0, 0)
            assert 11 < made_logged <= 44 and 10 < original <= 44, name
            assert name == project.name or original > 11


def test_a_copied_database_has_its_unlogged_tables_and_its_maps(cluster: Cluster):
    with cluster.connect() as connection:
        connection.execute("CREATE DATABASE template")
    summary = "SELECT all_visible, all_frozen FROM pg_visibility_map_summary('t')"
    with database(cluster, "template") as connection:
        connection.execute("CREATE EXTENSION pg_visibility; CREATE TABLE t AS SELECT g AS id FROM generate_series(1, 5000) g")
        connection.execute("CREATE UNLOGGED TABLE u AS SELECT g AS id, repeat('x', 500) AS pad FROM generate_series(1, 3000) g")
        wait_for_older_snapshots(connection)
        connection.execute("VACUUM (FREEZE) t")
        visible = connection.execute(summary).fetchone()
        assert visible and visible[0] > 20
    with cluster.connect() as connection:
        connection.execute("CREATE DATABASE copy TEMPLATE template")
        # Sessions of other databases write the copy's pages when they need room: this is more than all memory.
        connection.execute("CREATE TABLE filler AS SELECT repeat('x', 700) FROM generate_series(1, 5000)")
        assert value(connection, "SELECT count(*) FROM filler") == 5000
    with database(cluster, "copy") as connection:
        assert value(connection, "SELECT count(*) FROM u WHERE length(pad) = 500") == 3000
    cluster.ogel("compute", "stop", "main")
    cluster.ogel("compute", "start", "main")
    with database(cluster, "copy") as connection:
        assert connection.execute(summary).fetchone() == visible
        assert value(connection, "SELECT count(*) FROM t") == 5000
        assert value(connection, "SELECT count(*) FROM u") == 3000


def test_an_upsert_survives_that_its_page_leaves_memory(roomy: Cluster, background: Callable[..., Future]):
    """It inserts on trial; meanwhile somebody else takes the key: the trial is taken back and the other row updated."""
    with roomy.connect() as gate, roomy.connect() as first, roomy.connect() as second:
        # The second call, for the index entry, waits between table and index.
        second.execute("""
            CREATE FUNCTION slow_key(k text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$
            DECLARE n int := coalesce(nullif(current_setting('trial.calls', true), ''), '0')::int + 1;
            BEGIN
              IF current_setting('trial.waits', true) = 'yes' THEN
                PERFORM set_config('trial.calls', n::text, false);
                IF n = 2 THEN PERFORM pg_advisory_lock_shared(4711); PERFORM pg_advisory_unlock_shared(4711); END IF;
              END IF;
              RETURN k;
            END $$;
            CREATE TABLE t (k text, v text); CREATE UNIQUE INDEX ON t (slow_key(k)); INSERT INTO t VALUES ('other', '')""")
        gate.execute("SELECT pg_advisory_lock(4711)")
        first.execute("SET trial.waits = 'yes'")
        upsert = "INSERT INTO t VALUES ('key', 'first') ON CONFLICT (slow_key(k)) DO UPDATE SET v = t.v || ' and first'"
        upserting = background(first, upsert)
        waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        wait_until(lambda: value(second, waiting) == 1, "the upsert waits between table and index")
        assert evict(second, "t") == 1
        second.execute("INSERT INTO t VALUES ('key', 'second')")
        gate.execute("SELECT pg_advisory_unlock(4711)")
        upserting.result(30)
        assert second.execute("SELECT k, v FROM t WHERE k = 'key'").fetchall() == [("key", "second and first")]


def test_no_lock_keeps_the_supervisor_out(cluster: Cluster, background: Callable[..., Future]):
    """A commit that holds pg_authid waits for the quorum, and the quorum for the supervisor's next connection."""
    holder = cluster.connect()
    with cluster.connect() as other:
        holder.execute("BEGIN; LOCK TABLE pg_authid; CREATE TABLE t ()")
        # Not pg_stat_replication, which reads pg_authid.
        stream = "SELECT pid FROM pg_stat_get_wal_senders() WHERE sync_state = 'sync'"
        before = value(other, stream)
        other.execute("SELECT pg_terminate_backend(%s)", (before,))
        wait_until(lambda: other.execute(stream).fetchone() != (before,), "the supervisor has lost its WAL stream")
        background(holder, "COMMIT").result(20)
        assert value(other, "SELECT count(*) FROM t") == 0
