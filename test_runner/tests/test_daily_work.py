"""Restricted roles, branch policies, branches with their own passwords, and the server log."""

from __future__ import annotations

import json
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest
from psycopg.errors import InsufficientPrivilege

from harness import runbooks
from harness.api import Api
from harness.cluster import Cluster, pg_bin, wait_until
from harness.keys import Key

in_each_project = pytest.mark.parametrize("project", ["shop", pytest.param("main", marks=pytest.mark.slow)])


@pytest.fixture(scope="module")
def shared(module_cluster: Cluster) -> Cluster:
    module_cluster.up().ogel("project", "create", "shop")
    return module_cluster


def sql(url: str, statement: str, **options: Any) -> list[Any]:
    with psycopg.connect(url, autocommit=True, **options) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


def url_of(cluster: Cluster, project: str, *args: str) -> str:
    return str(cluster.ogel("url", "-p", project, *args)["connection_string"])


def id_of(cluster: Cluster, project: str) -> str:
    return next(one["id"] for one in cluster.ogel("project", "list")["projects"] if one["name"] == project)


def branches_key(cluster: Cluster) -> Key:
    return Key(
        Api(cluster).url.removesuffix("/api/v2"), cluster.ogel("key", "create", "ci", "--right", "branches")["key"]
    )


def follow(name: str, cluster: Cluster, **variables: str) -> str:
    path = f"{cluster.programs}:{Path(pg_bin('psql')).parent}:{os.environ['PATH']}"
    return runbooks.execute(name, os.environ | {"PATH": path, "OGEL_DIR": str(cluster.dir)} | variables, cluster.dir)


@in_each_project
def test_restricted_roles_have_only_their_privileges(shared: Cluster, project: str) -> None:
    app = follow("restricted-roles", shared, OGEL_PROJECT=project).splitlines()[-1]
    owner, reports = url_of(shared, project), url_of(shared, project, "--role", "reports")
    sql(app, "INSERT INTO notes VALUES ('a')")
    assert sql(reports, "TABLE notes") == [("a",)]
    for url in (app, reports):
        for statement in ("DELETE FROM notes", "CREATE TABLE t ()", "CREATE ROLE r", "SET log_temp_files = 0"):
            with pytest.raises(InsufficientPrivilege):
                sql(url, statement)
    sql(owner, "ALTER TABLE notes ENABLE ROW LEVEL SECURITY")
    assert sql(reports, "TABLE notes") == []

    def privileges(name: str) -> set[str]:
        (role,) = (role for role in shared.ogel("role", "list", "-p", project)["roles"] if role["name"] == name)
        return {privilege for privilege, value in role["privileges"].items() if value is True}

    assert (privileges("app"), privileges("reports")) == ({"login"}, {"login", "read_all_data"})
    sql(owner, "GRANT pg_write_all_data TO reports WITH INHERIT FALSE")
    assert "write_all_data" in privileges("reports")
    assert url_of(shared, project, "--role", "reports") == reports
    shared.ogel("role", "delete", "app", "-p", project)
    assert shared.run("url", "-p", project, "--role", "app").returncode == 1


@in_each_project
def test_branch_policies(shared: Cluster, project: str) -> None:
    def status(*args: str) -> int:
        return shared.run("branch", *args, "-p", project).returncode

    def listed() -> dict[str, Any]:
        return {branch["name"]: branch for branch in shared.ogel("branch", "list", "-p", project)["branches"]}

    url = follow("branch-policies", shared, OGEL_PROJECT=project).splitlines()[0]
    again = shared.ogel("branch", "create", "staging", "--if-not-exists", "--expires", "1h", "-p", project)
    assert (again["created"], again["connection_string"], listed()["staging"]["expires_at"]) == (False, url, None)
    assert status("create", "staging") == status("create", "staging", "--if-not-exists", "--own-passwords") == 1
    assert [status("protect", "staging"), status("delete", "staging"), status("reset", "staging")] == [0, 1, 1]
    assert [status("expire", "main", "1h"), status("expire", "staging", "2 days")] == [1, 0]
    remaining = datetime.fromisoformat(listed()["staging"]["expires_at"]) - datetime.now(UTC)
    assert timedelta(hours=47) < remaining <= timedelta(hours=48)
    shared.ogel("compute", "stop", "staging", "-p", project)
    assert (listed()["staging"]["is_off"], listed()["main"]["is_off"]) == (True, False)
    if project == "shop":
        log = branches_key(shared).ask("GET", f"/ogel/v1/log?project={id_of(shared, project)}")
        assert "stop_compute" in [entry["action"] for entry in log["entries"]]
    assert [status("unprotect", "staging"), status("reset", "staging"), status("protect", "staging-before-1")] == [
        0
    ] * 3
    assert status("delete", "staging", "--with-kept") == 1 and "staging" in listed()
    assert [status("unprotect", "staging-before-1"), status("delete", "staging", "--with-kept")] == [0, 0]


