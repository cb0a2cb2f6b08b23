"""Projects: databases of their own, each with an owner who is no superuser, made and deleted through the control plane."""

from __future__ import annotations

import json
import os
import random
import subprocess
import threading
import urllib.error

import psycopg
import pytest

from harness.api import Api, Refused, read_url
from harness.cluster import Cluster, OgelError, pg_bin, wait_until

SCHEMA = """
    CREATE EXTENSION pgcrypto;
    CREATE SCHEMA shop;
    CREATE TYPE shop.state AS ENUM ('open', 'paid');
    CREATE TABLE shop.orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, state shop.state NOT NULL DEFAULT 'open', note text);
    CREATE FUNCTION shop.touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.note := ''touched''; RETURN NEW; END';
    CREATE TRIGGER touch BEFORE INSERT ON shop.orders FOR EACH ROW EXECUTE FUNCTION shop.touch();
    CREATE VIEW shop.paid AS SELECT id FROM shop.orders WHERE state = 'paid';
"""


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    """One for all tests of this file: a project each is enough."""
    return module_cluster.up("--auth")


def connect(url: str) -> psycopg.Connection:
    return psycopg.connect(url, autocommit=True, connect_timeout=10)


def test_the_owner_of_a_project_can_do_what_an_owner_expects(cluster: Cluster):
    url = cluster.ogel("project", "create", "shop")["connection_string"]
    with connect(url) as owner:
        assert owner.execute("SELECT current_database(), current_user, rolsuper FROM pg_roles WHERE rolname = current_user").fetchone() == (
            "shop",
            "shop",
            False,
        )
        owner.execute("CREATE ROLE reader LOGIN PASSWORD 'read'")
        owner.execute("GRANT pg_read_all_data TO reader")
        owner.execute("CREATE DATABASE second")
        for forbidden in ["COPY (SELECT 1) TO PROGRAM 'true'", "ALTER ROLE shop SUPERUSER"]:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                owner.execute(forbidden)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        connect(url.replace("@", "x@"))
    cluster.ogel("branch", "create", "elsewhere")
    cluster.ogel("compute", "start", "elsewhere")
    cluster.sql(SCHEMA, branch="elsewhere")
    dump = subprocess.run([pg_bin("pg_dump"), "--schema-only", "--no-owner", cluster.url("elsewhere")], capture_output=True, text=True, check=True)
    subprocess.run([pg_bin("psql"), "-qX", "-v", "ON_ERROR_STOP=1", url], input=dump.stdout, text=True, check=True, capture_output=True)
    with connect(url) as owner:
        owner.execute("INSERT INTO shop.orders (state) VALUES ('paid')")
    with psycopg.connect(url, user=f"reader.{read_url(url)[1]}", password="read") as reader:
        assert reader.execute("SELECT count(*) FROM shop.paid").fetchone() == (1,)

    # What SQL has made is there for the API, and the data for who comes back.
    names = {role["name"] for role in cluster.ogel("role", "list", "--project", "shop")["roles"]}
    assert names == {"shop", "reader"}
    with pytest.raises(OgelError, match="is not available"):
        cluster.ogel("role", "password", "reader", "--project", "shop")
    cluster.ogel("down")
    # As a cluster has it that was made before there was a proxy.
    config = cluster.config_file()
    del config["platform"]["proxy_sql_port"], config["platform"]["proxy_http_port"]
    (cluster.dir / "ogel.json").write_text(json.dumps(config))
    cluster.up()
    Api(cluster).wait_until_whole()
    with connect(cluster.ogel("project", "url", "shop")["connection_string"]) as owner:
        assert owner.execute("SELECT note FROM shop.orders").fetchone() == ("touched",)


