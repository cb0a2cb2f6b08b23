"""With TLS, page responses have no checksum, so TLS alone must detect corruption in transit."""

import socket
import socketserver
from contextlib import suppress
from select import select
from threading import Thread

import pytest

from harness.cluster import wait_until
from harness.servers import WIRE_PORTS, Servers

ROWS = "SELECT n, sha512(int4send(n)) FROM generate_series(1, 50000) n"
INTACT_BYTES = 500_000


class FlippingRelay(socketserver.ThreadingTCPServer):
    """Flips a bit after the first `INTACT_BYTES` from the pageserver, in as many connections as `flips` says."""

    daemon_threads = True

    def __init__(self, pageserver: str) -> None:
        super().__init__((pageserver, 0), Connection)
        self.target, self.flips = (pageserver, WIRE_PORTS["pageserver"]), 0


class Connection(socketserver.BaseRequestHandler):
    server: FlippingRelay

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(self.server.target) as pageserver:
            peers, intact = {self.request: pageserver, pageserver: self.request}, INTACT_BYTES
            while data := bytearray((source := select(list(peers), [], [])[0][0]).recv(1 << 16)):
                if source is pageserver and self.server.flips > 0:
                    if 0 <= intact < len(data):
                        data[intact] ^= 4
                        self.server.flips -= 1
                    intact -= len(data)
                peers[source].sendall(data)


def test_a_corrupt_tls_record_is_requested_again(request: pytest.FixtureRequest) -> None:
    servers = Servers(pageservers=1).require_tls()
    request.addfinalizer(servers.remove)
    with FlippingRelay(servers.ip("pageserver-1")) as relay:
        Thread(target=relay.serve_forever, daemon=True).start()
        request.addfinalizer(relay.shutdown)
        servers.env["host"] = {"OGEL_PAGESERVER": "{}:{}".format(*relay.server_address)}
        servers.start()
        wait_until(lambda: servers.run("project", "create", "shop").returncode == 0, "the project is created")
        url = servers.ogel("url", "-p", "shop")["connection_string"]
        servers.sql(f"CREATE TABLE t AS {ROWS}", url)
        servers.ogel("compute", "restart", "-p", "shop", "--pg-setting", "ogel.hot_pages=0")
        relay.flips = 3
        assert servers.sql("TABLE t ORDER BY n", url) == servers.sql(ROWS, url)
        assert relay.flips <= 0
