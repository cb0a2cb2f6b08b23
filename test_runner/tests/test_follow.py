"""The life of a replica: where it starts, whom it outlasts, what it tells of its lag, what ends it (H65 to H69)."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, freeze, lsn, pg_bin, pgbench, wait_until
from harness.other_sessions import vacuum
from harness.page_proxy import PageProxy
from harness.preload import preloaded
from harness.replica import Replica

SMALL = {"shared_buffers": "1MB"}
WRITER = {"shared_buffers": "16MB", "autovacuum": "off", "ogel.file_cache_size": "0"}


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    """For tests that leave it well. It keeps no history that nobody needs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OGEL_RETENTION_S", "0")
        cluster = Cluster(WRITER)
        try:
            yield cluster.up()
        finally:
            cluster.remove()


@pytest.fixture
def forgetful(shared: Cluster) -> Cluster:
    shared.sql("CHECKPOINT")
    return shared


@pytest.fixture(scope="module")
def keeping() -> Iterator[Cluster]:
    cluster = Cluster({**WRITER, "max_prepared_transactions": "5", "max_connections": "150"})
    try:
        yield cluster.up()
    finally:
        cluster.remove()


def count(server: Replica, table: str) -> int:
    return int(server.sql(f"SELECT count(*) FROM {table}")[0][0])


def open_with_savepoints(session: psycopg.Connection, table: str, savepoints: int) -> None:
    session.execute("BEGIN")
    for number in range(savepoints):
        session.execute(f"SAVEPOINT s; INSERT INTO {table} VALUES ({number})")


def write_megabytes(cluster: Cluster, megabytes: int) -> None:
    """Of WAL that changes no page."""
    cluster.sql(
        "SELECT count(pg_logical_emit_message(true, 'filler', repeat('x', 1 << 20))) FROM generate_series(1, %s)",
        megabytes,
    )


def cutoff(cluster: Cluster) -> int:
    """Has the pageserver give up all history that it may."""
    path = cluster.timeline_path()
    cluster.http("pageserver", f"{path}/checkpoint", "POST")
    return lsn(cluster.http("pageserver", f"{path}/gc", "POST")["cutoff"])


def position(cluster: Cluster) -> int:
    return lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])


def wait_for_new_life(replica: Replica, pid: int) -> None:
    def is_another() -> bool:
        status = replica.status()
        return status["state"] == "running" and status["pid"] != pid

    wait_until(is_another, "the replica runs in a new life", 60)


def test_transactions_that_are_open_at_the_start_are_seen_when_they_commit(keeping: Cluster):
    """H65. A replica that took them for aborted would set hint bits, and never show their rows."""
    keeping.sql("CREATE TABLE opened (a int); CREATE TABLE locked (a int)")
    with keeping.connect() as plain, keeping.connect() as prepared, keeping.connect() as locker:
        open_with_savepoints(plain, "opened", 3)
        prepared.execute("BEGIN; INSERT INTO opened VALUES (10); PREPARE TRANSACTION 'early'")
        locker.execute("BEGIN; LOCK locked")
        keeping.sql("CHECKPOINT")
        redo = keeping.sql("SELECT redo_lsn::text FROM pg_control_checkpoint()")[0][0]
        keeping.sql("INSERT INTO opened SELECT generate_series(1, 100)")
        with Replica(keeping, SMALL) as replica:
            assert count(replica, "opened") == 100, "it opens with all that was committed, and nothing else"
            assert 0 <= lsn(redo) - lsn(replica.status()["start_lsn"]) <= 40
            with pytest.raises(psycopg.errors.LockNotAvailable):
                replica.sql("SET lock_timeout = '20ms'; TABLE locked")
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                replica.sql("INSERT INTO opened VALUES (0)")
            for session, end in [(plain, "COMMIT"), (prepared, "COMMIT PREPARED 'early'"), (locker, "COMMIT")]:
                session.execute(end)
            replica.catch_up()
            assert (count(replica, "opened"), count(replica, "locked")) == (104, 0)


