"""Reads that no prefetcher predicts fill the file cache by extent."""

import random
import signal
import struct
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from os import kill

import psycopg
import pytest

from harness import metrics
from harness.cluster import Cluster, freeze, row, wait_until
from harness.other_sessions import vacuum
from harness.page_proxy import PageProxy, crc32c
from test_cache_resize import SETTINGS, TABLE, resize, wait_for_size
from test_restore import store_pages

COLD_SETTINGS = SETTINGS | {"ogel.hot_pages": "0", "ogel.file_cache_max_size": "64MB"}
PAGES = 2000
SHUFFLED = random.Random(1).sample(range(PAGES), PAGES)
# Offsets in the frame of a request for pages.
REQUEST_ID, RELATION, BLOCKS = slice(6, 14), slice(38, 42), slice(45, -4)
FILL_RETRIES = "SELECT retries FROM ogel.page_requests WHERE kind = 'extent fill'"
OWN_REQUESTS = "SELECT coalesce(max(requests), 0) FROM ogel.process_counts() WHERE pid = pg_backend_pid()"


class Wire(PageProxy):
    """Records the blocks of each request for one relation. `on_fill` sees each request for several."""

    def __init__(self, cluster: Cluster, relation: int) -> None:
        super().__init__(cluster)
        self.relation, self.delay_s = relation.to_bytes(4, "big"), 0.001
        self.requested: list[list[int]] = []
        self.on_fill: Callable[[bytes], None] = lambda _: None

    def _see(self, frame: bytes, answer: bool) -> bytes:
        if not answer and frame[5] == 3 and frame[RELATION] == self.relation:
            self.requested.append([block for (block,) in struct.iter_unpack("!I", frame[BLOCKS])])
            if len(self.requested[-1]) > 1:
                self.on_fill(frame)
        return super()._see(frame, answer)


@pytest.fixture(scope="module")
def loaded(module_cluster: Cluster) -> Cluster:
    module_cluster.settings = COLD_SETTINGS
    with module_cluster.up().connect() as connection:
        connection.execute(f"""CREATE EXTENSION ogel; CREATE EXTENSION pg_buffercache; {TABLE.format(PAGES)};
            CREATE TABLE documents (body text STORAGE EXTERNAL);
            INSERT INTO documents SELECT repeat('x', 7900) FROM generate_series(1, 1000)""")
        vacuum(connection, "FREEZE t, documents")
    return module_cluster


@contextmanager
def cold(cluster: Cluster, cache_mb: int = 64) -> Iterator[tuple[psycopg.Connection, Wire]]:
    cluster.ogel("compute", "stop", "main")
    cluster.ogel("compute", "start", "main")
    with cluster.connect() as connection:
        resize(cluster.http_port("compute-main"), connection, cache_mb)
        wire = Wire(cluster, row(connection, "SELECT pg_relation_filenode('t')")[0])
        with wire:
            wire.divert()
            try:
                yield connection, wire
            finally:
                wire.divert(back=True)


def read(connection: psycopg.Connection, blocks: list[int]) -> None:
    query = """SELECT (SELECT i - 1 FROM t WHERE ctid = ANY (ARRAY[format('(%%s,1)', b), format('(%%s,2)', b)]::tid[]))
        FROM unnest(%s::int[]) b"""
    assert [block for (block,) in connection.execute(query, (blocks,))] == blocks


def test_dense_reads_wait_for_few_pages_and_fetch_each_once(loaded: Cluster):
    with cold(loaded) as (connection, wire):
        read(connection, SHUFFLED)
        assert len(wire.requested) < PAGES / 3
        assert PAGES <= sum(map(len, wire.requested)) < PAGES * 1.05
        assert row(connection, "SELECT pages FROM ogel.page_requests WHERE kind = 'extent fill'")[0] > PAGES / 2


def test_an_extent_is_filled_at_its_first_miss_only_after_fills_have_paid_off(loaded: Cluster):
    with cold(loaded) as (connection, wire):
        sparse = list(range(PAGES - 1, 1024, -32))
        read(connection, sparse)
        assert wire.requested == [[block] for block in sparse]
        read(connection, list(range(1023, -1, -1)))
        assert wire.requested[-2:] == [list(range(32, 64)), list(range(32))]


def test_toast_values_are_read_ahead(loaded: Cluster):
    with cold(loaded, cache_mb=0) as (connection, _):
        (before,) = row(connection, OWN_REQUESTS)
        assert row(connection, "SELECT sum(length(body)) FROM documents") == (7_900_000,)
        assert row(connection, OWN_REQUESTS)[0] - before < 300