@pytest.mark.slow
def test_a_branch_has_the_data_of_its_parent_and_keeps_its_address(cluster: Cluster):
    api = Api(cluster)
    made = api.create("branched")
    project = f"/projects/{made['project']['id']}"
    with connect(made["connection_uris"][0]["connection_uri"]) as main:
        main.execute("CREATE TABLE t AS SELECT 1 AS a")
        lsn = main.execute("SELECT pg_current_wal_lsn()").fetchone()[0]
        main.execute("UPDATE t SET a = 2")
    then = {"branch": {"name": "then", "parent_lsn": lsn}, "endpoints": [{"type": "read_write"}]}
    branch = api.ask("POST", f"{project}/branches", then)
    url = branch["connection_uris"][0]["connection_uri"]
    with connect(url) as connection:
        assert connection.execute("SELECT a FROM t").fetchone() == (1,)
        connection.execute("UPDATE t SET a = 3")
    # Back to its parent, at the same address; what it was stays under a name.
    source = {"source_branch_id": made["branch"]["id"], "preserve_under_name": "before"}
    restored = api.ask("POST", f"{project}/branches/then/restore", source)["branch"]
    with connect(url) as connection:
        assert connection.execute("SELECT a FROM t").fetchone() == (2,)
    kept = api.ask("GET", f"{project}/branches/{restored['parent_id']}")["branch"]
    assert kept["name"] == "before"
    wanted = {"endpoint": {"branch_id": kept["id"], "type": "read_only"}}
    api.ask("POST", f"{project}/endpoints", wanted)
    query = f"branch_id={kept['id']}&database_name=branched&role_name=branched"
    endpoint = api.ask("GET", f"{project}/branches/{kept['id']}/endpoints")["endpoints"][0]
    with connect(api.ask("GET", f"{project}/connection_uri?{query}&endpoint_id={endpoint['id']}")["uri"]) as connection:
        assert connection.execute("SELECT a FROM t").fetchone() == (3,)
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
            connection.execute("UPDATE t SET a = 4")
    child = api.ask("POST", f"{project}/branches", {"branch": {"parent_id": kept["id"]}})["branch"]
    with pytest.raises(Refused, match="has child branches: delete"):
        api.ask("DELETE", f"{project}/branches/{kept['id']}")
    api.ask("DELETE", f"{project}/branches/{child['id']}")
    # What was kept can go, although the branch that was taken back reads through it.
    api.ask("DELETE", f"{project}/branches/{kept['id']}")
    with connect(url) as connection:
        assert connection.execute("SELECT a FROM t").fetchone() == (2,)
    snapshot = api.ask("POST", f"{project}/branches/main/snapshot?name=kept&lsn={lsn}")["snapshot"]
    wanted = {"name": "from-snapshot"}
    api.ask("POST", f"{project}/snapshots/{snapshot['id']}/restore", wanted)
    with connect(url) as connection:
        connection.execute("CREATE TABLE only_here ()")
    differs = api.ask("GET", f"{project}/branches/then/compare_schema?db_name=branched&base_branch_id=from-snapshot")["diff"]
    assert "+CREATE TABLE public.only_here" in differs and "-CREATE" not in differs
    api.ask("DELETE", f"{project}?hard_delete=true")
    api.wait_until_whole()


@pytest.mark.parametrize(
    "method, path, body, status, words",
    [
        ("GET", "/projects/no-such-project", None, 404, "not found"),
        ("GET", "/no/such/route", None, 404, "does not exist"),
        ("POST", "/projects", {"project": {"name": "a\nb"}}, 400, "control characters"),
        ("POST", "/projects", {"project": {"pg_version": 16}}, 422, "has 17 and 18"),
        ("POST", "/projects", {"project": "shop"}, 400, "invalid request body"),
        ("POST", "/projects", {"project": {"branch": {"role_name": "pg_x"}}}, 400, "reserved"),
        ("POST", "/projects", {"project": {"default_endpoint_settings": {"pg_settings": {"fsync": "off"}}}}, 400, "fsync"),
    ],
)
def test_what_cannot_be_is_refused_and_leaves_nothing(cluster: Cluster, method: str, path: str, body: object, status: int, words: str):
    api = Api(cluster)
    with pytest.raises(Refused, match=words) as refusal:
        api.ask(method, path, body)
    assert refusal.value.status == status
    api.wait_until_whole()


