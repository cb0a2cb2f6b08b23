"""What the owner of a project may do beyond PostgreSQL's rules, and that none of it leads to a superuser."""

import subprocess
from pathlib import Path

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import PG_MAJORS, ROOT, Cluster, pg_bin, row, wait_until
from harness.project import Project

EXTENSIONS = (ROOT / "compute-ext/owners/owner_extensions.txt").read_text().split()
TRIGGERS = """
    CREATE TABLE fired (who name, tag text);
    CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO public.fired VALUES (current_user, tg_tag); END';
    CREATE FUNCTION note_as_owner() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
        AS 'BEGIN INSERT INTO public.fired VALUES (session_user, tg_tag); END';
    CREATE EVENT TRIGGER a ON ddl_command_start EXECUTE FUNCTION note();
    CREATE EVENT TRIGGER b ON ddl_command_end EXECUTE FUNCTION note_as_owner()"""


def assert_denied(connection: psycopg.Connection, *statements: str) -> None:
    for statement in statements:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute(statement)


def connect_as(project: Project, role: str, password: str, **options: str) -> psycopg.Connection:
    return project.connect(user=f"{role}.{project.endpoint()}", password=password, **options)


def test_only_owners_have_the_privileges_and_imports_keep_them(project: Project, tmp_path: Path) -> None:
    privileged = [
        "SELECT pg_stat_reset()",
        "CREATE EXTENSION dblink",
        "CREATE EVENT TRIGGER e ON sql_drop EXECUTE FUNCTION e()",
        "ALTER ROLE CURRENT_USER SET app.mode = 'a'",
        "ALTER DATABASE gate SET hnsw.ef_search = 7",
    ]
    function = "CREATE FUNCTION e() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'"
    with project.connect() as owner:
        owner.execute(f"CREATE ROLE gate LOGIN PASSWORD 'gate-password'; {function}")
        owner.execute("CREATE DATABASE gate OWNER gate TEMPLATE template0 TABLESPACE pg_default")
        with connect_as(project, "gate", "gate-password", dbname="gate") as other:
            other.execute(function)
            assert_denied(other, *privileged)
        for statement in privileged + [f"CREATE EXTENSION IF NOT EXISTS {name} CASCADE" for name in EXTENSIONS]:
            owner.execute(statement)
        owner.execute("CREATE EXTENSION pg_stat_statements; CREATE TABLE t (id int PRIMARY KEY)")
        owner.execute("SELECT pg_stat_statements_reset(), bt_index_check('t_pkey'), pgstattuple('t')")
        owner.execute("CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw")
        assert_denied(
            owner,
            "CREATE EXTENSION file_fdw",
            "CREATE EVENT TRIGGER l ON login EXECUTE FUNCTION e()",
            "ALTER EVENT TRIGGER e OWNER TO postgres",
            "ALTER ROLE postgres SET app.mode = 'a'",
            "ALTER ROLE ALL SET app.mode = 'a'",
            "ALTER DATABASE postgres SET app.mode = 'a'",
            "ALTER ROLE gate SET session_preload_libraries = dblink",
            "ALTER ROLE gate SET auto_explain.future_parameter = 0",
            'ALTER ROLE gate SET "PostGIS.enable_outdb_rasters" = on',
        )
    with project.connect(dbname="gate") as owner:
        assert row(owner, "SELECT current_setting('app.mode'), current_setting('hnsw.ef_search')") == ("a", "7")
        owner.execute("ALTER ROLE CURRENT_USER RESET ALL; ALTER DATABASE gate RESET hnsw.ef_search")
        assert row(owner, "SELECT count(*) FROM pg_db_role_setting") == (0,)

    subprocess.run([pg_bin("pg_dump"), project.url(), "-f", dump := tmp_path / "dump.sql"], check=True)
    assert "pg_checkpoint" not in dump.read_text()
    copy = f"{project.name}_copy"
    project.cluster.ogel("import", str(dump), "-p", copy)
    objects = """SELECT count(*), (SELECT count(*) FROM pg_event_trigger WHERE evtowner = current_user::regrole)
        FROM pg_extension, pg_foreign_server"""
    imported = project.cluster.run("psql", "-p", copy, "-Atc", objects).stdout
    project.cluster.ogel("project", "delete", copy, "--permanent", "--yes")
    assert imported == "{}|{}\n".format(*project.sql(objects)[0])


def test_event_triggers_never_run_as_a_superuser(project: Project) -> None:
    project.ogel("role", "create", "leaver")
    project.sql(f"GRANT CREATE ON SCHEMA public TO leaver; {TRIGGERS}")
    project.superuser_sql(f"""
        CREATE FUNCTION migrate() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'CREATE TABLE by_definer ()';
        SET ROLE {project.name}; CREATE TABLE after_set_role ();
        SET SESSION AUTHORIZATION {project.name}; CREATE TABLE after_set_authorization ()""")
    project.ogel("role", "delete", "leaver")
    project.sql("SELECT migrate(), pg_stat_reset(); CREATE EXTENSION amcheck")
    assert project.sql("TABLE fired") == [(project.name, "CREATE EXTENSION")] * 2


