"""The state that a reset discards leaves the object store, although the branch still reads its older part."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from harness.cluster import Cluster, wait_until

FILL = "CREATE TABLE big AS SELECT sha512(int4send(i)) || sha512(int4send(-i)) AS v FROM generate_series(1, 230000) i"


def sql(cluster: Cluster, query: str) -> str:
    done = cluster.run("psql", "-p", "shop", "--", "-XAtc", query)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def megabytes(directory: Path) -> float:
    while True:
        with suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in directory.glob("*")) / 1e6


def test_discarded_layers_and_wal_are_deleted_and_the_rest_can_be_restored(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    backups = f"file://{tmp_path / 'backups'}"
    for name, value in {"OGEL_RETENTION_S": "1", "OGEL_FREEZE_AGE_S": "2", "OGEL_SECOND_REMOTE": backups}.items():
        monkeypatch.setenv(name, value)
    cluster = make_cluster().up("--no-compute")
    cluster.ogel("project", "create", "shop")
    sql(cluster, "CREATE TABLE small AS SELECT 1 AS id")
    timeline = cluster.ogel("branch", "list", "-p", "shop")["branches"][0]["timeline"]
    (old,) = cluster.dir.glob(f"remote/tenants/*/timelines/{timeline}")
    cluster.ogel("branch", "create", "good", "-p", "shop")
    for query in ["SELECT pg_logical_emit_message(true, 'pad', repeat('x', 17000000))", FILL]:
        sql(cluster, query)
    wait_until(lambda: megabytes(old / "layers") > 30 and megabytes(old / "wal") > 15, "the table is stored")
    cluster.ogel("branch", "reset", "main", "-p", "shop", "--from", "good", "--keep", "no")
    sql(cluster, "INSERT INTO small VALUES (2)")
    wait_until(lambda: megabytes(old / "layers") < 8, "the layers are trimmed")
    wait_until(lambda: megabytes(old / "wal") < 5, "the WAL is deleted")
    for command in [("check", "--whole"), ("copy",)]:
        done = cluster.run("store", *command)
        assert done.returncode == 0, done.stdout + done.stderr
    cluster.ogel("down")

    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    restored = make_cluster()
    (key,) = cluster.dir.rglob("passwords.key")
    assert restored.ogel("restore", backups, "--port", "0", "--passwords-key", str(key))["problems"] == []
    assert sql(restored, "SELECT sum(id), to_regclass('big') FROM small") == "3|"
    restored.ogel("branch", "create", "again", "-p", "shop", "--from", "good")
