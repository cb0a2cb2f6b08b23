"""Bitmap scans, IN lists and nested loops fetch their pages in batches, and return what they return without that."""

import random
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from harness.cluster import Cluster, row
from harness.other_sessions import undisturbed, vacuum
from harness.read_counts import read_counts

ROWS = 20000
KEYS = ", ".join(map(str, random.Random(1).sample(range(ROWS), 300)))
# The low fillfactors give a small table the shape of a large one: few keys share a page.
TABLES = f"""
    CREATE EXTENSION ogel;
    CREATE EXTENSION pg_buffercache;
    CREATE TABLE t WITH (fillfactor = 10) AS
        SELECT id, abs(hashint4(id)) % {ROWS} AS k, id % 2 AS half, 'n' || id AS name, repeat('x', 60) AS filler
        FROM generate_series(1, {ROWS}) id;
    CREATE UNIQUE INDEX t_id ON t (id) WITH (fillfactor = 10);
    CREATE INDEX t_k ON t (k) WITH (fillfactor = 50);
    CREATE INDEX t_name ON t (half, name DESC) WITH (fillfactor = 10);
    CREATE TABLE o AS SELECT id AS n, CASE WHEN id % 17 > 0 THEN k::bigint END AS ref, 'n' || k AS label
        FROM t WHERE id <= 300;
    CREATE TABLE altered AS TABLE o;
    ALTER TABLE altered DROP label, ADD extra text DEFAULT 'e';
    UPDATE altered SET extra = repeat(md5(n::text), 9000) WHERE n % 50 = 0;
    CREATE TABLE documents (id int PRIMARY KEY, body text STORAGE EXTERNAL);
    INSERT INTO documents SELECT id, repeat(md5(id::text), 240) FROM t WHERE id <= 1500 ORDER BY k;
    CREATE FUNCTION with_dropped() RETURNS TABLE (gone text, kept text) LANGUAGE plpgsql AS $$BEGIN
        CREATE TEMP TABLE z (id int, v text STORAGE EXTERNAL);
        INSERT INTO z SELECT i, repeat('z', 3000) FROM generate_series(1, 99) i;
        RETURN QUERY SELECT v, body FROM z JOIN documents USING (id) ORDER BY md5(id::text);
        DROP TABLE z;
    END$$;
    CREATE SEQUENCE calls"""
EVICT = """SELECT count(pg_buffercache_evict(bufferid)) FROM pg_buffercache
    WHERE relfilenode >= 16384 AND relforknumber = 0"""
BITMAP = "SET LOCAL enable_bitmapscan = on; SET LOCAL enable_indexscan = off;"
JOIN = "FROM o JOIN t ON id = ref"
LOOKUP = "(SELECT name FROM t WHERE id = ref)"

