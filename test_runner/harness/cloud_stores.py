"""Stand-ins for Google Cloud Storage and Azure Blob Storage on loopback."""

from __future__ import annotations

import base64
import fcntl
import hmac
import json
import os
import subprocess
import threading
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.cluster import free_port, wait_until
from harness.engine import cache_folder
from harness.ministack import BUCKET, Ministack

AZURITE = "azurite@3.37.0"
ACCOUNT, CONTAINER = "account", "data"
ACCOUNT_KEY = base64.b64encode(b"the key of the storage account").decode()


@dataclass
class Request:
    method: str
    path: str
    # The names are in lower case.
    headers: dict[str, str]
    body: bytes


Response = tuple[int, dict[str, str], bytes]


@contextmanager
def http_server(respond: Callable[[Request], Response]) -> Iterator[str]:
    """Yields its `HOST:PORT`."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def reply(self) -> None:
            headers = {name.lower(): value for name, value in self.headers.items()}
            body = self.rfile.read(int(headers.get("content-length", 0)))
            status, headers, body = respond(Request(self.command, self.path, headers, body))
            self.send_response(status)
            for name, value in ({"content-length": str(len(body))} | headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = reply

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler, bind_and_activate=False) as server:
        server.request_queue_size = 128
        server.server_bind()
        server.server_activate()
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def service_account_key() -> str:
    """Clients sign their own tokens with it, so they contact no token server."""
    key = subprocess.run(["openssl", "genrsa", "2048"], check=True, capture_output=True, text=True).stdout
    return json.dumps({"private_key": key, "private_key_id": "1", "client_email": "ogel@example.invalid"})


@dataclass
class CloudStore:
    url: str
    # Without the prefix OGEL_ or OGEL_SECOND_.
    variables: dict[str, str]

    def environment(self, prefix: str, directory: str) -> dict[str, str]:
        variables = self.variables | {"REMOTE": f"{self.url}/{directory}"}
        return {prefix + name: value for name, value in variables.items()}


@contextmanager
def google_storage() -> Iterator[CloudStore]:
    """Google's XML API, as an adapter in front of an S3 server. The available emulators have only the JSON API.

    It differs from S3 as Google's does: it needs a bearer token, takes the condition of a write only from
    `x-goog-if-generation-match`, and has no batch deletion.
    """
    s3 = Ministack()

    def forward(request: Request) -> Response:
        path, separator, query = request.path.partition("?")
        if not request.headers.get("authorization", "").startswith("Bearer "):
            return 401, {}, b"<Error><Code>AuthenticationRequired</Code></Error>"
        if query.startswith("delete"):
            return 400, {}, b"<Error><Code>InvalidArgument</Code></Error>"
        headers = {name: value for name, value in request.headers.items() if name in ("range", "content-type")}
        if request.headers.get("x-goog-if-generation-match") == "0":
            headers["if-none-match"] = "*"
        with closing(HTTPConnection(s3.host, s3.port, timeout=60)) as connection:
            target = urllib.parse.quote(urllib.parse.unquote(path)) + separator + query
            connection.request(request.method, target, request.body, headers)
            response = connection.getresponse()
            kept = ("etag", "last-modified", "content-range", "content-length")
            headers = {name.lower(): value for name, value in response.getheaders() if name.lower() in kept}
            return response.status, headers, response.read()

    try:
        with http_server(forward) as address:
            yield CloudStore(f"gs://{BUCKET}", {"GCS_ENDPOINT": f"http://{address}", "GCS_KEY": service_account_key()})
    finally:
        s3.stop()


def azurite_program() -> Path:
    """Installs the pinned version into the tests' cache, once."""
    directory = cache_folder() / AZURITE
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / ".complete").exists():
            command = ["npm", "install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", ".", AZURITE]
            subprocess.run(command, cwd=directory, check=True, capture_output=True, timeout=600)
            (directory / ".complete").touch()
    return directory / "node_modules/.bin/azurite-blob"


def sas_token(permissions: str) -> str:
    """An account SAS for blobs. `permissions` are letters of `rwdlc`."""
    fields = {"sp": permissions, "ss": "b", "srt": "sco", "st": "", "se": "2999-01-01T00:00:00Z", "sip": "", "spr": ""}
    fields["sv"] = "2019-12-12"
    signed = "".join(f"{value}\n" for value in [ACCOUNT, *fields.values()])
    fields["sig"] = base64.b64encode(hmac.digest(base64.b64decode(ACCOUNT_KEY), signed.encode(), "sha256")).decode()
    return urllib.parse.urlencode({name: value for name, value in fields.items() if value})


@contextmanager
def azurite() -> Iterator[CloudStore]:
    """Microsoft's emulator, with one container. It verifies keys and SAS tokens."""
    port = free_port()
    endpoint = f"http://127.0.0.1:{port}/{ACCOUNT}"
    options = f"--blobHost 127.0.0.1 --blobPort {port} --inMemoryPersistence --disableTelemetry --silent"
    environment = os.environ | {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{ACCOUNT_KEY}"}

    def create_container() -> bool:
        assert process.poll() is None, "Azurite has exited"
        with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
            try:
                connection.request("PUT", f"/{ACCOUNT}/{CONTAINER}?restype=container&{sas_token('wc')}")
            except ConnectionRefusedError:
                return False
            response = connection.getresponse()
            assert response.status == 201, response.read()
            return True

    with subprocess.Popen([azurite_program(), *options.split()], env=environment, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(create_container, "Azurite accepts requests")
            yield CloudStore(f"az://{ACCOUNT}/{CONTAINER}", {"AZURE_ENDPOINT": endpoint, "AZURE_KEY": ACCOUNT_KEY})
        finally:
            process.kill()
