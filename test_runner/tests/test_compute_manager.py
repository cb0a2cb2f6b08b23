"""The host suspends and meters computes in the same way, with or without a direct port."""

from __future__ import annotations

import json
import os
import signal
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from harness.api import Api, read_url
from harness.cluster import Cluster, freeze, wait_until


@pytest.fixture(scope="module")
def shared(module_cluster: Cluster) -> Cluster:
    module_cluster.up("--suspend-after", "2")
    return module_cluster


def ask_host(cluster: Cluster, path: str, body: dict[str, Any] | None = None) -> Any:
    url = f"http://127.0.0.1:{cluster.config()['platform']['host_port']}/v1/computes{path}"
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def wait_for_suspension(cluster: Cluster, branch: str) -> None:
    wait_until(lambda: cluster.node(f"compute-{branch}")["process"]["phase"] == "stopped", "the compute is suspended")


def test_a_client_that_connects_during_the_idle_check_cancels_the_suspension(shared: Cluster) -> None:
    login, compute = read_url(shared.ogel("project", "create", "shop")["connection_string"])
    port = ask_host(shared, f"/{compute}")["sql_address"].rpartition(":")[2]
    (pid_file,) = shared.dir.glob(f"host/computes/{compute}/lives/*/pgdata/postmaster.pid")
    postmaster = int(pid_file.read_text().splitlines()[0])

    def connect() -> psycopg.Connection[Any]:
        """As a proxy does that has cached the address."""
        return psycopg.connect(host="127.0.0.1", port=port, user="shop", password=login["password"], connect_timeout=30)

    def suspend() -> bool:
        return bool(ask_host(shared, f"/{compute}/suspend", {"idle_s": 300, "because": "it was idle"})["stopped"])

    with ThreadPoolExecutor() as threads:
        # This holds the suspension at the point where it has found no client.
        freeze(postmaster)
        try:
            suspension = threads.submit(suspend)
            settings = pid_file.with_name("postgresql.conf")
            wait_until(lambda: "accept_clients = off" in settings.read_text(), "the suspension has begun")
            client = threads.submit(connect)
            wait_until(lambda: ask_host(shared, f"/{compute}")["clients"] == 1, "the client has connected")
        finally:
            os.kill(postmaster, signal.SIGCONT)
        assert not suspension.result()
        with client.result() as session:
            assert session.execute("SELECT 1").fetchone() == (1,)
            assert not suspend()
    wait_until(suspend, "the compute is suspended without its client")
    assert not os.path.exists(f"/proc/{postmaster}")


def test_a_short_run_on_a_direct_port_is_metered(shared: Cluster) -> None:
    shared.ogel("branch", "create", "short")
    shared.sql("SELECT 1", branch="short")
    wait_for_suspension(shared, "short")
    query = """SELECT awake_s FROM counted JOIN endpoint ON endpoint.id = endpoint
               JOIN branch ON branch.id = branch WHERE branch.name = 'short' AND awake_s >= 2"""
    wait_until(lambda: Api(shared).catalog(query), "its running time is recorded", timeout_s=20)


@pytest.mark.slow
def test_a_pooled_session_of_the_local_project_survives_a_suspension_but_no_new_password(shared: Cluster) -> None:
    shared.ogel("branch", "create", "pooled")
    shared.ogel("role", "password", "postgres", "--new", "--branch", "pooled")
    with psycopg.connect(shared.ogel("url", "pooled", "--pooled")["connection_string"], autocommit=True) as client:
        wait_for_suspension(shared, "pooled")
        assert client.execute("SELECT current_user").fetchone() == ("postgres",)
        client.execute("ALTER ROLE postgres PASSWORD 'another'")
        wait_for_suspension(shared, "pooled")
        with pytest.raises(psycopg.errors.InvalidPassword):
            client.execute("SELECT 1")


@pytest.mark.slow
def test_the_local_project_can_publish(cluster: Cluster) -> None:
    cluster.ogel("project", "publish", "main")
    cluster.sql("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    with cluster.connect() as session:
        cluster.ogel("project", "publish", "main")
        assert session.execute("SELECT 1").fetchone() == (1,), "a repeated request restarts nothing"
    cluster.ogel("restart")
    assert cluster.sql("SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'") == [("feed",)]


def test_a_local_branch_with_a_subscription_keeps_running(shared: Cluster) -> None:
    shared.ogel("branch", "create", "subscriber")
    subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{shared.url()}' PUBLICATION p WITH (connect = false)"
    shared.sql(f"{subscribe}; ALTER SUBSCRIPTION s ENABLE", branch="subscriber")
    shared.ogel("branch", "create", "idle")
    for _ in range(2):
        shared.sql("SELECT 1", branch="idle")
        wait_for_suspension(shared, "idle")
    assert shared.node("compute-subscriber")["process"]["phase"] == "running"
    shared.sql("ALTER SUBSCRIPTION s DISABLE", branch="subscriber")
    wait_for_suspension(shared, "subscriber")
