"""A pooled client loses its access when an administrator ends it, and inherits nothing from a backend's last client."""

from __future__ import annotations

import base64
import os
import select
from contextlib import suppress
from typing import Any

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import PG_MAJORS, Cluster, wait_until
from harness.project import Project

# A statement that ends the access of a role, and the error of its next login.
LOCKOUTS = [
    ("ALTER ROLE {role} NOLOGIN", "not permitted to log in"),
    ("ALTER ROLE {role} PASSWORD 'another'", "password authentication failed"),
    ("ALTER ROLE {role} VALID UNTIL '2020-01-01'", "password authentication failed"),
    ("REVOKE {role}_group FROM {role}", "permission denied for database"),
    ("DROP ROLE {role}", "does not exist|password authentication failed"),
]


def value(connection: psycopg.Connection, query: str, *parameters: Any) -> Any:
    """The first value, or the SQLSTATE of an error that the session survives."""
    try:
        return connection.execute(query, parameters or None).fetchall()[0][0]
    except psycopg.ProgrammingError as error:
        return error.sqlstate


def connect_directly(project: Project) -> psycopg.Connection:
    """The proxy does not see what this session changes."""
    project.sql("SELECT 1")
    (socket,) = project.compute_dir().glob("lives/*/socket/.s.PGSQL.*[0-9]")
    return psycopg.connect(**{**read_url(project.url())[0], "port": socket.suffix[1:]}, autocommit=True)


def create_role(project: Project, owner: psycopg.Connection, role: str) -> dict[str, Any]:
    """Returns the login of a new role, which may connect only as a member of its group."""
    owner.execute(f"""
        REVOKE CONNECT ON DATABASE {project.name} FROM PUBLIC;
        CREATE ROLE {role}_group; GRANT CONNECT ON DATABASE {project.name} TO {role}_group;
        CREATE ROLE {role} LOGIN PASSWORD 'first' IN ROLE {role}_group""")
    return {"user": f"{role}.{project.endpoint()}", "password": "first"}


def wait_for_exit(owner: psycopg.Connection, pid: int) -> None:
    query = "SELECT count(*) FROM pg_stat_activity WHERE pid = %s"
    wait_until(lambda: value(owner, query, pid) == 0, "the backend exits")


def take_backend(client: psycopg.Connection, owner: psycopg.Connection) -> None:
    wait_for_exit(owner, value(client, "SELECT pg_backend_pid(), set_config('idle_session_timeout', '300ms', false)"))


def test_a_terminated_idle_client_is_disconnected(project: Project) -> None:
    with project.connect() as client, connect_directly(project) as owner:
        assert value(owner, "SELECT pg_terminate_backend(%s, 30000)", value(client, "SELECT pg_backend_pid()"))
        assert select.select([client], [], [], 10)[0], "the client is notified while it is idle"
        with pytest.raises(psycopg.errors.AdminShutdown):
            client.execute("SELECT 1")


def test_a_lockout_reaches_a_client_without_a_backend(project: Project) -> None:
    with connect_directly(project) as owner:
        for number, (lockout, error) in enumerate(LOCKOUTS):
            role = f"guest{number}"
            with project.connect(**create_role(project, owner, role)) as client:
                take_backend(client, owner)
                owner.execute(f"ALTER ROLE {role} PASSWORD 'first' CONNECTION LIMIT 0")
                assert value(client, "SELECT current_user") == role, "neither change is a lockout"
                take_backend(client, owner)
                owner.execute(lockout.format(role=role))
                with pytest.raises(psycopg.Error, match=error):
                    client.execute("SELECT 1")
                assert client.closed


def test_a_lockout_reaches_an_idle_listener(project: Project) -> None:
    with connect_directly(project) as owner:
        logins = [create_role(project, owner, f"guest{number}") for number in range(len(LOCKOUTS))]
        *locked_out, control = listeners = [project.connect(**login) for login in [*logins, {}]]
        pids = [value(listener, "SELECT pg_backend_pid()") for listener in listeners]
        for listener in listeners:
            listener.execute("LISTEN news")
        for pid in pids:
            wait_for_exit(owner, pid)
        for number, (listener, (lockout, _)) in enumerate(zip(locked_out, LOCKOUTS, strict=True)):
            assert len(list(listener.notifies(timeout=30 if number else 0, stop_after=number))) == number
            owner.execute(lockout.format(role=f"guest{number}"))
            owner.execute("NOTIFY news")
            with listener, pytest.raises(psycopg.OperationalError):
                list(listener.notifies(timeout=30, stop_after=1))
        with control:
            assert len(list(control.notifies(timeout=30, stop_after=len(LOCKOUTS)))) == len(LOCKOUTS)


def listen_without_backend(listener: psycopg.Connection, owner: psycopg.Connection) -> None:
    pid = value(listener, "SELECT pg_backend_pid()")
    listener.execute("LISTEN news")
    wait_for_exit(owner, pid)


def test_an_idle_listener_is_disconnected_when_its_password_expires(project: Project) -> None:
    with connect_directly(project) as owner, project.connect(**create_role(project, owner, "guest")) as listener:
        listen_without_backend(listener, owner)
        expiry = value(owner, "SELECT (now() + '2s')::text")
        owner.execute(f"ALTER ROLE guest VALID UNTIL '{expiry}'; NOTIFY news")
        owner.execute("SELECT pg_sleep_until(%s)", [expiry])
        owner.execute("NOTIFY news")
        with pytest.raises(psycopg.OperationalError):
            list(listener.notifies(timeout=30, stop_after=2))


