"""When a compute reaches its memory or disk limit, only the statements that use the resource fail."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.cluster import row, wait_until
from harness.project import MakeProject

HOLD_64_MB = """
    SELECT length(held), pg_sleep(15)
    FROM (SELECT repeat(repeat('x', 1024), 65536 + (random() * 0)::int) AS held OFFSET 0) large"""


def sqlstate(url: str, statement: str) -> str | None:
    with psycopg.connect(url, autocommit=True) as client:
        try:
            client.execute(statement)
        except psycopg.Error as error:
            return error.sqlstate
    return None


@pytest.mark.slow
def test_shared_buffers_do_not_make_a_session_the_largest(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_MEMORY_LIMIT_MB", "400")
    url = make_isolated_project().url()
    with psycopg.connect(url, autocommit=True) as small:
        small.execute("CREATE TABLE wide (id int, pad text) WITH (fillfactor = 10)")
        small.execute("INSERT INTO wide SELECT i, repeat('x', 500) FROM generate_series(1, 16000) i")
        with small.transaction():
            small.execute("INSERT INTO wide VALUES (0)")
            with ThreadPoolExecutor(6) as pool:
                results = set(pool.map(sqlstate, [url] * 6, [HOLD_64_MB] * 6))
        assert row(small, "SELECT count(*) FROM wide WHERE id = 0") == (1,)
    assert results == {None, "53200"}


def test_the_disk_limit_stops_an_index_build_and_no_reader(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_DISK_LIMIT_MB", "256")
    project = make_isolated_project(shared_buffers="2MB", autovacuum="off", **{"ogel.file_cache_size": "0"})
    url = project.url()
    project.sql("CREATE TABLE places AS SELECT point(random(), random()) AS p FROM generate_series(1, 150000)")
    project.sql("CREATE TABLE indexed AS TABLE places; CREATE INDEX ON indexed USING spgist (p)")
    project.sql("CREATE UNLOGGED TABLE filler (pad text) WITH (fillfactor = 10)")
    fill = "INSERT INTO filler SELECT repeat('x', 1000) FROM generate_series(1, 2000)"
    wait_until(lambda: sqlstate(url, fill) == "53100", "the disk limit is reached")
    with ThreadPoolExecutor(1) as pool:
        build = pool.submit(sqlstate, url, "CREATE INDEX ON places USING spgist (p)")
        while not build.done():
            assert sqlstate(url, "SELECT count(*) FROM indexed TABLESAMPLE SYSTEM (20)") is None
        assert build.result() == "53100"
    assert sqlstate(url, "INSERT INTO indexed SELECT p FROM places LIMIT 20000") is None
