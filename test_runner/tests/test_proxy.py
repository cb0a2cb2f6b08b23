"""The proxy: one port for all projects, which logs clients in and wakes what sleeps."""

from __future__ import annotations

import json
import re
import socket
import struct
import subprocess
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Iterator
import psycopg
import pytest

from harness.api import Api, read_url
from harness.cluster import Cluster, pg_bin, wait_until


class Project:
    """A project, and ways to connect to it."""

    def __init__(self, cluster: Cluster, name: str):
        made = cluster.ogel("project", "create", name)
        self.api, self.id, self.url = Api(cluster), made["project"]["id"], made["connection_string"]
        login, self.endpoint = read_url(self.url)
        self.address = {name: login.pop(name) for name in ("host", "port")}
        self.login = login

    def connect(self, **options: Any) -> psycopg.Connection:
        """By the name of the database alone, unless `options` name the compute."""
        return psycopg.connect(autocommit=True, connect_timeout=30, **{**self.address, **self.login, **options})

    def of_endpoint(self, what: str = "") -> str:
        """Path of its compute in the API."""
        return f"/projects/{self.id}/endpoints/{self.endpoint}{what}"

    def suspend(self) -> None:
        """Puts it to sleep."""
        self.api.ask("POST", self.of_endpoint("/suspend"))

    def state(self) -> str:
        """`active` or `idle`."""
        return self.api.ask("GET", self.of_endpoint())["endpoint"]["current_state"]


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    """One for all tests of this file."""
    return module_cluster.up()


@pytest.fixture(scope="module")
def shop(cluster: Cluster) -> Project:
    """A project with a table."""
    project = Project(cluster, "shop")
    with project.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT 1 AS a")
    return project


def test_who_connects_wakes_it_and_who_cannot_log_in_does_not(shop: Project):
    shop.suspend()
    with pytest.raises(psycopg.OperationalError, match='password authentication failed for user "shop"'):
        shop.connect(password="wrong")
    with pytest.raises(psycopg.OperationalError, match='password authentication failed for user "nobody"'):
        shop.connect(user="nobody")
    assert shop.state() == "idle"
    with psycopg.connect(shop.url) as connection:
        assert connection.execute("SELECT a, current_user FROM t").fetchone() == (1, "shop")
    assert shop.state() == "active"


def test_all_at_once_wake_it_once(shop: Project):
    shop.suspend()
    before = len(operations(shop, "start_compute"))

    def ask(_: int) -> tuple:
        with shop.connect() as connection:
            return connection.execute("SELECT a FROM t").fetchone()

    with ThreadPoolExecutor(40) as clients:
        assert set(clients.map(ask, range(40))) == {(1,)}
    assert len(operations(shop, "start_compute")) == before + 1


def operations(project: Project, action: str) -> list[dict[str, Any]]:
    """What the control plane has done of this kind."""
    return [one for one in project.api.ask("GET", f"/projects/{project.id}/operations")["operations"] if one["action"] == action]


@contextmanager
def short_nights(project: Project) -> Iterator[None]:
    """It sleeps after a second without a statement."""
    project.api.ask("PATCH", project.of_endpoint(), {"endpoint": {"suspend_timeout_seconds": 1}})
    try:
        yield
    finally:
        project.api.ask("PATCH", project.of_endpoint(), {"endpoint": {"suspend_timeout_seconds": 0}})


