"""Removing or changing one role leaves the privileges and passwords of the others as they are."""

from __future__ import annotations

import psycopg
import pytest

from harness.marks import first_in_ci
from harness.project import Project

ACCESS = """SELECT has_table_privilege('app', 'orders', 'INSERT'), has_table_privilege('reports', 'orders', 'SELECT'),
    has_table_privilege('clerk', 'orders', 'DELETE'), has_column_privilege('clerk', 'orders', 'id', 'UPDATE'),
    has_sequence_privilege('clerk', 'numbers', 'USAGE'),
    has_database_privilege('clerk', current_database(), 'CREATE')"""


def connect_as(project: Project, role: str, *options: str) -> psycopg.Connection:
    password = project.ogel("role", "create", role, *options)["password"]
    return project.connect(user=f"{role}.{project.endpoint()}", password=password)


@pytest.mark.parametrize("options", first_in_ci(["--all-branches"], []), ids=["all-branches", "one-branch"])
def test_the_grants_of_a_removed_role_remain(project: Project, options: list[str]) -> None:
    with connect_as(project, "leaver") as leaver:
        project.sql(f"""CREATE ROLE app; CREATE ROLE reports; CREATE ROLE clerk;
            CREATE TABLE orders (id int); CREATE SEQUENCE numbers;
            GRANT ALL ON orders, numbers TO leaver WITH GRANT OPTION;
            GRANT CREATE ON DATABASE {project.name} TO leaver WITH GRANT OPTION""")
        leaver.execute(f"""CREATE ROLE writers; GRANT writers TO app; GRANT pg_read_all_data TO reports;
            GRANT INSERT ON orders TO writers; GRANT DELETE, UPDATE (id) ON orders TO clerk;
            GRANT USAGE ON numbers TO clerk; GRANT CREATE ON DATABASE {project.name} TO clerk""")
    project.ogel("role", "delete", "leaver", *options)
    assert project.sql("SELECT to_regrole('leaver')") == [(None,)]
    assert project.sql(ACCESS) == [(True,) * 6]
    assert project.run("role", "delete", "writers").returncode == 1
    assert project.sql(ACCESS) == [(True,) * 6]
    project.sql(f"""REVOKE writers FROM app; REVOKE pg_read_all_data FROM reports;
        REVOKE ALL ON orders, numbers FROM clerk; REVOKE ALL ON DATABASE {project.name} FROM clerk""")
    assert project.sql(ACCESS) == [(False,) * 6]
    project.ogel("role", "delete", "writers")


def leaver_in_imported_database(project: Project) -> psycopg.Connection:
    """The owner of the database is an ordinary role, as after an import."""
    project.sql("CREATE ROLE app; CREATE ROLE ordinary; GRANT app, ordinary TO CURRENT_USER")
    project.sql("CREATE DATABASE imported OWNER ordinary")
    password = project.ogel("role", "create", "leaver")["password"]
    with project.connect(dbname="imported") as owner:
        owner.execute("CREATE TABLE orders AS SELECT 1 AS id; GRANT CREATE ON SCHEMA public TO leaver")
    return project.connect(dbname="imported", user=f"leaver.{project.endpoint()}", password=password)


def test_the_views_of_a_removed_role_keep_their_privileges(project: Project) -> None:
    with leaver_in_imported_database(project) as leaver:
        leaver.execute("CREATE VIEW report AS TABLE orders; GRANT SELECT ON report TO app")
    project.ogel("role", "delete", "leaver")
    with project.connect(dbname="imported") as owner:
        owner.execute("SET ROLE app")
        assert owner.execute("TABLE report").fetchall() == [(1,)]


def test_the_foreign_keys_of_a_removed_role_keep_working(project: Project) -> None:
    project.sql("CREATE ROLE ordinary; GRANT ordinary TO CURRENT_USER")
    project.sql("CREATE DATABASE imported OWNER ordinary")
    password = project.ogel("role", "create", "leaver")["password"]
    with project.connect(dbname="imported") as owner:
        owner.execute("CREATE SCHEMA private; GRANT CREATE ON SCHEMA private TO leaver")
        with project.connect(dbname="imported", user=f"leaver.{project.endpoint()}", password=password) as leaver:
            leaver.execute("""CREATE TABLE private.parent (id int PRIMARY KEY); INSERT INTO private.parent VALUES (1);
                CREATE TABLE private.child (id int REFERENCES private.parent)""")
        project.ogel("role", "delete", "leaver")
        assert owner.execute("INSERT INTO private.child VALUES (1)").rowcount == 1


