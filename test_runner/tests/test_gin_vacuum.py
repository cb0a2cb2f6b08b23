"""VACUUM prefetches the leaves of a GIN index, which it reads in key order."""

import pytest

from harness.cluster import NO_CACHES, row
from harness.other_sessions import undisturbed, vacuum
from harness.project import MakeProject
from harness.read_counts import read_counts

# Rows, the keys of row i, and a key of row 9000. Frequent keys get posting trees, whose leaves are interleaved.
SHAPES = {
    "entry tree": (9000, "ARRAY[md5(i::text) || repeat('x', 200)]", "md5('9000') || repeat('x', 200)"),
    "posting trees": (40000, "ARRAY(SELECT k::text FROM generate_series(0, 49) k WHERE i > 0)", "'7'"),
}


@pytest.mark.parametrize("shape", ["entry tree", pytest.param("posting trees", marks=pytest.mark.slow)])
def test_vacuum_waits_for_few_pages_of_a_gin_index(make_project: MakeProject, shape: str) -> None:
    rows, keys, key = SHAPES[shape]
    project = make_project(autovacuum="off", max_parallel_maintenance_workers="0")
    with project.connect() as connection:
        connection.execute(f"""
            CREATE EXTENSION ogel;
            CREATE FUNCTION keys(i int) RETURNS text[] IMMUTABLE RETURN {keys};
            CREATE TABLE t (i int);
            CREATE INDEX keys ON t USING gin (keys(i)) WITH (gin_pending_list_limit = 256);
            INSERT INTO t SELECT generate_series(1, {rows});
            SELECT gin_clean_pending_list('keys')""")
    project.ogel("compute", "restart", *(f"--pg-setting={name}={value}" for name, value in NO_CACHES.items()))
    with project.connect() as connection:
        pages = row(connection, "SELECT pg_relation_size('keys') / 8192")[0]

        def measure() -> dict[str, int]:
            connection.execute("DELETE FROM t WHERE i < (SELECT min(i) + 50 FROM t)")
            before = read_counts(connection)
            vacuum(connection, "(INDEX_CLEANUP on) t")
            return {name: value - before[name] for name, value in read_counts(connection).items()}

        measure()  # loads the catalog caches
        costs = undisturbed(connection, measure)
        assert pages > 200 and costs["waits"] <= pages / 4
        assert pages <= costs["pages"] <= 3 * pages + 300, "VACUUM reads the index twice"
        connection.execute("SET enable_seqscan = off")
        assert row(connection, f"SELECT count(*) FROM t WHERE keys(i) @> ARRAY[{key}] AND i + 0 IN (1, 9000)") == (1,)
