"""Suspension is a clean stop, and it waits for work that would otherwise start over."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from harness.cluster import Cluster, freeze, wait_until
from harness.consumers import Publisher, Recvlogical
from harness.major_upgrade import OLD, upgrade
from harness.project import Project
from test_unlogged_tables import CONTENTS, EMPTY, INSERT, TABLE

SEQUENCES = """CREATE UNLOGGED SEQUENCE used; CREATE UNLOGGED SEQUENCE unused; CREATE UNLOGGED SEQUENCE moved;
    CREATE UNLOGGED SEQUENCE dropped; CREATE UNLOGGED TABLE cache (id serial PRIMARY KEY);
    SELECT nextval('used'), setval('moved', 50, false), nextval('dropped'), setval('cache_id_seq', 7);
    DROP SEQUENCE dropped"""
BLOCKED = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
NEXT = "SELECT nextval('used'), nextval('unused'), nextval('moved'), nextval('cache_id_seq')"


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    return module_cluster.up("--pg-setting=wal_level=logical")


def test_unlogged_sequences_survive_a_clean_stop(project: Project) -> None:
    project.sql(SEQUENCES)
    project.restart_compute("stop")
    assert project.sql(NEXT) == [(2, 1, 50, 8)]


def test_unlogged_tables_and_sequences_survive_an_upgrade(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster().up("--pg-version", str(OLD))
    cluster.sql(SEQUENCES)
    cluster.sql("CREATE DATABASE copied TEMPLATE postgres")
    with cluster.connect(dbname="copied") as copied:
        copied.execute(NEXT)
    cluster.sql(f"{TABLE}; {INSERT.format(1000, 170)}")
    expected = cluster.sql(CONTENTS)
    upgrade(cluster, "main")
    assert cluster.sql(CONTENTS) == expected
    cluster.sql(INSERT.format(1000, 1))
    with cluster.connect(options="-c enable_seqscan=off") as connection:
        assert connection.execute("SELECT count(*) FROM u WHERE place <@ box '0,0,1,1'").fetchall() == [(2000,)]
    cluster.ogel("branch", "create", "child")
    assert cluster.sql(CONTENTS, branch="child") == EMPTY
    assert cluster.sql(NEXT) == [(2, 1, 50, 8)]
    with cluster.connect(dbname="copied") as copied:
        assert copied.execute(NEXT).fetchall() == [(3, 2, 51, 9)]


def test_a_subscription_delays_suspension_only_while_it_copies_or_applies(cluster: Cluster) -> None:
    def is_busy() -> bool:
        return b" of subscription s" in cluster.http("compute-main", "/metrics?fresh=true")

    cluster.sql("CREATE DATABASE target")
    cluster.sql("CREATE TABLE t AS SELECT 1 AS id; CREATE PUBLICATION p FOR TABLE t")
    cluster.sql("SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    with cluster.connect(dbname="target") as target:
        target.execute("CREATE TABLE t (id int CHECK (pg_advisory_xact_lock(1) IS NOT NULL))")
        subscribe = f"CREATE SUBSCRIPTION s CONNECTION '{cluster.url()}' PUBLICATION p WITH (create_slot = false)"
        with cluster.connect() as source:
            for connection, statement in [(target, subscribe), (source, "INSERT INTO t VALUES (2)")]:
                target.execute("SELECT pg_advisory_lock(1)")
                connection.execute(statement)
                wait_until(lambda: cluster.sql(BLOCKED), "the worker is in the middle of a row")
                wait_until(is_busy, "the compute reports the worker", 30)
                target.execute("SELECT pg_advisory_unlock(1)")
                wait_until(lambda: not is_busy(), "the subscription is idle")
        target.execute("DROP SUBSCRIPTION s")


@pytest.mark.slow
def test_wal_sender_timeout_applies_to_consumers_only(cluster: Cluster, tmp_path: Path) -> None:
    shop = Publisher(cluster, "shop", wal_sender_timeout="4s")
    holders = "SELECT slot_name, active_pid FROM pg_replication_slots WHERE active"
    supervisor = shop.sql(holders)
    on_request_only = ["--status-interval=0", "--fsync-interval=3600"]
    with (
        Recvlogical(shop, tmp_path, "proxied", *on_request_only) as proxied,
        Recvlogical(shop, tmp_path, "direct", *on_request_only, url=shop.direct()) as direct,
    ):
        shop.wait_until_read("proxied", "direct")
        ((before_commit,),) = shop.sql("INSERT INTO t VALUES (1) RETURNING pg_current_wal_insert_lsn()::text")
        advanced = f"SELECT count(*) FROM pg_replication_slots WHERE confirmed_flush_lsn > '{before_commit}'"
        wait_until(lambda: shop.sql(advanced) == [(2,)], "both consumers confirm")
        freeze(proxied.process.pid, direct.process.pid)
        wait_until(lambda: shop.sql(holders) == supervisor, "the slots of silent consumers are released")


def test_a_blocked_consumer_costs_no_unlogged_rows(cluster: Cluster, tmp_path: Path) -> None:
    """It prevents the shutdown checkpoint, so the supervisor kills PostgreSQL."""
    shop = Publisher(cluster, "blocked")
    shop.sql(f"{SEQUENCES}; INSERT INTO cache VALUES (1); CREATE TABLE wide (body text)")
    with Recvlogical(shop, tmp_path, "frozen", url=shop.direct()) as consumer:
        shop.wait_until_read("frozen")
        freeze(consumer.process.pid)
        shop.sql("INSERT INTO wide SELECT repeat('x', 1000) FROM generate_series(1, 15000)")
        cluster.ogel("compute", "stop", "-p", "blocked")
    cluster.ogel("compute", "start", "-p", "blocked")
    assert shop.sql(f"{NEXT}, (TABLE cache)") == [(2, 1, 50, 8, 1)]