def test_settings_that_no_compute_starts_with_are_not_saved(cluster: Cluster):
    """Saved, they would keep out whoever connects after the next sleep."""
    api = Api(cluster)
    made = api.create("shop")
    project, endpoint = f"/projects/{made['project']['id']}", f"/projects/{made['project']['id']}/endpoints/{made['endpoints'][0]['id']}"
    for name, value, words in (
        ("work_mem", "much", 'work_mem": "much"'),
        ("wal_level", "minimal", "replica or logical"),
        ("log_min_messages", "loud", "Available values: debug5"),
        ("wrok_mem", "64MB", "unrecognized"),
        ("shared_preload_libraries", "pg_stat_statements, no_such", "lists no_such"),
        ("search_path", "a;b", "semicolon"),
        ("shared_buffers", "900GB", "shared_buffers is too large for this host"),
    ):
        wanted = {"pg_settings": {name: value}}
        for method, path, body in (
            ("PATCH", project, {"project": {"default_endpoint_settings": wanted}}),
            ("PATCH", endpoint, {"endpoint": {"settings": wanted}}),
            ("POST", f"{project}/branches", {"endpoints": [{"type": "read_write", "settings": wanted}]}),
        ):
            with pytest.raises(Refused, match=words) as refusal:
                api.ask(method, path, body)
            assert refusal.value.status == 400
    good = {"pg_settings": {"work_mem": "5MB", "shared_preload_libraries": "$libdir/pg_stat_statements", "app.tenant": "x"}}
    api.ask("PATCH", endpoint, {"endpoint": {"settings": good}})
    api.ask("POST", f"{endpoint}/restart")
    with connect(made["connection_uris"][0]["connection_uri"]) as connection:
        assert connection.execute("SELECT current_setting('work_mem'), current_setting('app.tenant')").fetchone() == ("5MB", "x")


def test_what_a_deleted_role_has_goes_to_the_owner_of_the_database(cluster: Cluster):
    api = Api(cluster)
    made = api.create("shop")
    uri = made["connection_uris"][0]
    owner, roles = uri["connection_parameters"]["role"], f"/projects/{made['project']['id']}/branches/main/roles"
    leaver = api.ask("POST", roles, {"role": {"name": "leaver"}})["role"]
    with connect(uri["connection_uri"]) as connection:
        connection.execute("GRANT CREATE ON SCHEMA public TO leaver; GRANT CONNECT ON DATABASE shop TO leaver")
        with psycopg.connect(uri["connection_uri"], user=f"leaver.{made['endpoints'][0]['id']}", password=leaver["password"]) as other:
            other.execute("CREATE TABLE t AS SELECT 1 AS a")
        api.ask("DELETE", f"{roles}/leaver")
        assert connection.execute("SELECT a, tableowner FROM t, pg_tables WHERE tablename = 't'").fetchone() == (1, owner)
        api.ask("POST", roles, {"role": {"name": "idle"}})
        connection.execute("GRANT CONNECT ON DATABASE shop TO idle")
        api.ask("DELETE", f"{roles}/idle")
        # With this one's views and functions its creator would give away rights of its own.
        connection.execute("CREATE ROLE lesser; GRANT lesser TO CURRENT_USER; GRANT CREATE ON SCHEMA public TO lesser; ALTER TABLE t OWNER TO lesser")
        with pytest.raises(Refused, match="objects in database shop.*REASSIGN OWNED BY"):
            api.ask("DELETE", f"{roles}/lesser")
        connection.execute("REASSIGN OWNED BY lesser TO CURRENT_USER; DROP OWNED BY lesser")
        api.ask("DELETE", f"{roles}/lesser")
        assert connection.execute("SELECT a FROM t").fetchone() == (1,)
        with pytest.raises(Refused, match="owner of database shop"):
            api.ask("DELETE", f"{roles}/{owner}")


