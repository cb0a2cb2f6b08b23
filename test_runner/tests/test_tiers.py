"""What databases may hold in memory, and what projects may use in a month."""

from __future__ import annotations

import os
import re
import sqlite3
import time
from pathlib import Path
from urllib.error import HTTPError

import psycopg
import pytest

from harness import metrics
from harness.api import Api
from harness.cluster import Cluster, row, wait_until
from harness.project import Project
from test_habits import daily, teach


def endpoint_of(api: Api, project: str) -> str:
    return api.ask("GET", f"/projects/{project}/endpoints")["endpoints"][0]["id"]


def test_a_tier_is_set_explained_and_given_back(cluster: Cluster):
    shop, api = cluster.ogel("project", "create", "shop"), Api(cluster)
    project = shop["project"]["id"]
    path = f"/projects/{project}/endpoints/{endpoint_of(api, project)}"
    (tier,) = cluster.ogel("tier", "show", "shop")
    assert (tier["level"], tier["is_set"]) == ("warm", False) and "not been busy" in tier["because"]
    api.ask("POST", f"{path}/suspend")
    (tier,) = cluster.ogel("tier", "show", "shop")
    assert (tier["level"], tier["awake_level"]) == ("cold", "warm")

    # A persistent one is awake from now on, and stays so although it may sleep after a second.
    cluster.ogel("tier", "set", "shop", "persistent")
    assert cluster.ogel("project", "why", "shop")[0]["reason"] == "its tier is persistent"
    api.ask("PATCH", path, {"endpoint": {"suspend_timeout_seconds": 1}})

    def cache_bytes() -> int:
        with psycopg.connect(shop["connection_string"], autocommit=True) as client:
            client.execute("CREATE EXTENSION IF NOT EXISTS ogel")
            return int(row(client, "SELECT size_bytes FROM ogel.file_cache")[0])

    wait_until(lambda: cache_bytes() >= 1 << 30, "its cache has grown")
    # Rounds are a second apart at least, which is its idle time.
    metrics.wait_for_round(cluster, "sleep", count=3)
    assert cluster.ogel("project", "why", "shop")[0]["is_awake"]
    text = cluster.run("tier", "explain", "shop").stdout
    assert "persistent since" in text and "a user set the tier; automatic selection would choose warm" in text

    (tier,) = cluster.ogel("tier", "set", "shop", "auto")
    assert (tier["level"], tier["is_set"]) == ("warm", False)
    wait_until(lambda: not cluster.ogel("project", "why", "shop")[0]["is_awake"], "it may sleep again")
    assert "suspend the compute" in api.refusal("PUT", f"/ogel/v1/projects/{project}/tier", {"level": "cold"})


def test_an_explicit_cache_size_overrides_the_tier_from_the_restart_that_sets_it(cluster: Cluster):
    project, api = Project(cluster, "shop"), Api(cluster)

    def restart_with(size: str | None) -> None:
        changes = {"pg_settings_changes": {"ogel.file_cache_size": size}}
        api.ask("PATCH", project.endpoint_path(), {"endpoint": changes})
        project.restart_compute()

    def size_mb() -> int:
        return int(project.sql("SELECT setting FROM pg_settings WHERE name = 'ogel.file_cache_size'")[0][0])

    def shown() -> tuple[int, bool]:
        (tier,) = cluster.ogel("tier", "show", "shop")
        return tier["file_cache_mb"], tier["is_file_cache_set"]

    cluster.ogel("tier", "set", "shop", "hot")
    wait_until(lambda: size_mb() >= 1024, "the cache follows the tier")
    restart_with("16MB")
    assert size_mb() == 16
    cluster.ogel("tier", "set", "shop", "persistent")
    metrics.wait_for_round(cluster, "tiers", count=3)
    assert (size_mb(), shown()) == (16, (16, True))
    # A round that began before the restart can still send a size.
    with pytest.raises(HTTPError) as refused:
        path = f"/v1/computes/{project.endpoint()}/file_cache?tier=true"
        cluster.http("host", path, "PUT", b'{"size_mb": 256}', "application/json")
    assert (refused.value.code, size_mb()) == (409, 16)
    restart_with(None)
    wait_until(lambda: size_mb() >= 2048, "the cache follows the tier again")
    wait_until(lambda: shown() == (2048, False), "the tier's size is shown again")


