"""Several hosts, and what projects may have of them."""

from __future__ import annotations

import json
import subprocess
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Iterator

import psycopg
import pytest

from harness.api import Api, Refused
from harness.cluster import Cluster, OgelError, free_port, wait_until
from harness.second_compute import SecondCompute


@contextmanager
def another_host(cluster: Cluster, key: Path) -> Iterator[str]:
    """A host that makes itself known, with the settings of the cluster's own. Its key is written to that file."""
    folder = cluster.dir / "another-host"
    port = free_port()
    key.write_text(cluster.ogel("key", "create", "another", "--for", "hosts")["key"])
    own = Path(f"/proc/{cluster.node('host')['process']['pid']}/cmdline").read_text().rstrip("\0").split("\0")
    own[own.index("--data-dir") + 1] = str(folder)
    own[own.index("--http-listen") + 1] = address = f"127.0.0.1:{port}"
    plane = f"127.0.0.1:{cluster.config()['platform']['control_plane_port']}"
    with open(cluster.dir / "logs" / "another-host.log", "w") as log:
        host = subprocess.Popen([*own, "--control-plane", plane, "--api-key-file", str(key)], stdout=log, stderr=log)
    try:
        yield address
    finally:
        host.terminate()
        host.wait(30)


def test_computes_of_a_lost_host_run_elsewhere(cluster: Cluster, tmp_path: Path):
    made = cluster.ogel("project", "create", "shop")
    with psycopg.connect(made["connection_string"], autocommit=True) as owner:
        owner.execute("CREATE TABLE t AS SELECT 1 AS a")
    api = Api(cluster)

    def hosts() -> dict[str, tuple[str, int]]:
        """Not by `ogel`, which sees to it that the host runs."""
        return {host["address"]: (host["state"], host["computes"]) for host in api.ask("GET", "/ogel/v1/hosts")["hosts"]}

    endpoint = api.ask("GET", f"/projects/{made['project']['id']}/endpoints")["endpoints"][0]["id"]
    suspend = f"/projects/{made['project']['id']}/endpoints/{endpoint}/suspend"
    (own,) = hosts()
    with another_host(cluster, tmp_path / "key") as other:
        wait_until(lambda: hosts() == {own: ("answers", 1), other: ("answers", 0)}, "the other host is known")
        cluster.chaos("stop", "host")
        wait_until(lambda: hosts() == {own: ("lost", 0), other: ("answers", 1)}, "the compute runs elsewhere")
        with psycopg.connect(made["connection_string"], autocommit=True) as owner:
            owner.execute("UPDATE t SET a = a + 1")
            cluster.chaos("resume", "host")
            wait_until(lambda: hosts()[own] == ("answers", 0), "the host is back")
            port = cluster.config()["platform"]["host_port"]
            wait_until(lambda: api.node(port, "/v1/computes")["computes"] == [], "the host has ended what runs elsewhere")
            assert owner.execute("SELECT a FROM t").fetchone() == (2,)
        # A host that hangs while somebody waits for it.
        cluster.chaos("stop", "host")
        api.ask("POST", suspend)
        with psycopg.connect(made["connection_string"]) as client:
            assert client.execute("SELECT a FROM t").fetchone() == (2,)
        cluster.chaos("resume", "host")
        # The key of a host opens nothing else.
        api.key = (tmp_path / "key").read_text()
        with pytest.raises(Refused, match="has no permission to use this route") as refused:
            api.ask("GET", "/projects")
        assert refused.value.status == 403


def test_a_reset_ends_a_compute_that_nobody_knows_of(cluster: Cluster):
    """A host behind a broken network is forgotten after ten minutes. Clients of its computes must not be told that something is safe which nobody finds."""
    project = cluster.ogel("project", "create", "shop")["project"]["id"]
    api = Api(cluster)
    endpoint = api.ask("GET", f"/projects/{project}/endpoints")["endpoints"][0]["id"]
    api.ask("POST", f"/projects/{project}/endpoints/{endpoint}/suspend")
    (timeline,) = api.catalog(f"SELECT timeline FROM branch WHERE project = '{project}'")
    (tenant,) = api.catalog(f"SELECT tenant FROM project WHERE id = '{project}'")
    stray = SecondCompute(cluster, timeline, tenant)
    try:
        with stray.connect_when_ready() as client:
            client.execute("CREATE TABLE t (a int)")
            then = datetime.now(UTC).isoformat()
            client.execute("INSERT INTO t VALUES (1)")
            cluster.ogel("branch", "reset", "main", "-p", "shop", "--to", then)
            with pytest.raises(psycopg.OperationalError):
                client.execute("INSERT INTO t VALUES (2)")
    finally:
        stray.stop()


