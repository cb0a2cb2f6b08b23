"""Projects as publishers: what owners may do, what slots keep, and streams that outlive sleep."""

from __future__ import annotations

import os
import random
import signal
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Protocol

import psycopg
import pytest

from harness import metrics, runbooks
from harness.cluster import RELEASE, ROOT, Cluster, OgelError, pg_manifest, wait_until
from harness.consumers import Publisher, Recvlogical, Subscriber, debezium
from harness.keys import create_key
from test_hosts import another_host
from twin import wire
from twin.wire import Message, Turn

DENIED = "42501"


class Consumer(Protocol):
    def ids(self) -> list[int]: ...


@pytest.fixture(scope="module")
def shared(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


def ask(connection: psycopg.Connection, query: str) -> str:
    """The SQLSTATE of a simple query, which is all that a WAL sender takes; empty when it succeeds."""
    result = connection.pgconn.exec_(query.encode())
    return (result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or b"").decode()


def all_have(ids: list[int], *consumers: Consumer) -> None:
    """Exactly these, in this order. Nothing here wakes the publisher."""
    wait_until(lambda: all(len(one.ids()) >= len(ids) for one in consumers), f"all have {len(ids)} rows")
    for consumer in consumers:
        assert consumer.ids() == ids, type(consumer).__name__


def test_owners_get_logical_replication_and_nothing_else(shared: Cluster) -> None:
    # The guard rests on a message for the log, which these settings would not let come.
    shop = Publisher(shared, "guarded", publishes=False, log_min_messages="panic", wal_level="replica")
    key = create_key(shop.api, "tried", "--right", "write", "-p", "guarded")
    refused = {"project": {"name": "other", "settings": {"enable_logical_replication": True}}}
    assert key.send("PATCH", f"/api/v2/projects/{shop.id}", refused)[0] == 403, "and it switches nothing on"
    with pytest.raises(psycopg.OperationalError, match="ogel project publish"):
        psycopg.connect(shop.url, replication="database")
    # Whoever took this setting away again would leave the owners their REPLICATION, without the guard.
    unguarded = {"endpoint": {"settings": {"pg_settings": {"OGEL.Owners_Publish": "on"}}}}
    assert "ogel project publish" in shop.api.refusal("PATCH", shop.path, unguarded)
    shop.sql("CREATE ROLE guest LOGIN CREATEDB PASSWORD 'guest'")
    with psycopg.connect(shop.direct(user="guest", password="guest"), autocommit=True) as guest:
        guest.execute("CREATE DATABASE of_guest")
    shared.ogel("project", "publish", "guarded")
    shared.ogel("role", "create", "second", "-p", "guarded")
    assert shop.sql("SHOW wal_level") == [("logical",)]
    shop.sql("CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'; GRANT CREATE ON DATABASE guarded TO reader")
    replicating = shop.sql("SELECT rolname FROM pg_roles WHERE rolreplication AND NOT rolsuper ORDER BY 1")
    assert replicating == [("guarded",), ("reader",), ("second",)]
    off = {"project": {"settings": {"enable_logical_replication": False}}}
    assert "cannot be disabled" in shop.api.refusal("PATCH", f"/projects/{shop.id}", off)

    physical = [
        "START_REPLICATION PHYSICAL 0/1000000",
        "START_REPLICATION SLOT ogel 0/1000000",
        "CREATE_REPLICATION_SLOT p PHYSICAL",
        "READ_REPLICATION_SLOT ogel",
        "BASE_BACKUP",
        "UPLOAD_MANIFEST",
    ]
    for place, kind in [(shop.url, "database"), (shop.direct(), "database"), (shop.direct(), "true")]:
        with psycopg.connect(place, replication=kind) as owner:
            assert [ask(owner, command) for command in physical] == [DENIED] * len(physical)
            assert (ask(owner, "IDENTIFY_SYSTEM"), ask(owner, "DROP_REPLICATION_SLOT ogel")) == ("", "55006")
    with psycopg.connect(shop.direct(), replication="database") as owner:
        for query, expected in [
            ("SET log_replication_commands = off", DENIED),
            ("SELECT pg_create_physical_replication_slot('p')", DENIED),
            ("SELECT * FROM pg_copy_physical_replication_slot('ogel', 'p')", DENIED),
            ("SELECT pg_copy_physical_replication_slot('ogel', 'p', true)", DENIED),
            ("SELECT pg_replication_slot_advance('ogel', pg_current_wal_lsn())", "55006"),
            ("CREATE_REPLICATION_SLOT l LOGICAL plpgsql", DENIED),
            ("CREATE_REPLICATION_SLOT l LOGICAL pgoutput", ""),
        ]:
            assert ask(owner, query) == expected, query
    assert list(shop.slots()) == ["l"]
    with psycopg.connect(shop.direct(user="reader", password="reader")) as reader:
        for what in ["ALL TABLES", "TABLES IN SCHEMA public"]:
            assert ask(reader, f"CREATE PUBLICATION p FOR {what}") == DENIED


PUBLICATIONS = [
    "CREATE SCHEMA a; CREATE SCHEMA b; CREATE TABLE a.x (id int, v int); CREATE TABLE b.y (id int, v int)",
    "INSERT INTO a.x VALUES (1, 1); UPDATE a.x SET v = 2",
    "CREATE PUBLICATION whole FOR ALL TABLES",
    "UPDATE a.x SET v = 3",
    "ALTER PUBLICATION whole ADD TABLES IN SCHEMA a",
    "ALTER PUBLICATION whole SET TABLES IN SCHEMA a",
    "DROP PUBLICATION whole",
    "CREATE PUBLICATION part FOR TABLES IN SCHEMA a, a, TABLE b.y WHERE (v > 1)",
    "UPDATE a.x SET v = 4",
    "ALTER PUBLICATION part ADD TABLES IN SCHEMA a",
    "ALTER PUBLICATION part ADD TABLES IN SCHEMA missing",
    "ALTER PUBLICATION part ADD TABLES IN SCHEMA pg_catalog",
    "ALTER PUBLICATION missing ADD TABLES IN SCHEMA a",
    "ALTER PUBLICATION part SET TABLES IN SCHEMA b, CURRENT_SCHEMA",
    "UPDATE a.x SET v = 5",
    "ALTER PUBLICATION part ADD TABLE a.x (id)",
    "ALTER PUBLICATION part DROP TABLES IN SCHEMA b",
    "CREATE PUBLICATION narrow FOR TABLE b.y (id), TABLES IN SCHEMA a",
    "CREATE PUBLICATION narrow FOR TABLE b.y (id)",
    "ALTER PUBLICATION narrow ADD TABLES IN SCHEMA a",
    "ALTER PUBLICATION narrow SET TABLES IN SCHEMA a",
    "DROP SCHEMA a CASCADE",
]


def test_publications_of_an_owner_are_those_of_a_superuser(shared: Cluster) -> None:
    """The superuser of `main` takes PostgreSQL's own way."""
    shared.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    shop = Publisher(shared, "publications")

    def story(connection: psycopg.Connection) -> list[Any]:
        tables = "SELECT * FROM pg_publication_tables ORDER BY 1, 2, 3"
        return [(query, ask(connection, query), connection.execute(tables).fetchall()) for query in PUBLICATIONS]

    with shared.connect() as superuser, psycopg.connect(shop.url, autocommit=True) as owner:
        assert story(owner) == story(superuser)
        owner.execute(
            """CREATE FUNCTION who() RETURNS bool IMMUTABLE LANGUAGE plpgsql
                   AS $$ BEGIN RAISE 'run by %', current_user; END $$;
               CREATE DOMAIN checked AS int CHECK (who())"""
        )
        with pytest.raises(psycopg.Error, match="run by publications"):
            owner.execute("CREATE PUBLICATION p FOR TABLES IN SCHEMA b, TABLE t WHERE ('{1}'::checked[] IS NULL)")


def test_a_slot_that_keeps_too_much_is_lost_in_the_open(shared: Cluster, tmp_path: Path) -> None:
    shop = Publisher(shared, "bounded", True, **{"max_slot_wal_keep_size": "48MB", "ogel.state_save_interval": "1"})
    with Recvlogical(shop, tmp_path, "feed"):
        shop.wait_until_read("feed")
        assert shop.slots()["feed"]["is_active"]

    def write(megabytes: int) -> None:
        shop.sql(
            f"SELECT pg_logical_emit_message(true, 'x', repeat('x', 1 << 20)) FROM generate_series(1, {megabytes})"
        )

    def warning() -> str:
        return " ".join(one["warning"] for one in shop.api.ask("GET", "/ogel/v1/troubles")["slots"])

    write(26)
    shop.api.ask("POST", f"{shop.path}/suspend")
    (slot,) = shared.ogel("slot", "list", "-p", "bounded")["slots"]
    assert (slot["consumer"], slot["state"], slot["held_bytes"] >> 20) == ("pg_recvlogical", "behind", 26)
    assert 'its consumer "pg_recvlogical"' in warning() and "48 MiB" in warning()
    assert shop.is_asleep(), "looking wakes nothing"
    write(40)
    wait_until(lambda: shop.slots()["feed"]["state"] == "lost", "the slot is lost while its compute runs")
    assert "slot feed of bounded/main is invalidated" in shared.ogel("status")["health"]
    shop.sql("INSERT INTO t VALUES (1)")
    shop.api.ask("POST", f"{shop.path}/restart")
    with Recvlogical(shop, tmp_path, "feed") as late:
        assert "has been invalidated" in late.error()
    with pytest.raises(OgelError, match="feed"):
        shared.ogel("slot", "drop", "fed", "-p", "bounded")
    assert "no slot" in shop.api.refusal("DELETE", f"/ogel/v1/projects/{shop.id}/branches/{shop.branch}/slots/ogel")
    assert shared.ogel("slot", "drop", "feed", "-p", "bounded")["slots"] == [] and warning() == ""


def test_a_slot_moves_on_in_a_short_wake(shared: Cluster, tmp_path: Path) -> None:
    """By itself PostgreSQL writes the first record to which a slot can move 15 seconds after its start."""
    shop = Publisher(shared, "brief")
    with Recvlogical(shop, tmp_path, "feed") as feed:
        shop.wait_until_read("feed")
        ((before,),) = shop.sql("INSERT INTO t VALUES (1) RETURNING pg_current_wal_insert_lsn()")
        all_have([1], feed)
        shop.api.ask("POST", f"{shop.path}/restart")
        shop.wait_until_read("feed")
        ((after,),) = shop.sql("INSERT INTO t VALUES (2) RETURNING pg_current_wal_insert_lsn()")
        moved = f"""SELECT restart_lsn < '{after}' FROM pg_replication_slots
                    WHERE slot_name = 'feed' AND restart_lsn > '{before}'"""
        found = wait_until(lambda: shop.sql(moved), "the slot lets go of what is confirmed")
        assert found == [(True,)], "it has moved to the start, and has not waited for a later record"


def test_replication_off_is_an_ordinary_session(shared: Cluster) -> None:
    shop = Publisher(shared, "ordinary", publishes=False)
    with psycopg.connect(shop.url, replication="off", autocommit=True) as client:
        assert client.execute("SELECT 1", prepare=True).fetchall() == [(1,)]
        shop.api.ask("POST", f"{shop.path}/suspend")
        assert client.execute("SELECT 1", prepare=True).fetchall() == [(1,)]


def test_streams_outlive_sleep_stop_and_kill(shared: Cluster, tmp_path: Path) -> None:
    # Changes of the catalog would fill the 64 kB and have the prepared transaction streamed, which keeps it awake.
    # Autovacuum makes some, and so does the first look at a compute's metrics, which creates an extension.
    settings = {"logical_decoding_work_mem": "64kB", "max_prepared_transactions": "2", "autovacuum": "off"}
    shop = Publisher(shared, "sleeper", True, **settings)
    shop.sql("INSERT INTO t VALUES (1); CREATE PUBLICATION everything FOR ALL TABLES")
    (host,) = (node["http_port"] for node in shared.ogel("status")["nodes"] if node["name"] == "host")
    metrics.of(host, f"/v1/computes/{shop.endpoint}/metrics")
    shop.sleeps_after(1)
    with Subscriber(shop, ", streaming = on") as stock, Recvlogical(shop, tmp_path, "text", "--two-phase") as text:
        shop.wait_until_read("text")
        shop.sql("BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'two'")
        shop.wait_until_asleep()
        assert (text.ids(), stock.ids()) == ([2], [1])
        shop.sql("COMMIT PREPARED 'two'")
        shop.sql("INSERT INTO t SELECT n, repeat('x', 200000 / n) FROM generate_series(3, 2000) AS n")
        shop.api.ask("POST", f"{shop.path}/restart")
        shop.sql("INSERT INTO t VALUES (2001)")
        all_have(list(range(1, 2002)), stock)
        all_have(list(range(2, 2002)), text)
        kill(shop)
        shop.sql("INSERT INTO t VALUES (2002)")
        all_have(list(range(1, 2003)), stock)
        all_have(list(range(2, 2003)), text)
        assert text.text().count("COMMIT PREPARED 'two'") == 1


def kill(shop: Publisher) -> None:
    """Its PostgreSQL, while no stream is within a transaction; returns when the next one runs."""
    shop.sleeps_after(-1)
    shop.sql("SELECT")
    rest = """SELECT bool_and(coalesce(sent_lsn = pg_current_wal_flush_lsn(), false))
              FROM pg_replication_slots LEFT JOIN pg_stat_replication ON pid = active_pid
              WHERE database IS NOT NULL"""
    wait_until(lambda: shop.sql(rest) == [(True,)], "all is sent")
    pid = shop.postmaster()
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: shop.postmaster() not in (None, pid), "another one runs")
    shop.sleeps_after(1)


