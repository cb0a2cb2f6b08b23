"""A project for the tests of diff, undo and merge. Its owner is not a superuser."""

from __future__ import annotations

import json
import urllib.request
from typing import Any

import psycopg

from harness import project
from harness.cluster import PG_MAJOR, Cluster, row

SETTINGS = {"max_prepared_transactions": "10", "autovacuum": "off"}


class Failed(Exception):
    """The response ended with an `error` line."""

    def __init__(self, code: str, message: str):
        super().__init__(f"{code}: {message}")
        self.code, self.message = code, message


class Project(project.Project):
    def __init__(self, cluster: Cluster, name: str, pg_version: int = PG_MAJOR):
        super().__init__(cluster, name, SETTINGS, pg_version)

    def ogel(self, *args: str, timeout_s: float = 3600) -> Any:
        return super().ogel(*args, timeout_s=timeout_s)

    def connect(self, branch: str = "main", **options: Any) -> psycopg.Connection:
        return super().connect(branch, prepare_threshold=None, **options)

    def branch(self, name: str, *options: str) -> psycopg.Connection:
        """Creates a branch, and connects to it."""
        self.ogel("branch", "create", name, *options)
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
