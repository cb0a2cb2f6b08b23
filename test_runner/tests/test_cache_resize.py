"""A file cache grows without losing pages, and no change of its size revives one."""

import json
import urllib.request
from collections.abc import Callable

import psycopg
import pytest

from harness.cluster import Cluster, row, wait_until
from harness.replica import Replica

SETTINGS = {"shared_buffers": "1MB", "autovacuum": "off", "max_parallel_workers_per_gather": "0"}
# One row per page.
TABLE = "CREATE TABLE t WITH (fillfactor = 10) AS SELECT i, 0 AS v, repeat('x', 400) FROM generate_series(1, {}) i"


def resize(http_port: int, connection: psycopg.Connection, size_mb: int) -> None:
    url, body = f"http://127.0.0.1:{http_port}/v1/file_cache", json.dumps({"size_mb": size_mb}).encode()
    request = urllib.request.Request(url, body, {"content-type": "application/json"}, method="PUT")
    urllib.request.urlopen(request, timeout=30).close()
    wait_for_size(connection, size_mb)


def wait_for_size(connection: psycopg.Connection, size_mb: int) -> None:
    query = "SELECT size_bytes >> 20, used_bytes <= size_bytes FROM ogel.file_cache_counts()"
    wait_until(lambda: row(connection, query) == (size_mb, True), f"the cache has {size_mb} MB", 30)


def pages_fetched(connection: psycopg.Connection, expected_sum: int) -> int:
    """By a scan of the table. With a limit, no background worker shares the work."""
    query = "SELECT coalesce(max(pages), 0) FROM ogel.process_counts() WHERE pid = pg_backend_pid()"
    (before,) = row(connection, query)
    assert row(connection, "SELECT sum(v) FROM (SELECT v FROM t LIMIT 1e9) scan") == (expected_sum,)
    return int(row(connection, query)[0] - before)


def test_resizing_revives_no_page(make_cluster: Callable[..., Cluster]):
    settings = SETTINGS | {"ogel.file_cache_max_size": "16GB"}
    cluster = make_cluster(**settings).up()
    cluster.sql(f"CREATE EXTENSION ogel; {TABLE.format(1000)}")
    with cluster.connect() as primary, Replica(cluster, settings) as replica, replica.connect() as reader:
        servers = ((cluster.http_port("compute-main"), primary), (replica.http_port, reader))
        for updates, size_mb in enumerate((64, 4352), 1):
            for port, connection in servers:
                resize(port, connection, 0)
            primary.execute("UPDATE t SET v = v + 1")
            replica.catch_up()
            for port, connection in servers:
                resize(port, connection, size_mb)
                assert pages_fetched(connection, 1000 * updates) > 800


@pytest.mark.slow
def test_a_cache_keeps_its_pages_when_it_grows_by_segments(make_cluster: Callable[..., Cluster]):
    """The first two segments have 528 MB each, and the table has 625 MB."""
    cluster = make_cluster(**SETTINGS, **{"ogel.file_cache_size": "528MB", "ogel.file_cache_max_size": "2112MB"}).up()
    with cluster.connect() as connection:
        port = cluster.http_port("compute-main")
        connection.execute(f"CREATE EXTENSION ogel; {TABLE.format(80_000)}")
        resize(port, connection, 2112)
        assert 12_000 < pages_fetched(connection, 0) < 14_000
        assert pages_fetched(connection, 0) < 100
        resize(port, connection, 561)
        connection.execute("UPDATE t SET v = 1 WHERE i % 4 = 0")
        resize(port, connection, 1056)
        assert 8000 < pages_fetched(connection, 20_000) < 10_000
        assert row(connection, "SELECT bad_checksums FROM ogel.file_cache") == (0,)
        connection.execute("DROP TABLE t")
        assert row(connection, "SELECT used_bytes FROM ogel.file_cache")[0] < 10 << 20