def test_it_opens_with_all_that_was_committed(keeping: Cluster):
    """PostgreSQL delays commits only once it may open: so one that opens early does not catch up unseen."""
    keeping.sql("CREATE TABLE committed AS SELECT 1 AS a")
    with Replica(keeping, {**SMALL, "recovery_min_apply_delay": "1h"}) as replica:
        assert count(replica, "committed") == 1


def test_it_opens_beside_a_transaction_with_many_savepoints(keeping: Cluster):
    """H66. From the newest checkpoint it would stay closed until that has ended."""
    keeping.sql("CREATE TABLE nested (a int)")
    with keeping.connect() as session:
        open_with_savepoints(session, "nested", 100)
        keeping.sql("CHECKPOINT")
        with Replica(keeping, SMALL, start_within_s=30) as replica:
            assert count(replica, "nested") == 0
            session.execute("COMMIT")
            replica.catch_up()
            assert count(replica, "nested") == 100


def test_it_says_what_it_waits_for_where_no_good_checkpoint_is_kept(forgetful: Cluster):
    forgetful.sql("CREATE TABLE nested (a int)")
    replica = Replica(forgetful, {**SMALL, "hot_standby_feedback": "on"})
    with forgetful.connect() as session:
        open_with_savepoints(session, "nested", 100)
        xid = session.execute("SELECT pg_current_xact_id()::text").fetchall()[0][0]
        forgetful.sql("CREATE TABLE later ()")
        written = position(forgetful)
        wait_until(lambda: cutoff(forgetful) >= written, "the last checkpoint is given up")
        replica.spawn()
        try:
            wait_until(
                lambda: "run CHECKPOINT on the branch" in (replica.status().get("error") or ""),
                "it asks for a checkpoint",
            )
            forgetful.sql("CHECKPOINT")
            wait_until(
                lambda: f"oldest open transaction is {xid} " in (replica.status().get("error") or ""),
                "it names the transaction",
                30,
            )
            kept = "SELECT 1 FROM pg_replication_slots WHERE xmin IS NOT NULL"
            wait_until(lambda: forgetful.sql(kept), "H68: the writer keeps rows for it before it opens", 20)
            session.execute("COMMIT")
            session.execute("SELECT pg_log_standby_snapshot()")
            replica.catch_up()
            assert count(replica, "nested") == 100
        finally:
            replica.stop()


def test_a_branch_that_never_had_a_writer_is_followed_from_its_first_byte(keeping: Cluster):
    keeping.sql("CREATE TABLE inherited AS SELECT generate_series(1, 1000) a")
    with keeping.connect() as session:
        session.execute("BEGIN; INSERT INTO inherited VALUES (0); LOCK inherited")
        keeping.sql("CREATE TABLE behind_it ()")
        keeping.ogel("branch", "create", "fresh")
    with Replica(keeping, SMALL, branch="fresh") as replica:
        assert count(replica, "inherited") == 1000
        assert replica.status()["lag"] == {"bytes": 0, "seconds": 0}
        pid = replica.status()["pid"]
        keeping.sql("INSERT INTO inherited VALUES (1), (2)", branch="fresh")
        replica.catch_up()
        assert (count(replica, "inherited"), replica.status()["pid"]) == (1002, pid)


def test_it_starts_without_its_writer_and_follows_each_new_one(keeping: Cluster):
    keeping.sql("CREATE TABLE terms (a int)")
    rows = 0
    for end in ("stop", "kill"):
        session = keeping.connect()
        session.execute("INSERT INTO terms VALUES (1); COMMIT; BEGIN; INSERT INTO terms VALUES (0)")
        keeping.ogel("compute", end, "main")
        session.close()
        with Replica(keeping, SMALL) as replica, replica.connect() as reader:
            assert count(replica, "terms") == rows + 1
            keeping.ogel("compute", "start", "main")
            keeping.sql("INSERT INTO terms VALUES (2)")
            rows += 2
            replica.wait_for(position(keeping))
            assert reader.execute("SELECT count(*), min(a) FROM terms").fetchone() == (rows, 1)


