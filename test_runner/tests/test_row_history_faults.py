"""Row history across restores, upgrades, transaction ID wraparound and killed processes."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException
from pathlib import Path

import psycopg
import pytest

from harness.aged_template import XIDS_PER_SEGMENT, AgedTemplate
from harness.api import Api
from harness.cluster import PG_MAJORS, Cluster, lsn, pg_bin, pgbench, pgbench_invariants, row, wait_until
from harness.project import MakeProject
from harness.row_history import Project, commit, position, rows
from test_restore import store_pages

MakeCluster = Callable[..., Cluster]


def restored_without_last_wal(old: Cluster, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """The store has all pages, but not the WAL of the unfinished segment."""
    store = os.environ["OGEL_REMOTE"]
    store_pages(old)
    old.ogel("down", "--immediate")
    shutil.rmtree(old.dir)
    monkeypatch.delenv("OGEL_REMOTE")
    new = make_cluster()
    assert json.loads(new.run("--json", "restore", store).stdout)["without_last_wal"] == ["main/main"]
    return new


def test_r5_wal_that_a_restore_filled_in_requires_a_full_comparison(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("OGEL_REMOTE", f"file://{tmp_path / 'objects'}")
    old = make_cluster().up()
    with old.connect() as db:
        db.execute("CREATE TABLE t AS SELECT generate_series(1, 100) a")
        start = position(db)
        db.execute("DELETE FROM t WHERE a > 10")
    new = restored_without_last_wal(old, make_cluster, monkeypatch)
    refused = new.run("diff", f"@{start}")
    assert (refused.returncode, "--full" in refused.stderr) == (1, True)
    assert new.ogel("diff", f"@{start}", "--full")["tables"][0]["deleted"] == 90
    assert new.ogel("history")["is_incomplete"]


@pytest.mark.slow
def test_r4_missing_wal_does_not_hide_a_conversion(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("OGEL_REMOTE", f"file://{tmp_path / 'objects'}")
    old, names = make_cluster().up(), ("keyless", "keyed", "untouched")
    with old.connect() as db:
        db.execute("CREATE TABLE keyless (id int); CREATE TABLE untouched (id int)")
        db.execute("CREATE TABLE keyed (id int PRIMARY KEY, note text)")
        db.execute("INSERT INTO keyless VALUES (1)")
        xids = {name: str(commit(db, f"INSERT INTO {name} VALUES (2)")) for name in names}
        db.execute("SELECT pg_switch_wal()")
        db.execute("ALTER TABLE keyless ALTER id TYPE int USING id + 1; ALTER TABLE keyless RENAME id TO number")
        db.execute("ALTER TABLE keyed RENAME note TO remark")
        db.execute("VACUUM FULL keyed")
        segment, path = lsn(position(db)) >> 24 << 24, old.timeline_path()
    wait_until(lambda: lsn(old.http("safekeeper-1", path)["backup_lsn"]) >= segment, "the segment is archived")
    new = restored_without_last_wal(old, make_cluster, monkeypatch)
    refused = new.run("undo", xids["keyless"], "--yes")
    assert (refused.returncode, new.sql("TABLE keyless ORDER BY 1")) == (1, [(2,), (3,)])
    assert "column number " in refused.stderr
    warnings = [new.ogel("undo", xids[name], "--yes").get("warnings", []) for name in names[1:]]
    assert [any("WAL" in warning for warning in own) for own in warnings] == [True, False]
    assert new.sql("SELECT id FROM keyed UNION ALL TABLE untouched") == []


@pytest.mark.slow
def test_a_merge_is_refused_if_its_base_is_lost(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The base of one branch expires, and a reset of the parent discards that of the other."""
    monkeypatch.setenv("OGEL_RETENTION_S", "0")
    project = make_isolated_project()

    def check_refusal(branch: str) -> None:
        before = project.sql("TABLE t")
        refused = project.run("branch", "merge", branch, "--yes")
        assert (refused.returncode, "base of this merge" in refused.stderr) == (1, True), refused.stderr
        assert project.sql("TABLE t") == before

    project.sql("CREATE TABLE t (id int)")
    project.ogel("branch", "create", "expired")
    project.sql("INSERT INTO t VALUES (1)", branch="expired")
    merged = project.ogel("branch", "merge", "expired", "--yes")["source_lsn"]
    path = project.timeline_path("expired")

    def expire() -> bool:
        project.sql("INSERT INTO t VALUES (2)", branch="expired")
        project.cluster.http("pageserver", f"{path}/checkpoint", "POST")
        return lsn(project.cluster.http("pageserver", f"{path}/gc", "POST")["cutoff"]) > lsn(merged)

    wait_until(expire, "the last merge is before the retained history")
    check_refusal("expired")

    project.ogel("branch", "create", "later")
    project.sql("INSERT INTO t VALUES (3)", branch="later")
    project.ogel("branch", "reset", "main", "--from", "expired")
    check_refusal("later")


