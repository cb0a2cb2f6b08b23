"""Credentials that were revoked shortly before a cluster was lost stay invalid after its restore."""

from __future__ import annotations

import shutil
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from harness.cluster import Cluster, lsn, row, wait_until
from harness.project import Project
from test_restore import manifest_objects, restore_partly, undo_flush

LOST_DELETIONS = ("deleted", "recreated")


def store_pages(project: Project, connection: psycopg.Connection) -> None:
    """Makes no login, from which the catalog would learn the roles."""
    written, path = lsn(row(connection, "SELECT pg_current_wal_flush_lsn()::text")[0]), project.timeline_path()
    cluster = project.cluster
    wait_until(lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= written, "it is ingested")
    cluster.http("pageserver", f"{path}/checkpoint", "POST")
    wait_until(lambda: lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= written, "it is stored")


def logs_in(url: str) -> bool:
    try:
        psycopg.connect(url, connect_timeout=60).close()
    except psycopg.OperationalError as error:
        assert "password authentication failed" in str(error)
        return False
    return True


def is_accepted(cluster: Cluster, key: str) -> bool:
    request = urllib.request.Request(f"{cluster.ogel('env')['NEON_API_HOST']}/projects")
    request.add_header("authorization", f"Bearer {key}")
    try:
        urllib.request.urlopen(request, timeout=30).close()
    except urllib.error.HTTPError as error:
        return error.code != 401
    return True


def on_branch(url: str, endpoint: str) -> str:
    """The same credentials, for another endpoint."""
    role = str(conninfo_to_dict(url)["user"]).partition(".")[0]
    return make_conninfo(url, user=f"{role}.{endpoint}")


def admitted(urls: dict[str, str]) -> set[str]:
    """Tries each twice, because the catalog reads the roles when the first login has started the compute."""
    return {name for _ in range(2) for name, url in urls.items() if logs_in(url)}


def test_revoked_credentials_stay_invalid(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    with monkeypatch.context() as shell:
        shell.setenv("OGEL_REMOTE", f"file://{tmp_path}/objects")
        old = make_cluster().up("--no-compute")
        shop, blog, hidden = Project(old, "shop"), Project(old, "blog"), Project(old, "hidden")
        urls = {}

        def note(name: str, project: Project, verb: str, role: str, *options: str) -> None:
            password = project.ogel("role", verb, role, *options)["password"]
            urls[name] = on_branch(make_conninfo(project.url(), user=role, password=password), project.endpoint())

        roles = {shop: "rotated deleted leaver recreated same", blog: "app colleague", hidden: "former"}
        for project, names in roles.items():
            for role in names.split():
                note(role, project, "create", role)
            with project.connect() as connection:
                store_pages(project, connection)

        timeline = shop.timeline()
        stored = manifest_objects(tmp_path / "objects", timeline)
        # The object store gets the catalog with these changes, but not their WAL.
        note("new rotated", shop, "password", "rotated", "--new")
        shop.ogel("role", "delete", "deleted")
        shop.ogel("role", "delete", "leaver", "--all-branches")
        shop.ogel("role", "delete", "recreated")
        note("new recreated", shop, "create", "recreated", "--read-only")
        shop.ogel("branch", "create", "child", "--parent-passwords")
        urls |= {f"{role} on child": on_branch(urls[role], shop.endpoint("child")) for role in ("deleted", "same")}
        hidden.ogel("role", "delete", "former", "--all-branches")
        old.ogel("project", "delete", "hidden", "--yes")
        # It gets this change only in the data.
        with blog.connect() as connection:
            connection.execute("ALTER ROLE app PASSWORD 'set-with-sql'")
            urls["new app"] = make_conninfo(urls["app"], password="set-with-sql")
            store_pages(blog, connection)
            keys = {name: (old.dir / f"control-plane/{name}.key").read_text() for name in ("api", "host", "proxy")}
            shutil.copy(old.dir / "passwords.key", tmp_path)
            old.chaos("kill", "control-plane")
            old.ogel("down", "--immediate")

    undo_flush(tmp_path / "objects", timeline, stored)
    new = make_cluster()
    # The report lists the child as a loss, because it begins after its parent's last stored commit.
    report = restore_partly(new, f"file://{tmp_path}/objects", "--passwords-key", str(tmp_path / "passwords.key"))
    new.ogel("project", "undelete", "hidden")
    assert admitted(urls) == {"new rotated", "same", "same on child", "new app", "colleague"}
    assert report["deleted_roles"] == [f"{role} on shop/{at}" for at in ("child", "main") for role in LOST_DELETIONS]
    listed = {role["name"] for role in new.ogel("role", "list", "-p", "shop")["roles"]}
    assert listed == {"shop", "rotated", "same", *LOST_DELETIONS}

    assert {name for name, key in keys.items() if is_accepted(new, key)} == {"api"}
    (initial,) = report["initial_keys"]
    new.ogel("key", "revoke", str(initial))
    assert not is_accepted(new, keys["api"])


def test_a_later_revocation_does_not_undo_what_sql_has_changed(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    """The catalog does not read the roles of a local branch when it stops."""
    old = make_cluster()
    old.environment |= {"OGEL_AUTH": "scram-sha-256", "OGEL_PASSWORD": "of-postgres"}
    old.up()
    first = {role: old.ogel("role", "create", role)["password"] for role in ("app", "colleague")}
    old.ogel("branch", "create", "dev", "--parent-passwords")
    old.ogel("compute", "start", "dev")
    with old.connect("dev", password="of-postgres") as connection:
        connection.execute("ALTER ROLE app PASSWORD 'set-with-sql'")
    old.ogel("compute", "stop", "dev")
    replaced = old.ogel("role", "password", "colleague", "--new", "--all-branches")["password"]
    old.environment["OGEL_SECOND_REMOTE"] = f"file://{tmp_path}/backups"
    old.ogel("backup", "create")

    new = make_cluster()
    new.environment |= {"OGEL_AUTH": "scram-sha-256"}
    new.ogel("restore", f"file://{tmp_path}/backups", "--port", "0", "--passwords-key", str(old.dir / "passwords.key"))
    new.ogel("compute", "start", "dev")
    url = new.url("dev")
    wait_until(lambda: logs_in(make_conninfo(url, user="colleague", password=replaced)), "the revocation is applied")
    passwords = {"first": first["app"], "current": "set-with-sql"}
    assert admitted({name: make_conninfo(url, user="app", password=one) for name, one in passwords.items()}) == {
        "current"
    }