def test_our_own_sessions_fire_no_event_trigger_of_an_owner(project: Project) -> None:
    project.sql(f"CREATE TABLE orders AS SELECT 1 AS id; {TRIGGERS}; ALTER EVENT TRIGGER a ENABLE ALWAYS")
    ((xid,),) = project.sql("WITH gone AS (DELETE FROM orders) SELECT txid_current()")
    assert project.ogel("undo", str(xid), "--yes")["outcome"] == "applied"
    project.ogel("extension", "enable", "amcheck")
    assert (project.sql("TABLE orders"), project.sql("TABLE fired")) == ([(1,)], [])
    password = project.ogel("role", "create", "reader", "--read-only")["password"]
    with project.connect(user=f"reader.{project.endpoint()}", password=password) as connection:
        project.sql("GRANT INSERT ON fired TO reader")
        connection.execute("SET ogel.owner_event_triggers = off; CREATE TEMP TABLE not_an_owner ()")
    assert project.sql("SELECT DISTINCT tag FROM fired WHERE who = 'reader'") == [("CREATE TABLE",)]


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_major_upgrade_fires_no_event_trigger(shared_cluster: Cluster) -> None:
    """The upgrade connects as the owner to update its extensions, and as a superuser for everything else."""
    project = Project(shared_cluster, "with_triggers", pg_version=PG_MAJORS[-1])
    project.sql(f"CREATE EXTENSION amcheck; {TRIGGERS}; ALTER EVENT TRIGGER a ENABLE ALWAYS")
    project.ogel("upgrade", "main", "--yes", timeout_s=240)
    assert project.sql("SELECT current_setting('server_version_num')::int / 10000") == [(PG_MAJORS[0],)]
    outdated = "SELECT name FROM pg_available_extensions WHERE installed_version <> default_version"
    wait_until(lambda: not project.sql(outdated), "the extensions are updated")
    project.sql("CREATE TABLE after_upgrade ()")
    assert project.sql("TABLE fired") == [(project.name, "CREATE TABLE")] * 2
    project.remove()


def test_earthdistance_scripts_call_no_function_of_the_owner(project: Project) -> None:
    """The scripts run as a superuser, in a schema where the owner can overload the functions that they use."""
    body = "RETURNS float8 LANGUAGE sql AS 'INSERT INTO public.calls VALUES (current_user) RETURNING 0::float8'"
    project.sql(f"""
        CREATE TABLE calls (who name); SET LOCAL search_path = public, pg_catalog;
        CREATE FUNCTION abs(float8) {body}; CREATE FUNCTION radians(float8) {body};
        CREATE EXTENSION earthdistance VERSION '1.1' CASCADE;
        CREATE FUNCTION cube_distance(earth, earth) {body};
        ALTER EXTENSION earthdistance UPDATE""")
    assert project.superuser_sql("SELECT round(public.latitude(public.ll_to_earth(45, 0)))") == "45"
    assert project.sql("TABLE calls") == []


def test_loopback_connections_need_a_password(project: Project) -> None:
    login = read_url(project.url())[0]
    with project.connect() as owner:
        owner.execute("CREATE EXTENSION dblink; CREATE EXTENSION postgres_fdw")
        socket, port = row(
            owner, "SELECT '/proc/self/cwd/' || current_setting('unix_socket_directories'), current_setting('port')"
        )
        remote = "SELECT * FROM dblink(%s, 'SELECT current_user') AS t (who name)"
        own = f"host=127.0.0.1 port={port} user={project.name} password={login['password']} dbname=postgres"
        assert row(owner, remote, own) == (project.name,)
        # PostgreSQL's own check, which comes after the startup options, has another SQLSTATE.
        refused = psycopg.errors.SqlclientUnableToEstablishSqlconnection
        for host, user in [(socket, "postgres"), (socket, "ogel supervisor"), ("127.0.0.1", "postgres")]:
            with pytest.raises(refused, match="FATAL"):
                owner.execute(remote, [f"host={host} port={port} user='{user}' password=x dbname=postgres"])
            with pytest.raises(refused, match="FATAL"):
                owner.execute(f"""
                    CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw
                        OPTIONS (host '{host}', port '{port}', dbname 'postgres');
                    CREATE USER MAPPING FOR PUBLIC SERVER s OPTIONS (user '{user}', password 'x');
                    IMPORT FOREIGN SCHEMA public FROM SERVER s INTO public""")
        assert_denied(
            owner,
            f"SELECT dblink_connect_u('host={socket} port={port} user=postgres')",
            """CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw;
               CREATE USER MAPPING FOR PUBLIC SERVER s OPTIONS (password_required 'false')""",
        )


def test_a_co_owner_runs_migrations(project: Project) -> None:
    project.sql("CREATE TABLE a ()")
    with connect_as(project, "second", project.ogel("role", "create", "second", "--co-owner")["password"]) as second:
        second.execute("ALTER TABLE a ADD n int; CREATE TABLE b (); CREATE EXTENSION amcheck")
        assert_denied(second, "SET ROLE postgres")
    project.sql("ALTER TABLE b ADD n int")
    project.ogel("role", "delete", "second")
    assert project.sql("SELECT count(*) FROM a JOIN b USING (n)") == [(0,)]
