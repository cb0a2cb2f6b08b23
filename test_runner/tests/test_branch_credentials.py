"""Passwords and replication slots stay with their branch, however branches are reset and however many roles exist."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import psycopg
import pytest

from harness.api import Api, read_url
from harness.cluster import Cluster, wait_until
from harness.consumers import Publisher
from test_copy_isolation import sql, subscribe, wait_for_row


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


def accepted(url: str, role: str, *passwords: str) -> list[str]:
    """The passwords with which a role can log in to the branch that the connection string names."""
    login, endpoint = read_url(url)
    found = []
    for password in passwords:
        try:
            psycopg.connect(**login | {"user": f"{role}.{endpoint}", "password": password}).close()
        except psycopg.OperationalError:
            continue
        found.append(password)
    return found


def test_a_reset_from_another_branch_keeps_current_passwords(cluster: Cluster) -> None:
    def ogel(*args: str) -> Any:
        return cluster.ogel(*args, "-p", "shop")

    replaced = cluster.ogel("project", "create", "shop")["connection_string"]
    sql(replaced, "CREATE ROLE app LOGIN PASSWORD 'old'; CREATE ROLE locked LOGIN PASSWORD 'old'")
    staging = ogel("branch", "create", "staging", "--parent-passwords")["connection_string"]
    sql(staging, "CREATE ROLE added LOGIN PASSWORD 'staging'")
    sql(replaced, "ALTER ROLE app PASSWORD 'new'; ALTER ROLE locked PASSWORD NULL")
    ogel("role", "password", "shop", "--new")
    main = ogel("url")["connection_string"]

    reset = ogel("branch", "reset", "main", "--from", "staging")
    assert accepted(main, "shop", read_url(replaced)[0]["password"]) == []
    assert ogel("url")["connection_string"] == main
    assert (accepted(main, "app", "old", "new"), accepted(main, "locked", "old")) == (["new"], [])
    assert (accepted(main, "added", "staging"), reset["added_roles"]) == (["staging"], ["added"])

    sql(main, "ALTER ROLE app PASSWORD 'newest'")
    ogel("branch", "reset", "main", "--from", reset["kept_as"])
    assert accepted(main, "app", "new", "newest") == ["newest"]

    # The source no longer has the role, but had it at the recovery target.
    then = datetime.now(UTC).isoformat()
    sql(staging, "DROP ROLE app")
    ogel("branch", "reset", "main", "--from", "staging", "--to", then)
    assert accepted(main, "app", "old", "newest") == ["newest"]


@pytest.mark.slow
def test_a_reset_in_the_local_project_keeps_a_generated_password(cluster: Cluster) -> None:
    old = cluster.ogel("role", "password", "postgres", "--new")["password"]
    cluster.ogel("branch", "create", "dev")
    new = cluster.ogel("role", "password", "postgres", "--new")["password"]
    url = cluster.ogel("url", "--pooled")["connection_string"]
    cluster.ogel("branch", "reset", "main", "--from", "dev")
    assert accepted(url, "postgres", old, new) == [new]


@pytest.mark.slow
def test_a_branch_of_the_local_project_gets_its_own_password(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster()
    cluster.environment = cluster.environment | {"OGEL_AUTH": "scram-sha-256", "OGEL_PASSWORD": "of-main"}
    cluster.up().ogel("branch", "create", "dev")
    assert cluster.run("psql", "dev", "-wAtc", "SELECT 1").stdout == "1\n"
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        cluster.connect("dev", password="of-main")


@pytest.mark.slow
def test_logins_follow_sql_with_more_than_10000_roles(cluster: Cluster) -> None:
    url = cluster.ogel("project", "create", "crowd")["connection_string"]
    sql(url, "CREATE ROLE app LOGIN PASSWORD 'old'")
    assert accepted(url, "app", "old") == ["old"]
    with psycopg.connect(url, autocommit=True) as owner:
        # A role is a member of the roles that it creates, and PostgreSQL is slow with thousands of memberships.
        for group in range(101):
            owner.execute(f"CREATE ROLE maker{group} CREATEROLE; GRANT maker{group} TO crowd WITH INHERIT FALSE")
        for group in range(101):
            roles = "; ".join(f"CREATE ROLE tenant{group}_{number}" for number in range(99))
            owner.execute(f"SET ROLE maker{group}; {roles}; RESET ROLE")
        owner.execute("""CREATE ROLE "o'late ü" LOGIN PASSWORD 'word'; ALTER ROLE app PASSWORD 'new'""")
    wait_until(lambda: accepted(url, "o'late ü", "word"), "the new role logs in")
    wait_until(lambda: accepted(url, "app", "old", "new") == ["new"], "the new password replaces the old one")
    password = cluster.ogel("role", "password", "crowd", "--new", "-p", "crowd")["password"]
    assert accepted(url, "crowd", password) == [password]
    assert len(cluster.ogel("role", "list", "-p", "crowd")["roles"]) == 101 * 100 + 3
    cluster.ogel("project", "delete", "crowd", "--yes")


@pytest.mark.slow
def test_roles_that_cannot_be_read_are_reported(cluster: Cluster) -> None:
    def reported() -> list[str]:
        return [one["name"] for one in Api(cluster).ask("GET", "/ogel/v1/troubles").get("roles", [])]

    url = cluster.ogel("branch", "create", "closed")["connection_string"]
    sql(url, "CREATE DATABASE other")
    with psycopg.connect(url, dbname="other", autocommit=True) as superuser:
        superuser.execute("UPDATE pg_database SET datallowconn = false WHERE datname <> 'other'")
        cluster.ogel("role", "list", "--branch", "closed")
        assert reported() == ["main/closed"]
        superuser.execute("UPDATE pg_database SET datallowconn = true WHERE datname <> 'template0'")
    wait_until(lambda: not reported(), "the report ends")


def test_a_branch_cannot_drop_the_slot_of_its_parent(cluster: Cluster) -> None:
    def branch(*args: str) -> str:
        return str(cluster.ogel("branch", *args, "-p", "target")["connection_string"])

    def drop_while_the_parent_is_disconnected(url: str) -> None:
        sql(target.url, "ALTER SUBSCRIPTION feed DISABLE")
        wait_until(lambda: source.sql(slots) == [("feed", False)], "the slot is idle")
        sql(url, "DROP SUBSCRIPTION feed")
        assert source.sql(slots) == [("feed", False)]
        sql(target.url, "ALTER SUBSCRIPTION feed ENABLE")

    source, target = Publisher(cluster, "source"), Publisher(cluster, "target", publishes=False)
    slots = "SELECT slot_name, active FROM pg_replication_slots WHERE slot_type = 'logical'"
    source.sql("CREATE PUBLICATION everything FOR TABLE t")
    subscribe(target.url, source, "feed")
    dev = branch("create", "dev")
    drop_while_the_parent_is_disconnected(dev)
    branch("reset", "dev")
    drop_while_the_parent_is_disconnected(dev)
    source.sql("INSERT INTO t VALUES (1)")
    wait_for_row(target.url, 1)

    subscribe(dev, source, "own")
    branch("reset", "dev", "--to", datetime.now(UTC).isoformat())
    assert sql(dev, "SELECT subslotname FROM pg_subscription") == [("own",)]


@pytest.mark.slow
def test_the_rollback_of_an_upgrade_keeps_current_passwords(cluster: Cluster) -> None:
    url = cluster.ogel("project", "create", "upgraded", "--pg-version", "17")["connection_string"]
    sql(url, "CREATE ROLE app LOGIN PASSWORD 'old'")
    cluster.ogel("upgrade", "main", "-p", "upgraded", "--yes", timeout_s=280)
    sql(url, "ALTER ROLE app PASSWORD 'new'")
    cluster.ogel("branch", "reset", "main", "--from", "main-pg17-1", "-p", "upgraded")
    assert accepted(url, "app", "old", "new") == ["new"]
