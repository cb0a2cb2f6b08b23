"""The memory of the storage services does not depend on the size of a WAL record."""

from __future__ import annotations

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness import metrics
from harness.cluster import Cluster, lsn, process_status, wait_until
from harness.held_uploads import held_uploads
from harness.project import Project

RECORD_MB = 280
# Its commit record lists all subtransactions, and is long enough to need the pageserver's budget.
SUBTRANSACTIONS = """DO $$ BEGIN FOR i IN 1..135000 LOOP
    BEGIN INSERT INTO t VALUES (i); EXCEPTION WHEN division_by_zero THEN END;
END LOOP; END $$"""


def test_large_records_need_little_memory(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster()
    cluster.environment |= {"OGEL_WAL_MEMORY_BYTES": str(16 << 20), "OGEL_LARGE_RECORDS_MB": "1"}
    project = Project(cluster.up("--no-compute"), "shop")
    project.sql("CREATE TABLE t (a int)")
    message = f"pg_logical_emit_message(true, 'p', repeat(repeat('x', 1 << 10), {RECORD_MB} << 10))"
    ((end,),) = project.sql(f"INSERT INTO t VALUES (0) RETURNING {message}::text")
    assert project.ogel("history")["transactions"], "row history reads the record too"
    path = project.timeline_path()
    wait_until(lambda: lsn(cluster.http("safekeeper-1", path)["backup_lsn"]) > lsn(end) - (16 << 20), "it is archived")
    nodes = [node for node in cluster.ogel("status")["nodes"] if node["name"].startswith(("safekeeper", "pageserver"))]
    peak_mb = {node["name"]: int(process_status(node["process"]["pid"])["VmHWM"].split()[0]) >> 10 for node in nodes}
    assert len(peak_mb) == 4 and max(peak_mb.values()) < RECORD_MB, peak_mb

    project.sql(SUBTRANSACTIONS)
    project.ogel("branch", "create", "copy")
    assert project.sql("SELECT count(*) FROM t", branch="copy") == [(135001,)]


@pytest.mark.slow
def test_a_full_upload_queue_leaves_the_budget_to_other_projects(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster()
    with ThreadPoolExecutor() as pool, held_uploads() as uploads:
        cluster.environment = uploads.environment | {"OGEL_LARGE_RECORDS_MB": "1", "OGEL_UPLOAD_QUEUE_MB": "1"}
        project = Project(cluster.up("--no-compute"), "shop")
        path, layers = project.timeline_path(), f"{project.timeline()}/layers/"
        (directory,) = cluster.dir.glob(f"pageserver/tenants/*/timelines/{project.timeline()}")
        project.sql("CREATE TABLE t (a int); CREATE TABLE filler (a bytea)")

        def state() -> Any:
            return cluster.http("pageserver", path)

        def waits() -> float:
            found = metrics.read(cluster.http("pageserver", "/metrics").decode())
            return sum(found["pageserver_wal_memory_waits_total"].values.values())

        connection = project.connect()
        # The commit record exceeds both the budget and what the pageserver reads at once.
        connection.execute("BEGIN; " + SUBTRANSACTIONS.replace("135000", "300000"))
        project.sql("INSERT INTO filler SELECT sha512(i::text::bytea) FROM generate_series(1, 30000) i")
        written = lsn(project.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])
        wait_until(lambda: lsn(state()["last_record_lsn"]) >= written, "the rows are ingested")
        # The layer that will fill the queue is still being written when the record arrives.
        uploads.hold(str(directory.relative_to(cluster.dir) / "layers"))
        pool.submit(cluster.http, "pageserver", f"{path}/checkpoint", "POST")
        wait_until(lambda: state()["layers"]["frozen"], "the layer is frozen")

        # A request holds the budget while it reads a pipe, so the record gets it only when the queue is full.
        (pipe := directory / "wal_prefix").unlink(missing_ok=True)
        os.mkfifo(pipe)
        pool.submit(cluster.http, "pageserver", f"{path}/wal_prefix")
        with pipe.open("wb"):
            pipe.unlink()
            commit = pool.submit(connection.execute, "COMMIT")
            wait_until(waits, "the record waits for memory")
            uploads.hold(f"remote/{directory.parent.relative_to(cluster.dir / 'pageserver')}/{layers}")
            wait_until(lambda: lsn(state()["disk_consistent_lsn"]) >= written, "the layer awaits its upload")

        assert cluster.http("pageserver", f"{cluster.timeline_path()}/wal_prefix"), "each new branch needs this"
        uploads.release()
        commit.result()
        connection.close()
        project.ogel("branch", "create", "copy")
        assert project.sql("SELECT count(*) FROM t", branch="copy") == [(300000,)]
