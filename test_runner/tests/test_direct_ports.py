"""The catalog owns the local branches, and their ports work from a cache while the control plane is down."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress

import psycopg
import pytest

from harness.api import Api
from harness.cluster import RELEASE, Cluster, wait_until
from harness.marks import first_in_ci
from harness.old_layout import old_config, remove_catalog, write_old_config
from harness.processes import children


def values(cluster: Cluster) -> dict[str, int]:
    names = [one["name"] for one in cluster.ogel("branch", "list")["branches"]]
    return {name: cluster.sql("SELECT a FROM t", branch=name)[0][0] for name in names}


def corrupt_catalog(cluster: Cluster) -> None:
    """Afterwards the control plane cannot start."""
    for path in [*cluster.dir.glob("control-plane/catalog.sqlite*"), *cluster.dir.glob("remote/control/*/*.base")]:
        path.write_bytes(b"corrupt" * 1000)


@pytest.fixture
def two(cluster: Cluster) -> Cluster:
    """`main`, and a suspended branch `dev` with other data."""
    cluster.sql("CREATE TABLE t AS SELECT 2 AS a")
    cluster.ogel("branch", "create", "dev")
    cluster.sql("UPDATE t SET a = 1")
    return cluster


def test_direct_ports_serve_and_resume_without_the_control_plane(two: Cluster) -> None:
    two.chaos("kill", "control-plane")
    assert two.node("compute-dev")["process"]["phase"] == "stopped"
    assert values(two) == {"main": 1, "dev": 2}
    two.chaos("wipe", "host")
    assert values(two) == {"main": 1, "dev": 2}
    two.run("status")
    assert two.node("control-plane")["process"]["phase"] == "stopped", "looking starts nothing"


@pytest.mark.parametrize("file", ["endpoints.json", pytest.param("ogel.json", marks=pytest.mark.slow)])
def test_an_outdated_file_changes_no_branch(two: Cluster, file: str) -> None:
    """H38"""
    outdated = json.dumps(old_config(two)) if file == "ogel.json" else (two.dir / file).read_text()
    two.ogel("branch", "rename", "dev", "renamed")
    two.ogel("branch", "reset", "main", "--from", "renamed")
    two.ogel("branch", "create", "new")
    for name, value in [("new", 3), ("main", 4)]:
        two.sql("UPDATE t SET a = %s", value, branch=name)
    before = two.config()["branches"]
    two.ogel("down")
    (two.dir / file).write_text(outdated)
    assert two.up().config()["branches"] == before
    assert values(two) == {"main": 4, "renamed": 2, "main-before-1": 1, "new": 3}


def test_a_new_host_serves_nothing_from_an_outdated_cache(two: Cluster) -> None:
    """H38"""
    url, outdated = two.url(), {path: path.read_text() for path in two.dir.glob("endpoints.*")}
    two.ogel("branch", "reset", "main", "--from", "dev")
    two.chaos("kill", "control-plane")
    for path, text in outdated.items():
        path.write_text(text)
    two.chaos("wipe", "host")
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(url, connect_timeout=10).close()
    two.ogel("up")
    assert values(two) == {"main": 2, "dev": 2, "main-before-1": 1}


@pytest.mark.parametrize("file", first_in_ci("endpoints.json", "ogel.json"))
def test_main_does_not_start_from_an_outdated_file_without_the_catalog(two: Cluster, file: str) -> None:
    """H38"""
    url, outdated = two.url(), json.dumps(old_config(two)) if file == "ogel.json" else (two.dir / file).read_text()
    two.ogel("branch", "reset", "main", "--from", "dev")
    two.ogel("down")
    (two.dir / file).write_text(outdated)
    corrupt_catalog(two)
    assert two.run("up").returncode == 1
    with pytest.raises(psycopg.OperationalError):
        psycopg.connect(url, connect_timeout=2).close()


def test_a_lost_catalog_is_reported_and_snapshots_are_recovered(two: Cluster) -> None:
    two.ogel("snapshot", "create", "friday")
    two.sql("UPDATE t SET a = 3")
    before = Api(two).catalog("SELECT id || name || timeline || created_at FROM snapshot")
    two.ogel("down")
    assert "catalog" not in two.run("up").stderr
    two.ogel("down")
    remove_catalog(two)
    started = two.run("up")
    assert Api(two).catalog("SELECT id || name || timeline || created_at FROM snapshot") == before
    assert started.returncode == 0 and "warning: the catalog is missing" in started.stderr
    assert two.log("control-plane").count("the catalog is missing") == 1
    two.ogel("snapshot", "restore", "friday", "then")
    assert values(two) == {"main": 3, "dev": 2, "then": 1}


@pytest.mark.slow
def test_an_import_takes_what_an_earlier_release_did_without_its_catalog(two: Cluster) -> None:
    """H38: that release renamed one branch, deleted one permanently, and soft-deleted one."""
    for name in ("gone", "hidden"):
        two.ogel("branch", "create", name)
    two.sql("UPDATE t SET a = 3", branch="hidden")
    ids, url = Api(two).catalog("SELECT id FROM branch WHERE name IN ('main', 'dev')"), two.url("hidden")
    two.ogel("down")
    with closing(sqlite3.connect(two.dir / "control-plane/catalog.sqlite")) as catalog, catalog:
        catalog.execute("UPDATE endpoint SET direct_port = NULL")
    old = old_config(two)
    main, dev, gone, hidden = old["branches"]
    write_old_config(two, old | {"branches": [main, dev | {"name": "renamed"}], "unfinished": [gone["timeline"]]})
    deleted = {"branch": hidden, "deleted_at": "2026-01-01T00:00:00Z", "kept_until": "2100-01-01T00:00:00Z"}
    (two.dir / "deleted.json").write_text(json.dumps({"version": 1, "tenant": old["tenant"], "branches": [deleted]}))
    api = Api(two.up())
    (project,) = api.ask("GET", "/projects")["projects"]
    listed = api.ask("GET", f"/projects/{project['id']}/branches")["branches"]
    assert ({one["name"] for one in listed}, {one["id"] for one in listed}) == ({"main", "renamed"}, ids)
    two.ogel("branch", "undelete", "hidden")
    assert values(two) == {"main": 1, "renamed": 2, "hidden": 3} and two.url("hidden") == url


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["lost", "corrupt"])
def test_the_catalog_and_the_cache_are_restored_from_the_object_store(two: Cluster, fault: str) -> None:
    before = two.config()["branches"], Api(two).catalog("SELECT id FROM endpoint")
    two.ogel("down", "--immediate")
    if fault == "lost":
        shutil.rmtree(two.dir / "control-plane")
        (two.dir / "endpoints.json").unlink()
    else:
        for path in [two.dir / "endpoints.json", *two.dir.glob("control-plane/catalog.sqlite*")]:
            path.write_bytes(b"corrupt" * 1000)
    assert (two.up().config()["branches"], Api(two).catalog("SELECT id FROM endpoint")) == before
    assert values(two) == {"main": 1, "dev": 2}


@pytest.mark.slow
def test_a_corrupt_cache_is_rebuilt_while_the_cluster_runs(two: Cluster) -> None:
    cache = two.dir / "endpoints.json"
    cache.write_text("corrupt")
    wait_until(lambda: cache.read_text() != "corrupt", "the cache is rebuilt")
    assert values(two) == {"main": 1, "dev": 2}


@pytest.mark.slow
def test_main_starts_although_the_catalog_cannot_be_restored(two: Cluster) -> None:
    two.ogel("down")
    corrupt_catalog(two)
    assert values(two.up()) == {"main": 1, "dev": 2}


@pytest.mark.slow
def test_a_point_in_time_query_needs_no_password_for_any_role(cluster: Cluster) -> None:
    cluster.sql("CREATE ROLE reader LOGIN")
    ((lsn,),) = cluster.sql("SELECT pg_current_wal_lsn()::text")
    assert cluster.run("psql", "--at", lsn, "--", "-U", "reader", "-Atc", "SELECT current_user").stdout == "reader\n"


def kill_tree(pid: int) -> None:
    with suppress(ProcessLookupError, FileNotFoundError):
        os.kill(pid, signal.SIGSTOP)
        for child in children(pid):
            kill_tree(child)
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("only", ["ogel.json is converted", pytest.param(None, marks=pytest.mark.slow)])
def test_an_import_that_is_killed_at_any_step_is_repeated(two: Cluster, only: str | None) -> None:
    """H41"""
    old, cache = old_config(two), two.dir / "endpoints.json"
    steps: dict[str, Callable[[], bool]] = {
        "the cache is written": cache.exists,
        "ogel.json is converted": lambda: two.config_file()["version"] == 3,
        "the catalog is created": (two.dir / "control-plane/catalog.sqlite").exists,
        "the catalog is being copied": lambda: any(two.dir.glob("remote/control/*/*.wal")),
        "the cache is derived": lambda: cache.exists() and '"made_at": "' in cache.read_text(),
    }
    for step, is_reached in [(only, steps[only])] if only else steps.items():
        two.ogel("down")
        remove_catalog(two)
        write_old_config(two, old)
        with subprocess.Popen([RELEASE / "ogel", "--dir", two.dir, "up"], stdout=subprocess.DEVNULL) as up:
            deadline = time.monotonic() + 60
            while not is_reached():
                assert time.monotonic() < deadline, step
            kill_tree(up.pid)
        assert values(two.up()) == {"main": 1, "dev": 2}, step
        assert Api(two).catalog("SELECT timeline FROM branch") == {one["timeline"] for one in old["branches"]}, step
