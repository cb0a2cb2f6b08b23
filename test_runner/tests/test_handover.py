"""Planned restarts, in a cluster that requires TLS between its services. `make test-kubernetes` measures the pauses."""

import json
import os
import re
import shutil
import signal
import socket
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import steady_load
from harness.cluster import RELEASE, OgelError, wait_until
from harness.exported import OWNER, Exported, held
from harness.servers import Servers


class World:
    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.until_ready(*servers.of_kind("host"))
        created = servers.ogel("project", "create", "shop")
        path = f"/projects/{created['project']['id']}/endpoints"
        self.endpoint = f"{path}/{servers.ogel('api', path)['endpoints'][0]['id']}"
        self.url = servers.ogel("url", "-p", "shop")["connection_string"]
        servers.sql(steady_load.TABLES, self.url)

    def is_ready(self, name: str) -> bool:
        try:
            return bool(self.servers.http(name, "/rolloutz"))
        except urllib.error.HTTPError:
            return False

    def until_ready(self, *names: str) -> None:
        wait_until(lambda: all(map(self.is_ready, names)), f"{names} can take over")

    def roll(self, *names: str, erases: bool = False) -> None:
        for name in names:
            self.servers.stop(name)
            if erases:
                shutil.rmtree(self.servers.dir / name)
            self.servers.start(name)
            self.until_ready(name)

    def configure(self, setting: str) -> None:
        self.servers.ogel("compute", "restart", "-p", "shop", "--pg-setting", setting)

    def paused(self) -> list[str]:
        known = {"life": 1, "servers": {}}
        return list(self.servers.http("control-plane-1", "/ogel/v1/pauses", "POST", known)["endpoints"])

    def compute_url(self) -> str:
        [(host, port)] = self.servers.sql("SELECT host(inet_server_addr()), inet_server_port()", self.url)
        return psycopg.conninfo.make_conninfo(self.url, host=host, port=port, user="shop")

    def host(self) -> str:
        [(address,)] = self.servers.sql("SELECT host(inet_server_addr())", self.url)
        return next(name for name in self.servers.of_kind("host") if self.servers.ip(name) == address)


def start_world() -> Iterator[World]:
    servers = Servers(hosts=2)
    try:
        yield World(servers.require_tls().start())
    finally:
        servers.remove()


world = pytest.fixture(start_world, scope="module", name="world")
own_world = pytest.fixture(start_world, name="own_world")


@pytest.mark.parametrize("cause", ["move", "setting", "publishing"])
def test_a_restart_waits_for_a_transaction_and_keeps_its_session(world: World, cause: str) -> None:
    servers, host = world.servers, world.host()
    restart = {
        "move": lambda: world.roll(host),
        "setting": lambda: world.configure("max_connections=90"),
        "publishing": lambda: servers.ogel("project", "publish", "shop"),
    }[cause]
    with servers.connect(world.url) as session, ThreadPoolExecutor() as pool:
        [(started,)] = session.execute("SELECT pg_postmaster_start_time()")
        session.execute(f"SET work_mem = '7MB'; CREATE UNLOGGED TABLE t_{cause} (i int)")
        with session.transaction():
            session.execute(f"INSERT INTO t_{cause} VALUES (42)")
            restarted = pool.submit(restart)
            wait_until(lambda: world.endpoint.split("/")[-1] in world.paused(), "clients are held")
        restarted.result()
        state = f"SELECT i, current_setting('work_mem'), pg_postmaster_start_time() > %s FROM t_{cause}"
        assert session.execute(state, (started,)).fetchall() == [(42, "7MB", True)]
    assert (world.host() != host) or cause != "move"


def test_sessions_end_if_a_restart_empties_unlogged_tables(world: World) -> None:
    servers, fill = world.servers, "INSERT INTO large SELECT generate_series(1, 60000)"
    world.configure("ogel.unlogged_save_limit=0")
    with servers.connect(world.url) as session:
        session.execute(f"CREATE UNLOGGED TABLE large (i int); {fill}")
        world.roll(world.host())
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("TABLE large")
    servers.sql(fill, world.url)
    assert "warning" in servers.ogel("api", "-X", "POST", f"{world.endpoint}/suspend")
    servers.sql("DROP TABLE large", world.url)
    assert "warning" not in servers.ogel("api", "-X", "POST", f"{world.endpoint}/suspend")


