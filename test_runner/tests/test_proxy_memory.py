"""Clients' messages use a bounded amount of the proxy's memory, which all projects share."""

from __future__ import annotations

import http.client
import json
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any
from urllib.parse import urlsplit

import pytest

from harness.cluster import process_status, wait_until
from harness.project import MakeProject, Project
from harness.raw_login import message

MB = 1 << 20


def resident_mb(project: Project) -> int:
    return int(process_status(project.cluster.node("proxy")["process"]["pid"])["VmRSS"].split()[0]) >> 10


def connect(project: Project) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", urlsplit(project.url()).port, timeout=60)


def send(project: Project, body: dict[str, Any], path: str = "/sql") -> Any:
    with closing(connect(project)) as connection:
        connection.request("POST", path, json.dumps(body), {"neon-connection-string": project.url()})
        response = connection.getresponse()
        return json.load(response) if path == "/sql" else response.status


def post(project: Project, query: str, *parameters: Any) -> Any:
    """The rows, or the SQLSTATE of the error."""
    response = send(project, {"query": query, "params": parameters})
    return response.get("rows", response.get("code"))


def begin_upload(project: Project, path: str, length: int) -> http.client.HTTPConnection:
    """Sends only the headers of a request, and waits until the proxy asks for its body."""
    connection = connect(project)
    headers = {"neon-connection-string": project.url(), "content-length": str(length), "expect": "100-continue"}
    connection.request("POST", path, headers=headers)
    assert connection.sock.recv(100).startswith(b"HTTP/1.1 100")
    return connection


def test_running_http_statements_hold_no_memory(project: Project) -> None:
    query, text = "SELECT length($1::text), pg_advisory_xact_lock_shared(1)", "x" * 15_000_000
    with ThreadPoolExecutor(6) as clients, project.connect() as owner:
        owner.execute("SELECT pg_advisory_lock(1)")
        before = resident_mb(project)
        batch = {"queries": [{"query": query, "params": [text]}, {"query": "SELECT 1"}]}
        batches = [clients.submit(send, project, batch) for _ in range(3)]
        requests = [clients.submit(post, project, query, text) for _ in range(3)]
        blocked = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        wait_until(lambda: owner.execute(blocked).fetchone() == (6,), "all statements wait for the lock")
        assert resident_mb(project) - before < 40
        owner.execute("SELECT pg_advisory_unlock(1)")
        assert [request.result()[0]["length"] for request in requests] == [len(text)] * 3
        assert [request.result()["results"][0]["rows"][0]["length"] for request in batches] == [len(text)] * 3


def test_stalled_uploads_delay_only_large_requests_of_their_owner(make_project: MakeProject) -> None:
    project, other = make_project(), make_project()
    query, text = "SELECT length($1::text)", "x" * MB
    with ThreadPoolExecutor(1) as client, ExitStack() as uploads:
        assert post(project, "SELECT 1 AS a") == post(other, "SELECT 1 AS a") == [{"a": 1}]
        for path, length in [("/sql", 16 * MB), ("/sql", 8 * MB), *[("/api/v2/projects", 16 * MB)] * 8]:
            uploads.enter_context(closing(begin_upload(project, path, length)))
        assert send(project, {"padding": "x" * 50_000}, "/api/v2/projects") == 401
        waiting = client.submit(post, project, query, text)
        assert post(other, query, text) == [{"length": MB}]
        assert post(project, query, "short") == [{"length": 5}]
        assert not waiting.done()
        uploads.close()
        assert waiting.result() == [{"length": MB}]


@pytest.mark.slow
def test_blocked_batches_yield_their_memory_to_another_project(make_project: MakeProject) -> None:
    *holders, other = (make_project() for _ in range(5))
    first = [{"query": "INSERT INTO t DEFAULT VALUES"}, {"query": "SELECT pg_advisory_xact_lock_shared(1)"}]
    query, sizes_mb = "SELECT length($1::text)", [15, 15, 15, 12, 9, 7, 5, 4, 3]
    blocked = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    batches = []
    with ThreadPoolExecutor(len(holders) * len(sizes_mb)) as clients, ExitStack() as locks:
        for project in holders:
            owner = locks.enter_context(project.connect())
            owner.execute("CREATE TABLE t (); SELECT pg_advisory_lock(1)")
            for count, size_mb in enumerate(sizes_mb, 1):
                last = {"query": query, "params": ["x" * size_mb * MB]}
                batches.append(clients.submit(send, project, {"queries": [*first, last]}))
                wait_until(lambda o=owner, c=count: o.execute(blocked).fetchone() == (c,), "it waits")  # type: ignore[misc]
        assert post(other, query, "x" * 15 * MB) == [{"length": 15 * MB}]
    codes = [batch.result().get("code") for batch in batches]
    assert set(codes) == {None, "53000"} and codes.count("53000") <= 4, codes
    assert sum(project.sql("SELECT count(*) FROM t")[0][0] for project in holders) == codes.count(None)


def test_http_requests_above_a_limit_are_refused(project: Project) -> None:
    def last_of(count: int) -> Any:
        numbers = ", ".join(f"${number}" for number in range(1, min(count, 65_535) + 1))
        return post(project, f"SELECT (ARRAY[{numbers}])[65535] AS last", *range(count))

    assert last_of(65_535) == [{"last": "65534"}]
    assert last_of(65_536) == "54000"
    assert post(project, "SELECT $1", "x" * 16 * MB) == "54000"


def test_a_websocket_message_is_not_buffered(project: Project) -> None:
    login = urlsplit(project.url())
    startup = f"\0\3\0\0user\0{login.username}\0database\0{project.name}\0\0"
    parts = [(b"", startup), (b"p", f"{login.password}\0"), (b"Q", "SELECT 'first ' || 'part'\0")]
    headers = f"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: {'A' * 22}==\r\n"
    with socket.create_connection(("127.0.0.1", login.port or 0), timeout=30) as stream:
        stream.sendall(f"GET /v2 HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n".encode())
        # The beginning of a binary frame, with a mask of zeros.
        stream.sendall(struct.pack("!BBQI", 0x82, 0xFF, 200 * MB, 0))
        stream.sendall(b"".join(message(tag, body.encode()) for tag, body in parts))
        received = b""
        while b"first part" not in received:
            chunk = stream.recv(4096)
            assert chunk, received
            received += chunk


def test_unanswered_parse_messages_are_not_buffered(project: Project) -> None:
    parse = message(b"P", b"\0SELECT 1 -- " + b"x" * 900_000 + b"\0\0\0")
    with project.connect(sslmode="disable") as client, socket.socket(fileno=socket.dup(client.fileno())) as stream:
        stream.settimeout(30)
        before = resident_mb(project)
        for _ in range(80):
            stream.sendall(parse)
        assert resident_mb(project) - before < 30
        stream.sendall(message(b"S", b""))
        expected = message(b"1", b"") * 80 + message(b"Z", b"I")
        with stream.makefile("rb") as responses:
            assert responses.read(len(expected)) == expected
