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

from harness.cluster import process_status, wait_until
from harness.project import MakeProject, Project
from harness.raw_login import message

MB = 1 << 20


def resident_mb(project: Project) -> int:
    return int(process_status(project.cluster.node("proxy")["process"]["pid"])["VmRSS"].split()[0]) >> 10


def connect(project: Project) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", urlsplit(project.url()).port, timeout=60)


def post(project: Project, query: str, *parameters: Any) -> Any:
    """The rows, or the SQLSTATE of the error."""
    with closing(connect(project)) as connection:
        body = json.dumps({"query": query, "params": parameters})
        connection.request("POST", "/sql", body, {"neon-connection-string": project.url()})
        response = json.load(connection.getresponse())
        return response.get("rows", response.get("code"))


def begin_upload(project: Project, path: str, length: int) -> http.client.HTTPConnection:
    """Sends only the headers of a request, and waits until the proxy has reserved memory for its body."""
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
        requests = [clients.submit(post, project, query, text) for _ in range(6)]
        blocked = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
        wait_until(lambda: owner.execute(blocked).fetchone() == (6,), "all statements wait for the lock")
        assert resident_mb(project) - before < 40
        owner.execute("SELECT pg_advisory_unlock(1)")
        assert [request.result()[0]["length"] for request in requests] == [len(text)] * 6


def test_stalled_uploads_delay_only_large_requests_of_their_owner(make_project: MakeProject) -> None:
    project, other = make_project(), make_project()
    query, text = "SELECT length($1::text)", "x" * MB
    with ThreadPoolExecutor(1) as client, ExitStack() as uploads:
        assert post(project, "SELECT 1 AS a") == post(other, "SELECT 1 AS a") == [{"a": 1}]
        for path, length in [("/sql", 16 * MB), ("/sql", 8 * MB), *[("/api/v2/projects", 16 * MB)] * 2]:
            uploads.enter_context(closing(begin_upload(project, path, length)))
        waiting = client.submit(post, project, query, text)
        assert post(other, query, text) == [{"length": MB}]
        assert post(project, query, "short") == [{"length": 5}]
        assert not waiting.done()
        uploads.close()
        assert waiting.result() == [{"length": MB}]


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
