"""A local cluster for one test: its own folder, free ports, driven by `ogel` as a user would drive it."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg

ROOT = Path(__file__).resolve().parents[2]
RELEASE = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / os.environ.get(
    "OGEL_PROFILE", "release"
)

# The major versions of PostgreSQL, newest first, and the one that a test runs on unless it names another.
PG_MAJORS = sorted((int(folder.name) for folder in (ROOT / "pgxn/patches").iterdir() if folder.is_dir()), reverse=True)
PG_MAJOR = int(os.environ.get("OGEL_PG_MAJOR") or PG_MAJORS[0])
# For a cluster that is compared with a compute: computes have no page checksums, and from 18 on initdb turns them on.
NO_CHECKSUMS = ["--no-data-checksums"] if PG_MAJOR >= 18 else []
# A compute with these settings reads almost every page from the pageserver.
NO_CACHES = {"shared_buffers": "1MB", "ogel.file_cache_size": "0"}

# Those whose logs a failed test shows.
ALIVE: weakref.WeakSet[Any] = weakref.WeakSet()


class OgelError(Exception):
    """`ogel` ended with an error; the text is what it printed."""


def error_text(stderr: str) -> str:
    """Standard error of `ogel --json`, with each error as it is printed without that option."""

    def as_text(line: str) -> str:
        if not line.startswith('{"code":'):
            return line
        error = json.loads(line)
        return "\nhint: ".join([f"ogel: {error['message']}", *error["hints"]])

    return "\n".join(map(as_text, stderr.split("\n")))


def wait_until(condition: Callable[[], Any], what: str, timeout_s: float = 120) -> Any:
    """Returns the first true value of `condition`; fails with `what` when there is none in time."""
    began = time.monotonic()
    while True:
        asked = time.monotonic()
        value = condition()
        if value:
            return value
        now = time.monotonic()
        if now > began + timeout_s:
            raise AssertionError(f"not within {timeout_s} s: {what}")
        # A condition that starts processes would take a core from what it waits for. So the longer a wait lasts, the
        # more rarely an expensive condition is asked. A cheap one is asked every 10 ms, and misses no short state.
        time.sleep(max(0.01, min(5 * (now - asked), (now - began) / 4, 0.5)))


PORT_OFFSETS = itertools.cycle(range(500))


def free_port(host: str = "127.0.0.1") -> int:
    """A port on which nobody listens now. Parallel workers have separate ranges, below the ephemeral ports.

    Another worker's socket could otherwise take the port before the caller binds it.
    """
    if worker := os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw"):
        for offset in itertools.islice(PORT_OFFSETS, 500):
            port = 26000 + int(worker) % 12 * 500 + offset
            with suppress(OSError), socket.create_server((host, port)):
                return port
    with socket.create_server((host, 0)) as probe:
        return probe.getsockname()[1]


def has_ended(pid: int) -> bool:
    """Whether a process does nothing any more, waited for by its parent or not."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):  # the latter when it ends between open and read
        return True
    return stat.rpartition(")")[2].split()[0] in "ZX"


def freeze(*pids: int) -> None:
    """Stops processes, and waits for that: the threads of each go on until one of them has taken the signal."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: all(has_ended(pid) or process_status(pid)["State"][0] in "Tt" for pid in pids), "they stand")


def process_status(pid: int) -> dict[str, str]:
    """The fields of `/proc/PID/status`."""
    fields = (line.partition(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return {name: value.strip() for name, _, value in fields}


def row(connection: psycopg.Connection, query: str, *params: Any) -> tuple[Any, ...]:
    """The first row of an answer that must have one."""
    found = connection.execute(query, params or None).fetchone()
    assert found is not None, f"no row: {query}"
    return found


def backend_pid(connection: psycopg.Connection) -> int:
    """Through the proxy, `connection.info.backend_pid` is not the ID of a process."""
    return int(row(connection, "SELECT pg_backend_pid()")[0])


def lsn(text: str) -> int:
    """A position in the WAL, from PostgreSQL's notation."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def ext_dir(major: int = PG_MAJOR) -> Path:
    """The folder of `ogel.so`."""
    return RELEASE / "ext" / str(major)


