"""Branches are there when somebody connects: nobody starts them, and they sleep when nobody is there."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.cluster import Cluster, wait_until


def phase(cluster: Cluster) -> str:
    """What the compute of `dev` does."""
    return cluster.node("compute-dev")["process"]["phase"]


def why(cluster: Cluster) -> str:
    """What `ogel why` says of `dev`."""
    return cluster.run("why", "dev").stdout


def test_who_connects_wakes_a_branch(cluster: Cluster):
    cluster.ogel("down")
    cluster.ogel("up", "--sleep-after", "1")
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    url = cluster.ogel("branch", "create", "dev")["connection_string"]
    assert phase(cluster) == "stopped"
    assert "dev (compute-dev) has been suspended" in why(cluster) and "because no client has connected since it was created; the next connection wakes it" in why(cluster)

    def ask(_: int) -> tuple:
        with psycopg.connect(url) as connection:
            return connection.execute("SELECT a, pg_postmaster_start_time() FROM t").fetchone()

    with ThreadPoolExecutor(20) as threads:
        assert len(set(threads.map(ask, range(20)))) == 1, "one start for all"
    wait_until(lambda: phase(cluster) == "stopped", "it sleeps again")
    assert "because it was idle" in why(cluster)
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("INSERT INTO t VALUES (2)")
        connection.execute("SELECT pg_sleep(2.5)")
        assert phase(cluster) == "running", "somebody is there"
        assert "has been running" in why(cluster) and "because a client connected; it will be suspended after 1 s" in why(cluster)
    cluster.ogel("down")
    cluster.up()
    assert ask(0)[0] == 1, "the time is kept, and so is the address"
    wait_until(lambda: phase(cluster) == "stopped", "it sleeps again")
    assert cluster.run("url", "dev").stderr == "", "it can be had there"

    cluster.ogel("compute", "stop", "dev")
    assert "ogel compute start dev" in cluster.run("url", "dev").stderr
    assert "because somebody has stopped it\nhint: Start it with `ogel compute start dev" in why(cluster)
    with pytest.raises(psycopg.OperationalError, match="refused"):
        ask(0)
    cluster.ogel("compute", "start", "dev", "--pg-setting", "work_mem=7MB")
    with psycopg.connect(url) as connection:
        assert connection.execute("SHOW work_mem").fetchone() == ("7MB",)
    cluster.ogel("branch", "rename", "dev", "other")
    assert ask(0)[0] == 1
    cluster.ogel("branch", "delete", "other")
    with pytest.raises(psycopg.OperationalError, match="refused"):
        ask(0)


@pytest.mark.slow
def test_a_client_is_told_why_there_is_no_compute(cluster: Cluster):
    url = cluster.ogel("branch", "create", "dev")["connection_string"]
    folder = cluster.dir / "compute-dev"
    folder.mkdir(exist_ok=True)
    (folder / "somebody-elses").touch()
    for mode in ["disable", "prefer"]:
        with pytest.raises(psycopg.OperationalError, match="compute-dev exited .*"):
            psycopg.connect(url, sslmode=mode)
    (folder / "somebody-elses").unlink()
    psycopg.connect(url).close()


def test_a_branch_wakes_when_other_programs_have_the_ports_of_its_compute(cluster: Cluster):
    """Among them computes of projects, which take any that are free."""
    for which in ["http_port"]:
        url = cluster.ogel("branch", "create", which)["connection_string"]
        (port,) = [branch[which] for branch in cluster.config()["branches"] if branch["name"] == which]
        with socket.create_server(("127.0.0.1", port)), ThreadPoolExecutor(4) as threads:
            clients = list(threads.map(lambda _, url=url: psycopg.connect(url), range(4)))
            servers = {client.execute("SELECT pg_postmaster_start_time()").fetchone() for client in clients}
            assert len(servers) == 1, "all have come to the same compute"
            for client in clients:
                client.close()
