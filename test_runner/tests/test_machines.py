"""The manual's three servers live through the loss of any one, under load. `make test-machines` runs the heavy tests.

The tests share one cluster, and each leaves it well.
"""

from __future__ import annotations

import itertools
import json
import re
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from harness import runbooks, steady_load
from harness.cluster import wait_until
from harness.machines import PAGE, PLANES, Machines
from harness.namespaces import SERVERS

# Computes that keep next to nothing in memory, so that they need their pageserver.
SMALL_CACHES = ["--pg-setting", "shared_buffers=1MB", "--pg-setting", "ogel.file_cache_size=0"]
# Most commits read a page that is in no cache.
COMMIT = "INSERT INTO record SELECT %s, filler FROM ballast WHERE id = 1 + floor((SELECT random()) * 20000)::int"
TABLES = """
    CREATE TABLE record (id bigint PRIMARY KEY, filler text);
    CREATE TABLE ballast (id int PRIMARY KEY, filler text);
    INSERT INTO ballast SELECT id, repeat('x', 200) FROM generate_series(1, 20000) id"""
NUMBERS = itertools.count(1)


class Client(threading.Thread):
    """Commits numbers. Of each that was acknowledged it remembers when it was sent, and when the answer came."""

    def __init__(self, project: str, url: str) -> None:
        super().__init__(daemon=True)
        self.project, self.url, self.ends = project, url, threading.Event()
        self.sent: set[int] = set()
        self.acknowledged: list[tuple[int, float, float]] = []
        self.error = ""

    def run(self) -> None:
        while not self.ends.wait(0.1):
            try:
                with psycopg.connect(self.url, autocommit=True) as connection:
                    while not self.ends.wait(0.05):
                        number, sent_at = next(NUMBERS), time.monotonic()
                        self.sent.add(number)
                        assert connection.execute(COMMIT, (number,)).rowcount == 1
                        self.acknowledged.append((number, sent_at, time.monotonic()))
            except psycopg.Error as error:
                self.error = str(error)

    def has_committed_since(self, moment: float) -> bool:
        assert self.is_alive()
        return bool(self.acknowledged) and self.acknowledged[-1][1] > moment

    def longest_pause_since(self, moment: float) -> float:
        times = [moment] + [at for _, _, at in self.acknowledged if at > moment]
        return max((later - earlier for earlier, later in itertools.pairwise(times)), default=0)