def test_it_outlasts_each_safekeeper_and_the_pageserver(keeping: Cluster):
    keeping.sql("CREATE TABLE outlasted (a int)")
    pids = [keeping.node(f"safekeeper-{number}")["process"]["pid"] for number in (1, 2, 3)]
    with Replica(keeping, SMALL) as replica, keeping.connect() as writer, replica.connect() as reader:

        def commit_arrives() -> None:
            message = writer.execute("SELECT pg_logical_emit_message(true, 'test', '')::text").fetchall()[0][0]
            replica.wait_for(message, timeout_s=10)

        commit_arrives()
        for pid in pids:
            freeze(pid)
            try:
                commit_arrives()
            finally:
                os.kill(pid, signal.SIGCONT)
        assert "did not deliver the committed WAL" in keeping.log(replica.name), "one of them was the one that it read"
        for node in ("safekeeper-1", "pageserver"):
            keeping.chaos("kill", node)
            keeping.chaos("resume", node)
        writer.execute("INSERT INTO outlasted SELECT generate_series(1, 1000)")
        replica.catch_up()
        assert reader.execute("SELECT count(*) FROM outlasted").fetchone() == (1000,)


@pytest.mark.slow
def test_lag_is_told_with_the_query_that_causes_it_and_the_writer_keeps_nothing_for_it(forgetful: Cluster):
    """H68."""
    forgetful.sql("CREATE TABLE held AS SELECT generate_series(1, 1000) a")
    with Replica(forgetful, {**SMALL, "max_standby_streaming_delay": "-1"}) as replica, replica.connect() as report:
        report.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        report.execute("SELECT count(*) AS long_report FROM held")
        forgetful.sql("DELETE FROM held WHERE a < 1000")
        with forgetful.connect() as writer:
            vacuum(writer, "held")
        assert forgetful.sql("SELECT reltuples, relallvisible = relpages FROM pg_class WHERE relname = 'held'") == [
            (1, True)
        ]
        lag = wait_until(lambda: (lag := replica.status()["lag"]).get("held_by") and lag, "the query is named", 30)
        assert "long_report" in lag["held_by"] and lag["seconds"] >= 1 and lag["bytes"] > 0
        metric = re.search(r"^ogel_compute_replica_lag_seconds (\S+)", replica.http("/metrics"), re.M)
        assert metric and float(metric[1]) >= lag["seconds"]
        assert report.execute("SELECT count(*) FROM held").fetchone() == (1000,)
        report.execute("COMMIT")
        wait_until(lambda: replica.status()["lag"] == {"bytes": 0, "seconds": 0}, "it has caught up")
        replica.stop()


def test_a_slow_replica_keeps_its_history_until_it_stops(forgetful: Cluster):
    """H67."""
    forgetful.sql("CREATE TABLE slow AS SELECT i, 'then' AS state FROM generate_series(1, 5000) i")
    with Replica(forgetful, SMALL) as replica:
        replica.sql("SELECT pg_wal_replay_pause()")
        wait_until(lambda: replica.sql("SELECT pg_get_wal_replay_pause_state()") == [("paused",)], "replay pauses")
        for statement in ("UPDATE slow SET state = 'later'", "VACUUM slow", "CHECKPOINT", "CREATE TABLE after_slow ()"):
            forgetful.sql(statement)
        written, path = position(forgetful), forgetful.timeline_path()
        forgetful.chaos("kill", "pageserver")
        forgetful.chaos("resume", "pageserver")
        wait_until(lambda: lsn(forgetful.http("pageserver", path)["last_record_lsn"]) >= written, "all is ingested")
        assert cutoff(forgetful) <= lsn(replica.status()["replay_lsn"])
        forgetful.http("pageserver", f"{path}/compact?full=true", "POST")
        assert replica.sql("SELECT state, count(*) FROM slow GROUP BY 1") == [("then", 5000)]
        replica.stop()
    wait_until(lambda: cutoff(forgetful) >= written, "the history goes", 30)


