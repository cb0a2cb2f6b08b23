"""The catalog's copy outranks an outdated local file and fences a replaced control plane, on both kinds of store."""

from __future__ import annotations

import os
import shutil
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from xml.etree import ElementTree

import pytest

from harness.cluster import RELEASE, wait_until
from harness.marks import first_in_ci
from harness.ministack import BUCKET, Ministack
from harness.receivers import HttpReceiver
from harness.servers import Servers

FIRST, SECOND = "control-plane-1", "control-plane-2"


@dataclass
class Site:
    servers: Servers
    s3: Ministack | None

    def keys(self, plane: str) -> set[str]:
        """Names of the API keys. Waits until the control plane is active."""

        def listed() -> list[dict[str, str]]:
            assert self.servers.processes[plane].poll() is None
            with suppress(OSError):
                return list(self.servers.http(plane, "/api/v2/api_keys"))
            return []

        return {key["name"] for key in wait_until(listed, f"{plane} is active")}

    def add_key(self, plane: str, name: str) -> None:
        self.servers.http(plane, "/api/v2/api_keys", "POST", {"key_name": name})

    def start(self, plane: str, key: str) -> None:
        self.servers.start(plane)
        self.keys(plane)
        self.add_key(plane, key)

    def request(self, path: str, method: str = "GET", body: bytes | None = None) -> bytes:
        assert self.s3
        headers = {"content-type": "application/octet-stream"}
        request = urllib.request.Request(f"{self.s3.endpoint}/{BUCKET}{path}", body, headers, method=method)
        with urllib.request.urlopen(request) as response:
            return bytes(response.read())

    def swap_last_change(self, content: bytes) -> bytes:
        """Overwrites the newest `.wal` object, and returns its previous content."""
        if not self.s3:
            path = max((self.servers.dir / "remote/control/main").glob("*.wal"))
            previous = path.read_bytes()
            path.write_bytes(content)
            return previous
        listing = ElementTree.fromstring(self.request("?list-type=2&prefix=test/control/main/"))
        key = max(text for text in listing.itertext() if text.endswith(".wal"))
        previous = self.request(f"/{key}")
        self.request(f"/{key}", "PUT", content)
        return previous


@pytest.fixture(params=first_in_ci("directory", "s3"))
def s3(request: pytest.FixtureRequest) -> Iterator[Ministack | None]:
    server = Ministack() if request.param == "s3" else None
    yield server
    if server:
        server.stop()


@pytest.fixture(params=first_in_ci("alone", "standby"))
def site(request: pytest.FixtureRequest, s3: Ministack | None, make_servers: Callable[..., Servers]) -> Site:
    servers = make_servers(pageservers=1, control_planes=2, env={"": s3.environment("test") if s3 else {}})
    (servers.keys / "control-plane/passwords.key").write_bytes(os.urandom(32))
    if request.param == "standby":
        for name, other in [(FIRST, SECOND), (SECOND, FIRST)]:
            servers.env[name] = {"OGEL_STANDBY": servers.http_address(other), "OGEL_TAKEOVER_S": "8"}
    return Site(servers.start(*servers.of_kind("safekeeper"), "pageserver-1"), s3)


def test_no_local_file_replaces_a_newer_copy(site: Site):
    servers = site.servers
    directory, snapshot = servers.dir / FIRST, servers.dir / "snapshot"
    site.start(FIRST, "a")
    shutil.copytree(directory, snapshot)
    site.add_key(FIRST, "after-snapshot")
    servers.kill(FIRST)
    shutil.rmtree(directory)
    snapshot.rename(directory)
    site.start(FIRST, "in-corrupt-wal")
    assert "after-snapshot" in site.keys(FIRST)

    servers.kill(FIRST)
    with open(directory / "catalog.sqlite-wal", "r+b") as wal:
        wal.seek(200)
        wal.write(b"corrupt")
    site.start(FIRST, "last")
    expected = site.keys(FIRST)
    assert "in-corrupt-wal" in expected

    servers.kill(FIRST)
    (directory / "catalog.sqlite").unlink()
    intact = site.swap_last_change(b"corrupt" * 10)
    env = dict(os.environ) | servers.variables(FIRST)
    assert subprocess.run([RELEASE / "control-plane"], env=env, capture_output=True, timeout=120).returncode != 0
    assert not (directory / "catalog.sqlite").exists()
    site.swap_last_change(intact)
    servers.start(FIRST)
    assert site.keys(FIRST) == expected


def test_stored_secrets_survive_the_loss_of_the_only_volume(make_servers: Callable[..., Servers]) -> None:
    """As on Railway, `passwords.key` is in the data directory, and the signing key is in a variable."""
    servers, path = make_servers(pageservers=1), "/ogel/v1/notifications/destinations"
    directory, signing_key = servers.dir / FIRST, servers.keys / "control-plane/key"
    servers.env[FIRST] = {"OGEL_AUTH_SIGNING_KEY": signing_key.read_text()}
    servers.env[FIRST]["OGEL_PASSWORDS_KEY_FILE"] = str(directory / "passwords.key")
    site = Site(servers, None)
    site.start(FIRST, "first")
    with closing(HttpReceiver()) as receiver:
        number = servers.http(FIRST, path, "POST", {"url": receiver.url})["destination"]["id"]

        def is_readable_on_a_new_volume(key_name: str) -> bool:
            servers.kill(FIRST)
            shutil.rmtree(directory)
            site.start(FIRST, key_name)
            return bool(servers.http(FIRST, f"{path}/{number}/test", "POST")["delivered"])

        assert is_readable_on_a_new_volume("second")
        del servers.env[FIRST]["OGEL_AUTH_SIGNING_KEY"]
        assert not is_readable_on_a_new_volume("third"), "the catalog alone does not reveal it"


@pytest.mark.slow
def test_a_replaced_control_plane_acknowledges_nothing(site: Site):
    servers = site.servers
    site.start(FIRST, "a")
    servers.freeze(FIRST)
    site.start(SECOND, "b")
    servers.kill(SECOND)
    site.start(SECOND, "c")
    servers.thaw(FIRST)
    with pytest.raises((urllib.error.URLError, ConnectionError)):
        site.add_key(FIRST, "refused")
    servers.kill(FIRST, SECOND)
    servers.start(FIRST)
    assert site.keys(FIRST) & {"a", "b", "c", "refused"} == {"a", "b", "c"}
