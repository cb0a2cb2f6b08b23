"""What the compute tells the proxy of a session: what it leaves out, a client loses when it changes its server."""

from __future__ import annotations

import re

import psycopg
import pytest

from harness.cluster import Cluster


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    """One for all tests of this file."""
    return module_cluster.up()


def connect(cluster: Cluster) -> psycopg.Connection:
    """As the proxy does."""
    return psycopg.connect(cluster.url(), autocommit=True, options="-c ogel.reports_session=on")


def parts(connection: psycopg.Connection) -> list[str]:
    """All that it tells."""
    value = connection.info.parameter_status("ogel.session")
    assert value is not None
    return value.split("\1")


def report(connection: psycopg.Connection) -> tuple[str, list[str]]:
    """The tie, and the statements."""
    tie, *others = parts(connection)
    return tie, [statement for statement in others if statement[0] > "\4"]


def news(connection: psycopg.Connection, query: str) -> list[str]:
    """What is told once, and of sequences. A number makes the same news differ."""
    connection.execute(query)
    return [re.sub(r"\d+", "N", part) for part in parts(connection)[1:] if part[0] <= "\4"]


TIES = [
    ("a temporary table", "CREATE TEMP TABLE t (a serial)", "DROP TABLE t"),
    ("a temporary table", "CREATE TEMP TABLE t ON COMMIT DELETE ROWS AS SELECT 1", "DISCARD TEMP"),
    ("a temporary function", "CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql RETURN 1", "DISCARD ALL"),
    (
        "a temporary function",
        "CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql RETURN 1",
        "DROP FUNCTION pg_temp.f",
    ),
    ("a temporary type", "CREATE TYPE pg_temp.mood AS ENUM ('sad')", "DROP TYPE mood"),
    ("a temporary type", "CREATE TYPE pg_temp.pair AS (a int, b int)", "DISCARD TEMP"),
    ("a temporary type", "CREATE DOMAIN pg_temp.positive AS int CHECK (value > 0)", "DROP DOMAIN positive"),
    ("a temporary object", 'CREATE COLLATION pg_temp.plain FROM "C"', "DROP COLLATION pg_temp.plain"),
    ("an open cursor", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "CLOSE c"),
    ("LISTEN in another encoding", "SET client_encoding = latin1; LISTEN news", "UNLISTEN *; RESET client_encoding"),
    ("LISTEN on many channels", "".join(f"LISTEN c{number};" for number in range(1001)), "UNLISTEN *"),
    # The proxy takes LISTEN for the only tie when it is told.
    ("an advisory lock", "LISTEN news; SELECT pg_advisory_lock(1)", "DISCARD ALL"),
    ("an advisory lock", "SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"),
    (
        "an advisory lock",
        "DO 'BEGIN PERFORM pg_try_advisory_lock_shared(1, 2); END'",
        "SELECT pg_advisory_unlock_all()",
    ),
    (
        "a replication origin",
        "SELECT pg_replication_origin_create('far'); SELECT pg_replication_origin_session_setup('far')",
        "SELECT pg_replication_origin_session_reset()",
    ),
    (
        "a temporary replication slot",
        "SELECT pg_create_physical_replication_slot('passing', false, true)",
        "SELECT pg_drop_replication_slot('passing')",
    ),
]


# The next random numbers are known. The function has the name of hypopg's, whose indexes only this process has.
LASTING_TIES = [
    ("setseed()", "SELECT setseed(0.5)"),
    ("a seed", "SET seed = 0.5; SELECT random()"),
    ("a hypothetical index", "SELECT hypopg_create_index(0.3)"),
    ("a connection of dblink", "SELECT dblink_connect('far', current_setting('app.url'))"),
    ("isn_weak()", "SELECT isn_weak(true)"),
]