def test_local_wal_is_bounded_and_who_falls_too_far_behind_starts_anew(forgetful: Cluster):
    with Replica(forgetful, SMALL, arguments=("--max-lag-mb", "48")) as replica:
        began = replica.status()
        first = min(replica.dir.glob("lives/*/pgdata/pg_wal/0*"))
        for _ in range(2):
            write_megabytes(forgetful, 17)
            replica.catch_up()
        wait_until(lambda: not first.exists(), "replayed WAL goes, without any checkpoint", 30)
        assert replica.status()["pid"] == began["pid"]
        replica.sql("SELECT pg_wal_replay_pause()")
        forgetful.sql("CHECKPOINT")
        write_megabytes(forgetful, 50)
        wait_for_new_life(replica, began["pid"])
        assert "more than the 48 MB" in forgetful.log(replica.name)
        assert lsn(replica.status()["start_lsn"]) > lsn(began["start_lsn"])
        replica.stop()


def test_a_backend_that_crashes_ends_the_life(keeping: Cluster):
    """H9: what Postgres knows of its pages begins at its start point."""
    with Replica(keeping, SMALL) as replica, replica.connect() as session:
        pid = replica.status()["pid"]
        os.kill(session.info.backend_pid, signal.SIGKILL)
        wait_for_new_life(replica, pid)
        assert [life.parent.name for life in replica.dir.glob("lives/*/pgdata")] == ["2"]


def test_it_starts_where_transactions_are_serializable_by_default(keeping: Cluster):
    """A standby refuses those, and the supervisor's own first query must not be one."""
    with Replica(keeping, {**SMALL, "default_transaction_isolation": "serializable"}) as replica:
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="cannot use serializable mode"):
            replica.sql("SELECT 1")
        with replica.connect(options=r"-c default_transaction_isolation=repeatable\ read") as session:
            assert session.execute("SELECT pg_is_in_recovery()").fetchone() == (True,)


def test_it_does_not_wait_for_a_pageserver_that_knows_no_replicas(keeping: Cluster):
    with PageProxy(keeping) as wire:
        wire.refusal = ("42601", "command not understood")
        command = Replica(keeping, SMALL, pageserver_port=wire.port).command()
        ended = subprocess.run(command, capture_output=True, text=True, timeout=15)
    assert ended.returncode != 0 and "pageserver is of an older version" in ended.stderr.splitlines()[-1]


def test_a_host_runs_replicas_beside_their_writer_and_shortens_their_start(keeping: Cluster):
    api, config = Api(keeping), keeping.config()
    port, wanted = (
        config["platform"]["host_port"],
        {"tenant": config["tenant"], "timeline": config["branches"][0]["timeline"], "follows": True},
    )

    def ask(path: str, method: str = "GET") -> str:
        with urllib.request.urlopen(
            urllib.request.Request(f"http://127.0.0.1:{port}/v1/computes/{path}", method=method), timeout=30
        ) as answer:
            return str(answer.read().decode())

    def redo() -> int:
        return lsn(keeping.sql("SELECT redo_lsn::text FROM pg_control_checkpoint()")[0][0])

    # It would end computes that it has not asked for.
    keeping.chaos("kill", "control-plane")
    write_megabytes(keeping, 5)
    written, leased = position(keeping), keeping.http("pageserver", keeping.timeline_path())["leases"].keys()
    for name in ("first", "second"):
        assert api.node(port, f"/v1/computes/{name}", {**wanted, "settings": SMALL})["state"] == "running"
        assert redo() >= written
    keeping.sql("CREATE ROLE newcomer")
    wait_until(lambda: "newcomer" in ask("first/catalog"), "the replica tells of the new role")
    wait_until(
        lambda: api.node(port, "/v1/computes/second")["lag"] == {"bytes": 0, "seconds": 0}, "the host tells the lag"
    )
    metrics = ask("second/metrics?fresh=true")
    assert "ogel_compute_replica_lag_bytes" in metrics and 'datname="postgres"' in metrics
    for name in ("first", "second"):
        ask(name, "DELETE")
    assert keeping.http("pageserver", keeping.timeline_path())["leases"].keys() <= leased
    keeping.chaos("resume", "control-plane")


