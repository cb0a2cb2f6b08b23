"""Clients share the connections of a compute, and cannot tell: the same scripts give the same answers with one connection for all as with one for each."""

from __future__ import annotations

import os
import re
import select
import socket
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, Callable, Iterator

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import Cluster, wait_until

Connect = Callable[..., psycopg.Connection]


@pytest.fixture(scope="module")
def ways(cluster_environment: dict[str, str]) -> Iterator[tuple[Connect, Connect]]:
    """How to connect to one project: directly, and through a proxy that shares from the first connection on."""
    cluster = Cluster(environment=cluster_environment)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OGEL_POOL_SIZE", "1")
        try:
            cluster.up()
            login, endpoint = read_url(cluster.ogel("project", "create", "shop")["connection_string"])
            (path,) = cluster.dir.glob("host/computes/*/lives/*/socket/.s.PGSQL.*[0-9]")
            login["autocommit"] = True

            def direct(**others: Any) -> psycopg.Connection:
                return psycopg.connect(**{**login, "port": int(path.suffix[1:]), **others})

            def pooled(**others: Any) -> psycopg.Connection:
                return psycopg.connect(**{**login, "options": f"endpoint={endpoint}", **others})

            yield direct, pooled
        finally:
            cluster.remove()


def ask(connection: psycopg.Connection, query: str, *parameters: Any, **options: Any) -> Any:
    """The first row; of a failure, its SQLSTATE."""
    try:
        cursor = connection.execute(query, parameters or None, **options)
        return cursor.fetchone() if cursor.description else cursor.statusmessage
    except psycopg.Error as error:
        return error.sqlstate


