"""The ways to run the project under test, behind one interface."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

import psycopg

from harness.cluster import RELEASE, Cluster, OgelError, freeze, wait_until
from harness.keys import Key
from harness.levels import DEEP_TREE
from harness.servers import Servers

Completed = subprocess.CompletedProcess[str]
SAFEKEEPERS = ["safekeeper-1", "safekeeper-2", "safekeeper-3"]
SETTINGS = {"shared_buffers": "4MB", "max_connections": "30", "wal_retrieve_retry_interval": "100ms"}


def sql(url: str, query: str, **options: Any) -> list[tuple[Any, ...]]:
    with psycopg.connect(url, autocommit=True, connect_timeout=120, **options) as client:
        cursor = client.execute(query)
        return cursor.fetchall() if cursor.description else []


def answer_of(done: Completed) -> Any:
    """The JSON output of a command that must have succeeded."""
    if done.returncode != 0:
        raise OgelError(f"{done.args}: exit status {done.returncode}\n{done.stderr}{done.stdout}")
    return json.loads(done.stdout)


class Deployment(ABC):
    cluster: Cluster | Servers
    project = database = "shop"
    # Whether clients connect through the proxy, with a password.
    has_proxy = True
    pageservers: tuple[str, ...]
    control_plane: str
    host: str
    proxy: str
    passwords_key: Path

    def __init__(self) -> None:
        # Cached, because no operation may change the address of a branch.
        self.urls: dict[str, str] = {}

    @abstractmethod
    def start(self, major: int) -> None:
        """Starts the cluster and creates the project."""

    @abstractmethod
    def kill(self, node: str) -> None: ...

    @abstractmethod
    def resume(self, node: str) -> None:
        """Starts a node that was killed."""

    @abstractmethod
    def pid(self, node: str) -> int: ...

    @abstractmethod
    def api_access(self) -> tuple[str, str]:
        """The control plane's URL, and a key with all rights."""

    @abstractmethod
    def back_up(self, repository: Path) -> Completed: ...

    @contextmanager
    def frozen(self, *nodes: str) -> Iterator[None]:
        """Pauses nodes, so that a copy of their files is as consistent as a volume snapshot."""
        pids = [self.pid(node) for node in nodes]
        try:
            freeze(*pids)
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    @contextmanager
    def killed(self, node: str) -> Iterator[None]:
        self.kill(node)
        yield
        self.resume(node)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            try:
                hosts = self.api("GET", "/ogel/v1/hosts")["hosts"]
                pageservers = self.api("GET", "/ogel/v1/pageservers")["pageservers"]
            except (OSError, OgelError):
                return False
            return {node["state"] for node in hosts + pageservers} == {"answers", "well"}

        wait_until(is_ready, "the control plane reaches the host and the pageservers")

    def ogel(self, *args: str) -> Any:
        return answer_of(self.cluster.run("--json", *args))

    def in_project(self, *args: str) -> Any:
        return self.ogel(*args, "-p", self.project)

    @cached_property
    def _access(self) -> tuple[str, str]:
        return self.api_access()

    def request(self, method: str, path: str, body: Any = None, key: str | None = None) -> tuple[int, str]:
        root, default_key = self._access
        return Key(root, key or default_key).send(method, path, body)

    def api(self, method: str, path: str, body: Any = None, key: str | None = None) -> Any:
        status, text = self.request(method, path, body, key)
        if status >= 300:
            raise OgelError(f"{method} {path}: status {status}: {text}")
        return json.loads(text or "null")

    def projects(self) -> dict[str, str]:
        return {project["name"]: project["id"] for project in self.api("GET", "/api/v2/projects")["projects"]}

    @cached_property
    def path(self) -> str:
        return f"/projects/{self.projects()[self.project]}"

    def create_project(self, major: int) -> None:
        self.wait_until_ready()
        project = {
            "name": self.project,
            "pg_version": major,
            "settings": {"enable_logical_replication": True},
            "default_endpoint_settings": {"pg_settings": SETTINGS},
        }
        self.api("POST", "/api/v2/projects", {"project": project})

    def url(self, branch: str) -> str:
        if branch not in self.urls:
            self.urls[branch] = self.in_project("url", branch)["connection_string"]
        return self.urls[branch]

    def suspend(self, branch: str) -> None:
        for endpoint in self.api("GET", f"/api/v2{self.path}/branches/{branch}/endpoints")["endpoints"]:
            self.api("POST", f"/api/v2{self.path}/endpoints/{endpoint['id']}/suspend")