class World:
    """The servers, two projects with a client at each proxy, and one that sleeps."""

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.clients: list[Client] = []
        self.urls: dict[str, str] = {}
        key = "/etc/ogelbase/keys/control-plane/key"
        self.host_token = machines.ogel("server-2", "token", "--key", key, "--scope", "host")

    def begin(self) -> None:
        ogel = self.machines.ogel
        self.machines.follow("servers-first-project", "server-2")
        for project in ["shop", "blog", "sleeper"]:
            if project != "shop":
                ogel("server-2", "project", "create", project)
            ogel("server-2", "compute", "stop", "-p", project)
            ogel("server-2", "compute", "start", "-p", project, *SMALL_CACHES)
            self.urls[project] = ogel("server-2", "project", "url", project)
            self.sql(project, TABLES)
        for project, first in itertools.product(["shop", "blog"], SERVERS):
            self.clients.append(Client(project, self.url(project, first)))
            self.clients[-1].start()

    def url(self, project: str, first: str = "server-1") -> str:
        """With all three servers, and the time limits of the page."""
        hosts = ",".join(map(self.machines.network.ip, sorted(SERVERS, key=lambda server: server != first)))
        (limits,) = re.findall(r"(connect_timeout=\S+)", PAGE.read_text())
        return make_conninfo(self.urls[project], host=hosts, **dict(one.split("=") for one in limits.split("&")))

    def sql(self, project: str, query: str) -> list[Any]:
        """As a client that tries to connect until it can."""

        def connect() -> psycopg.Connection[Any] | None:
            try:
                return psycopg.connect(self.url(project), autocommit=True)
            except psycopg.OperationalError:
                return None

        with wait_until(connect, f"{project} answers") as connection:
            cursor = connection.execute(query)
            return list(cursor.fetchall()) if cursor.description else []

    def put_to_sleep(self, server: str, name: str) -> None:
        projects = json.loads(self.machines.ogel(server, "api", "/projects"))["projects"]
        (path,) = [f"/projects/{project['id']}/endpoints" for project in projects if project["name"] == name]
        for endpoint in json.loads(self.machines.ogel(server, "api", path))["endpoints"]:
            self.machines.ogel(server, "api", "-X", "POST", f"{path}/{endpoint['id']}/suspend")

    def server_of(self, project: str) -> str:
        return self.machines.server_at(self.sql(project, "SELECT host(inet_server_addr())")[0][0])

    def computes(self, server: str) -> set[str]:
        listed = self.machines.ask(server, 7878, "/v1/computes", self.host_token)
        return {compute["id"] for compute in listed["computes"]}

    def active(self) -> str:
        def agreed() -> str | None:
            leads = {server: self.machines.lead(server) for server in PLANES}
            roles = {lead.get("role"): server for server, lead in leads.items()}
            terms = {lead.get("term") for lead in leads.values()}
            return roles["active"] if roles.keys() == {"active", "standby"} and len(terms) == 1 else None

        return str(wait_until(agreed, "one control plane is active, and the other stands by"))

    def put_all_on(self, server: str) -> None:
        """The server gets the active control plane and the pageserver of `shop` where it can, and its compute.

        The compute of `blog` runs elsewhere, with the pageserver of `shop`.
        """
        machines = self.machines
        if server in PLANES and (active := self.active()) != server:
            machines.shell(active, "systemctl restart ogel-control-plane")
            wait_until(lambda: self.active() == server, "the standby has taken over")
        self.until_well()
        if self.server_of("shop") != server:
            self.restart_hosts([other for other in SERVERS if other != server])
        if self.server_of("blog") == server:
            # A compute stays with its host unless it is stopped, and then goes to any.
            wait_until(lambda: self.restart_compute("blog") != server, "blog runs on another server")
        for project in ["shop", "blog", "sleeper"] if server != "server-3" else []:
            machines.ogel(server, "pageserver", "move", project, server[-1])
        self.put_to_sleep(server, "sleeper")
        self.until_commits(time.monotonic())
        assert self.server_of("shop") == server

    def restart_compute(self, project: str) -> str:
        """A suspension would keep the file cache, and the compute would return to the host that has it."""
        self.machines.ogel("server-2", "compute", "stop", "-p", project)
        self.machines.ogel("server-2", "compute", "start", "-p", project, *SMALL_CACHES)
        return self.server_of(project)

    def restart_hosts(self, servers: list[str]) -> None:
        for server in servers:
            self.machines.shell(server, "systemctl stop ogel-host")
        self.until_commits(time.monotonic())
        for server in servers:
            self.machines.shell(server, "systemctl start ogel-host")
        self.until_well()

    def until_commits(self, since: float) -> None:
        try:
            wait_until(lambda: all(client.has_committed_since(since) for client in self.clients), "each client commits")
        except AssertionError as error:
            late = [f"{one.url}: {one.error}" for one in self.clients if not one.has_committed_since(since)]
            raise AssertionError("\n".join([str(error), *late])) from None

    def report(self, what: str, since: float) -> None:
        """Waits for a commit of each client, and prints the longest time that each has had none."""
        self.until_commits(time.monotonic())
        for project, clients in itertools.groupby(self.clients, lambda client: client.project):
            pauses = ", ".join(f"{client.longest_pause_since(since):.1f}" for client in clients)
            print(f"\n{what}: the clients of {project} have waited {pauses} s for their next commit", end="")

    def until_well(self) -> None:
        """All services are back, each database runs once, and each safekeeper has every timeline."""
        machines, active = self.machines, self.active()

        def states(path: str) -> list[str]:
            answer = machines.ask(active, 8080, f"/ogel/v1/{path}", machines.key("api.key")) or {path: []}
            return [one["state"] for one in answer[path]]

        def timelines(server: str) -> frozenset[str]:
            status = machines.ask(server, 7676, "/v1/status", machines.key("admin.token"))
            return frozenset(one["timeline"] for one in status["timelines"])

        def run_once() -> bool:
            running = [compute for server in SERVERS for compute in self.computes(server)]
            return len(running) == len(set(running))

        wait_until(lambda: states("hosts") == ["answers"] * 3, "all hosts answer")
        wait_until(lambda: states("pageservers") == ["well"] * 2, "both pageservers are well")
        wait_until(lambda: len(set(map(timelines, SERVERS))) == 1, "the safekeepers have the same timelines")
        wait_until(run_once, "no compute runs twice")
        self.until_commits(time.monotonic())
        machines.check_all_run()

    def check_commits(self) -> None:
        for project, group in itertools.groupby(self.clients, lambda client: client.project):
            clients = list(group)
            acknowledged = {number for client in clients for number, _, _ in list(client.acknowledged)}
            present = {row[0] for row in self.sql(project, "SELECT id FROM record")}
            assert not acknowledged - present, f"{project} has lost acknowledged commits"
            assert present <= set().union(*(client.sent.copy() for client in clients))

    def mend(self, what: str) -> None:
        """Ends all cuts. The one that returns takes nothing back, and no commit is lost."""
        (active,) = [server for server in PLANES if self.machines.lead(server).get("role") == "active"]
        term, healed_at = self.machines.lead(active)["term"], time.monotonic()
        self.machines.network.heal()
        self.until_well()
        self.report(f"{what}, and back", healed_at)
        assert (self.active(), self.machines.lead(active)["term"]) == (active, term)
        self.check_commits()


