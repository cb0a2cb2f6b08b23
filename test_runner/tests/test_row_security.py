"""Owners and new roles obey row-level security, and the tools that need all rows still get them."""

from __future__ import annotations

import subprocess
from pathlib import Path

import psycopg
import pytest
from psycopg.errors import InsufficientPrivilege

from harness.cluster import pg_bin, row, wait_until
from harness.imports import run_import
from harness.project import MakeProject, Project

SCHEMA = """
    CREATE TABLE docs (tenant text PRIMARY KEY, upper text GENERATED ALWAYS AS (upper(tenant)) STORED);
    INSERT INTO docs VALUES ('a'), ('b');
    ALTER TABLE docs ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON docs USING (tenant = current_setting('app.tenant', true))"""
TENANTS = "SELECT string_agg(tenant, '' ORDER BY tenant) FROM docs"
# Each materialized view reaches the table in another way.
DERIVED = """SET check_function_bodies = off;
    CREATE VIEW plain AS TABLE docs;
    CREATE FUNCTION inlined() RETURNS SETOF docs STABLE LANGUAGE sql AS 'TABLE public.docs';
    CREATE FUNCTION atomic() RETURNS SETOF docs STABLE BEGIN ATOMIC SELECT * FROM docs; END;
    CREATE FUNCTION counted() RETURNS bigint SET row_security = on LANGUAGE plpgsql
        AS $$BEGIN RETURN (SELECT count(*) FROM public.docs); END$$;
    CREATE MATERIALIZED VIEW direct AS TABLE docs;
    CREATE MATERIALIZED VIEW indirect AS
        TABLE plain UNION ALL SELECT * FROM inlined() UNION ALL SELECT * FROM atomic() WHERE counted() >= 0"""
SIZES = "SELECT (SELECT count(*) FROM direct), (SELECT count(*) FROM indirect)"


def connect(project: Project, role: str) -> psycopg.Connection:
    url = project.ogel("url", "--role", role)["connection_string"]
    return psycopg.connect(url, autocommit=True, options="-c app.tenant=a")


def test_only_the_owner_can_turn_row_security_off(project: Project) -> None:
    project.sql(f"""{SCHEMA};
        CREATE FUNCTION tenants() RETURNS text SECURITY DEFINER LANGUAGE plpgsql
        AS $$BEGIN RETURN ({TENANTS}); END$$""")
    project.ogel("role", "create", "app")
    project.ogel("role", "create", "colleague", "--co-owner")
    for role in (project.name, "colleague"):
        with connect(project, role) as owner:
            for setting, expected in [("on", "a"), ("off", "ab"), ("on", "a")]:
                owner.execute(f"SET row_security = {setting}")
                assert owner.execute(f"SELECT ({TENANTS}), tenants()", prepare=True).fetchone() == (expected, expected)
    project.sql("SET row_security = off; CREATE VIEW restored AS TABLE docs")
    with connect(project, "app") as app:
        assert row(app, f"SELECT ({TENANTS}), tenants(), (SELECT count(*) FROM restored)") == ("a", "a", 1)
        app.execute("SET row_security = off")
        for statement in (TENANTS, "SELECT tenants()", "TABLE restored", "COPY docs TO STDOUT"):
            with pytest.raises(InsufficientPrivilege):
                app.execute(statement)


def test_a_cached_plan_does_not_pass_the_exemption_on(project: Project) -> None:
    project.sql(f"""{SCHEMA}; CREATE ROLE visitor; GRANT visitor TO CURRENT_USER;
        CREATE FUNCTION tenants() RETURNS text SECURITY DEFINER SET row_security = off LANGUAGE plpgsql
        AS $$BEGIN RETURN ({TENANTS}); END$$""")
    with connect(project, project.name) as owner:
        for _ in range(2):
            assert row(owner, "SELECT tenants()") == ("ab",)
            with pytest.raises(InsufficientPrivilege, match="row-level security"):
                owner.execute("SET LOCAL ROLE visitor; SELECT tenants()")