BATCHED = {
    "bitmap scan": f"{BITMAP} SELECT name FROM t WHERE k < 400",
    "IN list": f"SELECT name FROM t WHERE id IN ({KEYS})",
    "IN list, backward": f"SELECT name FROM t WHERE id IN ({KEYS}, NULL) ORDER BY id DESC",
    "IN list, index only": f"SELECT id FROM t WHERE id IN ({KEYS})",
    "IN list, bitmap": f"{BITMAP} SELECT name FROM t WHERE id IN ({KEYS})",
    "IN list, second column": "SELECT id FROM t WHERE half = 1 AND name = ANY (ARRAY(SELECT label FROM o))",
    "join": f"SELECT n, name {JOIN}",
    "join, bitmap": f"{BITMAP} SELECT n, name FROM o JOIN t ON k = ref",
    "join, two columns": "SELECT n, id FROM o LEFT JOIN t ON (half, name) = (ref % 2, label)",
    "join, computed key": f"SELECT name FROM generate_series(1, 300) g JOIN t ON id = g * 7919 % {ROWS}",
    "anti join": "SELECT n FROM o WHERE NOT EXISTS (SELECT FROM t WHERE id = ref AND half = 0)",
    "two joins": f"SELECT n, u.name {JOIN} JOIN t u ON u.id = t.k WHERE n <> 9",
    "TOAST values": "SELECT body FROM documents WHERE id <= 300",
    "aggregated TOAST values": "SELECT unnest(array_agg(md5(body))) FROM documents WHERE id <= 300",
    "subquery": f"SELECT n, {LOOKUP} FROM o",
    "two subqueries": f"SELECT {LOOKUP}, (SELECT max(name) FROM t WHERE k = ref) FROM o WHERE n <> 9",
    "subquery after a sort": f"SELECT {LOOKUP} FROM (SELECT * FROM o ORDER BY label LIMIT 250) o",
    "aggregated subquery": f"SELECT unnest(array_agg({LOOKUP})) FROM o",
    "TOAST values of a subquery": "SELECT (SELECT md5(body) FROM documents WHERE id = n) FROM o",
    "update": "UPDATE t SET filler = label FROM o WHERE id = ref RETURNING id, filler",
}
UNCHANGED = {
    "key that fails after the limit": "SELECT name FROM o JOIN t ON id = ref + 1 / (n - 40) LIMIT 35",
    "unsupported cast after the limit": """
        SELECT name FROM o JOIN t ON id = (ref + 'Infinity' ^ (n / 40)::numeric)::int LIMIT 35""",
    "key that fails after the limit, with exit_on_error": """SET LOCAL exit_on_error = on;
        SELECT name FROM o JOIN t ON id = ref + 1 / (n - 40) LIMIT 35""",
    "key that fails": "SELECT name FROM o JOIN t ON id = ref + 1 / (n - 40)",
    "outer row that fails after the limit": """
        SELECT x, name FROM (SELECT ref, 1 / (n - 40) AS x FROM o OFFSET 0) o JOIN t ON id = ref LIMIT 35""",
    "volatile outer rows": """
        SELECT x - currval('calls'), name FROM (SELECT ref, nextval('calls') AS x FROM o) o JOIN t ON id = ref""",
    "rescan with queued rows": """
        SELECT ARRAY(SELECT name FROM o JOIN t ON id = ref + g * 100 LIMIT 5 * g) FROM generate_series(1, 6) g""",
    "rescan of a bitmap": f"""{BITMAP}
        SELECT ARRAY(SELECT name FROM t WHERE k BETWEEN g AND g + 90 LIMIT 20) FROM generate_series(1, 500, 100) g""",
    "error in a bitmap scan": f"{BITMAP} SELECT 1 / (id / 9000 - 1) FROM t WHERE k < 400",
    "dropped, added and compressed columns": "SELECT a.ctid, a, extra, name FROM altered a JOIN t ON id = ref",
    "rescan of TOAST values": """SELECT (SELECT sum(hashtext(body)) FROM documents WHERE id BETWEEN g AND g + 40)
        FROM generate_series(1, 500, 100) g""",
    "TOAST values of volatile rows": """SELECT array_agg(x - currval('calls') || md5(body))
        FROM (SELECT body, nextval('calls') AS x FROM documents WHERE id < 99) d""",
    "TOAST values in a cursor": """DECLARE c SCROLL CURSOR FOR SELECT id, body FROM documents WHERE id < 99;
        FETCH ALL c; FETCH BACKWARD 30 c; MOVE ABSOLUTE 0 c; FETCH 9 c;
        DELETE FROM documents WHERE CURRENT OF c RETURNING id""",
    "TOAST values of a dropped table": "SELECT count(gone), sum(hashtext(kept)) FROM with_dropped()",
    "subquery beside volatile columns": f"""
        SELECT array_agg(x - currval('calls') || name) FROM (SELECT nextval('calls') AS x, {LOOKUP} FROM o) o""",
    "subquery with a volatile filter": f"""SELECT setval('calls', 1);
        SELECT currval('calls'), {LOOKUP} FROM o WHERE nextval('calls') > 0""",
    "subquery whose key fails": "SELECT (SELECT name FROM t WHERE id = ref + 1 / (n - 40)) FROM o",
    "subquery beside altered columns": f"SELECT extra, {LOOKUP} FROM altered",
    "subquery beside system columns": f"SELECT ctid, a, {LOOKUP} FROM altered a",
    "subquery in an index-only scan": "SELECT (SELECT name FROM t WHERE k = u.id LIMIT 1) FROM t u WHERE id < 200",
    "rescan of a subquery": """SELECT (SELECT max((SELECT name FROM t WHERE id = ref + g)) FROM o),
        ARRAY(SELECT (SELECT name FROM t WHERE id = ref - g) FROM o ORDER BY 1) FROM generate_series(1, 300, 100) g""",
    "subquery in a cursor": f"""DECLARE c SCROLL CURSOR FOR SELECT n, {LOOKUP} FROM o;
        FETCH ALL c; {EVICT} HAVING count(pg_buffercache_evict(bufferid)) < 0; FETCH BACKWARD 30 c; FETCH 9 c;
        DELETE FROM o WHERE CURRENT OF c RETURNING n""",
    "row locks": f"SELECT n, name {JOIN} FOR UPDATE",
    "parallel join": """SET LOCAL max_parallel_workers_per_gather = 1; SET LOCAL parallel_setup_cost = 0;
        SET LOCAL enable_seqscan = on;
        SELECT sum(hashtext(u.name)) FROM t JOIN t u ON u.id = t.k WHERE t.name > 'n97'""",
    "cursor": f"""DECLARE c CURSOR FOR SELECT n, name {JOIN}; FETCH 20 c; DELETE FROM o;
        FETCH 20 c; FETCH ALL c""",
    "cursor that turns": f"""DECLARE c SCROLL CURSOR FOR SELECT name FROM t WHERE id IN ({KEYS});
        FETCH 50 c; FETCH BACKWARD 30 c; FETCH ALL c; FETCH BACKWARD 9 c""",
}