class SingleMachine(Deployment):
    """A project in the cluster of `ogel up`."""

    cluster: Cluster
    pageservers = ("pageserver",)
    control_plane, host, proxy = "control-plane", "host", "proxy"

    def __init__(self, limits: dict[str, str] = DEEP_TREE) -> None:
        super().__init__()
        self.cluster = Cluster(environment=limits)
        self.passwords_key = self.cluster.dir / "passwords.key"

    def start(self, major: int) -> None:
        self.cluster.up("--no-compute")
        self.create_project(major)

    def start_again(self) -> None:
        self.cluster.up("--no-compute")
        self.ogel("env")
        self.wait_until_ready()

    def kill(self, node: str) -> None:
        self.cluster.chaos("kill", node)

    def resume(self, node: str) -> None:
        self.cluster.chaos("resume", node)

    def pid(self, node: str) -> int:
        return int(self.cluster.node(node)["process"]["pid"])

    def api_access(self) -> tuple[str, str]:
        variables = self.ogel("env")
        return variables["NEON_API_HOST"].removesuffix("/api/v2"), variables["NEON_API_KEY"]

    def back_up(self, repository: Path) -> Completed:
        return run_with_repository(repository, "ogel", "--dir", str(self.cluster.dir), "store", "copy")


class LocalProject(SingleMachine):
    """The project `main` of `ogel up`. The daemon manages its branches, and each has a port of its own."""

    project, database = "main", "postgres"
    has_proxy = False

    def __init__(self, limits: dict[str, str] = DEEP_TREE) -> None:
        super().__init__(limits)
        self.is_main_stopped = True

    def start(self, major: int) -> None:
        settings = [f"--pg-setting={name}={value}" for name, value in (SETTINGS | {"wal_level": "logical"}).items()]
        self.cluster.up(f"--pg-version={major}", *settings)
        self.wait_until_ready()

    def start_again(self) -> None:
        super().start_again()
        self.is_main_stopped = True

    def url(self, branch: str) -> str:
        if branch == "main" and self.is_main_stopped:
            self.ogel("compute", "start", "main")
            self.is_main_stopped = False
        return super().url(branch)

    def suspend(self, branch: str) -> None:
        """The branch `main` cannot be suspended, so it is stopped until the test next connects to it."""
        if branch == "main":
            self.ogel("compute", "stop", "main")
            self.is_main_stopped = True
        else:
            super().suspend(branch)


class SeparateServices(Deployment):
    """A project on services that run without `ogel up`, with authentication and two pageservers."""

    cluster: Servers
    pageservers = ("pageserver-1", "pageserver-2")
    control_plane, host, proxy = "control-plane-1", "host-1", "proxy-1"

    def __init__(self, limits: dict[str, str]) -> None:
        super().__init__()
        self.cluster = Servers(env={"pageserver": limits, "control-plane": {"OGEL_MAIN_SLEEPS_AFTER_S": "1"}})
        self.passwords_key = self.cluster.keys / "control-plane/passwords.key"

    def start(self, major: int) -> None:
        self.cluster.start()
        self.create_project(major)

    def kill(self, node: str) -> None:
        self.cluster.kill(node)

    def resume(self, node: str) -> None:
        self.cluster.start(node)

    def pid(self, node: str) -> int:
        return self.cluster.processes[node].pid

    def api_access(self) -> tuple[str, str]:
        key = (self.cluster.keys / "control-plane/api.key").read_text().strip()
        return f"http://{self.cluster.http_address(self.control_plane)}", key

    def back_up(self, repository: Path) -> Completed:
        options = [
            f"--remote=file://{self.cluster.dir}/remote",
            f"--safekeepers-http={','.join(map(self.cluster.http_address, SAFEKEEPERS))}",
            f"--auth-token-file={self.cluster.keys}/control-plane/admin.token",
        ]
        return run_with_repository(repository, "pageserver", "store", "copy", *options)


def run_with_repository(repository: Path, program: str, *args: str) -> Completed:
    """Only single commands know the backup repository, so that no backup is taken without the model's knowledge."""
    env = os.environ | {"OGEL_SECOND_REMOTE": f"file://{repository}"}
    return subprocess.run([RELEASE / program, *args, "--json"], env=env, capture_output=True, text=True, timeout=240)


DEPLOYMENTS: dict[str, Callable[[dict[str, str]], Deployment]] = {
    "project": SingleMachine,
    "local": LocalProject,
    "services": SeparateServices,
}
