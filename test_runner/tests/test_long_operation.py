"""Maintenance that a cluster needs only after days or months: autovacuum between short visits, and log rotation."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.simulated_clock import MINUTE, SimulatedClock
from scenarios.deployments import sql


def test_a_periodic_job_is_vacuumed_and_analyzed(make_cluster: Callable[..., Cluster], tmp_path: Path) -> None:
    clock, cluster = SimulatedClock(tmp_path), make_cluster()
    cluster.prefix = ["env", *(f"{name}={value}" for name, value in clock.env.items())]
    cluster.up("--no-compute")
    project = cluster.ogel("api", "-X", "POST", "/projects", "-d", '{"project": {"name": "shop"}}')["project"]
    endpoints = f"/projects/{project['id']}/endpoints"
    endpoint = f"{endpoints}/{cluster.ogel('api', endpoints)['endpoints'][0]['id']}"
    cluster.ogel("api", "-X", "PATCH", endpoint, "-d", '{"endpoint": {"suspend_timeout_seconds": 3}}')
    url = cluster.ogel("url", "-p", "shop")["connection_string"]
    sql(url, "CREATE TABLE prices AS SELECT generate_series(1, 2000) AS price")

    def is_suspended() -> bool:
        return bool(cluster.ogel("api", endpoint)["endpoint"]["current_state"] == "idle")

    for _ in range(5):
        wait_until(is_suspended, "the compute is suspended")
        # The state changes before the host has stopped the compute, and a step of the clock would time that out.
        Api(cluster).wait_until_whole()
        clock.advance(30 * MINUTE)
        sql(url, "UPDATE prices SET price = price + 1")
        if sql(url, "SELECT autovacuum_count > 0 AND autoanalyze_count > 0 FROM pg_stat_user_tables") == [(True,)]:
            return
    pytest.fail("autovacuum has not processed the table in five visits")


def test_the_logs_of_running_services_are_rotated(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster().up()
    cluster.ogel("project", "create", "shop")
    logs = [*(cluster.dir / "logs").glob("*.log"), *(cluster.dir / "host/logs").glob("*.log")]
    assert {"ogel", "pageserver", "compute-main"} <= {log.stem for log in logs}
    for log in logs:
        os.truncate(log, 65 << 20)
        with log.open("a") as file:
            file.write("last line before the rotation\n")
    for log in logs:
        wait_until(lambda log=log: log.stat().st_size < 1 << 20, f"{log.name} is rotated", 60)  # type: ignore[misc]
        assert b"last line before the rotation" in log.with_suffix(".log.1").read_bytes()
    size = len(cluster.log("pageserver"))
    cluster.ogel("branch", "create", "dev")
    assert size < len(cluster.log("pageserver")) < 1 << 20
