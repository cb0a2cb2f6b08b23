"""The control plane decides which pageserver serves a project: it moves projects, and gives a lost one's to others."""

from __future__ import annotations

import os
import select
import shutil
import signal
import socket
import subprocess
import threading
import time
import urllib.error
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest

from harness import metrics
from harness.cluster import RELEASE, lsn, row, wait_until
from harness.servers import HTTP_PORTS, MAIN, Servers

PLANE = "control-plane-1"
# Five times what the compute of `main` can keep in memory.
FILL = "CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 5000) i"
SCAN, SUMS = "SELECT count(*), sum(i) FROM t", (5000, 12502500)

MakeServers = Callable[..., Servers]


def listed(servers: Servers) -> list[dict[str, Any]]:
    return list(servers.http(PLANE, "/ogel/v1/pageservers")["pageservers"])


def states(servers: Servers) -> list[str]:
    return [one["state"] for one in listed(servers)]


def project_id(servers: Servers, name: str) -> str:
    return next(str(one["id"]) for one in servers.http(PLANE, "/api/v2/projects")["projects"] if one["name"] == name)


def served(servers: Servers, name: str = "main") -> dict[str, Any]:
    return dict(servers.http(PLANE, f"/ogel/v1/projects/{project_id(servers, name)}/pageserver"))


def open_tenants(servers: Servers, number: int) -> list[str]:
    return [one["tenant"] for one in servers.http(f"pageserver-{number}", "/v1/node")["tenants"]]


def read_from(servers: Servers) -> list[str | None]:
    """The pageserver of each compute; none for one that has not told it in time."""
    return [one.get("pageserver") for one in servers.http("host-1", "/v1/computes")["computes"]]


def refusal(servers: Servers, *args: str) -> str:
    done = servers.run("pageserver", *args)
    assert done.returncode in (1, 2), done.stdout + done.stderr
    return done.stderr


def counted(servers: Servers, name: str, labels: str) -> float:
    return metrics.read(servers.http(PLANE, "/metrics"))[name].values.get(f"{name}{{{labels}}}", 0)


def with_table(servers: Servers) -> Servers:
    """Starts a cluster whose `main` has the table, and is served by pageserver 1."""
    servers.start().sql(FILL)
    wait_until(lambda: set(states(servers)) == {"well"}, "all pageservers answer")
    if len(servers.of_kind("pageserver")) > 1:
        wait_until(lambda: len(states(servers)) > 1, "the second is found")
        servers.ogel("pageserver", "move", "main", "1")
    return servers


def sleeping_project(servers: Servers, name: str) -> str:
    url = str(servers.ogel("project", "create", name)["connection_string"])
    servers.sql("CREATE TABLE kept AS SELECT 42 AS answer", url)
    path = f"/api/v2/projects/{project_id(servers, name)}/endpoints"
    (endpoint,) = servers.http(PLANE, path)["endpoints"]
    servers.http(PLANE, f"{path}/{endpoint['id']}/suspend", "POST")
    return url


@contextmanager
def wire_to(host: str, port: int) -> Iterator[str]:
    """Another address that leads there, until the block ends."""
    is_cut = threading.Event()

    def relay(client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection((host, port)) as server:
            while not is_cut.is_set():
                for end in select.select([client, server], [], [], 0.05)[0]:
                    if not (data := end.recv(1 << 16)):
                        return
                    (server if end is client else client).sendall(data)

    def accept() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=relay, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}"
        finally:
            is_cut.set()
            listener.shutdown(socket.SHUT_RDWR)