def test_only_the_owner_of_a_materialized_view_fills_it_with_all_rows(project: Project) -> None:
    project.sql(f"""{SCHEMA}; SET row_security = off; {DERIVED}; CREATE ROLE keeper; GRANT keeper TO CURRENT_USER;
        GRANT MAINTAIN ON direct TO keeper""")
    with connect(project, project.name) as owner:
        assert row(owner, SIZES) == (2, 6)
        owner.execute("SET row_security = off; REFRESH MATERIALIZED VIEW indirect")
        with pytest.raises(InsufficientPrivilege, match="row-level security"):
            owner.execute("SET LOCAL ROLE keeper; REFRESH MATERIALIZED VIEW direct")
        count = "SELECT count(*) FROM inlined()"
        assert owner.execute(count, prepare=True).fetchone() == (2,)
        owner.execute("SET row_security = on; REFRESH MATERIALIZED VIEW direct")
        assert owner.execute(count, prepare=True).fetchone() == (1,)
        assert row(owner, f"{SIZES}, counted()") == (1, 6, 1)


def test_the_exemption_leaves_the_views_of_a_superuser_unchanged(project: Project) -> None:
    project.sql(f"{SCHEMA}; CREATE ROLE visitor; GRANT visitor TO CURRENT_USER")
    project.superuser_sql("""CREATE VIEW everything AS TABLE docs; ALTER VIEW everything OWNER TO postgres;
        GRANT SELECT, UPDATE ON everything TO visitor""")
    with connect(project, project.name) as owner:
        owner.execute("BEGIN; SET row_security = off; TABLE docs; SET row_security = on; SET ROLE visitor")
        assert owner.execute("TABLE everything").rowcount == 2
        assert owner.execute("UPDATE everything SET tenant = tenant").rowcount == 2


def test_the_exemption_keeps_the_callers_user_mappings(project: Project) -> None:
    project.sql("""CREATE EXTENSION postgres_fdw; CREATE SERVER remote FOREIGN DATA WRAPPER postgres_fdw;
        CREATE TABLE parts (a int) PARTITION BY LIST (a);
        CREATE FOREIGN TABLE part PARTITION OF parts DEFAULT SERVER remote;
        ALTER TABLE parts ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""")
    project.sql("CREATE FUNCTION inlined() RETURNS SETOF parts STABLE LANGUAGE sql AS 'TABLE parts'")
    for statement in ("TABLE parts", "INSERT INTO parts VALUES (1)", "SELECT * FROM inlined()"):
        with pytest.raises(psycopg.errors.UndefinedObject, match=f'for user "{project.name}"'):
            project.sql(f"SET row_security = off; {statement}")


def test_dumps_imports_and_row_history_see_all_rows(project: Project, tmp_path: Path) -> None:
    def tenants(database: str = project.name) -> str:
        with project.connect(dbname=database, options="-c row_security=off") as owner:
            return str(row(owner, TENANTS)[0])

    project.sql(f"{SCHEMA}; {DERIVED}")
    project.ogel("role", "create", "app")
    project.sql("GRANT CREATE ON SCHEMA public TO app")
    with connect(project, "app") as app:
        app.execute("CREATE TABLE theirs AS SELECT 'of app' AS a; ALTER TABLE theirs ENABLE ROW LEVEL SECURITY")
    for style in ([], ["--inserts"]):
        dump = project.run("exec", "main", "pg_dump", "--no-owner", "--no-acl", *style)
        assert dump.returncode == 0 and "of app" in dump.stdout, dump.stderr
        database = f"restored{len(style)}"
        project.sql(f"CREATE DATABASE {database}")
        url = project.ogel("url", "--database", database)["connection_string"]
        subprocess.run([pg_bin("psql"), url, "-Xq", "-vON_ERROR_STOP=1"], input=dump.stdout, text=True, check=True)
        assert tenants(database) == "ab"
        with project.connect(dbname=database) as restored:
            assert row(restored, SIZES) == (2, 6)

    (tmp_path / "more.csv").write_text("tenant\nc\n")
    project.ogel("import", str(tmp_path / "more.csv"), "--table", "docs")
    with project.connect(options="-c row_security=off") as owner:
        xid = row(owner, "WITH gone AS (DELETE FROM docs WHERE tenant > 'a') SELECT pg_current_xact_id()::text")[0]
    assert tenants() == "a"
    project.ogel("undo", xid, "--yes")
    assert tenants() == "abc"