def test_a_long_verifier_does_not_stop_notifications(shared_cluster: Cluster) -> None:
    """PostgreSQL 17 stores it in a TOAST table."""
    project = Project(shared_cluster, "long_verifier", pg_version=PG_MAJORS[-1])
    with connect_directly(project) as owner, project.connect() as listener:
        listen_without_backend(listener, owner)
        salt, key = (base64.b64encode(os.urandom(length)).decode() for length in (9000, 32))
        with suppress(psycopg.errors.ProgramLimitExceeded):  # in later versions
            owner.execute(f"CREATE ROLE guest LOGIN PASSWORD 'SCRAM-SHA-256$4096:{salt}${key}:{key}'")
        owner.execute("NOTIFY news")
        assert len(list(listener.notifies(timeout=30, stop_after=1))) == 1
    project.remove()


@pytest.mark.slow
def test_a_lockout_reaches_an_idle_listener_of_a_database_with_many_grants(project: Project) -> None:
    """The database's privileges are then in a TOAST table."""
    grants = """DO $$
        DECLARE roles text := (SELECT string_agg('r' || n, ',' ORDER BY random()) FROM generate_series(1, 700) n);
        BEGIN
            FOR n IN 1..700 LOOP EXECUTE 'CREATE ROLE r' || n; END LOOP;
            EXECUTE format('GRANT CONNECT ON DATABASE %I TO %s', current_database(), roles);
        END $$"""
    with connect_directly(project) as owner, project.connect(**create_role(project, owner, "guest")) as listener:
        listen_without_backend(listener, owner)
        owner.execute(f"{grants}; REVOKE guest_group FROM guest")
        assert value(owner, "SELECT count(pg_column_toast_chunk_id(datacl)) FROM pg_database") == 1
        owner.execute("NOTIFY news")
        with pytest.raises(psycopg.OperationalError):
            list(listener.notifies(timeout=30, stop_after=1))
        with project.connect() as permitted:
            permitted.execute("LISTEN news")
            owner.execute("NOTIFY news")
            assert len(list(permitted.notifies(timeout=30, stop_after=1))) == 1


@pytest.mark.slow
def test_idle_listeners_are_disconnected_if_their_feed_keeps_failing(project: Project) -> None:
    with connect_directly(project) as owner, project.connect() as listener:
        listen_without_backend(listener, owner)
        # PostgreSQL cannot evaluate such privileges.
        corrupt = "UPDATE pg_database SET datacl = '{NULL}' WHERE datname = current_database()"
        project.superuser_sql(f"CREATE ROLE guest LOGIN; {corrupt}")
        with pytest.raises(psycopg.OperationalError):
            list(listener.notifies(timeout=30, stop_after=1))


def test_a_used_backend_admits_no_role_that_postgresql_would_refuse(project: Project) -> None:
    with connect_directly(project) as owner:
        for number, (lockout, error) in enumerate(LOCKOUTS):
            login = create_role(project, owner, f"guest{number}")

            def backend_of_new_client(login: dict[str, Any] = login) -> int:
                with project.connect(**login) as client:
                    return int(value(client, "SELECT pg_backend_pid()"))

            wait_until(lambda: backend_of_new_client() == backend_of_new_client(), "a backend is reused")
            owner.execute(lockout.format(role=f"guest{number}"))
            with pytest.raises(psycopg.OperationalError, match=error):
                backend_of_new_client()
        for size in ["5MB", "6MB"]:
            owner.execute(f"ALTER DATABASE {project.name} SET work_mem = '{size}'")
            with project.connect() as client:
                assert value(client, "SHOW work_mem") == size


def test_a_login_trigger_sees_every_client(project: Project) -> None:
    project.superuser_sql("""
        CREATE SEQUENCE logins; GRANT USAGE ON logins TO PUBLIC;
        CREATE FUNCTION note_login() RETURNS event_trigger LANGUAGE plpgsql
            AS $$ BEGIN PERFORM set_config('app.login', nextval('logins')::text, false); END $$;
        CREATE EVENT TRIGGER note_login ON login EXECUTE FUNCTION note_login()""")
    numbers = set()
    for _ in range(3):
        with project.connect() as client:
            numbers.add(int(value(client, "SHOW app.login")))
    assert len(numbers) == 3


def test_a_custom_parameter_is_defined_only_for_the_client_that_set_it(project: Project) -> None:
    read = "SELECT current_setting('app.tenant')"
    project.superuser_sql("CREATE FUNCTION scoped() RETURNS int LANGUAGE sql SET app.tenant = 'a' RETURN 1")
    with connect_directly(project) as owner:
        owner.execute(f"ALTER DATABASE {project.name} SET app.region = 'north'")
        for statement, expected in [
            ("SET app.tenant = 'a'", "a"),
            ("SET app.tenant = 'a'; RESET ALL", ""),
            ("BEGIN; SET LOCAL app.tenant = 'a'; COMMIT", ""),
            ("BEGIN; SELECT set_config('App.Tenant', 'a', false); ROLLBACK", ""),
            ("SELECT scoped()", ""),
        ]:

            def next_client_has_same_backend(statement: str = statement) -> bool:
                with project.connect() as first:
                    first.execute(statement)
                    pid = value(first, "SELECT pg_backend_pid()")
                with project.connect() as second:
                    assert (value(second, read), value(second, "SHOW app.region")) == ("42704", "north"), statement
                    return bool(value(second, "SELECT pg_backend_pid()") == pid)

            wait_until(next_client_has_same_backend, "a backend is reused")
            with project.connect() as client:
                client.execute(statement)
                take_backend(client, owner)
                assert value(client, read) == expected, statement
                client.execute("RESET idle_session_timeout")
