"""A creating request that is repeated with its Idempotency-Key creates nothing more."""

from __future__ import annotations

import json
import os
import socket
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg

from harness.api import Api
from harness.cluster import RELEASE, Cluster, wait_until
from harness.keys import Key, create_key
from harness.project import MakeProject, Project


def post(key: Key, path: str, body: Any, name: str) -> tuple[int, Any]:
    status, text = key.send("POST", path, body, **{"Idempotency-Key": name})
    return status, json.loads(text)


def test_a_repeated_request_returns_the_first_response(project: Project) -> None:
    api, v2 = project.api, f"/api/v2/projects/{project.id}"
    key = create_key(api, project.name)
    replica = {"endpoint": {"type": "read_only", "branch_id": project.ogel("branch", "list")["branches"][0]["id"]}}
    requests: list[tuple[str, Any]] = [
        (f"{v2}/branches", {}),
        (f"{v2}/branches/main/snapshot", None),
        (f"/ogel/v1/projects/{project.id}/branches/main/reset", {"at": datetime.now(UTC).isoformat(), "keep": True}),
        (f"{v2}/endpoints", replica),
        ("/api/v2/api_keys", {"key_name": "twice"}),
    ]
    for path, body in requests:
        with ThreadPoolExecutor() as pool:
            first, second = [sent.result() for sent in [pool.submit(post, key, path, body, path) for _ in range(2)]]
        assert first == second and first[0] in (200, 201), (first, second)
    assert len(project.ogel("branch", "list")["branches"]) == 3

    assert post(key, path, {"key_name": "other"}, path)[0] == 422
    assert post(key, path, body, "x" * 256)[0] == 400
    assert post(key, path, {"key_name": "none", "projects": []}, "refused")[0] == 400
    assert post(key, path, body, "refused")[0] == 200, "a refusal does not use up the key"
    other = create_key(api, f"{project.name}-other")
    assert post(other, path, body, path)[1]["key"] != first[1]["key"], "each API key has its own responses"


def test_a_project_is_created_once_across_crashes(make_isolated_project: MakeProject) -> None:
    cluster = make_isolated_project().cluster
    api = Api(cluster)
    key, request = create_key(api, "signup"), ("/api/v2/projects", {"project": {"name": "acme"}}, "customer 1")

    # Before the project exists.
    cluster.chaos("stop", "pageserver")
    with ThreadPoolExecutor() as pool:
        lost = pool.submit(post, key, *request)
        wait_until(lambda: api.catalog("SELECT timeline FROM unfinished"), "the creation has begun")
        cluster.chaos("kill", "control-plane")
    assert lost.exception()
    for node in ("pageserver", "control-plane"):
        cluster.chaos("resume", node)
    status, created = post(key, *request)
    assert status == 201, created

    # After the response was stored.
    for verb in ("kill", "resume"):
        cluster.chaos(verb, "control-plane")
    assert post(key, *request) == (status, created)
    psycopg.connect(created["connection_uris"][0]["connection_uri"], connect_timeout=60).close()

    # In between.
    cluster.chaos("kill", "control-plane")
    with closing(sqlite3.connect(cluster.dir / "control-plane/catalog.sqlite")) as catalog, catalog:
        catalog.execute("UPDATE idempotent_request SET status = NULL, response = NULL")
    cluster.chaos("resume", "control-plane")
    status, refusal = post(key, *request)
    assert (status, refusal["code"]) == (409, "ALREADY_CREATED") and created["project"]["id"] in refusal["message"]
    assert api.catalog("SELECT id FROM project WHERE name = 'acme'") == {created["project"]["id"]}


def test_ogel_repeats_a_request_whose_response_was_lost(shared_cluster: Cluster, tmp_path: Path) -> None:
    api = Api(shared_cluster)

    def relay(listener: socket.socket, returns_response: bool) -> None:
        with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", urlsplit(api.url).port)) as server:
            request = b""
            while not request.endswith(b"}") and (part := client.recv(65536)):
                request += part
            server.sendall(request.replace(b"\r\n", b"\r\nconnection: close\r\n", 1))
            response = server.makefile("rb").read()
            client.sendall(response if returns_response else b"")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(30)
        env = {"OGEL_API": f"127.0.0.1:{listener.getsockname()[1]}", "OGEL_API_KEY": api.key}
        command: list[Any] = [RELEASE / "ogel", "api", "/api_keys", "-d", json.dumps({"key_name": tmp_path.name})]
        with subprocess.Popen(command, env=os.environ | env, cwd=tmp_path, stdout=subprocess.PIPE) as ogel:
            relay(listener, returns_response=False)
            relay(listener, returns_response=True)
            created = json.loads(ogel.communicate(timeout=60)[0])
    assert [key["id"] for key in api.ask("GET", "/api_keys") if key["name"] == tmp_path.name] == [created["id"]]
