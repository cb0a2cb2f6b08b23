"""A key operation that succeeds leaves no data that needs the old key, and an erased key stays erased."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.cluster import Cluster, wait_until
from harness.encryption import new_key
from test_encryption import DIGEST, doctor, encryption_status, read_from_store, write
from test_restore import burn, restore_partly, rows

MakeCluster = Callable[..., Cluster]


@pytest.fixture
def second(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The backup repository of an encrypted cluster."""
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "old.key"))
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/second")
    monkeypatch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")
    return tmp_path / "second"


def test_a_new_operator_key_is_accepted_only_after_rewrap(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_KEY", old := new_key(tmp_path / "old.key"))
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t AS SELECT 7 AS a")
    (old_fingerprint,) = encryption_status(cluster)["fingerprints"]
    monkeypatch.setenv("OGEL_OLD_KEY", old)
    with_equal_keys = cluster.run("encryption", "rewrap")
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "new.key"))
    cluster.ogel("encryption", "enable")
    assert cluster.run("encryption", "rotate").returncode == 2
    assert with_equal_keys.returncode == 2
    assert cluster.ogel("encryption", "rewrap")["verified"] == 2

    # Each operator key now lacks one key.
    store = cluster.dir / "remote"
    (by_new,) = (path for path in store.glob("tenants/*/keys/*") if old_fingerprint not in path.name)
    (by_old,) = store.glob(f"keys/*-{old_fingerprint}")
    by_new.unlink()
    by_old.unlink()
    assert (cluster.run("encryption", "status").returncode, doctor(cluster)) == (1, ["failed"])
    with monkeypatch.context() as patch:
        patch.delenv("OGEL_OLD_KEY")
        assert cluster.run("encryption", "enable").returncode == 1

    cluster.ogel("encryption", "rewrap", "--remove-old")
    assert encryption_status(cluster)["is_complete"]
    monkeypatch.delenv("OGEL_OLD_KEY")
    cluster.ogel("restart")
    assert cluster.sql("TABLE t") == [(7,)]


@pytest.mark.slow
def test_after_rewrap_neither_store_needs_the_old_kms_key_version(
    make_cluster: MakeCluster, second: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    kms = tmp_path / "kms"
    kms.write_text(f"""#!/bin/sh
        if [ "$1" = wrap ]; then version=$(cat {tmp_path}/current); echo "$version"; else read -r version; d=-d; fi
        secret=$(cat "{tmp_path}/version-$version") && exec openssl enc $d -aes-256-cbc -K "$secret" -iv 00""")
    kms.chmod(0o755)
    for version in "12":
        (tmp_path / f"version-{version}").write_text(os.urandom(32).hex())
    (tmp_path / "current").write_text("1")
    monkeypatch.setenv("OGEL_KEY", f"command:{kms}")
    cluster = make_cluster().up()
    digest = write(cluster, rounds=1)
    cluster.ogel("store", "copy")
    fingerprints = encryption_status(cluster)["fingerprints"]

    (tmp_path / "current").write_text("2")
    with monkeypatch.context() as patch:
        patch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/unmounted")
        unmounted = cluster.run("encryption", "rewrap")
    rewrapped, cleaned = cluster.ogel("encryption", "rewrap"), cluster.ogel("encryption", "rewrap", "--remove-old")
    (tmp_path / "version-1").unlink()
    assert (read_from_store(cluster), encryption_status(cluster)["fingerprints"]) == (digest, fingerprints)
    assert (unmounted.returncode, rewrapped["is_repository_rewrapped"], cleaned["removed"]) == (2, True, 4)
    assert cluster.ogel("store", "scrub")["good"]
    burn(cluster)

    restored = make_cluster()
    restored.ogel("restore", f"file://{second}", "--port=0")
    assert restored.sql(DIGEST) == digest


@pytest.mark.slow
def test_an_erased_key_that_returns_is_reported_and_never_backed_up(
    make_cluster: MakeCluster, second: Path, tmp_path: Path
) -> None:
    cluster = make_cluster().up()
    cluster.ogel("project", "create", "shop")
    rows(cluster.ogel("url", "-p", "shop")["connection_string"], "CREATE TABLE orders AS SELECT 7 AS a")
    cluster.ogel("store", "copy")
    (shop,) = {project["tenant"] for project in encryption_status(cluster)["projects"]} - {cluster.config()["tenant"]}
    keys = cluster.dir / f"remote/tenants/{shop}/keys"
    shutil.copytree(keys, tmp_path / "keys")
    cluster.ogel("project", "delete", "shop", "--for-good", "--yes")
    wait_until(lambda: cluster.run("encryption", "erase", shop, "--yes").returncode == 0, "it is erased")
    scrub = cluster.run("--json", "store", "scrub")
    assert not list(keys.glob("*"))

    # As a safekeeper of an earlier release can do.
    shutil.copytree(tmp_path / "keys", keys, dirs_exist_ok=True)
    cluster.ogel("store", "copy")
    assert (list(second.glob(f"tenants/{shop}/keys/*")), cluster.run("encryption", "status").returncode) == ([], 1)
    assert (scrub.returncode, json.loads(scrub.stdout)["good"]) == (0, True)
    assert cluster.ogel("encryption", "erase", shop, "--yes")["erased"]
    assert encryption_status(cluster)["is_complete"]
    assert "remote" not in cluster.ogel("destroy", "--yes")["left"]


def test_a_key_that_no_object_uses_may_be_lost(make_cluster: MakeCluster, second: Path) -> None:
    cluster = make_cluster().up()
    digest = write(cluster, rounds=1)
    cluster.ogel("encryption", "rotate", "--now", timeout_s=900)
    with_key = cluster.ogel("store", "copy")["began_at"]
    (first_key,) = (cluster.dir / "remote").glob("tenants/*/keys/00000001-*")
    first_key.unlink()
    without_key = cluster.run("--json", "store", "copy")
    burn(cluster)

    (second / first_key.relative_to(cluster.dir / "remote")).unlink()
    restored = make_cluster()
    (problem,) = restore_partly(restored, f"file://{second}", "--port=0", f"--at={with_key}")["problems"]
    assert first_key.name in problem and restored.sql(DIGEST) == digest
    assert (without_key.returncode, json.loads(without_key.stdout)["problems"]) == (0, [])
