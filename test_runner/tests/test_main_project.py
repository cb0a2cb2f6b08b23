"""The database of `ogel up` is the project `main`: all see one list of branches, which the catalog owns."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from typing import Any

import psycopg
import pytest

from harness.api import Api, Refused
from harness.chaos import seed_from_environment
from harness.cluster import RELEASE, Cluster, OgelError, wait_until
from test_console_api import Browser, Session


class Main:
    """The project, as a program finds it."""

    def __init__(self, cluster: Cluster):
        self.cluster, self.api = cluster, Api(cluster)
        projects = self.api.ask("GET", "/projects")["projects"]
        (self.id,) = [one["id"] for one in projects if one["creation_source"] == "ogel up"]

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        return self.api.ask(method, f"/projects/{self.id}{path}", body)

    def refusal(self, method: str, path: str, body: Any = None) -> str:
        return self.api.refusal(method, f"/projects/{self.id}{path}", body)

    def endpoint(self, branch: str) -> dict[str, Any]:
        (endpoint,) = self.ask("GET", f"/branches/{branch}/endpoints")["endpoints"]
        return endpoint

    def in_catalog(self) -> dict[str, str]:
        states = self.api.ask("GET", f"/ogel/v1/projects/{self.id}/states")["branches"]
        return {one["name"]: one["timeline"] for one in states}


def in_file(cluster: Cluster) -> dict[str, str]:
    return {one["name"]: one["timeline"] for one in cluster.config()["branches"]}


def ask(url: str, query: str) -> list[tuple]:
    with psycopg.connect(url, autocommit=True) as client:
        return client.execute(query).fetchall()


@pytest.mark.slow
def test_the_console_opens_with_main_and_its_tables(cluster: Cluster):
    cluster.sql("CREATE TABLE notes AS SELECT 1 AS a")
    then = datetime.now(UTC).isoformat()
    cluster.sql("INSERT INTO notes VALUES (2)")
    browser = Browser(cluster.config()["console_port"])
    (project,) = browser.ask("GET", "/ogel/v1/overview")[1]["projects"]
    assert (project["name"], project["state"]) == ("main", "awake")
    assert Session(browser, project["id"]).rows("SELECT count(*) FROM notes") == [["2"]]
    assert Session(browser, project["id"], at=then).rows("SELECT count(*) FROM notes") == [["1"]]
    # What a sleeping branch has is not known before it has woken.
    cluster.ogel("branch", "create", "dev")
    cluster.sql("CREATE DATABASE later", branch="dev")
    main = Main(cluster)
    main.ask("POST", f"/endpoints/{main.endpoint('dev')['id']}/suspend")
    assert cluster.node("compute-dev")["process"]["phase"] == "stopped"
    later = Session(browser, project["id"], branch="dev", database="later")
    assert later.rows("SELECT current_database()") == [["later"]]
    assert "CREATE TABLE public.notes" in main.ask("GET", "/branches/main/schema?db_name=postgres")["sql"]
    assert cluster.run("project", "drill", "main").returncode == 0


def test_what_the_api_does_is_what_ogel_sees(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    main, settings = Main(cluster), {"pg_settings": {"work_mem": "7MB"}}
    wanted = {"branch": {"name": "pr"}, "endpoints": [{"type": "read_write", "settings": settings}]}
    made = main.ask("POST", "/branches", wanted)
    url, branch = made["connection_uris"][0]["connection_uri"], made["branch"]["id"]
    assert url == cluster.url("pr") and ask(url, "SHOW work_mem") == [("7MB",)]
    assert ask(url, "UPDATE t SET a = 2 RETURNING a") == [(2,)]
    snapshot = main.ask("POST", f"/branches/{branch}/snapshot")["snapshot"]["id"]
    main.ask("PATCH", f"/branches/{branch}", {"branch": {"name": "pull", "protected": True}})
    assert cluster.url("pull") == url
    for verb in ("reset", "delete"):
        with pytest.raises(OgelError, match="protected"):
            cluster.ogel("branch", verb, "pull")
    main.ask("PATCH", f"/branches/{branch}", {"branch": {"protected": False}})
    main.ask("POST", f"/branches/{branch}/restore", {"source_branch_id": "main"})
    assert ask(url, "SELECT a FROM t") == [(1,)]
    main.ask("POST", f"/snapshots/{snapshot}/restore", {"name": "again"})
    assert cluster.sql("SELECT a FROM t", branch="again") == [(2,)]
    assert main.in_catalog() == in_file(cluster) and list(in_file(cluster)) == ["main", "pull", "again"]
    end = (datetime.now(UTC) + timedelta(seconds=1)).isoformat()
    main.ask("PATCH", f"/branches/{branch}", {"branch": {"expires_at": end}})
    wait_until(lambda: "pull" not in in_file(cluster), "it goes at its time")
    endpoint = f"/endpoints/{main.endpoint('main')['id']}"
    main.ask("PATCH", endpoint, {"endpoint": {"settings": {"pg_settings": {"work_mem": "9MB"}}}})
    main.ask("POST", f"{endpoint}/restart")
    assert cluster.sql("SHOW work_mem") == [("9MB",)]


@pytest.mark.slow
def test_what_the_host_does_by_itself_is_known_and_left_alone(make_cluster):
    cluster = make_cluster().up("--sleep-after", "1")
    url = cluster.ogel("branch", "create", "dev")["connection_string"]
    main = Main(cluster)
    assert [main.endpoint(name)["current_state"] for name in ("main", "dev")] == ["active", "idle"]
    with psycopg.connect(url) as client:
        wait_until(lambda: main.endpoint("dev")["current_state"] == "active", "who has woken it is seen")
        assert client.execute("SELECT 1").fetchone() == (1,)
    wait_until(lambda: main.endpoint("dev")["current_state"] == "idle", "its sleep is seen")
    assert "it was idle" in cluster.run("project", "why", "main").stdout
    cluster.ogel("compute", "stop", "main")
    assert "ogel compute start main" in main.refusal("POST", "/branches/main/roles", {"role": {"name": "reader"}})
    assert cluster.node("compute-main")["process"]["phase"] == "stopped"
    assert main.api.node(cluster.config()["platform"]["host_port"], "/v1/computes")["computes"] == []


@pytest.mark.slow
def test_what_cannot_be_done_to_main_is_refused_with_what_can(cluster: Cluster):
    cluster.ogel("branch", "create", "dev")
    main, before = Main(cluster), in_file(cluster)
    endpoint = f"/endpoints/{main.endpoint('dev')['id']}"
    for method, path, body, advice in [
        ("DELETE", "", None, "ogel destroy"),
        ("DELETE", "/branches/main", None, "ogel destroy"),
        ("PATCH", "", {"project": {"name": "other"}}, "cannot be renamed"),
        ("PATCH", "/branches/main", {"branch": {"name": "other"}}, "cannot be renamed"),
        ("PATCH", "/branches/dev", {"branch": {"name": "main"}}, "already"),
        ("POST", "/branches/dev/set_as_default", None, "ogel branch reset main --from"),
        ("DELETE", endpoint, None, "suspend the compute"),
        ("POST", f"/endpoints/{main.endpoint('main')['id']}/suspend", None, "ogel compute stop main"),
        ("PATCH", endpoint, {"endpoint": {"suspend_timeout_seconds": 5}}, "--sleep-after"),
    ]:
        assert advice in main.refusal(method, path, body), (method, path)
    assert "--pg-setting" in cluster.run("tier", "set", "main", "warm").stderr
    assert "cannot be enforced" in cluster.run("project", "limits", "main", "--stops", "yes").stderr
    assert main.in_catalog() == in_file(cluster) == before


@pytest.mark.slow
def test_status_names_the_projects_that_are_awake(cluster: Cluster):
    assert "project" not in cluster.run("status").stdout
    made = {name: cluster.ogel("project", "create", name) for name in ("shop", "blog")}
    blog, api = f"/projects/{made['blog']['project']['id']}/endpoints", Api(cluster)
    api.ask("POST", f"{blog}/{api.ask('GET', blog)['endpoints'][0]['id']}/suspend")
    assert ask(made["shop"]["connection_string"], "SELECT 1") == [(1,)]
    shown = cluster.run("status").stdout
    assert ["shop", "running"] in [line.split()[:2] for line in shown.splitlines()], shown
    assert "blog" not in shown, shown


def test_a_password_at_the_port_is_not_got_round_by_the_console(make_cluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_AUTH", "scram-sha-256")
    monkeypatch.setenv("OGEL_PASSWORD", "secret")
    cluster = make_cluster()
    assert "`ogel restart --auth" in cluster.run("up", "--port", "0").stderr
    browser = Browser(cluster.config()["console_port"])
    assert browser.ask("GET", "/ogel/v1/overview")[0] == 401
    assert browser.ask("POST", "/ogel/v1/session", {"key": cluster.ogel("key", "create", "console")["key"]})[0] == 200
    assert browser.ask("GET", "/ogel/v1/overview")[0] == 200
    # As it is advised: in a shell that has neither.
    monkeypatch.delenv("OGEL_AUTH")
    monkeypatch.delenv("OGEL_PASSWORD")
    restarted = cluster.run("restart", "--auth")
    assert restarted.returncode == 0 and "OGEL_AUTH" not in restarted.stderr, restarted.stderr
    with cluster.connect(password="secret") as connection:
        assert connection.execute("SELECT current_user").fetchone() == ("postgres",)
    with pytest.raises(psycopg.OperationalError, match="password"):
        cluster.connect()
    monkeypatch.setenv("OGEL_AUTH", "md5")
    assert "Specify trust or scram-sha-256" in cluster.run("restart").stderr
    monkeypatch.setenv("OGEL_AUTH", "trust")
    cluster.ogel("restart")
    assert cluster.sql("SELECT 1") == [(1,)]


@pytest.mark.slow
def test_many_clients_share_connections_behind_a_password(make_cluster):
    cluster = make_cluster(max_connections="70").up()
    advice = cluster.run("url", "--pooled").stderr.rsplit("`", 2)[1].split()
    password = cluster.ogel(*advice[advice.index("role") :])["password"]
    url = cluster.ogel("url", "--pooled")["connection_string"]
    clients = [psycopg.connect(url, autocommit=True) for _ in range(90)]
    assert {client.execute("SELECT current_user").fetchone() for client in clients} == {("postgres",)}
    # As with every project, who has been there before needs no control plane.
    cluster.chaos("kill", "control-plane")
    assert ask(url + "?options=-cwork_mem%3D3MB", "SHOW work_mem") == [("3MB",)]
    cluster.chaos("resume", "control-plane")
    for client in clients:
        client.close()
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(url, password="wrong")
    with pytest.raises(psycopg.OperationalError, match="does not identify a single project"):
        psycopg.connect(url, user="postgres", password=password)
    # The proxy does not know that: PostgreSQL is asked, too, though it trusts all others of this machine.
    cluster.sql("CREATE ROLE past LOGIN PASSWORD 'secret' VALID UNTIL '2000-01-01'")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(url.replace("//postgres.", "//past."), password="secret")


def test_a_reset_brings_back_no_password_that_was_replaced(cluster: Cluster):
    """Awake or asleep. The proxy's port may face other machines."""
    cluster.ogel("branch", "create", "dev")
    for branch in ("main", "dev"):
        cluster.ogel("role", "password", "postgres", "--new", "--branch", branch)
        old, then = cluster.ogel("url", branch, "--pooled")["connection_string"], datetime.now(UTC).isoformat()
        cluster.ogel("role", "password", "postgres", "--new", "--branch", branch)
        if branch == "dev":
            main = Main(cluster)
            main.ask("POST", f"/endpoints/{main.endpoint('dev')['id']}/suspend")
        cluster.ogel("branch", "reset", branch, "--to", then)
        assert cluster.sql("SELECT 1", branch=branch) == [(1,)]
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(old)
        assert ask(cluster.ogel("url", branch, "--pooled")["connection_string"], "SELECT 1") == [(1,)]


