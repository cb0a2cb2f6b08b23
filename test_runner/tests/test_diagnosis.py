"""The activity history and `ogel diagnose`. libs/activity tests the rules, and the control plane the size limits."""

from __future__ import annotations

import json
import os
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.cluster import NO_CACHES, Cluster, backend_pid, freeze, row, wait_until
from harness.console import CONSOLE, MISSING
from harness.incidents import History, findings, is_found, repeating, running
from harness.masking import Masked
from harness.project import MakeProject, Project

SECRET = "hunter2"
MARKUP = "<img src=x>"
# A role name that would clear a terminal, in its 7-bit and 8-bit forms.
ESCAPES = "x\x1b[2J\x9b2J"


@contextmanager
def frozen(cluster: Cluster, *nodes: str) -> Iterator[None]:
    pids = [cluster.node(node)["process"]["pid"] for node in nodes]
    freeze(*pids)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def suspend(project: Project) -> None:
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    wait_until(project.is_suspended, "the compute is suspended")


def restart_control_plane(project: Project) -> None:
    project.cluster.chaos("kill", "control-plane")
    project.cluster.chaos("resume", "control-plane")
    wait_until(lambda: project.run("branch", "list").returncode == 0, "the control plane responds")


def warnings(project: Project) -> set[str]:
    health = project.api.ask("GET", "/ogel/v1/health")
    own = [finding for finding in health["findings"] if finding["subject"] == f"{project.name}/main"]
    assert {finding["status"] for finding in own} <= {"warning"}
    return {finding["check"] for finding in own}


def statement_texts(report: Any) -> set[str]:
    return {one["statement"]["text"] for one in report["statements"]}


def blocker_pids(report: Any) -> set[int | None]:
    return {one["blocker"].get("pid") for one in report["blockers"]}


def stored_rows(cluster: Cluster) -> int:
    with closing(sqlite3.connect(cluster.dir / "control-plane/series.sqlite")) as file:
        query = "SELECT (SELECT count(*) FROM activity_minute) + (SELECT count(*) FROM activity_text)"
        return int(file.execute(query).fetchone()[0])


