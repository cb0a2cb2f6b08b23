"""A replica's replay skips records whose pages are not in memory, and no reader can tell (H57 to H64).

The replica's pageserver answers each request with the oldest version that it allows. `make mutate-replica` takes out
each rule, and sees one of these fail.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.cluster import Cluster, lsn, pg_bin, wait_until
from harness.other_sessions import vacuum, wait_for_older_snapshots
from harness.page_proxy import PageProxy
from harness.replica import Replica
from test_many_tables import oid_counter  # noqa: F401
from twin.followed import FollowedLife, followers
from twin.pair import Difference
from twin.servers import both

SMALL_CACHES = {"ogel.relsize_cache_size": "16", "ogel.lwlsn_cache_size": "16"}
FLUSH = "SELECT pg_logical_emit_message(true, 'test', '')"


@dataclass
class Sides:
    """A writer and its replica, with a session of each."""

    cluster: Cluster
    replica: Replica
    wire: PageProxy
    writer: psycopg.Connection
    reader: psycopg.Connection

    def write(self, *statements: str) -> None:
        """Returns when the replica has replayed them."""
        for statement in (*statements, FLUSH):
            self.writer.execute(statement)
        self.replica.wait_for(self.written())

    def written(self) -> str:
        return value(self.writer, "SELECT pg_current_wal_flush_lsn()")

    def same(self, query: str) -> list[tuple]:
        rows = self.writer.execute(query).fetchall()
        assert self.reader.execute(query).fetchall() == rows, query
        return rows

    def in_memory(self, relation: str, then: str = "count(*)") -> int:
        mine = f"relfilenode = pg_relation_filenode('{relation}')"
        return value(self.reader, f"SELECT {then} FROM pg_buffercache WHERE {mine}")

    def evict(self, relation: str) -> None:
        wait_until(lambda: not self.in_memory(relation, "count(pg_buffercache_evict(bufferid))"), "its pages are gone")


def value(connection: psycopg.Connection, query: str) -> Any:
    return connection.execute(query).fetchall()[0][0]


@pytest.fixture(scope="module")
def writing() -> Iterator[Cluster]:
    cluster = Cluster({"autovacuum": "off"})
    try:
        cluster.up().sql("CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_visibility; CREATE EXTENSION amcheck")
        yield cluster
    finally:
        cluster.remove()


@contextmanager
def following(cluster: Cluster, before: str, settings: dict[str, str] | None = None) -> Iterator[Sides]:
    """A replica that starts after `before`, and has replayed none of it."""
    with cluster.connect() as writer, PageProxy(cluster) as wire:
        writer.execute("DROP SCHEMA IF EXISTS own CASCADE; CREATE SCHEMA own; SET search_path = own, public")
        writer.execute(before)
        writer.execute("CHECKPOINT")
        wire.is_behind = True
        with Replica(cluster, settings, pageserver_port=wire.port) as replica, replica.connect() as reader:
            reader.execute("SET search_path = own, public; SET statement_timeout = '60s'")
            yield Sides(cluster, replica, wire, writer, reader)


def rows(count: int, first: int = 1) -> str:
    """Some 35 to a page."""
    return f"SELECT g AS id, 0 AS v, repeat('x', 200) AS t FROM generate_series({first}, {first + count - 1}) g"


def test_pages_that_nobody_reads_are_skipped_and_come_with_their_changes(writing: Cluster) -> None:
    with following(writing, f"CREATE TABLE t AS {rows(5000)}; CREATE INDEX t_id ON t (id)") as sides:
        sides.write("UPDATE t SET v = id", "VACUUM t")
        assert sides.in_memory("t") == 0
        assert sides.same("SELECT sum(v) FROM t") == [(12502500,)]
        # Now the file cache has them.
        sides.evict("t")
        sides.write("UPDATE t SET v = 1 WHERE id % 2 = 0")
        assert sides.in_memory("t") == 0
        assert sides.same("SELECT sum(v) FROM t") == [(6252500,)]


def test_a_page_that_was_asked_for_ahead_is_not_older_than_replay(writing: Cluster) -> None:
    before = f"CREATE TABLE t WITH (fillfactor = 40) AS {rows(3000)}"
    with following(writing, before, {"ogel.file_cache_size": "0"}) as sides:
        sides.reader.execute("SELECT id FROM t LIMIT 700")
        sides.write("UPDATE t SET v = 1")
        assert sides.same("SELECT sum(v) FROM t") == [(3000,)]


def test_a_fork_that_replay_meets_first_is_not_taken_for_new(writing: Cluster) -> None:
    """H57. Records of hash indexes are always applied."""
    with following(writing, f"CREATE TABLE t AS {rows(3000)}; CREATE INDEX ON t USING hash (id)") as sides:
        sides.write(f"INSERT INTO t {rows(3000, 3001)}")
        sides.reader.execute("SET enable_seqscan = off")
        found = "SELECT count(*) FROM generate_series(1, 6000) g, LATERAL (SELECT FROM t WHERE id = g LIMIT 1) one"
        assert sides.same(found) == [(6000,)]


def test_a_size_that_was_forgotten_comes_back_with_the_last_growth(writing: Cluster) -> None:
    """H58"""
    tables = [f"t{number}" for number in range(40)]
    before = "; ".join(f"CREATE TABLE {table} (id int)" for table in tables)
    with following(writing, before, {"ogel.relsize_cache_size": "16"}) as sides:
        sides.write(*(f"INSERT INTO {table} VALUES (1)" for table in tables))
        for table in tables:
            assert sides.same(f"SELECT count(*) FROM {table}") == [(1,)]


def test_a_page_that_is_on_its_way_gets_the_change(writing: Cluster) -> None:
    """H59"""
    with following(writing, f"CREATE TABLE t AS {rows(3)}", {"ogel.file_cache_size": "0"}) as sides:
        sides.same("SELECT sum(v) FROM t")
        startup = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'"
        with sides.replica.connect() as observer, ThreadPoolExecutor(1) as pool:
            sides.writer.execute(FLUSH)
            passed = f"SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn OR ({startup}) = 'BufferIo'"
            observer.execute(passed, [sides.written()])
            sides.evict("t")
            asked, sides.wire.silent = sides.wire.requests, "stream"
            reading = pool.submit(value, sides.reader, "SELECT sum(v) FROM t")
            try:
                wait_until(lambda: sides.wire.requests > asked, "the page is asked for")
                sides.writer.execute("UPDATE t SET v = 1")
                wait_until(lambda: observer.execute(passed, [sides.written()]).fetchall()[0][0], "replay is there")
            finally:
                sides.wire.silent = ""
            assert reading.result() == 0
        sides.write()
        assert sides.same("SELECT sum(v) FROM t") == [(3,)]


def test_a_record_is_applied_whole_if_one_of_its_pages_is_in_memory(writing: Cluster) -> None:
    """H60. Splits and updates have a page that was read, and a new one."""
    with following(writing, f"CREATE TABLE t AS {rows(3000)}; CREATE INDEX t_id ON t (id)") as sides:
        sides.reader.execute("SET enable_seqscan = off; SET enable_sort = off")
        for round in range(4):
            sides.evict("t")
            sides.evict("t_id")
            sides.same(f"SELECT id, v FROM t WHERE id BETWEEN {700 * round} AND {700 * round + 500} ORDER BY id, v")
            sides.write(f"INSERT INTO t {rows(3000)}", "UPDATE t SET v = v + 1")
            sides.same("SELECT id, v FROM t ORDER BY id DESC, v")
        sides.reader.execute("SELECT bt_index_check('t_id', true)")


def test_a_page_that_becomes_all_visible_gets_the_lsn_of_the_record(writing: Cluster) -> None:
    """H64. With its earlier LSN, an evicted page could return without the flag, and a move passes it to the writer."""
    with following(writing, f"CREATE EXTENSION IF NOT EXISTS pageinspect; CREATE TABLE t AS {rows(100)}") as sides:
        sides.same("SELECT count(*) FROM t")
        wait_for_older_snapshots(sides.writer)
        sides.write("VACUUM t")
        versions = "SELECT lsn::text FROM page_header(get_raw_page('t', 0))"
        kept = sides.reader.execute(versions).fetchall()
        sides.evict("t")
        assert sides.same("SELECT pd_all_visible FROM pg_visibility('t', 0)") == [(True,)]
        assert sides.same(versions) == kept


def test_forks_grow_under_records_that_are_skipped(writing: Cluster) -> None:
    """H61. Replay has seen the table short and without maps; then it meets pages that are in memory."""
    with following(writing, f"CREATE TABLE t WITH (fillfactor = 50) AS {rows(10)}") as sides:
        sides.same("SELECT count(*) FROM t")
        sides.write("UPDATE t SET v = 1")
        sides.evict("t")
        sides.write(f"INSERT INTO t {rows(2000, 11)}", "VACUUM t")
        assert sides.same("SELECT count(*) FROM t") == [(2010,)]
        sides.same("SELECT * FROM pg_visibility_map_summary('t')")
        sides.write("UPDATE t SET v = 2", "DELETE FROM t WHERE id > 100", "VACUUM t", f"INSERT INTO t {rows(900)}")
        sides.same("SELECT sum(v), pg_relation_size('t') FROM t")
        sides.same("SELECT * FROM pg_visibility_map_summary('t')")


def test_redo_adds_no_page_to_a_map_that_the_writer_has_not(writing: Cluster) -> None:
    """H61. Redo notes the free space of a page that is nearly full, and clears bits of pages that are all-visible."""
    with following(writing, f"CREATE TABLE t AS {rows(1)}") as sides:
        sides.same("SELECT count(*) FROM t")
        sides.write(f"INSERT INTO t {rows(30, 2)}", "VACUUM t", "SELECT pg_truncate_visibility_map('t')")
        sides.write("UPDATE t SET v = 1", "VACUUM t")
        assert sides.same("SELECT sum(v) FROM t") == [(31,)]
        sides.same("SELECT * FROM pg_visibility_map_summary('t')")


# A few rows in one heap page that is never pruned, and an index that they fill.
WIDE_KEY = " || ".join(f"md5((id + {number})::text)" for number in range(12))


@pytest.mark.parametrize(
    ("change", "query"),
    [
        (["DELETE FROM t WHERE id > 30", "VACUUM (INDEX_CLEANUP off, TRUNCATE off) t"], "SELECT count(*) FROM t"),
        (["INSERT INTO t VALUES (61)", "VACUUM t"], "SELECT count(*) FROM t WHERE id > 0"),
        (
            ["DELETE FROM t", "INSERT INTO t SELECT generate_series(1, 60)"],
            f"SELECT count(*) FROM t WHERE {WIDE_KEY} > ''",
        ),
    ],
    ids=["pruned", "all-visible", "index entries"],
)
def test_a_query_ends_rather_than_miss_rows_of_a_skipped_page(writing: Cluster, change: list[str], query: str) -> None:
    """H62"""
    before = f"""CREATE TABLE t (id int); CREATE UNIQUE INDEX ON t (({WIDE_KEY})) WITH (fillfactor = 100);
                 INSERT INTO t SELECT generate_series(1, 60)"""
    before += "; CREATE INDEX ON t (id)" if "id > 0" in query else ""
    with following(writing, before, {"max_standby_streaming_delay": "0"}) as sides:
        sides.reader.execute("SET enable_seqscan = off; SET enable_bitmapscan = off")
        sides.reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        sides.write(change[0])
        wait_for_older_snapshots(sides.writer)
        sides.write(*change[1:])
        with pytest.raises(psycopg.OperationalError, match="conflict with recovery|closed the connection"):
            print("without a conflict, there are not 60 rows but", value(sides.reader, query))
        sides.reader.close()


def test_a_database_with_the_number_of_a_dropped_one_has_nothing_of_it(writing: Cluster) -> None:
    """H63"""
    with following(writing, "SELECT") as sides:
        sides.write("CREATE DATABASE model")
        with psycopg.connect(writing.url(), dbname="model", autocommit=True) as model:
            model.execute("CREATE TABLE t (id int, v int, t text)")
        for count in (3000, 0, 5):
            sides.write("CREATE DATABASE again TEMPLATE model OID 90000")
            with psycopg.connect(writing.url(), dbname="again", autocommit=True) as again:
                again.execute(f"INSERT INTO t {rows(count)}")
                size = value(again, "SELECT pg_relation_size('t')")
            sides.write()
            with psycopg.connect(sides.replica.conninfo("again")) as again:
                assert again.execute("SELECT count(*), pg_relation_size('t') FROM t").fetchall() == [(count, size)]
            sides.write("DROP DATABASE again WITH (FORCE)")
        sides.write("DROP DATABASE model")


def test_a_table_whose_number_was_used_before_has_no_old_rows(
    writing: Cluster,
    oid_counter: Path,  # noqa: F811
) -> None:
    """H63. The replica has forgotten the size of the first table, and COPY adds blocks that no record names."""
    others = [f"other{number}" for number in range(20)]
    before = "; ".join([f"CREATE TABLE t AS {rows(8000)}", *(f"CREATE TABLE {table} (id int)" for table in others)])
    with following(writing, before, {"ogel.relsize_cache_size": "16"}) as sides:
        number = value(sides.writer, "SELECT pg_relation_filenode('t')")
        for table in ("t", *others):
            sides.same(f"SELECT count(*) FROM {table}")
        # PostgreSQL passes a number over while a dead row of pg_class has it.
        sides.write("DROP TABLE other0, t, other1")
        wait_for_older_snapshots(sides.writer)
        sides.write("VACUUM pg_class")
        # The writer asks the pageserver whether a number is free, and does not wait for it to have the newest WAL.
        dropped = lsn(sides.written())
        wait_until(
            lambda: lsn(writing.http("pageserver", writing.timeline_path())["last_record_lsn"]) >= dropped,
            "the pageserver knows that the table is gone",
        )
        sides.write(
            f"CREATE FUNCTION set_next_oid(oid) RETURNS void LANGUAGE c STRICT AS '{oid_counter}'",
            f"SELECT set_next_oid({number})",
            "CREATE TABLE t (id int, v int, t text)",
        )
        assert value(sides.writer, "SELECT pg_relation_filenode('t')") == number
        with sides.writer.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write(f"1\t1\t{'y' * 200}\n" * 5000)
        sides.write()
        assert sides.same("SELECT count(*), min(v) FROM t") == [(5000, 1)]


def test_no_page_comes_from_before_or_behind_replay_when_their_table_overflows(writing: Cluster) -> None:
    """H64"""
    with following(writing, f"CREATE TABLE t WITH (fillfactor = 20) AS {rows(8000)}", SMALL_CACHES) as sides:
        sides.write("UPDATE t SET v = 1")
        assert value(sides.reader, "SELECT sum(v) FROM t WHERE ctid < '(600,0)'") > 0
        assert sides.same("SELECT sum(v) FROM t") == [(8000,)]
        sides.evict("t")
        sides.write("UPDATE t SET v = 2")
        sides.reader.execute("SELECT pg_wal_replay_pause()")
        wait_until(lambda: value(sides.reader, "SELECT pg_get_wal_replay_pause_state()") == "paused", "replay rests")
        sides.wire.is_behind = False
        sides.writer.execute("DELETE FROM t")
        vacuum(sides.writer, "t")
        timeline = writing.timeline_path()
        ahead = f"SELECT '{sides.written()}' <= %s::pg_lsn"
        wait_until(
            lambda: sides.writer.execute(ahead, [writing.http("pageserver", timeline)["last_record_lsn"]]).fetchall()[
                0
            ][0],
            "the pageserver is ahead of replay",
        )
        assert value(sides.reader, "SELECT sum(v) FROM t") == 16000


TRANSFER = """
\\set a random(1, 2000)
\\set b random(1, 2000)
UPDATE own.t SET v = v + CASE id WHEN :a THEN 1 ELSE -1 END, k = (random() * 1e6)::int
 WHERE id IN (:a, :b) AND :a <> :b;