def test_a_pageserver_hands_its_projects_over_and_gets_a_share_back(world: World) -> None:
    def counts() -> list[int]:
        return [one["projects"] for one in world.servers.ogel("pageserver", "list")["pageservers"]]

    world.until_ready("pageserver-1", "pageserver-2")
    assert not steady_load.during(world.url, lambda: world.servers.stop("pageserver-1"), clients=2).errors
    assert counts() == [0, 2]
    assert {move["reason"] for move in world.servers.ogel("pageserver", "list")["moves"]} == {"drain"}
    world.servers.start("pageserver-1")
    wait_until(lambda: counts() == [1, 1], "it has its share again")


def test_every_safekeeper_loses_its_disk_in_turn(world: World) -> None:
    names = world.servers.of_kind("safekeeper")
    assert not steady_load.during(world.url, lambda: world.roll(*names, erases=True), clients=2).errors


def test_a_proxy_ends_sessions_between_transactions(world: World) -> None:
    servers = world.servers
    with servers.connect(world.url) as pinned, servers.connect(world.url) as busy:
        pinned.execute("CREATE TEMP TABLE t ()")
        with busy.transaction():
            busy.execute("CREATE TABLE last AS SELECT 42")
            (proxy := servers.processes["proxy-1"]).send_signal(signal.SIGTERM)
            with pytest.raises(psycopg.errors.AdminShutdown):
                wait_until(lambda: not pinned.execute("SELECT"), "the session ends")
        assert proxy.wait() == 0
        with pytest.raises(psycopg.errors.AdminShutdown):
            busy.execute("SELECT")
    assert servers.start("proxy-1").sql("TABLE last", world.url) == [(42,)]


def test_large_values_cancellations_and_notifications_pass_through_tls(world: World) -> None:
    servers, value = world.servers, ssl.RAND_bytes(12 << 20)
    with servers.connect(world.url) as session, servers.connect(world.url) as listener:
        listener.execute("LISTEN news")
        session.execute("CREATE TABLE blob AS SELECT %b::bytea", (value,))
        servers.ogel("api", "-X", "POST", f"{world.endpoint}/restart")
        assert session.execute("TABLE blob", binary=True).fetchone() == (value,)
        session.execute("NOTIFY news, 'restarted'")
        assert [one.payload for one in listener.notifies(timeout=60, stop_after=1)] == ["restarted"]
        with ThreadPoolExecutor() as pool:
            sleeping = pool.submit(session.execute, "SELECT pg_sleep(100)")
            sleeps = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            wait_until(lambda: servers.sql(sleeps, world.url), "the statement runs")
            session.cancel_safe()
        assert isinstance(sleeping.exception(), psycopg.errors.QueryCanceled)


def test_a_compute_answers_all_tls_records_of_one_packet(world: World) -> None:
    """After the first response, the other requests are in OpenSSL's buffer, and the socket is empty."""
    with world.servers.connect(world.compute_url()) as session, socket.socket(fileno=os.dup(session.fileno())) as tcp:
        session.execute("CREATE TABLE pipelined (n int)")
        session.pgconn.enter_pipeline_mode()
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        # Only the last statement writes, because a commit sets the latch, which would end a wrong wait.
        for statement in [*[b"SELECT"] * 50, b"INSERT INTO pipelined VALUES (42)"]:
            session.pgconn.send_query_params(statement, [])
            session.pgconn.pipeline_sync()
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)
        try:
            wait_until(lambda: world.servers.sql("TABLE pipelined", world.url) == [(42,)], "the last one commits", 30)
        finally:
            session.close()


def test_a_dump_is_imported_through_tls(world: World) -> None:
    (world.servers.dir / "dump.sql").write_text("CREATE TABLE t AS SELECT 42;")
    world.servers.ogel("import", "dump.sql", "-p", "imported")
    assert world.servers.sql("TABLE t", world.servers.ogel("url", "-p", "imported")["connection_string"]) == [(42,)]
    world.servers.ogel("project", "delete", "imported", "--permanent", "--yes")


def test_no_service_accepts_plaintext(world: World) -> None:
    servers, token = world.servers, (world.servers.keys / "control-plane/admin.token").read_text()
    storage = [f"postgresql://ogel:{token}@{servers.wire_address(name)}" for name in ("safekeeper-1", "pageserver-1")]
    for url in [*storage, world.compute_url()]:
        servers.connect(url, sslmode="require").close()
        with pytest.raises(psycopg.OperationalError):
            servers.connect(url, sslmode="disable")
    for name in servers.names:
        assert urllib.request.urlopen(f"http://{servers.http_address(name)}/metrics").status == 200
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(f"http://{servers.http_address(name)}/v1/status")
        assert refusal.value.code == 403