def test_clients_stay_connected_while_it_sleeps(shop: Project):
    with short_nights(shop), shop.connect() as client, shop.connect(sslmode="require", client_encoding="latin1") as other:
        client.execute("CREATE ROLE late LOGIN PASSWORD 'late'")
        client.execute("GRANT late TO shop WITH SET TRUE")
        client.execute("SET app.tenant = 'it''s \\ me'")
        client.execute("SET TimeZone = 'Asia/Tokyo'")
        client.execute("SET search_path = public, \"odd name\"")
        client.execute("SET ROLE late")
        client.execute("PREPARE by_sql AS SELECT 40 + $1::int")
        client.execute("SELECT %s::int + 1", [1], prepare=True)
        other.execute("SET app.word = 'schön'")
        other.execute("CREATE TABLE gone (a int)")
        other.execute("SELECT * FROM gone WHERE a = %s", [1], prepare=True)
        other.execute("DROP TABLE gone")
        wait_until(lambda: shop.state() == "idle", "it sleeps")
        assert client.execute("SELECT %s::int + 1", [41], prepare=True).fetchone() == (42,)
        assert client.execute("EXECUTE by_sql(2)").fetchone() == (42,)
        query = "SELECT current_setting('app.tenant'), current_setting('TimeZone'), current_setting('search_path'), current_user, session_user"
        assert client.execute(query).fetchone() == ("it's \\ me", "Asia/Tokyo", 'public, "odd name"', "late", "shop")
        assert other.execute("SHOW app.word").fetchone() == ("schön",)
        # What SQL has made is known while it sleeps.
        wait_until(lambda: shop.state() == "idle", "it sleeps again")
        with shop.connect(user="late", password="late") as late:
            assert late.execute("SELECT current_user").fetchone() == ("late",)
        other.cancel()  # of a client without a server: nothing happens
        why = shop.api.cluster.run("project", "why", "shop").stdout
        # It counts as idle before its compute has ended: who connects then has it stay.
        somebody = r"because a client connected( while it was being suspended)?"
        assert re.search(rf"has been running since .* {somebody}; it will be suspended after 1 s", why), why


def test_who_has_only_logged_in_lets_it_sleep(shop: Project):
    with short_nights(shop):
        with shop.connect() as first:
            first.execute("SELECT %s::int", [1], prepare=True)
        with shop.connect():  # to the server that the first one has left
            wait_until(lambda: shop.state() == "idle", "it sleeps")


def test_clients_survive_that_their_compute_ends(shop: Project):
    with shop.connect() as idle, shop.connect() as busy:
        idle.execute("SET app.tenant = 'me'")
        busy.execute("BEGIN")
        shop.suspend()
        assert idle.execute("SHOW app.tenant").fetchone() == ("me",)
        with pytest.raises(psycopg.OperationalError):
            busy.execute("COMMIT")


def last_query(project: Project, pid: tuple) -> str | None:
    """What a server process was asked last; none when it has ended."""
    with project.connect() as connection:
        row = connection.execute("SELECT query FROM pg_stat_activity WHERE pid = %s", pid).fetchone()
        return row and row[0]


@pytest.mark.slow
def test_who_needs_the_server_keeps_it(shop: Project):
    """A transaction, a long statement, and what only this server has."""
    with short_nights(shop):
        for tie, free in [
            ("CREATE TEMP TABLE mine AS SELECT 1 AS a", "DISCARD TEMP"),
            ("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"),
            ("BEGIN", "COMMIT"),
        ]:
            with shop.connect() as client:
                pid = client.execute("SELECT pg_backend_pid()").fetchone()
                client.execute(tie)
                with shop.connect() as free_one:
                    # It has spoken later: when its server is gone, the other one's time is over too.
                    gone = free_one.execute("SELECT pg_backend_pid()").fetchone()
                    wait_until(lambda: last_query(shop, gone) is None, "who needs nothing loses its server")
                assert client.execute("SELECT pg_backend_pid()").fetchone() == pid, tie
                client.execute(free)
                if tie == "BEGIN":
                    client.execute("SELECT pg_sleep(2.5)")
                    assert client.execute("SELECT pg_backend_pid()").fetchone() == pid, "a long statement"
                wait_until(lambda: shop.state() == "idle", f"it sleeps after {free}")
                assert client.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.slow
