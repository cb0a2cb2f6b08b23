"""The session routes, and the key for the engineer on call (G10). test_keys.py tries that key on every route."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import RELEASE, backend_pid, wait_until
from harness.console import CONSOLE, MISSING
from harness.keys import Key, create_key
from harness.project import MakeProject, Project


def sessions_path(project: Project, branch: str = "main") -> str:
    return f"/ogel/v1/projects/{project.id}/branches/{branch}/sessions"


def by_pid(key: Key, project: Project) -> dict[int, dict[str, Any]]:
    return {one["pid"]: one for one in key.ask("GET", sessions_path(project))["sessions"]}


@contextmanager
def lock_queue(project: Project, key: Key, *statements: str) -> Iterator[tuple[list[int], list[Future[Any]]]]:
    """Leaves a transaction open, and queues the statements after it. Yields all process IDs, and the statements."""
    project.sql("CREATE TABLE t AS SELECT 'x' AS a")
    with ExitStack() as stack:
        pool, clients = stack.enter_context(ThreadPoolExecutor()), []
        # A client cannot hide by imitating an internal session.
        for _ in range(len(statements) + 1):
            clients.append(project.connect(application_name="ogel-supervisor"))
            stack.callback(clients[-1].close)
            clients[-1].execute("BEGIN")
        pids, results = [backend_pid(client) for client in clients], []
        clients[0].execute("UPDATE t SET a = 'secret-1' /* secret-2 */ WHERE a <> $$secret-3$$")
        for client, pid, statement in zip(clients[1:], pids[1:], statements, strict=True):
            results.append(pool.submit(client.execute, statement))
            wait_until(lambda pid=pid: by_pid(key, project)[pid]["blocked_by"], "the statement waits")  # type: ignore[misc]
        yield pids, results


def test_an_on_call_key_ends_a_lock_queue_while_the_owner_holds_all_connections(
    make_project: MakeProject, tmp_path: Path
):
    project = make_project(max_connections="9")
    key, path = create_key(project.api, "pager", "--on-call", "-p", project.id), sessions_path(project)
    password = read_url(project.url())[0]["password"]
    statements = ("ALTER TABLE t ADD b text DEFAULT 'secret-4'", "SELECT 'secret-5' FROM t -- secret-6")
    with lock_queue(project, key, *statements) as (pids, (altering, reading)), ExitStack() as leak:
        # The direct address of the compute refuses a client at once, whereas the proxy would queue it.
        port = next(project.compute_dir().glob("lives/*/pgdata/postmaster.pid")).read_text().splitlines()[3]
        direct = f"postgresql://{project.name}:{password}@127.0.0.1:{port}/{project.name}"
        with pytest.raises(psycopg.OperationalError, match="reserved"):
            for _ in range(20):
                leak.callback(psycopg.connect(direct).close)

        listed = key.ask("GET", path)["sessions"]
        assert "secret" not in json.dumps(listed)
        head, alter, select = listed[:3]
        assert [one["pid"] for one in (head, alter, select)] == pids
        assert [(one["blocks"], one["blocked_by"]) for one in listed[:3]] == [(2, []), (1, pids[:1]), (0, pids[1:2])]
        assert (head["state"], head["role"], alter["wait"]) == ("idle in transaction", project.name, "Lock: relation")
        assert "UPDATE t SET a" in head["statement"] and alter["statement"] == "ALTER TABLE"

        # Another process with the same process ID has another start time.
        pid, since = head["id"].split("-")
        for wrong, verb, status in [
            (f"{pid}-{int(since) - 1}", "terminate", 404),
            (pid, "terminate", 400),
            (head["id"], "cancel", 422),
        ]:
            assert key.send("POST", f"{path}/{wrong}/{verb}")[0] == status, (wrong, verb)
        assert by_pid(key, project)[pids[0]]["blocks"] == 2

        def ogel(*args: str) -> subprocess.CompletedProcess[str]:
            environment = {"HOME": str(tmp_path), "OGEL_API": key.root, "OGEL_API_KEY": key.secret}
            command = [str(RELEASE / "ogel"), "session", *args, "-p", project.name]
            return subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=60)

        assert ogel("list").stdout.splitlines()[1].split()[0] == head["id"]
        assert ogel("cancel", select["id"]).returncode == 0
        assert isinstance(reading.exception(60), psycopg.errors.QueryCanceled)
        assert ogel("terminate", head["id"]).returncode == 0
        assert pids[0] not in by_pid(key, project)
        altering.result(60)
        assert ogel("terminate", head["id"]).returncode == 1
    assert project.sql("SELECT a FROM t") == [("x",)]

    entries = [one for one in project.cluster.ogel("audit", "--limit", "200")["entries"] if one["key"] == "pager"]
    (terminated,) = [one for one in entries if one["action"].endswith("/terminate") and one["status"] == 200]
    assert (terminated["object"]["backend"], terminated["object"]["role"]) == (head["id"], project.name)


def test_only_the_listed_transaction_of_a_client_is_signalled_and_no_compute_is_woken(project: Project):
    key, path = create_key(project.api, "careful", "--on-call", "-p", project.id), sessions_path(project)
    with project.connect() as client:
        pid = backend_pid(client)
        idle = by_pid(key, project)[pid]["id"]
        client.execute("BEGIN")
        assert backend_pid(client) == pid
        assert key.send("POST", f"{path}/{idle}/terminate")[0] == 404
        earlier = by_pid(key, project)[pid]["id"]
        client.execute("COMMIT AND CHAIN")
        assert key.send("POST", f"{path}/{earlier}/terminate")[0] == 404

        # OgelBase's own sessions are ordinary backends on the Unix socket.
        (socket,) = project.compute_dir().glob("lives/*/socket/.s.PGSQL.*[0-9]")
        directory = os.open(socket.parent, os.O_RDONLY)
        address = {"host": f"/proc/self/fd/{directory}", "port": socket.suffix[1:]}
        with psycopg.connect(user="ogel supervisor", dbname="postgres", **address) as own:  # type: ignore[arg-type]
            os.close(directory)
            ids = """SELECT pid || '-' || (extract(epoch FROM coalesce(xact_start, backend_start)) * 1e6)::int8
                     FROM pg_stat_activity
                     WHERE backend_type IN ('walsender', 'checkpointer') OR pid = pg_backend_pid()"""
            internal = [one for (one,) in own.execute(ids)]
            assert len(internal) >= 3 and set(by_pid(key, project)).isdisjoint(int(i.split("-")[0]) for i in internal)
            for one in internal:
                assert [key.send("POST", f"{path}/{one}/{verb}")[0] for verb in ("cancel", "terminate")] == [422, 422]
            own.execute("SELECT")
        client.execute("CREATE TABLE t (); COMMIT")
        assert key.send("POST", f"{path}/{idle}/terminate")[0] == 200

    # A key for its own branches cannot name the compute of another branch.
    agent = create_key(project.api, "agent", "--own-branches", "-p", project.id)
    agent.ask("POST", f"/api/v2/projects/{project.id}/branches", {"branch": {"name": "mine"}})
    assert agent.ask("GET", sessions_path(project, "mine")) == {"is_running": False, "sessions": []}
    assert agent.send("GET", f"{sessions_path(project, 'mine')}?endpoint_id={project.endpoint()}")[0] == 404

    # Where a key may not run SQL, it does not get the sessions instead.
    writer = create_key(project.api, "writer", "--permission", "write", "-p", project.id)
    assert writer.send("GET", path)[0] == 200
    project.ogel("role", "create", "root", "--superuser")
    assert [one.send("GET", path)[0] for one in (writer, key)] == [403, 200]

    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    assert key.ask("GET", path) == {"is_running": False, "sessions": []}
    assert key.send("POST", f"{path}/{earlier}/terminate")[0] == 404
    assert project.is_suspended()

    # The reason for which a compute ignores a setting can quote its value.
    name = "pg_stat_statements.save"
    assert project.run("compute", "restart", "main", f"--pg-setting={name}=secret").returncode == 1

    def reasons(caller: Key) -> list[str]:
        (endpoint,) = caller.ask("GET", f"/api/v2/projects/{project.id}/endpoints")["endpoints"]
        problems = caller.ask("GET", "/ogel/v1/troubles")["settings"]
        ignored = [*endpoint["ignored_settings"], *(one["setting"] for one in problems)]
        return [endpoint["settings"]["pg_settings"][name], *(one["reason"] for one in ignored)]

    assert (reasons(key), "(hidden)" in reasons(writer)) == (["(hidden)"] * 3, False)
    project.ogel("compute", "restart", "main", f"--pg-setting={name}")

    # An earlier control plane refuses this scope, in a request and in its catalog.
    stored = project.api.catalog("SELECT scope || may FROM api_key WHERE name = 'careful'")
    assert stored == {'"on_call""read"'}
    admin = create_key(project.api, "admin")
    refused: list[tuple[dict[str, Any], int]] = [
        ({"scope": "on_call", "right": "write"}, 400),
        ({"right": "read", "server_log": True}, 400),
        ({"on_call": True}, 422),
    ]
    for fields, status in refused:
        assert admin.send("POST", "/api/v2/api_keys", {"key_name": "wrong", **fields})[0] == status, fields


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
def test_the_console_terminates_a_session_with_an_on_call_key(make_cluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_AUTH", "scram-sha-256")
    monkeypatch.setenv("OGEL_PASSWORD", "a test password")
    project = Project(make_cluster().up("--no-compute"), "shop")
    key = create_key(project.api, "pager", "--on-call", "--server-log", "-p", "shop")
    with lock_queue(project, key, "TRUNCATE t") as (pids, (waiting,)):
        command = ["node", "test/on-call.mjs", key.root, project.id, key.secret, str(pids[0])]
        subprocess.run(command, cwd=CONSOLE, check=True, timeout=240)
        waiting.result(60)


def test_an_on_call_key_sees_no_secret_in_a_setting(make_project: MakeProject):
    project = make_project(**{"app.of_project": "secret-1", "work_mem": "9MB"})
    changes = {"App.JWT": "secret-2", "archive_cleanup_command": "true secret-3", "lock_timeout": "7s"}
    project.api.ask("PATCH", project.endpoint_path(), {"endpoint": {"pg_settings_changes": changes}})
    key, v2 = create_key(project.api, f"{project.name}-pager", "--on-call", "-p", project.id), f"/projects/{project.id}"
    paths = ["/projects", v2, f"{v2}/endpoints", f"{v2}/branches/main/endpoints"]
    seen = json.dumps([key.ask("GET", f"/api/v2{path}") for path in paths])
    assert "secret-" not in seen and all(text in seen for text in ("app.of_project", "app.jwt", "9MB", "7s"))
    assert "secret-2" in json.dumps(project.api.ask("GET", f"{v2}/endpoints"))
