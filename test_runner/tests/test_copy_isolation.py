"""A copy of a branch has the branch's subscriptions, jobs and credentials, and must not use them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.consumers import Publisher
from harness.keys import create_key, point_in_time_query
from harness.marks import first_in_ci

READ_ONLY = "25006"
ENABLED = "SELECT subenabled FROM pg_subscription"
PAUSED = "SHOW ogel.paused_workers"
# The worker of pg_prewarm stands for a job scheduler: it writes this file every second.
WORKER_SETTINGS = ["--pg-setting=shared_preload_libraries=pg_prewarm", "--pg-setting=pg_prewarm.autoprewarm_interval=1"]
WORKER_HAS_RUN = "SELECT 1 FROM pg_ls_dir('.') AS name WHERE name = 'autoprewarm.blocks'"


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


@pytest.fixture(scope="module")
def source(cluster: Cluster) -> Publisher:
    source = Publisher(cluster, "source")
    source.sql("CREATE PUBLICATION everything FOR TABLE t")
    return source


def sql(url: str, query: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(url, autocommit=True, options="-c default_transaction_read_only=off") as connection:
        cursor = connection.execute(query.encode())
        return cursor.fetchall() if cursor.description else []


def sqlstate(url: str, query: str) -> str | None:
    with pytest.raises(psycopg.Error) as raised:
        sql(url, query)
    return raised.value.sqlstate


def subscribe(url: str, source: Publisher, name: str) -> None:
    sql(url, f"CREATE SUBSCRIPTION {name} CONNECTION '{source.url}' PUBLICATION everything WITH (copy_data = false)")


def wait_for_row(url: str, number: int) -> None:
    wait_until(lambda: sql(url, f"SELECT 1 FROM t WHERE id = {number}"), f"row {number} is replicated")


def system_identifier(url: str) -> bytes | None:
    with psycopg.connect(url, replication="database") as connection:
        return connection.pgconn.exec_(b"IDENTIFY_SYSTEM").get_value(0, 0)


def test_a_disposable_compute_does_not_reach_the_publisher(cluster: Cluster, source: Publisher) -> None:
    target = Publisher(cluster, "target", publishes=False)
    target.sql("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")
    subscribe(target.url, source, "feed")
    target.api.ask("POST", f"{target.path}/suspend")
    source.sql("INSERT INTO t VALUES (1)")
    key = create_key(target.api, "tried", "--right", "read", "-p", "target")
    with point_in_time_query(key, target.id, target.branch) as copy:
        assert sql(copy, "SHOW max_logical_replication_workers") == [("0",)]
        assert sql(copy, "SELECT subconninfo FROM pg_subscription") == [("",)]
        assert source.url not in str(sql(copy, "SELECT query FROM pg_stat_statements"))
        for statement in (
            "DROP SUBSCRIPTION feed",
            "ALTER SUBSCRIPTION feed REFRESH PUBLICATION",
            f"CREATE SUBSCRIPTION other CONNECTION '{source.url}' PUBLICATION everything",
        ):
            assert sqlstate(copy, statement) == READ_ONLY
    wait_for_row(target.url, 1)


def test_a_disposable_compute_reads_foreign_tables_but_does_not_write_them(cluster: Cluster) -> None:
    cluster.sql("CREATE TABLE remote AS SELECT 1 AS id")
    cluster.ogel("branch", "create", "federated")
    port = cluster.config()["branches"][0]["sql_port"]
    cluster.sql(
        f"""CREATE EXTENSION postgres_fdw; CREATE EXTENSION dblink;
        CREATE SERVER main FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '{port}');
        CREATE USER MAPPING FOR postgres SERVER main OPTIONS (user 'postgres', password 'mapping-secret');
        CREATE TABLE parent (id int) PARTITION BY LIST (id);
        CREATE FOREIGN TABLE child PARTITION OF parent DEFAULT SERVER main OPTIONS (table_name 'remote')""",
        branch="federated",
    )
    api = Api(cluster)
    (project,) = [one["id"] for one in api.ask("GET", "/projects")["projects"] if one["name"] == "main"]
    with point_in_time_query(create_key(api, "tried", "--right", "write"), project, "federated") as copy:
        for statement in (
            "DELETE FROM child",
            "INSERT INTO parent VALUES (2)",
            "TRUNCATE parent",
            "SELECT dblink_exec('main', 'DELETE FROM remote')",
        ):
            assert sqlstate(copy, statement) == READ_ONLY
        assert sql(copy, "SELECT id FROM parent") == [(1,)]
    reader = create_key(api, "tried", "--right", "read")
    status, schema = reader.send("GET", f"/api/v2/projects/{project}/branches/federated/schema?db_name=postgres")
    assert status == 200 and "CREATE USER MAPPING" in schema and "mapping-secret" not in schema


def test_a_reset_disables_subscriptions_and_changes_the_identifier(cluster: Cluster, source: Publisher) -> None:
    target = Publisher(cluster, "rewound")
    subscribe(target.url, source, "rewound")
    before = system_identifier(target.url)
    reset = cluster.ogel("branch", "reset", "main", "-p", "rewound", "--to", datetime.now(UTC).isoformat())
    kept = cluster.ogel("url", reset["kept_as"], "-p", "rewound")["connection_string"]
    assert target.sql(ENABLED) == sql(kept, ENABLED) == [(False,)]
    assert reset["paused"] == {"subscriptions": [{"database": "rewound", "name": "rewound"}], "workers": []}
    after = system_identifier(target.url)
    assert after != before == system_identifier(kept)

    source.sql("INSERT INTO t VALUES (2)")
    target.sql("ALTER SUBSCRIPTION rewound ENABLE")
    wait_for_row(target.url, 2)
    target.api.ask("POST", f"{target.path}/suspend")
    assert (target.sql(ENABLED), system_identifier(target.url)) == ([(True,)], after)


@pytest.mark.parametrize("operation", first_in_ci("branch", "kept", "restore", "takeover"))
def test_jobs_of_branches_and_restored_clusters_wait_for_the_owner(
    make_cluster: Callable[..., Cluster], source: Publisher, tmp_path: Path, operation: str
) -> None:
    original = make_cluster()
    backups = f"file://{tmp_path}"
    original.prefix = ["env", f"OGEL_SECOND_REMOTE={backups}"]
    original.up(*WORKER_SETTINGS)
    original.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    subscribe(original.url(), source, f"before_{operation}")
    assert (original.sql(ENABLED), original.sql(PAUSED)) == ([(True,)], [("",)])
    owner, branch, identifier = original, "dev", system_identifier(original.url())
    if operation == "branch":
        original.ogel("branch", "create", branch)
    elif operation == "kept":
        branch = original.ogel("branch", "reset", "main", "--to", datetime.now(UTC).isoformat())["kept_as"]
    else:
        original.ogel("store", "copy")
        owner, branch = make_cluster(), "main"
        owner.ogel(operation, backups, "--port", "0", *(["--yes"] if operation == "takeover" else []))

    url = owner.url(branch)
    assert (system_identifier(url) == identifier) == (operation == "kept")
    sql(url, "CREATE TABLE committed_on_the_fork ()")
    owner.ogel("compute", "kill", branch)
    owner.ogel("compute", "start", branch)
    assert (sql(url, ENABLED), sql(url, PAUSED)) == ([(False,)], [("pg_prewarm",)])
    # This fails if the worker has run, because the worker registers itself first of all.
    sql(url, "CREATE EXTENSION pg_prewarm; SELECT autoprewarm_start_worker()")
    owner.ogel("compute", "stop", branch)
    owner.ogel("compute", "start", branch)
    assert owner.ogel("branch", "start-workers", branch) == {"started": ["pg_prewarm"]}
    wait_until(partial(sql, url, WORKER_HAS_RUN), "the worker runs")
    owner.ogel("compute", "kill", branch)
    owner.ogel("compute", "start", branch)
    assert sql(url, PAUSED) == [("",)]


@pytest.mark.slow
def test_an_upgrade_neither_starts_nor_stops_jobs(make_cluster: Callable[..., Cluster], source: Publisher) -> None:
    cluster = make_cluster().up("--pg-version", "17", *WORKER_SETTINGS)
    cluster.sql("CREATE TABLE t (id int PRIMARY KEY, note text)")
    cluster.ogel("branch", "create", "dev")
    url = cluster.url("dev")
    subscribe(url, source, "upgraded")
    kept = cluster.ogel("upgrade", "dev", "--yes")["kept_as"]
    assert (sql(url, ENABLED), sql(url, PAUSED)) == ([(True,)], [("pg_prewarm",)])
    assert sql(cluster.url(kept), ENABLED) == [(False,)]
