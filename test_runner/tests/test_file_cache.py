"""The compute's local file cache: it saves requests, follows every change, and trusts the disk with nothing."""

import itertools
import json
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable

import pytest

from harness.cluster import Cluster, Database, pgbench, pgbench_invariants, wait_until
from harness.project import MakeProject, Project

# Every new session reads the catalog, the supervisor's beside the test's own. In a full cache these pages and the tables' push
# one another out: so many are fetched while all is well.
CATALOG = 400


def with_cache(max_mb: int) -> dict[str, str]:
    return {"shared_buffers": "1MB", "autovacuum": "off", "ogel.file_cache_max_size": f"{max_mb}MB", "ogel.file_cache_size": f"{max_mb}MB"}


def start(make_project: MakeProject, max_mb: int = 64, **settings: str) -> Project:
    project = make_project(**with_cache(max_mb), **settings)
    project.sql("CREATE EXTENSION ogel")
    return project


def start_local(make_cluster: Callable[..., Cluster], max_mb: int = 64, **settings: str) -> Cluster:
    """For tests that need a superuser, the compute's HTTP port, or the catalogs of only one database."""
    cluster = make_cluster(**with_cache(max_mb), **settings).up()
    cluster.sql("CREATE EXTENSION ogel")
    return cluster


def stats(db: Database) -> dict[str, int]:
    return db.sql("SELECT to_jsonb(s) FROM ogel.file_cache_counts() s")[0][0]


def cache_file(db: Database) -> Path:
    return next(db.compute_dir().rglob("ogel_file_cache"))


def pages_served(cluster: Cluster) -> int:
    text = cluster.http("pageserver", "/metrics").decode()
    return sum(int(float(line.split()[-1])) for line in text.splitlines() if line.startswith("pageserver_pages_served_total"))


def test_pages_come_from_the_local_file(make_project: MakeProject):
    project = start(make_project)
    project.sql("CREATE TABLE t AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, 40000) i")
    project.sql("SELECT sum(i) FROM t")
    before, served = stats(project), pages_served(project.cluster)
    assert project.sql("SELECT sum(i), count(*) FROM t") == [(800020000, 40000)]
    after = stats(project)
    assert after["hits"] - before["hits"] > 2000, (before, after)
    assert pages_served(project.cluster) - served < CATALOG
    assert after["bad_checksums"] == after["io_errors"] == 0


def test_random_reads_leave_few_holes_in_the_file(make_cluster):
    """Each hole costs an extent. A cache of 6 GB with a hole every few pages takes minutes to delete."""
    cluster = start_local(make_cluster, **{"ogel.hot_pages": "0"})
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 24000) i")
    cluster.ogel("compute", "stop", "main")
    cluster.ogel("compute", "start", "main")
    with cluster.connect() as connection:
        for block in random.Random(1).sample(range(3000), 3000):
            connection.execute(f"SELECT FROM t WHERE ctid = '({block},1)'")
    assert 20 << 20 < stats(cluster)["used_bytes"] < 30 << 20
    with cache_file(cluster).open("rb") as file:
        is_used = [any(page) for page in iter(lambda: file.read(8192), b"")]
    assert sum(used and not following for used, following in itertools.pairwise(is_used)) < 150


@pytest.mark.slow
def test_a_table_that_fits_just_so_is_kept_whole(make_cluster):
    """Blocks scattered over the cache would miss half of their places: 900 of 1,800 pages in each scan."""
    cluster = start_local(make_cluster, max_mb=64, max_parallel_workers_per_gather="0")
    cluster.http("compute-main", "/v1/file_cache", "PUT", json.dumps({"size_mb": 16}).encode(), "application/json")
    wait_until(lambda: stats(cluster)["size_bytes"] == 16 << 20, "the cache has 16 MB")
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 14500) i")
    assert 14 << 20 < cluster.sql("SELECT pg_relation_size('t')")[0][0] < 15 << 20
    for _ in range(2):
        cluster.sql("SELECT count(*) FROM t")
    served = pages_served(cluster)
    assert cluster.sql("SELECT count(*) FROM t") == [(14500,)]
    assert pages_served(cluster) - served < CATALOG


@pytest.mark.slow
def test_a_large_scan_takes_only_free_places(make_project: MakeProject):
    """A sequential scan of more than the cache holds pushes nothing out, and what fits of it is of use to the next one."""
    project = start(make_project, max_mb=16, max_parallel_workers_per_gather="0")
    project.sql("CREATE TABLE large AS SELECT i, repeat('l', 900) AS filler FROM generate_series(1, 40000) i")
    project.sql("CREATE TABLE small AS SELECT i, repeat('s', 900) AS filler FROM generate_series(1, 8000) i")
    project.sql("VACUUM (FREEZE) large, small")

    def keeps_the_small_table() -> bool:
        for table, rows in (("small", 8000), ("large", 40000)):
            assert project.sql(f"SELECT count(*) FROM {table}") == [(rows,)]
        before = stats(project)
        for _ in range(3):
            assert project.sql("SELECT count(*) FROM large") == [(40000,)]
        evictions, served = stats(project)["evictions"] - before["evictions"], pages_served(project.cluster)
        assert project.sql("SELECT count(*) FROM small") == [(8000,)]
        return evictions < 500 and pages_served(project.cluster) - served < CATALOG

    # The supervisor's catalog reads can evict pages of the small table, and each of those evicts another when it is read
    # again. So only a low count is conclusive.
    wait_until(keeps_the_small_table, "the scans evict little, and the small table stays cached", timeout_s=60)


