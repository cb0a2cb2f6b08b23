"""`ogel role delete` and `ogel role password --new`, with `--all-branches`."""

from __future__ import annotations

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, Database, wait_until
from harness.keys import create_key
from harness.project import Project

ROLE = "colleague"


def accepts(project: Project, branch: str, password: str) -> bool:
    try:
        with project.connect(branch, user=f"{ROLE}.{project.endpoint(branch)}", password=password) as client:
            return client.execute("SELECT 1").fetchall() == [(1,)]
    except psycopg.OperationalError:
        return False


def can_log_in(database: Database, branch: str) -> bool | None:
    """None if PostgreSQL has no such role."""
    return database.sql("SELECT bool_or(rolcanlogin) FROM pg_roles WHERE rolname = %s", ROLE, branch=branch)[0][0]


def position(database: Database) -> str:
    return database.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0]


def create_inactive_branches(project: Project) -> None:
    for name in ("suspended", "deleted"):
        project.ogel("branch", "create", name, "--parent-passwords")
    project.api.ask("POST", f"{project.endpoint_path('suspended')}/suspend")
    project.ogel("branch", "delete", "deleted")


def test_a_removed_role_stays_out_after_a_wake_a_reset_and_an_undelete(project: Project):
    password = project.ogel("role", "create", ROLE, "--read-only")["password"]
    before = position(project)
    create_inactive_branches(project)
    with project.connect(user=f"{ROLE}.{project.endpoint()}", password=password) as session:
        session.execute("BEGIN; SELECT 1")
        report = project.ogel("role", "delete", ROLE, "--all-branches")["branches"]
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT 1")
    assert {one["branch"]: one["state"] for one in report} == {"main": "applied", "suspended": "pending"}
    assert project.is_suspended("suspended")
    project.ogel("branch", "undelete", "deleted")
    project.ogel("branch", "reset", "main", "--to", before)
    for branch in ("suspended", "deleted", "main"):
        found = [accepts(project, branch, password), can_log_in(project, branch), accepts(project, branch, password)]
        assert found == [False, None, False], branch
    names = (ROLE, "nobody", project.name, "postgres")
    assert [project.run("role", "delete", name, "--all-branches").returncode for name in names] == [0, 1, 1, 1]

    new = project.ogel("role", "create", ROLE)["password"]
    project.ogel("branch", "create", "past", "--at", before, "--parent-passwords")
    assert [accepts(project, "past", one) for one in (new, password)] == [True, False]


def test_a_password_is_replaced_everywhere_and_separate_ones_stay_separate(project: Project):
    old = project.ogel("role", "create", ROLE)["password"]
    create_inactive_branches(project)
    snapshot = project.api.ask("POST", f"/projects/{project.id}/branches/suspended/snapshot")["snapshot"]["id"]
    project.ogel("branch", "create", "own", "--own-passwords")
    own = project.ogel("role", "password", ROLE, "-b", "own")["password"]
    new = project.ogel("role", "password", ROLE, "--new", "--all-branches")["password"]

    replica = {"endpoint": {"branch_id": "suspended", "type": "read_only"}}
    endpoint = project.api.ask("POST", f"/projects/{project.id}/endpoints", replica)["endpoint"]["id"]
    with project.connect(user=f"{ROLE}.{endpoint}", password=new) as client:
        assert client.execute("SELECT pg_is_in_recovery()").fetchall() == [(True,)]
    project.ogel("branch", "undelete", "deleted")
    project.ogel("branch", "delete", "suspended")
    project.api.ask("POST", f"/projects/{project.id}/snapshots/{snapshot}/restore", {"name": "restored"})
    for branch in ("main", "deleted", "restored"):
        assert [accepts(project, branch, one) for one in (old, new, old)] == [False, True, False], branch
    replaced = project.ogel("role", "password", ROLE, "-b", "own")["password"]
    assert [accepts(project, "own", one) for one in (own, new, replaced)] == [False, False, True]