def times(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """A time without a zone means another moment to each."""
    ask(first, "SET TimeZone = 'Asia/Tokyo'")
    ask(second, "SET TimeZone = 'UTC'")
    for client in [first, second, first]:
        yield ask(client, "SELECT extract(epoch FROM '2026-01-01 00:00'::timestamptz)::bigint + %s::int", 1, prepare=True)


def names(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """Both call their statements the same, and use a name again."""
    for text, client in [("1", first), ("2", second), ("3", second), ("4", first)]:
        yield client.pgconn.prepare(b"s", f"SELECT {text}".encode()).status
        yield client.pgconn.exec_prepared(b"s", []).get_value(0, 0)
    yield ask(first, "DEALLOCATE s")
    yield ask(second, "SELECT 5")
    yield first.pgconn.prepare(b"s", b"SELECT 6").status
    yield ask(second, "DEALLOCATE ALL")
    yield second.pgconn.prepare(b"s", b"SELECT 7").status
    yield first.pgconn.exec_prepared(b"s", []).get_value(0, 0)
    yield second.pgconn.exec_prepared(b"s", []).get_value(0, 0)


def begun_anew(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """All statements end, and one is prepared in the same breath."""
    for client, text in [(first, b"1"), (second, b"2"), (first, b"3"), (second, b"4")]:
        client.pgconn.enter_pipeline_mode()
        client.pgconn.send_query_params(b"DEALLOCATE ALL", [])
        client.pgconn.send_prepare(b"s", b"SELECT " + text)
        client.pgconn.pipeline_sync()
        client.pgconn.flush()
        statuses: list[Any] = []
        while psycopg.pq.ExecStatus.PIPELINE_SYNC not in statuses:
            result = client.pgconn.get_result()
            statuses += [result.status] if result else []
        client.pgconn.exit_pipeline_mode()
        yield statuses
        yield client.pgconn.exec_prepared(b"s", []).get_value(0, 0)
    yield first.pgconn.exec_prepared(b"s", []).get_value(0, 0)


def prepared_by_sql(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """A statement outlives its table, and finds the next one of that name."""
    yield ask(first, "CREATE TABLE p AS SELECT 1 AS a")
    yield ask(first, "PREPARE q AS SELECT a FROM p;")
    yield ask(first, "DROP TABLE p")
    yield ask(second, "SELECT 2")
    yield ask(first, "EXECUTE q")
    yield ask(second, "CREATE TABLE p AS SELECT 3 AS a")
    yield ask(first, "EXECUTE q")
    yield ask(first, "SELECT statement FROM pg_prepared_statements")
    yield ask(second, "DROP TABLE p")


def numbers(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """The last number of a sequence is one's own."""
    yield ask(first, "CREATE TABLE counted (a int GENERATED ALWAYS AS IDENTITY)")
    yield ask(second, "SELECT lastval()")
    for _ in range(2):
        yield ask(first, "INSERT INTO counted DEFAULT VALUES")
        yield ask(second, "SELECT lastval()")
        yield ask(first, "SELECT lastval()")
    yield ask(first, "DROP TABLE counted")


def types(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """Types and functions can be as temporary as tables."""
    yield ask(first, "CREATE TYPE pg_temp.mood AS ENUM ('sad')")
    yield ask(second, "SELECT 'sad'::mood")
    yield ask(first, "SELECT 'sad'::mood")


def temporary(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """So are temporary tables, and all else that a session has."""
    yield ask(first, "CREATE TEMP TABLE mine AS SELECT 1 AS a")
    yield ask(second, "SELECT a FROM mine")
    yield ask(second, "CREATE TEMP TABLE mine AS SELECT 2 AS a")
    yield ask(first, "SELECT a FROM mine")
    yield ask(first, "DROP TABLE mine")
    yield ask(second, "SELECT a FROM mine")
    yield ask(second, "DISCARD ALL")
    yield ask(first, "SELECT pg_try_advisory_lock(7)")
    yield ask(second, "SELECT pg_try_advisory_lock(7)")
    yield ask(second, "SELECT pg_advisory_unlock(7)")
    yield ask(first, "SELECT pg_advisory_unlock(7)")


def settings(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """What was set is one's own, and what was rolled back is not."""
    yield ask(first, "SET search_path = 'pg_catalog'")
    yield ask(first, "SELECT set_config('app.tenant', 'a', false)")
    yield ask(second, "SHOW search_path")
    yield ask(second, "SET ROLE pg_read_all_data")
    yield ask(first, "SELECT current_user, current_setting('app.tenant')")
    yield ask(second, "SELECT current_user")
    with first.transaction(force_rollback=True):
        yield ask(first, "SET search_path = 'x'")
        yield ask(second, "SHOW search_path")
    yield ask(first, "SHOW search_path")
    yield ask(second, "RESET ROLE")
    yield ask(second, "SELECT current_user")
    yield ask(first, "SET SESSION AUTHORIZATION shop; SET ROLE pg_read_all_data")
    yield ask(second, "SELECT current_user")
    yield ask(first, "SELECT current_user")


def functions(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """What one's literals mean, and what functions in C have set, is nobody else's."""
    yield ask(first, "CREATE EXTENSION pg_trgm")
    yield ask(first, """CREATE FUNCTION opening() RETURNS float8 LANGUAGE plpgsql AS $$
        BEGIN RETURN extract(epoch FROM '2026-01-01 00:00'::timestamptz); END $$""")
    yield ask(first, "SET TimeZone = 'Asia/Tokyo'")
    for client in [first, second, first]:
        yield ask(client, "SELECT opening()")
    yield ask(first, "SELECT set_limit(0.95)")
    for client in [first, second, first]:
        yield ask(client, "SELECT 'abcd' % 'abce', show_limit()")
    yield ask(second, "DROP FUNCTION opening; DROP EXTENSION pg_trgm")


def transactions(first: psycopg.Connection, second: psycopg.Connection) -> Iterator[Any]:
    """A transaction is alone on its connection, however it ends."""
    yield ask(first, "CREATE TABLE t (a int)")
    yield ask(first, "BEGIN")
    yield ask(first, "INSERT INTO t VALUES (1)")
    yield ask(second, "SELECT count(*) FROM t")
    yield ask(first, "SELECT 1 / 0")
    yield ask(second, "SELECT count(*) FROM t")
    yield ask(first, "SELECT 1")
    yield ask(first, "COMMIT")
    yield ask(second, "SELECT count(*) FROM t")
    with second.cursor().copy("COPY t FROM STDIN") as copy:
        yield ask(first, "SELECT count(*) FROM t")
        copy.write_row([5])
    yield ask(first, "SELECT a FROM t")
    yield ask(second, "DROP TABLE t")


@pytest.mark.parametrize("script", [types, times, names, begun_anew, prepared_by_sql, numbers, temporary, settings, functions, transactions], ids=lambda script: script.__name__)
def test_two_clients_hear_what_they_would_hear_alone(ways: tuple[Connect, Connect], script: Callable[..., Iterator[Any]]):
    heard = []
    for connect in ways:
        with connect() as first, connect() as second:
            heard.append(list(script(first, second)))
    direct, pooled = heard
    assert pooled == direct


def test_a_new_client_has_the_settings_of_its_role(ways: tuple[Connect, Connect]):
    for connect in ways:
        with connect() as first:
            for value in ["5MB", "6MB"]:
                ask(first, f"ALTER ROLE shop SET work_mem = '{value}'")
                with connect() as second:
                    assert ask(second, "SHOW work_mem") == (value,)
            ask(first, "ALTER ROLE shop RESET ALL")
            ask(first, "SET app.tenant = 'mine'")
        with connect() as second:
            assert ask(second, "SELECT current_setting('app.tenant', true)") == (None,)


def test_a_client_keeps_the_settings_that_it_has_begun_with(ways: tuple[Connect, Connect]):
    """Whatever its role gets meanwhile: times would be stored with another meaning."""
    shown = "SELECT current_setting('TimeZone'), current_setting('search_path'), extract(epoch FROM '2026-01-01 00:00'::timestamptz)::bigint"
    for connect in ways:
        with connect() as first, ExitStack() as at_the_end:
            before = ask(first, shown)
            at_the_end.callback(ask, first, "ALTER ROLE shop RESET ALL")
            ask(first, "ALTER ROLE shop SET TimeZone = 'Asia/Tokyo'")
            ask(first, "ALTER ROLE shop SET search_path = 'pg_catalog'")
            with connect() as second:
                after = ask(second, shown)
                assert after != before and after[0] == "Asia/Tokyo"
                for _ in range(2):
                    assert ask(first, shown) == before
                    assert ask(second, shown) == after
                ask(first, "RESET ALL")
                assert ask(first, shown) == before


def test_a_write_after_a_pause_is_answered_by_itself(ways: tuple[Connect, Connect]):
    """The server has ended meanwhile. Who has something that only it had ends with it, as on a connection of its own."""
    direct, pooled = ways
    with pooled() as owner, direct() as alone:
        ask(owner, "CREATE ROLE resting LOGIN PASSWORD 'resting'")
        ask(owner, "ALTER ROLE resting SET idle_session_timeout = '300ms'")
        ask(owner, "CREATE TABLE written (a int)")
        ask(owner, "GRANT ALL ON written TO resting")

        def is_over() -> bool:
            return ask(alone, "SELECT count(*) FROM pg_stat_activity WHERE usename = 'resting'") == (0,)

        with pooled(user="resting", password="resting", sslmode="disable") as client:
            for number in range(3):
                assert ask(client, "INSERT INTO written VALUES (%s) RETURNING a", number) == (number,)
                wait_until(is_over, "its server has ended")
                assert select.select([client.fileno()], [], [], 0.1)[0] == [], "it has heard of it"
            assert ask(client, "CREATE TEMP TABLE mine ()") == "CREATE TABLE"
            wait_until(is_over, "its server has ended")
            with pytest.raises(psycopg.OperationalError, match="idle-session timeout"):
                client.execute("INSERT INTO written VALUES (7)")
        assert ask(owner, "SELECT count(*) FROM written") == (3,)
        ask(owner, "DROP TABLE written; DROP ROLE resting")


@pytest.mark.slow
def test_clients_that_call_themselves_differently_share_a_server(ways: tuple[Connect, Connect]):
    direct, pooled = ways
    with direct() as alone:
        others = "SELECT count(*) FROM pg_stat_activity WHERE usename = current_user AND pid <> pg_backend_pid()"
        wait_until(lambda: ask(alone, others) == (0,), "servers that clients before have needed have ended")
    with pooled(application_name="one") as first, pooled(application_name="the other's \\") as second:
        seen = set()
        for client in [first, second] * 3:
            process, name = ask(client, "SELECT pid, application_name FROM pg_stat_activity WHERE pid = pg_backend_pid()")
            assert name == client.info.parameter_status("application_name") == client.info.get_parameters()["application_name"]
            assert ask(client, "SHOW application_name") == (name,)
            seen.add(process)
        assert len(seen) == 1


def test_a_role_has_as_many_connections_as_it_may(ways: tuple[Connect, Connect]):
    """Whoever comes then is refused at once, and nobody else notices."""
    _direct, pooled = ways
    with pooled() as owner:
        ask(owner, "CREATE ROLE few LOGIN PASSWORD 'few' CONNECTION LIMIT 2")
        few = {"user": "few", "password": "few"}
        with pooled(**few) as first, pooled(**few) as second:
            for client in [first, second]:
                ask(client, "BEGIN")
            with pytest.raises(psycopg.OperationalError, match="too many connections for role"):
                pooled(**few).execute("SELECT 1")
            with pooled(application_name="another") as other:
                assert ask(other, "SELECT 1") == (1,)
            for client in [first, second]:
                ask(client, "COMMIT")
        # Those who have gone do not count, though nobody else can use what they leave.
        for encoding in ["UTF8", "LATIN1", "LATIN9"]:
            with pooled(**few, client_encoding=encoding) as client:
                assert ask(client, "SELECT 1") == (1,)
        ask(owner, "DROP ROLE few")


def take_server_of(client: psycopg.Connection, ways: tuple[Connect, Connect]) -> None:
    """Others come until they have it. On a busy machine they get servers of their own first."""
    (process,), encodings = ask(client, "SELECT pg_backend_pid()"), ["LATIN1", "LATIN2", "LATIN3", "LATIN4", "LATIN5", "LATIN9"]
    direct, pooled = ways
    with ExitStack() as others:
        alone = others.enter_context(direct())

        def has_ended() -> bool:
            if encodings:
                ask(others.enter_context(pooled(client_encoding=encodings.pop())), "SELECT 1")
            return ask(alone, "SELECT count(*) FROM pg_stat_activity WHERE pid = %s", process) == (0,)

        wait_until(has_ended, "the client has let go of its server")


@pytest.mark.parametrize("change", ["PASSWORD 'first'", "CONNECTION LIMIT 0", "RENAME TO renamed"])
def test_a_session_that_was_let_in_stays_in(ways: tuple[Connect, Connect], change: str):
    """Tools that deploy set the same password again and again."""
    _direct, pooled = ways
    guest_role = "guest_" + re.sub(r"\W", "", change).lower()  # what SQL says of a role is known elsewhere after a second
    with pooled() as owner:
        ask(owner, f"CREATE ROLE {guest_role} LOGIN PASSWORD 'first'")
        with pooled(user=guest_role, password="first") as guest:
            identity = ask(guest, "SELECT session_user::text::regrole::oid, system_user")
            take_server_of(guest, ways)
            assert ask(owner, f"ALTER ROLE {guest_role} {change}") == "ALTER ROLE"
            name = "renamed" if "RENAME" in change else guest_role
            assert ask(guest, "SELECT current_user, session_user") == (name, name)
            assert ask(guest, "SELECT session_user::text::regrole::oid, system_user") == identity
            assert ask(guest, "SELECT client_addr IS NOT NULL FROM pg_stat_activity WHERE pid = pg_backend_pid()") == (True,)
            if "first" not in change:
                with pytest.raises(psycopg.OperationalError, match="password authentication failed|not permitted to log in|too many connections"):
                    pooled(user=guest_role, password="first").execute("SELECT 1")
            take_server_of(guest, ways)
            assert ask(owner, f"DROP ROLE {name}") == "DROP ROLE"
            with pytest.raises(psycopg.OperationalError, match="role with OID .* does not exist"):
                guest.execute("SELECT 1")


def test_a_role_that_was_chosen_stays_chosen_under_another_name(ways: tuple[Connect, Connect]):
    for connect in ways:
        with connect() as first, connect() as second:
            ask(first, "CREATE ROLE writers")
            ask(first, "GRANT writers TO shop")
            ask(second, "SET ROLE writers")
            ask(first, "ALTER ROLE writers RENAME TO authors")
            assert ask(second, "SELECT current_user, session_user") == ("authors", "shop")
            ask(second, "RESET ROLE")
            ask(first, "DROP ROLE authors")


def copy_a_row(client: psycopg.Connection) -> None:
    with client.cursor().copy("COPY counted (b) FROM STDIN") as copy:
        copy.write("3\n")


@pytest.mark.parametrize("leave", [
    # Identity columns take their numbers without a function that somebody calls.
    "INSERT INTO counted (b) VALUES (2)",
    "UPDATE counted SET a = DEFAULT",
    "WITH new AS (INSERT INTO counted (b) VALUES (2) RETURNING a) SELECT count(*) FROM new",
    "MERGE INTO counted USING (VALUES (7)) v (b) ON false WHEN NOT MATCHED THEN INSERT (b) VALUES (v.b)",
    "ALTER TABLE counted ADD c int GENERATED ALWAYS AS IDENTITY",
    "SELECT nextval(pg_get_serial_sequence('counted', 'a'))",
    copy_a_row,
    lambda client: ask(client, "SELECT %s::int", 7, prepare=False),
    lambda client: ask(client, "SELECT %s::int", 7, prepare=True),
])
def test_the_next_client_meets_nothing_of_the_last_one(ways: tuple[Connect, Connect], leave: str | Callable[[psycopg.Connection], None]):
    _direct, pooled = ways
    with pooled() as client:
        ask(client, "CREATE TABLE counted (a int GENERATED BY DEFAULT AS IDENTITY, b int)")
        ask(client, "INSERT INTO counted VALUES (-1, 1)")
    with pooled() as first:
        (process,) = ask(first, "SELECT pg_backend_pid()")
        first.execute(leave) if isinstance(leave, str) else leave(first)
    with pooled() as second:
        unnamed = second.pgconn.exec_prepared(b"", [b"7"])
        assert unnamed.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"26000"
        assert ask(second, "SELECT lastval()") == "55000"
        assert ask(second, "SELECT count(*) FROM pg_prepared_statements") == (0,)
        assert ask(second, "SELECT pg_backend_pid()") == (process,), "they share a server"
        ask(second, "DROP TABLE counted")


def test_the_answer_to_the_last_words_arrives(ways: tuple[Connect, Connect]):
    """A query and the good-bye in one packet."""
    _direct, pooled = ways
    with pooled(sslmode="disable") as client:
        descriptor = socket.socket(fileno=client.pgconn.socket)
        text = b"SELECT 'all of it'\0"
        descriptor.sendall(b"Q" + struct.pack("!I", len(text) + 4) + text + b"X" + struct.pack("!I", 4))
        descriptor.settimeout(30)
        said = b""
        while piece := descriptor.recv(4096):
            said += piece
        descriptor.detach()
        assert b"all of it" in said and said.endswith(READY)


def message(tag: bytes, *texts: bytes, end: bytes = b"") -> bytes:
    body = b"".join(text + b"\0" for text in texts) + end
    return tag + struct.pack("!I", len(body) + 4) + body


READY = b"Z\0\0\0\5I"
INSERT = message(b"P", b"", b"INSERT INTO half VALUES (7)", end=b"\0\0") + message(b"B", b"", b"", end=b"\0" * 6) + message(b"E", b"", end=b"\0" * 4)


@pytest.mark.parametrize("says_good_bye", [True, False])
@pytest.mark.parametrize("said", [
    message(b"Q", b"INSERT INTO half VALUES (7), (8)")[:-2],
    message(b"Q", b"COPY half FROM STDIN") + message(b"d", end=b"7\n"),
    INSERT + message(b"H"),
], ids=["half a message", "a copy", "a pipeline"])
def test_who_goes_in_the_middle_leaves_nothing_behind(ways: tuple[Connect, Connect], said: bytes, says_good_bye: bool):
    """Neither words that the next client completes, nor locks that it waits for."""
    _direct, pooled = ways
    with pooled() as client:
        ask(client, "CREATE TABLE half (a int)")
    first = pooled(sslmode="disable")
    descriptor = socket.socket(fileno=first.pgconn.socket)
    descriptor.sendall(said)
    if not says_good_bye:
        descriptor.shutdown(socket.SHUT_RDWR)
    descriptor.detach()
    first.close()
    with pooled() as client:
        assert ask(client, "SELECT 42") == (42,)
        ask(client, "SET lock_timeout = '30s'")
        assert ask(client, "ALTER TABLE half ADD b int") == "ALTER TABLE"
        assert ask(client, "SELECT count(*) FROM half") == (0,)
        ask(client, "DROP TABLE half")


def test_a_copy_that_fails_at_once_binds_nobody(ways: tuple[Connect, Connect]):
    """As tokio-postgres begins one: with a Sync behind the statement, which the server answers if it does not come to copying."""
    _direct, pooled = ways
    with pooled(sslmode="disable") as client:
        ask(client, "CREATE VIEW seen AS SELECT 1 AS a")
        copy = message(b"P", b"", b"COPY seen FROM STDIN", end=b"\0\0") + message(b"B", b"", b"", end=b"\0" * 6)
        with socket.socket(fileno=os.dup(client.fileno())) as descriptor:
            descriptor.settimeout(30)
            for rest in [b"", message(b"f", b"no") + message(b"S")]:
                descriptor.sendall(copy + message(b"E", b"", end=b"\0" * 4) + message(b"S"))
                said = b""
                while not said.endswith(READY):
                    said += descriptor.recv(4096)
                assert b"G\0\0\0" in said and b"C42809" in said
                descriptor.sendall(rest)
                assert not rest or descriptor.recv(4096) == READY
        take_server_of(client, ways)
        assert ask(client, "DROP VIEW seen") == "DROP VIEW"


@pytest.mark.slow
def test_hundreds_work_at_once(ways: tuple[Connect, Connect]):
    """More than the compute takes connections, each with settings and statements of its own."""
    _direct, pooled = ways
    with pooled() as client:
        ask(client, "CREATE TABLE work (client int, turn int, tenant text)")
    clients, turns, all_are_here = 200, 10, threading.Barrier(200)

    def work(number: int) -> None:
        with pooled() as client:
            client.execute("SELECT set_config('app.tenant', %s, false)", [str(number)])
            all_are_here.wait(120)
            for turn in range(turns):
                with client.transaction():
                    query = "INSERT INTO work VALUES (%s, %s, current_setting('app.tenant')) RETURNING tenant::int"
                    assert client.execute(query, [number, turn], prepare=True).fetchone() == (number,)

    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(work, range(clients)))
    with pooled() as client:
        assert ask(client, "SELECT count(*), count(DISTINCT (client, turn)), count(*) FILTER (WHERE tenant <> client::text) FROM work") == (2000, 2000, 0)
