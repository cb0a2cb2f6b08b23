"""The memory of the storage services does not depend on the size of a WAL record."""

from __future__ import annotations

from collections.abc import Callable

from harness.cluster import Cluster, lsn, process_status, wait_until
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
