"""A cluster as plain machines run it: programs with variables, any number of pageservers and hosts, no `ogel up`."""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import ssl
import subprocess
import tempfile
import urllib.request
from pathlib import Path
from typing import Any

import psycopg

from harness.cluster import ALIVE, PG_MAJOR, PG_MAJORS, RELEASE, OgelError, ext_dir, freeze, pg_manifest, wait_until

PASSWORD = "first-password"
MAIN = "00000000000000000000000000000001"
HTTP_PORTS = {"safekeeper": 7676, "pageserver": 9898, "control-plane": 8080, "host": 7878, "proxy": 7879}
WIRE_PORTS = {"safekeeper": 5454, "pageserver": 6400, "proxy": 6432}
# Computes that keep next to nothing in memory, so that pages really travel.
SMALL_CACHES = "shared_buffers=1MB;ogel.file_cache_size=0"


def kind_of(name: str) -> str:
    """`pageserver` of `pageserver-2`."""
    return name.rpartition("-")[0]


class Servers:
    """Services are named `safekeeper-1`, `pageserver-1`, `control-plane-1`, `host-1`, `proxy-1` and so on.

    Each has a loopback address of its own with the usual ports, so nothing takes the port of one that was killed.
    `env` adds variables: under the key "" for all, under a kind, or under a name. They count from the next start.
    """

    def __init__(
        self,
        pageservers: int = 2,
        hosts: int = 1,
        control_planes: int = 1,
        env: dict[str, dict[str, str]] | None = None,
    ) -> None:
        # Not pytest's tmp_path: PostgreSQL's own user must be able to pass through all folders above.
        self.dir = Path(tempfile.mkdtemp(prefix="ogel-test-"))
        self.dir.chmod(0o755)
        self.keys = self.dir / "keys"
        self.env = env or {}
        # A command in front of the programs of a kind; it has to end in `exec`.
        self.launchers: dict[str, list[str]] = {}
        counts = {
            "safekeeper": 3,
            "pageserver": pageservers,
            "control-plane": control_planes,
            "host": hosts,
            "proxy": 1,
        }
        self.names = [f"{kind}-{number}" for kind, count in counts.items() for number in range(1, count + 1)]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        chance = random.SystemRandom()
        self.network = f"127.{chance.randrange(1, 255)}.{chance.randrange(256)}"
        subprocess.run([RELEASE / "ogel", "keys", "platform", self.keys], check=True, capture_output=True)
        self.tls: ssl.SSLContext | None = None
        ALIVE.add(self)

    def require_tls(self) -> Servers:
        """Before the start. `ogel` then reaches the API through the proxy."""
        self.keys.chmod(0o755)
        self.ogel("keys", "tls", str(self.keys))
        self.env.setdefault("", {})["OGEL_CLUSTER_TLS_DIR"] = f"{self.keys}/tls"
        self.tls = ssl.create_default_context(cafile=self.keys / "tls/ca.crt")
        self.tls.check_hostname = False
        return self

    def of_kind(self, kind: str) -> list[str]:
        return [name for name in self.names if kind_of(name) == kind]

    def ip(self, name: str) -> str:
        kind, _, number = name.rpartition("-")
        return f"{self.network}.{20 * list(HTTP_PORTS).index(kind) + int(number)}"

    def http_address(self, name: str) -> str:
        return f"{self.ip(name)}:{HTTP_PORTS[kind_of(name)]}"

    def wire_address(self, name: str) -> str:
        return f"{self.ip(name)}:{WIRE_PORTS[kind_of(name)]}"

    def variables(self, name: str) -> dict[str, str]:
        """All that a service is told."""
        kind, _, number = name.rpartition("-")
        http, keys = self.http_address(name), self.keys
        safekeepers = [self.wire_address(one) for one in self.of_kind("safekeeper")]
        numbered = ",".join(f"{index}={address}" for index, address in enumerate(safekeepers, 1))
        planes = ",".join(map(self.http_address, self.of_kind("control-plane")))
        built = [major for major in sorted(PG_MAJORS) if (RELEASE / f"pg-install-{major}.json").exists()]
        installed = [pg_manifest(major) for major in built]
        own: dict[str, Any] = {"OGEL_DATA_DIR": self.dir / name}
        if kind in ("safekeeper", "pageserver", "control-plane"):
            own["OGEL_REMOTE"] = f"file://{self.dir}/remote"
        if kind in ("safekeeper", "pageserver"):
            own |= {"OGEL_NODE_ID": number, "OGEL_LISTEN_PG": self.wire_address(name), "OGEL_LISTEN_HTTP": http}
            own |= {"OGEL_AUTH_KEYS": keys / "storage/keys.pub", "OGEL_AUTH_TOKEN_FILE": keys / f"storage/{kind}.token"}
        else:
            own["OGEL_HTTP_LISTEN"] = http
        by_kind: dict[str, dict[str, Any]] = {
            "safekeeper": {"OGEL_PEERS": numbered},
            "pageserver": {
                "OGEL_SAFEKEEPERS": ",".join(safekeepers),
                "OGEL_TEMPLATE": ",".join(manifest["template"] for manifest in installed),
            },
            "control-plane": {
                "OGEL_SAFEKEEPERS_HTTP": ",".join(map(self.http_address, self.of_kind("safekeeper"))),
                "OGEL_PAGESERVER_HTTP": ",".join(map(self.http_address, self.of_kind("pageserver"))),
                "OGEL_KEYS_DIR": keys / "control-plane",
                "OGEL_PASSWORDS_KEY_FILE": keys / "control-plane/passwords.key",
                "OGEL_AUTH_SIGNING_KEY": keys / "control-plane/key",
                "OGEL_AUTH_TOKEN_FILE": keys / "control-plane/admin.token",
                "OGEL_MAIN": f"{MAIN}/{MAIN}",
                "OGEL_PASSWORD": PASSWORD,
                "OGEL_PG_VERSION": PG_MAJOR,
                "OGEL_PG_SETTING": SMALL_CACHES,
                "OGEL_PROXY": self.wire_address("proxy-1"),
            },
            "host": {
                "OGEL_SAFEKEEPERS": numbered,
                "OGEL_PAGESERVER": self.wire_address("pageserver-1"),
                "OGEL_CONTROL_PLANE": planes,
                "OGEL_API_KEY_FILE": keys / "computes/api.key",
                "OGEL_AUTH_KEYS": keys / "computes/keys.pub",
                "OGEL_SQL_HOST": self.ip(name),
                "OGEL_PG_PREFIX": ",".join(manifest["patched"] for manifest in installed),
                "OGEL_EXT_DIR": ",".join(str(ext_dir(major)) for major in built),
            },
            "proxy": {
                "OGEL_SQL_LISTEN": self.wire_address("proxy-1"),
                "OGEL_CONTROL_PLANE": planes,
                "OGEL_API_KEY_FILE": keys / "proxy/api.key",
            },
        }
        own |= by_kind[kind]
        added = self.env.get("", {}) | self.env.get(kind, {}) | self.env.get(name, {})
        return {variable: str(value) for variable, value in own.items()} | added

    def start(self, *names: str) -> Servers:
        """Starts these, or all, and waits until they listen. A new name, such as `pageserver-3`, joins the cluster."""
        self.names += [name for name in names if name not in self.names]
        (self.dir / "remote").mkdir(exist_ok=True)
        for name in names or self.names:
            command = [f"{RELEASE}/compute", "host"] if kind_of(name) == "host" else [f"{RELEASE}/{kind_of(name)}"]
            command = self.launchers.get(kind_of(name), []) + command
            with open(self.dir / f"{name}.log", "a") as log:
                env = dict(os.environ) | self.variables(name)
                self.processes[name] = subprocess.Popen(
                    command, env=env, stdout=log, stderr=log, stdin=subprocess.DEVNULL
                )
        for name in names or self.names:
            wait_until(lambda name=name: self.is_alive(name), f"{name} answers")  # type: ignore[misc]
        return self

    def is_alive(self, name: str) -> bool:
        assert self.processes[name].poll() is None, f"{name} has ended:\n{self.log(name)[-2000:]}"
        try:
            self.http(name, "/healthz")
        except OSError:
            return False
        return True

    def stop(self, *names: str, how: signal.Signals = signal.SIGTERM) -> None:
        """Ends these, or all, and waits for it."""
        for name in names or list(reversed(self.names)):
            if process := self.processes.pop(name, None):
                process.send_signal(how)
                process.send_signal(signal.SIGCONT)
                process.wait(90)

    def kill(self, *names: str) -> None:
        self.stop(*names, how=signal.SIGKILL)

    def freeze(self, name: str) -> None:
        freeze(self.processes[name].pid)

    def thaw(self, name: str) -> None:
        self.processes[name].send_signal(signal.SIGCONT)

    def http(self, name: str, path: str, method: str = "GET", body: Any = None) -> Any:
        """A request of an administrator; raises urllib's error on a refusal."""
        secret = "api.key" if kind_of(name) == "control-plane" else "admin.token"
        headers = {"authorization": f"Bearer {(self.keys / 'control-plane' / secret).read_text().strip()}"}
        data = None if body is None else json.dumps(body).encode()
        scheme = "https" if self.tls and path != "/healthz" else "http"
        url = f"{scheme}://{self.http_address(name)}{path}"
        request = urllib.request.Request(url, data, headers | {"content-type": "application/json"}, method=method)
        with urllib.request.urlopen(request, timeout=120, context=self.tls) as response:
            answer = response.read()
        return json.loads(answer) if answer and "/json" in response.headers.get("content-type", "") else answer.decode()

    def run(
        self, *args: str, plane: str = "control-plane-1", timeout_s: float = 180
    ) -> subprocess.CompletedProcess[str]:
        """Runs `ogel` beside a control plane and returns what it printed, whatever its exit code."""
        env = dict(
            os.environ, OGEL_API=self.http_address(plane), OGEL_API_KEY_FILE=f"{self.keys}/control-plane/api.key"
        )
        if self.tls:
            env["OGEL_API"] = f"https://{self.wire_address('proxy-1')}"
            env["OGEL_API_CERT"] = f"{self.dir}/proxy-1/proxy.crt"
        command = [str(RELEASE / "ogel"), *args]
        return subprocess.run(
            command, env=env, cwd=self.dir, capture_output=True, text=True, timeout=timeout_s, stdin=subprocess.DEVNULL
        )

    def ogel(self, *args: str, plane: str = "control-plane-1") -> Any:
        """Runs `ogel --json`, demands success, returns its answer."""
        done = self.run("--json", *args, plane=plane)
        if done.returncode not in (0, 3):
            raise OgelError(f"ogel {' '.join(args)}: exit {done.returncode}\n{done.stderr}{done.stdout}")
        return json.loads(done.stdout)

    def url(self) -> str:
        """The connection string of `main`, by the proxy, as long as that has one branch."""
        return f"postgresql://postgres:{PASSWORD}@{self.wire_address('proxy-1')}/postgres"

    def connect(self, url: str | None = None, **options: Any) -> psycopg.Connection[Any]:
        """To `main` or to this connection string. The proxy keeps those waiting who come before the database."""
        return psycopg.connect(url or self.url(), **{"autocommit": True, **options})

    def sql(self, query: str, url: str | None = None) -> list[tuple[Any, ...]]:
        """One statement on a connection of its own; its rows."""
        with self.connect(url) as connection:
            cursor = connection.execute(query)
            return cursor.fetchall() if cursor.description else []

    def log(self, name: str) -> str:
        path = self.dir / f"{name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def logs_tail(self, lines: int = 25) -> str:
        paths = sorted(self.dir.glob("*.log")) + sorted(self.dir.glob("host-*/logs/*.log"))[:5]
        tails = ("\n".join(path.read_text(errors="replace").splitlines()[-lines:]) for path in paths)
        return "\n".join(f"==> {path.name}\n{tail}" for path, tail in zip(paths, tails, strict=True))

    def remove(self) -> None:
        """Ends everything at once and deletes the folder. Computes end with their hosts."""
        self.kill()
        shutil.rmtree(self.dir, ignore_errors=True)