@pytest.mark.heavy
def test_what_is_written_past_the_proxy_is_delivered_before_the_sleep(shared: Cluster, tmp_path: Path) -> None:
    shop = Publisher(shared, "direct")
    shop.sql("ALTER TABLE t ADD at timestamptz DEFAULT '2030-01-01 00:00+00'")
    with Recvlogical(shop, tmp_path, "text") as text, psycopg.connect(shop.direct(), autocommit=True) as job:
        shop.wait_until_read("text")
        job.execute("ALTER ROLE direct SET timezone = 'Asia/Tokyo'")
        shop.sleeps_after(1)

        others = "SELECT backend_type FROM pg_stat_activity WHERE usename = 'direct' AND pid <> pg_backend_pid()"
        # It looks again after four seconds, and then not before the sleep.
        for state in ([], [("walsender",)], []):
            wait_until(lambda: job.execute(others).fetchall() == state, f"the others are {state}")  # noqa: B023
        job.execute("INSERT INTO t VALUES (1)")
        job.close()
        shop.wait_until_asleep()
        assert text.ids() == [1]
        assert "'2030-01-01 00:00:00+00'" in text.text(), "the stream keeps the settings with which it began"
        text.stop()
        assert shop.is_asleep(), "a consumer that leaves wakes nothing"


