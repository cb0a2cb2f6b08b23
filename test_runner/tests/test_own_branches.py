"""The host runs the cluster's own branches: it comes back with them, and nobody else gets at them."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
import urllib.error
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from harness import metrics
from harness.api import Api
from harness.cluster import RELEASE, Cluster, freeze, wait_until
from harness.marks import first_in_ci
from harness.second_compute import SecondCompute


def command_line(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")


def host_of(cluster: Cluster) -> int:
    """The process that has started the compute of `main`."""
    supervisor = cluster.node("compute-main")["process"]["pid"]
    host = int(Path(f"/proc/{supervisor}/stat").read_text().rpartition(")")[2].split()[1])
    assert "host" in command_line(host)
    return host


def serves(url: str) -> bool:
    try:
        psycopg.connect(url, connect_timeout=30).close()
    except psycopg.OperationalError:
        return False
    return True


def test_a_killed_host_has_its_branches_back(cluster: Cluster):
    """At once and at their ports, as they were: nobody has to say so."""
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    urls = {name: cluster.ogel("branch", "create", name)["connection_string"] for name in ("awake", "asleep", "off")}
    urls["main"] = cluster.url()
    cluster.ogel("compute", "start", "awake")
    cluster.ogel("compute", "stop", "off")
    killed = host_of(cluster)
    os.kill(killed, signal.SIGKILL)
    began = time.monotonic()
    wait_until(lambda: serves(urls["main"]), "main is back", timeout_s=30)
    print(f"main was away for {time.monotonic() - began:.2f} s")
    assert host_of(cluster) != killed
    assert cluster.sql("SELECT a FROM t") == [(1,)]
    wait_until(lambda: cluster.node("compute-awake")["process"]["phase"] == "running", "it runs again")
    assert cluster.node("compute-asleep")["process"]["phase"] == "stopped"
    with pytest.raises(psycopg.OperationalError, match="connections to off are refused: its compute is stopped"):
        psycopg.connect(urls["off"])
    assert "because somebody has stopped it" in cluster.run("why", "off").stdout
    assert serves(urls["asleep"])
    assert cluster.run("status").returncode == 0


def test_a_host_without_its_folder_is_told_everything_again(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    dev = cluster.ogel("branch", "create", "dev")["connection_string"]
    cluster.chaos("wipe", "host")
    assert cluster.sql("SELECT a FROM t") == [(1,)]
    assert serves(dev)


@pytest.mark.slow
def test_up_needs_neither_the_folder_of_the_host_nor_the_control_planes(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    cluster.ogel("branch", "create", "dev")
    cluster.ogel("compute", "start", "dev")
    shop = cluster.ogel("project", "create", "shop")["connection_string"]
    cluster.ogel("down")
    for name in ("host", "control-plane"):
        shutil.rmtree(cluster.dir / name)
    cluster.up()
    assert cluster.node("compute-dev")["process"]["phase"] == "running", "it ran before"
    assert [cluster.sql("SELECT a FROM t", branch=name) for name in ("main", "dev")] == [[(1,)], [(1,)]]
    wait_until(lambda: serves(shop), "the project is back")


def test_a_branch_has_one_compute_whoever_asks(cluster: Cluster):
    """Two would fence each other for ever."""
    api, made = Api(cluster), cluster.ogel("project", "create", "shop")
    port, config = cluster.config()["platform"]["host_port"], cluster.config()
    before = cluster.node("compute-main")["process"]
    (timeline,) = api.catalog(f"SELECT timeline FROM branch WHERE id = '{made['branch']['id']}'")
    (tenant,) = api.catalog("SELECT tenant FROM project WHERE name = 'shop'")
    own = {"tenant": config["tenant"], "timeline": config["branches"][0]["timeline"]}
    for wanted, why in [(own, "compute-main already serves"), ({"tenant": tenant, "timeline": timeline}, "ep-")]:
        with pytest.raises(urllib.error.HTTPError) as refused:
            api.node(port, "/v1/computes/another", wanted)
        assert why in refused.value.read().decode()
    listed = [one["timeline"] for one in api.node(port, "/v1/computes")["computes"]]
    assert listed == [timeline], "whoever ends what it does not know finds no branch of the machine's own"
    metrics.wait_for_round(cluster, "roll_call", "unwanted")
    after = cluster.node("compute-main")["process"]
    assert (after["pid"], after["phase"]) == (before["pid"], "running")
    assert serves(made["connection_string"])


@pytest.mark.slow
def test_main_has_all_of_the_machine(make_cluster):
    """A project's compute gets a part of it."""
    cluster = make_cluster().up()
    cluster.ogel("project", "create", "shop")
    computes = Api(cluster).node(cluster.config()["platform"]["host_port"], "/v1/computes")["computes"]
    (project,) = list((cluster.dir / "host" / "computes" / computes[0]["id"]).glob("lives/*/pgdata/postmaster.pid"))
    project = int(Path(f"/proc/{project.read_text().splitlines()[0]}/stat").read_text().rpartition(")")[2].split()[1])
    main = cluster.node("compute-main")["process"]["pid"]
    bounds = ("--memory-limit-mb", "--tier-cache", "--run-user")
    assert all(bound in command_line(project) for bound in bounds)
    assert not any(bound in command_line(main) for bound in bounds)
    groups = [Path(f"/proc/{pid}/cgroup").read_text() for pid in (main, host_of(cluster))]
    assert groups[0] == groups[1]


