"""Resets add ancestors to a branch. A long chain opens, and expired ancestors leave the store with dropped data."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from harness.cluster import Cluster, wait_until
from harness.project import MakeProject

FILL = "CREATE TABLE big AS SELECT sha512(int4send(i)) || sha512(int4send(-i)) AS v FROM generate_series(1, 230000) i"


def add_row_and_reset(cluster: Cluster, number: int) -> None:
    with cluster.connect() as connection:
        connection.execute("INSERT INTO t VALUES (%s)", [number])
        (lsn,) = connection.execute("SELECT pg_current_wal_flush_lsn()::text").fetchall()[0]
        connection.execute("INSERT INTO t VALUES (-1000)")
    cluster.ogel("branch", "reset", "main", "--to", lsn, "--keep", "no")


def layer_megabytes(cluster: Cluster) -> float:
    while True:
        with suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in cluster.dir.glob("remote/tenants/*/timelines/*/layers/*")) / 1e6


@pytest.mark.slow
def test_a_branch_opens_after_many_resets(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_IDLE_AFTER_S", "5")
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t (a int)")
    for _ in range(70):
        add_row_and_reset(cluster, 1)
    cluster.ogel("down")
    cluster.up()
    assert cluster.sql("SELECT sum(a) FROM t") == [(70,)]


@pytest.mark.slow
def test_a_table_that_is_dropped_after_resets_leaves_the_store(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    backups = f"file://{tmp_path / 'backups'}"
    for name, value in {"OGEL_RETENTION_S": "1", "OGEL_FREEZE_AGE_S": "2", "OGEL_SECOND_REMOTE": backups}.items():
        monkeypatch.setenv(name, value)
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t (a int)")
    cluster.sql("SELECT pg_create_physical_replication_slot('of_the_first_state', true)")
    cluster.sql(FILL)
    for number in (1, 2, 3):
        add_row_and_reset(cluster, number)
    wait_until(lambda: layer_megabytes(cluster) > 30, "the table is stored")
    cluster.sql("DROP TABLE big")

    def has_no_ancestor() -> bool:
        cluster.sql("INSERT INTO t VALUES (0)")
        return cluster.http("pageserver", cluster.timeline_path())["ancestor"] is None

    wait_until(has_no_ancestor, "the ancestors are absorbed")
    wait_until(lambda: len(cluster.http("pageserver", "/v1/status")["timelines"]) == 1, "the ancestors are deleted")
    cluster.ogel("down")
    cluster.up()
    wait_until(lambda: has_no_ancestor() and layer_megabytes(cluster) < 15, "the table is freed")
    assert cluster.sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'of_the_first_state'") == [(0,)]
    add_row_and_reset(cluster, 4)
    for command in [("check", "--whole"), ("copy",)]:
        done = cluster.run("store", *command)
        assert done.returncode == 0, done.stdout + done.stderr
    cluster.ogel("down")

    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    restored = make_cluster()
    (key,) = cluster.dir.rglob("passwords.key")
    assert restored.ogel("restore", backups, "--port", "0", "--passwords-key", str(key))["problems"] == []
    assert restored.sql("SELECT sum(a), to_regclass('big') FROM t") == [(10, None)]


def test_a_diff_does_not_omit_the_changes_of_an_absorbed_ancestor(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
):
    for name, value in {"OGEL_RETENTION_S": "1", "OGEL_FREEZE_AGE_S": "2", "OGEL_KEEP_WAL": "true"}.items():
        monkeypatch.setenv(name, value)
    project = make_isolated_project()
    project.sql("CREATE TABLE t (a int PRIMARY KEY); CREATE TABLE ticks (a int)")
    project.ogel("branch", "create", "dev")
    project.ogel("compute", "start", "dev")
    project.sql("INSERT INTO t VALUES (1)", branch="dev")
    ((lsn,),) = project.sql("SELECT pg_current_wal_flush_lsn()::text", branch="dev")
    project.ogel("branch", "reset", "dev", "--to", lsn, "--keep", "no")

    def has_absorbed() -> bool:
        project.sql("INSERT INTO ticks VALUES (0)", branch="dev")
        return "absorbed a deleted ancestor" in project.cluster.log("pageserver")

    wait_until(has_absorbed, "the ancestor is absorbed")
    done = project.run("--json", "diff", "main", "dev")
    assert done.returncode == 1 or "public.t" in {table["table"] for table in json.loads(done.stdout)["tables"]}