def test_a_session_lives_through_moves_a_drain_and_an_update(make_servers: MakeServers):
    servers = with_table(make_servers())
    shop = sleeping_project(servers, "shop")
    assert served(servers, "shop")["pageserver"] == 2, "a new project goes to the emptier one"
    assert "one of 1, 2" in refusal(servers, "move", "main", "7")
    assert 'no project "shpo"' in refusal(servers, "move", "shpo", "1")
    assert "drain 1" in refusal(servers, "forget", "1")
    with servers.connect() as session:
        session.execute("BEGIN; UPDATE t SET i = -i WHERE i % 100 = 0")
        moved = servers.ogel("pageserver", "move", "main", "2")
        assert (moved["pageserver"], moved["move"]["step"]) == (2, "done")
        assert MAIN not in open_tenants(servers, 1)
        session.execute("UPDATE t SET i = abs(i) WHERE i < 0; COMMIT")

        # What is deleted and can be taken back moves, too.
        servers.ogel("project", "delete", "shop", "--yes")
        assert servers.ogel("pageserver", "drain", "2")["projects"] == 0
        assert "no other pageserver" in refusal(servers, "drain", "1")
        assert "fill 2" in refusal(servers, "move", "main", "2")
        assert "Stop it first" in refusal(servers, "forget", "2")
        servers.stop("pageserver-2")
        assert row(session, SCAN) == SUMS
        servers.ogel("project", "undelete", "shop")
        assert servers.sql("TABLE kept", shop) == [(42,)]
        assert servers.ogel("status")["healthy"], "a drained pageserver may be away"

        servers.start("pageserver-2")
        assert servers.ogel("pageserver", "fill", "2")["projects"] == 1
        assert row(session, SCAN) == SUMS
    assert servers.sql("TABLE kept", shop) == [(42,)]
    assert "moved from pageserver 1 to 2, to rebalance onto pageserver 2" in servers.run("pageserver", "list").stdout
    assert counted(servers, "ogel_project_moves_total", 'reason="drain",result="done"') == 2


def test_others_serve_the_projects_of_a_lost_pageserver(make_servers: MakeServers):
    servers = with_table(make_servers())
    shop = sleeping_project(servers, "shop")
    servers.ogel("pageserver", "move", "shop", "1")
    with servers.connect() as session:
        hour = (time.time() - 10) // 3600
        servers.kill("pageserver-1")
        assert row(session, SCAN) == SUMS and served(servers)["pageserver"] == 2
        # At each full hour the metering asks for every project.
        assert served(servers, "shop")["pageserver"] == 1 or time.time() // 3600 != hour, "shop sleeps on"
        assert servers.sql("TABLE kept", shop) == [(42,)]
        status = servers.run("status")
        assert status.returncode == 3 and "pageserver 1 has failed" in status.stdout
        address = servers.http_address("pageserver-1")
        assert counted(servers, "ogel_known_pageserver", f'number="1",address="{address}",state="lost"') == 1

        # One that only hangs comes back with its tenants open.
        servers.start("pageserver-1")
        wait_until(lambda: states(servers) == ["well", "well"], "it is back")
        servers.freeze("pageserver-2")
        servers.ogel("branch", "create", "dev", "-p", "shop")
        assert row(session, SCAN) == SUMS
        servers.thaw("pageserver-2")
        wait_until(lambda: not open_tenants(servers, 2), "it lets go")

        # The cluster shrinks to one, and that one loses its disk.
        servers.ogel("pageserver", "drain", "2")
        servers.stop("pageserver-2")
        wait_until(lambda: states(servers)[1] != "well", "it is missed")
        servers.ogel("pageserver", "forget", "2")
        servers.kill(PLANE, "pageserver-1")
        servers.names.remove("pageserver-2")
        shutil.rmtree(servers.dir / "pageserver-1")
        servers.start("pageserver-1", PLANE)
        assert row(session, SCAN) == SUMS
    assert states(servers) == ["well"]


@pytest.mark.slow
def test_a_move_waits_for_the_hosts_and_outlives_its_control_plane(make_servers: MakeServers):
    servers = with_table(make_servers(env={"control-plane": {"OGEL_MOVE_DWELL_MS": "200"}}))
    path = f"/ogel/v1/projects/{project_id(servers, 'main')}/pageserver"

    def move() -> dict[str, Any]:
        return dict(servers.http(PLANE, path)["move"])

    env = dict(
        os.environ, OGEL_API=servers.http_address(PLANE), OGEL_API_KEY_FILE=f"{servers.keys}/control-plane/api.key"
    )
    command = [f"{RELEASE}/ogel", "pageserver", "move", "main", "2"]
    with servers.connect() as session:
        servers.freeze("host-1")
        with subprocess.Popen(command, env=env, cwd=servers.dir, stderr=subprocess.PIPE, text=True) as waiting:
            assert waiting.stderr and any("host" in line and "retrying" in line for line in waiting.stderr)
            waiting.send_signal(signal.SIGINT)
            assert "continues in the background" in waiting.stderr.read() and waiting.wait() == 130
        assert move()["step"] == "tell" and MAIN in open_tenants(servers, 1)
        assert row(session, SCAN) == SUMS, "the old pageserver serves a compute that nobody could tell (H92)"

        servers.kill(PLANE)
        servers.thaw("host-1")
        servers.start(PLANE)
        wait_until(lambda: move()["step"] == "done", "the move goes on")
        assert MAIN not in open_tenants(servers, 1)
        assert row(session, SCAN) == SUMS

    # A compute that starts in the middle of a move.
    servers.http(PLANE, path, "PUT", {"pageserver": 1})
    wait_until(lambda: move()["step"] != "warm", "the old pageserver pauses")
    branch = servers.ogel("branch", "create", "dev", "-p", "main")
    assert servers.sql(SCAN, branch["connection_string"]) == [SUMS]
    wait_until(lambda: move()["step"] == "done", "the move ends")
    wait_until(lambda: set(read_from(servers)) == {servers.wire_address("pageserver-1")}, "both computes follow")