def may_raise_priorities() -> bool:
    cap_sys_nice = 23
    held = re.search(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())
    return bool(held and int(held[1], 16) >> cap_sys_nice & 1)


@pytest.mark.heavy
def test_a_database_gives_way_by_its_tier(cluster: Cluster):
    """Linux gives a process a quarter more than one that is nicer by one: 6 steps are a quarter, 3 a half.

    Priorities also apply while the machine is overloaded, so this test cannot run beside others.
    """
    shop = cluster.ogel("project", "create", "shop")
    usual, steps = os.getpriority(os.PRIO_PROCESS, 0), {"warm": 6, "hot": 3, "persistent": 0}
    other = cluster.ogel("project", "create", "other")["connection_string"]
    with psycopg.connect(shop["connection_string"], autocommit=True) as early, psycopg.connect(other) as neighbor:
        neighbor.execute("SELECT")

        def is_lowered() -> bool:
            return os.getpriority(os.PRIO_PROCESS, row(early, "SELECT pg_backend_pid()")[0]) > usual

        wait_until(lambda: is_lowered() == may_raise_priorities(), "the host sees two computes in use")
        for tier in ("warm", "persistent", "hot", "auto"):
            cluster.ogel("tier", "set", "shop", tier)
            share = {"hot": 50, "persistent": 100}.get(tier, 25) if may_raise_priorities() else 100
            wait_until(
                lambda: cluster.ogel("tier", "show", "shop")[0].get("cpu_percent") == share, f"{tier}: {share} %"
            )
            with psycopg.connect(shop["connection_string"]) as late:
                for client in (early, late):
                    nice = os.getpriority(os.PRIO_PROCESS, row(client, "SELECT pg_backend_pid()")[0]) - usual
                    assert nice == (steps.get(tier, 6) if may_raise_priorities() else 0)
        neighbor.close()
        cluster.ogel("compute", "stop", "-p", "other")
        wait_until(lambda: not is_lowered(), "the only compute in use has the normal priority")


@pytest.mark.usefixtures("short_minutes")
@pytest.mark.slow
def test_many_statements_make_a_database_hot_at_once(cluster: Cluster):
    shop = cluster.ogel("project", "create", "shop")
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        for _ in range(1100):
            client.execute("SELECT 1")
        (tier,) = wait_until(
            lambda: [tier for tier in cluster.ogel("tier", "show", "shop") if tier["level"] == "hot"], "it is hot"
        )
        assert "statements within 15 minutes" in tier["because"]


@pytest.mark.usefixtures("short_minutes")
def test_a_budget_shortens_first_and_stops_only_whom_it_shall(cluster: Cluster):
    shop, api = cluster.ogel("project", "create", "shop"), Api(cluster)
    project = shop["project"]["id"]
    assert cluster.ogel("tier", "explain", "shop")["budget"]["stage"] == "none"
    branch = api.ask("GET", f"/projects/{project}/branches")["branches"][0]["id"]
    with sqlite3.connect(cluster.dir / "control-plane" / "catalog.sqlite", timeout=30) as catalog:
        hour = int(time.time()) // 3600
        catalog.execute(
            "INSERT OR REPLACE INTO usage VALUES (?, ?, 'awake_s', ?, ?)", (hour, branch, project, 9 * 3600)
        )
    cluster.ogel("project", "limits", "shop", "--hours", "11")
    assert cluster.ogel("tier", "explain", "shop")["budget"]["stage"] == "near"
    cluster.ogel("project", "limits", "shop", "--hours", "9")
    budget = cluster.ogel("tier", "explain", "shop")["budget"]
    assert budget["stage"] == "beyond" and "of 9 hours used this month" in budget["because"]
    # It sleeps after one of its minutes, and is there for whoever comes.
    wait_until(lambda: not cluster.ogel("project", "why", "shop")[0]["is_awake"], "it sleeps sooner", timeout_s=120)
    with psycopg.connect(shop["connection_string"]) as client:
        assert client.execute("SELECT 1").fetchone() == (1,)
    cluster.ogel("project", "limits", "shop", "--stops", "yes")
    api.ask("POST", f"/projects/{project}/endpoints/{endpoint_of(api, project)}/suspend")

    def refusal() -> str:
        try:
            with psycopg.connect(shop["connection_string"]) as client:
                client.execute("SELECT 1")
        except psycopg.OperationalError as error:
            return str(error)
        return ""

    assert "budget of project shop is exhausted" in wait_until(refusal, "nobody is let in")
    cluster.ogel("project", "limits", "shop", "--hours", "none", "--stops", "no")
    with psycopg.connect(shop["connection_string"]) as client:
        assert client.execute("SELECT 1").fetchone() == (1,)
    assert "such as 5.00" in cluster.run("project", "limits", "shop", "--cost", "much").stderr