def test_the_owner_loads_a_dump_with_tables_of_another_role(cluster: Cluster):
    """As where the owner has made that role by SQL."""
    api = Api(cluster)
    made = api.create("dumped")
    api.ask("POST", f"/projects/{made['project']['id']}/branches/main/roles", {"role": {"name": "web"}})
    with connect(made["connection_uris"][0]["connection_uri"]) as owner:
        for statement in ["GRANT web TO dumped", "CREATE TABLE orders ()", "GRANT CREATE ON SCHEMA public TO web", "ALTER TABLE orders OWNER TO web"]:
            owner.execute(statement)
        assert owner.execute("SELECT tableowner FROM pg_tables WHERE tablename = 'orders'").fetchone() == ("web",)
    api.ask("DELETE", f"/projects/{made['project']['id']}/branches/main/roles/web")


def test_projects_on_one_host_cannot_reach_each_other(cluster: Cluster):
    """Not even by a superuser, which no role of a project is."""
    if os.geteuid() != 0:
        pytest.skip("only root can run computes as other users")
    api = Api(cluster)
    ours, theirs = api.create("ours"), api.create("theirs")
    host = cluster.dir / "host"
    running = api.node(cluster.config()["platform"]["host_port"], "/v1/computes")["computes"]
    addresses = {one["id"]: one["sql_address"] for one in running}

    def address(made: dict) -> str:
        return addresses[made["endpoints"][0]["id"]]

    def socket(made: dict) -> str:
        folder = next((host / "computes" / made["endpoints"][0]["id"] / "lives").glob("*/socket"))
        return f"host={folder} port={address(made).split(':')[1]} dbname=postgres"

    with connect(f"{socket(ours)} user='ogel supervisor'") as supervisor:
        supervisor.execute("CREATE ROLE boss SUPERUSER LOGIN PASSWORD 'boss'")
    with connect(f"postgresql://boss:boss@{address(ours)}/postgres") as boss:
        other = theirs["endpoints"][0]["id"]
        for secret in [f"tokens/{other}", f"tokens/{ours['endpoints'][0]['id']}", "host.key", f"computes/{other}/postgres.log"]:
            assert (host / secret).exists()
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                boss.execute("SELECT pg_read_file(%s)", [str(host / secret)])
        boss.execute("CREATE TABLE said (line text)")
        config = cluster.config()
        for url in [
            f"http://127.0.0.1:{config['platform']['host_port']}/v1/computes",
            f"http://127.0.0.1:{config['pageserver']['http_port']}/v1/tenant",
            f"http://127.0.0.1:{config['platform']['control_plane_port']}/api/v2/projects",
        ]:
            ask = f"python3 -c \"import urllib.request as u; u.urlopen('{url}')\" 2>&1 | tail -n 1"
            boss.execute(f"COPY said FROM PROGRAM {psycopg.sql.quote(ask)}")
        assert boss.execute("SELECT count(*), count(*) FILTER (WHERE line LIKE '%401%') FROM said").fetchone() == (3, 3)
        with pytest.raises(psycopg.errors.ExternalRoutineException):
            boss.execute(f"COPY said FROM PROGRAM {psycopg.sql.quote(pg_bin('psql') + ' -w ' + repr(socket(theirs)))}")
    with pytest.raises(psycopg.OperationalError, match="password"):
        connect(f"postgresql://theirs@{address(theirs)}/theirs")


def test_a_lost_control_plane_comes_back_with_everything(cluster: Cluster):
    api = Api(cluster)
    url = api.create("kept")["connection_uris"][0]["connection_uri"]
    before = sorted(api.catalog("SELECT name FROM project"))
    cluster.chaos("wipe", "control-plane")
    api = Api(cluster)
    assert sorted(api.catalog("SELECT name FROM project")) == before
    assert cluster.ogel("project", "url", "kept")["connection_string"] == url
    api.wait_until_whole()
    with connect(url) as owner:
        assert owner.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.slow