def test_an_import_fills_the_materialized_views_of_a_dump(project: Project, tmp_path: Path) -> None:
    (tmp_path / "dump.sql").write_text(f"""{SCHEMA}; CREATE POLICY public ON docs USING (tenant = 'a');
        ALTER TABLE docs OWNER TO postgres;
        CREATE MATERIALIZED VIEW direct AS TABLE docs WITH NO DATA; ALTER MATERIALIZED VIEW direct OWNER TO postgres;
        CREATE ROLE reports LOGIN PASSWORD 'imported'; GRANT SELECT ON docs TO reports;
        CREATE MATERIALIZED VIEW indirect AS TABLE docs WITH NO DATA; ALTER MATERIALIZED VIEW indirect OWNER TO reports;
        SET row_security = off; REFRESH MATERIALIZED VIEW indirect; REFRESH MATERIALIZED VIEW direct;""")
    status, result = run_import(project.cluster, tmp_path / "dump.sql", "-p", project.name)
    assert status == 0, result
    assert project.sql(SIZES, branch=result["branch"]) == [(2, 1)]


def test_a_subscription_reads_and_writes_all_rows(make_project: MakeProject, project: Project) -> None:
    def wait_for(tenants: str) -> None:
        with project.connect(options="-c row_security=off") as owner:
            wait_until(lambda: row(owner, TENANTS) == (tenants,), f"the subscriber has the rows {tenants}")

    source = make_project(wal_level="logical")
    source.sql(f"{SCHEMA}; CREATE PUBLICATION everything FOR TABLE docs")
    project.sql(f"{SCHEMA}; TRUNCATE docs")
    project.sql(f"CREATE SUBSCRIPTION feed CONNECTION '{source.url()}' PUBLICATION everything")
    wait_for("ab")
    source.sql("SET row_security = off; INSERT INTO docs VALUES ('c'); DELETE FROM docs WHERE tenant = 'a'")
    wait_for("bc")
    project.sql("DROP SUBSCRIPTION feed")


@pytest.mark.slow
@pytest.mark.parametrize("wal_level", ["logical", "replica"])
def test_an_import_from_another_project_copies_all_rows(make_project: MakeProject, wal_level: str) -> None:
    source = make_project(**({"wal_level": wal_level} if wal_level == "logical" else {}))
    source.sql(f"{SCHEMA}; SET row_security = off; {DERIVED}")
    name = f"{source.name}_copy"
    status, result = run_import(source.cluster, source.url(), "-p", name)
    assert status in (0, 3), result  # the attribute REPLICATION is left out
    status, result = run_import(source.cluster, "cutover", "-p", name, "--yes")
    assert status in (0, 3), result
    with psycopg.connect(result["connection_string"], options="-c row_security=off") as copy:
        assert row(copy, f"{SIZES}, ({TENANTS})") == (2, 6, "ab")
    source.cluster.ogel("project", "delete", name, "--yes")


def test_deleting_a_role_shows_its_view_no_more_rows(project: Project) -> None:
    project.ogel("role", "create", "app")
    project.sql(f"{SCHEMA}; ALTER TABLE docs NO FORCE ROW LEVEL SECURITY; GRANT CREATE ON SCHEMA public TO app")
    with connect(project, "app") as app:
        app.execute("CREATE VIEW filtered AS TABLE docs")
    assert project.run("role", "delete", "app").returncode == 1
    assert project.sql("TABLE filtered") == []
    project.sql("ALTER TABLE docs FORCE ROW LEVEL SECURITY")
    project.ogel("role", "delete", "app")
    assert project.sql("TABLE filtered") == []