@pytest.fixture(scope="module")
def connection(module_cluster: Cluster) -> Iterator[psycopg.Connection]:
    module_cluster.settings = {"shared_buffers": "16MB", "ogel.file_cache_size": "0", "autovacuum": "off"}
    with module_cluster.up().connect(prepare_threshold=None) as connection:
        connection.execute(TABLES)
        vacuum(connection, "ANALYZE t, o, altered, documents")
        for method in ("seqscan", "bitmapscan", "hashjoin", "mergejoin", "material", "sort"):
            connection.execute(f"SET enable_{method} = off")
        connection.execute("SET join_collapse_limit = 1; SET max_parallel_workers_per_gather = 0")
        yield connection


def run_cold(connection: psycopg.Connection, statements: str, readahead: int) -> tuple[list[Any], dict[str, int]]:
    """The rows or the SQLSTATE of each statement, and the cost of all. Their changes are rolled back."""
    return undisturbed(connection, lambda: run_once(connection, statements, readahead))


def run_once(connection: psycopg.Connection, statements: str, readahead: int) -> tuple[list[Any], dict[str, int]]:
    results: list[Any] = []
    connection.execute(f"SET ogel.readahead = {readahead}; {EVICT}")
    before = read_counts(connection)
    try:
        with connection.transaction(force_rollback=True):
            for cursor in map(connection.execute, statements.split(";")):
                results.append(cursor.description and cursor.fetchall())
    except psycopg.DataError as error:
        results.append(error.sqlstate)
    return results, {name: value - before[name] for name, value in read_counts(connection).items()}


def test_lookups_are_batched(connection: psycopg.Connection):
    too_costly = []
    for name, statements in BATCHED.items():
        (expected, serial), (results, batched) = (run_cold(connection, statements, distance) for distance in (0, 64))
        print(name, serial, batched)
        assert results == expected and len(results[-1]) > 100, name
        if batched["requests"] > serial["requests"] / 6 or batched["pages"] > serial["pages"] * 1.3:
            too_costly.append(name)
    assert not too_costly


def test_reading_ahead_is_not_observable(connection: psycopg.Connection):
    for name, statements in UNCHANGED.items():
        assert run_cold(connection, statements, 64)[0] == run_cold(connection, statements, 0)[0], name


def test_a_limit_does_not_search_for_further_outer_rows(connection: psycopg.Connection):
    query = """SELECT u.name FROM (SELECT k FROM t WHERE name IN ('n1', 'n2', 'n3', 'n4', 'n5') ORDER BY id) o
        JOIN t u ON u.id = o.k LIMIT 5"""
    results, cost = run_cold(connection, query, 64)
    assert len(results[0]) == 5
    assert cost["pages"] < row(connection, "SELECT pg_relation_size('t') / 8192")[0] / 10


def test_a_limit_does_not_search_an_index_by_its_second_column(connection: psycopg.Connection):
    connection.execute("""
        CREATE TABLE queue AS SELECT id, id <= 4 AS is_due, k FROM t;
        CREATE INDEX ON queue (id, is_due) WITH (fillfactor = 10)""")
    query = "SELECT name FROM queue JOIN t ON t.id = queue.k WHERE is_due ORDER BY queue.id LIMIT 4"
    (expected, serial), (results, batched) = (run_cold(connection, query, distance) for distance in (0, 64))
    assert results == expected and len(results[0]) == 4
    assert batched["pages"] < serial["pages"] + 100


def test_a_stored_page_keeps_its_later_all_visible_mark(connection: psycopg.Connection, module_cluster: Cluster):
    """Without the flag, a DELETE would leave the visibility map's bit set."""
    connection.execute("CREATE EXTENSION pageinspect; CREATE TABLE marked AS SELECT generate_series(1, 9000) AS n")
    for step in ("checkpoint", "compact?full=true"):
        module_cluster.http("pageserver", f"{module_cluster.timeline_path()}/{step}", "POST")
    vacuum(connection, "marked")
    headers = "SELECT lsn, flags FROM generate_series(0, 30) block, page_header(get_raw_page('marked', block))"
    expected = connection.execute(headers).fetchall()
    assert {flags for _, flags in expected} == {4}
    assert run_cold(connection, headers, 64)[0] == [expected]
