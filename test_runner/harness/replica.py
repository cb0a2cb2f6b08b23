"""A replica of a test cluster's branch, run as `compute run --follow` beside the cluster."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import psycopg

from harness.cluster import RELEASE, Cluster, ext_dir, free_port, lsn, pg_manifest, wait_until


class Replica:
    """Follows `branch`. `settings` are PostgreSQL's, `arguments` the supervisor's.

    As a context manager it is started, and killed at the end.
    """

    def __init__(
        self,
        cluster: Cluster,
        settings: dict[str, str] | None = None,
        branch: str = "main",
        arguments: tuple[str, ...] = (),
        pageserver_port: int | None = None,
        environment: dict[str, str] | None = None,
        start_within_s: float = 120,
    ):
        self.cluster, self.branch, self.arguments, self.pageserver_port = cluster, branch, arguments, pageserver_port
        self.settings, self.environment, self.start_within_s = settings or {}, environment or {}, start_within_s
        self.sql_port, self.http_port = free_port(), free_port()
        self.name = f"compute-replica-{self.sql_port}"
        self.dir = cluster.dir / self.name
        self.process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Replica:
        try:
            return self.start()
        except BaseException:
            self.kill()
            raise

    def __exit__(self, *_: object) -> None:
        self.kill()

    def command(self) -> list[str | Path]:
        config = self.cluster.config()
        timeline = next(branch["timeline"] for branch in config["branches"] if branch["name"] == self.branch)
        safekeepers = ",".join(f"{node['id']}=127.0.0.1:{node['pg_port']}" for node in config["safekeepers"])
        return [
            RELEASE / "compute",
            "run",
            "--follow",
            "--data-dir",
            self.dir,
            "--tenant",
            config["tenant"],
            "--timeline",
            timeline,
            "--safekeepers",
            safekeepers,
            "--pageserver",
            f"127.0.0.1:{self.pageserver_port or config['pageserver']['pg_port']}",
            "--sql-listen",
            f"127.0.0.1:{self.sql_port}",
            "--http-listen",
            f"127.0.0.1:{self.http_port}",
            "--pg-prefix",
            pg_manifest()["patched"],
            "--ext-dir",
            os.environ.get("OGEL_EXT_DIR", ext_dir()),
            *(f"--pg-setting={name}={value}" for name, value in self.settings.items()),
            *self.arguments,
        ]

    def spawn(self) -> None:
        """Starts the supervisor, and waits for nothing."""
        with (self.cluster.dir / "logs" / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(
                self.command(), env={**os.environ, **self.environment}, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def start(self) -> Replica:
        """Starts it, also after `kill` or `stop`, and returns when clients can connect."""
        self.spawn()
        self.wait_until_running()
        return self

    def wait_until_running(self) -> None:
        def runs() -> bool:
            assert self.process and self.process.poll() is None, (
                f"the replica has ended:\n{self.cluster.log(self.name)[-2000:]}"
            )
            return self.status().get("state") == "running"

        try:
            wait_until(runs, "the replica runs", self.start_within_s)
        except AssertionError as error:
            raise AssertionError(f"{error}; status: {self.status()}") from error

    def http(self, path: str) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.http_port}{path}", timeout=30) as answer:
            return answer.read().decode()

    def status(self) -> dict[str, Any]:
        """The supervisor's `/v1/status`; empty while it does not answer."""
        try:
            return json.loads(self.http("/v1/status"))
        except (urllib.error.URLError, ConnectionError):
            return {}

    def conninfo(self, database: str = "postgres") -> str:
        return f"postgresql://postgres@127.0.0.1:{self.sql_port}/{database}"

    def connect(self, database: str = "postgres", **options: Any) -> psycopg.Connection:
        return psycopg.connect(self.conninfo(database), **{"autocommit": True, "connect_timeout": 10, **options})

    def sql(self, query: str, *params: Any) -> list[tuple]:
        """One statement on a connection of its own; its rows."""
        with self.connect() as connection:
            cursor = connection.execute(query, params or None)
            return cursor.fetchall() if cursor.description else []

    def wait_for(self, position: int | str, timeout_s: float = 120) -> None:
        """Until it has replayed up to there, and clients can connect."""
        wanted = lsn(position) if isinstance(position, str) else position

        def has_replayed() -> bool:
            status = self.status()
            return status.get("state") == "running" and lsn(status["replay_lsn"]) >= wanted

        wait_until(has_replayed, f"the replica has replayed up to {position}", timeout_s)

    def catch_up(self, timeout_s: float = 120) -> None:
        """Until it has replayed all that the writer has written by now. Writes a record there, to flush it all."""
        flushed = "SELECT pg_logical_emit_message(false, 'replica', '', true)::text"
        self.wait_for(self.cluster.sql(flushed, branch=self.branch)[0][0], timeout_s)

    def postgres_log(self) -> str:
        return (self.dir / "postgres.log").read_text(errors="replace")

    def stop(self) -> None:
        """As its host would."""
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        """The supervisor; PostgreSQL dies with it."""
        self._end(signal.SIGKILL)

    def _end(self, how: signal.Signals) -> None:
        if self.process and self.process.poll() is None:
            self.process.send_signal(how)
            self.process.wait(60)
