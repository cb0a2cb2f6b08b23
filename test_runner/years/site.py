"""The cluster under test, with its simulated clock."""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from base64 import b64encode
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from harness import runbooks
from harness.cluster import PG_MAJOR, RELEASE, lsn, wait_until
from harness.keys import Key
from harness.simulated_clock import DAY, SimulatedClock
from scenarios.deployments import SETTINGS, SingleMachine, answer_of, sql

# Four times the default, so that each retention period contains several days with clients.
RETENTION_DAYS = 28
BACKUP_DAYS = 35
UNDELETE_DAYS = 7
# Each hour with a wrong date may bring a deadline forward by nine hours.
EARLY_DAYS = 1
PROJECTS = ("shop", "counters")


class Site(SingleMachine):
    """A local cluster with tokens, encryption and backups. Clients use two projects through the proxy."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(tempfile.mkdtemp(prefix="ogel-years-"))
        self.clock = SimulatedClock(self.directory)
        self.job_endpoint = ""
        self.repository = self.directory / "backups"
        self.key_file = self.directory / "operator.key"
        self.key_file.touch(0o600)
        self.key_file.write_bytes(b64encode(secrets.token_bytes(32)))
        self.env = self.clock.env | {
            "OGEL_RETENTION_S": str(RETENTION_DAYS * DAY),
            "OGEL_FREEZE_AGE_S": "1",
            "OGEL_SECOND_REMOTE": f"file://{self.repository}",
            "OGEL_SECOND_ALLOW_UNLOCKED": "true",
            "OGEL_SECOND_KEEP_DAYS": str(BACKUP_DAYS),
            "OGEL_SECOND_PRUNE_EVERY_S": str(DAY),
        }
        self.configure()

    def configure(self, **variables: str) -> None:
        self.env |= variables
        variables = self.env | {"OGEL_KEY": f"file:{self.key_file}"}
        self.cluster.prefix = ["env", *(f"{name}={value}" for name, value in variables.items())]

    def start(self, major: int = PG_MAJOR) -> None:
        self.cluster.up("--auth", "--no-compute")
        self.wait_until_ready()
        endpoint = {"pg_settings": SETTINGS}
        for name in PROJECTS:
            project = {"name": name, "pg_version": major, "default_endpoint_settings": endpoint}
            self.api("POST", "/api/v2/projects", {"project": project})
        (self.job_endpoint,) = self.endpoints("shop")
        self.api("PATCH", self.job_endpoint, {"endpoint": {"suspend_timeout_seconds": 3}})
        (counters,) = self.endpoints("counters")
        self.api("PATCH", counters, {"endpoint": {"suspend_timeout_seconds": -1}})

    def endpoints(self, project: str) -> dict[str, str]:
        """The state of each endpoint, by its API path."""
        path = f"/api/v2/projects/{self.projects()[project]}/endpoints"
        return {f"{path}/{one['id']}": one["current_state"] for one in self.api("GET", path)["endpoints"]}

    def start_again(self) -> None:
        self.cluster.up("--no-compute")
        self.wait_until_ready()

    def remove(self) -> None:
        self.cluster.remove()
        shutil.rmtree(self.directory, ignore_errors=True)

    def in_project(self, *args: str) -> Any:
        """A step of the clock can time out a poll of the host. Until the next poll, resets are refused."""

        def attempt() -> CompletedProcess[str] | None:
            done = self.cluster.run("--json", *args, "-p", self.project)
            return None if '"code":"NOT_NOW"' in done.stderr and args[:2] == ("branch", "reset") else done

        return answer_of(wait_until(attempt, f"ogel {' '.join(args)} is accepted", timeout_s=10))

    def sql(self, query: str, branch: str = "main", project: str = "shop") -> list[tuple[Any, ...]]:
        name = f"{project}/{branch}"
        if name not in self.urls:
            self.urls[name] = self.ogel("url", branch, "-p", project)["connection_string"]
        return sql(self.urls[name], query, options="-c statement_timeout=120s")

    def follow(self, runbook: str, **variables: str) -> Path:
        """Runs a block of the manual in a new directory, and returns that directory."""
        directory = Path(tempfile.mkdtemp(dir=self.directory))
        cluster = {"OGEL_DIR": str(self.cluster.dir), "PATH": f"{RELEASE}:{os.environ['PATH']}"}
        runbooks.execute(runbook, os.environ | self.env | cluster | variables, directory, timeout_s=600)
        return directory

    def await_suspension(self, project: str) -> None:
        """Suspends the project's computes, except that of the job, which must reach its idle timeout in real time."""
        for path, state in self.endpoints(project).items():
            if state != "idle" and path != self.job_endpoint:
                self.api("POST", f"{path}/suspend")
        # The API shows "idle" as soon as the suspension begins, and a step of the clock would make that time out.
        directory = self.cluster.dir / "host/computes" / self.job_endpoint.rpartition("/")[2]
        wait_until(lambda: not directory.exists(), "the job's compute has stopped")
        wait_until(lambda: self.endpoints("shop")[self.job_endpoint] == "idle", "the job's compute is suspended")

    def stored(self, project: str) -> Any:
        """The project's part of `ogel store`."""
        return next(one for one in self.ogel("store")["projects"] if one["name"] == project)

    def await_flush(self, timeline: str, position: int) -> None:
        """Waits until the pageserver has written a timeline's WAL up to `position` to a layer file."""
        token = (self.cluster.dir / "auth/admin.token").read_text().strip()
        pageserver = Key(f"http://127.0.0.1:{self.cluster.http_port('pageserver')}", token)

        wait_until(lambda: lsn(pageserver.ask("GET", timeline)["disk_consistent_lsn"]) >= position, "a flush")

    def advance(self, seconds: int) -> None:
        self.clock.advance(seconds)
        self.wait_until_ready()
