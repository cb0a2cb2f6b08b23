"""What a compute says of its storage, in SQL."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.cluster import NO_CACHES, Cluster, Database, backend_pid, lsn, wait_until
from harness.project import MakeProject, Project

VIEWS = ("page_requests", "page_request_latency", "file_cache", "prefetch", "waiting", "waits", "processes", "safekeepers", "lsn")


def row(db: Database, view: str, where: str = "true") -> dict:
    return db.sql(f"SELECT to_jsonb(v) FROM ogel.{view} v WHERE {where}")[0][0]


@pytest.fixture
def watched(make_project: MakeProject) -> Project:
    project = make_project(**NO_CACHES)
    project.sql("CREATE EXTENSION ogel")
    return project


def test_views_are_there_for_everybody(watched: Project):
    """CREATE EXTENSION is all it takes, also for the owner of a database who is no superuser."""
    watched.sql("CREATE ROLE owner; GRANT owner TO CURRENT_USER")
    watched.sql("CREATE DATABASE d OWNER owner")
    with watched.connect(dbname="d") as connection:
        connection.execute("SET ROLE owner")
        connection.execute("CREATE EXTENSION ogel")
        for view in VIEWS:
            connection.execute(f"SELECT * FROM ogel.{view}").fetchall()
        assert connection.execute("SELECT count(*) FROM ogel.page_requests WHERE kind = 'page read' AND requests > 0").fetchone() == (1,)


def test_page_requests_add_up(cluster: Cluster):
    """Backends must exit with their clients, so this uses a direct port."""
    cluster.sql("CREATE EXTENSION ogel")
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, 30000) i")
    before = {kind: row(cluster, "page_requests", f"kind = '{kind}'") for kind in ("page read", "prefetch", "relation size")}
    ahead = row(cluster, "prefetch")
    with cluster.connect() as connection:
        pid = connection.info.backend_pid
        connection.execute("SET max_parallel_workers_per_gather = 0")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (30000,)
        own = connection.execute("SELECT to_jsonb(p) FROM ogel.processes p WHERE pid = %s", (pid,)).fetchone()[0]
    blocks = cluster.sql("SELECT pg_relation_size('t') / 8192")[0][0]
    assert own["pages"] >= blocks * 0.9 and own["prefetched"] > blocks * 0.8, (own, blocks)
    after = {kind: row(cluster, "page_requests", f"kind = '{kind}'") for kind in before}
    assert after["prefetch"]["pages"] - before["prefetch"]["pages"] >= own["prefetched"]
    reads = after["page read"]
    assert 0 < reads["p50_ms"] <= reads["p99_ms"] and reads["max_ms"] * 2 >= reads["p99_ms"], reads
    # Other processes may be reading.
    wait_until(lambda: row(cluster, "page_requests", "kind = 'page read'")["unanswered"] == 0, "all requests are answered")

    def settled() -> dict | None:
        prefetch = row(cluster, "prefetch")
        return prefetch if prefetch["held"] == 0 else None

    # The server's own sessions prefetch, too, and hold pages for a moment.
    then = wait_until(settled, "the sessions are gone, nothing is held")
    assert then["used"] - ahead["used"] > blocks * 0.8
    assert then["issued"] == then["used"] + then["stale"] + then["unused"] + then["failed"] + then["held"]
    answers = cluster.sql("SELECT sum(answers) FROM ogel.page_request_latency WHERE kind = 'page read'")[0][0]
    assert answers >= reads["requests"]


def test_explain_shows_remote_reads(make_project: MakeProject):
    project = make_project(**NO_CACHES, track_io_timing="on")
    project.sql("CREATE TABLE t AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, 30000) i")
    project.sql("ANALYZE t")
    blocks = project.sql("SELECT pg_relation_size('t') / 8192")[0][0]
    for workers in (0, 2):
        with project.connect() as connection:
            connection.execute(f"SET max_parallel_workers_per_gather = {workers}")
            connection.execute("SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
            plan = [line for (line,) in connection.execute("EXPLAIN (ANALYZE, BUFFERS) SELECT count(*) FROM t")]
        text = "\n".join(plan)
        assert ("Workers Launched" in text) == (workers > 0), text
        assert "Buffers: shared" in text and "I/O Timings: shared read=" in text, text
        line = next(line for line in plan if line.startswith("Storage Buffers:"))
        fields = dict(part.split("=") for part in line.replace("file cache", "file_cache").split()[2:-1])
        assert int(fields["remote"]) >= blocks * 0.9 and int(fields["prefetched"]) > blocks * 0.5, text
        # Processes of a parallel scan of a small table take single blocks in turn: how many go together depends on who runs when.
        assert 0 < int(fields["requests"]) < blocks / (2 if workers else 4), text
    with project.connect() as connection:
        plan = connection.execute("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT count(*) FROM t").fetchone()[0]
    assert plan[0]["Plan"]["Shared Read Blocks"] > 0 and set(plan[0]) == {"Plan", "Planning", "Planning Time", "Triggers", "Execution Time"}


@pytest.mark.slow
def test_the_wal_step_by_step(watched: Project):
    watched.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")

    def settled():
        seen = row(watched, "lsn")
        # A background process can wait for a page at any time.
        return seen if seen["quorum_lag_bytes"] == seen["pageserver_lag_bytes"] == 0 and seen["waits_for"] == "" else None
    seen = wait_until(settled, "everything is ingested")
    assert lsn(seen["insert_lsn"]) >= lsn(seen["write_lsn"]) >= lsn(seen["quorum_lsn"]) >= lsn(seen["pageserver_last_record_lsn"])
    assert seen["commits_waiting"] == 0

    def reported():
        seen = row(watched, "lsn")
        positions = [seen[f"pageserver_{name}_lsn"] for name in ("last_record", "disk_consistent", "remote_consistent")]
        return positions if all(positions) else None
    last, disk, remote = map(lsn, wait_until(reported, "the supervisor has reported"))
    assert last >= disk >= remote > 0
    nodes = wait_until(lambda: watched.sql("SELECT node_id, lag_bytes FROM ogel.safekeepers WHERE lag_bytes = 0 ORDER BY 1"), "the safekeepers are known")
    assert [node for node, _ in nodes] == [1, 2, 3]


def test_who_waits_for_whom(make_isolated_project: MakeProject):
    # The catalog stays in memory, so that somebody can look while storage is away; the table does not fit.
    project = make_isolated_project(shared_buffers="16MB", **{"ogel.file_cache_size": "0"})
    project.sql("CREATE EXTENSION ogel")
    project.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 30000) i")
    watcher, reader, writer = project.connect(), project.connect(), project.connect()
    reader_pid, writer_pid = backend_pid(reader), backend_pid(writer)

    def watch(query: str):
        return watcher.execute(query).fetchall()

    look = "SELECT wait_event, waits_for FROM ogel.waiting WHERE pid = {}"
    said = "SELECT waits_for FROM ogel.lsn"
    watch(look.format(0)), watch(said)
    watcher.execute("SET statement_timeout = '20s'")
    reader.execute("SELECT count(*) FROM t")
    writer.execute("INSERT INTO t VALUES (-1)")
    with ThreadPoolExecutor() as pool:
        try:
            for name in ("safekeeper-2", "safekeeper-3"):
                project.cluster.chaos("stop", name)
            commit = pool.submit(writer.execute, "INSERT INTO t VALUES (0)")
            wait_until(lambda: watch(look.format(writer_pid)) == [("SyncRep", "safekeepers")], "the commit waits", 20)
            assert "1 commits wait for a quorum of safekeepers" in watch(said)[0][0]
        finally:
            for name in ("safekeeper-2", "safekeeper-3"):
                project.cluster.chaos("resume", name)
        commit.result(60)
        try:
            project.cluster.chaos("stop", "pageserver")
            read = pool.submit(lambda: reader.execute("SELECT count(*) FROM t").fetchall())
            wait_until(lambda: [("pageserver")] == [row[1] for row in watch(look.format(reader_pid))], "the read waits", 20)
            assert "wait for the pageserver" in watch(said)[0][0]
        finally:
            project.cluster.chaos("resume", "pageserver")
        assert read.result(60) == [(30002,)]
    waits = "SELECT sum(waits) > 0, max(waiting_now) FROM ogel.waits WHERE waits_for = 'pageserver'"
    wait_until(lambda: watch(waits) == [(True, 0)], "nobody waits any more", 20)