@pytest.mark.slow
def test_nothing_moves_while_only_the_control_plane_misses_a_pageserver(make_servers: MakeServers):
    servers = make_servers()
    with wire_to(servers.ip("pageserver-1"), HTTP_PORTS["pageserver"]) as wire:
        servers.env = {
            "control-plane": {"OGEL_PAGESERVER_HTTP": f"{wire},{servers.http_address('pageserver-2')}"},
            "pageserver-1": {"OGEL_ADVERTISE": servers.ip("pageserver-1")},
        }
        with_table(servers)
    held_back = 'duty="pageserver_watch"'
    wait_until(
        lambda: states(servers)[0] == "lost" or counted(servers, "ogel_duty_failures_total", held_back) >= 2,
        "the hosts were asked twice",
    )
    assert states(servers) == ["silent", "well"] and served(servers)["pageserver"] == 1, "H96"
    assert servers.sql(SCAN) == [SUMS]
    assert "is not responding to the control plane" in servers.run("status").stdout


@pytest.mark.slow
def test_a_cluster_grows_and_follows_the_claims(make_servers: MakeServers):
    servers = with_table(make_servers(pageservers=1))
    shop = sleeping_project(servers, "shop")
    assert [one["projects"] for one in listed(servers)] == [2]
    assert "has only one pageserver" in refusal(servers, "drain", "1")
    assert servers.http("pageserver-1", f"/v1/tenant/{MAIN}/owner")["folder_id"] is None, "a lone one gets no order"
    paths = [f"/v1/tenant/{one['tenant']}/owner" for one in servers.http(PLANE, "/ogel/v1/timelines")["timelines"]]
    with servers.connect() as session:
        servers.env = {"pageserver-3": {"OGEL_NODE_ID": "1"}}
        servers.stop(PLANE)
        servers.start("pageserver-2", PLANE)
        wait_until(lambda: [one["projects"] for one in listed(servers)] == [2, 0], "both are known")
        wait_until(lambda: all(servers.http("pageserver-1", path)["folder_id"] for path in paths), "claims are bound")

        # While the control plane is away, a twin of 1 starts, and somebody else gives `main` to 2.
        servers.stop(PLANE)
        generation = servers.http("pageserver-2", f"/v1/tenant/{MAIN}/owner")["generation"]
        assert servers.http("pageserver-2", f"/v1/tenant/{MAIN}/owner", "PUT", {"after": generation})["is_granted"]
        servers.start("pageserver-3", PLANE)
        wait_until(lambda: states(servers) == ["well", "twin", "well"], "the twin is known")
        wait_until(lambda: MAIN not in open_tenants(servers, 1), "the old owner lets go")
        wait_until(lambda: served(servers)["pageserver"] == 2, "the catalog follows")
        assert row(session, SCAN) == SUMS
    assert servers.sql("TABLE kept", shop) == [(42,)]
    assert open_tenants(servers, 3) == [] and "both have the number 1" in servers.run("status").stdout