def test_g1_g2_g3_g5_an_incident_is_sampled_without_sql_and_read_after_a_suspension(make_isolated_project: MakeProject):
    """A lock queue, exhausted connections, a frozen pageserver and a lost quorum, all at once."""
    shop = make_isolated_project(max_connections="12", **NO_CACHES)
    history = History(shop)
    shop.sql(f"""CREATE ROLE "{ESCAPES}" LOGIN PASSWORD '{SECRET}'; CREATE TABLE orders (note text)""")
    shop.sql(f'GRANT ALL ON orders TO "{ESCAPES}"')
    shop.sql("CREATE TABLE cold WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 50000) AS n")
    queued = {"ALTER TABLE; COMMIT", "SELECT * FROM orders WHERE note = $1"}
    with ExitStack() as stack:
        role = shop.connect().info.user.replace(shop.name, ESCAPES, 1)
        holder = stack.enter_context(shop.connect(user=role, password=SECRET, application_name="holder"))
        holder.execute("BEGIN")
        head = backend_pid(holder)
        holder.execute(f"INSERT INTO orders VALUES ('{SECRET}') /* {SECRET} */")
        migration, reader, cold, writer = sessions = [stack.enter_context(shop.connect()) for _ in range(4)]
        for session in sessions:
            session.execute("BEGIN")
        migration_pid = backend_pid(migration)
        writer.execute("INSERT INTO cold VALUES (0)")
        cold.execute("SELECT sum(n) FROM cold")
        with ExitStack() as statements:
            statements.callback(holder.close)
            statements.enter_context(running(migration, f"ALTER TABLE orders ADD b text DEFAULT '{SECRET}'; COMMIT"))
            history.wait_until(lambda report: report["blockers"], "the migration waits")
            statements.enter_context(running(reader, f"SELECT * FROM orders WHERE note = '{SECRET}' -- {SECRET}"))
            statements.callback(holder.close)
            history.wait_until(lambda report: queued <= statement_texts(report), "the reader waits")
            fill_connections(shop, stack)
            with ExitStack() as storage, frozen(shop.cluster, "pageserver", "safekeeper-1", "safekeeper-2"):
                storage.enter_context(running(cold, "SELECT max(n) FROM cold"))
                storage.enter_context(running(writer, "COMMIT"))
                wanted = {"lock_queue", "connections", "pageserver_stalled", "quorum_lost"}
                history.wait_until(lambda report: wanted <= findings(report).keys(), "all causes are found")
                # A slow statement of the setup can count for the same causes.
                history.wait_for("pageserver_stalled", "max(n)")
                history.wait_for("quorum_lost", "COMMIT")
            wait_until(lambda: history.read() and "connections" in warnings(shop), "the health model warns")
            assert blocker_pids(history.read()) <= {head, None}
    wait_until(lambda: not warnings(shop), "the warning ends")

    # Nothing reads the history between this statement and the suspension.
    shop.sql("SELECT pg_sleep(2.1)")
    suspend(shop)
    restart_control_plane(shop)
    with frozen(shop.cluster, "pageserver"):
        history.wait_until(lambda report: "SELECT pg_sleep($1)" in statement_texts(report), "the last minute is stored")
        as_json, text = shop.run("--json", "diagnose"), shop.run("diagnose", "--since", "10m")
    assert (as_json.returncode, text.returncode) == (0, 0), as_json.stderr + text.stderr
    assert shop.is_suspended()
    report = json.loads(as_json.stdout)
    found = findings(report)
    blocker = found["lock_queue"]["blocker"]
    assert (blocker["pid"], blocker["state"], blocker["session"]["role"]) == (head, "idle in transaction", ESCAPES)
    assert blocker["session"]["statement"]["text"] == "INSERT INTO orders VALUES ($1)"
    # After the holder has left, the migration blocks the reader until it commits.
    assert blocker_pids(report) <= {head, migration_pid, None}
    assert found["pageserver_stalled"]["statement"]["text"] == "SELECT max(n) FROM cold"
    assert found["quorum_lost"]["statement"]["text"] == "COMMIT"
    texts = statement_texts(report)
    assert {"SELECT * FROM orders WHERE note = $1", "SELECT pg_sleep($1)"} <= texts
    # The text from pg_stat_statements replaces the sampled one if the metrics were read after the migration.
    assert {"ALTER TABLE; COMMIT", "ALTER TABLE"} & texts
    assert report["sampled_s"][0] == 0 and report["load"][0]["sessions"][0] is None
    assert str(head) in text.stdout
    assert not {"\x1b", "\x9b"} & set(text.stdout + as_json.stdout)
    assert SECRET not in as_json.stdout
    assert all(SECRET.encode() not in file.read_bytes() for file in shop.cluster.dir.glob("control-plane/series.*"))
    for options in (["--since", "0/1F"], ["--since", "1h", "--until", "2h"], ["--at", "20 days ago"]):
        assert shop.run("diagnose", *options).returncode == 1

    assert stored_rows(shop.cluster) > 0
    shop.remove()
    shop.cluster.chaos("kill", "control-plane")
    shop.cluster.chaos("resume", "control-plane")
    wait_until(lambda: stored_rows(shop.cluster) == 0, "the purged project's history is deleted")


def test_calls_include_a_first_run_and_survive_texts_in_other_encodings(project: Project) -> None:
    history = History(project)

    def wait_for_call(text: str) -> None:
        history.wait_until(lambda report: text in {one["statement"]["text"] for one in report["calls"]}, text)

    # Windows-1252 has no character 0x81.
    for encoding, byte in {"sql_ascii": b"\xf6", "win1252": b"\x81"}.items():
        project.sql(
            f"CREATE DATABASE {encoding} TEMPLATE template0 ENCODING {encoding} LOCALE_PROVIDER libc LOCALE 'C'"
        )
        with project.connect(dbname=encoding, client_encoding=encoding) as legacy:
            legacy.execute(b"SELECT /* %b */ 1 FROM pg_am" % byte)
            if encoding == "win1252":
                legacy.execute(b'SELECT 1 AS "gr\xf6\xdfe" FROM pg_cast LIMIT 1')
    project.sql("CREATE EXTENSION pg_stat_statements")
    assert project.sql("SELECT calls FROM pg_stat_statements WHERE query ~ 'größe'") == [(1,)]

    with project.connect() as holder, project.connect() as waiter:
        holder.execute("BEGIN; SELECT pg_advisory_xact_lock(1, 1) AS held FROM pg_am LIMIT 1")
        with running(waiter, "SELECT pg_advisory_xact_lock(1, 1)"), holder:
            wait_until(lambda: project.sql("SELECT 1 FROM pg_locks WHERE NOT granted"), "the statement waits")
            project.sql("SELECT pg_sleep(0.1)")
            wait_for_call("SELECT pg_sleep($1)")
    wait_for_call("SELECT pg_advisory_xact_lock($1, $2)")