def test_every_change_is_followed(make_cluster):
    """Pages are changed, truncated, dropped and named anew, with next to no buffers and a cache that evicts (H13)."""
    cluster = start_local(make_cluster, max_mb=16)
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    failures: list[str] = []
    cluster.sql("CREATE TABLE ballast AS SELECT i, repeat('b', 900) FROM generate_series(1, 24000) i")

    def one_table(number: int) -> None:
        choose = random.Random(seed + number)
        name, rows = f"t{number}", {}
        with cluster.connect() as connection:
            connection.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, v int, filler text)")
            for step in range(60):
                action = choose.choice(["insert", "update", "delete", "vacuum", "truncate", "rewrite", "scan", "check"])
                if action == "insert":
                    first = max(rows, default=0) + 1
                    connection.execute(f"INSERT INTO {name} SELECT i, {step}, repeat('f', 700) FROM generate_series({first}, {first + 800}) i")
                    rows.update({i: step for i in range(first, first + 801)})
                elif action == "update":
                    connection.execute(f"UPDATE {name} SET v = {step} WHERE id % 7 = 3")
                    rows.update({i: step for i in rows if i % 7 == 3})
                elif action == "delete":
                    cut = choose.randrange(max(rows, default=0) + 1)
                    connection.execute(f"DELETE FROM {name} WHERE id > {cut}")
                    rows = {i: v for i, v in rows.items() if i <= cut}
                elif action == "truncate" and choose.random() < 0.3:
                    connection.execute(f"TRUNCATE {name}")
                    rows = {}
                elif action == "vacuum":
                    connection.execute(f"VACUUM {name}")
                elif action == "rewrite":
                    connection.execute(f"VACUUM FULL {name}")
                elif action == "scan":
                    connection.execute("SELECT count(*) FROM ballast")
                found = dict(connection.execute(f"SELECT id, v FROM {name}").fetchall())
                if found != rows:
                    failures.append(f"{name}, step {step} after {action}: {len(found)} rows instead of {len(rows)}, or other values")
                    return

    with ThreadPoolExecutor() as pool:
        list(pool.map(one_table, range(4)))
    assert not failures, failures
    seen = stats(cluster)
    assert seen["hits"] > 1000 and seen["evictions"] > 100, seen
    assert seen["bad_checksums"] == seen["io_errors"] == 0, seen
    cluster.sql("CREATE EXTENSION amcheck")
    for (index,) in cluster.sql("SELECT indexrelid::regclass::text FROM pg_index JOIN pg_class ON oid = indexrelid WHERE relname LIKE 't_\\_pkey'"):
        cluster.sql("SELECT bt_index_check(%s::regclass, true)", index)


@pytest.mark.slow
def test_a_dropped_database_leaves_nothing(make_project: MakeProject):
    project = start(make_project)
    project.sql("CREATE DATABASE d")
    used = stats(project)["used_bytes"]
    project.sql("DROP DATABASE d")
    assert stats(project)["used_bytes"] < used - (4 << 20)


@pytest.mark.slow
def test_a_disk_that_lies(make_project: MakeProject):
    project = start(make_project)
    pgbench(project, "-i", "-s", "2", "-q")
    pgbench(project, "-c", "4", "-T", "3")
    project.sql("SELECT sum(abalance) FROM pgbench_accounts")
    path = cache_file(project)
    with path.open("r+b") as file:
        for offset in range(0, path.stat().st_size, 8192):
            file.seek(offset + 4000)
            file.write(b"\xde\xad")
    rows = pgbench_invariants(project)
    seen = stats(project)
    assert seen["bad_checksums"] > 100, seen
    pgbench(project, "-n", "-c", "4", "-T", "3")
    assert pgbench_invariants(project) > rows


