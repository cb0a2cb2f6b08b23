"""A background worker streams large relations into the file cache, if statements keep waiting for them."""

import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.cluster import Cluster, row, wait_until
from harness.project import MakeProject, Project
from harness.read_counts import read_counts
from test_cache_resize import SETTINGS, TABLE
from test_extent_fill import OWN_REQUESTS, read

PAGES = 8000
SHUFFLED = random.Random(1).sample(range(PAGES), PAGES)
# A compute reads at most this many catalog pages.
CATALOGS = 500


@pytest.fixture(scope="module")
def loaded(shared_cluster: Cluster) -> Iterator[Project]:
    project = Project(shared_cluster, "streamed", SETTINGS | {"ogel.hot_pages": "0"})
    project.sql(f"CREATE EXTENSION ogel; {TABLE.format(PAGES)}")
    project.sql("VACUUM FREEZE t")
    yield project
    project.remove()


@pytest.fixture
def cold(loaded: Project) -> Iterator[psycopg.Connection]:
    loaded.ogel("branch", "create", "cold")
    with loaded.connect("cold") as connection:
        # Keeps one backend.
        connection.execute("SELECT pg_advisory_lock(1)")
        yield connection
    loaded.ogel("branch", "delete", "cold")


def test_random_reads_start_a_stream(cold: psycopg.Connection) -> None:
    read(cold, SHUFFLED)
    assert row(cold, "SELECT used FROM ogel.prefetch")[0] > CATALOGS
    assert row(cold, "SELECT sum(pages) FROM ogel.request_counts()")[0] < PAGES * 1.5


def test_few_lookups_and_partial_scans_start_none(cold: psycopg.Connection) -> None:
    read(cold, SHUFFLED[:10])
    read(cold, list(range(0, PAGES, 40)))
    cold.execute(f"SELECT v FROM t LIMIT {PAGES // 2}")
    # If round trips are slow, the second miss in the extent of each lookup fetches all of its 32 pages.
    extents, readahead = 10 * 32, 3 * 64
    assert row(cold, "SELECT writes FROM ogel.file_cache")[0] < PAGES / 2 + PAGES / 40 + CATALOGS + extents + readahead


def test_a_parallel_scan_requests_its_own_pages_in_large_batches(make_project: MakeProject) -> None:
    # Without a file cache, no process finds a page that another has fetched.
    project = make_project(**{"ogel.file_cache_size": "0", "ogel.hot_pages": "0", "parallel_setup_cost": "0"})
    project.sql(f"CREATE EXTENSION ogel; {TABLE.format(PAGES)}; ANALYZE t")
    project.restart_compute()
    with project.connect(options="-c seq_page_cost=0") as connection:
        assert "Parallel Seq Scan" in str(connection.execute("EXPLAIN SELECT count(v) FROM t").fetchall())
        before = read_counts(connection)
        assert row(connection, "SELECT count(v) FROM t") == (PAGES,)
        after = read_counts(connection)
    assert after["pages"] - before["pages"] < PAGES + CATALOGS
    assert after["requests"] - before["requests"] < PAGES / 20


def test_lookups_in_a_scanned_table_do_not_stop_its_readahead(cold: psycopg.Connection) -> None:
    lookup = "SELECT v FROM t u WHERE ctid = format('(%%s,1)', t.i / 20)::tid"
    query = f"SELECT ({lookup}) FROM t WHERE i %% 10 = 0 LIMIT %s"
    cold.execute(query, (1,))
    (before,) = row(cold, OWN_REQUESTS)
    assert cold.execute(query, (PAGES,)).fetchall() == [(0,)] * (PAGES // 10)
    assert row(cold, OWN_REQUESTS)[0] - before < PAGES / 25


def test_a_stream_revives_no_changed_or_truncated_page(loaded: Project, cold: psycopg.Connection) -> None:
    def update(blocks: list[int]) -> None:
        with loaded.connect("cold") as writer, writer.transaction():
            writer.cursor().executemany("UPDATE t SET v = 1 WHERE ctid = %s::tid", [(f"({b},1)",) for b in blocks])

    def is_truncated() -> bool:
        cold.execute("VACUUM t")
        return row(cold, "SELECT pg_relation_size('t') / 8192") == (PAGES // 2,)

    with ThreadPoolExecutor() as pool:
        list(pool.map(update, (SHUFFLED[:300], SHUFFLED[300:600])))
    cold.execute(f"DELETE FROM t WHERE ctid > '({PAGES // 2},0)'")
    wait_until(is_truncated, "the table is truncated")
    cold.execute("INSERT INTO t SELECT * FROM t")
    updated = sum(block < PAGES // 2 for block in SHUFFLED[:600])
    assert row(cold, "SELECT count(*), sum(v) FROM t") == (PAGES, 2 * updated)


def test_reads_dirty_no_vacuumed_page(loaded: Project, cold: psycopg.Connection) -> None:
    """The aborted row shows that other pages receive no hint bits."""
    cold.execute("CREATE TABLE u AS SELECT * FROM t LIMIT 900; CREATE INDEX ON u (i)")
    is_vacuumed = "SELECT relallvisible = relpages FROM pg_class WHERE relname = 'u'"
    wait_until(lambda: cold.execute("VACUUM u") and row(cold, is_vacuumed)[0], "all pages are all-visible")
    cold.execute("BEGIN; INSERT INTO u VALUES (1, 1); ROLLBACK")
    loaded.restart_compute(branch="cold")
    with loaded.connect("cold", options="-c enable_seqscan=off -c enable_bitmapscan=off") as connection:
        query = "SELECT v FROM u WHERE i > 0"
        plan = row(connection, f"EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) {query}")[0][0]["Plan"]
        assert plan["Actual Rows"] == 900 and plan["Shared Dirtied Blocks"] < 5
