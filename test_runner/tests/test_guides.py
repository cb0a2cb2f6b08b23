"""The guides for test suites and coding agents, as they are printed."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from harness import runbooks
from harness.cluster import RELEASE, pg_bin
from harness.project import MakeProject, Project


def shell(**variables: str) -> dict[str, str]:
    return {**os.environ, "PATH": f"{RELEASE}:{Path(pg_bin('psql')).parent}:{os.environ['PATH']}", **variables}


def remote_shell(project: Project, key: str) -> dict[str, str]:
    return shell(OGEL_API=project.api.url.removesuffix("/api/v2"), OGEL_API_KEY=key, OGEL_PROJECT=project.name)


def test_each_test_gets_a_fresh_database(project: Project, tmp_path: Path):
    key = project.ogel("key", "create", "tests", "--own-branches", "-p", project.name)["key"]
    (tmp_path / "schema.sql").write_text("CREATE TABLE t AS SELECT 'seed' AS a")
    script = tmp_path / "run-test"
    script.write_text("""#!/bin/sh\npsql "$DATABASE_URL" -XAtq -c "INSERT INTO t VALUES ('$1')" -c 'TABLE t' >>seen""")
    script.chmod(0o755)
    runbooks.execute("database-per-test", remote_shell(project, key) | {"RUN": "run-1"}, tmp_path)
    assert (tmp_path / "seen").read_text().split() == ["seed", "orders", "seed", "billing"]
    assert [branch["name"] for branch in project.ogel("branch", "list")["branches"]] == ["main"]


def test_each_agent_gets_its_own_branch(project: Project, tmp_path: Path):
    npx = tmp_path / "npx"
    npx.write_text('#!/bin/sh\necho "$DSN"\n')
    npx.chmod(0o755)

    def connection_string(key: str) -> str:
        env = remote_shell(project, key)
        script = runbooks.blocks()["agent-mcp"].replace("-p shop", f"-p {project.name}")
        env["PATH"] = f"{tmp_path}:{env['PATH']}"
        return subprocess.check_output(["bash", "-ec", script], env=env, cwd=tmp_path, text=True)

    first, second = (project.ogel("key", "create", "agent", "--own-branches", "-p", project.name) for _ in range(2))
    urls = [connection_string(key["key"]) for key in (first, second, first)]
    assert urls[0] == urls[2] != urls[1] and all(url.startswith("postgresql://") for url in urls)
    for key in (first, second):
        project.ogel("key", "revoke", str(key["id"]))


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_an_agent_changes_only_its_branch_through_an_mcp_server(make_isolated_project: MakeProject, tmp_path: Path):
    shop = make_isolated_project()
    shop.sql("CREATE TABLE t AS SELECT 1 AS a")
    env = remote_shell(shop, runbooks.execute("agent-key", shell(OGEL_DIR=str(shop.cluster.dir)), tmp_path).strip())
    command, pipe = ["bash", "-ec", runbooks.blocks()["agent-mcp"]], subprocess.PIPE
    with subprocess.Popen(command, env=env, cwd=tmp_path, stdin=pipe, stdout=pipe, text=True) as server:

        def send(method: str, **fields: Any) -> Any:
            assert server.stdout
            print(json.dumps({"jsonrpc": "2.0", "method": method, **fields}), file=server.stdin, flush=True)
            return json.loads(server.stdout.readline())["result"] if "id" in fields else None

        client = {"name": "test", "version": "1"}
        send("initialize", id=1, params={"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client})
        send("notifications/initialized")
        result = send("tools/call", id=2, params={"name": "execute_sql", "arguments": {"sql": "UPDATE t SET a = 2"}})
    _, own = (branch["name"] for branch in shop.ogel("branch", "list")["branches"])
    assert [shop.sql("TABLE t", branch=branch) for branch in ("main", own)] == [[(1,)], [(2,)]], result

    def status(arguments: str) -> int:
        return subprocess.run(["ogel", *arguments.split()], env=env, cwd=tmp_path, stdin=subprocess.DEVNULL).returncode

    permitted = ["diff", "history -b", "server-log", "why", "branch reset", "psql --at now"]
    assert [one for one in permitted if status(f"{one} {own}")] == []
    refused = ["url main", f"diff main {own}", "history", "server-log", "export main copy", "audit"]
    assert [one for one in refused if status(one) != 1] == []
    assert sum(one["count"] for one in shop.ogel("audit", "--key", "agent", "--refused")["entries"]) >= len(refused)
