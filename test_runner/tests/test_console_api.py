"""The console's server side: who may ask, the files, and SQL sessions, as a browser uses them."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import psycopg
import pytest

from harness.api import Api
from harness.cluster import PG_MAJOR, Cluster, wait_until

PUBLIC = "console.example.com"
"""A name under which browsers of other machines know this console; requests still go to loopback."""
IDLE_S = 1


class Browser:
    """Asks as a page of the console does."""

    def __init__(self, port: int, host: str | None = None):
        self.port, self.host, self.cookie = port, host or f"127.0.0.1:{port}", ""

    def send(self, method: str, path: str, body: Any = None, **headers: str | None) -> http.client.HTTPResponse:
        """One request; a header that is None is left out. The answer is read by the caller."""
        scheme = "http" if self.host.startswith("127.") else "https"
        ours = {
            "host": self.host,
            "x-ogel-console": "1",
            "sec-fetch-site": "same-origin",
            "origin": f"{scheme}://{self.host}",
            "cookie": self.cookie or None,
        }
        ours |= {name.replace("_", "-"): value for name, value in headers.items()}
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        data = None if body is None else json.dumps(body).encode()
        connection.request(method, path, data, {name: value for name, value in ours.items() if value is not None})
        return connection.getresponse()

    def ask(self, method: str, path: str, body: Any = None, **headers: str | None) -> tuple[int, Any]:
        response = self.send(method, path, body, **headers)
        if cookie := response.headers["set-cookie"]:
            self.cookie = cookie.split(";")[0]
        return response.status, json.loads(response.read())


class Session:
    """An SQL session."""

    def __init__(self, browser: Browser, project: str, **wanted: str):
        status, self.opened = browser.ask("POST", f"/ogel/v1/projects/{project}/sql", wanted)
        assert status == 201, self.opened
        self.browser, self.project, self.path = browser, project, f"/ogel/v1/sql/{self.opened['session']}"

    def start(self, sql: str, **options: Any) -> http.client.HTTPResponse:
        """Runs something; the answer is read by the caller."""
        response = self.browser.send("POST", f"{self.path}/run", {"sql": sql, **options})
        assert response.status == 200, response.read()
        return response

    def run(self, sql: str, **options: Any) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.start(sql, **options)]

    def rows(self, sql: str, **options: Any) -> list[list[Any]]:
        return [row for line in self.run(sql, **options) for row in line.get("rows", [])]


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Iterator[Cluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OGEL_CONSOLE_IDLE_S", str(IDLE_S))
        yield module_cluster.up()


@pytest.fixture(scope="module")
def api(cluster: Cluster) -> Api:
    return Api(cluster)


@pytest.fixture(scope="module")
def project(api: Api) -> dict[str, Any]:
    """One for all tests that need no other."""
    return api.create("shop")


@pytest.fixture
def browser(cluster: Cluster, api: Api) -> Browser:
    return Browser(cluster.config()["platform"]["control_plane_port"])


@pytest.fixture
def session(browser: Browser, project: dict[str, Any]) -> Session:
    return Session(browser, project["project"]["id"])


def test_who_comes_through_the_proxy_shows_a_key(cluster: Cluster, browser: Browser, api: Api):
    """Somebody may forward its port: the caller chooses the host name."""
    through = Browser(cluster.config()["platform"]["proxy_sql_port"], browser.host)
    assert through.ask("GET", "/ogel/v1/session")[1].items() >= {"needs_login": True, "is_logged_in": False}.items()
    assert through.ask("GET", "/api/v2/projects")[0] == 401
    # However often others try wrong keys, the right one opens.
    assert {through.ask("POST", "/ogel/v1/session", {"key": f"wrong {number}"})[0] for number in range(30)} == {401}
    assert through.ask("POST", "/ogel/v1/session", {"key": api.key})[0] == 200
    assert through.ask("GET", "/api/v2/projects")[0] == 200


def test_nobody_logs_in_on_the_same_machine_and_no_other_page_gets_in(browser: Browser):
    assert browser.ask("GET", "/ogel/v1/session")[1].items() >= {"needs_login": False, "is_logged_in": True}.items()
    assert browser.ask("GET", "/api/v2/projects")[0] == 200
    foreigners: list[dict[str, Any]] = [
        {"x_ogel_console": None},
        {"origin": "https://evil.example"},
        {"origin": None, "sec_fetch_site": "cross-site"},
        # A name that somebody else has lead to this machine: their page is of the same origin then.
        {"host": "evil.example", "origin": "http://evil.example"},
    ]
    for foreign in foreigners:
        assert browser.ask("GET", "/api/v2/projects", **foreign)[0] == 401, foreign


def test_elsewhere_a_browser_logs_in_with_a_key_until_that_is_revoked(browser: Browser, api: Api, cluster: Cluster):
    key = api.ask("POST", "/api_keys", {"key_name": "browser"})
    for_hosts = api.ask("POST", "/api_keys", {"key_name": "host", "scope": "hosts"})
    page = Browser(browser.port, PUBLIC)
    assert page.ask("GET", "/ogel/v1/session")[1].items() >= {"needs_login": True, "is_logged_in": False}.items()
    for wrong, status in [("ogel_wrong", 401), (for_hosts["key"], 403)]:
        assert page.ask("POST", "/ogel/v1/session", {"key": wrong})[0] == status
    assert page.ask("POST", "/ogel/v1/session", {"key": key["key"]}, origin="https://evil.example")[0] == 403
    assert page.ask("POST", "/ogel/v1/session", {"key": key["key"]}, origin=f"http://{PUBLIC}")[0] == 422
    assert page.cookie == "" and page.ask("GET", "/api/v2/projects")[0] == 401

    response = page.send("POST", "/ogel/v1/session", {"key": key["key"]})
    cookie = response.headers["set-cookie"]
    assert response.status == 200 and key["key"] not in cookie
    assert {"Secure", "HttpOnly", "SameSite=Strict", "Path=/"} <= set(cookie.split("; "))
    page.cookie = cookie.split(";")[0]
    assert page.ask("GET", "/api/v2/projects")[0] == 200
    assert page.ask("GET", "/api/v2/projects", x_ogel_console=None)[0] == 401
    assert page.ask("GET", "/api/v2/projects", sec_fetch_site="same-site")[0] == 401
    assert (
        page.ask("GET", "/api/v2/projects", cookie=page.cookie[:-1] + ("0" if page.cookie[-1] != "0" else "1"))[0]
        == 401
    )

    other = Browser(page.port, page.host)
    assert other.ask("POST", "/ogel/v1/session", {"key": key["key"]})[0] == 200
    name, _, token = other.cookie.partition("=")
    assert other.ask("DELETE", "/ogel/v1/session")[0] == 200

    cluster.chaos("kill", "control-plane")
    cluster.chaos("resume", "control-plane")
    assert page.ask("GET", "/api/v2/projects")[0] == 200
    for logged_out in (token, token.upper()):
        assert other.ask("GET", "/api/v2/projects", cookie=f"{name}={logged_out}")[0] == 401
    api.ask("DELETE", f"/api_keys/{key['id']}")
    assert page.ask("GET", "/api/v2/projects")[0] == 401
    assert page.ask("DELETE", "/ogel/v1/session")[0] == 200 and page.cookie.endswith("=")
    assert key["key"] not in cluster.log("control-plane")


def test_the_page_is_served_and_lets_nothing_foreign_run(browser: Browser):
    page = browser.send("GET", "/projects/some-project/branches/feature/1.2", x_ogel_console=None)
    text = page.read()
    assert page.status == 200 and b"<script" in text
    policy = page.headers["content-security-policy"]
    assert "default-src 'self'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy
    assert (page.headers["x-content-type-options"], page.headers["referrer-policy"]) == ("nosniff", "no-referrer")
    again = browser.send("GET", "/", if_none_match=page.headers["etag"])
    assert again.status == 304 and again.read() == b""
    script = browser.send("GET", "/app.js")
    assert script.status == 200 and script.headers["content-type"].startswith("text/javascript")
    for missing in [
        "/no.js",
        "/chunks/no.js",
        "/chunks/..%2F..%2Fpackage.json",
        "/..%2Fpackage.json",
        "/v1/no",
        "/api/v2/no",
        "/ogel/v1/no",
    ]:
        response = browser.send("GET", missing)
        assert (response.status, response.headers["content-type"]) == (404, "application/json"), missing
    assert browser.send("GET", "/healthz").read() == b"ok\n"


def test_statements_errors_and_odd_characters(session: Session):
    assert session.opened.items() >= {"branch": "main", "database": "shop", "role": "shop"}.items()
    assert session.opened["server_version"].startswith(f"{PG_MAJOR}.")
    odd = "<script>alert('1')</script> \" \\ \t\x01\x7f \u2028 ä 🙂"
    lines = session.run(
        f"CREATE TYPE mood AS ENUM ('ok'); SELECT $x${odd}$x$ AS odd, NULL, repeat('ä', 2000); SELECT 1 WHERE false"
    )
    assert [list(line)[0] for line in lines] == [
        "complete",
        "columns",
        "rows",
        "complete",
        "columns",
        "complete",
        "ready",
    ]
    assert lines[1]["columns"][0] == {"name": "odd", "type": "text"}
    assert lines[2]["rows"] == [[odd, None, {"cut": "ä" * 1024, "chars": 2000}]]
    assert lines[3]["complete"].items() >= {"tag": "SELECT 1", "rows": 1, "shown": 1}.items()
    assert session.run("SELECT 'ok'::mood, '{1}'::int[]")[0]["columns"] == [
        {"name": "mood", "type": "mood"},
        {"name": "int4", "type": "int4[]"},
    ]

    sql = "SELECT '🙂ä';\n  SELECT * FROM nowhere"
    error = next(line["error"] for line in session.run(sql) if "error" in line)
    assert error.items() >= {"severity": "ERROR", "code": "42P01", "position": sql.index("nowhere") + 1}.items()
    assert (
        session.run("DO $$ BEGIN RAISE NOTICE 'hello' USING HINT = 'there'; END $$")[0]["notice"].items()
        >= {"message": "hello", "hint": "there"}.items()
    )
    copied = session.run(
        "CREATE TABLE copied AS SELECT 1 AS a, 'b' AS b; COPY copied TO STDOUT; COPY copied FROM STDIN"
    )
    assert {"rows": [["1\tb"]]} in copied and any(
        "INSERT" in line["error"]["message"] for line in copied if "error" in line
    )
    assert copied[-1] == {"ready": "idle"}
    sql = "CREATE TABLE copied (a int, b text); COPY copied FROM STDIN; COPY copied (a) FROM STDIN"
    lines = session.run(sql, copy=["2\tä\n3\t\\N\n", "4\n"])
    assert [line["complete"]["tag"] for line in lines if "complete" in line] == ["CREATE TABLE", "COPY 2", "COPY 1"]
    assert session.rows("SELECT * FROM copied") == [["2", "ä"], ["3", None], ["4", None]]
    refused = session.run("COPY copied FROM STDIN", copy=["5\tx\nsix\ty\n" + "7\tz\n" * 1_000_000])
    assert next(line["error"]["where"] for line in refused if "error" in line) == 'COPY copied, line 2, column a: "six"'
    assert session.rows("SELECT count(*) FROM copied") == [["3"]]
    assert session.browser.ask("POST", f"{session.path}/run", {"sql": "SELECT '\0'"})[0] == 400


def memory_kib(cluster: Cluster) -> int:
    pid = cluster.node("control-plane")["process"]["pid"]
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS"))


def test_a_million_rows_cost_neither_memory_nor_the_browser(cluster: Cluster, session: Session):
    lines = session.run("SELECT i, repeat('x', 100) FROM generate_series(1, 1000000) AS i", max_rows=10)
    assert lines[-2]["complete"].items() >= {"rows": 1_000_000, "shown": 10}.items()
    before = memory_kib(cluster)
    # A browser that does not read has the database wait: nothing piles up in between.
    waiting = session.start("SELECT repeat('x', 1000) FROM generate_series(1, 1000000)", max_rows=1_000_000)
    activity = "SELECT wait_event FROM pg_stat_activity WHERE query LIKE '%1000000)' AND pid <> pg_backend_pid()"
    other = Session(session.browser, session.project)
    wait_until(lambda: other.rows(activity) == [["ClientWrite"]], "the database waits for the browser")
    assert memory_kib(cluster) - before < 50_000
    waiting.close()
    wait_until(
        lambda: other.rows(activity.replace("wait_event", "count(*)", 1) + " AND state = 'active'") == [["0"]],
        "what nobody reads is cancelled",
    )


def test_what_runs_is_cancelled_by_request_and_with_the_page(session: Session, browser: Browser):
    sleeping = session.start("SELECT pg_sleep(60)")
    assert browser.ask("POST", f"{session.path}/run", {"sql": "SELECT 1"})[0] == 409
    assert browser.ask("POST", f"{session.path}/cancel") == (200, {"was_running": True})
    lines = [json.loads(line) for line in sleeping]
    assert lines[-2]["error"]["code"] == "57014" and lines[-1] == {"ready": "idle"}
    assert browser.ask("POST", f"{session.path}/cancel") == (200, {"was_running": False})

    began = time.monotonic()
    session.start("SELECT pg_sleep(60)").close()
    wait_until(lambda: browser.ask("POST", f"{session.path}/cancel")[1] == {"was_running": False}, "it is cancelled")
    assert session.rows("SELECT 2") == [["2"]] and time.monotonic() - began < 20


def test_a_transaction_is_kept_and_its_loss_is_told(session: Session, project: dict[str, Any], browser: Browser):
    assert session.run("BEGIN; CREATE TABLE kept (a int)")[-1] == {"ready": "transaction"}
    Session(browser, project["project"]["id"])
    states = "FROM pg_stat_activity WHERE application_name = 'ogel console'"
    with psycopg.connect(project["connection_uris"][0]["connection_uri"], autocommit=True) as owner:
        # Longer than a session without a transaction keeps its connection.
        wait_until(
            lambda: owner.execute(f"SELECT state {states}").fetchall() == [("idle in transaction",)],
            "idle sessions let go",
            20,
        )
        assert session.run("SELECT * FROM kept")[-1] == {"ready": "transaction"}
        assert session.run("SELECT 1/0")[-1] == {"ready": "failed"}
        assert session.run("ROLLBACK")[-1] == {"ready": "idle"}
        assert session.run("BEGIN")[-1] == {"ready": "transaction"}
        owner.execute(f"SELECT pg_terminate_backend(pid) {states} AND state = 'idle in transaction'")
    assert "rolled" in session.run("CREATE TABLE outside ()")[-1]["lost"]
    assert browser.ask("POST", f"{session.path}/run", {"sql": "SELECT 1"})[0] == 404
    assert Session(browser, project["project"]["id"]).rows("SELECT to_regclass('kept'), to_regclass('outside')") == [
        [None, None]
    ]


@pytest.mark.slow
def test_an_idle_session_lets_its_database_sleep_and_wakes_it(api: Api, browser: Browser):
    made = api.create("sleepy")
    (endpoint,) = made["endpoints"]
    path = f"/projects/{made['project']['id']}/endpoints/{endpoint['id']}"
    session = Session(browser, made["project"]["id"])
    session.run("SET my.setting = 'x'")
    api.ask("PATCH", path, {"endpoint": {"suspend_timeout_seconds": 1}})
    wait_until(lambda: api.ask("GET", path)["endpoint"]["current_state"] == "idle", "it sleeps", 20)
    lines = session.run("SELECT current_setting('my.setting', true)")
    assert "settings" in lines[0]["notice"]["message"] and {"rows": [[None]]} in lines
    assert api.ask("GET", path)["endpoint"]["current_state"] == "active"


def test_the_past_is_shown_read_only_and_goes_with_the_session(api: Api, browser: Browser):
    project = api.create("past")["project"]["id"]
    Session(browser, project).run("CREATE TABLE goods AS SELECT 1 AS price")
    then = datetime.now(UTC).isoformat()
    # The password of that time is forgotten.
    api.ask("POST", f"/projects/{project}/branches/main/roles/past/reset_password")
    session = Session(browser, project)
    session.run("UPDATE goods SET price = 2")
    past = Session(browser, project, at=then)
    assert past.opened["at"].startswith(then[:19]) and past.opened["branch"] == "main"
    assert past.rows("SELECT price FROM goods") == [["1"]] and session.rows("SELECT price FROM goods") == [["2"]]
    assert past.run("UPDATE goods SET price = 3")[0]["error"]["code"] == "25006"
    assert browser.ask("DELETE", past.path)[0] == 200
    api.wait_until_whole()
    assert [one["name"] for one in api.ask("GET", f"/projects/{project}/branches")["branches"]] == ["main"]


def test_a_password_that_is_not_known_is_asked_for(browser: Browser, project: dict[str, Any], session: Session):
    session.run("CREATE ROLE reader LOGIN PASSWORD 'read'")
    path = f"/ogel/v1/projects/{project['project']['id']}/sql"
    for wanted in [{"role": "reader"}, {"role": "reader", "password": "wrong"}]:
        status, refusal = browser.ask("POST", path, wanted)
        assert (status, refusal["code"]) == (403, "PASSWORD_NEEDED")
    reader = Session(browser, project["project"]["id"], role="reader", password="read")
    assert reader.rows("SELECT current_user") == [["reader"]]


def test_a_text_is_split_without_a_session(browser: Browser, project: dict[str, Any]) -> None:
    def split(sql: str) -> list[tuple[str, str | None]]:
        status, found = browser.ask("POST", f"/ogel/v1/projects/{project['project']['id']}/sql/split", {"sql": sql})
        assert status == 200, found
        units, spans = sql.encode("utf-16-le"), found["statements"]
        return [(units[2 * one["from"] : 2 * one["to"]].decode("utf-16-le"), one["outline"]) for one in spans]

    assert split("-- a;\nSELECT '👋;', $x$;$x$;;\n\\d t\n/* ; */ DELETE FROM \"é\"; SELECT 'open; SELECT 2") == [
        ("SELECT '👋;', $x$;$x$", "SELECT ? , ?"),
        ("\\d t", "\\"),
        ('DELETE FROM "é"', "DELETE FROM ?"),
        ("SELECT 'open; SELECT 2", None),
    ]
    assert split("SELECT 'C:\\'; SELECT 1") == [("SELECT 'C:\\'", "SELECT ?"), ("SELECT 1", "SELECT 1")]
    # One statement with standard_conforming_strings, and two without.
    ambiguous = "SELECT '\\''; COMMIT; --'"
    assert split(ambiguous) == [(ambiguous, None)]
