"""Databases are awake when their users come."""

from __future__ import annotations

import json
import re
import subprocess
import time

import psycopg
import pytest

from harness.api import Api
from harness.cluster import RELEASE, Cluster, wait_until


def daily(at: int) -> list[dict]:
    """A use at this time of day on each of the 27 days before."""
    return [{"at": moment(at - 86400 * day), "statements": 30} for day in range(27, 0, -1)]


def moment(seconds: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def teach(cluster: Cluster, endpoint: str, **lesson: object) -> None:
    """Gives a sleeping endpoint the habits that weeks would teach."""
    command = [f"{RELEASE}/control-plane", "teach", "--data-dir", f"{cluster.dir}/control-plane", endpoint]
    subprocess.run(command, input=json.dumps(lesson), text=True, check=True, timeout=60)


@pytest.mark.slow
def test_a_check_does_not_keep_a_database_awake(cluster: Cluster):
    """Nor does its connection, which stays open."""
    shop, api = cluster.ogel("project", "create", "shop"), Api(cluster)
    path = f"/projects/{shop['project']['id']}/endpoints"
    endpoint = api.ask("GET", path)["endpoints"][0]["id"]
    api.ask("POST", f"{path}/{endpoint}/suspend")
    checks = [{"application": "monitor", "at": moment(int(time.time()) - 600 * ago)} for ago in range(24, 0, -1)]
    teach(cluster, endpoint, checks=checks)
    with psycopg.connect(shop["connection_string"], application_name="monitor", autocommit=True) as monitor:
        assert monitor.execute("SELECT 1").fetchone() == (1,)
        why = wait_until(
            lambda: [why for why in cluster.ogel("project", "why", "shop") if not why["is_awake"]],
            "it sleeps again",
            timeout_s=60,
        )
        assert why[0]["reason"] == "its only activity was a health check by `monitor` every 10 min"
        assert monitor.execute("SELECT 2").fetchone() == (2,)


def test_work_that_keeps_a_database_awake_is_named(cluster: Cluster):
    shop = cluster.ogel("project", "create", "shop")
    with psycopg.connect(shop["connection_string"], application_name="worker") as client:
        client.execute("SELECT 1")
        busy = wait_until(lambda: cluster.ogel("project", "why", "shop")[0].get("busy"), "it says so")
        assert re.fullmatch(r"`worker` has left a transaction open since \d\d:\d\d", busy)
        assert f"it cannot be suspended now, because {busy}" in cluster.run("project", "why", "shop").stdout
    wait_until(lambda: "busy" not in cluster.ogel("project", "why", "shop")[0], "nothing is open any more")


@pytest.mark.slow
def test_a_vacuum_that_has_begun_comes_to_its_end(cluster: Cluster):
    """Else one that takes longer than each visit would begin anew for ever."""
    shop, api = cluster.ogel("project", "create", "shop"), Api(cluster)
    path = f"/projects/{shop['project']['id']}/endpoints"
    endpoint = api.ask("GET", path)["endpoints"][0]["id"]
    # Each page costs the same, however it is found: 200 pages a second.
    settings = {"autovacuum_naptime": "1s", "vacuum_cost_page_dirty": "1", "vacuum_cost_page_miss": "1"}
    wanted = {"suspend_timeout_seconds": 2, "settings": {"pg_settings": settings}}
    api.ask("PATCH", f"{path}/{endpoint}", {"endpoint": wanted})
    api.ask("POST", f"{path}/{endpoint}/restart")
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("""CREATE TABLE large (id int, t text) WITH
            (autovacuum_vacuum_cost_delay = 50, autovacuum_vacuum_cost_limit = 10, autovacuum_enabled = off)""")
        client.execute("INSERT INTO large SELECT g, repeat('x', 500) FROM generate_series(1, 20000) g")
        client.execute("DELETE FROM large WHERE id % 3 = 0")
        client.execute("ALTER TABLE large SET (autovacuum_enabled = on)")
        # The last visit is over when it has begun; catalogs are vacuumed, too.
        begun = "SELECT count(*) FROM pg_stat_progress_vacuum WHERE relid = 'large'::regclass"
        wait_until(lambda: client.execute(begun).fetchone() == (1,), "a vacuum begins", timeout_s=30)

    def why() -> dict:
        return cluster.ogel("project", "why", "shop")[0]

    says = r"`VACUUM( ANALYZE)? public.large` has been running since \d\d:\d\d, and may continue until \d\d:\d\d"
    wait_until(lambda: re.fullmatch(says, why().get("busy", "")), "it stays awake for that", timeout_s=60)
    wait_until(lambda: not why()["is_awake"], "it sleeps afterwards", timeout_s=120)
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        count = "SELECT autovacuum_count FROM pg_stat_user_tables WHERE relname = 'large'"
        assert client.execute(count).fetchone() == (1,)


def test_a_database_wakes_before_its_users_usually_come(cluster: Cluster):
    shop, api = cluster.ogel("project", "create", "shop"), Api(cluster)
    path = f"/projects/{shop['project']['id']}/endpoints"
    endpoint = api.ask("GET", path)["endpoints"][0]["id"]
    api.ask("POST", f"{path}/{endpoint}/suspend")

    def why() -> dict:
        return cluster.ogel("project", "why", "shop")[0]

    assert why()["is_awake"] is False and "outlook" not in why()
    # They come five minutes from now.
    expected = (int(time.time()) // 60 + 5) * 60
    teach(cluster, endpoint, uses=daily(expected), planned_at=moment(expected - 7200))
    wait_until(lambda: why()["is_awake"], "it wakes by itself")
    assert "first use was between" in why()["reason"] and "of the last" in why()["outlook"]["because"]
    with psycopg.connect(shop["connection_string"]) as client:
        assert client.execute("SELECT 1").fetchone() == (1,)
    wait_until(
        lambda: "first use was" not in why().get("outlook", {}).get("because", "first use was"),
        "it stays because of that use now",
    )