def pg_manifest(major: int = PG_MAJOR) -> dict[str, str]:
    """Where PostgreSQL lies: `patched`, `stock`, `template`, `ext`. Only PG_MAJOR is sure to be built as stock."""
    # With a whole path for the extension, a changed copy can be written to any folder.
    return json.loads((RELEASE / f"pg-install-{major}.json").read_text()) | {"ext": str(ext_dir(major))}


def pg_bin(name: str, major: int = PG_MAJOR) -> str:
    """One of the patched PostgreSQL's programs."""
    return str(Path(pg_manifest(major)["patched"]) / "bin" / name)


class Database(ABC):
    """SQL and commands on the branches of a project: the local project of a `Cluster`, or a `Project`."""

    @abstractmethod
    def run(self, *args: str, timeout_s: float = 120) -> subprocess.CompletedProcess[str]:
        """Runs `ogel` and returns what it printed, whatever its exit status."""

    @abstractmethod
    def url(self, branch: str = "main") -> str:
        """Connection string of a branch, for any libpq program."""

    @abstractmethod
    def compute_dir(self) -> Path:
        """The directory of the compute of the branch main."""

    def ogel(self, *args: str, timeout_s: float = 120) -> Any:
        """Runs `ogel --json`, demands success, returns its answer."""
        done = self.run("--json", *args, timeout_s=timeout_s)
        if done.returncode not in (0, 3):
            raise OgelError(f"ogel {' '.join(args)}: exit {done.returncode}\n{error_text(done.stderr)}{done.stdout}")
        return json.loads(done.stdout)

    def connect(self, branch: str = "main", **options: Any) -> psycopg.Connection:
        options.setdefault("autocommit", True)
        options.setdefault("connect_timeout", 10)
        return psycopg.connect(self.url(branch), **options)

    def sql(self, query: str, *params: Any, branch: str = "main") -> list[tuple]:
        """One statement on a connection of its own; its rows."""
        with self.connect(branch) as connection:
            cursor = connection.execute(query, params or None)
            return cursor.fetchall() if cursor.description else []

    def restart_compute(self, how: str = "stop", branch: str = "main") -> None:
        """`how` is "stop" for a clean shutdown, or "kill" for a crash."""
        self.ogel("compute", how, branch)
        self.ogel("compute", "start", branch)