def test_another_policy_is_tried_on_what_has_happened(cluster: Cluster, tmp_path):
    cluster.ogel("project", "create", "shop")
    assert "not enough usage history" in cluster.run("tier", "replay").stderr
    api = Api(cluster)
    project = api.ask("GET", "/projects")["projects"][0]["id"]
    api.ask("POST", f"/projects/{project}/endpoints/{endpoint_of(api, project)}/suspend")
    teach(cluster, endpoint_of(api, project), uses=daily(int(time.time()) // 3600 * 3600 + 600))
    policy = tmp_path / "policy.toml"
    policy.write_text('idle = "2m"\nhabit_idle = "2m"\n')
    rows = cluster.ogel("tier", "replay", "--policy", str(policy))["per_week_and_database"]
    assert [one["policy"] for one in rows] == ["present", str(policy), "fixed 15 min"]
    assert rows[0]["cold_starts"] < rows[2]["cold_starts"] and rows[1]["idle_hours"] < rows[0]["idle_hours"]
    policy.write_text("idel = 1")
    assert "idel" in cluster.run("tier", "replay", "--policy", str(policy)).stderr


@pytest.mark.slow
def test_what_was_sent_to_clients_is_counted_once(cluster: Cluster):
    shop = cluster.ogel("project", "create", "shop")
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("SELECT repeat('x', 3000000)")

    def sent() -> int:
        return sum(line["amount"] for line in cluster.ogel("usage")["lines"] if line["meter"] == "sent_bytes")

    first = wait_until(sent, "it is counted")
    assert 3_000_000 < first < 3_100_000
    cluster.chaos("kill", "proxy")
    cluster.ogel("project", "list")  # has it started again
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("SELECT repeat('y', 1000000)")
    assert (
        4_000_000 < wait_until(lambda: (now := sent()) > first + 1_000_000 and now, "a new proxy counts on") < 4_200_000
    )
    month = time.strftime("%Y-%m-01T00:00:00Z", time.gmtime())
    tomorrow = time.strftime("%Y-%m-%dT00:00:00Z", time.gmtime(time.time() + 86400))
    asked = f"/consumption_history/v2/projects?from={month}&to={tomorrow}&granularity=monthly"
    (project,) = [
        one for one in Api(cluster).ask("GET", asked)["projects"] if one["project_id"] == shop["project"]["id"]
    ]
    used = {metric["metric_name"]: metric["value"] for metric in project["periods"][0]["consumption"][0]["metrics"]}
    assert used["public_network_transfer_bytes"] > 4_000_000


@pytest.mark.parametrize(
    "asked",
    ["from=now&to=now&granularity=daily", "from=2020-01-01T00:00:00Z&to=2026-01-01T00:00:00Z&granularity=hourly"],
)
def test_a_consumption_that_cannot_be_shown_is_refused(cluster: Cluster, asked: str):
    cluster.ogel("project", "list")
    assert Api(cluster).refusal("GET", f"/consumption_history/v2/projects?{asked}")
