"""A restore drill proves that a project can be had back as it was, and says so when it cannot."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

import psycopg
import pytest

from harness import metrics
from harness.api import Api
from harness.cluster import Cluster, wait_until

DRILLS = "/ogel/v1/drills"
ROWS = 20_000
ROW = 200


@pytest.fixture
def shop(cluster: Cluster) -> dict[str, Any]:
    return cluster.ogel("project", "create", "shop")


def tried(cluster: Cluster, *args: str) -> tuple[int, dict[str, Any]]:
    done = cluster.run("--json", "project", "drill", *args)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def test_what_is_gone_by_now_is_read_as_it_was(cluster: Cluster, shop: dict[str, Any]):
    api = Api(cluster)
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute(f"CREATE TABLE t AS SELECT i, repeat('x', {ROW}) AS pad FROM generate_series(1, {ROWS}) i")
        # Only its owner sees them, but a dump of all that there is has them.
        client.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
        (then,) = client.execute("SELECT clock_timestamp()::text").fetchone() or ("",)
        client.execute("DROP TABLE t")
    code, drill = tried(cluster, "shop", "--at", then)
    assert code == 0 and drill["name"] == "shop/main" and "problem" not in drill, drill
    assert drill["dumped_bytes"] > ROWS * ROW
    # Nobody asks for another moment: it is too young for the usual one, and tried as it is.
    code, second = tried(cluster)
    assert code == 0 and second["dumped_bytes"] < ROWS
    assert [one["id"] for one in api.ask("GET", DRILLS)["drills"]] == [second["id"], drill["id"]]
    api.wait_until_whole()


def test_a_drill_that_fails_says_why_and_proves_nothing(cluster: Cluster, shop: dict[str, Any]):
    api = Api(cluster)
    (port,) = [node["http_port"] for node in cluster.ogel("status")["nodes"] if node["name"] == "control-plane"]
    assert "before the start of the retained history" in api.refusal("POST", DRILLS, {"at": "2020-01-01T00:00:00Z"})
    assert "is in the future" in api.refusal("POST", DRILLS, {"at": "2120-01-01T00:00:00Z"})
    assert "not found" in api.refusal("POST", DRILLS, {"project": "nobody"})
    assert api.ask("GET", DRILLS) == {"drills": []}
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("CREATE DATABASE closed ALLOW_CONNECTIONS false")
        client.execute("CREATE DATABASE broken")
        client.execute("ALTER DATABASE broken SET local_preload_libraries = 'missing'")
    code, drill = tried(cluster, "shop")
    assert code == 1 and "database broken" in drill["problem"], drill

    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("DROP DATABASE broken")
    code, drill = tried(cluster, "shop")
    assert code == 0, drill

    def proven_at() -> float:
        return time.time() - metrics.of(port)["ogel_restore_drill_age_seconds"].values["ogel_restore_drill_age_seconds"]

    began_at = datetime.fromisoformat(drill["began_at"]).timestamp()
    wait_until(lambda: proven_at() > began_at, "one that passes does")


def test_the_oldest_moment_is_not_the_empty_beginning(cluster: Cluster, shop: dict[str, Any]):
    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("SELECT pg_sleep(1.5)")  # the moment is found to within a second
        client.execute(f"CREATE TABLE t AS SELECT i, repeat('x', {ROW}) AS pad FROM generate_series(1, {ROWS}) i")
    code, drill = tried(cluster, "shop", "--oldest")
    assert code == 0 and drill["dumped_bytes"] > ROWS * ROW, "a drill of an empty database has proven nothing"


@pytest.fixture
def without_retention(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setenv("OGEL_RETENTION_S", "0")
    monkeypatch.setenv("OGEL_WAL_MARGIN_S", "0")
    return make_cluster().up()


def expire_history(cluster: Cluster) -> None:
    cluster.http(
        "pageserver", f"{cluster.timeline_path()}/lease", "POST", b'{"id": "ingested", "ttl_s": 0}', "application/json"
    )
    for verb in ("checkpoint", "gc", "trim_wal"):
        cluster.http("pageserver", f"{cluster.timeline_path()}/{verb}", "POST")


@pytest.mark.slow
def test_a_time_before_a_reset_is_tested_in_the_preserved_state(without_retention: Cluster):
    cluster = without_retention
    cluster.ogel("branch", "create", "empty")
    cluster.sql(f"CREATE TABLE t AS SELECT i, repeat('x', {ROW}) AS pad FROM generate_series(1, {ROWS}) i")
    ((then,),) = cluster.sql("SELECT clock_timestamp()::text")
    cluster.ogel("branch", "reset", "main", "--from", "empty")
    cluster.sql("CREATE TABLE later AS SELECT 1 AS n")
    expire_history(cluster)
    code, drill = tried(cluster, "main", "--at", then)
    assert code == 0 and drill["dumped_bytes"] > ROWS * ROW, drill


@pytest.mark.slow
def test_the_oldest_moment_is_where_history_begins(without_retention: Cluster):
    cluster = without_retention
    cluster.ogel("project", "create", "shop")
    cluster.sql("SELECT pg_switch_wal()")
    cluster.sql(f"CREATE TABLE t AS SELECT i, repeat('x', {ROW}) AS pad FROM generate_series(1, {ROWS}) i")
    expire_history(cluster)
    # History goes only as far as it is in files, which this is not for minutes. The moment is found to within a second.
    cluster.sql("SELECT pg_sleep(1.5)")
    cluster.sql("DROP TABLE t")
    code, drill = tried(cluster, "main", "--oldest")
    assert code == 0 and drill["dumped_bytes"] > ROWS * ROW, drill


@pytest.fixture
def drilled(cluster_environment: dict[str, str]) -> Iterator[Cluster]:
    os.environ["OGEL_DRILL_EVERY_S"] = "1"
    cluster = Cluster(environment=cluster_environment)
    try:
        yield cluster.up()
    finally:
        del os.environ["OGEL_DRILL_EVERY_S"]
        cluster.remove()


def test_drills_are_held_in_turn_by_themselves(drilled: Cluster):
    api = Api(drilled)
    names = [api.create(name)["project"]["name"] + "/main" for name in ("shop", "blog")]

    def ended() -> list[dict[str, Any]]:
        return [drill for drill in api.ask("GET", DRILLS)["drills"] if "ended_at" in drill]

    wait_until(lambda: {drill["name"] for drill in ended()} >= set(names), "each project has had its drill")
    assert all("problem" not in drill and "by" not in drill for drill in ended()), ended()