@pytest.mark.slow
def test_a_pageserver_with_another_store_captures_no_project(make_servers: MakeServers):
    servers = with_table(make_servers())
    servers.stop(PLANE, "pageserver-1", "pageserver-2")
    shutil.rmtree(servers.dir / "pageserver-2")
    (servers.dir / "another").mkdir()
    servers.env = {"pageserver-2": {"OGEL_REMOTE": f"file://{servers.dir}/another"}}
    servers.start("pageserver-2", PLANE)
    wait_until(lambda: states(servers) == ["lost", "well"], "only the wrong one answers")
    assert "the same OGEL_REMOTE" in servers.run("branch", "create", "dev", "-p", "main").stderr
    servers.start("pageserver-1")
    assert servers.sql(SCAN) == [SUMS] and served(servers)["pageserver"] == 1
    # It has the fewest projects. A new one would be lost with it, since no other pageserver finds that.
    servers.stop(PLANE)
    servers.start(PLANE)
    wait_until(lambda: states(servers) == ["well", "well"], "both answer, and neither has failed")
    servers.ogel("project", "create", "shop")
    assert served(servers, "shop")["pageserver"] == 1 and not (servers.dir / "another" / "tenants").exists()
    # A move there fails before it holds the project up.
    servers.ogel("pageserver", "move", "main", "2", "--no-wait")
    wait_until(lambda: "OGEL_REMOTE" in (served(servers)["move"].get("error") or ""), "the move tells why it waits")
    assert "uploads paused" not in servers.log("pageserver-1").rpartition("pageserver started")[2]


@pytest.mark.slow
def test_a_full_pageserver_gives_a_project_away(make_servers: MakeServers):
    servers = make_servers(pageservers=1, env={"control-plane": {"OGEL_MINUTE_S": "1"}}).start()
    servers.sql("CREATE TABLE noise AS SELECT sha512(i::text::bytea) FROM generate_series(1, 300000) i")
    written, path = lsn(servers.sql("SELECT pg_current_wal_flush_lsn()")[0][0]), f"/v1/tenant/{MAIN}/timeline/{MAIN}"
    wait_until(lambda: lsn(servers.http("pageserver-1", path)["last_record_lsn"]) >= written, "the WAL is ingested")
    servers.http("pageserver-1", f"{path}/checkpoint", "POST")
    # The files fill the budget without exceeding it, because evicting one of so few would make enough room.
    used_mb = servers.http("pageserver-1", "/v1/node")["disk"]["used_bytes"] / 2**20
    servers.env["pageserver-1"] = {"OGEL_DISK_BUDGET_MB": str(round(used_mb / 0.93))}
    servers.stop(PLANE, "pageserver-1")
    servers.start("pageserver-1", "pageserver-2", PLANE)

    def has_moved() -> bool:
        try:
            return (served(servers).get("move") or {}).get("step") == "done"
        except urllib.error.HTTPError:
            return False

    wait_until(has_moved, "main moves")
    assert served(servers)["move"]["reason"] == "full"
    assert servers.sql("SELECT count(*) FROM noise") == [(300000,)]


@pytest.mark.slow
def test_a_name_comes_to_mean_two_pageservers_and_one_again(make_servers: MakeServers):
    """As with `docker-compose up --scale`. Control plane and host see a hosts file of the test's own."""
    trial = ["unshare", "-m", "mount", "--bind", "/etc/hosts", "/etc/hosts"]
    if os.geteuid() != 0 or not shutil.which("unshare") or subprocess.run(trial).returncode:
        pytest.skip("mount namespaces cannot be made here")
    env = {"control-plane": {"OGEL_PAGESERVER_HTTP": "pageserver:9898"}, "host": {"OGEL_PAGESERVER": "pageserver:6400"}}
    servers = make_servers(pageservers=1, env=env)
    hosts = servers.dir / "hosts"
    first = f"{servers.ip('pageserver-1')} pageserver\n"
    hosts.write_text(f" {first}#{servers.ip('pageserver-2')} pageserver\n127.0.0.1 localhost {socket.gethostname()}\n")
    with_hosts = ["unshare", "-m", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    servers.launchers = {"control-plane": with_hosts, "host": with_hosts}

    def begin_line(offset: int, sign: bytes) -> None:
        """In place, so that the name is never missing."""
        with hosts.open("r+b") as file:
            file.seek(offset)
            file.write(sign)

    with with_table(servers).connect() as session:
        assert read_from(servers) == ["pageserver:6400"]
        servers.start("pageserver-2")
        begin_line(1 + len(first), b" ")
        wait_until(
            lambda: read_from(servers) == [servers.wire_address("pageserver-1")], "the compute gets its owner's address"
        )
        assert row(session, SCAN) == SUMS
        wait_until(lambda: states(servers) == ["well", "well"], "both answer")
        servers.kill("pageserver-1")
        begin_line(0, b"#")
        assert row(session, SCAN) == SUMS
        wait_until(lambda: read_from(servers) == [servers.wire_address("pageserver-2")], "the host reports the other")