def test_the_hint_for_an_unknown_password_names_its_branch(shared: Cluster) -> None:
    url = shared.ogel("branch", "create", "hinted", "-p", "shop")["connection_string"]
    sql(url, "CREATE ROLE hinted LOGIN PASSWORD 'set by SQL'")
    warned = shared.run("url", "hinted", "-p", "shop", "--role", "hinted")
    shared.ogel(*warned.stderr.split("`")[1].partition(" --dir")[0].split()[1:])
    assert sql(url_of(shared, "shop", "hinted", "--role", "hinted"), "SELECT user") == [("hinted",)]


@in_each_project
def test_protection_postpones_the_expiration_of_preserved_states(shared: Cluster, project: str) -> None:
    def branch(*args: str) -> Any:
        return shared.ogel("branch", *args, "-p", project)

    def names() -> set[str]:
        return {one["name"] for one in branch("list")["branches"]}

    branch("create", "held", "--expires", "1h")
    for verb in ("reset", "protect"):
        branch(verb, "held")
    branch("create", "later")
    branch("expire", "held", "2s")
    branch("expire", "later", "3s")
    wait_until(lambda: "later" not in names(), "a later expiration is processed")
    assert {"held", "held-before-1"} <= names()
    assert shared.run("branch", "unprotect", "held", "-p", project).returncode == 1
    branch("expire", "held", "1h")
    branch("unprotect", "held")
    branch("expire", "held", "1s")
    wait_until(lambda: names().isdisjoint({"held", "held-before-1"}), "both expire")


def test_a_branches_key_gets_no_credentials_of_the_parent(shared: Cluster) -> None:
    production, key, project = url_of(shared, "shop"), branches_key(shared), id_of(shared, "shop")
    v2, own = f"/api/v2/projects/{project}", f"/ogel/v1/projects/{project}"
    sql(production, "CREATE EXTENSION IF NOT EXISTS pg_stat_statements; CREATE ROLE by_sql LOGIN PASSWORD 'hunter2'")
    sql(production, "CREATE SUBSCRIPTION s CONNECTION 'password=hunter2' PUBLICATION p WITH (connect = false)")
    # The shutdown saves the statements, which a branch inherits.
    for verb in ("stop", "start"):
        shared.ogel("compute", verb, "main", "-p", "shop")
    verifiers = "SELECT rolpassword FROM pg_authid WHERE rolpassword IS NOT NULL"
    secrets = "SELECT strpos(query, 'hunter2') FROM pg_stat_statements"
    secrets += " UNION ALL SELECT length(subconninfo) FROM pg_subscription"

    def check_isolated(url: str) -> None:
        assert set(sql(url, verifiers)).isdisjoint(sql(production, verifiers))
        assert set(sql(url, secrets)) == {(0,)} != set(sql(production, secrets))
        with pytest.raises(psycopg.OperationalError):
            sql(production, "SELECT", password=urlsplit(url).password)

    def statuses(branch: str) -> set[int]:
        return {
            key.send("POST", f"{own}/branches/{branch}/reach", {})[0],
            key.send("GET", f"{v2}/branches/{branch}/roles/shop/reveal_password")[0],
            key.send("GET", f"{v2}/connection_uri?branch_id={branch}&database_name=shop&role_name=shop")[0],
        }

    for _ in range(2):
        follow("pull-request-branch", shared, OGEL_API=urlsplit(key.root).netloc, OGEL_API_KEY=key.secret)
    url = url_of(shared, "shop", "pr-42")
    check_isolated(url)
    key.ask("POST", f"{own}/branches/pr-42/reset", {"keep": True})
    check_isolated(url)
    assert sql(url_of(shared, "shop", "pr-42", "--role", "by_sql"), "SELECT user") == [("by_sql",)]

    plain = shared.ogel("branch", "create", "plain", "-p", "shop")["connection_string"]
    sql(url, "CREATE ROLE from_ci LOGIN PASSWORD 'known'")
    shared.ogel("branch", "reset", "plain", "--from", "pr-42", "-p", "shop")
    assert set(sql(plain, verifiers)).isdisjoint(sql(url, verifiers))
    assert [statuses(branch) for branch in ("pr-42", "plain", "main")] == [{200}, {403}, {403}]
    assert statuses("pr-42-before-1") == {200}
    shared.ogel("branch", "protect", "pr-42", "-p", "shop")
    assert statuses("pr-42") == statuses("pr-42-before-1") == {403}
    key.ask("POST", f"{v2}/branches", {"branch": {"name": "child", "parent_id": "pr-42"}})
    assert key.ask("GET", f"{v2}/branches/child/roles/shop/reveal_password")["password"] not in url + production