@pytest.mark.slow
def test_r8_history_spans_a_major_upgrade(make_cluster: MakeCluster) -> None:
    project = Project(make_cluster().up(), "old", min(PG_MAJORS))
    with project.connect() as db:
        db.execute("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT generate_series(1, 2000), 0")
        db.execute("CREATE TABLE gone AS SELECT 1 id")
        start = position(db)
        xid = commit(db, "DELETE FROM t WHERE id = 5; DROP TABLE gone")
        dropped = position(db)
    project.ogel("upgrade", "main", "--yes")
    with project.connect() as db:
        later = commit(db, "UPDATE t SET v = 1 WHERE id = 1500")
        assert project.changed_rows(("main", start), ("main", position(db))) == {
            "gone": [(["1"], None)],
            "t": [(["5", "0"], None), (["1500", "0"], ["1500", "1"])],
        }
        assert project.ogel("diff", f"@{dropped}")["schema"] == ""
        listed = project.ogel("history", "--since", start)["transactions"]
        assert [(one["xid"], len(one["tables"])) for one in listed if one["tables"]] == [(later, 1), (xid, 2)]
        assert project.undo(xid)["outcome"] == "applied"
        assert (row(db, "SELECT count(*), sum(v) FROM t"), rows(db, "gone")) == ((2000, 1), [(1,)])


