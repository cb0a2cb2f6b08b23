"""Keys that expire, and keys that are limited to the branches that they created."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import wait_until
from harness.keys import create_key
from harness.project import Project


def test_a_key_uses_its_own_branches_and_no_others(project: Project):
    project.sql("CREATE TABLE t AS SELECT 1 AS a")
    agent, rival = (create_key(project.api, name, "--own-branches", "-p", project.id) for name in ("agent", "rival"))
    v2, v1, primary = f"/api/v2/projects/{project.id}", f"/ogel/v1/projects/{project.id}", [{"type": "read_write"}]
    theirs = rival.ask("POST", f"{v2}/branches", {"branch": {"name": "theirs"}, "endpoints": primary})
    rival.ask("POST", f"{v2}/branches", {"branch": {"name": "theirs-deleted"}})
    deleted = rival.ask("DELETE", f"{v2}/branches/theirs-deleted")["branch"]["id"]
    mine = agent.ask("POST", f"{v2}/branches", {"branch": {"name": "mine"}, "endpoints": primary})
    url, other = mine["connection_uris"][0]["connection_uri"], theirs["endpoints"][0]["id"]
    with pytest.raises(psycopg.OperationalError):
        project.connect(password=read_url(url)[0]["password"])

    session = agent.ask("POST", f"{v1}/sql", {"branch": "mine"})["session"]
    for sql in ("UPDATE t SET a = 2", "SELECT no_such_column"):
        assert agent.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": sql})[0] == 200
    assert rival.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": "SELECT 1"})[0] == 403
    with psycopg.connect(url) as client:
        assert client.execute("TABLE t").fetchall() == [(2,)]
    log = f"{v1}/endpoints/{mine['endpoints'][0]['id']}/server-log"
    wait_until(lambda: "no_such_column" in json.dumps(agent.ask("GET", log)), "the error is logged")

    # test_keys.py tries the branches that a path names. These are named elsewhere.
    uri = f"{v2}/connection_uri?database_name={project.name}&role_name={project.name}"
    agent.ask("POST", f"{v2}/branches", {"branch": {"name": other}})
    requests: list[tuple[str, Any]] = [
        (f"{v2}/branches", {"branch": {"parent_id": "theirs"}}),
        (f"{v2}/branches/mine/restore", {"source_branch_id": "theirs"}),
        (f"{v1}/branches/mine/reset", {"from": "theirs", "keep": False}),
        (f"{v1}/branches/-/look", {"at": datetime.now(UTC).isoformat()}),
        (f"{v2}/branches/{deleted}/recover", {}),
        (f"{v1}/endpoints/{other}/server-log", None),
        (f"{uri}&endpoint_id={other}", None),
        (f"{v1}/sql", {}),
    ]
    for name in ("theirs", "main"):
        requests += [
            (f"{v1}/branches/mine/diff", {"from": name}),
            (f"{v1}/sql", {"branch": name}),
            (f"{v1}/sql", {"branch": name, "at": datetime.now(UTC).isoformat()}),
            (f"{v2}/branches/mine/compare_schema?db_name={project.name}&base_branch_id={name}", None),
            (f"{uri}&branch_id={name}", None),
        ]
    for path, body in requests:
        assert agent.send("GET" if body is None else "POST", path, body)[0] == 403, (path, body)
    lists = [f"{v2}/branches?include_deleted=true", f"{v2}/endpoints", "/ogel/v1/deleted"]
    for path in lists + [f"{v1}/{name}" for name in ("branches", "states", "why")]:
        seen = [json.dumps(key.ask("GET", path)) for key in (agent, rival)]
        assert ["theirs" in text or theirs["branch"]["id"] in text for text in seen] == [False, True], path

    kept = agent.ask("POST", f"{v1}/branches/mine/reset", {"keep": True})["kept_as"]
    with psycopg.connect(url) as client:
        assert client.execute("TABLE t").fetchall() == [(1,)]
    agent.ask("DELETE", f"{v1}/branches/{kept}")
    agent.ask("DELETE", f"{v2}/branches/mine")
    agent.ask("POST", f"{v2}/branches/{mine['branch']['id']}/recover")
    agent.ask("GET", f"{v1}/branches/mine/transactions")
    project.ogel("branch", "protect", "mine")
    assert agent.send("GET", f"{v1}/branches/mine/transactions")[0] == 403
    project.ogel("branch", "unprotect", "mine")


@pytest.mark.slow
def test_an_expired_key_loses_its_sessions_and_leaves_no_successor(project: Project):
    key = create_key(project.api, "brief", "--expires", "10s")
    session = key.ask("POST", f"/ogel/v1/projects/{project.id}/sql", {})["session"]
    for fields, status in [
        ({}, 403),
        ({"expires_at": "2999-01-01T00:00:00Z"}, 403),
        ({"expires_at": "2001-01-01T00:00:00Z"}, 400),
    ]:
        assert key.send("POST", "/api/v2/api_keys", {"key_name": "successor", **fields})[0] == status
    assert project.run("key", "create", "wide", "--own-branches", "--permission", "write").returncode == 1
    # The response ends when the expiry cancels the statement.
    assert key.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": "SELECT pg_sleep(600)"})[0] == 200
    assert key.send("GET", "/api/v2/projects")[0] == 401
    assert key.send("POST", "/ogel/v1/session", {"key": key.secret}, **{"x-ogel-console": "1"})[0] == 401
