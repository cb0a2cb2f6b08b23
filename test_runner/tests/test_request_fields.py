"""A request field that restricts access or selects data takes effect, or the request is refused."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.keys import create_key
from test_privileges import status

NOT_ALLOWED = 422


@pytest.fixture(scope="module")
def api(module_cluster: Cluster) -> Api:
    return Api(module_cluster.up())


@pytest.fixture(scope="module")
def shop(api: Api) -> str:
    """The path of a project."""
    return f"/projects/{api.create('shop')['project']['id']}"


def connects(url: str) -> bool:
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError:
        return False
    return True


def test_fields_that_would_have_no_effect_are_refused(api: Api, shop: str) -> None:
    def state() -> list[Any]:
        lists = [api.ask("GET", f"{shop}/{kind}")[kind] for kind in ("branches", "endpoints", "snapshots")]
        return [len(one) for one in [*lists, api.ask("GET", "/api_keys"), api.ask("GET", "/projects")["projects"]]]

    before, now = state(), datetime.now(UTC).strftime("%FT%TZ")
    endpoint = api.ask("GET", f"{shop}/endpoints")["endpoints"][0]["id"]
    settings: list[dict[str, Any]] = [
        {"block_public_connections": True},
        {"block_vpc_connections": True},
        {"hipaa": True},
        {"audit_log_level": "full"},
        {"quota": {"logical_size_bytes": 1000}},
        {"preload_libraries": {"enabled_libraries": ["pgaudit"]}},
        {"allowed_ips": {"ips": ["192.0.2.7"], "protected_branches_only": True}},
        {"allowed_ips": {"ip": ["192.0.2.7"]}},
    ]
    requests: list[tuple[str, str, Any]] = [
        *(("PATCH", shop, {"project": {"settings": one}}) for one in settings),
        *(("POST", "/projects", {"project": {"settings": one}}) for one in settings),
        ("POST", "/projects", {"project": {"store_passwords": False}}),
        ("POST", "/projects", {"project": {"template": "shop"}}),
        ("POST", "/projects", {"project": {"source_project_id": shop.rpartition("/")[2]}}),
        ("POST", "/projects", {"project": {}, "cloneFrom": "shop"}),
        ("POST", f"{shop}/branches/main/databases", {"database": {"name": "b", "owner_name": "shop", "template": "a"}}),
        ("PATCH", shop, {"project": {"allowed_ips": {"ips": ["192.0.2.7"]}}}),
        ("POST", f"{shop}/branches", {"branch": {"init_source": "schema-only"}}),
        ("POST", f"{shop}/branches", {"branch": {"schema_only": True}}),
        ("POST", f"{shop}/branches", {"branch": {}, "masking_rules": [{"column_name": "email"}]}),
        ("POST", f"{shop}/branches", {"branch": {}, "start_anonymization": True}),
        ("POST", f"{shop}/branches", {"branch": {"parent_timestmap": now}}),
        ("POST", f"{shop}/branches", {"branch": {"parent": "main"}}),
        ("POST", f"{shop}/branches", {"branch": {}, "own_passwords": True}),
        ("POST", f"{shop}/branches", {"endpoints": [{"type": "read_write", "disabled": True}]}),
        ("POST", f"{shop}/branches?parent_timestamp={now}", {}),
        ("PATCH", f"{shop}/branches/main", {"branch": {"own_passwords": True}}),
        ("POST", f"{shop}/branches/main/snapshot?expires_at={now}", None),
        ("POST", f"{shop}/branches/main/snapshot", {"timestamp": now}),
        ("POST", f"{shop}/snapshots/any/restore", {"target_branch_id": "main"}),
        ("GET", f"{shop}/branches/main/schema?db_name=shop&format=json", None),
        ("POST", f"{shop}/branches/main/roles", {"role": {"name": "reader", "read_only": True}}),
        ("POST", f"{shop}/endpoints", {"endpoint": {"branch_id": "main", "type": "read_only", "disabled": True}}),
        ("PATCH", f"{shop}/endpoints/{endpoint}", {"endpoint": {"disabled": True}}),
        ("PATCH", f"{shop}/endpoints/{endpoint}", {"endpoint": {"branch_id": "br-another-one-1"}}),
        ("POST", "/api_keys", {"key_name": "ci", "project_id": shop.rpartition("/")[2]}),
        ("POST", "/api_keys", {"key_name": "ci", "rights": "read"}),
        ("GET", "/ogel/v1/usage?project_id=any", None),
    ]
    assert [request for request in requests if status(api, *request) != NOT_ALLOWED] == []
    assert state() == before


def test_defaults_and_harmless_fields_are_accepted(api: Api, shop: str) -> None:
    settings = {
        "allowed_ips": {"ips": [], "protected_branches_only": False},
        "block_public_connections": False,
        "hipaa": False,
        "quota": {"active_time_seconds": 0},
        "preload_libraries": {"use_defaults": True, "enabled_libraries": []},
        "maintenance_window": {"weekdays": [7], "start_time": "01:00", "end_time": "02:00"},
    }
    project = {"settings": settings, "store_passwords": True, "region_id": "aws-us-east-1", "org_id": "org-any"}
    api.ask("PATCH", shop, {"project": project | {"field_of_a_newer_client": 1}})
    branch = {"name": "harmless", "init_source": "parent-data", "archived": False}
    api.ask("POST", f"{shop}/branches", {"branch": branch, "annotation_value": {"protected": "yes"}})
    api.ask("PATCH", f"{shop}/branches/harmless", {"branch": {"own_passwords": True}})
    (endpoint,) = api.ask("GET", f"{shop}/branches/main/endpoints")["endpoints"]
    unchanged = {name: endpoint[name] for name in ("branch_id", "disabled", "provisioner", "pooler_mode")}
    api.ask("PATCH", f"{shop}/endpoints/{endpoint['id']}", {"endpoint": unchanged})
    api.ask("GET", "/projects?org_id=org-any&timeout=1000")


def test_allowed_ips_is_the_address_list(api: Api) -> None:
    def allowing(*ips: str) -> dict[str, Any]:
        return {"project": {"settings": {"allowed_ips": {"ips": list(ips)}}}}

    made = api.ask("POST", "/projects", allowing("192.0.2.7"))
    path, url = f"/projects/{made['project']['id']}", made["connection_uris"][0]["connection_uri"]
    assert not connects(url)
    assert api.ask("GET", f"/ogel/v1{path}/limits") == {"addresses": ["192.0.2.7"]}
    assert create_key(api, "tried", "--right", "write").send("PATCH", f"/api/v2{path}", allowing())[0] == 403
    assert status(api, "PATCH", path, allowing("anywhere")) == 400
    renamed = api.ask("PATCH", path, {"project": {"name": "guarded"}})
    assert renamed["project"]["settings"]["allowed_ips"]["ips"] == ["192.0.2.7"]
    api.ask("PATCH", path, allowing("127.0.0.0/8"))
    wait_until(lambda: connects(url), "the listed address is admitted")
    (local,) = api.ask("GET", "/projects?search=main")["projects"]
    assert status(api, "PATCH", f"/projects/{local['id']}", allowing("192.0.2.7")) == NOT_ALLOWED


def test_query_parameters_select_what_they_name(api: Api, shop: str) -> None:
    for name in ("page-b", "page-c", "page-a"):
        api.ask("POST", f"{shop}/branches", {"branch": {"name": name}})
    listing = f"{shop}/branches?search=page-&sort_by=name&sort_order=asc&limit=2"
    first = api.ask("GET", listing)
    last = api.ask("GET", f"{listing}&cursor={first['pagination']['next']}")
    assert [[one["name"] for one in page["branches"]] for page in (first, last)] == [["page-a", "page-b"], ["page-c"]]
    assert last["pagination"] == {}

    operations = api.ask("GET", f"{shop}/operations")["operations"]
    cursor = api.ask("GET", f"{shop}/operations?limit=1")["pagination"]["cursor"]
    assert api.ask("GET", f"{shop}/operations?limit=2&cursor={cursor}")["operations"] == operations[1:3]

    snapshot = api.ask("POST", f"{shop}/branches/main/snapshot")["snapshot"]["id"]
    assert api.ask("POST", f"{shop}/snapshots/{snapshot}/restore?name=named")["branch"]["name"] == "named"
    (endpoint,) = api.ask("GET", f"{shop}/branches/main/endpoints")["endpoints"]
    uri = f"{shop}/connection_uri?database_name=shop&role_name=shop&endpoint_id={endpoint['id']}"
    assert [status(api, "GET", f"{uri}&branch_id={name}") for name in ("main", "named")] == [200, NOT_ALLOWED]


def test_an_expired_branch_cannot_be_unprotected_by_itself(api: Api, shop: str) -> None:
    past, path = (datetime.now(UTC) - timedelta(days=1)).isoformat(), f"{shop}/branches/expired"
    api.ask("POST", f"{shop}/branches", {"branch": {"name": "expired", "protected": True, "expires_at": past}})
    assert status(api, "PATCH", path, {"branch": {"protected": False}}) == NOT_ALLOWED
    assert api.ask("GET", path)["branch"]["protected"]
    assert not api.ask("PATCH", path, {"branch": {"protected": False, "expires_at": None}})["branch"]["protected"]


def test_a_running_cluster_refuses_restrictions_that_need_a_restart(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    assert [api.cluster.run("up", *options).returncode for options in ([], ["--auth"])] == [0, 1]
    monkeypatch.setenv("OGEL_IMPORT_NETWORKS", "192.0.2.0/24")
    assert api.cluster.run("up").returncode == 1


def test_new_computes_get_the_idle_timeout_of_their_project(api: Api) -> None:
    defaults = {"default_endpoint_settings": {"suspend_timeout_seconds": 77}}
    path = "/projects/" + api.ask("POST", "/projects", {"project": {"name": "idle", **defaults}})["project"]["id"]
    for own in ({}, {"suspend_timeout_seconds": 88}):
        api.ask("POST", f"{path}/branches", {"endpoints": [{"type": "read_write", **own}]})
    timeouts = [endpoint["suspend_timeout_seconds"] for endpoint in api.ask("GET", f"{path}/endpoints")["endpoints"]]
    assert sorted(timeouts) == [77, 77, 88]


def test_a_project_is_not_promised_more_history_than_the_cluster_retains(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_RETENTION_S", "3600")
    api = Api(make_cluster().up("--no-compute"))
    path = f"/projects/{api.create('shop')['project']['id']}"
    too_long = {"project": {"history_retention_seconds": 3601}}
    assert status(api, "POST", "/projects", too_long) == NOT_ALLOWED
    assert status(api, "PATCH", path, too_long) == NOT_ALLOWED
    assert api.ask("GET", path)["project"]["history_retention_seconds"] == 3600
    for seconds in (60, 3600):
        changed = api.ask("PATCH", path, {"project": {"history_retention_seconds": seconds}})
        assert changed["project"]["history_retention_seconds"] == seconds