def test_a_password_that_sql_has_set_at_a_port_counts_at_the_proxy(cluster: Cluster):
    """Nobody tells the control plane of it, nor that the branch falls asleep."""
    cluster.ogel("down")
    cluster.up("--sleep-after", "1")
    cluster.ogel("role", "password", "postgres", "--new")
    cluster.ogel("branch", "create", "dev")
    inherited, main = cluster.ogel("url", "dev", "--pooled")["connection_string"], Main(cluster)
    cluster.sql("ALTER ROLE postgres PASSWORD 'by-sql'", branch="dev")
    wait_until(lambda: cluster.node("compute-dev")["process"]["phase"] == "stopped", "it sleeps")
    wait_until(lambda: main.endpoint("dev")["current_state"] == "idle", "that is known")
    psycopg.connect(inherited, password="by-sql").close()
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(inherited)


@pytest.mark.parametrize("way", ["reset", "create"])
@pytest.mark.slow
def test_a_password_that_sql_has_set_is_not_replaced_by_a_known_one(cluster: Cluster, way: str):
    """Neither one of before a sleep, nor that of the first client afterwards."""
    cluster.ogel("down")
    cluster.up("--sleep-after", "3")
    cluster.ogel("branch", "create", "dev")
    main, name = Main(cluster), "dev" if way == "reset" else "past"

    def set_by_sql(branch: str, password: str) -> None:
        cluster.sql(f"ALTER ROLE postgres PASSWORD '{password}'", branch=branch)
        wait_until(lambda: cluster.node(f"compute-{branch}")["process"]["phase"] == "stopped", "it sleeps")
        wait_until(lambda: main.endpoint(branch)["current_state"] == "idle", "that is known")

    def go_back() -> str:
        """Returns the address at the proxy, without a password."""
        now = datetime.now(UTC).isoformat()
        options = ["--to", now] if way == "reset" else ["--from", "dev", "--at", now, "--parent-passwords"]
        cluster.ogel("branch", way, name, *options)
        return f"postgresql://postgres.{main.endpoint(name)['id']}@127.0.0.1:{cluster.config()['platform']['proxy_sql_port']}"

    cluster.ogel("role", "password", "postgres", "--new", "--branch", "dev")
    set_by_sql("dev", "before")
    psycopg.connect(go_back(), dbname="postgres", password="before").close()

    if way == "create":
        cluster.ogel("branch", "delete", name)
    cluster.ogel("role", "password", "postgres", "--new", "--branch", "dev")
    main.ask("POST", f"/endpoints/{main.endpoint('dev')['id']}/suspend")
    address = go_back()
    set_by_sql(name, "afterwards")
    psycopg.connect(address, dbname="postgres", password="afterwards").close()