def test_a_tie_lasts_exactly_as_long_as_its_cause(cluster: Cluster):
    cluster.sql("CREATE FUNCTION hypopg_create_index(real) RETURNS real LANGUAGE c AS '$libdir/pg_trgm', 'set_limit'")
    cluster.sql("CREATE EXTENSION dblink; CREATE EXTENSION isn")
    with connect(cluster) as connection:
        for tie, cause, end in TIES:
            assert report(connection)[0] == "", cause
            connection.execute(cause)
            assert report(connection)[0] == tie, cause
            connection.execute("SELECT 1")
            assert report(connection)[0] == tie, cause
            connection.execute(end)
            assert report(connection)[0] == "", end
        for passing in [
            "CREATE TEMP TABLE t (a int) ON COMMIT DROP",
            "SELECT pg_advisory_xact_lock(1)",
            "SELECT 1 INTO TEMP t; DROP TABLE t",
            "DECLARE c CURSOR FOR SELECT 1",
            "SET LOCAL work_mem = '1MB'",
        ]:
            with connection.transaction():
                connection.execute(passing)
            assert report(connection) == ("", []), passing
        for undone in [
            "CREATE TEMP TABLE t (a int)",
            "LISTEN news",
            "SET work_mem = '1MB'",
            "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
        ]:
            with connection.transaction(force_rollback=True):
                connection.execute(undone)
            assert report(connection) == ("", []), undone
    for tie, cause in LASTING_TIES:
        with connect(cluster) as connection:
            connection.execute("SELECT set_config('app.url', %s, false)", [cluster.url()])
            connection.execute(cause)
            assert report(connection)[0] == tie, cause
            connection.execute("DISCARD ALL")
            assert report(connection)[0] == tie, "it lasts as long as the session"


def test_another_session_gets_the_same_settings_and_statements(cluster: Cluster):
    name = 'Zoë\'s \\ "tenant"\n\U0001f418'
    with connect(cluster) as first, connect(cluster) as second:
        first.execute("CREATE ROLE somebody")
        first.execute("GRANT somebody TO postgres")
        first.execute("CREATE TABLE counted (a int)")
        first.execute("SELECT set_config('app.tenant', %s, false)", [name])
        first.execute("SET TimeZone = 'Asia/Tokyo'")
        first.execute(
            "INSERT INTO counted VALUES (1); PREPARE plus (int) AS SELECT $1 + 1; INSERT INTO counted VALUES (2)"
        )
        first.execute("SET ROLE somebody")
        tie, statements = report(first)
        assert tie == "" and len(statements) == 2
        for statement in statements:
            assert statement.isascii()
            assert "'ogel." not in statement, "during an upgrade, an older compute would refuse an unknown name"
            second.execute(statement.encode())
        shown = "SELECT current_setting('app.tenant'), current_setting('TimeZone'), current_user"
        assert second.execute(shown).fetchone() == first.execute(shown).fetchone() == (name, "Asia/Tokyo", "somebody")
        assert second.execute("EXECUTE plus (41)").fetchone() == (42,)
        assert report(second)[1] == statements
        second.execute("RESET ROLE")
        assert second.execute("SELECT count(*) FROM counted").fetchone() == (2,), (
            "what came with PREPARE is not done again"
        )
        second.execute("SET LOCAL ogel_proxy.placeholders = '-'; RESET ALL; DEALLOCATE plus")
        second.execute("DEALLOCATE plus")  # may be on another server
        assert report(second) == ("", [])


@pytest.mark.parametrize("setting", ["backslash_quote = off", "client_encoding = SJIS"])
def test_an_apostrophe_reaches_every_session(cluster: Cluster, setting: str):
    r"""Some refuse \'."""
    with connect(cluster) as first, connect(cluster) as second:
        first.execute("SET app.surname = 'O''Brien \\'")
        second.execute(f"SET {setting}")
        for statement in report(first)[1]:
            second.execute(statement.encode())
        assert second.execute("SHOW app.surname").fetchone() == ("O'Brien \\",)


def test_another_session_begins_with_the_same_settings(cluster: Cluster):
    """Whatever the role has got meanwhile. RESET goes back to them."""
    shown = "SELECT current_setting('TimeZone'), current_setting('search_path'), current_setting('bytea_output')"
    cluster.sql("""CREATE SCHEMA "schön & gut"; ALTER ROLE postgres SET search_path = "schön & gut", 'it''s'""")
    with connect(cluster) as first:
        before = first.execute(shown).fetchone()
        cluster.sql("ALTER ROLE postgres SET search_path = public; ALTER ROLE postgres SET bytea_output = escape")
        cluster.sql("ALTER DATABASE postgres SET TimeZone = 'Asia/Tokyo'")
        with connect(cluster) as second:
            assert second.execute(shown).fetchone() == ("Asia/Tokyo", "public", "escape") != before
            defaults = first.info.parameter_status("ogel.defaults")
            assert defaults and re.fullmatch(r"[\w=%.,+/$ -]+", defaults, re.ASCII)
            second.execute("SET TimeZone = 'Europe/Paris'")
            second.execute("SELECT set_config('ogel.defaults', %s, false)", [defaults])
            assert second.execute("SHOW TimeZone").fetchone() == ("Europe/Paris",)
            for _ in range(2):
                second.execute("RESET ALL")
                assert second.execute(shown).fetchone() == before
            assert report(second) == ("", [])
            for wrong in ["TimeZone=Nowhere", "TimeZone", "nothing=1 =", "%4="]:
                second.execute("SELECT set_config('ogel.defaults', %s, false)", [wrong])
                assert second.execute(shown).fetchone() == before
    cluster.sql("ALTER ROLE postgres RESET ALL; ALTER DATABASE postgres RESET ALL")


