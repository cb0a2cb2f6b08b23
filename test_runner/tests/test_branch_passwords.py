"""A new branch gets its own passwords, and the branches that stand for it keep them."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import psycopg
import pytest

from harness.api import read_url
from harness.cluster import wait_until
from harness.imports import run_import
from harness.keys import create_key
from harness.project import Project

CREDENTIALS = """SELECT array_to_string(umoptions, ' ') FROM pg_user_mapping WHERE umoptions IS NOT NULL
    UNION ALL SELECT subconninfo FROM pg_subscription WHERE subconninfo <> ''
    UNION ALL SELECT query FROM pg_stat_statements WHERE query ~ 'hunte[r]2' ORDER BY 1"""
ELSEWHERE = [("user=warehouse password=elsewhere",)] * 2


def password(project: Project, branch: str, role: str | None = None) -> str:
    path = f"/projects/{project.id}/branches/{branch}/roles/{role or project.name}/reveal_password"
    return str(project.api.ask("GET", path)["password"])


def accepts(project: Project, branch: str, secret: str, role: str | None = None) -> bool:
    try:
        project.connect(branch, user=f"{role or project.name}.{project.endpoint(branch)}", password=secret).close()
    except psycopg.OperationalError as error:
        assert "password authentication failed" in str(error)
        return False
    return True


def store_credentials(project: Project) -> None:
    """Stores credentials for the project itself, and for another system."""
    project.sql("CREATE EXTENSION postgres_fdw; CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
    project.sql("CREATE ROLE app LOGIN PASSWORD 'hunter2'")
    for name, user, secret in [("own", f"app.{project.endpoint()}", "hunter2"), ("other", "warehouse", "elsewhere")]:
        project.sql(f"""CREATE SERVER {name} FOREIGN DATA WRAPPER postgres_fdw;
            CREATE USER MAPPING FOR CURRENT_USER SERVER {name} OPTIONS (user '{user}', password '{secret}');
            CREATE SUBSCRIPTION {name} CONNECTION 'user={user} password={secret}' PUBLICATION p
                WITH (connect = false, slot_name = NONE)""")
    project.sql("""CREATE SUBSCRIPTION uri CONNECTION 'postgresql://app:hunter2@db.invalid/shop' PUBLICATION p
        WITH (connect = false, slot_name = NONE)""")
    project.restart_compute()  # saves the statements, which a branch inherits


def test_nothing_on_a_new_branch_opens_its_parent(project: Project) -> None:
    store_credentials(project)
    printed = read_url(project.ogel("branch", "create", "dev")["connection_string"])[0]["password"]
    assert [accepts(project, branch, printed) for branch in ("dev", "main")] == [True, False]
    assert not accepts(project, "dev", "hunter2", "app")
    assert accepts(project, "dev", password(project, "dev", "app"), "app")
    assert project.sql(CREDENTIALS, branch="dev") == ELSEWHERE

    project.sql("CREATE ROLE later LOGIN PASSWORD 'hunter2'")
    project.ogel("branch", "reset", "dev")
    assert accepts(project, "dev", printed) and not accepts(project, "dev", "hunter2", "later")
    assert project.sql(CREDENTIALS, branch="dev") == ELSEWHERE

    project.ogel("snapshot", "create", "launch", "--from", "dev")
    project.ogel("snapshot", "restore", "launch", "restored")
    assert accepts(project, "restored", printed) and password(project, "dev-before-1") == printed

    project.ogel("branch", "create", "twin", "--from", "dev", "--parent-passwords")
    assert accepts(project, "twin", printed)
    project.ogel("branch", "create", "child", "--from", "dev")
    again = ("branch", "create", "--from", "dev", "--if-not-exists", "--parent-passwords")
    assert [project.run(*again, name).returncode for name in ("twin", "child")] == [0, 1]
    assert project.run("branch", "create", "dev", "--if-not-exists", "--parent-passwords").returncode == 1

    for branch in ("child", "twin", "dev"):
        project.ogel("branch", "delete", branch, "--yes")
    project.ogel("snapshot", "restore", "launch", "orphan")
    assert accepts(project, "orphan", printed) and password(project, "orphan") == printed


def test_a_branch_with_the_passwords_of_a_test_branch_has_none_of_production(project: Project) -> None:
    store_credentials(project)
    project.api.ask("POST", f"/projects/{project.id}/branches", {"branch": {"name": "dev"}})
    project.ogel("branch", "create", "twin", "--from", "dev", "--parent-passwords")
    assert accepts(project, "twin", password(project, "dev"))
    assert project.sql(CREDENTIALS, branch="twin") == ELSEWHERE
    project.ogel("branch", "reset", "twin", "--from", "main")
    assert project.sql(CREDENTIALS, branch="twin") == ELSEWHERE


def test_an_imported_branch_gives_its_parent_only_the_imported_passwords(project: Project, tmp_path: Path) -> None:
    (tmp_path / "roles.sql").write_text("CREATE ROLE app LOGIN PASSWORD 'imported'; CREATE TABLE t ();")
    status, result = run_import(project.cluster, tmp_path / "roles.sql", "-p", project.name)
    printed, before = read_url(result["connection_string"])[0]["password"], password(project, "main")
    assert (status, accepts(project, "import-1", printed), accepts(project, "main", printed)) == (0, True, False)
    project.ogel("branch", "reset", "main", "--from", "import-1")
    assert [accepts(project, "main", secret) for secret in (before, printed)] == [True, False]
    assert accepts(project, "main", "imported", "app")


@pytest.mark.parametrize("end", ["revocation", pytest.param("expiry", marks=pytest.mark.slow)])
def test_the_connection_strings_of_an_agent_end_with_its_key(project: Project, end: str) -> None:
    name, expires = f"{project.name}-agent", "8s" if end == "expiry" else "1h"
    key = create_key(project.api, name, "--own-branches", "--expires", expires, "-p", project.name)
    branches, known = f"/api/v2/projects/{project.id}/branches", {}
    for branch in ("task", "deleted", "adopted"):
        key.ask("POST", branches, {"branch": {"name": branch}})
        known[branch] = key.ask("GET", f"{branches}/{branch}/roles/{project.name}/reveal_password")["password"]
    project.ogel("branch", "protect", "adopted")
    project.ogel("branch", "delete", "deleted")
    with project.connect("task") as session:
        session.execute("CREATE ROLE spare LOGIN PASSWORD 'chosen'; CREATE TABLE work AS SELECT 1")
        session.execute("BEGIN; SELECT")
        if end == "revocation":
            project.ogel("key", "revoke", name)
        else:
            wait_until(lambda: password(project, "task") != known["task"], "the key expires")
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT")
    project.ogel("compute", "start", "task")
    assert not accepts(project, "task", known["task"]) and not accepts(project, "task", "chosen", "spare")
    assert project.sql("TABLE work", branch="task") == [(1,)]
    project.ogel("branch", "undelete", "deleted")
    wait_until(lambda: password(project, "deleted") != known["deleted"], "the undeleted branch has a new password")
    assert password(project, "adopted") == known["adopted"]
    project.ogel("branch", "unprotect", "adopted")


def test_a_branches_key_can_use_the_branch_that_a_neon_client_creates(project: Project) -> None:
    store_credentials(project)
    key = create_key(project.api, f"{project.name}-ci", "--permission", "branches", "-p", project.name)
    branches = f"/api/v2/projects/{project.id}/branches"
    key.ask("POST", branches, {"branch": {"name": "ci"}, "endpoints": [{"type": "read_write"}]})
    for path in ("endpoints", f"databases/{project.name}", f"roles/{project.name}"):
        key.ask("GET", f"{branches}/ci/{path}")
    revealed = key.ask("GET", f"{branches}/ci/roles/{project.name}/reveal_password")["password"]
    assert [accepts(project, branch, revealed) for branch in ("ci", "main")] == [True, False]
    assert project.sql(CREDENTIALS, branch="ci") == []

    # This one keeps the credentials for the other system.
    project.api.ask("POST", branches.removeprefix("/api/v2"), {"branch": {"name": "staging"}})
    assert password(project, "staging") != password(project, "main")
    assert key.send("GET", f"{branches}/staging/roles/{project.name}/reveal_password")[0] == 403


def test_the_parents_statements_do_not_return_on_a_replica_or_after_a_crash(project: Project) -> None:
    store_credentials(project)
    project.ogel("branch", "create", "dev")
    dev = project.api.ask("GET", f"/projects/{project.id}/branches/dev")["branch"]["id"]
    for kind in ("moment", "follow"):
        wanted = {"endpoint": {"type": "read_only", "replica_kind": kind, "branch_id": dev}}
        replica = project.api.ask("POST", f"/projects/{project.id}/endpoints", wanted)["endpoint"]["id"]
        with project.connect("dev", user=f"{project.name}.{replica}") as reader:
            assert reader.execute(CREDENTIALS).fetchall() == ELSEWHERE, kind
    project.restart_compute("kill", "dev")
    assert project.sql(CREDENTIALS, branch="dev") == ELSEWHERE


@pytest.mark.parametrize("source", ["branch", "snapshot"])
def test_a_copy_of_a_branch_that_never_ran_has_no_credentials(project: Project, source: str) -> None:
    store_credentials(project)
    key = create_key(project.api, f"{project.name}-ci", "--permission", "branches", "-p", project.name)
    v2 = f"/api/v2/projects/{project.id}"
    ci = key.ask("POST", f"{v2}/branches", {"branch": {"name": "ci"}})["branch"]["id"]
    known = key.ask("GET", f"{v2}/branches/ci/roles/{project.name}/reveal_password")["password"]
    if source == "branch":
        assert project.run("branch", "create", "copy", "--from", "ci", "--parent-passwords").returncode == 1
        key.ask("POST", f"{v2}/branches", {"branch": {"name": "copy", "parent_id": ci}})
    else:
        snapshot = key.ask("POST", f"{v2}/branches/ci/snapshot")["snapshot"]["id"]
        key.ask("DELETE", f"{v2}/branches/ci")
        key.ask("POST", f"{v2}/snapshots/{snapshot}/restore", {"name": "copy"})
    key.send("POST", f"/ogel/v1/projects/{project.id}/branches/copy/reach")
    assert (accepts(project, "copy", known), project.sql(CREDENTIALS, branch="copy")) == (False, [])


@pytest.mark.parametrize("kind", ["moment", pytest.param("follow", marks=pytest.mark.slow)])
def test_a_replica_has_the_passwords_of_a_branch_without_a_primary(project: Project, kind: str) -> None:
    wanted = {"branch": {"name": "reports"}, "endpoints": [{"type": "read_only", "replica_kind": kind}]}
    created = project.api.ask("POST", f"/projects/{project.id}/branches", wanted)
    url = created["connection_uris"][0]["connection_uri"]
    assert password(project, "main") not in url
    with psycopg.connect(url) as reader:
        assert reader.execute("SELECT user").fetchone() == (project.name,)


@pytest.mark.slow
def test_a_branch_of_the_past_has_no_password_of_a_dropped_role(project: Project) -> None:
    project.sql("CREATE ROLE dropped LOGIN PASSWORD 'old'")
    then = datetime.now(UTC).isoformat()
    project.sql("DROP ROLE dropped")
    project.ogel("branch", "create", "past", "--at", then)
    assert project.sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'dropped'", branch="past") == [(None,)]


def test_a_reset_brings_no_password_of_a_role_that_the_source_has_dropped(project: Project) -> None:
    project.ogel("branch", "create", "dev")
    secret = project.ogel("role", "create", "tester", "--branch", "dev")["password"]
    earlier = datetime.now(UTC).isoformat()
    project.ogel("role", "delete", "tester", "--branch", "dev")
    project.ogel("branch", "reset", "main", "--from", "dev", "--to", earlier)
    assert project.sql("SELECT count(*) FROM pg_roles WHERE rolname = 'tester'") == [(1,)]
    assert not accepts(project, "main", secret, "tester")
