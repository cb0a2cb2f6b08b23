"""Control plane, host and proxy as containers run them: programs with variables, on the storage of a cluster that asks for tokens."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import threading
from typing import Any

import psycopg

from harness.cluster import RELEASE, Cluster, OgelError, free_port, ext_dir, pg_manifest, wait_until

PASSWORD = "first-password"


class Services:
    """On the branch `main` of `cluster`, whose own compute must not run. `env` is added to the variables of all of them."""

    def __init__(self, cluster: Cluster, **env: str) -> None:
        self.cluster, self.folder, self.env = cluster, cluster.dir / "services", env
        self.folder.mkdir()
        self.sql_port, self.api_port = free_port(), free_port()
        self.ports = {"control-plane": self.api_port, "computes": free_port(), "proxy": free_port()}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # The test and a mock of the platform start and stop them, and a folder is for one process at a time.
        self.turn = threading.RLock()
        keys = cluster.ogel("keys", "platform", str(self.folder / "keys"))
        assert len(keys["made"]) == 12

    def settings(self, service: str) -> tuple[list[str], dict[str, str]]:
        """Command and variables."""
        config, auth, keys = self.cluster.config(), self.cluster.dir / "auth", self.folder / "keys" / service
        http, data = f"127.0.0.1:{self.ports[service]}", str(self.folder / service)
        safekeepers = config["safekeepers"]
        plane = f"127.0.0.1:{self.api_port}"
        if service == "control-plane":
            (main,) = [branch for branch in config["branches"] if branch["name"] == "main"]
            return [str(RELEASE / "control-plane")], {
                "OGEL_DATA_DIR": data, "OGEL_HTTP_LISTEN": http, "OGEL_KEYS_DIR": str(keys),
                "OGEL_SAFEKEEPERS_HTTP": ",".join(f"127.0.0.1:{node['http_port']}" for node in safekeepers),
                "OGEL_PAGESERVER_HTTP": f"127.0.0.1:{config['pageserver']['http_port']}",
                "OGEL_AUTH_SIGNING_KEY": (auth / "key").read_text(), "OGEL_AUTH_TOKEN": (auth / "admin.token").read_text(),
                "OGEL_MAIN": f"{config['tenant']}/{main['timeline']}", "OGEL_PASSWORD": PASSWORD, "OGEL_PG_SETTING": "work_mem=5MB;shared_buffers=1MB",
                "OGEL_PROXY": f"127.0.0.1:{self.sql_port}",
            }
        if service == "computes":
            manifest = pg_manifest()
            return [str(RELEASE / "compute"), "host"], {
                "OGEL_DATA_DIR": data, "OGEL_HTTP_LISTEN": f"[::]:{self.ports[service]}", "OGEL_CONTROL_PLANE": plane, "OGEL_API_KEY_FILE": str(keys / "api.key"),
                "OGEL_SAFEKEEPERS": ",".join(f"{node['id']}=127.0.0.1:{node['pg_port']}" for node in safekeepers),
                "OGEL_PAGESERVER": f"127.0.0.1:{config['pageserver']['pg_port']}", "OGEL_AUTH_KEYS": (auth / "key.pub").read_text(),
                "OGEL_PG_PREFIX": manifest["patched"], "OGEL_EXT_DIR": str(ext_dir()),
            }
        return [str(RELEASE / "proxy")], {
            "OGEL_DATA_DIR": data, "OGEL_HTTP_LISTEN": http, "OGEL_SQL_LISTEN": f"127.0.0.1:{self.sql_port}", "OGEL_CONTROL_PLANE": plane,
            "OGEL_API_KEY": (keys / "api.key").read_text(),
        }

    def start(self, *services: str) -> "Services":
        with self.turn:
            for service in services or ("control-plane", "computes", "proxy"):
                command, variables = self.settings(service)
                with open(self.folder / f"{service}.log", "a") as log:
                    self.processes[service] = subprocess.Popen(command, env=dict(os.environ) | variables | self.env, stdout=log, stderr=log, stdin=subprocess.DEVNULL)
        return self

    def stop(self, *services: str) -> None:
        with self.turn:
            for service in services or list(self.processes):
                if process := self.processes.get(service):
                    process.terminate()
                    process.wait(60)
                    del self.processes[service]

    def replace(self, service: str) -> None:
        """As a platform does that is told to deploy it again, whether it runs or not."""
        with self.turn:
            self.stop(service)
            self.start(service)

    def url(self, password: str = PASSWORD, **options: str) -> str:
        return psycopg.conninfo.make_conninfo("", host="127.0.0.1", port=self.sql_port, user="postgres", password=password, dbname="postgres", **options)

    def connect(self, password: str = PASSWORD, **options: str) -> psycopg.Connection[Any]:
        """As soon as the proxy's port is served: it keeps those waiting who come before the database."""
        wait_until(lambda: not self.is_free(), "the proxy listens")
        return psycopg.connect(self.url(password, **options), autocommit=True)

    def is_free(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.sql_port)) != 0

    def ogel(self, *args: str) -> Any:
        """`ogel` as it is used beside a control plane that is not the local cluster's."""
        env = dict(os.environ, OGEL_API=f"127.0.0.1:{self.api_port}", OGEL_API_KEY_FILE=str(self.folder / "keys" / "control-plane" / "api.key"))
        done = subprocess.run([RELEASE / "ogel", "--json", *args], env=env, cwd=self.folder, capture_output=True, text=True, timeout=120, stdin=subprocess.DEVNULL)
        if done.returncode != 0:
            raise OgelError(done.stderr)
        return json.loads(done.stdout)

    def log(self, service: str) -> str:
        return (self.folder / f"{service}.log").read_text()
