"""A project as users run it: its owner is not a superuser, and connects through the proxy with a password."""

from __future__ import annotations

import base64
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psycopg

from harness.api import Api, read_url
from harness.cluster import PG_MAJOR, Cluster, Database, has_ended, process_status, wait_until
from harness.levels import SHALLOW_TREE

# Authentication, encryption and levels. All clusters of a test process share the key, so one can restore another.
AS_DEPLOYED = SHALLOW_TREE | {"OGEL_UP_AUTH": "true", "OGEL_KEY": base64.b64encode(os.urandom(32)).decode()}


@contextmanager
def project_cluster() -> Iterator[Cluster]:
    """A running cluster that starts no compute for the local project."""
    cluster = Cluster(environment=AS_DEPLOYED)
    try:
        yield cluster.up("--no-compute")
    finally:
        cluster.remove()


class Project(Database):
    """A new project in a running cluster. Its owner and its database have the project's name.

    `settings` are PostgreSQL settings of its computes. With `wal_level=logical`, the owner may also use slots.
    """

    def __init__(
        self, cluster: Cluster, name: str, settings: dict[str, str] | None = None, pg_version: int = PG_MAJOR
    ) -> None:
        self.cluster, self.api, self.name = cluster, Api(cluster), name
        settings = settings or {}
        project = {
            "name": name,
            "pg_version": pg_version,
            "settings": {"enable_logical_replication": settings.get("wal_level") == "logical"},
            "default_endpoint_settings": {"pg_settings": settings},
        }
        self.id: str = self.api.ask("POST", "/projects", {"project": project})["project"]["id"]
        self._urls: dict[str, str] = {}

    def run(self, *args: str, timeout_s: float = 120) -> subprocess.CompletedProcess[str]:
        self._urls = {}  # the command may replace a branch or a password
        return self.cluster.run(*args, timeout_s=timeout_s, project=self.name)

    def url(self, branch: str = "main") -> str:
        url = self._urls[branch] = self._urls.get(branch) or self.ogel("url", branch)["connection_string"]
        return url

    def connect(self, branch: str = "main", **options: Any) -> psycopg.Connection:
        """The timeout allows for the start of a suspended compute."""
        return super().connect(branch, **{"connect_timeout": 60, **options})

    def endpoint(self, branch: str = "main") -> str:
        return read_url(self.url(branch))[1]

    def compute_dir(self, branch: str = "main") -> Path:
        return self.cluster.dir / "host/computes" / self.endpoint(branch)

    def timeline(self, branch: str = "main") -> str:
        (timeline,) = self.api.catalog(f"SELECT timeline FROM branch WHERE project = '{self.id}' AND name = '{branch}'")
        return timeline

    def timeline_path(self, branch: str = "main") -> str:
        """The HTTP path of a branch's timeline on the storage nodes."""
        (tenant,) = self.api.catalog(f"SELECT tenant FROM project WHERE id = '{self.id}'")
        return f"/v1/tenant/{tenant}/timeline/{self.timeline(branch)}"

    def restart_compute(self, how: str = "stop", branch: str = "main") -> None:
        """`ogel compute kill` accepts only the local project, so this kills the supervisor. The host restarts it."""
        if how != "kill":
            return super().restart_compute(how, branch)
        started = "SELECT pg_postmaster_start_time()"
        before = self.sql(started, branch=branch)
        (pid_file,) = self.compute_dir(branch).glob("lives/*/pgdata/postmaster.pid")
        postmaster = int(pid_file.read_text().split()[0])
        os.kill(int(process_status(postmaster)["PPid"]), signal.SIGKILL)
        wait_until(lambda: has_ended(postmaster), "PostgreSQL exits with its supervisor")

        def has_restarted() -> bool:
            with suppress(psycopg.OperationalError):
                return self.sql(started, branch=branch) != before
            return False

        wait_until(has_restarted, "a new compute accepts connections")

    def endpoint_path(self, branch: str = "main") -> str:
        return f"/projects/{self.id}/endpoints/{self.endpoint(branch)}"

    def is_suspended(self, branch: str = "main") -> bool:
        return bool(self.api.ask("GET", self.endpoint_path(branch))["endpoint"]["current_state"] == "idle")

    def is_marked(self) -> bool:
        return bool(self.api.ask("GET", f"/projects/{self.id}")["project"]["superuser"])

    def superuser_sql(self, statements: str) -> str:
        done = self.run("psql", "--superuser", "-XAtq", "-c", statements)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def remove(self) -> None:
        self.cluster.ogel("project", "delete", self.id, "--permanent", "--yes")


# The type of the fixtures that create a project from PostgreSQL settings.
MakeProject = Callable[..., Project]