@pytest.mark.slow
def test_a_branch_that_does_not_wake_for_its_passwords_is_reset_all_the_same(make_cluster):
    cluster = make_cluster().up()
    cluster.ogel("branch", "create", "dev")
    cluster.ogel("role", "password", "postgres", "--new", "--branch", "dev")
    main = Main(cluster)
    endpoint = f"/endpoints/{main.endpoint('dev')['id']}"
    main.ask("POST", f"{endpoint}/suspend")
    # It has no certificate, which only a start finds out.
    main.ask("PATCH", endpoint, {"endpoint": {"settings": {"pg_settings": {"ssl": "on"}}}})
    cluster.ogel("branch", "reset", "dev")
    assert "dev-before-1" in main.in_catalog()


@pytest.mark.slow
def test_a_reset_goes_to_the_parent_that_the_list_shows(cluster: Cluster):
    for command in ("create a", "create b --from a", "reset a", "delete a", "create dev", "reset dev"):
        cluster.ogel("branch", *command.split())
    with pytest.raises(OgelError, match="to its parent: it has no parent"):
        cluster.ogel("branch", "reset", "b", "--keep", "no")
    cluster.ogel("branch", "reset", "dev-before-1", "--from", "b")
    listed = {one["name"]: one["resets_to"] for one in cluster.ogel("branch", "list")["branches"]}
    assert (listed["b"], listed["dev"], cluster.ogel("branch", "reset", "dev")["from"]) == (None, "main", "main")


