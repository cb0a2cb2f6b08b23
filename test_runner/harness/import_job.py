"""Runs `compute import`, the process behind imports and masked projects, on plain PostgreSQL servers.

No cluster is involved: the tests give the process the orders that the control plane and a host would give it.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from psycopg.conninfo import make_conninfo

from harness.cluster import RELEASE, free_port
from harness.imports import OWNER, PASSWORD, sql
from twin.servers import Stock

DATABASE = "main"
# The owner of a new project, with the privileges that `compute/http/src/catalog.rs` gives it.
CREATE_OWNER = f"""CREATE ROLE {OWNER} CREATEDB CREATEROLE BYPASSRLS LOGIN PASSWORD '{PASSWORD}';
    GRANT pg_read_all_data, pg_write_all_data, pg_monitor, pg_signal_backend, pg_checkpoint, pg_maintain,
        pg_create_subscription TO {OWNER} WITH ADMIN OPTION"""
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "shared_buffers": "32MB",
    "wal_level": "logical",
    "scram_iterations": "1",
    # An apply worker confirms its commits at this interval.
    "wal_writer_delay": "20ms",
}
# The states in which the process has exited, or waits for its next order.
SETTLED = {"ready", "interrupted", "completed", "checked", "failed", "aborted"}

Progress = dict[str, Any]
AnyServer = TypeVar("AnyServer", bound=Stock)


def drop_databases(server: Stock) -> None:
    superuser = server.conninfo("postgres")
    subscriptions = "SELECT datname, subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid"
    for database, name in sql(superuser, subscriptions):
        sql(superuser, f"ALTER DATABASE {database} ALLOW_CONNECTIONS true")
        detach = f"ALTER SUBSCRIPTION {name} DISABLE; ALTER SUBSCRIPTION {name} SET (slot_name = NONE)"
        sql(server.conninfo(database), f"SET transaction_read_only = off; {detach}; DROP SUBSCRIPTION {name}")
    for (database,) in sql(superuser, "SELECT quote_ident(datname) FROM pg_database WHERE oid >= 16384"):
        sql(superuser, f"DROP DATABASE {database} WITH (FORCE)")


class Server(Stock):
    """Stands in for the compute of a project. It starts from the same template, and requires passwords over TCP."""

    def __init__(self) -> None:
        self.port = free_port()
        super().__init__(SETTINGS | {"port": str(self.port)})

    def configure(self) -> None:
        super().configure()
        (self.data / "pg_hba.conf").write_text("local all all trust\nhost all all 127.0.0.1/32 scram-sha-256\n")

    def conninfo(self, database: str) -> str:
        return f"{super().conninfo(database)} port={self.port}"

    def url(self, database: str = DATABASE, user: str = OWNER, password: str = PASSWORD) -> str:
        return make_conninfo(host="127.0.0.1", port=self.port, dbname=database, user=user, password=password)

    def reset(self, with_database: bool = True) -> None:
        """Leaves what a new project has. Roles belong to the server, so a new database alone would not be enough."""
        superuser = self.conninfo("postgres")
        drop_databases(self)
        ((roles,),) = sql(superuser, "SELECT string_agg(oid::regrole::text, ', ') FROM pg_roles WHERE oid >= 16384")
        sql(superuser, (f"DROP OWNED BY {roles}; DROP ROLE {roles}; " if roles else "") + CREATE_OWNER)
        if with_database:
            sql(superuser, f"CREATE DATABASE {DATABASE} OWNER {OWNER} STRATEGY file_copy")


@contextmanager
def running(server: AnyServer) -> Iterator[AnyServer]:
    try:
        yield server
    finally:
        server.remove()


class Job:
    """An import into a server. Each goal runs in a new process, as it does on a host."""

    def __init__(self, target: Server, file: bytes | None = None, **order: Any) -> None:
        self.target, self.id = target, secrets.token_hex(4)
        self.directory = target.dir / "import"
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        self.directory.chmod(0o755)
        if file is not None:
            (self.directory / "upload").write_bytes(file)
        self.order = {
            "goal": "run",
            "attempt": 0,
            "compute": "target",
            "owner": OWNER,
            "default_database": DATABASE,
            "is_new_project": True,
            "networks": [],
            "file_bytes": len(file or b""),
            "options": {},
            "cutover": {},
        } | order

    @contextmanager
    def process(self, **order: Any) -> Iterator[subprocess.Popen[str]]:
        target = {
            "socket": f"{self.target.data}/.s.PGSQL.{self.target.port}",
            "supervisor": "postgres",
            "supervisor_settings": [["search_path", "pg_catalog"], ["event_triggers", "off"], ["role", "none"]],
            "address": f"127.0.0.1:{self.target.port}",
            "programs": str(self.target.bin),
            "pg_restore": str(self.target.bin / "pg_restore"),
        }
        uid = self.target.data.stat().st_uid if os.geteuid() == 0 else None
        job = {"id": self.id, "order": self.order | order, "target": target, "uid": uid}
        job |= {"directory": str(self.directory), "quota_bytes": 1 << 30}
        command = [str(RELEASE / "compute"), "import"]
        with subprocess.Popen(command, env={}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                print(json.dumps(job), file=process.stdin, flush=True)
                yield process
            finally:
                process.kill()

    def status(self, **order: Any) -> dict[str, Any]:
        """Runs the process until it has reached its goal, or failed."""
        with self.process(**order) as process:
            for status in map(json.loads, process.stdout or []):
                if status["progress"]["state"] in SETTLED:
                    return dict(status)
            raise AssertionError(f"the import process exited with status {process.wait()}, and reported no result")

    def run(self, **order: Any) -> Progress:
        return dict(self.status(**order)["progress"])


def outcome(progress: Progress) -> str:
    """The state, or "incomplete" where `ogel import` would exit with status 3."""
    has_findings = progress["left_out"] or progress["mismatches"] or progress["warnings"]
    return "incomplete" if has_findings and progress["state"] in ("completed", "checked") else str(progress["state"])


def named(progress: Progress, field: str) -> list[str]:
    """The objects of the findings in `left_out`, `notes` or `unverified`."""
    return [name for finding in progress[field] for name in finding["objects"]]