def test_another_session_is_the_same_somebody(cluster: Cluster):
    """`session_authorization` resets `role`, so it comes first."""
    cluster.sql("CREATE ROLE reader; CREATE ROLE writer; GRANT reader TO writer")
    shown = "SELECT session_user, current_user, current_setting('work_mem')"
    with connect(cluster) as first:
        for set_it in [
            "SET SESSION AUTHORIZATION writer; SET ROLE reader; SET work_mem = '5MB'",
            "SET SESSION AUTHORIZATION writer",
            "SET SESSION AUTHORIZATION postgres; SET ROLE reader",
            "SET SESSION AUTHORIZATION writer; SET ROLE reader; SET ROLE NONE",
        ]:
            first.execute("RESET SESSION AUTHORIZATION; " + set_it)
            with connect(cluster) as second:
                for statement in report(first)[1]:
                    second.execute(statement.encode())
                assert second.execute(shown).fetchone() == first.execute(shown).fetchone(), set_it


def test_a_seed_goes_to_another_session_and_to_nobody_else(cluster: Cluster):
    numbers = "SELECT random(), random(1, 1000000), random_normal()"
    for set_it in ["SET seed = 0.5", "SELECT set_config('seed', '0.5', false)"]:
        with connect(cluster) as first, connect(cluster) as second, connect(cluster) as third:
            first.execute(set_it)
            tie, statements = report(first)
            assert tie == "" and len(statements) == 1
            second.execute(statements[0].encode())
            third.execute(set_it)
            third.execute("RESET ALL")  # as the proxy does before the next client comes
            assert report(third) == ("", [])
            expected = first.execute(numbers).fetchone()
            assert second.execute(numbers).fetchone() == expected != third.execute(numbers).fetchone()
            assert report(first) == report(second) == ("a seed", [])


def test_what_functions_in_c_set_is_told(cluster: Cluster):
    """They need no SET for it."""
    cluster.sql("CREATE EXTENSION pg_trgm")
    with connect(cluster) as connection:
        connection.execute("SELECT set_limit(0.95)")
        assert report(connection) == (
            "",
            ["SELECT pg_catalog.set_config(E'pg_trgm.similarity_threshold', E'0.95', false)"],
        )


# A function's literal, and settings by which it means something else.
LITERALS = [
    ("extract(epoch FROM '2026-01-01 00:00'::timestamptz)", "TimeZone = 'Asia/Tokyo'"),
    ("'01/02/2026'::date - '2026-01-01'::date", "DateStyle = 'ISO, DMY'"),
    ("extract(epoch FROM '-1 2:03:04'::interval)", "IntervalStyle = sql_standard"),
    ("('{NULL}'::text[])[1] IS NULL", "array_nulls = off"),
    ("(1 = NULL) IS NULL", "transform_null_equals = on"),
]


def test_literals_mean_what_they_mean_to_the_client_of_the_moment(cluster: Cluster):
    """Functions and prepared statements keep their plans, whoever comes next."""
    with connect(cluster) as connection:
        for number, (literal, setting) in enumerate(LITERALS):
            body = f"BEGIN RETURN {literal}; END"
            connection.execute(f"CREATE FUNCTION f{number}() RETURNS text LANGUAGE plpgsql AS $${body}$$")
            connection.execute(f"PREPARE p{number} AS SELECT ({literal})::text")

            def read(number: int = number) -> list[tuple]:
                asked = [f"SELECT f{number}()", f"EXECUTE p{number}"]
                return [row for query in asked for row in connection.execute(query)]

            before = read()
            connection.execute(f"SET {setting}")
            after = read()
            assert after[0] == after[1] != before[0], literal
            connection.execute("RESET ALL")
            assert read() == before, literal
            with connection.transaction():
                connection.execute(f"SET LOCAL {setting}")
                assert read() == after, literal
            assert read() == before, literal


