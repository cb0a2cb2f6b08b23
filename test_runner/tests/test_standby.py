"""Two control planes with one catalog: one is active, and the other takes over when that is gone (H97)."""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import subprocess
import urllib.error
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from harness.api import read_url
from harness.cluster import RELEASE, row, wait_until
from harness.servers import Servers

PLANES = ["control-plane-1", "control-plane-2"]


def paired(make_servers: Callable[..., Servers], hosts: int = 1, takeover_s: int = 8) -> Servers:
    servers = make_servers(pageservers=1, hosts=hosts, control_planes=2)
    key = servers.keys / "control-plane/passwords.key"
    key.write_bytes(os.urandom(32))
    for name, other in zip(PLANES, reversed(PLANES), strict=True):
        servers.env[name] = {"OGEL_STANDBY": servers.http_address(other), "OGEL_TAKEOVER_S": str(takeover_s)}
    return servers


def lead(servers: Servers, name: str) -> dict[str, Any]:
    """Empty while it starts again."""
    try:
        return dict(servers.http(name, "/v1/status")["lead"])
    except OSError:
        return {}


def until_role(servers: Servers, name: str, role: str) -> None:
    wait_until(lambda: servers.is_alive(name) and lead(servers, name).get("role") == role, f"{name} is {role}")


def until_agreed(servers: Servers) -> tuple[str, str]:
    """The active control plane and the standby, when both know the same term."""

    def agreed() -> tuple[str, str] | None:
        leads = {name: lead(servers, name) for name in PLANES}
        by_role = {one.get("role"): name for name, one in leads.items()}
        if by_role.keys() != {"active", "standby"} or len({one["term"] for one in leads.values()}) > 1:
            return None
        return by_role["active"], by_role["standby"]

    active, standby = wait_until(agreed, "one is active and the other stands by")
    return active, standby


def until_handed_over(servers: Servers, name: str) -> None:
    until_role(servers, name, "active")
    assert "after_s=0" in servers.log(name).rpartition("is taking over")[2], "it was a failover"


def project_names(servers: Servers, plane: str) -> set[str]:
    return {project["name"] for project in servers.http(plane, "/api/v2/projects")["projects"]}


def create(servers: Servers, plane: str, name: str) -> str:
    """Makes a project; its connection string."""
    wait_until(lambda: any(host["state"] == "answers" for host in hosts(servers, plane)), "a host is known")
    made = servers.http(plane, "/api/v2/projects", "POST", {"project": {"name": name}})
    return str(made["connection_uris"][0]["connection_uri"])


def hosts(servers: Servers, plane: str) -> list[dict[str, Any]]:
    return list(servers.http(plane, "/ogel/v1/hosts")["hosts"])


def test_the_standby_takes_over_and_the_replaced_one_becomes_the_standby(make_servers: Callable[..., Servers]):
    servers = paired(make_servers).start()
    first, second = until_agreed(servers)
    with pytest.raises(urllib.error.HTTPError) as refusal:
        project_names(servers, second)
    assert refusal.value.code == 503
    assert f"is the standby; hint: send the request to {servers.http_address(first)}" in refusal.value.read().decode()
    shop = create(servers, first, "shop")
    servers.sql("CREATE TABLE kept AS SELECT 42 AS answer", shop)
    projects = servers.http(first, "/api/v2/projects")["projects"]
    (path,) = [f"/api/v2/projects/{one['id']}/endpoints" for one in projects if one["name"] == "shop"]
    (endpoint,) = servers.http(first, path)["endpoints"]
    servers.http(first, f"{path}/{endpoint['id']}/suspend", "POST")

    # A frozen process answers nothing and closes nothing, and later goes on with all that it knew.
    servers.freeze(first)
    assert servers.sql("SELECT answer FROM kept", shop) == [(42,)], "the client waits, and its database wakes"
    wait_until(lambda: "ogel_control_plane_active 1" in servers.http(second, "/metrics"), "the standby is active")
    late = create(servers, second, "late")
    with servers.connect(late) as session:
        servers.thaw(first)
        assert until_agreed(servers) == (second, first)
        assert session.execute("SELECT 1").fetchall() == [(1,)], "a compute that the replaced one did not know runs on"
        term = lead(servers, second)["term"]

        # A restart with the old folder takes nothing back. From here on only a handover makes it active.
        servers.env[first]["OGEL_TAKEOVER_S"] = "600"
        servers.kill(first)
        servers.start(first)
        assert until_agreed(servers) == (second, first)
        assert lead(servers, second)["term"] == term

        # One that is stopped hands over, and the old folder's catalog counts for nothing.
        servers.stop(second)
        until_handed_over(servers, first)
        assert {"shop", "late"} <= project_names(servers, first)
        assert session.execute("SELECT 1").fetchall() == [(1,)]
    assert servers.sql("SELECT answer FROM kept", shop) == [(42,)]


