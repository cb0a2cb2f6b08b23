"""A cluster on one server serves other machines, and gives them nothing without a password or key."""

from __future__ import annotations

import ctypes
import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from harness import runbooks
from harness.cluster import RELEASE, Cluster, free_port
from harness.namespaces import Network
from test_restore import burn, rows

MakeCluster = Callable[..., Cluster]
CLONE_NEWNET = 0x40000000
SECRET = "for customers only"
QUERY = "SELECT note FROM t"
# What the console sends from a browser on the server itself.
CONSOLE_HEADERS = {"host": "localhost", "x-ogel-console": "1"}


@pytest.fixture
def network() -> Iterator[Network]:
    network = Network(hosts={"second": 21})
    try:
        network.create_or_skip()
        yield network
    finally:
        network.remove()


@contextmanager
def on_another_machine(network: Network) -> Iterator[None]:
    """Moves this thread into the network namespace of the client."""

    def enter(descriptor: int) -> None:
        assert ctypes.CDLL(None).setns(descriptor, CLONE_NEWNET) == 0

    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{network.namespace('second')}") as other:
        enter(other.fileno())
        try:
            yield
        finally:
            enter(own.fileno())


def unverified() -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def request(address: str, path: str, headers: dict[str, str], body: Any = None, tls: bool = True) -> tuple[int, str]:
    secure = http.client.HTTPSConnection(address, timeout=30, context=unverified())
    with closing(secure if tls else http.client.HTTPConnection(address, timeout=30)) as connection:
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def over_http(address: str, url: str) -> str:
    return request(address, "/sql", {"neon-connection-string": url}, {"query": QUERY, "params": []})[1]


def over_websocket(url: str) -> bytes:
    login = urlsplit(url)
    assert login.hostname and login.port
    startup = f"\0\3\0\0user\0{login.username}\0database\0{login.path[1:]}\0\0"
    messages = [(b"", startup), (b"p", f"{login.password or ''}\0"), (b"Q", f"{QUERY}\0"), (b"X", "")]
    payload = b"".join(tag + (len(body) + 4).to_bytes(4, "big") + body.encode() for tag, body in messages)
    headers = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: "
    with (
        unverified().wrap_socket(socket.create_connection((login.hostname, login.port), timeout=30)) as stream,
        stream.makefile("rb") as response,
    ):
        stream.sendall(f"GET /v2 HTTP/1.1\r\nHost: localhost\r\n{headers}{'A' * 22}==\r\n\r\n".encode())
        while response.readline().strip():
            pass
        # One binary frame, with a mask of zeros.
        length = bytes([0x80 | len(payload)]) if len(payload) < 126 else b"\xfe" + len(payload).to_bytes(2, "big")
        stream.sendall(b"\x82" + length + bytes(4) + payload)
        return response.read()


def with_password(url: str, password: str) -> str:
    return url.replace(f":{urlsplit(url).password}@", f":{password}@" if password else "@")