@pytest.mark.slow
def test_a_stream_that_cannot_go_on_exactly_gets_an_error(shared: Cluster, tmp_path: Path) -> None:
    shop = Publisher(shared, "broken")
    shop.sql("CREATE ROLE reader LOGIN REPLICATION PASSWORD 'reader'")
    as_reader = psycopg.conninfo.make_conninfo(shop.url, user=f"reader.{shop.endpoint}", password="reader")
    with ExitStack() as stack:
        names = ["dropped", "moved", "reset"]
        readers = {name: stack.enter_context(Recvlogical(shop, tmp_path, name)) for name in names}
        revoked = stack.enter_context(Recvlogical(shop, tmp_path, "revoked", url=as_reader))
        job = stack.enter_context(psycopg.connect(shop.direct(), autocommit=True))
        idle = stack.enter_context(psycopg.connect(shop.url, replication="database"))
        tied = stack.enter_context(psycopg.connect(shop.url, replication="database", application_name="tied"))
        assert (
            ask(idle, "SET work_mem = '7MB'")
            == ask(tied, "CREATE_REPLICATION_SLOT brief TEMPORARY LOGICAL pgoutput")
            == ""
        )
        assert ask(tied, "IDENTIFY_SYSTEM") == ""
        shop.wait_until_read(*names, "revoked")
        shop.sleeps_after(1)
        senders = "SELECT application_name FROM pg_stat_replication WHERE application_name NOT LIKE 'ogel%'"
        wait_until(lambda: job.execute(senders).fetchall() == [("tied",)], "all let go that have no tie")
        job.execute("ALTER ROLE reader NOREPLICATION; INSERT INTO t VALUES (1)")
        job.execute(
            "SELECT pg_drop_replication_slot('dropped'), pg_replication_slot_advance('moved', pg_current_wal_lsn())"
        )
        assert 'slot "dropped" does not exist' in readers["dropped"].error()
        assert "another client consumed" in readers["moved"].error()
        assert "permission denied" in revoked.error()
        assert idle.pgconn.exec_(b"SHOW work_mem").get_value(0, 0) == b"7MB"
        all_have([1], readers["reset"])
        shop.sleeps_after(-1)
        shared.ogel("branch", "reset", "main", "-p", "broken", "--to", shop.sql("SELECT now()::text")[0][0])
        assert "reset or restored" in readers["reset"].error()