@pytest.mark.slow
def test_a_transaction_that_spans_wraparound_is_undone(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    with tempfile.TemporaryDirectory(prefix="ogel-test-") as directory:
        os.chmod(directory, 0o755)
        template = AgedTemplate(Path(directory), 2**32 // XIDS_PER_SEGMENT - 1)
        template.add_transactions(2**32 - 200 - template.first_xid)
        cluster.prefix = template.finish()
        with cluster.up().connect() as db, cluster.connect() as other:
            db.execute("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 1), (2, 2)")
            db.execute("BEGIN; UPDATE t SET v = 0 WHERE id = 1")
            last = max(commit(other, "UPDATE t SET v = v + 1 WHERE id = 2") for _ in range(210))
            xid = int(row(db, "SELECT pg_current_xact_id()::text")[0])
            db.execute("SAVEPOINT s; INSERT INTO t VALUES (3, 3); COMMIT")
            assert xid < 2**32 < last
            assert [one["xid"] for one in cluster.ogel("history", "--limit", "2")["transactions"]] == [xid, last]
            (value,) = row(db, "SELECT v FROM t WHERE id = 2")
            for undone in xid, last % 2**32:
                assert cluster.ogel("undo", str(undone), "--yes")["outcome"] == "applied"
            assert rows(db, "t") == [(1, 1), (2, value - 1)]


@contextmanager
def load(cluster: Cluster) -> Iterator[None]:
    """Runs pgbench, and starts it again whenever a kill ends it."""
    command, stop = [pg_bin("pgbench"), "-n", "-c2", "-R50", "-T2", cluster.url()], threading.Event()

    def run() -> None:
        while not stop.is_set():
            subprocess.run(command, capture_output=True, check=False)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def undo_and_kill(cluster: Cluster, xid: int, victim: str, step: str) -> None:
    """Kills a process when the undo reports `step`, or while it waits for a lock after writing its first table."""
    api = Api(cluster)
    project = api.ask("GET", "/projects")["projects"][0]["id"]
    url = f"{api.url.removesuffix('/api/v2')}/ogel/v1/projects/{project}/branches/main/undo"
    request = urllib.request.Request(url, json.dumps({"xid": xid}).encode(), {"authorization": f"Bearer {api.key}"})
    pid = None if victim.startswith("compute") else cluster.node(victim)["process"]["pid"]
    with suppress(OSError, HTTPException, psycopg.OperationalError), cluster.connect() as blocker:
        blocker.execute(f"SELECT pg_advisory_lock({1 if step == 'writing' else 2})")
        with urllib.request.urlopen(request, timeout=120) as response:
            reported = {"writing": "applying", "committed": '"apply"'}.get(step, step)
            assert any(reported in line.decode() for line in response), step
            if step == "writing":
                waiting = "SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
                wait_until(lambda: blocker.execute(waiting).fetchone(), "the undo is writing")
            if pid is None:
                cluster.chaos("kill", victim)
                cluster.chaos("resume", victim)
            else:
                os.kill(pid, signal.SIGKILL)
            blocker.execute("SELECT pg_advisory_unlock_all()")
            response.read()


@pytest.mark.heavy
@pytest.mark.timeout(3600)
def test_a_kill_leaves_the_undo_complete_or_absent(make_cluster: MakeCluster) -> None:
    pgbench(cluster := make_cluster().up(), "-i", "-q")
    cluster.sql("""CREATE TABLE tickets AS SELECT generate_series(1, 500) id;
        CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN PERFORM pg_catalog.pg_advisory_xact_lock(1); RETURN NULL; END';
        CREATE TRIGGER pause BEFORE INSERT ON tickets EXECUTE FUNCTION pause();
        ALTER TABLE tickets ENABLE ALWAYS TRIGGER pause""")
    state = "SELECT (SELECT count(*) FROM tickets), count(*) FROM pgbench_accounts WHERE aid <= 2000 AND filler = 'x'"
    absent, complete = [(0, 2000)], [(500, 0)]

    def read_state() -> object:
        with suppress(psycopg.OperationalError):
            return cluster.sql(state)
        return None

    def retry(xid: int) -> bool:
        done = cluster.run("undo", str(xid), "--yes")
        return done.returncode == 0 or "already undone" in done.stderr

    victims = ["control-plane", "host", "pageserver", "compute-main"]
    steps = ["starting", "reading", "comparing", "applying", "writing", "committed"]
    with load(cluster):
        for victim, step in itertools.product(victims, steps):
            with cluster.connect() as db:
                xid = commit(db, "DELETE FROM tickets; UPDATE pgbench_accounts SET filler = 'x' WHERE aid <= 2000")
            undo_and_kill(cluster, xid, victim, step)
            found = wait_until(read_state, "the compute accepts connections")
            print(victim, step, "complete" if found == complete else "absent", flush=True)
            assert found in (absent, complete)
            wait_until(lambda xid=xid: retry(xid), "the retry succeeds")  # type: ignore[misc]
            assert cluster.sql(state) == complete
    assert pgbench_invariants(cluster) > 0
    Api(cluster).wait_until_whole()


@pytest.mark.slow
def test_an_undo_uses_pgpassword_if_no_password_is_stored(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {
        "OGEL_AUTH": "scram-sha-256",
        "OGEL_PASSWORD": "for a test",
        "PGPASSWORD": "for a test",
    }.items():
        monkeypatch.setenv(name, value)
    cluster = make_cluster().up("--auth")
    with cluster.connect() as db:
        db.execute("CREATE TABLE t AS SELECT 1 id")
        xid = commit(db, "DELETE FROM t")
        with monkeypatch.context() as patch:
            patch.delenv("PGPASSWORD")
            assert cluster.run("undo", str(xid), "--yes").returncode == 1
        cluster.ogel("undo", str(xid), "--yes")
        assert rows(db, "t") == [(1,)]