def test_damage_in_the_middle_of_a_run(make_project: MakeProject):
    """Pages that lie one behind the other are read at once: of those that are damaged, and of no others, the pageserver is asked."""
    settings = {"autovacuum": "off", "ogel.readahead": "0", "max_parallel_workers_per_gather": "0", "bgwriter_lru_maxpages": "0"}
    project = make_project(shared_buffers="1MB", **settings, **{"ogel.file_cache_max_size": "64MB", "ogel.file_cache_size": "64MB"})
    project.sql("CREATE EXTENSION ogel")
    project.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 16000) i")
    project.sql("VACUUM (FREEZE) t")
    right = [(16000, 8000 * 16001)]
    for _ in range(2):
        assert project.sql("SELECT count(*), sum(i) FROM t") == right
    damaged = 0
    path = cache_file(project)
    with path.open("r+b") as file:
        for block in range(5, path.stat().st_size // 8192, 16):
            file.seek(block * 8192 + 8000)
            if file.read(8) == b"x" * 8:
                file.seek(block * 8192 + 8000)
                file.write(b"\xde\xad")
                damaged += 1
    assert damaged > 100
    before = stats(project)
    with project.connect() as session:
        # The session's own count: the supervisor's sessions fetch catalog pages at any time.
        own_pages = "SELECT coalesce(max(pages), 0) FROM ogel.process_counts() WHERE pid = pg_backend_pid()"
        fetched = -session.execute(own_pages).fetchone()[0]
        for _ in range(3):
            assert session.execute("SELECT count(*), sum(i) FROM t").fetchall() == right
        fetched += session.execute(own_pages).fetchone()[0]
    after = stats(project)
    found = after["bad_checksums"] - before["bad_checksums"]
    assert damaged - 16 <= found <= damaged, (damaged, found)
    assert found <= fetched < found + 50, "only they are fetched anew, and only once"
    assert after["hits"] - before["hits"] > 3 * 2000 - found - 400
    assert after["io_errors"] == 0


@pytest.mark.slow
def test_a_cache_of_fewer_blocks_than_a_read(make_project: MakeProject):
    """Blocks of one read share sets then."""
    project = start(make_project, max_mb=1)
    project.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 4000) i")
    for step in range(1, 4):
        project.sql("UPDATE t SET i = i + 1 WHERE i % 3 = 0")
        project.sql("SELECT count(*) FROM t")
    assert project.sql("SELECT count(*) FROM t") == [(4000,)]
    seen = stats(project)
    assert seen["bad_checksums"] == seen["io_errors"] == 0, seen


@pytest.mark.slow
def test_resized_while_running(make_cluster):
    cluster = start_local(make_cluster)
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 30000) i")
    cluster.sql("SELECT sum(i) FROM t")
    assert stats(cluster)["used_bytes"] > 20 << 20
    assert cache_file(cluster).stat().st_size > 20 << 20

    def resize(size_mb: int) -> None:
        body = json.dumps({"size_mb": size_mb}).encode()
        assert cluster.http("compute-main", "/v1/file_cache", "PUT", body, "application/json") == {"size_mb": size_mb}

    def has_size(size_mb: int) -> bool:
        cluster.sql("SELECT count(*) FROM t")
        return stats(cluster)["size_bytes"] == size_mb << 20

    for size_mb in (8, 0, 64):
        resize(size_mb)
        wait_until(lambda: has_size(size_mb), f"the cache has {size_mb} MB")
        assert stats(cluster)["used_bytes"] <= size_mb << 20
        assert cache_file(cluster).stat().st_size <= (size_mb << 20) + (1 << 20)
        assert cluster.sql("SELECT sum(i), count(*) FROM t") == [(450015000, 30000)]
    before = stats(cluster)["hits"]
    cluster.sql("SELECT count(*) FROM t")
    assert stats(cluster)["hits"] > before + 2000


def test_a_size_below_one_step_is_one_step(make_project: MakeProject):
    settings = {"ogel.file_cache_max_size": "1GB", "ogel.file_cache_size": "20MB"}
    project = make_project(shared_buffers="1MB", **settings)
    project.sql("CREATE EXTENSION ogel")
    assert stats(project)["size_bytes"] == 64 << 20


@pytest.mark.slow
def test_parallel_workers_leave_the_size_alone(make_cluster):
    """They begin with the default and then take their leader's settings, which are those of the beginning of its statement."""
    settings = {"parallel_setup_cost": "0", "parallel_tuple_cost": "0", "min_parallel_table_scan_size": "0"}
    cluster = start_local(make_cluster, max_mb=64, **settings)
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 20000) i")
    with cluster.connect() as holder, ThreadPoolExecutor() as pool:
        holder.execute("SELECT pg_advisory_lock(7)")
        counting = pool.submit(cluster.sql, "SELECT (SELECT count(*) FROM t) FROM pg_advisory_lock(7)")
        wait_until(lambda: cluster.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == [(1,)], "the statement has begun")
        cluster.http("compute-main", "/v1/file_cache", "PUT", json.dumps({"size_mb": 16}).encode(), "application/json")
        wait_until(lambda: stats(cluster)["size_bytes"] == 16 << 20, "the cache has 16 MB")
        holder.execute("SELECT pg_advisory_unlock(7)")
        assert counting.result(60) == [(20000,)]
        assert stats(cluster)["size_bytes"] == 16 << 20
