"""The tools of diagnosis during an incident: a connection leak, and services that hang."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import psycopg
import pytest

from harness.api import Refused, read_url
from harness.cluster import Cluster, freeze, wait_until
from harness.console import CONSOLE, MISSING
from harness.keys import Key, create_key
from harness.project import MakeProject, Project
from harness.raw_login import log_in

# A request that waits for a frozen service takes 90 seconds.
PROMPT_S = 20


def leak(stack: ExitStack, url: str, count: int) -> None:
    for _ in range(count):
        stack.enter_context(psycopg.connect(url, connect_timeout=60)).execute("SELECT 'leaked'")


def when_admitted(connect: Callable[[], Any]) -> Any:
    """A session of the supervisor, or a refused login, can briefly occupy the last free connection."""

    def attempt() -> list[Any]:
        with suppress(Refused, psycopg.OperationalError):
            return [connect()]
        return []

    return wait_until(attempt, "a connection is free")[0]


def run_sql(project: Project, session: str, statement: str) -> dict[str, Any]:
    key = Key(project.api.url.removesuffix("/api/v2"), project.api.key)
    _, lines = key.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": statement})
    return {name: value for line in lines.splitlines() for name, value in json.loads(line).items()}


def waiting_clients(project: Project) -> int:
    branches = project.api.ask("GET", f"/ogel/v1/projects/{project.id}/branches")["branches"]
    return sum(endpoint["waiting_clients"] for branch in branches for endpoint in branch["endpoints"])


def test_g11_diagnosis_gets_a_connection_during_a_leak_by_the_owner(make_project: MakeProject) -> None:
    project = make_project(max_connections="7")
    url, sessions = project.url(), f"/ogel/v1/projects/{project.id}/sql"
    project.sql("CREATE TABLE secret AS SELECT 1")
    ((port,),) = project.sql("SELECT inet_server_port()")
    direct = read_url(url)[0] | {"port": port}
    with ThreadPoolExecutor() as pool, ExitStack() as leaked:
        # As in stock PostgreSQL, clients have all connections but three.
        leak(leaked, url, 4)
        with pytest.raises(psycopg.OperationalError, match="reserved"):
            psycopg.connect(**direct)

        for body in ({"role": project.name}, {"use_reserved": False}):
            with pytest.raises(Refused):
                project.api.ask("POST", sessions, body)
        session = when_admitted(lambda: project.api.ask("POST", sessions, {}))
        assert session["role"] == "pg_monitor"
        found = run_sql(
            project, session["session"], "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^SELECT .leak'"
        )
        assert found["rows"] == [["4"]] and "notice" in found
        for statement in ("TABLE secret", f"SET ROLE {project.name}", f"SET SESSION AUTHORIZATION {project.name}"):
            assert run_sql(project, session["session"], statement)["error"]["code"] == "42501"

        # The last reserved connection remains for a superuser.
        second = when_admitted(lambda: project.api.ask("POST", sessions, {"role": project.name, "use_reserved": True}))
        with pytest.raises(Refused):
            project.api.ask("POST", sessions, {})
        assert project.superuser_sql("SELECT 1") == "1"
        for opened in (session, second):
            project.api.ask("DELETE", f"/ogel/v1/sql/{opened['session']}")

        # An earlier client may have waited for a slot that the supervisor held, and the proxy reports once a second.
        wait_until(lambda: waiting_clients(project) == 0, "no client waits yet")
        waiter = pool.submit(project.run, "psql", "-c", "SELECT 1")
        wait_until(lambda: waiting_clients(project) == 1, "a client waits")
        warned = pool.submit(project.run, "psql", "-c", "SELECT 1")
        wait_until(lambda: waiting_clients(project) == 2, "two clients wait")
        session = when_admitted(lambda: project.api.ask("POST", sessions, {}))
        assert session["role"] == "pg_monitor"
        assert project.superuser_sql("SELECT 1") == "1"
        project.api.ask("DELETE", f"/ogel/v1/sql/{session['session']}")
    assert (waiter.result().returncode, warned.result().returncode) == (0, 0)
    assert ("hint" in waiter.result().stderr, "hint" in warned.result().stderr) == (False, True)
    wait_until(lambda: waiting_clients(project) == 0, "no client waits")


@pytest.mark.slow
def test_g11_a_replica_has_the_same_reserve(make_project: MakeProject) -> None:
    project = make_project(max_connections="7")
    url = project.ogel("replica", "create")["connection_string"]
    login, endpoint = read_url(url)
    with ExitStack() as leaked:
        leak(leaked, url, 4)
        compute = project.api.ask("POST", f"/ogel/v1/endpoints/{endpoint}/wake")
        port = int(compute["address"].rpartition(":")[2])
        with pytest.raises(psycopg.OperationalError, match="reserved"):
            psycopg.connect(**login | {"port": port})
        parameters = {"user": "any", "database": project.name, "ogel.ticket": "diagnosis"}
        assert log_in(port, compute["ticket_secret"] + "diagnosis", parameters)["session_authorization"] == "pg_monitor"


def test_g11_the_supervisor_gets_a_connection_during_a_leak_by_superusers(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(max_connections="6").up()
    with ExitStack() as leaked:
        url = cluster.url()
        for _ in range(6):
            when_admitted(lambda: leak(leaked, url, 1))
        cluster.ogel("role", "create", "created")
    assert cluster.sql("SELECT count(*) FROM pg_roles WHERE rolname = 'created'") == [(1,)]


@contextmanager
def frozen(cluster: Cluster, *names: str) -> Iterator[None]:
    """Unlike `ogel chaos`, this does not tell the daemon."""
    pids = [node["process"]["pid"] for node in cluster.ogel("status")["nodes"] if node["name"] in names]
    freeze(*pids)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def omitted(project: Project, path: str) -> str | None:
    headers = {"authorization": f"Bearer {project.api.key}"}
    request = urllib.request.Request(project.api.url.removesuffix("/api/v2") + path, headers=headers)
    with urllib.request.urlopen(request, timeout=PROMPT_S) as response:
        return response.headers["ogel-omitted"] and str(response.headers["ogel-omitted"])


def wait_until_complete(project: Project, paths: list[str]) -> None:
    """A listing also omits the data of a service that is only slow."""
    wait_until(lambda: all(omitted(project, path) is None for path in paths), "the listings omit nothing")


def test_listings_omit_the_data_of_a_frozen_service(make_isolated_project: MakeProject) -> None:
    project = make_isolated_project()
    project.sql("SELECT")
    (branch,) = project.api.ask("GET", f"/projects/{project.id}/branches")["branches"]
    own, v2 = f"/ogel/v1/projects/{project.id}", f"/api/v2/projects/{project.id}/branches/{branch['id']}"
    needs = {
        "pageserver": ["/ogel/v1/overview", f"{own}/branches", f"{own}/states"],
        "host": [f"{own}/why", f"{own}/branches/{branch['id']}/slots", f"{v2}/roles", f"{v2}/databases"],
    }
    key = create_key(project.api, "agent", "--own-branches", "--expires", "1h")
    for service, paths in needs.items():
        with ThreadPoolExecutor(8) as pool:
            wait_until_complete(project, paths)
            with frozen(project.cluster, service):
                health = pool.submit(key.ask, "GET", "/ogel/v1/health")
                why = pool.submit(project.run, "why", timeout_s=PROMPT_S)
                assert all(service in str(text) for text in pool.map(lambda path: omitted(project, path), paths))
                assert why.result().returncode == 0 and service in why.result().stderr
                assert {finding["subject"] for finding in health.result()["findings"]} == {"cluster"}
    with frozen(project.cluster, "proxy"):
        assert project.run("branch", "list", timeout_s=PROMPT_S).returncode == 0


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(600)
def test_the_console_works_during_a_leak_and_an_outage(make_isolated_project: MakeProject) -> None:
    project = make_isolated_project(max_connections="7")
    project.sql("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")

    def browse(step: str) -> None:
        command = ["node", "test/outage.mjs", project.api.url.removesuffix("/api/v2"), project.id, step]
        subprocess.run(command, cwd=CONSOLE, env=os.environ | {"KEY": project.api.key}, check=True, timeout=240)

    with ThreadPoolExecutor() as pool, ExitStack() as leaked:
        leak(leaked, project.url(), 4)
        pool.submit(project.sql, "SELECT")
        browse("leak")
    with frozen(project.cluster, "pageserver"):
        browse("outage")