@pytest.mark.slow
def test_a_role_that_cannot_be_dropped_is_disabled(project: Project):
    password = project.ogel("role", "create", ROLE)["password"]
    project.ogel("branch", "create", "staging", "--parent-passwords")
    project.ogel("database", "create", "scratch", "--owner", ROLE)
    before = position(project)
    assert "main" in project.run("role", "delete", ROLE, "-b", "staging").stderr
    with project.connect(user=f"{ROLE}.{project.endpoint()}", password=password) as idle:
        idle.execute("SELECT 1")
        project.ogel("compute", "restart", "main")  # the client stays connected, without a backend
        assert [one["state"] for one in project.ogel("role", "delete", ROLE, "--all-branches")["branches"]] == [
            "disabled"
        ]
        with pytest.raises(psycopg.OperationalError):
            idle.execute("SELECT 1")
    project.ogel("project", "delete", project.name, "--yes")
    project.ogel("project", "undelete", project.name)
    project.ogel("branch", "create", "past", "--at", before)
    for branch in ("main", "past"):
        assert [can_log_in(project, branch), accepts(project, branch, password)] == [False, False]

    project.ogel("role", "create", "admin", "--superuser")
    writer = create_key(project.api, "writer", "--permission", "write")
    assert writer.send("POST", f"/ogel/v1/projects/{project.id}/roles/admin/reset_password")[0] == 403


@pytest.mark.slow
def test_a_removed_role_stays_out_of_direct_ports(cluster: Cluster):
    cluster.sql(f"CREATE ROLE {ROLE} LOGIN")
    before = position(cluster)
    for name in ("idle", "deleted", "stopped"):
        cluster.ogel("branch", "create", name)
    cluster.ogel("branch", "delete", "deleted")
    cluster.ogel("compute", "stop", "stopped")
    cluster.ogel("role", "delete", ROLE, "--all-branches")
    for branch, command in [
        ("idle", ["status"]),
        ("deleted", ["branch", "undelete", "deleted"]),
        ("past", ["branch", "create", "past", "--at", before]),
        ("main", ["branch", "reset", "main", "--to", before]),
    ]:
        cluster.ogel(*command)
        assert can_log_in(cluster, branch) is None, branch
    cluster.ogel("compute", "start", "stopped")
    wait_until(lambda: can_log_in(cluster, "stopped") is None, "the control plane notices the start")
    cluster.sql(f"CREATE ROLE {ROLE} LOGIN")
    cluster.ogel("branch", "create", "later")
    assert can_log_in(cluster, "later") and not Api(cluster).catalog("SELECT branch FROM pending_revocation")


@pytest.mark.parametrize("command", ["delete", pytest.param("password --new", marks=pytest.mark.slow)])
def test_a_revocation_follows_a_renamed_role(project: Project, command: str) -> None:
    def logs_in(branch: str, role: str, password: str) -> bool:
        try:
            project.connect(branch, user=f"{role}.{project.endpoint(branch)}", password=password).close()
        except psycopg.OperationalError:
            return False
        return True

    def run(sql: str, branch: str) -> None:
        project.sql(sql, branch=branch)
        project.ogel("role", "list", "--branch", branch)

    known = {"main": project.ogel("role", "create", "first", "--read-only")["password"]}
    before = position(project)
    project.ogel("branch", "create", "dev")
    known["dev"] = project.ogel("role", "password", "first", "--branch", "dev")["password"]
    project.superuser_sql("ALTER ROLE first RENAME TO second")
    project.ogel("role", "list")
    run("CREATE ROLE first LOGIN PASSWORD 'successor'", "main")
    assert logs_in("main", "second", known["main"]) and logs_in("dev", "first", known["dev"])

    project.ogel("role", *command.split(), "second", "--all-branches")
    assert not logs_in("main", "second", known["main"]) and not logs_in("dev", "first", known["dev"])
    assert logs_in("main", "first", "successor")
    run("DROP ROLE first", "main")
    project.ogel("branch", "reset", "main", "--to", before)
    project.sql("SELECT")
    assert not logs_in("main", "first", known["main"])