@pytest.mark.slow
def test_the_manual(shared: Cluster, tmp_path: Path) -> None:
    path = f"{RELEASE}:{pg_manifest()['patched']}/bin:{os.environ['PATH']}"
    steps = runbooks.blocks(ROOT / "docs/logical-replication.md")["publish"]
    env = {**os.environ, "PATH": path, "OGEL_DIR": str(shared.dir)}
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", steps], env=env, cwd=tmp_path, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert "table public.orders: INSERT: id[integer]:1" in done.stdout and "dropped slot feed" in done.stdout


def probes() -> list[Turn]:
    """What pgjdbc makes of Debezium's probes: a statement gets a name at its fifth use, and binary results then."""

    def run(statement: str, *, rows: int = 0, binary: bool = False) -> tuple[Message, ...]:
        formats = b"\0\1\0\1" if binary else b"\0\0"
        bind = wire.message("B", b"\0" + wire.name(statement) + bytes(4) + formats, f"Bind({statement!r})")
        described = () if rows or binary else (wire.describe("P", ""),)
        return bind, *described, wire.execute("", rows), wire.SYNC

    def begun(*messages: Message) -> Turn:
        return wire.turn(wire.simple("BEGIN"), *messages, times=2)

    commit = wire.turn(*run("S_1", rows=1))
    return [
        begun(wire.parse("", "SELECT 1"), *run("")),
        wire.turn(wire.parse("S_1", "COMMIT"), *commit.messages),
        begun(wire.parse("S_2", "SELECT 1"), *run("S_2")),
        commit,
        wire.turn(wire.simple("SELECT 1")),
        begun(wire.close("S", "S_0"), *run("S_2", binary=True)),
        commit,
    ]


