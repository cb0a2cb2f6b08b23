"""A cluster comes back from an object store alone: from its own, or from a second one that only grows."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import socket
import sqlite3
import subprocess
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.api import Api
from harness.bucket_keys import BucketKeys
from harness.cluster import RELEASE, ROOT, Cluster, lsn, wait_until
from harness.ministack import Ministack
from harness.recorder import Recorder
from test_store import fill, head, trim_to

MakeCluster = Callable[..., Cluster]


def rows(url: str, query: str) -> list[tuple[Any, ...]]:
    with psycopg.connect(url, autocommit=True) as client:
        cursor = client.execute(query)
        return cursor.fetchall() if cursor.description else []


def now(url: str) -> datetime:
    time: datetime = rows(url, "SELECT clock_timestamp()")[0][0]
    return time


def content(folder: Path) -> dict[Path, str]:
    return {path: hashlib.sha1(path.read_bytes()).hexdigest() for path in folder.rglob("*") if path.is_file()}


def burn(cluster: Cluster) -> None:
    """The machine is gone, without a last word."""
    cluster.ogel("down", "--immediate")
    shutil.rmtree(cluster.dir)


def manifest_objects(objects: Path, timeline: str) -> set[Path]:
    return set(objects.glob(f"tenants/*/timelines/{timeline}/manifest/*"))


def undo_flush(objects: Path, timeline: str, earlier: set[Path]) -> None:
    """Undoes the flush that precedes a new branch. Stores and backups of 0.5.0 can have a branch without it."""
    later = sorted(manifest_objects(objects, timeline) - earlier)
    (record,) = (edit for edit in map(Path.read_bytes, later) if b"branch_added" in edit)
    for path in later:
        path.unlink()
    later[0].write_bytes(record)


def restore_partly(cluster: Cluster, *args: str) -> Any:
    """Runs a restore that must report problems and exit with status 1. Returns its report."""
    done = cluster.run("--json", "restore", *args)
    assert done.returncode == 1 and done.stdout, done.stdout + done.stderr
    return json.loads(done.stdout)


def store_pages(cluster: Cluster) -> None:
    """All that is committed on main goes into the store as pages; its WAL stays with the safekeepers."""
    written, path = lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()")[0][0]), cluster.timeline_path()
    wait_until(lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= written, "it is ingested")
    cluster.http("pageserver", f"{path}/checkpoint", "POST")
    wait_until(lambda: lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= written, "it is stored")


def goes_on(cluster: Cluster) -> None:
    """It finishes the segment that it was restored in, and its store is sound and enough for a pageserver."""
    cluster.sql("CREATE TABLE afterwards AS SELECT 1 AS a; SELECT pg_switch_wal()")
    cluster.sql("INSERT INTO afterwards VALUES (2)")
    segment = lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()")[0][0]) >> 24 << 24
    path = cluster.timeline_path()
    wait_until(lambda: lsn(cluster.http("safekeeper-1", path)["backup_lsn"]) >= segment, "the segment is archived")
    cluster.chaos("wipe", "pageserver")
    cluster.ogel("compute", "stop", "main")
    cluster.ogel("compute", "start", "main")
    assert cluster.sql("SELECT sum(a) FROM afterwards") == [(3,)]
    assert cluster.ogel("check", "--deep")["good"]


@pytest.fixture
def objects(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The store of the first cluster of a test."""
    monkeypatch.setenv("OGEL_REMOTE", f"file://{tmp_path / 'objects'}")
    return tmp_path / "objects"


@pytest.fixture
def keys() -> Iterator[BucketKeys]:
    server, all_rights = Ministack(), {"read", "create", "delete"}
    rights = {"first": all_rights, "new": all_rights, "pruner": all_rights}
    keys = BucketKeys(server, rights | {"copier": {"read", "create"}, "reader": {"read"}})
    yield keys
    keys.stop()
    server.stop()