@pytest.mark.slow
def test_g1_logins_that_wait_for_a_locked_catalog_are_sampled(project: Project):
    history, url = History(project), project.url()
    with ThreadPoolExecutor(2) as pool:
        lock = pool.submit(project.superuser_sql, "LOCK pg_class, pg_authid; SELECT pg_sleep(15)")
        history.wait_until(lambda report: any(one["event"] == "PgSleep" for one in report["waits"]), "it is locked")
        login = pool.submit(lambda: psycopg.connect(url, options="-c work_mem=5MB").close())
        history.wait_for("lock_queue")
        assert not lock.done()
        login.result(120)
    # The text is that of both statements until pg_stat_statements knows the second.
    assert "pg_sleep" in findings(history.read())["lock_queue"]["blocker"]["session"]["statement"]["text"]


def fill_connections(project: Project, stack: ExitStack) -> None:
    """Leaks transactions until a client has to wait in the proxy. That client ends with the stack."""
    pool = stack.enter_context(ThreadPoolExecutor(1))
    leaked = stack.enter_context(ExitStack())
    query = """
        SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
            - current_setting('reserved_connections')::int
            - (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start IS NOT NULL
               AND application_name <> 'ogel-supervisor' OR backend_type IS NULL AND usename = %s)"""

    def leak() -> psycopg.Connection:
        connection = leaked.enter_context(closing(project.connect(application_name="leaky")))
        connection.execute("BEGIN")
        return connection

    late = project.connect(application_name="late")
    stack.callback(late.close)
    for _ in range(row(leak(), query, ESCAPES)[0]):
        leak()
    pool.submit(late.execute, "SELECT 1")


def stage_lock_queue(shop: Project, history: History) -> list[str]:
    with shop.connect(application_name=MARKUP) as holder, shop.connect() as migration, shop.connect() as reader:
        holder.execute("BEGIN")
        pid = backend_pid(holder)
        holder.execute("UPDATE accounts SET balance = 1")
        with running(migration, "ALTER TABLE accounts ADD note text"), ExitStack() as stack:
            history.wait_for("lock_queue")
            stack.enter_context(running(reader, "SELECT balance FROM accounts"))
            stack.callback(holder.close)
            history.wait_until(lambda _: "lock" in warnings(shop), "the health model warns")
            assert shop.api.ask("GET", "/ogel/v1/health")["healthy"]
            assert ("lock", "warning") in {
                (one["check"], one["status"]) for one in shop.cluster.ogel("status")["findings"]
            }
    return ["Lock", f"process {pid}", MARKUP, "UPDATE accounts SET balance = $1"]


def stage_leak(shop: Project, history: History) -> list[str]:
    with ExitStack() as stack:
        fill_connections(shop, stack)
        history.wait_for("connections")
        history.wait_until(lambda report: any(one["class"] == "pool" for one in report["waits"]), "a client waits")
    return ["Pool", "leaky"]


def stage_load(shop: Project, history: History, cause: str, statement: str, shown: str) -> str:
    with shop.connect() as connection, repeating(connection, statement):
        history.wait_for(cause, shown)
    return shown


def stage_outage(shop: Project, history: History, cause: str, nodes: list[str], statement: str, *values: str) -> str:
    """The first value makes the statement known to pg_stat_statements; with the second it waits for the nodes."""
    with shop.connect() as connection, ExitStack() as stack:
        connection.execute(statement.replace("$1", values[0]).encode())
        with frozen(shop.cluster, *nodes):
            stack.enter_context(running(connection, statement.replace("$1", values[1])))
            history.wait_for(cause, statement)
    return statement


def stage_cold_cache(shop: Project, history: History) -> list[str]:
    """The table has more pages than a resumed compute reloads, and the suspension discards the file cache.

    A single session can finish within two seconds, which is too short for a finding. All sessions run the same
    statement, because a minute names only its largest groups of statement and wait.
    """
    lookup, sessions = "PERFORM note FROM archive WHERE id = n * 7919 % 60000", 16
    shop.sql("CREATE SEQUENCE starts")
    first = f"(nextval('starts') % {sessions})::int"
    loops = [f"DO $$ BEGIN FOR n IN {first}..60000 BY {sessions} LOOP {lookup}; END LOOP; END $$"] * sessions

    def is_found_after_lookups() -> bool:
        suspend(shop)
        with ThreadPoolExecutor(sessions) as pool:
            list(pool.map(shop.sql, loops))
        return is_found(history.read(), "cold_cache", "DO")

    wait_until(is_found_after_lookups, "the history shows the cold cache", 300)
    assert "pageserver_stalled" not in findings(history.read())
    return ["Pageserver", "DO"]