def test_unreachable_hosts_do_not_disturb_a_handover(make_servers: Callable[..., Servers]):
    servers = paired(make_servers, hosts=2, takeover_s=20).start()
    first, second = until_agreed(servers)
    shop = create(servers, first, "shop")
    wake = f"/ogel/v1/endpoints/{read_url(shop)[1]}/wake"
    started = servers.sql("SELECT pg_postmaster_start_time()", shop)
    address = servers.http(first, wake, "POST")["address"]
    with socket.create_server(("127.0.0.1", 0)) as lost:
        servers.http(first, "/ogel/v1/hosts", "POST", {"address": f"127.0.0.1:{lost.getsockname()[1]}"})
        servers.stop(first)
        until_handed_over(servers, second)
        assert servers.http(second, wake, "POST")["address"] == address
    assert servers.sql("SELECT pg_postmaster_start_time()", shop) == started

    # Without a host, a new control plane does not become ready before its own SIGTERM.
    servers.kill(*servers.of_kind("host"))
    for active, standby in ((second, first), (first, second)):
        servers.start(standby)
        assert until_agreed(servers) == (active, standby)
        servers.stop(active)
        until_handed_over(servers, standby)


@pytest.mark.slow
def test_a_new_control_plane_waits_for_a_briefly_silent_host(make_servers: Callable[..., Servers]):
    servers = paired(make_servers, hosts=2, takeover_s=20).start()
    first, second = until_agreed(servers)
    shop = create(servers, first, "shop")
    with servers.connect(shop) as session, ThreadPoolExecutor() as pool, session.transaction():
        (ip,) = row(session, "SELECT host(inet_server_addr())")
        (host,) = [name for name in servers.of_kind("host") if servers.ip(name) == ip]
        servers.freeze(host)
        servers.stop(first)
        until_handed_over(servers, second)
        woken = pool.submit(servers.http, second, f"/ogel/v1/endpoints/{read_url(shop)[1]}/wake", "POST")
        wait_until(lambda: rounds(servers, second), "the first poll has timed out")
        servers.thaw(host)
        assert woken.result()["address"].startswith(f"{ip}:")
        session.execute("CREATE TABLE kept ()")


@pytest.mark.slow
def test_commands_through_the_proxy_survive_a_handover(make_servers: Callable[..., Servers]):
    servers = paired(make_servers, takeover_s=20).require_tls().start()
    first, second = until_agreed(servers)
    shop = create(servers, first, "shop")
    (project,) = [one["id"] for one in servers.ogel("project", "list")["projects"] if one["name"] == "shop"]
    session = servers.http(first, f"/ogel/v1/projects/{project}/sql", "POST", {})["session"]
    query = {"sql": "SELECT pg_sleep(3), 'the' || ' end'"}
    with ThreadPoolExecutor() as pool:
        streamed = pool.submit(servers.http, first, f"/ogel/v1/sql/{session}/run", "POST", query)
        sleeps = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        wait_until(lambda: streamed.done() or servers.sql(sleeps, shop), "the query runs")
        servers.stop(first)
        created = servers.run("branch", "create", "dev", "-p", "shop")
    assert "the end" in streamed.result()
    assert created.returncode == 0, created.stderr
    until_handed_over(servers, second)