@pytest.mark.slow
def test_a_deleted_branch_goes_with_its_last_snapshot(cluster: Cluster):
    cluster.ogel("branch", "create", "dev")
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a", branch="dev")
    main = Main(cluster)
    snapshot = main.ask("POST", "/branches/dev/snapshot")["snapshot"]["id"]
    cluster.ogel("branch", "delete", "dev", "--for-good", "--yes")
    assert len(main.api.catalog("SELECT timeline FROM unfinished")) == 1
    main.ask("DELETE", f"/snapshots/{snapshot}?hard_delete=true")
    wait_until(lambda: not main.api.catalog("SELECT timeline FROM unfinished"), "nobody reads it any more", 30)
    main.api.wait_until_whole()


def test_other_defaults_leave_the_settings_of_up_alone(make_cluster):
    cluster = make_cluster().up("--pg-setting", "work_mem=5MB")
    Main(cluster).ask("PATCH", "", {"project": {"default_endpoint_settings": {"autoscaling_limit_max_cu": 1}}})
    assert cluster.config()["settings"] == {"work_mem": "5MB"}


@pytest.mark.slow
def test_a_project_that_somebody_has_called_main_stays_theirs(cluster: Cluster):
    theirs = cluster.ogel("project", "create", "main")["connection_string"]
    cluster.ogel("branch", "create", "dev")
    assert list(in_file(cluster)) == ["main", "dev"]
    assert cluster.ogel("project", "url", "main")["connection_string"] == theirs
    assert cluster.ogel("url", "-p", "main")["connection_string"] == cluster.url()
    assert [line.endswith("by ogel up") for line in cluster.run("project", "list").stdout.splitlines()[1:]] == [
        False,
        True,
    ]
    cluster.ogel("project", "delete", "main", "--yes")
    assert "ogel destroy" in cluster.run("project", "delete", "main", "--yes").stderr


