"""An imported project whose database belongs to an ordinary role, and the connection strings of its roles."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.api import Api, read_url
from harness.cluster import Cluster, row
from harness.imports import OWNER, Source, left_out, run_import, sql
from harness.project import Project

SCRIPT = r"""
    CREATE ROLE shop_owner LOGIN PASSWORD 'owner-secret';
    CREATE ROLE shop_app LOGIN PASSWORD 'app-secret';
    CREATE DATABASE shop WITH OWNER = shop_owner CONNECTION LIMIT 70 TEMPLATE template0;
    \connect shop
    ALTER DEFAULT PRIVILEGES FOR ROLE shop_owner GRANT SELECT ON TABLES TO shop_app;
"""


class Imported(Project):
    """The project that an import of `SCRIPT` creates. The owner of its database then gets a stored password."""

    def __init__(self, cluster: Cluster, script: Path) -> None:
        self.cluster, self.api, self.name, self._urls = cluster, Api(cluster), "ordinary_owner", {}
        script.write_text(SCRIPT)
        status, self.result = run_import(cluster, script, "-p", self.name)
        assert status == 0, self.result
        self.id = self.result["project"]
        self.first_url = cluster.run("project", "url", self.name).stdout.strip()
        self.printed_urls = [
            self.ogel("branch", "create", "preview", "--parent-passwords")["connection_string"],
            *(branch["connection_string"] for branch in self.ogel("branch", "list")["branches"]),
            self.ogel("compute", "start", "preview")["connection_string"],
        ]
        self.preview_user = sql(self.printed_urls[0], "SELECT user")
        self.ogel("branch", "delete", "preview")
        self.ogel("role", "password", "shop_owner", "--new")

    def psql(self, statements: str, *options: str) -> str:
        done = self.run("psql", *options, "-XAtq", "-c", statements)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()


@pytest.fixture(scope="module")
def imported(shared_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Imported]:
    project = Imported(shared_cluster, tmp_path_factory.mktemp("import") / "all.sql")
    yield project
    project.remove()


def test_applications_keep_their_roles_and_passwords(imported: Imported) -> None:
    properties = "SELECT datdba::regrole::text, datconnlimit FROM pg_database WHERE datname = 'shop'"
    assert imported.sql(properties) == [("shop_owner", 70)]
    assert [sql(url, "SELECT user") for url in (imported.first_url, imported.url())] == [[(OWNER,)], [("shop_owner",)]]
    url = imported.ogel("url", "--role", "shop_app")["connection_string"]
    assert url == imported.result["role_connection_strings"]["shop_app"]
    assert sql(url, "SELECT user", password="app-secret") == [("shop_app",)]


def test_every_printed_connection_string_has_the_role_of_ogel_url(imported: Imported) -> None:
    assert [read_url(url)[0]["user"] for url in imported.printed_urls] == [OWNER] * 4
    assert imported.preview_user == [(OWNER,)]


def test_the_administrative_role_diagnoses_and_maintains(imported: Imported, tmp_path: Path) -> None:
    with imported.connect(application_name="web") as client:
        client.execute("BEGIN; SELECT 1")
        state = "SELECT user, state FROM pg_stat_activity WHERE application_name = 'web'"
        assert imported.psql(state) == f"{OWNER}|idle in transaction"
    listed = imported.api.ask("GET", f"/projects/{imported.id}/branches/main/databases")
    assert (listed["admin_role"], listed["default_roles"]["shop"]) == (OWNER, OWNER)
    imported.ogel("extension", "enable", "pg_buffercache")
    imported.psql("CREATE TABLE notes AS SELECT 7 AS id")
    schema = imported.api.ask("GET", f"/projects/{imported.id}/branches/main/schema?db_name=shop")["sql"]
    assert "CREATE TABLE public.notes" in schema
    assert [imported.run("role", "delete", OWNER, *more).returncode for more in ([], ["--all-branches"])] == [1, 1]

    (tmp_path / "prices.csv").write_text("id,cents\n1,5\n")
    imported.ogel("import", str(tmp_path / "prices.csv"), "--table", "prices")
    assert imported.sql("SELECT cents, has_table_privilege('shop_app', 'prices', 'SELECT') FROM prices") == [(5, True)]


def test_an_ordinary_owner_cannot_take_the_privileges_of_a_new_role(imported: Imported) -> None:
    imported.ogel("role", "create", "colleague")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        imported.sql("GRANT colleague TO shop_owner WITH INHERIT TRUE")
    imported.psql("GRANT colleague TO CURRENT_USER WITH SET TRUE")


@pytest.mark.slow
def test_the_administrative_role_reads_the_past_and_replicas_and_undoes(imported: Imported) -> None:
    imported.psql("CREATE TABLE drafts (id int PRIMARY KEY); INSERT INTO drafts VALUES (1)")
    xid = imported.psql("DELETE FROM drafts RETURNING pg_current_xact_id()")
    imported.ogel("undo", xid, "--yes")
    imported.ogel("replica", "create")
    for options in (["--at", "now"], ["--replica"]):
        assert imported.psql("SELECT user, id FROM drafts", *options) == f"{OWNER}|1"


@pytest.mark.slow
def test_an_import_refuses_a_template_that_it_cannot_copy(shared_cluster: Cluster, tmp_path: Path) -> None:
    script = tmp_path / "copy.sql"
    script.write_text("CREATE DATABASE a;\n\\connect a\nCREATE TABLE t ();\nCREATE DATABASE b TEMPLATE a;\n")
    assert run_import(shared_cluster, script, "-p", "from_template")[0] == 1


@pytest.mark.slow
@pytest.mark.parametrize("options", [[], ["--superuser"]], ids=["owner", "superuser"])
def test_a_check_lists_the_settings_that_an_import_leaves_out(shared_cluster: Cluster, options: list[str]) -> None:
    target = f"checked_{len(options)}"
    shared_cluster.ogel("project", "create", target, *options)
    source = Source()
    try:
        source.sql("CREATE DATABASE shop", "postgres")
        for setting in ("zero_damaged_pages = on", "work_mem = '8MB'", "app.tenant = 7", "search_path = a, b"):
            source.sql(f"ALTER DATABASE shop SET {setting}")
        status, result = run_import(shared_cluster, source.url(), "-p", target, "--database", "shop", "--check")
        assert (status, left_out(result)) == (3, "zero_damaged_pages")
    finally:
        source.remove()
        shared_cluster.ogel("project", "delete", target, "--permanent", "--yes")


def test_the_host_of_an_endpoint_never_leads_to_another_branch(project: Project) -> None:
    """Neon's CLI combines `host` with a plain role name, and a branch can have its parent's password."""
    project.ogel("project", "set", project.name, "--bare-names", "default")
    wanted = {"branch": {"name": "staging", "own_passwords": False}, "endpoints": [{"type": "read_write"}]}
    created = project.api.ask("POST", f"/projects/{project.id}/branches", wanted)
    login = created["connection_uris"][0]["connection_parameters"]

    def timeline(host: str) -> Any:
        url = f"postgresql://{login['role']}:{login['password']}@{host}/{login['database']}?sslmode=require"
        with psycopg.connect(url, hostaddr="127.0.0.1") as client:
            return row(client, "SHOW ogel.timeline")[0]

    listed = project.api.ask("GET", f"/projects/{project.id}/endpoints")["endpoints"]
    hosts = {endpoint["id"]: endpoint["host"] for endpoint in listed}
    for host in (
        hosts[project.endpoint("staging")],
        created["endpoints"][0]["host"],
        login["host"],
        login["pooler_host"],
    ):
        assert timeline(host) == project.timeline("staging"), host
    assert timeline(hosts[project.endpoint()]) == project.timeline()
    assert hosts[project.endpoint()] in project.url()