def test_every_project_comes_back_from_the_second_store_alone(
    keys: BucketKeys, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    with pytest.MonkeyPatch.context() as shell:
        first, second = keys.environment("OGEL", "first", "first"), keys.environment("OGEL_SECOND", "second", "copier")
        for name, value in (first | second).items():
            shell.setenv(name, value)
        old = make_cluster().up("--auth")
        old.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
        old.ogel("branch", "create", "unwritten")
        old.sql("DELETE FROM t WHERE a > 10")
        shop = old.ogel("project", "create", "shop")["connection_string"]
        rows(shop, "CREATE TABLE orders AS SELECT generate_series(1, 500) AS a")
        before_loss = now(shop)
        rows(shop, "DELETE FROM orders WHERE a > 5")
        recorder = Recorder(old).create().start()
        wait_until(lambda: recorder.count() > 20, "others write")
        acknowledged = recorder.count()
        assert old.ogel("store", "copy")["is_locked"] is True
        recorder.stop()
        wait_until(lambda: old.ogel("status")["healthy"], "the daemon's copier has made one, too")
        assert "locked; latest complete backup taken" in old.run("status").stdout
        for node in old.ogel("status")["nodes"]:
            if pid := node["process"].get("pid"):
                has_secret = b"secret-of-copier" in Path(f"/proc/{pid}/environ").read_bytes()
                assert has_secret == (node["name"] == "copier"), node["name"]
        shutil.copy(old.dir / "passwords.key", tmp_path)
        # A compute that is awake commits by itself, too: when it analyses a table, say.
        burnt = now(shop)
        burn(old)
    del keys.rights["first"], keys.rights["copier"]
    keys.refused.clear()

    new = make_cluster()
    shell_of_the_day = keys.environment("OGEL_SECOND", "second", "reader") | keys.environment("OGEL", "new", "new")
    shell_of_the_day |= {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(new.dir)}
    said = runbooks.execute("all-is-gone", os.environ | shell_of_the_day, tmp_path)
    ages = {line.split()[0]: line.split()[1].rstrip(",") for line in said.splitlines() if line.endswith(" ago")}
    assert set(ages) == {"main", "shop"} and "backup taken at" in said, said
    assert before_loss.replace(microsecond=0) <= datetime.fromisoformat(ages["shop"]) <= burnt
    assert keys.refused == [], "nothing was asked of the first store, and nothing written to the second"
    assert new.sql("SELECT count(*) FROM t") == [(10,)]
    assert new.sql("SELECT count(*) FROM t", branch="unwritten") == [(1000,)]
    assert new.sql("SELECT count(*) FROM record")[0][0] >= acknowledged
    assert new.ogel("url", "-p", "shop")["connection_string"] == shop
    assert rows(shop, "SELECT count(*) FROM orders") == [(5,)]
    new.ogel("branch", "reset", "-p", "shop", "main", "--to", before_loss.isoformat())
    assert rows(shop, "SELECT count(*) FROM orders") == [(500,)]


def test_pages_that_are_ahead_of_the_archived_wal_come_back_with_their_history(
    objects: Path, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = make_cluster().up()
    old.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    then = now(old.url())
    old.ogel("branch", "create", "early")
    old.sql("DELETE FROM t WHERE a > 10")
    store_pages(old)
    timeline = old.timeline_path().rpartition("/")[2]
    stored = manifest_objects(objects, timeline)
    old.sql("INSERT INTO t VALUES (0)")
    old.ogel("branch", "create", "late")
    wait_until(lambda: any(b'"late"' in file.read_bytes() for file in objects.glob("control/*/*.json")), "it is stored")
    burn(old)
    undo_flush(objects, timeline, stored)
    before, new = content(objects), make_cluster()
    assert "overlaps the source" in new.run("restore", f"file://{objects}").stderr
    monkeypatch.delenv("OGEL_REMOTE")
    assert "is not a directory" in new.run("restore", f"file://{objects}-not").stderr
    assert list(new.dir.iterdir()) == []
    report = restore_partly(new, f"file://{objects}")
    assert (report["without_last_wal"], report["remade"]) == (["main/main"], ["main/late"])
    new.ogel("branch", "create", "past", "--at", then.isoformat())
    for branch, count in {"main": 10, "early": 1000, "late": 10, "past": 1000}.items():
        assert new.sql("SELECT count(*) FROM t", branch=branch) == [(count,)], branch
    goes_on(new)
    assert content(objects) == before
    assert (objects / "identity.json").read_text() != (new.dir / "remote" / "identity.json").read_text()
    assert "already contains a cluster" in new.run("restore", f"file://{objects}").stderr
    monkeypatch.setenv("OGEL_REMOTE", f"file://{new.dir / 'remote'}")
    assert "is not empty" in make_cluster().run("restore", f"file://{objects}").stderr


@pytest.mark.heavy
def test_a_segment_that_ends_within_a_record_is_cut(
    objects: Path, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = make_cluster().up()
    old.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    old.sql("SELECT pg_logical_emit_message(true, 'long', repeat('x', 40000000))")
    old.sql("DELETE FROM t")
    wait_until(lambda: len(list(objects.glob("tenants/*/timelines/*/wal/*.zst"))) >= 2, "two segments are archived")
    burn(old)
    monkeypatch.delenv("OGEL_REMOTE")
    new = make_cluster()
    assert new.ogel("restore", f"file://{objects}")["without_last_wal"] == []
    assert new.sql("SELECT count(*) FROM t") == [(1000,)]
    goes_on(new)


@pytest.mark.heavy
@pytest.mark.parametrize("catalog", ["of this version", "without ogel.json", "of docker-compose"])
def test_a_cluster_that_was_stopped_comes_back_without_its_key_although_restores_are_killed(
    catalog: str, objects: Path, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    old = make_cluster().up()
    old.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    old.ogel("branch", "create", "dev")
    old.sql("DELETE FROM t WHERE a > 10", branch="dev")
    shop = urllib.parse.urlsplit(old.ogel("project", "create", "shop")["connection_string"])
    rows(shop.geturl(), "CREATE TABLE orders AS SELECT 1 AS a")
    tenant = old.config()["tenant"]
    with socket.socket() as host:
        host.bind(("127.0.0.1", 0))
        Api(old).ask("POST", "/ogel/v1/hosts", {"address": f"127.0.0.1:{host.getsockname()[1]}"})
        old.ogel("down")
    shutil.copy(old.dir / "passwords.key", tmp_path)
    shutil.rmtree(old.dir)
    if catalog != "of this version":
        shutil.rmtree(objects / "control" / f"cluster-{tenant}")
    if catalog == "of docker-compose":
        (objects / "control" / tenant).rename(objects / "control" / "main")
    monkeypatch.delenv("OGEL_REMOTE")
    new, restore = make_cluster(), ["restore", f"file://{objects}", "--port", "0"]
    (tmp_path / "other.key").write_bytes(bytes(32))
    assert (
        "decrypts none of the stored passwords"
        in new.run(*restore, "--passwords-key", str(tmp_path / "other.key")).stderr
    )
    for sign in ["ogel-restore/plan.json", "safekeeper-3/tenants/*", "ogel.json"]:
        with subprocess.Popen([RELEASE / "ogel", "--dir", new.dir, *restore], stderr=subprocess.DEVNULL) as attempt:
            while not any(new.dir.glob(sign)):
                assert attempt.poll() is None
            attempt.kill()
        assert "is not finished" in new.run("up").stderr
    report = new.ogel(*restore)
    assert [project["name"] for project in report["projects"]] == ["main", "shop"]
    assert report["passwords_unknown"] == 1
    assert (new.dir / "passwords.key.before-1").read_bytes() == bytes(32), "a key that was there is not deleted"
    assert len(Api(new).ask("GET", "/ogel/v1/hosts")["hosts"]) == 1, "the hosts of the original are forgotten"
    wait_until(lambda: len(new.config()["branches"]) == 2, "dev is there")
    assert (new.sql("SELECT count(*) FROM t"), new.sql("SELECT count(*) FROM t", branch="dev")) == ([(1000,)], [(10,)])
    moved = shop.geturl().replace(f":{shop.port}/", f":{new.config()['platform']['proxy_sql_port']}/")
    assert rows(moved, "SELECT a FROM orders") == [(1,)]
    assert new.ogel("url", "-p", "shop")["connection_string"] == moved.replace(f":{shop.password}@", "@")
    shutil.copy(tmp_path / "passwords.key", new.dir)
    new.ogel("restart")
    assert new.ogel("url", "-p", "shop")["connection_string"] == moved
    goes_on(new)


@pytest.mark.heavy
def test_a_deleted_project_comes_back_from_an_older_copy_and_a_drill_reads_all(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    second = tmp_path / "second"
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{second}")
    old = make_cluster().up()
    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    shop = old.ogel("project", "create", "shop")["connection_string"]
    rows(shop, "CREATE TABLE orders AS SELECT repeat('x', 200) FROM generate_series(1, 5000)")
    shell = os.environ | {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(old.dir)}
    copied_at = old.ogel("store", "copy")["began_at"]
    assert "restore test of shop passed: dumped 1.0 MB" in runbooks.execute("second-store-drill", shell, tmp_path)
    old.ogel("project", "delete", "shop", "--yes")
    old.ogel("restart")
    wait_until(lambda: (old.ogel("status")["second_store"]["newest_copy_at"] or "") > copied_at, "it is copied again")
    status = old.run("status")
    assert status.returncode == 3 and "is not locked" in status.stdout
    assert [project["name"] for project in old.ogel("store", "drill")["projects"]] == ["main"]

    shell |= {"FROM": f"file://{second}", "AT": copied_at, "PROJECT": "shop", "TMPDIR": str(make_cluster().dir)}
    try:
        runbooks.execute("deleted-project", shell, tmp_path)
    finally:
        subprocess.run([RELEASE / "ogel", "--dir", f"{shell['TMPDIR']}/past", "down"], capture_output=True)
    assert rows(old.ogel("url", "-p", "shop")["connection_string"], "SELECT count(*) FROM orders") == [(5000,)]

    old.ogel("store", "copy")
    assert old.ogel("store", "prune")["copies"] == 0
    assert old.ogel("store", "prune", "--keep-days", "0")["objects"] > 0
    assert len(old.ogel("store", "copies")["copies"]) == 1
    assert old.ogel("store", "drill")["good"]
    for layer in second.glob("tenants/*/timelines/*/layers/*"):
        layer.write_bytes(bytes(layer.stat().st_size))
    assert old.run("store", "drill").returncode == 1


@pytest.mark.heavy
def test_each_copy_that_is_made_under_load_has_what_was_acknowledged_before_it(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    second = f"file://{tmp_path / 'second'}"
    for name, value in {"OGEL_SECOND_REMOTE": second, "OGEL_SECOND_EVERY_S": "1", "OGEL_FREEZE_WAL_MB": "1"}.items():
        monkeypatch.setenv(name, value)
    old = make_cluster().up()
    recorder, copies = Recorder(old).create().start(), []
    for number in range(4):
        old.sql(f"CREATE TABLE t{number} AS SELECT i, repeat('x', 100) FROM generate_series(1, 60000) i")
        old.ogel("branch", "create", f"b{number}")
        old.chaos("kill", "pageserver" if number % 2 else "copier")
        old.chaos("resume", "pageserver" if number % 2 else "copier")
        acknowledged = set(recorder.acknowledged)
        copies.append((old.ogel("store", "copy")["began_at"], acknowledged))
    recorder.stop()
    burn(old)
    for number, (began_at, acknowledged) in enumerate(copies):
        new = make_cluster()
        report = new.ogel("restore", second, "--at", began_at, "--port", "0")
        assert report["problems"] == report["remade"] == []
        assert acknowledged <= {id for (id,) in new.sql("SELECT id FROM record")}
        assert new.sql(f"SELECT count(*) FROM t{number}", branch=f"b{number}") == [(60000,)]
        checked = new.run("exec", "main", "pg_amcheck", "--install-missing", "--heapallindexed")
        assert checked.returncode == 0, checked.stdout + checked.stderr
        new.remove()


@pytest.mark.heavy
def test_the_store_of_a_release_comes_back(make_cluster: MakeCluster, tmp_path: Path) -> None:
    sample = ROOT / "test_runner" / "released" / "cluster-8e4254d.tar.zst"
    subprocess.run(["tar", "-I", "zstd --long=27", "-C", tmp_path, "-xf", sample], check=True)
    new = make_cluster()
    assert "found-1" in restore_partly(new, f"file://{tmp_path}/cluster/remote", "--port", "0")["problems"][0]
    content = "SELECT count(*), md5(string_agg(i||t, ',' ORDER BY i)) FROM kept"
    assert new.sql(content) == [(1365, "a588f8c279692f5e4541e1b5f0a66380")]
    assert new.sql(content, branch="found-1") == [(1464, "bf93d69a56fc395dbd8dcdd01aa93d74")]
    goes_on(new)


@pytest.mark.heavy
def test_status_is_not_well_while_copies_fail(
    keys: BucketKeys, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in keys.environment("OGEL_SECOND", "second", "copier").items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("OGEL_SECOND_EVERY_S", "2")
    cluster = make_cluster().up()
    wait_until(lambda: cluster.ogel("status")["healthy"], "there is a copy")
    cluster.chaos("stop", "safekeeper-2")
    assert cluster.ogel("store", "copy", timeout_s=60)["problems"] == []
    cluster.chaos("resume", "safekeeper-2")
    rights = keys.rights.pop("copier")
    wait_until(lambda: "OGEL_SECOND_S3_ACCESS_KEY_ID" in cluster.ogel("status")["health"], "the copy is stale")
    keys.rights["copier"] = rights
    wait_until(lambda: cluster.ogel("status")["healthy"], "copies go on")
    refused = cluster.run("store", "prune", "--keep-days", "0")
    assert refused.returncode == 2 and "a key with permission to delete" in refused.stderr
    monkeypatch.setenv("OGEL_SECOND_S3_ACCESS_KEY_ID", "pruner")
    assert cluster.ogel("store", "prune", "--keep-days", "0")["copies"] > 0
    monkeypatch.setenv("OGEL_SECOND_REMOTE", "none")
    cluster.ogel("restart")
    assert json.loads(cluster.run("--json", "status").stdout)["second_store"] is None


def test_a_store_in_the_folder_outlives_a_restore_that_fails(objects: Path, make_cluster: MakeCluster) -> None:
    new = make_cluster()
    left = new.dir / "remote" / "tenants" / "all-that-is-left"
    left.parent.mkdir(parents=True)
    left.write_text("data")
    refused = new.run("restore", f"file://{new.dir / 'remote'}", "--at", "1 hour ago")
    assert refused.returncode != 0 and left.exists(), refused.stderr


@pytest.mark.heavy
def test_what_was_deleted_can_be_taken_back_after_a_restore_and_nobody_wakes_by_habit(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def catalog(cluster: Cluster, query: str) -> list[Any]:
        with closing(sqlite3.connect(cluster.dir / "control-plane" / "catalog.sqlite")) as file, file:
            return file.execute(query).fetchall()

    second = f"file://{tmp_path / 'second'}"
    monkeypatch.setenv("OGEL_SECOND_REMOTE", second)
    old = make_cluster().up()
    old.ogel("branch", "create", "dev")
    old.sql("CREATE TABLE t AS SELECT 1 AS a", branch="dev")
    rows(old.ogel("project", "create", "shop")["connection_string"], "CREATE TABLE orders AS SELECT 2 AS a")
    old.ogel("down")
    catalog(old, "INSERT OR REPLACE INTO habit SELECT id, x'', 1, 4000000000000000 FROM endpoint")
    old.up()
    old.ogel("branch", "delete", "dev", "--yes")
    old.ogel("project", "delete", "shop", "--yes")
    assert old.ogel("store", "copy")["problems"] == []
    assert catalog(old, "SELECT look_at FROM habit") != []
    shutil.copy(old.dir / "passwords.key", tmp_path)
    burn(old)
    new = make_cluster()
    report = new.ogel("restore", second, "--port", "0", "--passwords-key", str(tmp_path / "passwords.key"))
    assert ([project["name"] for project in report["projects"]], report["problems"]) == (["main"], [])
    assert [branch["name"] for branch in new.config()["branches"]] == ["main"]
    new.ogel("branch", "undelete", "dev")
    new.ogel("project", "undelete", "shop")
    assert new.sql("SELECT a FROM t", branch="dev") == [(1,)]
    assert rows(new.ogel("url", "-p", "shop")["connection_string"], "SELECT a FROM orders") == [(2,)]
    assert catalog(new, "SELECT * FROM habit WHERE look_at IS NOT NULL") == []


@pytest.mark.heavy
def test_a_store_whose_old_wal_has_gone_comes_back_and_so_do_its_copies(
    objects: Path, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    second, own = f"file://{tmp_path / 'second'}", tmp_path / "own"
    for name, value in {"OGEL_SECOND_REMOTE": second, "OGEL_RETENTION_S": "0", "OGEL_WAL_MARGIN_S": "0"}.items():
        monkeypatch.setenv(name, value)
    old = make_cluster().up()
    old.sql("CREATE TABLE t (a int)")
    fill(old, 1)
    old.ogel("branch", "create", "early")
    old.ogel("store", "copy")
    fill(old, 3)
    trim_to(old, head(old), "history")
    # Its pages are ahead of the WAL, of which only the branch's beginning is left.
    shutil.copytree(objects, own)
    assert old.ogel("store", "copy")["problems"] == []
    burn(old)
    monkeypatch.delenv("OGEL_REMOTE")
    assert old.ogel("store", "prune", "--keep-days", "0")["copies"] > 0
    for store in [second, f"file://{own}"]:
        new = make_cluster()
        assert new.ogel("restore", store, "--port", "0")["remade"] == []
        assert new.sql("SELECT count(*) FROM t") == [(6,)]
        assert new.sql("SELECT count(*) FROM t", branch="early") == [(2,)]
        goes_on(new)
        new.remove()
