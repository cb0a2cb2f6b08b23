"""Superusers, locales and bare names, which an operator chooses for a project."""

import json
from typing import Any

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import Cluster, row
from harness.keys import Key
from harness.project import Project

ORDER = "SELECT string_agg(x, ' ' ORDER BY x) FROM unnest('{Zoe,Ärger,bob}'::text[]) x"


def test_a_superuser_role_locks_out_restricted_keys(project: Project) -> None:
    name = f"key_of_{project.name}"
    created = project.api.ask("POST", "/api_keys", {"key_name": name, "right": "write"})
    key = Key(project.api.url.removesuffix("/api/v2"), created["key"])
    (main,) = project.api.ask("GET", f"/projects/{project.id}/branches")["branches"]
    v2, ours = f"/api/v2/projects/{project.id}", f"/ogel/v1/projects/{project.id}"
    branch, owner = f"branches/{main['id']}", f"branches/{main['id']}/roles/{project.name}"
    always_refused: list[tuple[str, str, Any]] = [
        ("POST", f"{ours}/{branch}/superuser-sessions", None),
        ("POST", f"{v2}/{branch}/roles", {"role": {"name": "boss", "access": "superuser"}}),
        ("POST", "/api/v2/projects", {"project": {"superuser": True}}),
        ("PUT", f"{ours}/extensions/file_fdw", {}),
        ("PUT", "/ogel/v1/extensions/rum?pg_version=18", None),
    ]
    assert [key.send(*request)[0] for request in always_refused] == [403] * len(always_refused)

    assert project.superuser_sql("CREATE EXTENSION pageinspect; SHOW is_superuser") == "on"
    assert project.sql("SELECT rolname FROM pg_roles WHERE rolsuper") == [("postgres",)] and not project.is_marked()
    session = key.ask("POST", f"{ours}/sql", {})["session"]
    password = key.ask("GET", f"{v2}/{owner}/reveal_password")["password"]

    boss = project.run("--json", "role", "create", "boss", "--superuser")
    assert name in boss.stderr
    with project.connect(user=f"boss.{project.endpoint()}", password=json.loads(boss.stdout)["password"]) as connection:
        assert row(connection, "SHOW is_superuser") == ("on",)
    project.ogel("role", "delete", "boss")
    project.cluster.ogel("project", "delete", project.name, "--yes")
    project.cluster.ogel("project", "undelete", project.name)
    now_refused: list[tuple[str, str, Any]] = [
        ("POST", f"{ours}/sql", {}),
        ("POST", f"/ogel/v1/sql/{session}/run", {"sql": "SELECT 1"}),
        ("POST", f"{ours}/{branch}/look", {"at": "2099-01-01T00:00:00Z"}),
        ("POST", f"{ours}/{branch}/reach", {}),
        ("POST", f"{ours}/replicas/{project.endpoint()}/reach", None),
        ("GET", f"{v2}/connection_uri?database_name={project.name}&role_name={project.name}", None),
        ("GET", f"{v2}/{owner}/reveal_password", None),
        ("POST", f"{v2}/{owner}/reset_password", None),
        ("POST", f"{v2}/{branch}/roles", {"role": {"name": "other"}}),
        ("GET", f"{ours}/{branch}/transactions", None),
        ("POST", "/ogel/v1/imports", {"project": project.id}),
    ]
    assert not [(request, answer) for request in now_refused if (answer := key.send(*request))[0] != 403]
    assert password not in json.dumps(key.ask("POST", f"{v2}/branches", {"endpoints": [{"type": "read_write"}]}))
    project.api.ask("DELETE", f"/api_keys/{created['id']}")


def test_a_reset_gives_no_known_password_to_a_superuser(project: Project) -> None:
    project.ogel("branch", "create", "dev")
    project.sql(f"ALTER DATABASE {project.name} SET search_path = public, pg_catalog")
    role, lsn, path = project.superuser_sql(
        "SELECT session_user, pg_current_wal_flush_lsn(), current_schemas(true)"
    ).split("|")
    assert path == "{pg_catalog,public}"
    for name, time in [(role, ["--at", lsn]), ("boss", [])]:
        password = project.ogel("role", "create", name, "-b", "dev")["password"]
        if not time:
            project.ogel("role", "create", name, "--superuser")
        project.ogel("branch", "reset", "dev", "--from", "main", *time)
        with pytest.raises(psycopg.OperationalError):
            project.connect("dev", user=f"{name}.{project.endpoint('dev')}", password=password)
        assert project.sql("SELECT rolsuper FROM pg_roles WHERE rolname = %s", name, branch="dev") == [(True,)]


def test_a_superuser_that_sql_creates_marks_the_project(project: Project) -> None:
    project.superuser_sql(f"GRANT pg_execute_server_program TO {project.name}")
    assert project.is_marked()


def test_options_of_a_new_project(shared_cluster: Cluster) -> None:
    ogel = shared_cluster.ogel
    for locale in ("xx_XX.UTF-8", "nonsense"):
        assert shared_cluster.run("project", "create", "wiki", "--locale", locale).returncode == 1
    created = ogel("project", "create", "wiki", "--superuser", "--locale", "de", "--bare-names", "default")
    login = read_url(created["connection_string"])[0]
    ogel("database", "create", "wiki_same", "--owner", "wiki", "-p", "wiki")
    ogel("database", "create", "wiki_sv", "--owner", "wiki", "-p", "wiki", "--locale", "sv-SE")
    assert "--bare-names" not in shared_cluster.run("branch", "create", "dev", "-p", "wiki").stderr
    for database, order in {"wiki": "Ärger bob Zoe", "wiki_same": "Ärger bob Zoe", "wiki_sv": "bob Zoe Ärger"}.items():
        with psycopg.connect(**login | {"dbname": database}) as connection:
            assert row(connection, f"SELECT ({ORDER}), current_setting('is_superuser')") == (order, "on")
    assert shared_cluster.run("role", "create", "second", "--co-owner", "-p", "wiki").returncode == 1
    ogel("branch", "delete", "dev", "-p", "wiki")
    ogel("project", "set", "wiki", "--bare-names", "single")
    assert "--bare-names" in shared_cluster.run("branch", "create", "dev", "-p", "wiki").stderr
    ogel("project", "delete", "wiki", "--permanent", "--yes")
