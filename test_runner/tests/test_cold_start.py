"""What the start of a compute costs: memory that it touches, and questions to the pageserver."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from harness.cluster import Cluster, has_ended, process_status, wait_until
from harness.project import MakeProject


def test_a_start_touches_little_of_its_shared_memory(make_project: MakeProject) -> None:
    """Large tables and buffers come when they are needed: each page touched before costs the start microseconds."""
    project = make_project(
        shared_buffers="16MB",
        wal_buffers="64MB",
        max_locks_per_transaction="1024",
        **{"ogel.lwlsn_cache_size": "1000000", "ogel.relsize_cache_size": "1000000"},
    )
    (pid_file,) = project.compute_dir().glob("lives/*/pgdata/postmaster.pid")
    pid = pid_file.read_text().split()[0]
    with open(f"/proc/{pid}/status") as status:
        found = re.search(r"RssShmem:\s+(\d+) kB", status.read())
    assert found is not None and int(found[1]) < 12_000


def test_the_first_connection_asks_for_its_pages_together(make_cluster: Callable[..., Cluster]) -> None:
    """They are those that the first connection of the server before has read."""
    cluster = make_cluster().up()
    cluster.sql("CREATE EXTENSION ogel")
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")

    def single_questions(*settings: str) -> int:
        """So far, when somebody connects for the first time after a start."""
        cluster.ogel("compute", "stop", "main")
        cluster.ogel("compute", "start", "main", *settings)
        ((requests,),) = cluster.sql("SELECT requests FROM ogel.page_requests WHERE kind = 'page read'")
        return int(requests)

    # The counter is server-wide. A query of the supervisor can add to it, so only a low count is conclusive.
    wait_until(lambda: single_questions() < 40, "a start needs few single page reads")
    assert single_questions("--pg-setting", "ogel.hot_pages=0") > 80


def test_a_new_project_prefetches_the_catalogs_of_its_own_database(make_project: MakeProject) -> None:
    """Its first server has created them, so the saved list names only those of other databases."""

    def prefetched(**settings: str) -> int:
        project = make_project(**settings)
        project.sql("CREATE EXTENSION ogel")
        # A server saves a list only if it has used tables, and the catalog loader then enters their database.
        project.sql("CREATE DATABASE other")
        with psycopg.connect(project.url(), dbname="other") as client:
            client.execute("CREATE TABLE t AS SELECT generate_series(1, 10000) AS a")
        # Only the first process in a database prefetches. The control plane inspects the databases soon after a start,
        # so the client must already be waiting.
        project.api.ask("POST", f"{project.endpoint_path()}/suspend")
        wait_until(project.is_suspended, "the compute is suspended")
        query = "SELECT coalesce(max(prefetched), 0) FROM ogel.process_counts() WHERE pid = pg_backend_pid()"
        return int(project.sql(query)[0][0])

    # Ordinary readahead prefetches catalog pages too.
    baseline = prefetched(**{"ogel.hot_pages": "0"})
    # The control plane can still be first, so only a high count is conclusive.
    wait_until(lambda: prefetched() > baseline + 10, "the first client prefetches more than ordinary readahead")


def test_the_database_that_was_used_is_ready_before_its_first_client(make_project: MakeProject) -> None:
    """Its catalogs are described in the file that spares each connection most of its work."""
    project = make_project()
    project.sql("CREATE DATABASE shop")
    with psycopg.connect(project.url(), dbname="shop") as client:
        client.execute("CREATE TABLE t AS SELECT generate_series(1, 100000) AS a")
    # The supervisor looks into all databases soon after a start, but for such a one.
    project.sql("ALTER DATABASE shop IS_TEMPLATE true")
    ((shop,),) = project.sql("SELECT oid FROM pg_database WHERE datname = 'shop'")
    project.restart_compute("stop")
    described = f"lives/*/pgdata/base/{shop}/pg_internal.init"
    wait_until(lambda: any(project.compute_dir().glob(described)), "the catalogs of shop are described", 20)


@pytest.mark.slow
def test_postgres_waits_for_wal_that_comes_long_after_its_start(make_project: MakeProject) -> None:
    """The segments that a slot needs take longer than all that Postgres can do without them."""
    project = make_project(wal_level="logical")
    project.sql("CREATE TABLE t (a int)")
    project.sql("SELECT pg_create_logical_replication_slot('behind', 'test_decoding')")
    project.sql("INSERT INTO t VALUES (7)")
    project.sql(
        "SELECT count(pg_logical_emit_message(false, 'filler', repeat('x', 1 << 20))) FROM generate_series(1, 100)"
    )
    project.restart_compute("stop")
    changes = project.sql("SELECT data FROM pg_logical_slot_get_changes('behind', NULL, NULL) WHERE data LIKE 'table%'")
    assert changes == [("table public.t: INSERT: a[integer]:7",)]


def loaded_postmaster(cluster: Cluster) -> int | None:
    """The process that works in a data directory of main which has nothing in it yet."""
    empty = {str(folder) for folder in cluster.dir.glob("compute-main/lives/*/pgdata") if not any(folder.iterdir())}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if os.readlink(process / "cwd") in empty:
                return int(process.name)
    return None


@pytest.mark.parametrize("killed", ["postmaster", "supervisor"])
@pytest.mark.slow
def test_a_start_outlives_a_kill_before_its_election(make_cluster: Callable[..., Cluster], killed: str) -> None:
    """Postgres is loaded while no quorum votes. It does not stay behind, and the one that serves has the new term."""
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t AS SELECT 7 AS a")
    cluster.ogel("compute", "stop", "main")
    majority = ["safekeeper-1", "safekeeper-2"]
    for name in majority:
        cluster.chaos("stop", name)
    with ThreadPoolExecutor(1) as thread:
        start = thread.submit(cluster.ogel, "compute", "start", "main")
        loaded = wait_until(lambda: loaded_postmaster(cluster), "Postgres is loaded", 30)
        os.kill(loaded if killed == "postmaster" else int(process_status(loaded)["PPid"]), signal.SIGKILL)
        wait_until(lambda: has_ended(loaded), "it has ended", 30)
        wait_until(lambda: "no quorum" in cluster.log("compute-main"), "the start says what it waits for")
        for name in majority:
            cluster.chaos("resume", name)
        start.result()
    assert cluster.sql("UPDATE t SET a = a + 1 RETURNING a") == [(8,)]
    assert cluster.sql("SHOW ogel.term") == [(str(cluster.http("compute-main", "/v1/status")["term"]),)]


def test_only_the_first_start_asks_postgres_for_its_version(make_cluster: Callable[..., Cluster]) -> None:
    """The question loads the whole program once more, which is a tenth of a start."""
    cluster = make_cluster().up()
    cluster.ogel("compute", "stop", "main")
    cluster.ogel("compute", "start", "main")
    supervisor = cluster.node("compute-main")["process"]["pid"]
    assert b"OGEL_KNOWN_PG_PREFIX=" in Path(f"/proc/{supervisor}/environ").read_bytes()