@pytest.mark.parametrize("completes", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_a_control_plane_serves_while_a_request_delays_its_handover(
    make_servers: Callable[..., Servers], completes: bool
):
    servers = paired(make_servers, takeover_s=20).start()
    first, second = until_agreed(servers)
    wait_until(lambda: "ogel_control_plane_other_answers 1" in servers.http(first, "/metrics"), "it has a successor")
    key, body = (servers.keys / "control-plane/api.key").read_text().strip(), b'{"key_name": "late"}'
    headers = {"authorization": f"Bearer {key}", "content-type": "application/json", "expect": "100-continue"}
    with closing(http.client.HTTPConnection(servers.http_address(first), timeout=60)) as slow:
        slow.request("POST", "/api/v2/api_keys", headers=headers | {"content-length": str(len(body))})
        assert slow.sock.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100"
        servers.processes[first].terminate()
        wait_until(lambda: "SIGTERM" in servers.log(first), "the signal has arrived")
        assert [lead(servers, first).get("role") for _ in range(10)] == ["active"] * 10
        if completes:
            slow.send(body)
        assert slow.getresponse().status == (200 if completes else 503)
    assert servers.processes.pop(first).wait(60) == 0
    until_handed_over(servers, second)
    assert ("late" in [one["name"] for one in servers.http(second, "/api/v2/api_keys")]) == completes


@pytest.mark.slow
def test_one_that_may_have_been_replaced_gives_no_orders(make_servers: Callable[..., Servers]):
    """Without the standby and most safekeepers it is as if cut off, with a host and a proxy on its machine."""
    servers = paired(make_servers).start()
    active, standby = until_agreed(servers)
    servers.sql("SELECT 1")
    (compute,) = wait_until(lambda: computes(servers), "main runs")
    away = [standby, "safekeeper-2", "safekeeper-3"]
    servers.kill(*away)
    until_role(servers, active, "cut_off")
    with pytest.raises(urllib.error.HTTPError, match="503"):
        project_names(servers, active)

    # The catalog wants this compute, which may run on another machine by now.
    wait_until(lambda: not computes(servers), "the host has ended its compute", 60)
    before = rounds(servers, active)
    wait_until(lambda: rounds(servers, active) >= before + 3 or computes(servers), "it has looked at the host")
    assert computes(servers) == []

    servers.start(*away)
    wait_until(lambda: computes(servers) == [compute], "it goes on, since nobody has taken over")
    assert servers.sql("SELECT 1") == [(1,)]


def test_a_login_that_waits_for_a_lost_host_follows_its_compute(make_servers: Callable[..., Servers]):
    servers = paired(make_servers, hosts=2).start()
    shop = create(servers, until_agreed(servers)[0], "shop")
    [(ip, port)] = servers.sql("SELECT host(inet_server_addr()), inet_server_port()", shop)
    servers.kill(*[name for name in servers.of_kind("host") if servers.ip(name) == ip])

    def listen() -> socket.socket | None:
        try:
            return socket.create_server((ip, port))
        except OSError:
            return None

    # The old address never responds, and the proxy's own timeout for a login is 60 seconds.
    with wait_until(listen, "the compute has exited"), servers.connect(shop, connect_timeout=40) as session:
        assert session.execute("SELECT host(inet_server_addr())").fetchone() != (ip,)


def computes(servers: Servers) -> list[str]:
    token = servers.run("token", "--key", str(servers.keys / "control-plane/key"), "--scope", "host").stdout.strip()
    command = ["curl", "-sf", "-H", f"Authorization: Bearer {token}", f"{servers.http_address('host-1')}/v1/computes"]
    return [compute["id"] for compute in json.loads(subprocess.check_output(command))["computes"]]


def rounds(servers: Servers, plane: str) -> int:
    (count,) = re.findall(r'ogel_duty_rounds_total{duty="wanted"} (\d+)', servers.http(plane, "/metrics"))
    return int(count)


@pytest.mark.slow
def test_a_control_plane_that_could_not_take_over_is_refused(make_servers: Callable[..., Servers]):
    servers = paired(make_servers)
    first, second = PLANES
    servers.start(*servers.of_kind("safekeeper"), "pageserver-1", first)
    until_role(servers, first, "active")
    strange = servers.dir / "strange"
    servers.run("keys", "platform", str(strange))
    (strange / "passwords.key").write_bytes(os.urandom(32))
    for wrong, said in [
        ({"OGEL_PASSWORDS_KEY_FILE": f"{strange}/none.key"}, "both control planes need the same key"),
        ({"OGEL_PASSWORDS_KEY_FILE": f"{strange}/passwords.key"}, "has a different passwords.key"),
        ({"OGEL_AUTH_SIGNING_KEY": f"{strange}/control-plane/key"}, "reject OGEL_AUTH_SIGNING_KEY"),
        ({"OGEL_AUTH_TOKEN_FILE": f"{strange}/control-plane/admin.token"}, "reject OGEL_AUTH_TOKEN_FILE"),
        ({"OGEL_CATALOG": "other"}, "uses a different catalog"),
        ({"OGEL_STANDBY": servers.http_address(second)}, "which is this control plane"),
        ({"OGEL_TAKEOVER_S": "1"}, "OGEL_TAKEOVER_S (--takeover-s) cannot be"),
    ]:
        env = dict(os.environ) | servers.variables(second) | wrong
        done = subprocess.run([RELEASE / "control-plane"], env=env, capture_output=True, text=True, timeout=60)
        assert done.returncode != 0
        assert said in done.stderr
    until_role(servers, first, "active")
    assert lead(servers, first)["term"] == 1


def test_a_standby_with_another_key_does_not_take_the_place_of_a_lone_one(make_servers: Callable[..., Servers]):
    servers = paired(make_servers)
    first, second = PLANES
    del servers.env[first]
    servers.start(*[name for name in servers.names if name != second])
    create(servers, first, "shop")
    servers.stop(first)
    (servers.dir / "other.key").write_bytes(os.urandom(32))
    env = dict(os.environ) | servers.variables(second) | {"OGEL_PASSWORDS_KEY_FILE": f"{servers.dir}/other.key"}
    done = subprocess.run([RELEASE / "control-plane"], env=env, capture_output=True, text=True, timeout=120)
    assert "after_s=5" in done.stderr, "a lone one may still be at work"
    assert "decrypts none of the role passwords" in done.stderr
    servers.start(second)
    until_role(servers, second, "active")


def test_a_lone_control_plane_claims_no_term(make_servers: Callable[..., Servers]):
    servers = make_servers(pageservers=1).start()
    servers.sql("SELECT 1")
    assert "lead" not in servers.http("control-plane-1", "/v1/status")
    names = [path.name for path in (servers.dir / "remote/control/main").iterdir()]
    assert names
    assert not [name for name in names if name.startswith("lead")]


@pytest.mark.slow
@pytest.mark.skipif(RELEASE.name == "release", reason="failpoints need OGEL_PROFILE=checked")
@pytest.mark.parametrize(("kind", "step"), [("control-plane", "switch"), ("host", "stop"), ("host", "upgrade")])
def test_a_major_upgrade_survives_a_handover(make_servers: Callable[..., Servers], kind: str, step: str) -> None:
    servers = paired(make_servers, hosts=2).start()
    active, standby = until_agreed(servers)
    wait_until(lambda: [host["state"] for host in hosts(servers, active)] == ["answers"] * 2, "both hosts respond")
    created = servers.ogel("project", "create", "shop", "--pg-version", "17", plane=active)
    url, project = created["connection_string"], f"/ogel/v1/projects/{created['project']['id']}"
    servers.sql("CREATE TABLE t AS SELECT 42 AS i", url)
    [(address,)] = servers.sql("SELECT host(inet_server_addr())", url)
    victim = next(name for name in servers.names if servers.ip(name) == address) if kind == "host" else active

    def upgrade(plane: str) -> Any:
        return servers.http(plane, f"{project}/upgrades")["upgrades"][0]

    failpoint = servers.dir / active / "upgrades.failpoint"
    failpoint.write_text(step)
    servers.http(active, f"{project}/branches/main/upgrades", "POST", {})
    wait_until(lambda: step in [one["step"] for one in upgrade(active)["steps"]], f"the upgrade is at {step}")
    if step == "upgrade":
        failpoint.unlink()
        wait_until(lambda: any((servers.dir / victim).glob("upgrades/*")), "the host works on it")
    servers.processes[victim].terminate()
    if step == "stop":
        failpoint.write_text("upgrade")
    elif step == "switch":
        with pytest.raises(subprocess.TimeoutExpired):
            servers.processes[victim].wait(1)
        failpoint.unlink()
    assert servers.processes[victim].wait(60) == 0
    failpoint.unlink(missing_ok=True)
    plane = standby if victim == active else active
    until_role(servers, plane, "active")
    wait_until(lambda: upgrade(plane)["state"] != "running", "the upgrade ends")
    assert upgrade(plane)["state"] == "done", upgrade(plane)
    assert servers.sql("SELECT i, current_setting('server_version_num')::int / 10000 FROM t", url) == [(42, 18)]