@pytest.mark.slow
def test_a_vacuum_that_has_begun_comes_to_its_end(make_cluster):
    """As with projects: one that takes longer than each visit would begin anew for ever."""
    costs = {"autovacuum_naptime": "1s", "vacuum_cost_page_dirty": "1", "vacuum_cost_page_miss": "1"}
    cluster = make_cluster(**costs).up("--sleep-after", "3")
    url = cluster.ogel("branch", "create", "dev")["connection_string"]
    with psycopg.connect(url, autocommit=True) as client:
        client.execute("""CREATE TABLE large (id int, t text) WITH
            (autovacuum_vacuum_cost_delay = 50, autovacuum_vacuum_cost_limit = 10, autovacuum_enabled = off)""")
        client.execute("INSERT INTO large SELECT g, repeat('x', 500) FROM generate_series(1, 20000) g")
        client.execute("DELETE FROM large WHERE id % 3 = 0")
        client.execute("ALTER TABLE large SET (autovacuum_enabled = on)")
        begun = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'large'::regclass"
        wait_until(lambda: client.execute(begun).fetchone() == (1,), "a vacuum begins", timeout_s=30)
    wait_until(lambda: cluster.node("compute-dev")["process"]["phase"] == "stopped", "it sleeps afterwards")
    with psycopg.connect(url, autocommit=True) as client:
        # An interrupted vacuum is not counted. A second one can follow a complete one.
        completed = "SELECT autovacuum_count > 0 FROM pg_stat_user_tables WHERE relname = 'large'"
        assert client.execute(completed).fetchone() == (True,)


@pytest.mark.parametrize("delays_ms", first_in_ci((0, 6), (2, 4, 8, 10)))
def test_a_host_that_dies_during_a_reset_serves_no_old_state(cluster: Cluster, delays_ms: tuple[int, ...]):
    """What somebody writes to it would be gone with the next command."""

    def noted() -> str:
        return next(branch["timeline"] for branch in cluster.config()["branches"] if branch["name"] == "dev")

    url = cluster.ogel("branch", "create", "dev")["connection_string"]
    (Path(cluster.dir) / "compute-dev.9.deleted").mkdir()
    for delay_ms in delays_ms:
        assert serves(url)
        before, host, end = noted(), host_of(cluster), time.monotonic() + 30
        reset = subprocess.Popen([RELEASE / "ogel", "--dir", cluster.dir, "branch", "reset", "dev"])
        while noted() == before:
            assert time.monotonic() < end, "the reset is noted"
        time.sleep(delay_ms / 1000)
        os.kill(host, signal.SIGKILL)
        wait_until(lambda: serves(url), "it is served again")
        with psycopg.connect(url) as client:
            assert client.execute("SHOW ogel.timeline").fetchone() == (noted(),)
        assert reset.wait(60) == 0
    wait_until(lambda: not list(Path(cluster.dir).glob("*.deleted")), "what was deleted halfway is gone")