@pytest.mark.slow
def test_filling_stops_when_the_cache_is_full(loaded: Cluster):
    with cold(loaded, cache_mb=4) as (connection, wire):
        used = list(range(PAGES - 1, PAGES - 101, -1))
        read(connection, used)
        read(connection, list(range(1500, -1, -1)))
        assert all(len(blocks) == 1 for blocks in wire.requested[-900:])
        wire.requested.clear()
        read(connection, used)
        assert sum(map(len, wire.requested)) < 20


def test_a_fill_stores_no_page_that_changed_meanwhile(loaded: Cluster):
    with cold(loaded) as (reader, wire), loaded.connect() as writer, ThreadPoolExecutor() as pool:
        pid, fills, frozen_at = reader.info.backend_pid, count(), []

        def freeze_reader(_: bytes) -> None:
            if next(fills) == 0:
                freeze(pid)
                frozen_at.append(wire.requested[-1])

        def set_cache_size(size_mb: int) -> None:
            """The supervisor's route would also reset the pageserver's address, and the reader would retry."""
            with next((loaded.dir / "compute-main").rglob("postgresql.conf")).open("a") as conf:
                conf.write(f"ogel.file_cache_size = {size_mb}\n")
            writer.execute("SELECT pg_reload_conf()")
            wait_for_size(writer, size_mb)

        wire.on_fill, wire.is_behind = freeze_reader, True
        reading = pool.submit(read, reader, list(range(31, 1, -1)))
        try:
            assert 0 in wait_until(lambda: frozen_at, "the reader has requested an extent", 30)[0]
            # Without a cache, the writer leaves no newer entry that would keep the old version out.
            set_cache_size(0)
            writer.execute("UPDATE t SET v = 7 WHERE ctid = '(0,1)'")
            evict = """SELECT pg_buffercache_evict(bufferid) FROM pg_buffercache
                WHERE relfilenode = pg_relation_filenode('t') AND relforknumber = 0 AND relblocknumber = 0"""
            wait_until(lambda: not writer.execute(evict).fetchall(), "the page has left shared buffers")
            set_cache_size(64)
        finally:
            kill(pid, signal.SIGCONT)
        reading.result(60)
        assert row(writer, FILL_RETRIES) == (0,)
        assert reader.execute("SELECT v FROM t WHERE ctid IN ('(0,1)', '(0,2)')").fetchall() == [(7,)]


def test_a_failed_fill_fails_no_statement(loaded: Cluster):
    fills = set()

    def record(request: bytes) -> None:
        fills.add(request[REQUEST_ID])

    def report_corrupt_page(response: bytes) -> bytes:
        if response[REQUEST_ID] not in fills:
            return response
        body = struct.pack("!B8sQB", 199, response[REQUEST_ID], 0, 4) + b"corrupt page"
        return b"d" + struct.pack("!I", len(body) + 8) + body + struct.pack("!I", crc32c(body))

    with cold(loaded) as (connection, wire):
        wire.on_fill, wire.corrupt = record, report_corrupt_page
        read(connection, list(range(63, -1, -1)))
        assert row(connection, FILL_RETRIES)[0] > 0


@pytest.mark.slow
def test_fills_add_no_requests_to_the_object_store(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
):
    """The table does not compress, so its layer does not fit on the pageserver's disk."""
    monkeypatch.setenv("OGEL_DISK_BUDGET_MB", "1")
    cluster = make_cluster(**COLD_SETTINGS).up()
    cluster.sql("""CREATE EXTENSION ogel; CREATE TABLE t (i int, noise bytea STORAGE PLAIN);
        INSERT INTO t SELECT i, (SELECT string_agg(sha512(int4send(100 * i + j)), '') FROM generate_series(0, 99) j)
        FROM generate_series(1, 641) i""")

    def requests() -> float:
        found = metrics.of(cluster.http_port("pageserver"))["pageserver_object_store_requests_total"]
        return sum(value for labels, value in found.values.items() if '"get' in labels)

    def has_run_eviction() -> bool:
        jobs = cluster.http("pageserver", "/v1/health")["jobs"]
        return any(job["name"] == "eviction" and job["last_success_s"] is not None for job in jobs)

    def cost(readahead: int) -> float:
        with cold(cluster) as (connection, wire):
            connection.execute(f"SET ogel.readahead = {readahead}")
            store_pages(cluster)
            cluster.chaos("wipe", "pageserver")
            wait_until(has_run_eviction, "the disk budget applies", 60)
            read(connection, [640])
            before = requests()
            read(connection, [block for block in SHUFFLED if block < 640 and block % 2])
            assert any(len(blocks) > 1 for blocks in wire.requested) == (readahead > 0)
            return requests() - before

    assert 0 < cost(readahead=64) <= cost(readahead=0)
