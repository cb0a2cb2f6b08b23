"""A project's owner can choose a database's locale, and refresh collation versions."""

import psycopg
import pytest

from harness.cluster import Cluster, row
from harness.project import Project

REFRESH = 'ALTER COLLATION "de-x-icu" REFRESH VERSION'
OUTDATE = "UPDATE pg_collation SET collversion = 'old' WHERE collname IN ('de-x-icu', 'sv-x-icu')"
OUTDATED = "SELECT collname FROM pg_collation WHERE collversion = 'old'"


def test_the_locale_of_a_new_database_is_honored(project: Project) -> None:
    for options, expected in {
        "": ("b", "É"),
        "LOCALE 'C'": ("b", "é"),
        "LOCALE 'C' LC_CTYPE 'C.UTF-8'": ("c", "É"),
        "LOCALE 'POSIX'": ("c", "é"),
        "LC_COLLATE 'C'": ("c", "É"),
        "LC_COLLATE 'C' LC_CTYPE 'C'": ("c", "é"),
        "ENCODING SQL_ASCII LC_COLLATE 'C' LC_CTYPE 'C'": ("c", "é"),
        "LOCALE_PROVIDER builtin LC_COLLATE 'C' LC_CTYPE 'C'": ("b", "É"),
    }.items():
        project.sql(f"CREATE DATABASE app TEMPLATE template0 {options}")
        with project.connect(dbname="app", client_encoding="UTF8") as connection:
            query = "SELECT datlocprovider, upper('é') FROM pg_database WHERE datname = 'app'"
            assert row(connection, query) == expected, options
        project.sql("DROP DATABASE app WITH (FORCE)")


def test_only_the_owner_of_a_database_refreshes_its_predefined_collations(cluster: Cluster) -> None:
    with cluster.connect() as connection:
        connection.execute(f"""{OUTDATE}; CREATE ROLE app; CREATE ROLE other; ALTER DATABASE postgres OWNER TO app;
            CREATE COLLATION theirs FROM "fr-x-icu";
            CREATE FUNCTION promote() RETURNS event_trigger LANGUAGE plpgsql AS
                'BEGIN IF current_user = ''postgres'' THEN ALTER ROLE app SUPERUSER; END IF; END';
            CREATE EVENT TRIGGER promote ON ddl_command_start EXECUTE FUNCTION promote()""")
        for statements, sqlstate in {
            f"SET ROLE other; {REFRESH}": "42501",
            "SET ROLE app; ALTER COLLATION theirs REFRESH VERSION": "42501",
            'SET ROLE app; ALTER COLLATION "de-x-icu" RENAME TO mine': "42501",
            f"SET ROLE app; SET transaction_read_only = on; {REFRESH}": "25006",
        }.items():
            with pytest.raises(psycopg.Error) as refusal:
                connection.execute(statements)
            assert refusal.value.sqlstate == sqlstate, statements
        connection.execute(f"SET ROLE app; {REFRESH}")
        assert connection.execute(OUTDATED).fetchall() == [("sv-x-icu",)]
        assert row(connection, "SELECT rolname, rolsuper FROM pg_roles WHERE rolname = current_user") == ("app", False)


def test_a_new_database_keeps_an_old_version_only_where_it_is_used(cluster: Cluster) -> None:
    cluster.sql(OUTDATE)
    with cluster.connect(dbname="template1") as template:
        template.execute(f'CREATE TABLE names (name text COLLATE "sv-x-icu" PRIMARY KEY); {OUTDATE}')
    cluster.ogel("database", "create", "app", "--owner", "postgres")
    with cluster.connect(dbname="app") as connection:
        assert connection.execute(OUTDATED).fetchall() == [("sv-x-icu",)]