@pytest.mark.slow
def test_a_host_that_dies_takes_no_branch_back(cluster: Cluster):
    """Somebody has started another compute of it, which would end."""
    cluster.ogel("branch", "create", "dev")
    host, another = host_of(cluster), SecondCompute(cluster)
    try:
        with another.connect_when_ready() as client:
            wait_until(lambda: cluster.node("compute-main")["process"]["phase"] == "fenced", "the older one is fenced")
            os.kill(host, signal.SIGKILL)
            wait_until(lambda: serves(cluster.url("dev")), "there is another host")
            with pytest.raises(psycopg.OperationalError, match="it was fenced by another compute"):
                psycopg.connect(cluster.url())
            client.execute("CREATE TABLE kept AS SELECT 1")
    finally:
        another.stop()
    cluster.ogel("compute", "start", "main")
    assert cluster.sql("SELECT * FROM kept") == [(1,)]


@pytest.mark.slow
def test_a_host_that_is_ended_leaves_its_list_to_the_next(make_cluster):
    """Also while its branches fall asleep."""
    cluster = make_cluster().up("--sleep-after", "1")
    urls = [cluster.ogel("branch", "create", f"dev{number}")["connection_string"] for number in range(3)]

    def sleeps() -> int:
        return cluster.log("host").count("suspending branch")

    def end_it_meanwhile() -> None:
        host, before = host_of(cluster), sleeps()
        wait_until(lambda: sleeps() > before, "one falls asleep")
        os.kill(host, signal.SIGTERM)
        wait_until(lambda: not Path(f"/proc/{host}").exists(), "the host has ended")

    for _ in range(3):
        assert all(serves(url) for url in urls)
        end_it_meanwhile()
        wait_until(lambda: serves(cluster.url()), "main is back", timeout_s=30)


@pytest.mark.slow
def test_a_port_that_an_old_server_holds_is_taken_later(cluster: Cluster):
    """A supervisor and its host are killed, and a process of Postgres does not hear of it at once."""
    cluster.ogel("branch", "create", "dev")
    writer = cluster.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'background writer'")[0][0]
    supervisor, host = cluster.node("compute-main")["process"]["pid"], host_of(cluster)
    freeze(writer)
    try:
        for pid in (host, supervisor):
            os.kill(pid, signal.SIGKILL)
        wait_until(
            lambda: "could not accept connections for branch main" in cluster.log("host"),
            "the next host finds the port taken",
        )
    finally:
        with suppress(ProcessLookupError):
            os.kill(writer, signal.SIGCONT)
    wait_until(lambda: serves(cluster.url()), "main is back", timeout_s=30)
    assert serves(cluster.url("dev"))


@pytest.mark.slow
def test_a_start_beside_a_rename_leaves_nobody_behind(cluster: Cluster):
    """It waits while the branch stops, and has no port to hold when that is over."""
    url = cluster.ogel("branch", "create", "r0")["connection_string"]

    def ogel(*args: str) -> subprocess.Popen:
        return subprocess.Popen(
            [RELEASE / "ogel", "--dir", cluster.dir, *args], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    for number in range(3):
        assert serves(url)
        works = [ogel("compute", "stop", f"r{number}")]
        time.sleep(0.06)
        works.append(ogel("compute", "start", f"r{number}"))
        time.sleep(0.05)
        works.append(ogel("branch", "rename", f"r{number}", f"r{number + 1}"))
        assert [work.wait(60) for work in works][2] == 0
        for _ in range(3):
            cluster.ogel("compute", "start", f"r{number + 1}")
            assert serves(url)
    cluster.ogel("branch", "delete", "r3")
    with pytest.raises(psycopg.OperationalError, match="refused"):
        psycopg.connect(url, connect_timeout=10)


@pytest.mark.slow
def test_a_host_that_hangs_keeps_nobody_from_going_down(cluster: Cluster):
    freeze(host_of(cluster))
    began = time.monotonic()
    cluster.ogel("down")
    assert time.monotonic() - began < 30
    cluster.up()
    assert serves(cluster.url())