@pytest.mark.heavy
def test_the_books_balance_from_the_first_answer_whenever_it_starts(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_buffers="64MB").up()
    pgbench(cluster, "-i", "-q", "-s", "1")
    books = """SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
                      (SELECT coalesce(sum(delta), 0) FROM pgbench_history), (SELECT count(*) FROM pgbench_history)"""
    with subprocess.Popen(
        [pg_bin("pgbench"), "-n", "-c", "4", "-R", "200", "-T", "600", cluster.url()], stdout=subprocess.DEVNULL
    ) as load:
        try:
            for start in range(12):
                if start % 3:
                    cluster.sql("CHECKPOINT")
                committed = cluster.sql("SELECT count(*) FROM pgbench_history")[0][0]
                with Replica(cluster, {"shared_buffers": ("1MB", "64MB")[start % 2]}) as replica:
                    for _ in range(3):
                        accounts, tellers, history, rows = replica.sql(books)[0]
                        assert accounts == tellers == history and rows >= committed
            assert load.poll() is None
        finally:
            load.terminate()


LATE_FIRST_WAL = r"""
#include <sys/socket.h>
#include <time.h>
ssize_t send(int socket, const void *message, size_t size, int flags) {
    static int sent = 0;
    const char *bytes = message;
    /* Copy data that is longer than a keepalive, which may come in front of it */
    if (size > 60 && bytes[0] == 'd' && (bytes[5] == 'w' || bytes[5] == 'k') && sent++ == 0)
        for (struct timespec left = {2, 0}; nanosleep(&left, &left) != 0;) {}
    return sendto(socket, message, size, flags, NULL, 0);
}
"""


@pytest.mark.slow
def test_it_has_the_limits_of_a_writer_that_has_just_started(
    make_cluster: Callable[..., Cluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """Else it starts anew when they arrive, and its first sessions end (H69)."""
    monkeypatch.setenv("OGEL_PG_MANIFEST", preloaded(tmp_path, LATE_FIRST_WAL))
    cluster = make_cluster(**WRITER, max_connections="120").up()
    with Replica(cluster, SMALL) as replica:
        assert replica.sql("SHOW max_connections") == [("120",)]
        assert "restarting the replica" not in cluster.log(replica.name)


def test_it_has_the_writers_limits_also_when_they_grow(make_cluster: Callable[..., Cluster]):
    """H69. With tokens, of which Postgres' settings have none."""
    cluster = make_cluster(**WRITER, max_connections="120").up("--auth")
    config = cluster.config()
    secret = cluster.ogel(
        "token",
        "--key",
        str(cluster.dir / "auth/key"),
        "--tenant",
        config["tenant"],
        "--timeline",
        config["branches"][0]["timeline"],
    )
    replica = Replica(cluster, {**SMALL, "max_connections": "20"}, environment={"OGEL_AUTH_TOKEN": secret["token"]})
    with replica:
        assert replica.sql("SHOW max_connections") == [("120",)]
        pid = replica.status()["pid"]
        told = [
            str(replica.sql("SELECT setting FROM pg_settings")),
            Path(f"/proc/{pid}/cmdline").read_text(),
            replica.postgres_log(),
        ]
        assert not any(secret["token"] in text for text in [*told, cluster.log(replica.name)])
        cluster.ogel("compute", "stop", "main")
        writer = Replica(cluster, {**SMALL, "max_connections": "130"}, environment=replica.environment)
        with subprocess.Popen(
            [word for word in writer.command() if word != "--follow"],
            env={**os.environ, **replica.environment},
            stderr=subprocess.DEVNULL,
        ) as process:
            try:
                wait_for_new_life(replica, pid)
            finally:
                process.terminate()
        assert replica.sql("SHOW max_connections") == [("130",)]
