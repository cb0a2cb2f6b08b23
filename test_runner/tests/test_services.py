"""The platform as containers run it: a database that is there from the start, hosts that come and go, one port for SQL and the API."""

from __future__ import annotations

import json
import socket
import ssl
import urllib.request
from typing import Any, Callable, Iterator

import psycopg
import pytest

from harness.cluster import Cluster, OgelError, wait_until
from harness.railway_mock import ENVIRONMENT, SERVICE, TOKEN, Containers, Deployment, Railway
from harness.services import PASSWORD, Services
from harness.keys import Key


@pytest.fixture
def make_services(make_cluster: Callable[..., Cluster]) -> Iterator[Callable[..., Services]]:
    """On a cluster that had data before there was a control plane."""
    made: list[Services] = []

    def make(**env: str) -> Services:
        cluster = make_cluster()
        cluster.up("--auth")
        cluster.sql("CREATE TABLE old AS SELECT 1 AS a")
        cluster.ogel("compute", "stop", "main")
        made.append(Services(cluster, **env))
        return made[-1]

    yield make
    for services in made:
        services.stop()
        print(*(f"--- {name}\n{services.log(name)[-3000:]}" for name in services.ports if (services.folder / f"{name}.log").exists()), sep="\n")


def ask(url: str, key: str) -> Any:
    """The proxy's certificate proves nothing: it is its own."""
    context = ssl._create_unverified_context()
    with urllib.request.urlopen(urllib.request.Request(url, headers={"authorization": f"Bearer {key}"}), timeout=30, context=context) as response:
        return json.load(response)


def test_one_database_is_there_from_the_start(make_services: Callable[..., Services]):
    services = make_services().start()
    with services.connect() as postgres:
        assert postgres.execute("SELECT a, current_setting('work_mem'), usesuper FROM old, pg_user WHERE usename = 'postgres'").fetchone() == (1, "5MB", True)
        postgres.execute("CREATE DATABASE shop")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        services.connect("wrong")
    # Another database of that name: the role tells which one is meant.
    made = services.ogel("project", "create", "shop")
    assert {project["name"] for project in services.ogel("project", "list")["projects"]} == {"main", "shop"}
    for user, password in [("postgres", PASSWORD), ("shop", made["connection_uris"][0]["connection_parameters"]["password"] if "connection_uris" in made else psycopg.conninfo.conninfo_to_dict(made["connection_string"])["password"])]:
        with psycopg.connect(host="127.0.0.1", port=services.sql_port, dbname="shop", user=user, password=password) as client:
            assert client.execute("SELECT current_user").fetchone() == (user,)
    # The API, by way of the port that everybody reaches.
    key = (services.folder / "keys" / "control-plane" / "api.key").read_text()
    projects = ask(f"https://127.0.0.1:{services.sql_port}/api/v2/projects", key)["projects"]
    assert {project["name"] for project in projects} == {"main", "shop"}
    with pytest.raises(OgelError, match="cannot delete the project that OGEL_MAIN"):
        services.ogel("project", "delete", "main", "--yes")
    # All is there after a restart of everything, without a word to anybody.
    services.stop()
    services.start()
    with services.connect() as postgres:
        assert postgres.execute("SELECT a FROM old").fetchone() == (1,)


def test_the_password_of_the_examples_is_refused_in_public(make_services: Callable[..., Services]):
    services = make_services(OGEL_PASSWORD="postgres", OGEL_PUBLISHED_ON="0.0.0.0").start()
    wait_until(lambda: "the example password" in services.log("control-plane"), "the control plane says what to do")
    with pytest.raises(psycopg.OperationalError, match="the example password; hint: publish it on 127.0.0.1"):
        services.connect("postgres")
    services.stop()
    services.env = {"OGEL_PASSWORD": "postgres", "OGEL_PUBLISHED_ON": "127.0.0.1"}
    with services.start().connect("postgres") as postgres:
        assert postgres.execute("SELECT a FROM old").fetchone() == (1,)
    # It has that password now: that counts, and no longer the variable.
    services.stop()
    services.env = {"OGEL_PASSWORD": "another", "OGEL_PUBLISHED_ON": "0.0.0.0"}
    services.start()
    with pytest.raises(psycopg.OperationalError, match="the example password"):
        services.connect("postgres")