@pytest.mark.slow
def test_debeziums_probes_wake_nothing_and_get_postgresqls_answers(shared: Cluster) -> None:
    shop = Publisher(shared, "probed", publishes=False)
    *_, select, commit = probes()
    write = wire.turn(wire.simple("INSERT INTO t VALUES (1)"))
    rollback, count = wire.turn(wire.simple("ROLLBACK")), wire.turn(wire.simple("SELECT count(*) FROM t"))
    # A transaction that began as a probe is a real one, and the server has the statements that the probes have made.
    work = [select, write, count, rollback, count, select, count, commit]

    def connect(url: str, name: str) -> wire.Client:
        client = wire.Client(psycopg.conninfo.make_conninfo(url, sslmode="disable", application_name=name), {})
        client.say(count)
        return client

    with closing(connect(shop.direct(), "direct")) as direct:
        expected = [direct.say(turn) for turn in probes() + work]
    with closing(connect(shop.url, "Debezium General")) as prober, closing(connect(shop.url, "other")) as other:
        heard = [prober.say(turn) for turn in probes()]
        shop.sleeps_after(1)
        shop.api.ask("POST", f"{shop.path}/suspend")
        shop.api.ask("POST", f"{shop.path}/start")
        wait_until(lambda: prober.say(select) and prober.say(commit) and shop.is_asleep(), "it sleeps")
        assert [prober.say(select), prober.say(commit)] == heard[-2:] and shop.is_asleep()
        shop.sleeps_after(-1)
        assert heard + [prober.say(turn) for turn in work] == expected
        shop.api.ask("POST", f"{shop.path}/suspend")
        assert other.say(wire.turn(wire.simple("SELECT 1"))) and not shop.is_asleep(), "anybody else wakes it so"


def seconds_until_asleep(*projects: Publisher) -> list[float]:
    """From now, for each."""
    began, took = time.monotonic(), dict[str, float]()

    def all_sleep() -> bool:
        took.update(
            {one.name: time.monotonic() - began for one in projects if one.name not in took and one.is_asleep()}
        )
        return len(took) == len(projects)

    wait_until(all_sleep, "they sleep")
    return [took[one.name] for one in projects]