def test_a_killed_host_has_its_computes_back_at_their_addresses(cluster: Cluster):
    api = Api(cluster)
    url = api.create("hosted")["connection_uris"][0]["connection_uri"]
    with connect(url) as owner:
        owner.execute("CREATE TABLE t AS SELECT 1 AS a")
    cluster.chaos("kill", "host")
    with pytest.raises(psycopg.OperationalError):
        connect(url)
    cluster.chaos("resume", "host")

    def answers() -> bool:
        try:
            with connect(url) as owner:
                return owner.execute("SELECT a FROM t").fetchone() == (1,)
        except psycopg.OperationalError:
            return False

    wait_until(answers, "the compute serves again")


def change(api: Api, rng: random.Random, projects: list[str]) -> None:
    """One random change. Those that are refused, or whose answer never comes, are as good."""
    verb = rng.choice(["create", "branch", "branch", "restore", "suspend", "delete", "undelete"]) if projects else "create"
    path = f"/projects/{rng.choice(projects)}" if projects else ""
    if verb == "create":
        api.create("random")
    elif verb == "branch":
        endpoints = [{"type": "read_write"}] * rng.randrange(2)
        api.ask("POST", f"{path}/branches", {"branch": {}, "endpoints": endpoints})
    elif verb == "restore":
        branches = api.ask("GET", f"{path}/branches")["branches"]
        target, source = rng.choice(branches)["id"], rng.choice(branches)["id"]
        kept = {"preserve_under_name": f"kept-{rng.randrange(10**6)}"} if rng.random() < 0.5 else {}
        api.ask("POST", f"{path}/branches/{target}/restore", {"source_branch_id": source, **kept})
    elif verb == "undelete":
        api.ask("POST", f"/projects/{rng.choice(api.ask('GET', '/projects?recoverable=true')['projects'])['id']}/recover")
    elif verb == "suspend":
        endpoint = rng.choice(api.ask("GET", f"{path}/endpoints")["endpoints"])["id"]
        api.ask("POST", f"{path}/endpoints/{endpoint}/{rng.choice(['suspend', 'start', 'restart'])}")
    else:
        api.ask("DELETE", f"{path}?hard_delete={rng.choice(['true', 'false'])}")


def kill_during_changes(api: Api, kills: int) -> None:
    seed = int(os.environ.get("SEED", random.randrange(10**9)))
    print(f"SEED={seed}")
    rng = random.Random(seed)
    for _ in range(kills):
        if api.catalog("SELECT name FROM project") == {"main"}:
            api.create("random")
        projects, own = sorted(api.catalog("SELECT id FROM project")), random.Random(rng.random())

        def attempt() -> None:
            try:
                change(api, own, projects)
            except (Refused, OSError, urllib.error.URLError, IndexError):
                pass

        changing = threading.Thread(target=attempt)
        changing.start()
        changing.join(rng.uniform(0, 0.7))
        api.cluster.chaos("kill", "control-plane")
        changing.join()
        api.cluster.chaos("resume", "control-plane")
        # Without those that the change itself has deleted.
        if len(left := sorted(api.catalog("SELECT id FROM project WHERE name <> 'main'"))) > 4:
            api.ask("DELETE", f"/projects/{left[0]}")
        api.wait_until_whole()


def test_a_killed_control_plane_leaves_nothing_half_made(cluster: Cluster):
    kill_during_changes(Api(cluster), 8)


@pytest.mark.heavy
@pytest.mark.timeout(3600)
@pytest.mark.chaos
def test_a_control_plane_killed_often_leaves_nothing_half_made(cluster: Cluster):
    kill_during_changes(Api(cluster), int(os.environ.get("KILLS", 200)))
