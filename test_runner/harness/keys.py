"""Requests to the control plane with a given API key."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from harness.api import Api


@dataclass
class Key:
    """A key, and the control plane that it is shown to."""

    root: str
    secret: str

    def send(self, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, str]:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            self.root + path, data, {"authorization": f"Bearer {self.secret}", **headers}, method=method
        )
        try:
            with urllib.request.urlopen(request, timeout=120) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        status, text = self.send(method, path, body)
        assert status < 300, text
        return json.loads(text)


def create_key(api: Api, name: str, *options: str) -> Key:
    """`options` are those of `ogel key create`."""
    return Key(api.url.removesuffix("/api/v2"), api.cluster.ogel("key", "create", name, *options)["key"])


@contextmanager
def point_in_time_query(key: Key, project: str, branch: str) -> Iterator[str]:
    """Yields the connection string of a disposable compute."""
    request = urllib.request.Request(
        f"{key.root}/ogel/v1/projects/{project}/branches/{branch}/look",
        json.dumps({"at": datetime.now(UTC).isoformat()}).encode(),
        {"authorization": f"Bearer {key.secret}"},
    )
    with urllib.request.urlopen(request, timeout=120) as response:
        yield json.loads(response.readline())["connection_string"]