class Cluster(Database):
    """One cluster. `settings` are PostgreSQL settings of its local project; `ogel` runs with `environment`."""

    def __init__(self, settings: dict[str, str] | None = None, environment: dict[str, str] | None = None):
        # Not pytest's tmp_path: PostgreSQL's own user must be able to pass through all folders above.
        self.dir = Path(tempfile.mkdtemp(prefix="ogel-test-"))
        self.dir.chmod(0o755)
        self.settings = settings or {}
        self.environment = dict(environment or {})
        self.prefix: list[str] = []
        self.programs = RELEASE
        self._urls: dict[str, str] = {}
        ALIVE.add(self)

    def run(self, *args: str, timeout_s: float = 120, project: str | None = None) -> subprocess.CompletedProcess[str]:
        self._urls = {}  # the command may change a port or a password
        env = os.environ | self.environment | ({"OGEL_PROJECT": project} if project else {})
        env["OGEL_PG_SETTINGS"] = " ".join(f"{name}={value}" for name, value in self.settings.items())
        if not self.exists():
            env.setdefault("OGEL_PG_VERSION", str(PG_MAJOR))
        command = [*self.prefix, str(self.programs / "ogel"), "--dir", str(self.dir), *args]
        return subprocess.run(
            command, env=env, capture_output=True, text=True, timeout=timeout_s, stdin=subprocess.DEVNULL
        )

    def up(self, *args: str) -> Cluster:
        """Starts it on a free SQL port."""
        self.ogel("up", *([] if self.exists() else ["--port", "0"]), *args)
        return self

    def exists(self) -> bool:
        return (self.dir / "ogel.json").exists()

    def config(self) -> dict[str, Any]:
        """`ogel.json`, with the local branches and their settings from the endpoint cache."""
        cache = self.dir / "endpoints.json"
        cached = json.loads(cache.read_text()) if cache.exists() else {}
        return {name: cached[name] for name in ("branches", "settings") if cached} | self.config_file()

    def config_file(self) -> dict[str, Any]:
        return json.loads((self.dir / "ogel.json").read_text())

    def url(self, branch: str = "main", **options: str) -> str:
        query = "&".join(f"{name}={value}" for name, value in options.items())
        url = self._urls[branch] = self._urls.get(branch) or self.ogel("url", branch)["connection_string"]
        return url + (f"?{query}" if query else "")

    def compute_dir(self) -> Path:
        return self.dir / "compute-main"

    def node(self, name: str) -> dict[str, Any]:
        """A node as `ogel status` shows it."""
        return next(node for node in self.ogel("status")["nodes"] if node["name"] == name)

    def http(
        self,
        name: str,
        path: str,
        method: str = "GET",
        body: bytes | None = None,
        content_type: str = "application/octet-stream",
    ) -> Any:
        """A request to a node's HTTP port; raises urllib's error on a refusal."""
        port = self.http_port(name)
        request = urllib.request.Request(
            f"http://127.0.0.1:{port}{path}", data=body, method=method, headers={"content-type": content_type}
        )
        if name.startswith(("pageserver", "safekeeper", "host")) and (token := self.dir / "auth/admin.token").exists():
            request.add_header("authorization", f"Bearer {token.read_text().strip()}")
        with urllib.request.urlopen(request, timeout=30) as response:
            data = response.read()
        return json.loads(data) if "json" in response.headers.get("content-type", "") else data

    def http_port(self, name: str) -> int:
        config = self.config()
        if name == "pageserver":
            return config["pageserver"]["http_port"]
        if name == "host":
            return config["platform"]["host_port"]
        kind, _, which = name.partition("-")
        if kind == "safekeeper":
            return next(node["http_port"] for node in config["safekeepers"] if str(node["id"]) == which)
        return next(branch["http_port"] for branch in config["branches"] if branch["name"] == which)

    def timeline_path(self) -> str:
        """HTTP path of branch main's timeline on the storage nodes."""
        config = self.config()
        return f"/v1/tenant/{config['tenant']}/timeline/{config['branches'][0]['timeline']}"

    def chaos(self, verb: str, node: str) -> None:
        self.ogel("chaos", verb, node)

    def log(self, name: str) -> str:
        path = self.dir / "logs" / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def logs_tail(self, lines: int = 25) -> str:
        parts = []
        for path in [
            path for place in ["logs", "compute-*", "host/logs"] for path in sorted(self.dir.glob(f"{place}/*.log"))
        ]:
            tail = path.read_text(errors="replace").splitlines()[-lines:]
            parts.append(f"==> {path.name}\n" + "\n".join(tail))
        return "\n".join(parts)

    def remove(self) -> None:
        """Stops everything at once and deletes the folder."""
        if self.exists():
            self.run("destroy", "--yes")
        shutil.rmtree(self.dir, ignore_errors=True)


def pgbench(db: Database, *args: str, check: bool = True, timeout_s: float = 280) -> subprocess.CompletedProcess[str]:
    """Runs pgbench on branch main."""
    command = [pg_bin("pgbench"), *args, db.url()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s)
    if check:
        assert done.returncode == 0, done.stderr[-4000:] + done.stdout[-2000:]
    return done


def pgbench_invariants(db: Database) -> int:
    """TPC-B's books balance. Returns the number of history rows."""
    query = """
        SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
               (SELECT sum(bbalance) FROM pgbench_branches), (SELECT coalesce(sum(delta), 0) FROM pgbench_history),
               (SELECT count(*) FROM pgbench_history)"""
    accounts, tellers, branches, history, rows = db.sql(query)[0]
    assert accounts == tellers == branches == history, (accounts, tellers, branches, history)
    return rows