@pytest.mark.slow
def test_the_own_password_of_a_superuser_requires_a_write_key(shared: Cluster) -> None:
    inherited = shared.ogel("role", "password", "postgres", "--new")["password"]
    shared.ogel("branch", "create", "own", "--own-passwords")
    url = url_of(shared, "main", "own", "--pooled")
    assert inherited not in url and sql(url, "SELECT 1") == [(1,)]
    path = f"/api/v2/projects/{id_of(shared, 'main')}/branches/own/roles/postgres/reveal_password"
    assert branches_key(shared).send("GET", path)[0] == 403


@in_each_project
def test_slow_statements_are_logged_without_a_restart(shared: Cluster, project: str) -> None:
    url = url_of(shared, project)
    started = sql(url, "SELECT pg_postmaster_start_time()")
    assert "pg_sleep(0.3)" in follow("slow-statements", shared, OGEL_PROJECT=project)
    assert sql(url, "SHOW log_min_duration_statement") == [("250ms",)]
    assert sql(url, "SELECT pg_postmaster_start_time()") == started
    with pytest.raises(psycopg.errors.UndefinedObject):
        sql(url, "ALTER ROLE missing PASSWORD 'hunter2'")
    for verb in ("stop", "start"):
        shared.ogel("compute", verb, "main", "-p", project)
        errors = json.dumps(shared.ogel("server-log", "--errors", "-p", project))
        assert errors.count("ALTER ROLE missing") == 1 and "hunter2" not in errors and "pg_sleep" not in errors
    key, path = branches_key(shared), f"projects/{id_of(shared, project)}/endpoints"
    endpoint = key.ask("GET", f"/api/v2/{path}")["endpoints"][0]["id"]
    assert key.send("GET", f"/ogel/v1/{path}/{endpoint}/server-log")[0] == 403


@pytest.mark.slow
def test_owners_from_earlier_releases_get_the_logging_privilege(shared: Cluster) -> None:
    shared.ogel("role", "create", "earlier")
    shared.sql("REVOKE SET ON PARAMETER log_min_duration_statement, session_replication_role FROM pg_checkpoint")
    for verb in ("stop", "start"):
        shared.ogel("compute", verb, "main")
    query = "SELECT 1 WHERE has_parameter_privilege('earlier', 'log_min_duration_statement', 'SET')"
    wait_until(lambda: sql(shared.url(), query), "the privilege is granted")


def test_the_local_project_has_an_activity_history_that_needs_a_write_key(shared: Cluster) -> None:
    shared.sql("SELECT pg_sleep(2.1), 'hunter2'")
    shared.restart_compute()
    wait_until(lambda: "SELECT pg_sleep($1), $2" in follow("diagnose", shared), "the last minute is stored")
    key, path = branches_key(shared), f"projects/{id_of(shared, 'main')}/branches"
    branch = key.ask("GET", f"/api/v2/{path}")["branches"][0]["id"]
    assert key.send("GET", f"/ogel/v1/{path}/{branch}/activity")[0] == 403