def test_a_project_has_what_it_may_have(cluster: Cluster):
    api, project = Api(cluster), cluster.ogel("project", "create", "shop")["project"]["id"]
    cluster.ogel("project", "limits", "shop", "--branches", "2", "--awake", "1")
    endpoint = api.ask("GET", f"/projects/{project}/endpoints")["endpoints"][0]["id"]
    api.ask("POST", f"/projects/{project}/branches", {"branch": {"name": "second"}})
    with pytest.raises(Refused, match="its limit is 2; hint: delete a branch, or raise the limit"):
        api.ask("POST", f"/projects/{project}/branches", {})
    compute = {"endpoint": {"branch_id": "second", "type": "read_write"}}
    with pytest.raises(Refused, match="project shop has 1 running computes, and its limit is 1"):
        api.ask("POST", f"/projects/{project}/endpoints", compute)
    api.ask("POST", f"/projects/{project}/endpoints/{endpoint}/suspend")
    api.ask("POST", f"/projects/{project}/endpoints", compute)
    assert cluster.ogel("project", "limits", "shop", "--branches", "none") == {"computes_awake": 1}
    url = cluster.ogel("project", "url", "shop")["connection_string"]
    with pytest.raises(psycopg.OperationalError, match="project shop has 1 running computes, and its limit is 1"):
        psycopg.connect(url)
    cluster.ogel("project", "limits", "shop", "--awake", "none")
    with psycopg.connect(url) as first:
        cluster.ogel("project", "limits", "shop", "--clients", "1")
        with pytest.raises(psycopg.OperationalError, match="has reached its limit of 1 clients"):
            psycopg.connect(url)
        cluster.ogel("project", "limits", "shop", "--clients", "none", "--from", "10.0.0.0/8,192.0.2.7")
        with pytest.raises(psycopg.OperationalError, match="does not allow connections from 127.0.0.1"):
            psycopg.connect(url)
        with pytest.raises(OgelError, match="invalid IP address"):
            cluster.ogel("project", "limits", "shop", "--from", "everywhere")
        cluster.ogel("project", "limits", "shop", "--from", "127.0.0.0/8")
        psycopg.connect(url).close()
        assert first.execute("SELECT 1").fetchone() == (1,)
    api.ask("POST", f"/projects/{project}/branches", {})


@pytest.mark.slow
def test_computes_that_start_at_once_get_ports_of_their_own(
    cluster_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
):
    """With so few ports that two would often choose the same one."""
    monkeypatch.setenv("OGEL_PORT_RANGE", "32200-32249")
    cluster = Cluster(environment=cluster_environment)
    try:
        cluster.up()
        with ThreadPoolExecutor(4) as threads:
            made = list(threads.map(lambda number: cluster.ogel("project", "create", f"shop{number}"), range(12)))
        assert len({project["project"]["id"] for project in made}) == 12
        # Those that come back first leave the others theirs, or have them move.
        cluster.chaos("kill", "host")
        cluster.chaos("resume", "host")
        Api(cluster).wait_until_whole()
    finally:
        cluster.remove()


def asleep(cluster: Cluster) -> tuple[Api, int, str, dict[str, str]]:
    """A compute that only its host is asked for: the host's port, the path there, and what is wanted."""
    api, port = Api(cluster), cluster.config()["platform"]["host_port"]
    made = api.create("shop")
    endpoint = made["endpoints"][0]["id"]
    (timeline,) = api.catalog(f"SELECT timeline FROM branch WHERE id = '{made['branch']['id']}'")
    (tenant,) = api.catalog(f"SELECT tenant FROM project WHERE id = '{made['project']['id']}'")
    api.ask("POST", f"/projects/{made['project']['id']}/endpoints/{endpoint}/suspend")
    cluster.chaos("kill", "control-plane")
    return api, port, f"/v1/computes/{endpoint}", {"tenant": tenant, "timeline": timeline}


@pytest.mark.slow
def test_a_host_reports_the_settings_that_a_compute_ignores(cluster: Cluster):
    """Settings of an earlier version may still have what is refused today."""
    api, port, path, wanted = asleep(cluster)
    for name, value, why in (
        ("shared_buffers", "900GB", "shared memory"),
        ("work_mem", "much", "much"),
    ):
        (ignored,) = api.node(port, path, {**wanted, "settings": {name: value}})["ignored_settings"]
        assert ignored["name"] == name and why in ignored["reason"], ignored
    assert "ignored_settings" not in api.node(port, path, wanted)


@pytest.mark.slow
def test_a_stop_tells_what_was_used_up_to_it(cluster: Cluster):
    """Also of a life that was shorter than the time between two looks, and with the number that its start came with."""
    api, port, path, wanted = asleep(cluster)
    life = 9 * 10**15  # the clock would give less
    assert api.node(port, f"{path}?life={life}", wanted)["used"]["life"] == life
    began = time.monotonic()
    assert api.node(port, f"{path}?life={life + 1}", wanted)["used"]["life"] == life, "it runs already"
    wait_until(lambda: time.monotonic() > began + 2, "it has run for two seconds")
    stop = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method="DELETE")
    with urllib.request.urlopen(stop, timeout=60) as answer:
        stopped = json.load(answer)
    assert stopped["stopped"] and stopped["used"]["life"] == life
    assert stopped["used"]["awake_s"] >= 2 and stopped["used"]["memory_mib_s"] > 0, stopped
    with urllib.request.urlopen(stop, timeout=60) as answer:
        assert json.load(answer) == {"stopped": False}


@pytest.mark.slow
def test_a_compute_moves_when_another_has_its_port(cluster: Cluster):
    """As after a restart of the host. It would never start if it insisted."""
    api, port = Api(cluster), cluster.config()["platform"]["host_port"]
    first, second = api.create("first"), api.create("second")
    moved = second["endpoints"][0]["id"]
    (timeline,) = api.catalog(f"SELECT timeline FROM branch WHERE id = '{second['branch']['id']}'")
    (tenant,) = api.catalog(f"SELECT tenant FROM project WHERE id = '{second['project']['id']}'")
    taken = api.node(port, f"/v1/computes/{first['endpoints'][0]['id']}")["sql_address"]
    api.ask("POST", f"/projects/{second['project']['id']}/endpoints/{moved}/suspend")
    # It would stop a compute that nobody has woken.
    cluster.chaos("kill", "control-plane")
    wanted = {"tenant": tenant, "timeline": timeline, "sql_port": int(taken.rpartition(":")[2])}
    address = api.node(port, f"/v1/computes/{moved}", wanted)["sql_address"]
    assert address != taken
    login = second["connection_uris"][0]["connection_parameters"]
    with psycopg.connect(f"postgresql://{address}", user=login["role"], password=login["password"], dbname=login["database"]) as owner:
        assert owner.execute("SHOW ogel.timeline").fetchone() == (timeline,)