class Host(Containers):
    def __init__(self, services: Services) -> None:
        super().__init__()
        self.services = services

    def start(self, name: str, command: str, variables: dict[str, str]) -> None:
        self.services.start(name)

    def stop(self, name: str) -> None:
        self.services.stop(name)


def test_hosts_are_stopped_and_started_by_the_platform(make_services: Callable[..., Services]):
    services = make_services(OGEL_MAIN_SLEEPS_AFTER_S="1", OGEL_HOSTS_STOP_AFTER_S="1")
    railway = Railway(Host(services))
    railway.resources["computes"] = {"variables": {}, "deploy": {"startCommand": "", "healthcheckTimeout": 120}}
    # The latest deployment has failed, so the one before it is still active.
    active = Deployment("active", "computes", "SUCCESS", is_stopped=False)
    railway.deployments = [active, Deployment("failed", "computes", "FAILED")]
    services.env |= {"OGEL_RAILWAY_API": railway.url(), "OGEL_RAILWAY_SERVICE": SERVICE, "RAILWAY_ENVIRONMENT_ID": ENVIRONMENT, "OGEL_RAILWAY_TOKEN": TOKEN}
    try:
        services.start()
        with services.connect() as postgres:
            postgres.execute("UPDATE old SET a = 2")
        wait_until(lambda: active.is_stopped, "the hosts are stopped")
        # It has its limits, its bad days, and its slow ones.
        railway.asked.clear()
        railway.faults = [
            (429, {"Retry-After": "1"}, {"errors": [{"message": "Too Many Requests"}]}, 0),
            (502, {}, {}, 0),
            (200, {}, {"errors": [{"message": "Problem processing request"}], "data": None}, 1),
        ]
        # The container starts only after the control plane has seen the deployment in progress.
        railway.slow_starts["computes"] = lambda: railway.asked[4:6] == ["deploymentRedeploy", "serviceInstance"]
        with services.connect() as postgres:
            assert postgres.execute("SELECT a FROM old").fetchone() == (2,)
        assert (len(railway.deployments), railway.builds) == (3, 0), railway.asked
        log = services.log("control-plane")
        assert "Too Many Requests" in log and "Problem processing request" in log and TOKEN not in log
    finally:
        railway.close()


def test_a_deleted_project_that_the_settings_name_again_comes_back(make_services: Callable[..., Services]):
    """As a new project it would share its timeline with the deleted one, and lose it when that one's time is over."""
    services = make_services().start()
    services.connect().close()
    (before,) = services.ogel("project", "list")["projects"]
    reader = services.ogel("key", "create", "reader", "--right", "read")["key"]

    def restart() -> None:
        services.replace("control-plane")
        wait_until(lambda: not is_refused(services.api_port), "the control plane listens")

    with pytest.MonkeyPatch.context() as patch:
        command, variables = services.settings("control-plane")
        del variables["OGEL_MAIN"]
        patch.setattr(services, "settings", lambda _: (command, variables))
        restart()
    # Its owner is a superuser still.
    opened = Key(f"http://127.0.0.1:{services.api_port}", reader).send("POST", f"/ogel/v1/projects/{before['id']}/sql", {})
    services.ogel("project", "delete", before["id"], "--yes")
    restart()
    with services.connect() as postgres:
        assert postgres.execute("SELECT a FROM old").fetchall() == [(1,)]
    assert ([one["id"] for one in services.ogel("project", "list")["projects"]], opened[0]) == ([before["id"]], 403)
    assert services.ogel("project", "list", "--deleted")["deleted"] == []


def is_refused(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0
