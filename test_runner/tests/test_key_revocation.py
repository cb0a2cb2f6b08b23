"""What a key has opened or read must not outlast its permission."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest

from harness.api import Refused, read_url
from harness.cluster import row, wait_until
from harness.keys import Key, create_key
from harness.project import Project

SESSION_ROLES = "SELECT rolname FROM pg_roles WHERE rolname ^@ 'ogel_session_'"
MakeKey = Callable[..., Key]


@pytest.fixture
def make_key(project: Project) -> Iterator[MakeKey]:
    """The name of a key is that of the project, followed by a suffix."""
    yield lambda suffix, *options: create_key(project.api, f"{project.name}-{suffix}", *options)
    for key in project.api.ask("GET", "/api_keys"):
        if key["name"].startswith(f"{project.name}-"):
            with suppress(Refused):
                project.api.ask("DELETE", f"/api_keys/{key['id']}")


def superuser_url(key: Key, project: Project) -> str:
    url: str = key.ask("POST", f"/ogel/v1/projects/{project.id}/branches/-/superuser-sessions")["connection_string"]
    return url


def run(key: Key, session: str, sql: str) -> tuple[int, str]:
    return key.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": sql})


def test_a_superuser_session_ends_with_its_key(project: Project, make_key: MakeKey) -> None:
    url, other_url = (superuser_url(make_key(name), project) for name in ("leaver", "stays"))
    with psycopg.connect(url, autocommit=True) as session, psycopg.connect(other_url, autocommit=True) as other:
        session.execute("CREATE ROLE backdoor SUPERUSER")
        project.cluster.ogel("key", "revoke", f"{project.name}-leaver")
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT")
        assert project.sql(SESSION_ROLES) == [row(other, "SELECT session_user")]
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(url)
    assert project.is_marked()
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    project.cluster.ogel("key", "revoke", f"{project.name}-stays")
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(other_url)
    assert project.is_suspended()
    assert project.sql(SESSION_ROLES) == []


def test_a_superuser_session_cannot_move_to_a_replica(project: Project, make_key: MakeKey) -> None:
    url = superuser_url(make_key("leaver"), project)
    replica = project.ogel("replica", "create")["connection_string"]
    with psycopg.connect(replica) as reader:
        endpoint = reader.info.user.rpartition(".")[2]
    assert project.endpoint() in url and endpoint.startswith("ep-")
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(url.replace(project.endpoint(), endpoint))
    with psycopg.connect(url) as primary:
        assert row(primary, "SHOW is_superuser") == ("on",)


@pytest.mark.slow
def test_a_superuser_session_ends_when_its_key_expires(project: Project, make_key: MakeKey) -> None:
    with psycopg.connect(superuser_url(make_key("brief", "--expires", "6s"), project), autocommit=True) as session:
        with pytest.raises(psycopg.errors.AdminShutdown):
            session.execute("SELECT pg_sleep(30)")
    wait_until(lambda: not project.sql(SESSION_ROLES), "the role is dropped")
    assert not project.is_marked()


def test_a_restricted_key_reads_no_hash_and_loses_a_protected_branch(project: Project, make_key: MakeKey) -> None:
    project.sql("CREATE ROLE app LOGIN PASSWORD 'chosen'")
    hashes = "SELECT rolpassword FROM pg_authid WHERE rolpassword IS NOT NULL"
    production = [verifier for (verifier,) in project.sql(hashes)]
    reader, agent = make_key("reader", "--permission", "read"), make_key("agent", "--own-branches")
    sessions = f"/ogel/v1/projects/{project.id}/sql"
    session = reader.ask("POST", sessions, {})["session"]
    status, seen = run(reader, session, hashes)
    assert status == 200 and seen.count("SCRAM-SHA-256") == 1, "only the session's own password is set"
    assert len(production) == 2 and not [verifier for verifier in production if verifier in seen]

    branch = {"branch": {"name": "task"}, "endpoints": [{"type": "read_write"}]}
    agent.ask("POST", f"/api/v2/projects/{project.id}/branches", branch)
    session = agent.ask("POST", sessions, {"branch": "task"})["session"]
    assert run(agent, session, "CREATE TABLE before_protection ()")[0] == 200
    project.ogel("branch", "protect", "task")
    assert run(agent, session, "CREATE TABLE after_protection ()")[0] == 403
    agent.ask("DELETE", f"/ogel/v1/sql/{session}")
    project.ogel("branch", "unprotect", "task")
    tables = project.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'public'", branch="task")
    assert tables == [("before_protection",)]


def test_revoke_lists_and_replaces_the_passwords_that_the_key_has_read(project: Project, make_key: MakeKey) -> None:
    def listed(response: Any) -> list[tuple[str, list[str], bool]]:
        return sorted((one["role"], one["branches"], one["replaced"]) for one in response["passwords"])

    key, v2, owner = make_key("colleague"), f"/projects/{project.id}", project.name
    url = key.ask("POST", f"/ogel/v1/projects/{project.id}/branches/-/reach", {})["connection_string"]
    for role in ("created", "changed"):
        key.ask("POST", f"/api/v2{v2}/branches/main/roles", {"role": {"name": role}})
    project.ogel("role", "password", "changed", "--new")
    project.ogel("role", "create", "unread")
    project.api.ask("POST", f"{v2}/branches", {"branch": {"name": "later", "own_passwords": False}})
    project.api.ask("POST", f"{v2}/branches", {"branch": {"name": "own", "own_passwords": True}})
    unaffected = [
        f"{v2}/branches/own/roles/{owner}/reveal_password",
        f"{v2}/branches/main/roles/unread/reveal_password",
    ]
    before = [project.api.ask("GET", path) for path in unaffected]
    expected = sorted([("created", ["main", "later"], False), (owner, ["main", "later"], False)])
    assert listed(project.cluster.ogel("key", "passwords", f"{project.name}-colleague")) == expected

    revoked = project.cluster.ogel("key", "revoke", f"{project.name}-colleague")
    assert listed(revoked) == expected
    psycopg.connect(url).close()
    replaced = project.run("--json", "key", "revoke", str(revoked["id"]), "--replace-passwords")
    assert replaced.returncode == 0, replaced.stderr
    assert listed(json.loads(replaced.stdout)) == [(role, branches, True) for role, branches, _ in expected]
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(url)
    assert read_url(project.url())[0]["password"] not in url and project.sql("SELECT 1") == [(1,)]
    assert [project.api.ask("GET", path) for path in unaffected] == before
    assert listed(project.cluster.ogel("key", "passwords", str(revoked["id"]))) == []
    assert project.run("key", "revoke", "999999", "--replace-passwords").returncode == 1


def test_a_reset_and_an_undeletion_restore_no_replaced_password(project: Project, make_key: MakeKey) -> None:
    key, roles = make_key("colleague"), f"/api/v2/projects/{project.id}/branches/main/roles"
    url = key.ask("POST", f"/ogel/v1/projects/{project.id}/branches/-/reach", {})["connection_string"]
    password = key.ask("POST", roles, {"role": {"name": "dropped"}})["role"]["password"]
    login = {"user": f"dropped.{project.endpoint()}", "password": password}
    ((before,),) = project.sql("SELECT pg_current_wal_flush_lsn()::text")
    project.ogel("role", "delete", "dropped")
    project.cluster.ogel("project", "delete", project.name, "--yes")

    revoked = project.cluster.ogel("key", "revoke", f"{project.name}-colleague", "--replace-passwords")
    listed = {one["role"]: (one["restorable_on"], one["replaced"]) for one in revoked["passwords"]}
    assert listed == dict.fromkeys(["dropped", project.name], (["main"], True))
    assert project.cluster.ogel("key", "passwords", str(revoked["id"])) == {"passwords": [], "is_incomplete": False}
    project.cluster.ogel("project", "undelete", project.name)
    project.ogel("branch", "reset", "main", "--to", before)
    assert project.sql("SELECT to_regrole('dropped') IS NOT NULL") == [(True,)]
    for connect in (lambda: psycopg.connect(url), lambda: project.connect(**login)):
        with pytest.raises(psycopg.OperationalError):
            connect()


def test_earlier_data_restores_no_password_that_a_revoked_key_has_read(project: Project, make_key: MakeKey) -> None:
    key, branches = make_key("colleague"), f"/api/v2/projects/{project.id}/branches"
    passwords = {role: project.ogel("role", "create", role)["password"] for role in ("dropped", "rotated", "renamed")}
    ((before,),) = project.sql("SELECT pg_current_wal_flush_lsn()::text")
    assert project.run("psql", "--superuser", "-c", "ALTER ROLE renamed RENAME TO later").returncode == 0
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    project.ogel("branch", "create", "ci", "--parent-passwords")
    key.ask("GET", f"{branches}/ci/roles/dropped/reveal_password")
    key.ask("GET", f"{branches}/main/roles/rotated/reveal_password")
    key.ask("POST", f"{branches}/ci/roles/later/reset_password")
    project.ogel("branch", "delete", "ci", "--permanent", "--yes")
    project.ogel("role", "delete", "dropped")
    current = project.ogel("role", "password", "rotated", "--new")["password"]

    project.cluster.ogel("key", "revoke", f"{project.name}-colleague", "--replace-passwords")
    project.connect(user=f"rotated.{project.endpoint()}", password=current).close()
    project.ogel("role", "delete", "rotated")
    project.ogel("branch", "reset", "main", "--to", before)
    restored = project.sql("SELECT rolname, rolpassword FROM pg_authid WHERE rolname ~ '^(dropped|rotated|renamed)$'")
    assert dict(restored) == dict.fromkeys(passwords)
    with pytest.raises(psycopg.OperationalError):
        project.connect(user=f"dropped.{project.endpoint()}", password=passwords["dropped"])