@pytest.fixture(scope="module")
def shared_world() -> Iterator[World]:
    machines, world = Machines(), None
    try:
        machines.up()
        world = World(machines)
        world.begin()
        yield world
    except Exception:
        print(machines.logs_tail())
        raise
    finally:
        for client in world.clients if world else []:
            client.ends.set()
        machines.remove()


@pytest.fixture
def world(shared_world: World) -> Iterator[World]:
    yield shared_world
    shared_world.machines.network.heal()


def test_each_block_of_the_page_is_followed():
    names = runbooks.blocks(PAGE)
    assert len(names) == PAGE.read_text().count("```sh"), "a block without a name"
    tests = Path(__file__).read_text() + (Path(__file__).parents[1] / "harness/machines.py").read_text()
    assert [name for name in names if f'"{name}"' not in tests] == []


@pytest.mark.heavy
def test_systemd_accepts_the_units(world: World):
    units = sorted((world.machines.disk("server-1") / "etc/systemd/system").iterdir())
    assert len(units) == 5
    done = subprocess.run(["systemd-analyze", "verify", *units], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.heavy
@pytest.mark.timeout(600)
@pytest.mark.parametrize("server", SERVERS)
def test_a_server_is_cut_off(world: World, server: str):
    machines, other = world.machines, next(other for other in SERVERS if other != server)
    earlier = [project for project in world.urls if project.startswith("made-without-")]
    world.put_all_on(server)
    cut_at = time.monotonic()
    machines.cut_off(server)
    world.report(f"{server} is cut off", cut_at)
    assert world.sql("sleeper", "SELECT count(*) FROM ballast") == [(20000,)]
    world.check_commits()

    # What was made during an earlier cut needs the vote of the server that was away then.
    for project in earlier:
        assert world.sql(project, "UPDATE kept SET answer = answer RETURNING answer") == [(42,)]
        world.put_to_sleep(other, project)

    # Projects and branches come and go on two safekeepers.
    name = f"made-without-{server}"
    machines.ogel(other, "project", "create", name)
    world.urls[name] = machines.ogel(other, "project", "url", name)
    world.sql(name, "CREATE TABLE kept AS SELECT 42 AS answer")
    machines.ogel(other, "branch", "create", "dev", "-p", name)
    world.urls["dev"] = machines.ogel(other, "project", "url", name, "--branch", "dev")
    world.sql("dev", "DROP TABLE kept")
    machines.ogel(other, "branch", "reset", "dev", "-p", name)
    assert world.sql("dev", "TABLE kept") == [(42,)]
    machines.ogel(other, "branch", "delete", "dev", "-p", name, "--yes", "--for-good", "--with-kept")
    world.put_to_sleep(other, name)

    assert world.computes(server) == set(), "the server that is cut off has ended its computes, and starts none"
    through_proxy = machines.shell(server, "curl -s -o /dev/null -w '%{http_code}' 127.0.0.1:5432/readyz")
    assert through_proxy == "502", "its proxy finds no control plane that is active"
    world.mend(f"{server} is cut off")


@pytest.mark.heavy
@pytest.mark.timeout(600)
@pytest.mark.parametrize("lost", ["the other servers", "the object store"])
def test_the_active_control_plane_loses_one_of_its_networks(world: World, lost: str):
    machines, active = world.machines, world.active()
    (standby,) = set(PLANES) - {active}
    world.put_all_on(active)
    cut_at = time.monotonic()
    machines.cut_off(active, from_servers=lost == "the other servers", from_outside=lost == "the object store")
    wait_until(lambda: machines.lead(standby).get("role") == "active", "the standby has taken over")
    assert machines.lead(active).get("role") != "active"
    world.report(f"{active} has lost {lost}", cut_at)
    world.mend(f"{active} has lost {lost}")


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_nobody_takes_over_when_only_the_link_between_the_control_planes_is_cut(world: World):
    machines, active = world.machines, world.active()
    term, cut_at = machines.lead(active)["term"], time.monotonic()
    machines.network.cut(*PLANES)
    # Twice what a takeover takes.
    while time.monotonic() < cut_at + 20:
        world.until_commits(time.monotonic())
    assert [machines.lead(server)["term"] for server in PLANES] == [term, term]
    world.report("the link between the control planes is cut", cut_at)
    world.mend("the link is cut")


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_clients_do_not_notice_rolling_restarts(world: World):
    machines, url = world.machines, world.url("shop")
    world.sql("shop", steady_load.TABLES)
    usual_s = steady_load.usual_pause_s(url)
    for service, limit_s in {"safekeeper": 1, "pageserver": 1, "control-plane": 1, "host": 2}.items():

        def roll(unit: str = f"ogel-{service}") -> None:
            for server in (server for server in SERVERS if unit in machines.pids(server)):
                machines.shell(server, f". /etc/ogelbase/cluster.sh; systemctl restart {unit}; rejoin")

        print(service, end=":")
        outcome = steady_load.during(url, roll)
        assert not outcome.errors and outcome.pause_s - usual_s <= limit_s, service


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_the_servers_are_updated_one_after_the_other(world: World):
    machines, active = world.machines, world.active()
    for server in ["server-2", *(set(PLANES) - {active}), active]:
        began = time.monotonic()
        machines.follow("servers-stop", server)
        assert machines.pids(server) == {}
        world.until_commits(time.monotonic())
        machines.follow("servers-resume", server)
        world.report(f"{server} is updated", began)
    world.until_well()
    world.check_commits()


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_a_server_is_replaced(world: World):
    machines = world.machines
    world.put_all_on("server-1")
    machines.exchange("server-1", settings_from="server-2")
    world.until_commits(time.monotonic())
    machines.follow("servers-start", "server-1")
    machines.follow("servers-replace", "server-1")
    world.until_well()
    cut_at = time.monotonic()
    machines.cut_off("server-2")
    world.report("server-1 is new, and server-2 is cut off", cut_at)
    world.mend("server-2 is cut off")
