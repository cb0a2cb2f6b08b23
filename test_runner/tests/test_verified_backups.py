"""Backups detect and replace corrupt objects, and a restore reports everything that it leaves out."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import RELEASE, Cluster, wait_until
from harness.marks import first_in_ci
from harness.ministack import Ministack
from harness.servers import Servers
from harness.stored_objects import StoredObjects
from test_restore import burn, restore_partly, rows, store_pages
from test_standby import create, paired, until_agreed

MakeCluster = Callable[..., Cluster]


@dataclass
class Original:
    """A cluster with a standby control plane, of which only the safekeepers still run.

    `main` has three rows in three WAL segments and a branch `scratch`. The project `shop` has one row.
    """

    servers: Servers
    first: StoredObjects
    second: StoredObjects
    # Patterns for the directories of the timelines, by PROJECT/BRANCH.
    directories: dict[str, str]

    def copy(self, first: StoredObjects, second: StoredObjects, *options: str) -> tuple[int, Any]:
        plane = self.servers.variables("control-plane-1")
        env = os.environ | {name: plane[name] for name in ("OGEL_SAFEKEEPERS_HTTP", "OGEL_AUTH_TOKEN_FILE")}
        env |= first.variables("OGEL") | second.variables("OGEL_SECOND")
        command = [str(RELEASE / "pageserver"), "store", "copy", "--json", *options]
        done = subprocess.run(command, env=env, stdout=subprocess.PIPE)
        return done.returncode, json.loads(done.stdout)

    def restore_arguments(self, store: StoredObjects, monkeypatch: pytest.MonkeyPatch) -> list[str]:
        for name, value in store.variables("OGEL_SECOND").items():
            monkeypatch.setenv(name, value)
        return [store.url, "--port=0", f"--passwords-key={self.servers.keys}/control-plane/passwords.key"]


@pytest.fixture(scope="module", params=["directory", pytest.param("s3", marks=pytest.mark.slow)])
def original(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Original]:
    with ExitStack() as cleanup:
        place = Ministack() if request.param == "s3" else tmp_path_factory.mktemp("stores")
        if isinstance(place, Ministack):
            cleanup.callback(place.stop)
        first, servers = StoredObjects(place, "first"), paired(Servers)
        cleanup.callback(servers.remove)
        servers.env |= {kind: first.variables("OGEL") for kind in ("safekeeper", "pageserver", "control-plane")}
        active, _ = until_agreed(servers.start())
        servers.sql("CREATE TABLE t AS SELECT 1 AS a")
        # A new branch flushes its parent, and the other rows must be only in the WAL.
        servers.ogel("branch", "create", "-p", "main", "scratch", plane=active)
        url = servers.ogel("url", "-p", "main", plane=active)["connection_string"]
        for _ in range(2):
            servers.sql("SELECT pg_switch_wal(); INSERT INTO t VALUES (1)", url)
        servers.sql("CREATE TABLE orders AS SELECT 7 AS a", create(servers, active, "shop"))
        named = servers.http(active, "/ogel/v1/timelines")["timelines"]
        directories = {f"{one['project']}/{one['name']}": f"tenants/*/timelines/{one['timeline']}" for one in named}
        servers.kill(*(name for name in servers.names if not name.startswith(("safekeeper", "host"))))
        servers.kill("host-1")
        made = Original(servers, first, StoredObjects(place, "second"), directories)
        assert made.copy(first, made.second)[0] == 0
        yield made


def orders(cluster: Cluster, project: str = "shop") -> list[tuple[Any, ...]]:
    url = cluster.ogel("url", "-p", project)["connection_string"]
    return rows(url, "SELECT a FROM orders")


def latest_problems(repository: StoredObjects) -> list[str]:
    command = [str(RELEASE / "pageserver"), "store", "copies", "--json"]
    listed = subprocess.check_output(command, env=os.environ | repository.variables("OGEL_SECOND"))
    return json.loads(listed)["latest_problems"]


def test_a_replaced_layer_is_restored_and_a_corrupt_branch_blocks_nothing(
    original: Original, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Not a clone: each backup has the safekeepers archive any remaining WAL, and they write to the original store.
    first, second = original.first, StoredObjects(original.first.place, "repaired")
    layer = first.find(f"{original.directories['shop/main']}/layers/*")[0]
    first.corrupt(layer)
    status, made = original.copy(first, second)
    first.corrupt(layer)  # restores the original bytes
    assert status == 1 and layer in made["problems"][0]
    assert latest_problems(second) == made["problems"]
    status, made = original.copy(first, second, "--verify")
    assert (status, made["repaired"], latest_problems(second)) == (0, [layer], [])
    inventory = max(second.find("copies/*.json.zst"))
    second.corrupt(inventory)
    (problem,) = latest_problems(second)
    assert inventory in problem
    second.corrupt(inventory)

    manifest = second.find(f"{original.directories['main/scratch']}/manifest/*")[0]
    second.corrupt(manifest)
    new = make_cluster()
    problems = "\n".join(restore_partly(new, *original.restore_arguments(second, monkeypatch))["problems"])
    assert manifest in problems and "main/scratch" in problems and layer not in problems
    assert (new.sql("SELECT count(*) FROM t"), orders(new)) == ([(3,)], [(7,)])
    assert new.ogel("store", "check", "--whole")["good"]


@pytest.mark.slow
def test_the_other_projects_are_restored_without_main(
    original: Original, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    second, new = original.second.clone("without-main"), make_cluster()
    second.corrupt(second.find(f"{original.directories['main/main']}/manifest/*")[0])
    report = restore_partly(new, *original.restore_arguments(second, monkeypatch))
    assert [(one["name"], one["problem"] is None) for one in report["projects"]] == [("main", False), ("shop", True)]
    assert (orders(new), new.sql("SELECT to_regclass('t')")) == ([(7,)], [(None,)])


@pytest.mark.slow
def test_a_gap_in_the_wal_and_unusable_wal_are_reported(
    original: Original, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, new = original.first.clone("gap"), make_cluster()
    main, shop = original.directories["main/main"], original.directories["shop/main"]
    first.delete(first.find(f"{main}/wal/*")[-1], *first.find(f"{shop}/tails/*"), *first.find(f"{shop}/wal/*"))
    first.write(first.find(f"{shop}/wal_prefix")[0], b"truncated")
    report = restore_partly(new, *original.restore_arguments(first, monkeypatch))
    assert main[-32:] in report["problems"][0] and "shop/main" in "".join(report["problems"])
    assert new.sql("SELECT count(*) FROM t") == [(1,)]


def test_projects_that_the_catalog_has_lost_are_restored_as_found(
    original: Original, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, new = original.first.clone("nameless"), make_cluster()
    first.delete(*first.find("control/*.base"))
    tenant = first.find(f"{original.directories['main/main']}/*")[0].split("/")[1]
    report = restore_partly(new, *original.restore_arguments(first, monkeypatch), "--cluster", tenant, "--no-compute")
    assert [project["name"] for project in report["projects"]] == ["main", "found-1"]
    assert original.directories["shop/main"][-32:] in "".join(report["problems"])
    new.ogel("role", "password", "shop", "--new", "-p", "found-1")
    assert orders(new, "found-1") == [(7,)]


@pytest.mark.parametrize("lost", ["control/{tenant}", pytest.param("control", marks=pytest.mark.slow)])
def test_a_missing_catalog_is_reported_although_all_data_is_restored(make_cluster: MakeCluster, lost: str) -> None:
    old, new = make_cluster().up(), make_cluster()
    old.sql("CREATE TABLE t AS SELECT 1 AS a")
    old.ogel("key", "create", "deploy")
    old.ogel("down")
    shutil.rmtree(old.dir / "remote" / lost.format(tenant=old.config()["tenant"]))
    assert len(restore_partly(new, f"file://{old.dir}/remote", "--port=0")["problems"]) == 1
    assert new.sql("SELECT a FROM t") == [(1,)]


def test_a_closed_pipe_is_not_an_error(original: Original) -> None:
    env = os.environ | original.first.variables("OGEL") | original.second.variables("OGEL_SECOND")
    read_end, write_end = os.pipe()
    os.close(read_end)
    with open(write_end, "wb") as closed:
        for words in (["store", "copies"], ["check"]):
            assert subprocess.run([RELEASE / "pageserver", *words], env=env, stdout=closed).returncode == 0


@pytest.mark.parametrize("has_all_wal", first_in_ci(False, True))
def test_a_restored_slot_has_all_changes_or_is_invalidated(
    has_all_wal: bool, make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    store = StoredObjects(tmp_path, "first")
    monkeypatch.setenv("OGEL_REMOTE", store.url)
    old, new = make_cluster(wal_level="logical").up(), make_cluster(wal_level="logical")
    old.sql("CREATE TABLE t (a int)")
    old.sql("SELECT pg_create_logical_replication_slot('archived', 'test_decoding')")
    old.sql("SELECT pg_switch_wal(); INSERT INTO t VALUES (1)")
    old.sql("SELECT pg_create_logical_replication_slot('later', 'test_decoding')")
    old.sql("INSERT INTO t VALUES (2)")
    wait_until(lambda: store.find("*/wal/*.zst"), "the first segment is archived")
    store_pages(old)
    if has_all_wal:
        old.ogel("down")
    burn(old)
    monkeypatch.delenv("OGEL_REMOTE")
    assert new.ogel("restore", store.url, "--port=0")["without_last_wal"] == ([] if has_all_wal else ["main/main"])
    lost = new.sql("SELECT wal_status = 'lost' FROM pg_replication_slots WHERE slot_type = 'logical'")
    assert lost == [(not has_all_wal,)] * 2
    if has_all_wal:
        changes = "SELECT count(*) FROM pg_logical_slot_get_changes('archived', NULL, NULL) WHERE data ~ 'INSERT'"
        assert new.sql(changes) == [(2,)]


def test_restore_tests_and_pruning_run_on_a_schedule(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    second = StoredObjects(tmp_path, "second")
    for name, value in {"REMOTE": second.url, "DRILL_EVERY_S": "3600", "PRUNE_EVERY_S": "1", "KEEP_DAYS": "0"}.items():
        monkeypatch.setenv(f"OGEL_SECOND_{name}", value)
    cluster = make_cluster().up()

    def status() -> Any:
        return cluster.ogel("status")["second_store"]

    wait_until((cluster.dir / "copier/drill.json").exists, "the scheduled restore test has ended", 300)
    before = status()
    assert before["last_drill"]["problem"] is None
    newest = cluster.ogel("store", "copy")["began_at"]
    wait_until(lambda: cluster.ogel("store", "copies")["copies"] == [newest], "the first backup is pruned")
    second.corrupt(second.find("*/manifest/*")[0])
    assert cluster.run("store", "drill").returncode != 0
    assert status()["last_drill"]["problem"] and len(status()["troubles"]) == len(before["troubles"]) + 1