def test_a_compute_is_named_in_several_ways(cluster: Cluster, shop: Project):
    other = Project(cluster, "other")
    with other.connect() as connection:
        connection.execute("CREATE DATABASE shop")
        other.suspend()  # what SQL has made is known then
        # Any owner can do that: it shuts nobody out.
        with shop.connect() as client:
            assert client.execute("SELECT a FROM t").fetchone() == (1,)
        connection.execute("DROP DATABASE shop")
    named = {"database": {"name": "shop", "owner_name": "other"}}
    other.api.ask("POST", f"/projects/{other.id}/branches/main/databases", named)
    asked = {"options": f"-c search_path=x endpoint={shop.endpoint}", "sslmode": "require", "channel_binding": "require"}
    for way in [asked, {"user": f"shop.{shop.endpoint}"}]:
        with shop.connect(**way) as connection:
            assert connection.execute("SELECT a FROM public.t").fetchone() == (1,), way
            assert connection.execute("SHOW search_path").fetchone() == (("x",) if "options" in way else ('"$user", public',))
    with shop.connect(host=f"{shop.endpoint}.example.com", hostaddr="127.0.0.1", sslmode="require") as connection:
        assert connection.execute("SELECT a FROM t").fetchone() == (1,)
    password = shop.login["password"]
    with shop.connect(password=f"endpoint={shop.endpoint};{password}", sslmode="require") as connection:
        assert connection.execute("SELECT a FROM t").fetchone() == (1,)
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        shop.connect(password=f"endpoint={shop.endpoint};not {password}", sslmode="require")
    for unnamed in [{"sslmode": "require"}, {"sslmode": "disable", "password": f"endpoint={shop.endpoint};{password}"}]:
        with pytest.raises(psycopg.OperationalError, match="does not identify a single project"):
            shop.connect(**unnamed)
    with pytest.raises(psycopg.OperationalError, match="specifies the compute .* specify only one"):
        shop.connect(user=f"shop.{other.endpoint}", options=f"endpoint={shop.endpoint}")
    with pytest.raises(psycopg.OperationalError, match="endpoint ep-none not found"):
        shop.connect(options="endpoint=ep-none")
    cluster.ogel("project", "delete", "other", "--yes")


def test_an_address_leads_to_its_branch_or_nowhere(cluster: Cluster):
    """A branch can have the passwords of its parent: a migration that is led to another one succeeds there."""
    project = Project(cluster, "team_blog")
    assert project.url.startswith(f"postgresql://team_blog.{project.endpoint}:"), project.url
    with project.connect() as main:
        main.execute("CREATE TABLE posts (id int)")
    made = project.api.ask("POST", f"/projects/{project.id}/branches", {"branch": {"name": "pr-42", "own_passwords": False}, "endpoints": [{"type": "read_write"}]})
    # By the name alone, as clients connect that keep user, password and database of a string, and as neonctl writes it.
    for bare in [{}, {"sslmode": "require", "channel_binding": "require"}]:
        with pytest.raises(psycopg.OperationalError, match="several branches have that database.*ogel project url PROJECT --branch BRANCH"):
            project.connect(**bare)
    url = cluster.ogel("project", "url", "team_blog", "--branch", "pr-42")["connection_string"]
    assert url == made["connection_uris"][0]["connection_uri"]
    # Options of one's own replace those of a string.
    for address in [url, made["connection_uris"][0]["connection_uri"]]:
        with psycopg.connect(address, options="-c statement_timeout=5000", autocommit=True) as branch:
            branch.execute("ALTER TABLE posts ADD COLUMN IF NOT EXISTS title text")
            assert branch.execute("SHOW statement_timeout").fetchone() == ("5s",)
    columns = "SELECT count(*) FROM information_schema.columns WHERE table_name = 'posts'"
    older = {"options": f"endpoint={made['endpoints'][0]['id']}"}
    for options, count in [({"user": f"team_blog.{project.endpoint}"}, 1), (older, 2)]:
        with project.connect(**options) as client:
            assert client.execute(columns).fetchone() == (count,)
    # Projects that are older than this rule have another one, which can be chosen.
    project.api.ask("PATCH", f"/projects/{project.id}", {"project": {"bare_names": "default"}})
    with project.connect() as client:
        assert client.execute(columns).fetchone() == (1,)
    project.api.ask("PATCH", f"/projects/{project.id}", {"project": {"bare_names": "single"}})
    # With a single branch there is nothing to be confused.
    project.api.ask("DELETE", f"/projects/{project.id}/branches/pr-42")
    with project.connect() as client:
        assert client.execute(columns).fetchone() == (1,)


