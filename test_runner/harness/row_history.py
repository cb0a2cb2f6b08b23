"""A project for the tests of diff, undo and merge. Its owner is not a superuser."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from typing import Any

import psycopg

from harness.api import Api
from harness.cluster import PG_MAJOR, Cluster, row

SETTINGS = {"max_prepared_transactions": "10", "autovacuum": "off"}


class Failed(Exception):
    """The response ended with an `error` line."""

    def __init__(self, code: str, message: str):
        super().__init__(f"{code}: {message}")
        self.code, self.message = code, message


class Project:
    def __init__(self, cluster: Cluster, name: str, pg_version: int = PG_MAJOR):
        self.cluster, self.api, self.name = cluster, Api(cluster), name
        project = {"name": name, "pg_version": pg_version, "default_endpoint_settings": {"pg_settings": SETTINGS}}
        self.id: str = self.api.ask("POST", "/projects", {"project": project})["project"]["id"]
        self.urls: dict[str, str] = {}

    def run(self, *args: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.run(*args, "-p", self.name, timeout_s=3600)

    def ogel(self, *args: str) -> Any:
        return self.cluster.ogel(*args, "-p", self.name, timeout_s=3600)

    def url(self, branch: str = "main") -> str:
        if branch not in self.urls:
            self.urls[branch] = self.ogel("url", branch)["connection_string"]
        return self.urls[branch]

    def connect(self, branch: str = "main") -> psycopg.Connection:
        return psycopg.connect(self.url(branch), autocommit=True, prepare_threshold=None)

    def branch(self, name: str, *options: str) -> psycopg.Connection:
        """Creates a branch, and connects to it."""
        self.ogel("branch", "create", name, *options)
        self.urls.pop(name, None)
        return self.connect(name)

    def lines(self, branch: str, route: str, body: dict[str, Any]) -> list[dict[str, Any]]:
        """The lines of a diff, undo or merge. Raises `Failed`."""
        url = f"{self.api.url.removesuffix('/api/v2')}/ogel/v1/projects/{self.id}/branches/{branch}/{route}"
        request = urllib.request.Request(url, json.dumps(body).encode(), {"authorization": f"Bearer {self.api.key}"})
        with urllib.request.urlopen(request, timeout=120) as response:
            lines = [json.loads(line) for line in response if line.strip()]
        if "error" in lines[-1]:
            raise Failed(**lines[-1]["error"])
        return lines

    def changed_rows(
        self, old: tuple[str, str], new: tuple[str, str], **scope: Any
    ) -> dict[str, list[tuple[Any, Any]]]:
        """The pairs of old and new row by table, between two states of (branch, LSN)."""
        body = {"from": old[0], "from_at": old[1], "at": new[1], "rows": True, "scope": scope}
        tables: dict[str, list[tuple[Any, Any]]] = {}
        pairs: list[tuple[Any, Any]] = []
        for line in self.lines(new[0], "diff", body):
            if "table" in line:
                pairs = tables[line["table"]["table"].removeprefix("public.")] = []
            elif "row" in line:
                pairs.append((line["row"]["old"], line["row"]["new"]))
        return tables

    def undo(self, xid: int, branch: str = "main", **request: Any) -> dict[str, Any]:
        return self.lines(branch, "undo", {"xid": xid, **request})[-1]["apply"]

    def merge(self, branch: str, **request: Any) -> dict[str, Any]:
        return self.lines(branch, "merge", request)[-1]["apply"]


def position(connection: psycopg.Connection) -> str:
    """An LSN that follows every acknowledged commit."""
    return row(connection, "SELECT pg_current_wal_flush_lsn()::text")[0]


def current_xid(connection: psycopg.Connection) -> int:
    return int(row(connection, "SELECT pg_current_xact_id()::text")[0])


def commit(connection: psycopg.Connection, sql: str) -> int:
    """Runs statements in one transaction, and returns its ID."""
    with connection.transaction():
        connection.execute(sql)
        return current_xid(connection)


def rows(connection: psycopg.Connection, table: str) -> list[tuple[Any, ...]]:
    return connection.execute(f"SELECT * FROM {table} t ORDER BY t::text").fetchall()
