"""A replica with `hot_standby_feedback` keeps the dead rows that it needs on its writer, and no others (H68).

What is expected is what PostgreSQL's own tests expect of a standby: the xmin of the slot in `001_stream_rep.pl`, the
cancelled query in `031_recovery_conflict.pl`.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest

from harness.cluster import Cluster, freeze, wait_until
from harness.replica import Replica

ROWS = 1000
# A conflict ends a query at once, instead of after 30 s.
WITHOUT = {"shared_buffers": "1MB", "max_standby_streaming_delay": "0"}
WITH = {**WITHOUT, "hot_standby_feedback": "on"}
# Well below the 60 s for which a word holds.
SOON_S = 20


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    cluster = Cluster({"shared_buffers": "16MB", "autovacuum": "off", "max_prepared_transactions": "1"})
    try:
        yield cluster.up()
    finally:
        cluster.remove()


@pytest.fixture
def writer(shared: Cluster) -> Cluster:
    shared.sql(f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT 0 AS a FROM generate_series(1, {ROWS})")
    shared.sql("CHECKPOINT")
    return shared


@contextmanager
def running(replica: Replica) -> Iterator[Replica]:
    """It stops cleanly, so that it leaves no word to the next test."""
    with replica:
        try:
            yield replica
        finally:
            replica.stop()


def begin_report(session: psycopg.Connection) -> int:
    """Returns the xmin of its snapshot."""
    session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    return int(session.execute("SELECT pg_snapshot_xmin(pg_current_snapshot())::text").fetchall()[0][0])


def total(session: psycopg.Connection) -> tuple[int, int]:
    count, added = session.execute("SELECT count(*), sum(a) FROM t").fetchall()[0]
    return count, added


def dead_rows_after_vacuum(writer: Cluster, update: bool = False) -> int:
    notices: list[str] = []
    with writer.connect() as session:
        session.add_notice_handler(lambda notice: notices.append(notice.message_primary or ""))
        if update:
            session.execute("UPDATE t SET a = a + 1")
        # To cut a table short takes a lock, against which no feedback helps.
        session.execute("VACUUM (VERBOSE, TRUNCATE false) t")
    return int("".join(notices).split(" are dead but not yet removable")[0].split()[-1])


def kept_from(writer: Cluster) -> int | None:
    xmin = writer.sql("SELECT xmin::text FROM pg_replication_slots WHERE slot_name = 'ogel'")[0][0]
    return int(xmin) if xmin else None


def test_a_long_query_is_cancelled_without_feedback(writer: Cluster):
    with running(Replica(writer, WITHOUT)) as replica, replica.connect() as report:
        begin_report(report)
        writer.sql("UPDATE t SET a = a + 1")
        # Any short snapshot on the writer keeps them for a moment.
        wait_until(lambda: dead_rows_after_vacuum(writer) == 0, "the dead rows go", SOON_S)
        replica.catch_up()
        with pytest.raises(psycopg.OperationalError):
            total(report)
        assert "might have needed to see row versions that must be removed" in replica.postgres_log()


def test_the_first_query_survives_a_vacuum_and_its_end_frees_the_rows(writer: Cluster):
    with running(Replica(writer, WITH)) as replica, replica.connect() as report:
        begin_report(report)
        assert dead_rows_after_vacuum(writer, update=True) == ROWS
        replica.catch_up()
        assert total(report) == (ROWS, 0)
        report.execute("COMMIT")
        wait_until(lambda: dead_rows_after_vacuum(writer) == 0, "the dead rows go", SOON_S)


def test_a_transaction_that_was_prepared_before_the_writers_start_is_covered(writer: Cluster):
    writer.sql("BEGIN; UPDATE t SET a = a + 1; PREPARE TRANSACTION 'early'")
    writer.ogel("compute", "stop", "main")
    writer.ogel("compute", "start", "main")
    with running(Replica(writer, WITH)) as replica, replica.connect() as report:
        begin_report(report)
        writer.sql("COMMIT PREPARED 'early'")
        assert dead_rows_after_vacuum(writer) == ROWS
        replica.catch_up()
        assert total(report) == (ROWS, 0)


def test_the_oldest_replica_counts_until_it_stops_or_is_silent(writer: Cluster):
    brief = Replica(writer, WITH, arguments=("--feedback-hold-s", "4"))
    with running(Replica(writer, WITH)) as older, older.connect() as first:
        oldest = begin_report(first)
        wait_until(lambda: kept_from(writer) == oldest, "the older one is heard", SOON_S)
        dead_rows_after_vacuum(writer, update=True)
        writer.sql("CHECKPOINT")
        # A replica gives its first word before it opens: from here on the writer knows of both.
        with running(brief) as newer, newer.connect() as second:
            newest = begin_report(second)
            assert dead_rows_after_vacuum(writer, update=True) == 2 * ROWS
            older.stop()
            wait_until(lambda: kept_from(writer) == newest, "a stop frees the rows", SOON_S)
            assert dead_rows_after_vacuum(writer) == ROWS
            newer.catch_up()
            assert total(second) == (ROWS, ROWS)
            newer.kill()
            wait_until(lambda: dead_rows_after_vacuum(writer) == 0, "a killed replica keeps nothing", SOON_S)
            first.close()
            second.close()


def test_any_quorum_knows_it_and_a_writer_starts_with_it(writer: Cluster):
    with running(Replica(writer, WITH)) as replica, replica.connect() as report:
        assert replica.process
        xmin = begin_report(report)
        wait_until(lambda: kept_from(writer) == xmin, "the writer hears of the query", SOON_S)
        for rounds, (end, lost) in enumerate([("stop", "safekeeper-1"), ("kill", "safekeeper-3")], 1):
            writer.chaos("kill", lost)
            # A frozen replica repeats nothing: the next writer has only what the two others remember.
            freeze(replica.process.pid)
            try:
                writer.ogel("compute", end, "main")
                writer.ogel("compute", "start", "main")
                slot = writer.sql("SELECT pg_read_binary_file('pg_replslot/ogel/state', 88, 4)")[0][0]
                assert 0 < int.from_bytes(slot, sys.byteorder) <= xmin, "it holds before a walsender runs"
                assert dead_rows_after_vacuum(writer, update=True) == rounds * ROWS
            finally:
                os.kill(replica.process.pid, signal.SIGCONT)
                writer.chaos("resume", lost)
        replica.catch_up()
        assert total(report) == (ROWS, 0)