@pytest.mark.slow
def test_main_is_listed_behind_the_projects_that_programs_have_made(cluster: Cluster):
    """Those take the first one for theirs."""
    api = Api(cluster)
    for name in ("first", "second"):
        api.create(name)
    for limit in (1, 2, 3):
        names: list[str] = []
        cursor = ""
        while (page := api.ask("GET", f"/projects?limit={limit}&cursor={cursor}"))["projects"]:
            names, cursor = names + [one["name"] for one in page["projects"]], page["pagination"]["cursor"]
        assert names == ["first", "second", "main"], limit


def test_main_needs_no_catalog_and_comes_back_into_a_new_one(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    then = datetime.now(UTC).isoformat()
    cluster.ogel("branch", "create", "dev")
    cluster.sql("INSERT INTO t VALUES (2)")
    later = datetime.now(UTC).isoformat()
    cluster.ogel("branch", "reset", "main", "--to", then)
    cluster.chaos("kill", "control-plane")
    assert [one["name"] for one in cluster.ogel("branch", "list")["branches"]] == ["main", "dev", "main-before-1"]
    assert cluster.node("control-plane")["process"]["phase"] == "stopped"
    assert cluster.run("psql", "--at", later, "--", "-Atc", "SELECT count(*) FROM t").stdout == "2\n"
    cluster.ogel("down")
    (copy,) = cluster.dir.glob("remote/control")
    for folder in (copy, cluster.dir / "control-plane"):
        shutil.rmtree(folder)
    cluster.up()
    assert Main(cluster).in_catalog() == in_file(cluster)
    assert cluster.ogel("branch", "reset", "dev")["from"] == "main"
    assert cluster.ogel("branch", "reset", "main", "--to", later)["from"] == "main-before-1"
    assert cluster.sql("SELECT count(*) FROM t") == [(2,)]


def test_a_timeline_that_is_served_is_not_removed_as_unfinished(cluster: Cluster):
    """H37: the control plane dies after it has published the new timeline, and before the reset returns."""
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    url, main = cluster.ogel("branch", "create", "dev")["connection_string"], Main(cluster)
    branch, seed = main.ask("GET", "/branches/dev")["branch"]["id"], seed_from_environment()
    chance = random.Random(seed)

    def reset() -> None:
        kept = {"preserve_under_name": f"kept-{chance.randrange(10**6)}"} if chance.random() < 0.5 else {}
        with suppress(Refused, OSError, HTTPException):
            main.ask("POST", "/branches/dev/restore", {"source_branch_id": "main", **kept})

    def kill_during_a_reset() -> None:
        before, plane = in_file(cluster)["dev"], cluster.node("control-plane")["process"]["pid"]
        with ThreadPoolExecutor(1) as threads:
            resetting = threads.submit(reset)
            # The reset returns when the compute runs again.
            wait_until(lambda: in_file(cluster)["dev"] != before, "the file has it")
            os.kill(plane, signal.SIGKILL)
            resetting.result()

    for number in range(3):
        assert ask(url, "SELECT 1") == [(1,)]
        kill_during_a_reset()
        ask(url, f"INSERT INTO t VALUES ({number + 2}) RETURNING a")
        cluster.ogel("project", "list")  # waits for the next control plane
        wait_until(lambda: not main.api.catalog("SELECT timeline FROM unfinished"), "nothing is half made")
        assert main.in_catalog() == in_file(cluster)
        assert main.ask("GET", "/branches/dev")["branch"]["id"] == branch
        cluster.chaos("kill", "compute-dev")
        cluster.ogel("compute", "start", "dev")
        assert ask(url, "SELECT a FROM t ORDER BY a") == [(1,), (number + 2,)]


def test_two_who_make_branches_at_once_get_one_each(cluster: Cluster):
    command = [str(RELEASE / "ogel"), "--dir", str(cluster.dir), "branch", "create"]
    names = ["a", "b", "c", "a"]
    works = [subprocess.Popen([*command, name], stdout=subprocess.DEVNULL) for name in names]
    assert sorted(work.wait(120) for work in works) == [0, 0, 0, 1]
    assert sorted(Main(cluster).in_catalog()) == sorted(in_file(cluster)) == ["a", "b", "c", "main"]
    assert len({one["sql_port"] for one in cluster.config()["branches"]}) == 4