def test_a_query_is_cancelled_through_the_proxy(shop: Project):
    for mode in ["disable", "require"]:
        with shop.connect(sslmode=mode) as connection:
            threading.Thread(target=lambda: wait_until(lambda: is_asleep(shop), "the query runs") and connection.cancel_safe()).start()
            with pytest.raises(psycopg.errors.QueryCanceled):
                connection.execute("SELECT pg_sleep(60)")
            assert connection.execute("SELECT 1").fetchone() == (1,)


def is_asleep(project: Project) -> bool:
    """Whether a query of `pg_sleep` runs."""
    with project.connect() as connection:
        query = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep(60)' AND state = 'active'"
        return connection.execute(query).fetchone() == (1,)


def test_a_query_is_cancelled_that_waits_for_its_database(cluster: Cluster, shop: Project):
    with shop.connect() as client, ThreadPoolExecutor() as pool:
        client.execute("SELECT 1")
        shop.suspend()
        cluster.chaos("kill", "control-plane")
        try:
            waiting = pool.submit(client.execute, "SELECT 2")
            # Before the query has been sent there is nothing to cancel.
            wait_until(lambda: client.cancel_safe() or waiting.done(), "the query ends")
            with pytest.raises(psycopg.errors.QueryCanceled):
                waiting.result()
        finally:
            cluster.chaos("resume", "control-plane")
        assert client.execute("SELECT 3").fetchone() == (3,)


def test_newer_clients_are_told_what_is_spoken(shop: Project):
    """As libpq of PostgreSQL 18 and 19 asks."""
    for minor, extension, answer in [(0, b"", b"R"), (2, b"", b"R"), (9999, b"_pq_.test_protocol_negotiation\0\0", b"v")]:
        with socket.create_connection(tuple(shop.address.values())) as client:
            body = struct.pack("!HH", 3, minor) + b"user\0shop\0" + extension + b"\0"
            client.sendall(struct.pack("!I", len(body) + 4) + body)
            got = client.recv(1000)
            assert got[:1] == answer, got
            if answer == b"v":
                assert struct.unpack("!II", got[5:13]) == (3 << 16 | 2, 1) and b"_pq_.test_protocol_negotiation\0" in got


def test_what_is_awake_is_reached_while_the_control_plane_is_away(cluster: Cluster, shop: Project):
    with shop.connect(options=f"endpoint={shop.endpoint}") as connection:
        cluster.chaos("kill", "control-plane")
        try:
            with shop.connect(options=f"endpoint={shop.endpoint}") as another:
                assert another.execute("SELECT a FROM t").fetchone() == connection.execute("SELECT a FROM t").fetchone() == (1,)
            with pytest.raises(psycopg.OperationalError, match="is unreachable"):
                shop.connect(user="another", options=f"endpoint={shop.endpoint}")
        finally:
            cluster.chaos("resume", "control-plane")


def test_bulk_goes_through_whole(shop: Project):
    """More than any buffer, both ways, encrypted and not."""
    script = "CREATE TEMP TABLE big (a text); COPY big FROM STDIN;\n" + "x" * 8000 + "\n" + ("y" * 99 + "\n") * 50_000 + "\\.\n"
    script += "SELECT count(*), sum(length(a)) FROM big; COPY big TO STDOUT;"
    for mode in ["disable", "require"]:
        url = f"{shop.url}?sslmode={mode}"
        done = subprocess.run([pg_bin("psql"), "-XqAt", url], input=script, text=True, capture_output=True, check=True)
        first, rest = done.stdout.split("\n", 1)
        assert first == "50001|4958000" and len(rest) == 8001 + 50_000 * 100