def stage_backpressure(shop: Project, history: History) -> list[str]:
    flood = "SELECT count(pg_logical_emit_message(false, 'x', repeat('x', 8000))) FROM generate_series(1, {})"
    with shop.connect() as connection, ExitStack() as stack:
        connection.execute(flood.format(1).encode())
        with frozen(shop.cluster, "pageserver"):
            stack.enter_context(running(connection, flood.format(70_000)))
            history.wait_for("backpressure", "pg_logical_emit_message")
    return ["Backpressure", "pg_logical_emit_message"]


@pytest.mark.slow
@pytest.mark.timeout(1500)
@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
def test_eight_incidents_are_named_afterward(make_isolated_project: MakeProject, tmp_path: Path):
    shop = make_isolated_project()
    history = History(shop)
    history.wait_until(lambda report: shop.sql("SELECT 1") and sum(report["sampled_s"]) > 5, "a quiet period passes")
    assert shop.ogel("diagnose")["findings"] == []
    shop.sql("CREATE TABLE accounts AS SELECT 0 AS balance")
    rows = "SELECT n AS id, n AS customer, repeat('x', {}) AS note FROM generate_series(1, {}) n"
    shop.sql(f"CREATE TABLE orders AS {rows.format(200, 20_000)}")
    for table, pages in {"events": 10_000, "archive": 60_000}.items():
        shop.sql(f"CREATE TABLE {table} WITH (fillfactor = 10, autovacuum_enabled = off) AS {rows.format(500, pages)}")
    shop.sql("CREATE INDEX ON archive (id); ANALYZE archive, orders")
    # With more pages, this statement would also count as one that lacks an index.
    read = ("SELECT max(note) FROM events WHERE ctid < $1", "'(1,0)'", "'(400,0)'")
    write = ("UPDATE accounts SET balance = $1", "2", "3")
    scan = "SELECT * FROM orders WHERE customer = 7"
    hashes = "SELECT max(md5(n::text)) FROM generate_series(1, 20000) n"
    safekeepers = ["safekeeper-1", "safekeeper-2"]
    # A stage ends as soon as its statement has most of its cause's time, so no later stage may add to that cause. The
    # backpressure stage can also stall page reads and commits.
    expected = {
        "lock_queue": stage_lock_queue(shop, history),
        "connections": stage_leak(shop, history),
        "missing_index": ["CPU", stage_load(shop, history, "missing_index", scan, "WHERE customer = $1")],
        "cold_cache": stage_cold_cache(shop, history),
        "backpressure": stage_backpressure(shop, history),
        "pageserver_stalled": ["Pageserver", stage_outage(shop, history, "pageserver_stalled", ["pageserver"], *read)],
        "quorum_lost": ["Quorum", stage_outage(shop, history, "quorum_lost", safekeepers, *write)],
        "cpu": ["CPU", stage_load(shop, history, "cpu", hashes, "md5")],
    }
    suspend(shop)
    restart_control_plane(shop)

    found: dict[str, Any] = findings(shop.ogel("diagnose"))
    text = shop.run("diagnose").stdout
    (tmp_path / "diagnose.txt").write_text(text)
    for cause, (wait, *names) in expected.items():
        assert found[cause]["class"] == wait.lower()
        assert all(name in json.dumps(found[cause]) and name in text for name in names), found[cause]
    console = shop.cluster.ogel("console", "--print")["console"].rstrip("/")
    options = ["--project", f"{console}/projects/{shop.id}", "--findings", json.dumps(expected), "--out", str(tmp_path)]
    env = os.environ | {"OGEL_API_KEY": shop.api.key}
    subprocess.run(["node", "test/diagnosis.mjs", *options], cwd=CONSOLE, env=env, check=True, timeout=540)
    assert shop.is_suspended()


@pytest.mark.slow
def test_g3_the_copy_into_a_masked_project_is_not_recorded(project: Project) -> None:
    """The constraint makes the copy last for several samples."""
    project.sql("CREATE TABLE t (id int PRIMARY KEY CHECK (pg_sleep(3) IS NOT NULL)); INSERT INTO t VALUES (1)")
    masked = Masked(project, f"{project.name}-masked", '[tables."public.t"]\nkeep = ["id"]')
    try:
        history, own = History(masked), "SELECT pg_sleep($1)"

        def statements() -> set[str]:
            return {one["statement"]["text"] for one in history.read()["statements"]}

        wait_until(lambda: masked.sql("SELECT pg_sleep(1)") and own in statements(), "its own use is recorded")
        assert "COPY" not in statements()
    finally:
        masked.remove()
