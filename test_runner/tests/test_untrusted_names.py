"""Names and logs that tenants choose stay text, and every name can be addressed."""

from __future__ import annotations

import shlex
from contextlib import suppress

import psycopg
import pytest

from harness.api import Refused
from harness.cluster import wait_until
from harness.project import Project


def test_a_suggested_command_has_a_role_as_one_word(project: Project) -> None:
    for role, word in [("x; touch marker #", "x; touch marker #"), ("it's $HOME", "it's $HOME"), ("--yes", "NAME")]:
        project.sql(f"""CREATE ROLE "{role}" LOGIN PASSWORD 'by SQL'; CREATE ROLE "{role}2" """)
        for suffix in ("", "2"):
            hint = project.run("url", f"--role={role}{suffix}").stderr.split("`")[1]
            expected = word if word == "NAME" else word + suffix
            assert shlex.split(hint)[:5] == ["ogel", "role", "password", expected, "--new"]


def test_logs_and_lists_contain_no_escape_sequence(project: Project) -> None:
    project.sql('CREATE DATABASE "planted\x1b[2J"')
    with suppress(psycopg.errors.UndefinedColumn):
        project.sql('SELECT "planted\x1b[2J"')
    wait_until(lambda: "planted" in project.run("logs").stdout, "the error is logged")
    for command in (["logs"], ["database", "list"]):
        printed = project.run(*command).stdout
        assert "planted" in printed and "\x1b" not in printed


def test_blank_names_are_refused_and_dots_can_be_deleted(project: Project) -> None:
    branch = f"/projects/{project.id}/branches/main"
    requests: list[tuple[str, object]] = [("/api_keys", {"key_name": name}) for name in ("", "  ", "a\nb")]
    for name in ("  ", ".", ".."):
        requests.append((f"{branch}/roles", {"role": {"name": name}}))
        requests.append((f"{branch}/databases", {"database": {"name": name, "owner_name": project.name}}))
    for path, body in requests:
        with pytest.raises(Refused) as refused:
            project.api.ask("POST", path, body)
        assert refused.value.status == 400, body
    for kind, name, *options in [("role", ".."), ("role", "  "), ("database", ".", "--yes")]:
        project.sql(f'CREATE {kind} "{name}"')
        project.ogel(kind, "delete", name, *options)
    assert [role["name"] for role in project.ogel("role", "list")["roles"]] == [project.name]
    assert project.sql("SELECT 1 FROM pg_database WHERE datname = '.'") == []


def test_the_list_of_keys_shows_what_each_key_opens(project: Project) -> None:
    cluster = project.cluster
    host = cluster.ogel("key", "create", "machine", "--for", "hosts")["id"]
    reader = cluster.ogel("key", "create", "reader", "--permission", "read", "-p", project.id)["id"]
    scopes = {key["id"]: key["scope"] for key in cluster.ogel("key", "list")}
    assert [scopes[host], scopes[reader]] == ["hosts", "all"]
    listed = cluster.run("key", "list").stdout
    assert "machine  (for hosts)" in listed and f"reader  (read in {project.name})  never used" in listed
    assert "last used at" in listed
    for key in (host, reader):
        cluster.ogel("key", "revoke", str(key))
