"""Logical decoding and the WAL of replication slots are held to the compute's disk limit."""

import os
import subprocess
from pathlib import Path

import pytest

from harness.cluster import pg_bin, wait_until
from harness.project import MakeProject

LIMIT_MB, ROWS = 256, 200_000
IS_FREE = "SELECT 1 FROM pg_replication_slots WHERE slot_name = 'feed' AND NOT active"
INSERTS = """
    SELECT count(*) FILTER (WHERE get_byte(data, 0) = ascii('I'))
    FROM pg_logical_slot_peek_binary_changes(
        'feed', NULL, NULL, 'proto_version', '1', 'publication_names', 'everything')"""


def spilled_mb(pgdata: Path) -> int:
    try:
        return sum(path.stat().st_size for path in pgdata.glob("pg_replslot/feed/*.spill")) >> 20
    except FileNotFoundError:
        return spilled_mb(pgdata)


def test_decoding_fails_at_the_limit_and_loses_no_change(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_DISK_LIMIT_MB", str(LIMIT_MB))
    project = make_isolated_project(wal_level="logical", logical_decoding_work_mem="1MB")
    project.sql("CREATE TABLE readings (n int); CREATE PUBLICATION everything FOR ALL TABLES")
    project.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    (pgdata,) = project.compute_dir().glob("lives/*/pgdata")
    command = [pg_bin("pg_recvlogical"), "-d", project.url(), "--slot=feed", "--start", "--no-loop", "--file=/dev/null"]
    command += ["-o", "proto_version=1", "-o", "publication_names=everything"]
    with project.connect() as loader, loader.transaction():
        with loader.cursor().copy("COPY readings FROM STDIN") as copy:
            copy.write("1\n" * ROWS)
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as consumer:
            try:
                wait_until(lambda: spilled_mb(pgdata) > 16, "the open transaction is spilled")
                with (pgdata / "ballast").open("wb") as ballast:
                    os.posix_fallocate(ballast.fileno(), 0, (LIMIT_MB - 16) << 20)
                # After a measurement, the supervisor pauses for 20 times its duration, which includes any stall.
                assert '"feed"' in consumer.communicate(timeout=120)[1]
            finally:
                consumer.kill()
        assert spilled_mb(pgdata) == 0
        (pgdata / "ballast").unlink()
        # A consumer that disconnects leaves no files either.
        wait_until(lambda: project.sql(IS_FREE), "the slot is released")
        with subprocess.Popen(command) as consumer:
            try:
                wait_until(lambda: spilled_mb(pgdata) > 0, "the transaction is spilled again")
            finally:
                consumer.kill()
        wait_until(lambda: project.sql(IS_FREE), "the slot is released")
        assert spilled_mb(pgdata) == 0
    assert project.sql(INSERTS) == [(ROWS,)]
    assert project.sql("SHOW ogel.slot_wal_keep_size") == [(f"{LIMIT_MB}MB",)]