def http_request(shop: Project, body: dict[str, Any], **headers: str) -> urllib.request.Request:
    """`POST /sql`. Underscores in names of headers are dashes."""
    sent = {"neon-connection-string": shop.url, **{name.replace("_", "-"): value for name, value in headers.items()}}
    return urllib.request.Request(f"http://127.0.0.1:{shop.address['port']}/sql", data=json.dumps(body).encode(), headers=sent)


def sql_over_http(shop: Project, body: dict[str, Any], **headers: str) -> tuple[int, Any]:
    """Its status and answer."""
    try:
        with urllib.request.urlopen(http_request(shop, body, **headers), timeout=60) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def peak_of_proxy(cluster: Cluster) -> int:
    """The most memory that it has had, in kB."""
    status = Path(f"/proc/{cluster.node('proxy')['process']['pid']}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+) kB", status)[0])


@pytest.mark.slow
def test_a_long_answer_over_http_takes_its_length_of_memory(cluster: Cluster, shop: Project):
    """All projects share the proxy."""
    status, answer = sql_over_http(shop, {"query": "SELECT i AS id FROM generate_series(1, 1000000) i"})
    assert status == 200 and answer["rowCount"] == 1_000_000 and answer["rows"][-1] == {"id": 1_000_000}
    status, answer = sql_over_http(shop, {"query": "SELECT repeat('x', 1000) AS x FROM generate_series(1, 100000)"})
    assert (status, answer["code"]) == (400, "54000")
    assert peak_of_proxy(cluster) < 200_000


def test_what_over_http_has_too_long_an_answer_is_not_done(shop: Project):
    """Whoever hears of an error tries again."""
    with shop.connect() as connection:
        connection.execute("CREATE TABLE once (a int UNIQUE DEFERRABLE INITIALLY DEFERRED, b text)")
        # The database has said all that it has to say before it turns out to be too long.
        status, answer = sql_over_http(shop, {"query": """INSERT INTO once VALUES (1, repeat('"', 40000000)) RETURNING *"""})
        assert (status, answer["code"]) == (400, "54000")
        assert connection.execute("SELECT count(*) FROM once").fetchone() == (0,)
        # What fails at the commit is told, too.
        status, answer = sql_over_http(shop, {"query": "INSERT INTO once VALUES (1), (1) RETURNING a"})
        assert (status, answer["code"]) == (400, "23505")
        assert sql_over_http(shop, {"query": "INSERT INTO once VALUES (1) RETURNING a"})[1]["rows"] == [{"a": 1}]
        assert sql_over_http(shop, {"query": "VACUUM once"})[0] == 200
        assert connection.execute("SELECT count(*) FROM once").fetchone() == (1,)
        connection.execute("DROP TABLE once")


@pytest.mark.slow
def test_many_long_answers_over_http_have_a_bound(cluster: Cluster, shop: Project):
    """Those that find no place wait for it, and come whole."""
    request = http_request(shop, {"query": "SELECT repeat('x', 40000000) AS x"})

    def length(_number: int) -> int:
        with urllib.request.urlopen(request, timeout=120) as response:
            return sum(len(part) for part in iter(lambda: response.read(1 << 16), b""))

    with ThreadPoolExecutor(16) as clients:
        assert all(length > 40_000_000 for length in clients.map(length, range(16)))
    assert peak_of_proxy(cluster) < 400_000


def test_an_open_transaction_of_http_is_nobody_elses(shop: Project):
    assert sql_over_http(shop, {"query": "BEGIN"})[0] == 200
    with shop.connect() as connection:
        connection.execute("CREATE TABLE kept AS SELECT 1 AS a")
    with shop.connect() as connection:
        assert connection.execute("SELECT a FROM kept").fetchone() == (1,)
        connection.execute("DROP TABLE kept")