@pytest.mark.parametrize(
    "access",
    first_in_ci(
        "GRANT TRUNCATE ON queue TO leaver",
        "GRANT CREATE ON SCHEMA app TO leaver",
        "CREATE FUNCTION f() RETURNS int RETURN 1; REVOKE ALL ON ROUTINE f FROM PUBLIC;"
        "GRANT ALL ON ROUTINE f TO leaver",
        "ALTER ROLE leaver NOBYPASSRLS; ALTER ROLE :owner BYPASSRLS",
        "ALTER ROLE leaver NOBYPASSRLS; ALTER ROLE :owner NOBYPASSRLS; CREATE POLICY p ON queue TO leaver USING (true)",
        "CREATE FOREIGN DATA WRAPPER w; CREATE SERVER remote FOREIGN DATA WRAPPER w;"
        "CREATE USER MAPPING FOR leaver SERVER remote",
    ),
)
def test_a_role_stays_while_its_function_needs_its_privileges(project: Project, access: str) -> None:
    def as_superuser(statements: str) -> None:
        done = project.run("psql", "--superuser", "-c", statements.replace(":owner", project.name))
        assert done.returncode == 0, done.stderr

    project.ogel("role", "create", "leaver")
    as_superuser(f"""CREATE ROLE app; CREATE SCHEMA AUTHORIZATION app; CREATE TABLE queue ();
        CREATE FUNCTION clean() RETURNS void SECURITY DEFINER LANGUAGE sql AS 'TRUNCATE public.queue';
        ALTER TABLE queue OWNER TO app; ALTER FUNCTION clean OWNER TO leaver; {access}""")
    assert project.run("role", "delete", "leaver").returncode == 1
    as_superuser("DROP FUNCTION clean")
    project.ogel("role", "delete", "leaver")


def test_a_refused_removal_changes_no_membership(project: Project) -> None:
    members = "SELECT roleid, member, grantor FROM pg_auth_members ORDER BY oid"
    with leaver_in_imported_database(project) as leaver:
        leaver.execute("""CREATE ROLE readers; GRANT readers TO app WITH ADMIN OPTION;
            CREATE FUNCTION nothing() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
            CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION nothing()""")
    before = project.sql(members)
    for role in ("leaver", "readers"):
        assert (project.run("role", "delete", role).returncode, project.sql(members)) == (1, before), role


def test_a_disabled_role_gets_no_password_that_cannot_work(project: Project) -> None:
    with connect_as(project, "colleague", "--unprivileged") as colleague:
        project.sql("GRANT CREATE ON SCHEMA public TO colleague")
        colleague.execute("CREATE TABLE notes ()")
    project.ogel("role", "delete", "colleague", "--all-branches")
    renew = ("role", "password", "colleague", "--new")
    assert [project.run(*renew, *more).returncode for more in ([], ["--all-branches"])] == [1, 1]
    project.sql("ALTER ROLE colleague LOGIN VALID UNTIL 'infinity'")
    project.connect(user=f"colleague.{project.endpoint()}", password=project.ogel(*renew)["password"]).close()


def test_a_co_owner_does_not_change_the_owner_by_mistake(project: Project) -> None:
    with connect_as(project, "colleague", "--co-owner") as colleague:
        # psql's \password sends the name of the current user.
        for change in (
            f"{project.name} PASSWORD 'new'",
            "CURRENT_USER PASSWORD 'new'",
            "CURRENT_USER SET work_mem = 99",
        ):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                colleague.execute(f"ALTER ROLE {change}")
        colleague.execute(f"SET ROLE {project.name}; ALTER ROLE CURRENT_USER SET work_mem = '9MB'")
        colleague.execute("SET ROLE NONE; ALTER ROLE CURRENT_USER PASSWORD 'her-own'")
    settings = "SELECT rolname FROM pg_roles WHERE 'work_mem=9MB' = ANY (rolconfig)"
    assert project.sql(settings) == [(project.name,)]
