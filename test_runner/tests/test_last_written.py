"""Under many writes, a read of an unchanged page rarely has to wait for recent WAL."""

from collections.abc import Callable

import pytest

from harness.cluster import NO_CACHES, Cluster, lsn, row
from harness.page_proxy import PageProxy

TABLES = 16
PAGES_ANSWER = 103
TABLE_MB = "SELECT size >> 20 FROM pg_shmem_allocations WHERE name = 'ogel last-written LSNs'"
PAGE_PER_ROW = "WITH (fillfactor = 10) AS SELECT repeat('x', 500) FROM generate_series"


def test_the_table_of_last_written_lsns_covers_recent_writes(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(**NO_CACHES, autovacuum="off", **{"ogel.lwlsn_cache_size": "256"}).up()
    required: list[int] = []

    def record(frame: bytes) -> bytes:
        if frame[5] == PAGES_ANSWER:
            required.append(int.from_bytes(frame[14:22], "big"))
        return frame

    with PageProxy(cluster) as wire, cluster.connect() as connection:
        for number in range(TABLES):
            connection.execute(f"CREATE TABLE old{number} AS SELECT {number} AS n")
        connection.execute("CHECKPOINT")
        before = lsn(row(connection, "SELECT pg_current_wal_insert_lsn()::text")[0])
        # 180 ranges of 32 pages fit into the table, but a few of its 32 sets overflow.
        connection.execute(f"CREATE TABLE new {PAGE_PER_ROW}(1, 180 * 32)")
        wire.divert()
        wire.is_behind, wire.corrupt = True, record
        unaffected = 0
        for number in range(TABLES):
            required.clear()
            assert row(connection, f"SELECT n FROM old{number}") == (number,)
            unaffected += bool(required) and required[-1] <= before
        assert unaffected >= TABLES / 4


@pytest.mark.slow
@pytest.mark.parametrize(("shared_buffers", "table_mb"), [("128MB", 4), ("2GB", 8)])
def test_the_table_grows_with_shared_buffers(
    make_cluster: Callable[..., Cluster], shared_buffers: str, table_mb: int
) -> None:
    assert make_cluster(shared_buffers=shared_buffers).up().sql(TABLE_MB) == [(table_mb,)]