def is_served(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def back_up(cluster: Cluster, directory: Path, *options: str) -> str:
    """Backs up a new cluster with a row in `main` and in the project `shop`. Returns the repository."""
    repository = f"file://{directory}/backups"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OGEL_SECOND_REMOTE", repository)
        patch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")
        cluster.up(*options)
    for url in (cluster.url(), cluster.ogel("project", "create", "shop")["connection_string"]):
        rows(url, f"CREATE TABLE t AS SELECT '{SECRET}' AS note")
    cluster.ogel("store", "copy")
    shutil.copy(cluster.dir / "passwords.key", directory)
    return repository


def test_a_restored_cluster_serves_only_remote_clients_with_credentials(
    network: Network, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    original, cluster = make_cluster(), make_cluster()
    repository = back_up(original, tmp_path)
    burn(original)
    address = f"{network.outside}:{free_port(network.outside)}"
    cluster.ogel("restore", repository, "--port=0", f"--passwords-key={tmp_path}/passwords.key", f"--listen={address}")
    urls = [cluster.ogel("url", *options)["connection_string"] for options in (["-p", "shop"], ["--pooled"])]
    key = {"authorization": f"Bearer {cluster.ogel('key', 'create', 'remote')['key']}"}
    config = cluster.config()
    nodes = [*config["safekeepers"], config["pageserver"], *config["branches"], config["platform"], config]
    ports = [port for node in nodes for name, port in node.items() if name.endswith("_port")]

    with on_another_machine(network):
        for url in urls:
            assert urlsplit(url).netloc.endswith(f"@{address}")
            assert "sslmode=require" in urlsplit(url).query
            assert rows(url, QUERY) == [(SECRET,)]
            assert SECRET in over_http(address, url) and SECRET.encode() in over_websocket(url)
            with pytest.raises(psycopg.OperationalError, match="must be encrypted"):
                psycopg.connect(url, sslmode="disable")
            for refused in (with_password(url, ""), with_password(url, "wrong")):
                with pytest.raises(psycopg.OperationalError, match="password"):
                    psycopg.connect(refused)
                assert SECRET not in over_http(address, refused)
                assert b"28P01" in over_websocket(refused)
        for path in ("/api/v2/projects", "/ogel/v1/overview"):
            assert [request(address, path, headers)[0] for headers in (key, {}, CONSOLE_HEADERS)] == [200, 401, 401]
            assert request(address, path, key, tls=False)[0] == 403
        assert request(address, "/metrics", {})[0] == 404
        assert len(ports) > 10 and not any(is_served(network.outside, port) for port in ports)

    # An import can connect to the loopback ports on behalf of a remote user.
    with pytest.raises(psycopg.OperationalError, match="password"):
        psycopg.connect(with_password(cluster.url(), ""))
    assert request(f"127.0.0.1:{cluster.http_port('pageserver')}", cluster.timeline_path(), {}, tls=False)[0] == 401
    assert request(f"127.0.0.1:{config['console_port']}", "/ogel/v1/overview", CONSOLE_HEADERS, tls=False)[0] == 401
    assert cluster.run("psql", "-Atc", QUERY).stdout == f"{SECRET}\n"


@pytest.mark.slow
def test_the_address_is_saved_until_it_is_removed(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, port = make_cluster().up(), free_port("127.0.0.7")
    before, direct = cluster.ogel("project", "create", "shop")["connection_string"], cluster.url()
    for branch in ("dev", "own"):
        cluster.ogel("branch", "create", branch)
    cluster.sql("ALTER ROLE postgres PASSWORD 'by-sql'", branch="own")

    with socket.create_server(("127.0.0.7", 0)) as taken, psycopg.connect(before) as client:
        for command, option, status in [
            ("restart", "--listen=5432", 2),
            ("restart", "--listen=127.0.0.7", 2),
            ("restart", "--listen=127.0.0.7:0", 2),
            ("restart", "--public-name=0.0.0.0", 2),
            ("restart", "--public-name=https://db.invalid", 2),
            ("restart", f"--listen=127.0.0.7:{taken.getsockname()[1]}", 1),
            ("restart", f"--listen=127.0.0.7:{urlsplit(direct).port}", 1),
            ("up", f"--listen=127.0.0.7:{port}", 1),
        ]:
            assert cluster.run(command, option).returncode == status, option
        assert client.execute("SELECT 1").fetchall() == [(1,)]

    shell = {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(cluster.dir)}
    shell |= {"ADDRESS": f"127.0.0.7:{port}", "NAME": "db.invalid"}
    printed = runbooks.execute("serve-other-machines", os.environ | shell, tmp_path)
    assert str(urlsplit(cluster.url()).password) not in printed
    assert cluster.ogel("restart")["public_name"] == f"db.invalid:{port}"
    url = cluster.ogel("url", "-p", "shop")["connection_string"]
    assert url == before.replace(f"127.0.0.1:{urlsplit(before).port}", f"db.invalid:{port}") + "?sslmode=require"

    # The commands on the server need neither the public name nor a typed password.
    for where in (["-p", "shop"], ["-p", "shop", "--at", "now"], ["dev"], ["--at", "now"]):
        done = cluster.run("psql", *where, "--", "-wAtc", "SELECT 1")
        assert done.stdout == "1\n", done
    assert cluster.run("exec", "main", "pg_dump", "-w").returncode == 0
    psycopg.connect(cluster.url("own"), password="by-sql").close()
    with monkeypatch.context() as patch:
        patch.setenv("PGPASSWORD", "by-sql")
        cluster.ogel("extension", "list")

    with monkeypatch.context() as patch:
        patch.setenv("OGEL_AUTH", "trust")
        assert cluster.run("restart").returncode == 1
    assert "listen" not in cluster.ogel("restart", "--listen", "none")
    assert rows(before, "SELECT 1") == rows(direct, "SELECT 1") == [(1,)]
    assert not is_served("127.0.0.7", port)


@pytest.mark.slow
def test_a_failover_keeps_the_address_of_the_follower_and_not_that_of_the_original(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original, follower, key = make_cluster(), make_cluster(), f"--passwords-key={tmp_path}/passwords.key"
    first, second = (f"{host}:{free_port(host)}" for host in ("127.0.0.7", "127.0.0.8"))
    repository = back_up(original, tmp_path, "--listen", first)
    assert "listen" not in follower.ogel("up", "--port=0", "--follow", repository, key)
    # An unusable address is refused before the original is fenced.
    assert follower.run("takeover", "--yes", "--listen", first).returncode == 1
    assert not (tmp_path / "backups/taken-over.json").exists()
    with monkeypatch.context() as patch:
        patch.setenv("OGEL_SQL_LISTEN", second)
        follower.ogel("restart")
        follower.ogel("takeover", "--dry-run")
    follower.ogel("takeover", "--yes")
    url = follower.ogel("url", "-p", "shop")["connection_string"]
    assert f"@{second}/" in url
    assert rows(url, "DELETE FROM t RETURNING note") == [(SECRET,)]


def test_a_restore_keeps_the_password_requirement(make_cluster: MakeCluster, tmp_path: Path) -> None:
    original, cluster = make_cluster(), make_cluster()
    repository = back_up(original, tmp_path, "--public-name=localhost")
    assert original.ogel("store", "drill")["good"]
    cluster.ogel("restore", repository, "--port=0", f"--passwords-key={tmp_path}/passwords.key")
    for url in (cluster.url(), cluster.ogel("url", "-p", "shop")["connection_string"]):
        assert rows(url, QUERY) == [(SECRET,)]
    without_password = with_password(cluster.url(), "")
    with pytest.raises(psycopg.OperationalError, match="password"):
        psycopg.connect(without_password)
    cluster.ogel("restart", "--listen=none")
    assert rows(without_password, QUERY) == [(SECRET,)]


@pytest.mark.slow
def test_a_remote_user_is_shown_the_proxy_for_a_local_branch(make_cluster: MakeCluster, tmp_path: Path) -> None:
    address = f"127.0.0.7:{free_port('127.0.0.7')}"
    cluster = make_cluster().up(f"--listen={address}")
    environment = {"HOME": str(tmp_path), "OGEL_API_KEY": cluster.ogel("key", "create", "remote")["key"]}

    def ogel(*args: str) -> Any:
        done = subprocess.run([RELEASE / "ogel", "--json", *args], env=environment, cwd=tmp_path, capture_output=True)
        return json.loads(done.stderr.splitlines()[-1] if done.returncode else done.stdout)

    refused = ogel("login", f"https://{address}")
    assert refused["code"] == "UNTRUSTED_CERTIFICATE"
    ogel("login", f"https://{address}", "--fingerprint", refused["hints"][0].split()[-1].strip("`"))
    for shown in (
        ogel("branch", "create", "dev", "--parent-passwords"),
        ogel("compute", "start", "dev"),
        *ogel("branch", "list")["branches"],
    ):
        assert f"@{address}/" in shown["connection_string"]
        psycopg.connect(shown["connection_string"], password=urlsplit(cluster.url()).password).close()


def test_a_failover_keeps_protections_that_the_follower_lacks(make_cluster: MakeCluster, tmp_path: Path) -> None:
    original, follower = make_cluster(), make_cluster()
    follower.ogel(
        "up", "--port=0", "--follow", back_up(original, tmp_path), f"--passwords-key={tmp_path}/passwords.key"
    )
    without_password = follower.url()
    original.ogel("restart", "--public-name=localhost")
    original.ogel("store", "copy")
    follower.ogel("takeover", "--yes")
    with pytest.raises(psycopg.OperationalError, match="password"):
        psycopg.connect(without_password)
    assert rows(follower.url(), QUERY) == [(SECRET,)]
