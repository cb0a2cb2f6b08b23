"""A compute finds the pages again that the one before has worked with."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

import psycopg
import pytest

from harness.cluster import wait_until
from harness.keys import create_key, point_in_time_query
from harness.project import MakeProject, Project

ROWS = 20_000  # 10 MiB


def used_bytes(client: psycopg.Connection) -> int:
    row = client.execute("SELECT used_bytes FROM ogel.file_cache").fetchone()
    assert row
    return int(row[0])


def is_loading(project: Project) -> bool:
    """Whether the process runs that loads the pages; no view shows it."""
    lives = str(project.compute_dir())
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if b"ogel page loader" in (process / "cmdline").read_bytes():
                if os.readlink(process / "cwd").startswith(lives):
                    return True
    return False


def again(project: Project) -> psycopg.Connection:
    project.restart_compute("stop")
    return project.connect(autocommit=True)


def test_pages_come_back_when_somebody_works_and_no_stale_ones(make_project: MakeProject) -> None:
    project = make_project(shared_buffers="1MB", **{"ogel.file_cache_size": "64MB"})
    project.sql("CREATE EXTENSION ogel")
    project.sql("CREATE TABLE one AS SELECT 1 AS a")
    project.sql(f"CREATE TABLE t AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, {ROWS}) i")
    project.sql("SELECT sum(length(filler)) FROM t")
    # Whoever only asks whether it is there has nothing loaded, and takes nothing from the next one.
    for _ in range(2):
        with again(project) as client:
            client.execute("SELECT 1")
            assert used_bytes(client) < 4 << 20
    with project.connect(autocommit=True) as client:
        client.execute("SELECT a FROM one")
        wait_until(lambda: used_bytes(client) > 10 << 20, "the pages of t are here, which nobody has read")
        assert client.execute("SELECT count(*) FROM t").fetchone() == (ROWS,)
    # They are loaded while the table changes under them.
    with again(project) as client:
        client.execute("TRUNCATE t")
        client.execute(f"INSERT INTO t SELECT i, repeat('y', 500) FROM generate_series(1, {ROWS}) i")
        client.execute("UPDATE one SET a = 2")
    with again(project) as client:
        assert client.execute("SELECT count(*), min(left(filler, 1)) FROM t").fetchone() == (ROWS, "y")
        assert client.execute("SELECT a FROM one").fetchone() == (2,)


def test_a_temporary_compute_does_not_prewarm_tables(make_project: MakeProject) -> None:
    """A masked refresh starts three such computes, which would fetch more pages than the refresh needs."""
    project = make_project(shared_buffers="1MB")
    project.sql("CREATE EXTENSION ogel; CREATE TABLE one AS SELECT 1 AS a")
    project.sql(f"CREATE TABLE t AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, {ROWS}) i")
    project.sql("SELECT sum(length(filler)) FROM t")
    project.restart_compute("stop")
    key = create_key(project.api, project.name, "-p", project.name)
    with point_in_time_query(key, project.id, "main") as url, psycopg.connect(url, autocommit=True) as copy:
        copy.execute("SELECT a FROM one")
        project.ogel("branch", "create", "later")
        with project.connect("later", autocommit=True) as branch:
            branch.execute("SELECT a FROM one")
            wait_until(lambda: used_bytes(branch) > 10 << 20, "a branch that started later has loaded the pages")
        assert used_bytes(copy) < 8 << 20


@pytest.mark.slow
def test_a_small_cache_gets_the_hottest_pages(make_project: MakeProject) -> None:
    """Memory may hold more than the file cache, and what is loaded last would push out the rest."""
    settings = {"ogel.file_cache_size": "16MB", "ogel.file_cache_max_size": "16MB", "autovacuum": "off"}
    project = make_project(shared_buffers="128MB", max_parallel_workers_per_gather="0", **settings)
    project.sql("CREATE EXTENSION ogel")
    for table, rows in [("hot", ROWS // 2), ("cold", ROWS * 5 // 2)]:  # 5 and 25 MiB
        project.sql(f"CREATE TABLE {table} AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, {rows}) i")
        project.sql(f"VACUUM {table}")
    project.sql("SELECT count(*) FROM cold")
    for _ in range(8):
        project.sql("SELECT count(*) FROM hot")
    with again(project) as client:
        client.execute("SELECT i FROM hot LIMIT 1")
        wait_until(lambda: used_bytes(client) > 11 << 20 and not is_loading(project), "all is loaded")
        plan = "\n".join(line for (line,) in client.execute("EXPLAIN (ANALYZE, BUFFERS) SELECT count(*) FROM hot"))
        remote = re.search(r"remote=(\d+)", plan)
        assert not remote or int(remote[1]) < 67, f"a tenth of its pages\n{plan}"