def test_sql_over_http_wakes_it_too(shop: Project):
    shop.suspend()
    query = "SELECT a, $1::text AS t, $2::int8 AS big, $3::text[] AS list, NULL AS n, '{\"k\": 1}'::jsonb AS j FROM t"
    status, answer = sql_over_http(shop, {"query": query, "params": ["x", 2**60, ['a"b', None]]})
    assert status == 200 and answer["rows"] == [{"a": 1, "t": "x", "big": str(2**60), "list": ['a"b', None], "n": None, "j": {"k": 1}}]
    assert (answer["command"], answer["rowCount"], answer["fields"][2]["dataTypeID"]) == ("SELECT", 1, 20)
    raw = {"neon_raw_text_output": "true", "neon_array_mode": "true"}
    status, answer = sql_over_http(shop, {"queries": [{"query": "UPDATE t SET a = a + 1"}, {"query": "SELECT a FROM t"}]}, **raw)
    assert status == 200 and [one["rows"] for one in answer["results"]] == [[], [["2"]]]
    # All or nothing, and the error as PostgreSQL says it.
    status, answer = sql_over_http(shop, {"queries": [{"query": "UPDATE t SET a = 9"}, {"query": "SELECT 1 / 0"}]})
    assert (status, answer["code"], answer["message"], answer["routine"]) == (400, "22012", "division by zero", "int4div")
    read_only = {"neon_batch_read_only": "true", "neon_batch_isolation_level": "Serializable"}
    status, answer = sql_over_http(shop, {"queries": [{"query": "UPDATE t SET a = 1"}]}, **read_only)
    assert (status, answer["code"]) == (400, "25006")
    assert sql_over_http(shop, {"query": "UPDATE t SET a = a - 1 RETURNING a"})[1]["rows"] == [{"a": 1}]
    for body, code in [({"query": "COPY t TO STDOUT"}, "0A000"), ({"no": "query"}, "08P01")]:
        status, answer = sql_over_http(shop, body)
        assert (status, answer["code"]) == (400, code)
    status, answer = sql_over_http(shop, {"query": "SELECT 1"}, neon_connection_string=shop.url.replace(":" + shop.login["password"], ":x"))
    assert (status, answer["code"]) == (400, "28P01")


def test_an_address_that_somebody_else_has_by_now_leads_nobody_astray(cluster: Cluster):
    """A branch can have the passwords of its parent, so a password alone does not tell them apart."""
    project = Project(cluster, "moved")

    def port() -> int:
        computes = project.api.node(cluster.config()["platform"]["host_port"], "/v1/computes")["computes"]
        (address,) = [compute["sql_address"] for compute in computes if compute["id"] == project.endpoint]
        return int(address.rsplit(":")[-1])

    before = port()
    meant = {"host": "127.0.0.1", "port": before, **project.login}
    (timeline,) = project.api.catalog(f"SELECT timeline FROM branch WHERE project = '{project.id}'")
    psycopg.connect(**meant, options=f"-c ogel.expected_timeline={timeline}").close()
    with pytest.raises(psycopg.OperationalError, match="serves another branch"):
        psycopg.connect(**meant, options=f"-c ogel.expected_timeline={'0' * 32}")
    # Nor does it keep a database from waking that another program has its port.
    project.suspend()
    with socket.create_server(("127.0.0.1", before)), project.connect() as client:
        assert client.execute("SELECT 1").fetchone() == (1,)
        assert port() != before


def test_the_user_can_name_the_compute(cluster: Cluster):
    """Some clients take nothing else from a connection string."""
    project = Project(cluster, "named")
    branch = project.api.ask("POST", f"/projects/{project.id}/branches", {"branch": {"name": "dev", "own_passwords": False}, "endpoints": [{"type": "read_write"}]})
    (endpoint,) = branch["endpoints"]
    user = f"{project.login['user']}.{endpoint['id']}"
    with psycopg.connect(project.url, autocommit=True) as main:
        main.execute("CREATE TABLE of_main ()")
    with project.connect(user=user) as client:
        assert client.execute("SELECT current_user, to_regclass('of_main')").fetchone() == (project.login["user"], None)
        sleeper = threading.Thread(target=lambda: pytest.raises(psycopg.errors.QueryCanceled, client.execute, "SELECT pg_sleep(600)"))
        sleeper.start()
        with project.connect(user=user) as other:
            asleep = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(600)' AND state = 'active'"
            wait_until(lambda: other.execute(asleep).fetchone() == (1,), "it is carried out")
        client.cancel()
        sleeper.join(30)
        assert not sleeper.is_alive() and client.execute("SELECT 1").fetchone() == (1,)
    host = f"{project.address['host']}:{project.address['port']}"
    url = f"postgresql://{user}:{project.login['password']}@{host}/{project.login['dbname']}"
    status, answer = sql_over_http(project, {"query": "SELECT to_regclass('of_main') AS it"}, neon_connection_string=url)
    assert status == 200 and answer["rows"] == [{"it": None}]


