"""What the audit log contains. test_keys.py checks that every route writes to it."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness.api import Api, read_url
from harness.cluster import Cluster, wait_until
from harness.keys import Key, create_key
from harness.project import MakeProject, Project


def entries(cluster: Cluster, *options: str) -> list[dict[str, Any]]:
    """The oldest first."""
    return cluster.ogel("audit", "--limit", "9999", *options)["entries"][::-1]


def test_entries_name_the_key_the_object_and_the_outcome_but_no_secret(project: Project):
    name, login = project.name, read_url(project.url())[0]
    key = Key(f"http://127.0.0.1:{login['port']}", create_key(project.api, name, "-p", name).secret)
    v2, v1 = f"/api/v2/projects/{project.id}", f"/ogel/v1/projects/{project.id}"
    branch = key.ask("POST", f"{v2}/branches", {"branch": {"name": "dev", "protected": True}})["branch"]["id"]
    padding = {f"a{number}": 1 for number in range(30)}
    key.ask("PATCH", f"{v2}/branches/{branch}", {**padding, "branch": {"protected": False}})
    key.ask("DELETE", f"{v2}/branches/{branch}?hard_delete=true")
    for _ in range(3):
        key.ask("GET", f"{v2}/branches/main/roles/{name}/reveal_password")
    assert key.send("POST", f"{v1}/branches/-/undo", {"xid": 99999, "password": "s3cret"})[0] == 200
    dev, main = ({"project": name, "branch": branch} for branch in ("dev", "main"))
    found = entries(project.cluster, "--key", name)
    assert [(one["object"], one["details"], one["outcome"], one["count"]) for one in found] == [
        (dev, {"branch.name": "dev", "branch.protected": "true"}, "succeeded", 1),
        (dev, {"branch.protected": "false"}, "succeeded", 1),
        (dev, {"hard_delete": "true"}, "succeeded", 1),
        (main | {"role": name}, {"returned": "password"}, "succeeded", 3),
        (main, {"xid": "99999", "password": "(omitted)"}, "failed", 1),
    ]

    session = key.ask("POST", f"{v1}/sql", {"password": login["password"]})["session"]
    key.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": "SELECT 's3cret'"})
    key.send("PATCH", v2, {"project": {"default_endpoint_settings": {"pg_settings": {"name": "s3cret"}}}})
    key.send("DELETE", f"/api/v2/api_keys/{key.secret}?token=s3cret", **{"ogel-client-address": "192.0.2.7"})
    key.send("POST", "/ogel/v1/session", {"key": key.secret}, **{"x-ogel-console": "1"})
    found = entries(project.cluster, "--key", name)
    assert [(one["address"], one["via"]) for one in found] == [("127.0.0.1", "127.0.0.1")] * 10
    assert not [secret for secret in ("s3cret", key.secret, login["password"], session) if secret in json.dumps(found)]
    assert entries(project.cluster, "--key", name, "--refused", "--since", found[-2]["at"]) == [found[-2]]

    path = f"/ogel/v1/log?project={project.id}"
    page: Any = {"next": "0"}
    merged = []
    while "next" in page:
        page = project.api.ask("GET", f"{path}&limit=3&after={page['next']}")
        merged += page["entries"]
    assert [one["request"] for one in merged if "request" in one] == entries(project.cluster, "-p", name)[::-1]
    operations = project.api.ask("GET", f"{path}&operations_only=true")["entries"]
    assert [one for one in merged if "request" not in one] == key.ask("GET", path)["entries"] == operations


def test_a_diff_that_fails_after_its_status_is_recorded_as_failed(project: Project):
    key = create_key(project.api, project.name, "-p", project.name)
    assert key.send("POST", f"/ogel/v1/projects/{project.id}/branches/-/diff", {})[0] == 200
    assert key.send("GET", "/ogel/v1/audit?limit=5&refused=true")[0] == 403
    diff, listing = entries(project.cluster, "--key", project.name)
    assert (diff["outcome"], listing["details"]) == ("failed", {"limit": "5", "refused": "true"})


def test_unauthenticated_requests_cannot_fill_the_log(project: Project):
    def counts() -> list[int]:
        return [one["count"] for one in entries(project.cluster, "--refused") if one["key"] is None]

    stranger, before = Key(project.api.url, "wrong"), sum(counts())
    for number in range(200):
        assert stranger.send("POST", f"/{number}", **{"ogel-client-address": f"192.0.2.{number}"})[0] == 401
        if number % 40 == 0:
            counts()
    assert sum(counts()) == before + 200 and len(counts()) <= 52


@pytest.mark.slow
def test_a_crash_leaves_the_entry_of_the_interrupted_change(make_isolated_project: MakeProject):
    project = make_isolated_project()
    cluster, key = project.cluster, create_key(project.api, "ci")
    cluster.chaos("stop", "pageserver")
    with ThreadPoolExecutor() as pool:
        pool.submit(key.send, "POST", f"/api/v2/projects/{project.id}/branches", {})
        wait_until(lambda: entries(cluster, "--key", "ci"), "the request has begun")
        cluster.chaos("kill", "control-plane")
    for node in ("pageserver", "control-plane"):
        cluster.chaos("resume", node)
    assert [(one["project"], one["outcome"]) for one in entries(cluster, "--key", "ci")] == [(project.id, "unknown")]


@pytest.mark.slow
def test_entries_are_deleted_after_the_retention_period(make_cluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_AUDIT_RETENTION_S", "5")
    cluster = make_cluster().up("--no-compute")
    create_key(Api(cluster), "ci")
    assert entries(cluster)[-1]["object"]["key"] == "ci"
    wait_until(lambda: not entries(cluster), "the entry is deleted")
