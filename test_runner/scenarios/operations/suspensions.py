"""Computes that become idle while a shutdown could not save their state. They may be suspended, but lose nothing."""

from __future__ import annotations

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import psycopg

from harness.cluster import wait_until
from scenarios.checks import expect
from scenarios.deployments import SAFEKEEPERS
from scenarios.model import Branch
from scenarios.registry import operation
from scenarios.scenario import Scenario, require

# Covers an idle timeout of one second, the release of the proxy's connection, and a round of the control plane.
IDLE_S = 12
# About 8 MB that cannot be compressed.
ROWS = 50_000
TABLES = f"""
    CREATE UNLOGGED TABLE idle_rows AS
        SELECT sha512(int4send(i)) || sha512(int4send(-i)) FROM generate_series(1, {ROWS}) i;
    CREATE TABLE idle_commits (i int); INSERT INTO idle_commits VALUES (1)"""


def computes_dir(s: Scenario) -> Path:
    return s.deployment.cluster.dir / s.deployment.host / "computes"


def idle_during(s: Scenario, branch: Branch, fault: Callable[[], AbstractContextManager[object]]) -> None:
    """A session commits asynchronously during the fault, is idle for a while, and must then find all of its rows."""
    api, project = s.deployment.api, f"/api/v2{s.deployment.path}"
    endpoints = api("GET", f"{project}/branches/{branch.name}/endpoints")["endpoints"]
    (primary,) = [one for one in endpoints if one["type"] == "read_write"]
    path, directory = f"{project}/endpoints/{primary['id']}", computes_dir(s) / primary["id"]
    api("PATCH", path, {"endpoint": {"suspend_timeout_seconds": 1}})
    with psycopg.connect(s.deployment.url(branch.name), autocommit=True, connect_timeout=120) as session:
        session.execute(TABLES)
        session.execute("SET synchronous_commit = off")
        # The open transaction keeps the compute running until the fault has begun.
        session.execute("BEGIN; INSERT INTO idle_commits VALUES (2)")
        with fault():
            session.execute("COMMIT")
            end = time.monotonic() + IDLE_S

            def has_settled() -> bool:
                if api("GET", path)["endpoint"]["current_state"] == "idle":
                    return not directory.exists()
                return time.monotonic() > end

            wait_until(has_settled, "the compute has been suspended, or keeps running")
            api("PATCH", path, {"endpoint": {"suspend_timeout_seconds": primary["suspend_timeout_seconds"]}})
        found = session.execute("SELECT (SELECT count(*) FROM idle_rows), count(*) FROM idle_commits").fetchall()
        expect(f"unlogged rows and commits of an idle session on {branch.name}", found, [(ROWS, 2)])
        session.execute("RESET synchronous_commit")
        session.execute("DROP TABLE idle_rows, idle_commits")
    s.verify(branch)


@operation(0.5)
def idle_without_quorum(s: Scenario) -> None:
    require(s.deployment.has_proxy)
    branch, nodes = s.pick(s.model.working_branches()), s.random.sample(SAFEKEEPERS, 2)
    are_frozen = s.chance(0.5)
    s.log(f"{branch.name}; {'freeze' if are_frozen else 'kill'} {' and '.join(nodes)}")

    def outage() -> ExitStack:
        stack = ExitStack()
        for fault in [s.deployment.frozen(*nodes)] if are_frozen else map(s.deployment.killed, nodes):
            stack.enter_context(fault)
        return stack

    idle_during(s, branch, outage)


@contextmanager
def resizable_disk(s: Scenario) -> Iterator[Path]:
    """Restarts the host with a tmpfs for its computes, and afterward without it."""
    disk = computes_dir(s)
    with s.deployment.killed(s.deployment.host):
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=4g,mode=711", "tmpfs", disk], check=True)
    s.model.crash_computes()
    try:
        yield disk
    finally:
        with s.deployment.killed(s.deployment.host):
            subprocess.run(["umount", "--lazy", disk], check=True)
        s.model.crash_computes()


def can_mount(s: Scenario) -> bool:
    directory = s.dir / "mount"
    directory.mkdir(exist_ok=True)
    if subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], capture_output=True).returncode != 0:
        return False
    subprocess.run(["umount", directory], check=True)
    return True


@operation(0.5)
def idle_on_full_disk(s: Scenario) -> None:
    require(s.deployment.has_proxy and can_mount(s))
    branch, free_mb = s.pick(s.model.working_branches()), s.pick([4, 20, 60])
    s.log(f"{branch.name}; {free_mb} MB free")
    with resizable_disk(s) as disk:

        @contextmanager
        def nearly_full() -> Iterator[None]:
            size = shutil.disk_usage(disk).used + (free_mb << 20)
            subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)
            yield
            subprocess.run(["mount", "-o", "remount,size=4g", disk], check=True)

        idle_during(s, branch, nearly_full)
