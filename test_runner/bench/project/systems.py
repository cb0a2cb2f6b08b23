"""A project and a stock server, and how each enters the states in which it is measured."""

from __future__ import annotations

import os
import shlex
import shutil
import socket
import subprocess
from argparse import Namespace
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import psycopg

from bench.proxy import answers, pgbouncer
from bench.scale.systems import STOP_TIMEOUT_S, Stock, start_relay
from harness.api import Api, read_url
from harness.cluster import PG_MAJOR, Cluster, wait_until
from harness.read_counts import read_counts

PROJECT = "bench"
# The host has no setting for a relay, so this script replaces its argument.
COMPUTE_WRAPPER = """#!/usr/bin/env bash
exec {program} "${{@/#127.0.0.1:{port}/127.0.0.1:{relay_port}}}"
"""


def drop_from_kernel_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file():
            with path.open("rb") as file:
                os.fdatasync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Project:
    """A new project of a local cluster. Clients use the proxy, and computes reach the pageserver through a relay."""

    name = "ogelbase"

    def __init__(self, options: Namespace, scratch: Path) -> None:
        self.options, self.scratch = options, scratch
        self.cluster = Cluster()
        self.relay: subprocess.Popen[bytes] | None = None
        self.connection_string = self.project_id = ""
        self.has_branch = False

    def start(self, with_pgvector: bool) -> None:
        self.cluster.up()
        if with_pgvector:
            self.cluster.ogel(
                "extension", "add", "pgvector", "--from-source", "--pg-version", str(PG_MAJOR), timeout_s=1200
            )
        self.cluster.ogel("down")
        if self.options.network_ms:
            self.delay_pageserver()
        created = self.cluster.up().ogel("project", "create", PROJECT)
        self.connection_string, self.project_id = created["connection_string"], created["project"]["id"]
        with psycopg.connect(self.url()) as connection:
            connection.execute("CREATE EXTENSION ogel")
        if with_pgvector:
            # A mirror may have only a release that owners cannot create.
            self.cluster.ogel("extension", "enable", "vector", "-p", PROJECT)
        if settings := dict(setting.split("=", 1) for setting in self.options.pg_setting):
            change = {"project": {"default_endpoint_settings": {"pg_settings": settings}}}
            Api(self.cluster).ask("PATCH", f"/projects/{self.project_id}", change)

    def delay_pageserver(self) -> None:
        port = self.cluster.config()["pageserver"]["pg_port"]
        with socket.create_server(("127.0.0.1", 0)) as listener:
            relay_port = listener.getsockname()[1]
            self.relay = start_relay(self.scratch, listener, port, self.options.network_ms)
        build = self.cluster.programs
        programs = self.cluster.programs = self.scratch / "programs"
        programs.mkdir()
        for path in build.iterdir():
            if path.name not in ("ogel", "compute"):
                (programs / path.name).symlink_to(path)
        shutil.copy(build / "ogel", programs)
        program = shlex.quote(str(build / "compute"))
        (programs / "compute").write_text(COMPUTE_WRAPPER.format(program=program, port=port, relay_port=relay_port))
        (programs / "compute").chmod(0o755)

    def url(self) -> str:
        return self.connection_string

    def suspend(self) -> None:
        Api(self.cluster).ask("POST", f"/projects/{self.project_id}/endpoints/{read_url(self.url())[1]}/suspend")

    def finish_load(self) -> None:
        self.suspend()

    def has_no_old_cache(self) -> bool:
        """A host deletes it in the background. Stock's old files are also deleted before its run is timed."""
        return not any(files for path, _, files in os.walk(self.cluster.dir) if "ended" in Path(path).parts)

    def new_branch(self) -> None:
        if self.has_branch:
            self.cluster.ogel("branch", "delete", "measured", "-p", PROJECT)
            wait_until(self.has_no_old_cache, "the removal of the previous branch's file cache", 120)
        if self.options.cold_pageserver:
            self.cluster.ogel("down", timeout_s=STOP_TIMEOUT_S)
            drop_from_kernel_cache(self.cluster.dir)
            self.cluster.up()
        self.connection_string = self.cluster.ogel("branch", "create", "measured", "-p", PROJECT)["connection_string"]
        self.has_branch = True

    def counts(self) -> dict[str, int]:
        """Of all processes since the compute started."""
        with psycopg.connect(self.url()) as connection:
            return read_counts(connection)

    def close(self) -> None:
        self.cluster.remove()
        if self.relay:
            self.relay.kill()
            self.relay.wait()


class DefaultStock(Stock):
    """PostgreSQL's defaults without JIT, and the same durability as a project."""

    def __init__(self) -> None:
        super().__init__(Namespace(statements=False, clients=0, size_mb=0), shared_buffers_mb=128)
        self.settings |= {"checkpoint_timeout": "5min", "jit": "off"}
        self.is_pristine = False

    def add_pgvector(self, project: Project) -> None:
        """Compiles the project's version into a private copy of the installation."""
        self.server.prefix = shutil.copytree(self.server.prefix, self.dir / "install", symlinks=True)
        (archive,) = project.cluster.dir.glob("ogel-extensions/pgvector*/*.tar*")
        source = self.dir / "pgvector"
        source.mkdir()
        subprocess.run(["tar", "-xf", archive, "--strip-components=1", "-C", source], check=True)
        pg_config = f"PG_CONFIG={self.server.prefix}/bin/pg_config"
        subprocess.run(["make", "-s", "-C", source, "install", pg_config, "OPTFLAGS=", "with_llvm=no"], check=True)

    def suspend(self) -> None:
        self.stop()
        self.start()

    def finish_load(self) -> None:
        self.stop()
        (self.dir / "data").rename(self.dir / "loaded")

    def new_branch(self) -> None:
        """Starts on a copy of the loaded data, so that no case sees the writes of another."""
        self.stop()
        if not self.is_pristine:
            shutil.rmtree(self.dir / "data", ignore_errors=True)
            subprocess.run(["cp", "-a", "--reflink=auto", self.dir / "loaded", self.dir / "data"], check=True)
        drop_from_kernel_cache(self.dir / "data")
        self.start()

    def counts(self) -> dict[str, int]:
        return {}


class PooledStock(DefaultStock):
    """Behind PgBouncer in session mode, because older versions support prepared statements in no other."""

    def __init__(self) -> None:
        super().__init__()
        self.pooler, self.pooled_url = ExitStack(), ""
        (self.dir / "pgbouncer").mkdir()

    def start(self) -> None:
        super().start()
        address, login = urlsplit(self.url()).netloc.rpartition("@")[2], {"user": "postgres", "password": "bench"}
        _, port = self.pooler.enter_context(pgbouncer(self.dir / "pgbouncer", address, login, "session"))
        self.pooled_url = f"postgresql://postgres:bench@127.0.0.1:{port}/postgres"
        wait_until(lambda: answers(self.url()), "PgBouncer accepts connections")

    def url(self) -> str:
        return self.pooled_url or super().url()

    def stop(self) -> None:
        self.pooler.close()
        self.pooled_url = ""
        super().stop()

    def close(self) -> None:
        self.pooler.close()
        super().close()


System = Project | DefaultStock