def test_certificates_are_reloaded_and_verified(world: World) -> None:
    servers, address = world.servers, (world.servers.ip("safekeeper-3"), 7676)
    before = ssl.get_server_certificate(address)
    (servers.keys / "tls/tls.key").write_text("damaged")
    world.configure("work_mem=5MB")
    assert servers.run("compute", "restart", "-p", "shop", "--pg-setting", "ssl=off").returncode == 1
    servers.ogel("keys", "tls", str(servers.keys), "--renew")
    assert before != ssl.get_server_certificate(address) == (servers.keys / "tls/tls.crt").read_text()
    servers.ogel("keys", "tls", "foreign")
    servers.env["safekeeper-3"] = {"OGEL_CLUSTER_TLS_DIR": f"{servers.dir}/foreign/tls"}
    servers.stop("safekeeper-3")
    servers.start("safekeeper-3")
    assert servers.run("status").returncode == 3
    shutil.copytree(servers.keys / "tls", servers.dir / "foreign/tls", dirs_exist_ok=True)
    world.until_ready("safekeeper-3")


def test_the_signing_key_is_replaced_without_restarting_a_service(own_world: World) -> None:
    servers, new = own_world.servers, own_world.servers.dir / "new-keys"
    servers.ogel("keys", "platform", str(new))
    old_token, public = (servers.keys / "control-plane/admin.token").read_text(), (new / "storage/keys.pub").read_text()
    for file in servers.keys.glob("*/keys.pub"):
        file.write_text(file.read_text() + public)
    for file in [new / "control-plane/key", *new.glob("*/*.token"), *new.glob("*/keys.pub")]:
        file.replace(servers.keys / file.relative_to(new))
    servers.ogel("project", "create", "later")
    servers.sql("CREATE TABLE t ()", servers.ogel("url", "-p", "later")["connection_string"])
    with pytest.raises(psycopg.OperationalError):
        servers.connect(f"postgresql://ogel:{old_token}@{servers.wire_address('safekeeper-1')}")


def test_two_empty_safekeepers_form_no_quorum(own_world: World) -> None:
    servers, lost = own_world.servers, ["safekeeper-1", "safekeeper-2"]
    servers.kill(*lost)
    for name in lost:
        shutil.rmtree(servers.dir / name)
    servers.start(*lost)
    assert not any(map(own_world.is_ready, lost))
    wait_until(
        lambda: all("two-lost" in json.dumps(servers.http(one, "/v1/rollout")) for one in lost), "both are checked"
    )
    for name in lost:
        assert not own_world.is_ready(name) and servers.http(name, "/v1/status")["timelines"] == []
    assert servers.run("status").returncode == 3


@pytest.mark.slow
def test_a_replaced_disk_that_returns_is_a_failure(own_world: World) -> None:
    servers, name = own_world.servers, "safekeeper-1"
    servers.stop(name)
    old = (servers.dir / name).rename(servers.dir / "old")
    own_world.roll(name)
    servers.stop(name)
    shutil.rmtree(servers.dir / name)
    old.rename(servers.dir / name)
    servers.start(name)
    wait_until(lambda: "not a member" in str(servers.ogel("status")["problems"]), "the status reports it", 60)
    assert not own_world.is_ready(name)


@pytest.mark.slow
def test_sessions_end_if_the_last_host_empties_unlogged_tables(own_world: World) -> None:
    own_world.configure("ogel.unlogged_save_limit=0")
    own_world.servers.stop("host-2")
    with own_world.servers.connect(own_world.url) as session:
        session.execute("CREATE UNLOGGED TABLE t AS SELECT 42")
        own_world.roll("host-1")
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("TABLE t")


@pytest.mark.heavy
def test_a_moved_branch_resumes_while_another_waits_for_a_transaction(own_world: World) -> None:
    """One move must finish within the five seconds that the other waits, so this test cannot run beside others."""
    servers = own_world.servers
    servers.stop("host-2")
    servers.ogel("branch", "create", "dev", "-p", "shop")
    url = servers.ogel("url", "-p", "shop", "-b", "dev")["connection_string"]
    ids = {one["id"] for one in servers.ogel("api", own_world.endpoint.rpartition("/")[0])["endpoints"]}
    with servers.connect(own_world.url) as one, servers.connect(url) as other:
        for session in (one, other):
            session.execute("BEGIN; CREATE TABLE t AS SELECT 42")
        own_world.roll("host-2")
        servers.processes["host-1"].send_signal(signal.SIGTERM)
        wait_until(lambda: ids <= set(own_world.paused()), "both are paused", 30)
        for session in (one, other):
            session.execute("COMMIT")
            moved = session.execute("SELECT *, host(inet_server_addr()) FROM t").fetchall()
            assert moved == [(42, servers.ip("host-2"))]