"""
BOOKS = """
SELECT (SELECT (count(*), sum(v)) FROM t),
       (SELECT (count(*), sum(v)) FROM (SELECT v FROM t ORDER BY k DESC) backwards),
       (SELECT (count(*), 0) FROM t WHERE k >= 0)"""


def test_books_balance_in_each_snapshot_while_pages_come_and_go(writing: Cluster, tmp_path: Path) -> None:
    """H59, H60. The seed of the transfers is 42."""
    before = f"CREATE TABLE t AS SELECT *, id AS k FROM ({rows(2000)}); CREATE INDEX ON t (id); CREATE INDEX ON t (k)"
    # On a slow machine, replay would otherwise cancel a query after 30 seconds of lag.
    settings = {"shared_buffers": "256kB", "ogel.readahead": "0", "max_standby_streaming_delay": "-1"}
    with following(writing, before, settings) as sides:
        (tmp_path / "transfer.sql").write_text(TRANSFER)
        command = [pg_bin("pgbench"), "-n", "-t", "1500", "--random-seed=42", "-f", str(tmp_path / "transfer.sql")]
        sides.reader.execute("SET enable_sort = off")
        with subprocess.Popen([*command, writing.url()], stdout=subprocess.DEVNULL) as transfers:
            try:
                looks = 0
                while transfers.poll() is None or looks < 20:
                    assert sides.reader.execute(BOOKS).fetchall() == [(("2000", "0"),) * 3]
                    looks += 1
            finally:
                transfers.kill()
        assert transfers.returncode == 0
        sides.write()
        sides.same("SELECT id, v, k FROM t ORDER BY id")


def test_a_replica_is_not_promoted_and_has_no_slots(writing: Cluster) -> None:
    with following(writing, "SELECT") as sides:
        for call in ("pg_promote()", "pg_create_physical_replication_slot('s')"):
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="Connect to the branch's primary"):
                sides.reader.execute(f"SELECT {call}")
        with pytest.raises(psycopg.OperationalError, match="does not support replication slots"):
            psycopg.connect(sides.replica.conninfo("postgres"), replication="database")
        assert value(sides.reader, "SELECT pg_is_in_recovery()")


@pytest.mark.slow
def test_a_random_life_reads_the_same_as_on_a_stock_standby(tmp_path: Path) -> None:
    with both() as (ours, stock), followers(ours, stock, "16MB") as both_followers:
        try:
            FollowedLife(both_followers, ours, stock, 1, 120, tmp_path / "life.sql").live()
        except Difference as difference:
            pytest.fail(f"{difference}\nagain: make twin-replica BUFFERS=16MB SEED=1 STATEMENTS=120")