def test_a_database_that_there_is_not_leads_nowhere(cluster: Cluster):
    project = Project(cluster, "known")
    with pytest.raises(psycopg.OperationalError, match="does not identify a single project"):
        project.connect(dbname="unknown")
    with pytest.raises(psycopg.OperationalError, match='database "unknown" does not exist'):
        project.connect(dbname="unknown", options=f"endpoint={project.endpoint}")


def test_a_role_can_log_in_as_soon_as_it_is_made(cluster: Cluster):
    project = Project(cluster, "roles")
    with project.connect() as owner:
        for number in range(5):
            owner.execute(f"CREATE ROLE quick{number} LOGIN PASSWORD 'quick'")
            with project.connect(user=f"quick{number}", password="quick") as client:
                assert client.execute("SELECT current_user").fetchone() == (f"quick{number}",)


def test_a_role_that_may_not_log_in_gets_no_session_that_others_have_left(cluster: Cluster):
    project = Project(cluster, "banned")
    guest = {"user": "guest", "password": "guest"}
    with project.connect() as owner:
        owner.execute("CREATE ROLE guest LOGIN PASSWORD 'guest'")
        owner.execute("CREATE ROLE staff; GRANT CONNECT ON DATABASE banned TO staff; GRANT staff TO guest")
        changes = [
            ("ALTER ROLE guest NOLOGIN", "ALTER ROLE guest LOGIN; REVOKE CONNECT ON DATABASE banned FROM PUBLIC"),
            ("REVOKE staff FROM guest", "GRANT staff TO guest"),
            ("REVOKE CONNECT ON DATABASE banned FROM staff", "GRANT CONNECT ON DATABASE banned TO staff"),
        ]
        for ban, lift in changes:
            with project.connect(**guest) as client:
                assert client.execute("SELECT 1").fetchone() == (1,)
            owner.execute(ban)
            with pytest.raises(psycopg.OperationalError, match="not permitted to log in|permission denied"):
                project.connect(**guest)
            owner.execute(lift)


@pytest.mark.slow
def test_a_database_is_empty_when_its_clients_have_gone(cluster: Cluster):
    """Test suites copy and drop databases as soon as they have closed their connections."""
    project = Project(cluster, "copies")
    tables = "SELECT string_agg(relname, ',' ORDER BY relname) FROM pg_class WHERE relkind = 'r' AND relname ~ '^.$'"

    def connect_to(name: str) -> psycopg.Connection:
        return project.connect(dbname=name, options=f"endpoint={project.endpoint}")

    with project.connect() as owner:
        owner.execute("CREATE DATABASE a")
        for name, copy in ("ab", "bc", "cd"):
            with connect_to(name) as client:
                client.execute(f"CREATE TABLE {name} (i int)")
            owner.execute(f"CREATE DATABASE {copy} TEMPLATE {name}")
        with connect_to("d") as client:
            assert client.execute(tables).fetchone() == ("a,b,c",)
            with pytest.raises(psycopg.errors.ObjectInUse):
                owner.execute("DROP DATABASE d")
        owner.execute("ALTER DATABASE d RENAME TO e")
        with connect_to("e") as sleeper:
            project.suspend()
            owner.execute("DROP DATABASE e")
            with pytest.raises(psycopg.errors.InvalidCatalogName):
                sleeper.execute("SELECT 1")