@pytest.mark.heavy
@pytest.mark.timeout(7200)
def test_three_consumers_live_through_a_hundred_sleeps(cluster: Cluster, tmp_path: Path) -> None:
    """None of them connects a second time. SLEEPS and SEED choose another life."""
    sleeps, seed = int(os.environ.get("SLEEPS") or 100), int(os.environ.get("SEED") or random.randrange(1 << 32))
    print(f"SEED={seed}")
    chance, ids = random.Random(seed), list[int]()
    shop = Publisher(cluster, "shop", logical_decoding_work_mem="64kB")
    alone = Publisher(cluster, "alone")
    shop.sql("CREATE PUBLICATION everything FOR ALL TABLES")
    # Before the consumers connect: their last changes would be waited for until they are confirmed, up to 30 seconds.
    shop.sleeps_after(1)
    alone.sleeps_after(1)
    compared_s, more_wakes = list[list[float]](), 0

    def write() -> None:
        count = chance.choice([1, 1, 1, 5, 600])
        shop.sql(f"INSERT INTO t SELECT n, repeat('x', 100) FROM generate_series({len(ids) + 1}, {len(ids) + count}) n")
        ids.extend(range(len(ids) + 1, len(ids) + count + 1))

    with ExitStack() as stack:
        consumers = three_consumers_of_a_sleeper(shop, stack, tmp_path)
        for number in range(sleeps):
            before, is_rough = shop.wakes(), number % 10 == 3 or number == sleeps // 2
            is_compared = not is_rough and (number < 10 or number % 10 == 0)
            with ThreadPoolExecutor() as threads:
                beside = threads.submit(alone.sql, "INSERT INTO t SELECT count(*) FROM t") if is_compared else None
                write() if chance.random() < 0.9 else shop.sql("SELECT")
            if is_rough:
                all_have(ids, *consumers)
                move(shop, stack, tmp_path) if number == sleeps // 2 else kill(shop)
                write()
            if beside:
                beside.result()
                compared_s.append(seconds_until_asleep(shop, alone))
            shop.wait_until_asleep()
            all_have(ids, *consumers)
            shop.wait_until_asleep()
            more_wakes += 0 if is_rough else shop.wakes() - before - 1
            print(f"sleep {number + 1}: {len(ids)} rows", flush=True)
    with_s, without_s = (statistics.median(times) for times in zip(*compared_s, strict=True))
    recalls = cluster.log("control-plane").count("reconnecting logical replication streams")
    print(
        f"asleep {with_s:.1f} s after a write with consumers, {without_s:.1f} s without (medians of {len(compared_s)})"
    )
    print(f"{sleeps} sleeps: {recalls} times streams were called back, {more_wakes} wakes more than writes")
    assert with_s <= 2 * without_s + 4 and recalls <= 1 + sleeps // 2
    # Debezium reads the catalog at its first change after a wake. On a busy machine the database may sleep by then.
    assert more_wakes <= 1 + sleeps // 2


def three_consumers_of_a_sleeper(shop: Publisher, stack: ExitStack, folder: Path) -> list[Consumer]:
    """Returns when the database has slept under them for 20 seconds, in which Debezium probes and all ask for news."""
    stock = stack.enter_context(Subscriber(shop, ", streaming = parallel"))
    text, engine = stack.enter_context(Recvlogical(shop, folder, "text")), stack.enter_context(debezium(shop, folder))
    streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND application_name !~ '^ogel'"
    wait_until(lambda: engine.ids() == [] and shop.sql(streaming) == [(3,)], "all three stream", 300)

    (port,) = (node["http_port"] for node in shop.cluster.ogel("status")["nodes"] if node["name"] == "proxy")

    def answered_probes() -> float:
        return sum(metrics.of(port)["ogel_proxy_probes_total"].values.values())

    # Until its first probe it may still read the catalog.
    wait_until(answered_probes, "Debezium probes")
    shop.wait_until_asleep()
    wakes, probed = shop.wakes(), answered_probes()
    for _ in range(2):
        stock.wait_for_keepalive()
    wait_until(lambda: answered_probes() > probed, "Debezium probes again")
    assert shop.is_asleep() and shop.wakes() == wakes, "consumers wake nothing"
    return [text, stock, engine]


def move(shop: Publisher, stack: ExitStack, folder: Path) -> None:
    """Its host hangs until it runs on another one."""

    def hosts() -> dict[str, tuple[str, int]]:
        listed = shop.api.ask("GET", "/ogel/v1/hosts")["hosts"]
        return {host["address"]: (host["state"], host["computes"]) for host in listed}

    shop.sleeps_after(-1)
    shop.sql("SELECT")
    (own,) = hosts()
    other = stack.enter_context(another_host(shop.cluster, folder / "key"))
    wait_until(lambda: other in hosts(), "the other host is known")
    shop.cluster.chaos("stop", "host")
    wait_until(lambda: hosts() == {own: ("lost", 0), other: ("answers", 1)}, "the compute runs elsewhere")
    shop.cluster.chaos("resume", "host")
    wait_until(lambda: hosts()[own][0] == "answers", "the host is back")
    shop.sleeps_after(1)
