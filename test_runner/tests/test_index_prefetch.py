"""What is known of one index scan is not taken for the next."""

import psycopg

from harness.project import MakeProject

ROWS = 60000


def issued(connection: psycopg.Connection) -> int:
    """How many pages were asked for ahead so far."""
    [(count,)] = connection.execute("SELECT issued FROM ogel.prefetch").fetchall()
    return count


def test_a_scan_that_stopped_early_says_nothing_of_the_next(make_project: MakeProject):
    """While pages are in memory, nobody looks ahead for some rows. The next scan at the same address may need it."""
    settings = {"ogel.file_cache_size": "0", "ogel.hot_pages": "0", "autovacuum": "off"}
    project = make_project(max_parallel_workers_per_gather="0", **settings)
    project.sql("CREATE EXTENSION ogel")
    # Neighbours in the index are strangers in the heap.
    project.sql(f"""CREATE TABLE t AS SELECT (i::bigint * 7919 % {ROWS})::int AS r, repeat('x', 300) AS filler
        FROM generate_series(1, {ROWS}) i""")
    project.sql("CREATE INDEX ON t (r)")
    project.restart_compute("stop")
    with project.connect() as connection:
        for setting in ("enable_seqscan = off", "enable_bitmapscan = off", "plan_cache_mode = force_generic_plan"):
            connection.execute(f"SET {setting}")
        connection.execute("PREPARE scan(int, int) AS SELECT length(filler) FROM t WHERE r >= $1 ORDER BY r LIMIT $2")
        connection.execute("EXECUTE scan(1000, 10)")
        before = issued(connection)
        connection.execute("EXECUTE scan(1000, 10)")
        connection.execute("EXECUTE scan(30000, 40)")
        assert issued(connection) - before >= 20, "the pages of 40 rows were read one by one"