def test_what_concerns_others_or_was_made_elsewhere_is_told(cluster: Cluster):
    with connect(cluster) as connection:
        connection.execute("CREATE TABLE counting (a int GENERATED ALWAYS AS IDENTITY, b serial)")
        assert news(connection, "PREPARE one AS SELECT 1") == []
        for _ in range(2):
            assert news(connection, "DEALLOCATE one") == ["\2N one"]
            assert connection.info.parameter_status("ogel.ended_statement") == "one"
        assert news(connection, "DEALLOCATE ALL") == ["\2N"]
        assert connection.info.parameter_status("ogel.ended_statement") == ""
        assert news(connection, "ALTER ROLE postgres SET work_mem = '5MB'") == ["\3N"]
        assert news(connection, "ALTER ROLE postgres RESET ALL") == ["\3N"]
        assert news(connection, "INSERT INTO counting DEFAULT VALUES") == ["\4"]
        assert news(connection, "SELECT 1") == ["\4"]
        assert news(connection, "DISCARD SEQUENCES") == []
        # Whoever may know a last number keeps its server as long as there are others.
        for quiet in ["CREATE TABLE plain (a int)", "ALTER TABLE plain ADD b int", "COPY plain FROM PROGRAM 'true'"]:
            assert news(connection, quiet) == [], quiet
        for taking in ["ALTER TABLE plain ADD c int GENERATED ALWAYS AS IDENTITY", "COPY counting FROM PROGRAM 'true'"]:
            assert news(connection, taking) == ["\4"], taking
            assert news(connection, "DISCARD SEQUENCES") == []
        assert news(connection, "SELECT nextval('counting_b_seq')") == ["\4"]
        assert news(connection, "DISCARD ALL") == ["\2N"]


def test_it_names_the_database_that_must_be_empty(cluster: Cluster):
    """Also one whose name is not ASCII, as its clients spell it."""
    commands = [
        ("CREATE DATABASE café", "template1"),
        ("CREATE DATABASE b ENCODING 'UTF8' TEMPLATE café", "café"),
        ("ALTER DATABASE b RENAME TO c", "b"),
        ("DROP DATABASE IF EXISTS café", "café"),
        ("DROP DATABASE c", "c"),
    ]
    with connect(cluster) as connection:
        for command, name in commands:
            connection.execute(command)
            assert connection.info.parameter_status("ogel.empty_database") == name


def test_others_pay_nothing(cluster: Cluster):
    with psycopg.connect(cluster.url(), autocommit=True) as connection:
        connection.execute("SET app.tenant = 'a'")
        connection.execute("DROP DATABASE IF EXISTS nothing")
        assert connection.info.parameter_status("ogel.session") is None
        assert connection.info.parameter_status("ogel.empty_database") is None
        with pytest.raises(psycopg.errors.InvalidSqlStatementName):
            connection.execute("DEALLOCATE nothing")


def test_a_client_has_a_name_as_if_it_had_connected_with_it(cluster: Cluster):
    with connect(cluster) as connection:

        def name() -> str:
            shown = connection.execute("SELECT application_name FROM pg_stat_activity WHERE pid = pg_backend_pid()")
            return shown.fetchall()[0][0]

        connection.execute("SELECT set_config('ogel.client_name', 'worker 1', false)")
        assert name() == "worker 1"
        assert report(connection) == ("", []), "the next client has its own"
        connection.execute("SET application_name = 'job 7'")
        connection.execute("SELECT set_config('ogel.client_name', 'worker 2', false)")
        assert name() == "job 7"
        connection.execute("DISCARD ALL")
        assert name() == "worker 2"


def test_what_would_be_read_otherwise_elsewhere_ties(cluster: Cluster):
    """A server reads a text once. What the client's encoding lacks could not even be told."""
    for text, setting, value in [
        ("'日本'", "client_encoding", "LATIN1"),
        (r"'a\nb'", "standard_conforming_strings", "off"),
    ]:
        with connect(cluster) as connection:
            connection.execute(f"PREPARE kept AS SELECT length({text})")
            assert report(connection)[0] == ""
            connection.execute(f"SET {setting} = {value}")
            assert report(connection)[0] == "a prepared statement"
            assert connection.execute("EXECUTE kept").fetchone() == (2 if "日" in text else 4,)
            connection.execute(f"RESET {setting}")
            assert report(connection)[0] == ""
    with connect(cluster) as connection:
        connection.execute("PREPARE 日本 AS SELECT 1")
        connection.execute("DEALLOCATE 日本; SET client_encoding = LATIN1")
        assert report(connection)[0] == ""