@pytest.mark.slow
def test_a_move_does_not_wait_for_the_upload_of_the_catalog(own_world: World) -> None:
    servers, host = own_world.servers, own_world.host()
    uploads = servers.dir / "remote/control"
    with servers.connect(own_world.url) as session:
        kept = uploads.rename(servers.dir / "control")
        uploads.touch()
        servers.stop(host)
        assert session.execute("SELECT host(inet_server_addr())").fetchone() != (servers.ip(host),)
        assert 'ogel_duty_failures_total{duty="handover"} 0' in servers.http("control-plane-1", "/metrics")
    uploads.unlink()
    kept.rename(uploads)


def test_a_stop_without_a_quorum_warns_of_its_loss(own_world: World) -> None:
    own_world.servers.sql("CREATE UNLOGGED TABLE t AS SELECT 42", own_world.url)
    own_world.servers.kill("safekeeper-1", "safekeeper-2")
    suspend = f"{own_world.endpoint}/suspend"
    with pytest.raises(OgelError, match="UNLOGGED_ROWS_AT_RISK"):
        own_world.servers.ogel("api", "-X", "POST", suspend)
    assert "warning" in own_world.servers.ogel("api", "-X", "POST", f"{suspend}?accept_loss=true")


def test_a_starting_replica_gets_a_changed_setting(request: pytest.FixtureRequest) -> None:
    servers = Servers(pageservers=1)
    request.addfinalizer(servers.remove)
    world = World(servers.start())
    [replica] = re.findall(r"postgres\S+://\S+", servers.run("replica", "create", "-p", "shop").stdout)
    endpoints = world.endpoint.rpartition("/")[0]
    ids = {one["id"] for one in servers.ogel("api", endpoints)["endpoints"]}
    for one in ids:
        servers.ogel("api", "-X", "POST", f"{endpoints}/{one}/suspend")
    servers.freeze("pageserver-1")
    with ThreadPoolExecutor() as pool:
        level = pool.submit(servers.sql, "SHOW wal_level", replica)
        wait_until(lambda: ids & {one["id"] for one in servers.http("host-1", "/v1/computes")["computes"]}, "it starts")
        servers.ogel("project", "publish", "shop")
        servers.thaw("pageserver-1")
    assert level.result() == [("logical",)]


@pytest.mark.slow
def test_an_export_finds_and_follows_its_pageserver(own_world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    servers, copy = own_world.servers, Exported(own_world.servers.dir / "export")
    servers.sql("CREATE TABLE t AS SELECT generate_series(1, 5000) i", own_world.url)
    own_world.until_ready("pageserver-1", "pageserver-2")
    servers.ogel("pageserver", "move", "shop", "2")
    branch = re.findall(r"--(?:tenant|timeline)=\w+", servers.run("export", "main", "x", "-p", "shop").stderr)
    for name in ("OGEL_CLUSTER_TLS_DIR", "OGEL_SAFEKEEPERS"):
        monkeypatch.setenv(name, servers.variables("host-1")[name])
    for name in ("OGEL_AUTH_TOKEN", "OGEL_FOLLOWER_TOKEN"):
        monkeypatch.setenv(name, (servers.keys / "control-plane/admin.token").read_text().strip())
    monkeypatch.setenv("OGEL_PAGESERVER", ",".join(map(servers.wire_address, servers.of_kind("pageserver"))))
    command = [RELEASE / "compute", "export", copy.folder, "--follow", *branch, *OWNER]
    with held(command, copy.folder) as (process, progress):
        servers.stop("pageserver-2")
        messages = progress.read().strip()
        assert process.wait() == 0, messages
    monkeypatch.setenv("HOME", str(copy.folder))  # libpq looks for a client certificate there
    settings = copy.folder / "postgresql.conf"
    verified = f"user=follower sslmode=verify-ca sslrootcert={servers.keys}/tls/ca.crt"
    settings.write_text(settings.read_text().replace("user=follower", verified))
    servers.sql("INSERT INTO t VALUES (0)", own_world.url)
    with copy.running():
        wait_until(lambda: copy.sql("SELECT count(*) FROM t", database="shop") == [(5001,)], "the standby has all rows")
