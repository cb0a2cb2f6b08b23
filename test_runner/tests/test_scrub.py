"""The scrub replaces missing and corrupt objects of the primary store, and reports those that it cannot."""

from __future__ import annotations

import json
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from harness.cluster import Cluster, freeze, wait_until
from harness.encryption import new_key
from harness.ministack import Ministack
from harness.stored_objects import StoredObjects
from test_encryption import DIGEST, read_from_store, write

MakeCluster = Callable[..., Cluster]


@pytest.fixture(params=["directory", pytest.param("s3", marks=pytest.mark.slow)])
def store(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StoredObjects]:
    place = Ministack() if request.param == "s3" else tmp_path
    objects = StoredObjects(place, "first")
    for name, value in objects.variables("OGEL").items():
        monkeypatch.setenv(name, value)
    yield objects
    if isinstance(place, Ministack):
        place.stop()


def use_repository(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{directory}/second")
    monkeypatch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")


def test_the_command_repairs_from_the_disk_and_the_backup(
    store: StoredObjects, make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_repository(tmp_path, monkeypatch)
    cluster = make_cluster().up()
    digest = write(cluster, rounds=1)
    cluster.ogel("down")
    cluster.up("--no-compute").ogel("store", "copy")
    cluster.ogel("down")
    missing, corrupt = store.find("*.layer")[0], store.find("*.layer")[-1]
    segment = store.find("*/wal/*")[0]
    intact = {name: store.read(name) for name in (missing, corrupt, segment)}
    store.delete(missing)
    store.corrupt(corrupt)
    store.corrupt(segment)

    with monkeypatch.context() as patch:
        patch.setenv("OGEL_SECOND_REMOTE", "none")
        done = cluster.run("--json", "store", "scrub")
    report = json.loads(done.stdout)
    assert (done.returncode, list(report["damaged"])) == (1, [segment])
    assert report["repaired"] == [{"object": name, "source": "disk"} for name in (missing, corrupt)]
    assert cluster.ogel("store", "scrub")["repaired"] == [{"object": segment, "source": "backup"}]
    assert ({name: store.read(name) for name in intact}, store.find("scrub/*")) == (intact, [])
    shutil.rmtree(cluster.dir / "pageserver/tenants")
    assert cluster.up().sql(DIGEST) == digest


@pytest.mark.slow
@pytest.mark.parametrize("has_repository", [False, True])
def test_a_running_encrypted_cluster_repairs_itself(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_repository: bool
) -> None:
    if has_repository:
        use_repository(tmp_path, monkeypatch)
        monkeypatch.setenv("OGEL_SECOND_EVERY_S", "2")
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "operator.key"))
    monkeypatch.setenv("OGEL_SCRUB_EVERY_S", "1")
    cluster = make_cluster().up()
    digest, store = write(cluster, rounds=1), StoredObjects(cluster.dir, "remote")
    # The pageserver has no copy of a WAL segment.
    damaged = store.find("*.layer")[:1]
    if has_repository:
        damaged += wait_until(lambda: store.find("*/wal/*.k00000001"), "a segment is archived")[:1]
        cluster.ogel("store", "copy")
    intact = {name: store.read(name) for name in damaged}
    for name in damaged:
        store.corrupt(name)
    wait_until(lambda: all(store.read(name) == intact[name] for name in damaged), "all objects are repaired")
    wait_until(lambda: not store.find("scrub/*"), "no damage report remains")
    assert read_from_store(cluster) == digest


def test_a_lost_key_of_the_cluster_is_reported_and_restored(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_repository(tmp_path, monkeypatch)
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "operator.key"))
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    cluster.ogel("store", "copy")
    cluster.ogel("down")
    (key,) = cluster.dir.glob("remote/keys/0*")
    key.unlink()
    report = json.loads(cluster.run("--json", "encryption", "status").stdout)
    assert (report["is_enabled"], report["is_complete"]) == (True, False)
    cluster.ogel("store", "scrub")
    assert (key.exists(), cluster.up().sql("TABLE t")) == (True, [(1,)])


def test_layers_that_a_repository_has_lost_are_reported_and_copied_again(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_repository(tmp_path, monkeypatch)
    monkeypatch.setenv("OGEL_SECOND_EVERY_S", "2")
    cluster = make_cluster().up()
    write(cluster, rounds=1)
    cluster.ogel("store", "copy")
    backup_service = cluster.node("copier")["process"]["pid"]
    freeze(backup_service)
    try:
        for layer in tmp_path.rglob("*.layer"):
            layer.unlink()
        assert cluster.run("store", "drill").returncode == 1
    finally:
        os.kill(backup_service, signal.SIGCONT)
    wait_until(lambda: any(tmp_path.rglob("*.layer")), "the next backups notice the loss")
    assert cluster.run("status").returncode == 3
    wait_until(lambda: cluster.run("store", "drill").returncode == 0, "the repository is complete again")
    wait_until(lambda: cluster.run("status").returncode == 0, "the cluster is healthy")


def test_a_lost_last_segment_and_a_corrupt_control_file_are_repaired(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_repository(tmp_path, monkeypatch)
    cluster = make_cluster().up()
    cluster.sql("SELECT pg_switch_wal(); CREATE TABLE t AS SELECT 1 AS a")
    cluster.ogel("down")
    cluster.up("--no-compute").ogel("store", "copy")
    cluster.ogel("down")
    (stored,), (cached,) = (cluster.dir.glob(f"{name}/tenants/*/timelines/*") for name in ("remote", "pageserver"))
    segment = max(stored.glob("wal/*"))
    segment.unlink()
    for tail in stored.glob("tails/*"):
        os.utime(tail, (0, tail.stat().st_mtime - 3600))
    for directory in stored, cached:
        (directory / "pg_control").write_bytes(b"")
    cluster.ogel("store", "scrub")
    assert segment.exists()
    assert cluster.up().sql("TABLE t") == [(1,)]
