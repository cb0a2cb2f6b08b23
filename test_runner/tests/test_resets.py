"""Resets: where they go, how they are corrected and undone, what a wrong clock does to them, and when the old states can go."""

from __future__ import annotations

import json
import re
import shlex
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest

from harness.api import Api
from harness.cluster import NO_CACHES, Cluster, Database
from harness.old_layout import old_config, remove_catalog
from harness.preload import preloaded
from harness.project import MakeProject


def now(db: Database) -> str:
    """A moment after all that was committed, and before all that comes."""
    then = datetime.now(timezone.utc).isoformat()
    db.sql("SELECT pg_sleep(0.001)")
    return then


def values(db: Database, branch: str = "main") -> list[int]:
    return [row[0] for row in db.sql("SELECT a FROM t ORDER BY a", branch=branch)]


def two_rows(db: Database) -> tuple[str, str]:
    """A table with a row 1, a moment, a row 2, another moment, and a row 3."""
    db.sql("CREATE TABLE t (a int)")
    db.sql("INSERT INTO t VALUES (1)")
    first = now(db)
    db.sql("INSERT INTO t VALUES (2)")
    second = now(db)
    db.sql("INSERT INTO t VALUES (3)")
    return first, second


def test_a_reset_that_went_too_far_is_corrected_and_undone(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    first, second = two_rows(project)
    too_far = project.ogel("branch", "reset", "main", "--to", first)
    assert values(project) == [1]
    newest = datetime.fromisoformat(too_far["newest_commit"])
    assert newest < datetime.fromisoformat(first) < newest + timedelta(minutes=1), "the answer tells what is in"
    project.sql("INSERT INTO t VALUES (10)")
    third = now(project)
    # The moment lies in the state that was put aside; --at is the same as --to.
    corrected = project.ogel("branch", "reset", "main", "--at", second)
    assert values(project) == [1, 2] and corrected["from"] == too_far["kept_as"]
    assert [values_at(project, at) for at in (first, second, third)] == ["1", "1 2", "1 10"], "what main was at each moment"
    project.ogel("branch", "create", "then", "--at", third)
    project.ogel("compute", "start", "then")
    assert values(project, "then") == [1, 10]
    # What the answer says undoes it, and the first one too.
    project.ogel(*shlex.split(corrected["undo"])[1:])
    assert values(project) == [1, 10]
    project.ogel(*shlex.split(too_far["undo"])[1:])
    assert values(project) == [1, 2, 3]


def values_at(db: Database, at: str) -> str:
    done = db.run("psql", "main", "--at", at, "--", "-Atc", "SELECT string_agg(a::text, ' ' ORDER BY a) FROM t")
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.slow
def test_branches_of_a_branch_that_was_reset_follow_it(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    first, _ = two_rows(project)
    project.ogel("branch", "create", "dev")
    project.ogel("branch", "reset", "main", "--to", first)
    project.sql("INSERT INTO t VALUES (10)")
    assert project.ogel("branch", "reset", "dev")["from"] == "main"
    project.ogel("compute", "start", "dev")
    assert values(project, "dev") == [1, 10]
    branches = {branch["name"]: branch for branch in project.ogel("branch", "list")["branches"]}
    assert (branches["dev"]["resets_to"], branches["main-before-1"]["kept_from"]) == ("main", "main")
    assert branches["main"]["first_moment"] < first < branches["main"]["made_at"] < branches["dev"]["made_at"]


def test_a_cluster_that_was_reset_by_an_early_version(cluster: Cluster):
    """Its file does not tell which state was put aside for which branch."""
    first, _ = two_rows(cluster)
    cluster.ogel("branch", "create", "dev")
    old_parent = next(branch["parent"] for branch in cluster.config()["branches"] if branch["name"] == "dev")
    cluster.ogel("branch", "reset", "main", "--to", first)
    cluster.ogel("down")
    config = old_config(cluster)
    remove_catalog(cluster)
    for branch in config["branches"]:
        if branch["name"] == "dev":
            branch["parent"] = old_parent
    (cluster.dir / "ogel.json").write_text(json.dumps(config))
    cluster.up()
    cluster.sql("INSERT INTO t VALUES (10)")
    assert cluster.ogel("branch", "reset", "dev")["from"] == "main"
    cluster.ogel("compute", "start", "dev")
    assert values(cluster, "dev") == [1, 10]


@pytest.mark.slow
def test_a_state_that_was_put_aside_can_be_deleted(cluster: Cluster):
    """Its data stays as long as others read through it."""
    first, _ = two_rows(cluster)
    cluster.ogel("branch", "create", "dev")
    cluster.ogel("compute", "start", "dev")
    cluster.sql("INSERT INTO t VALUES (4)", branch="dev")
    cluster.ogel("branch", "reset", "dev", "--to", first)
    cluster.ogel("branch", "create", "deep", "--from", "dev-before-1")
    deleted = cluster.ogel("branch", "delete", "dev-before-1", "--for-good", "--yes")
    assert len(deleted["read_by"]) == 1 and deleted["read_by"][0].startswith("deep ")
    timelines = lambda: len(cluster.http("pageserver", "/v1/status")["timelines"])
    assert timelines() == 4
    cluster.ogel("down")
    cluster.up()
    cluster.ogel("compute", "start", "deep")
    assert values(cluster, "deep") == [1, 2, 3, 4]
    cluster.ogel("branch", "delete", "deep", "--for-good", "--yes")
    assert timelines() == 2 and not Api(cluster).catalog("SELECT timeline FROM unfinished")


CLOCK = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/time.h>
int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    int (*real)(struct timeval *, void *) = (int (*)(struct timeval *, void *)) dlsym(RTLD_NEXT, "gettimeofday");
    int result = real(time, zone);
    time->tv_sec += 7200;
    return result;
}
"""


@pytest.fixture
def fast_clock(tmp_path: Path) -> str:
    """A PostgreSQL whose clock is two hours ahead; the manifest that leads to it."""
    return preloaded(tmp_path, CLOCK)


@pytest.mark.parametrize("from_the_start", [False, True])
@pytest.mark.slow
def test_a_clock_that_was_ahead_hides_no_later_commit(make_cluster, fast_clock: str, monkeypatch, from_the_start: bool):
    cluster = make_cluster()
    if not from_the_start:
        cluster.up()
        cluster.sql("CREATE TABLE t (a int)")
        cluster.sql("INSERT INTO t VALUES (1)")
        ambiguous = now(cluster)
        cluster.ogel("down")
    monkeypatch.setenv("OGEL_PG_MANIFEST", fast_clock)
    cluster.up()
    cluster.sql("CREATE TABLE IF NOT EXISTS t (a int)")
    cluster.sql("INSERT INTO t VALUES (2)")
    cluster.ogel("down")
    monkeypatch.delenv("OGEL_PG_MANIFEST")
    cluster.up()
    cluster.sql("INSERT INTO t VALUES (3)")
    then = now(cluster)
    cluster.sql("INSERT INTO t VALUES (4)")
    cluster.ogel("branch", "reset", "main", "--to", then)
    assert values(cluster) == ([2, 3] if from_the_start else [1, 2, 3])
    if not from_the_start:
        refused = cluster.run("branch", "create", "past", "--at", ambiguous)
        assert refused.returncode == 1
        cluster.ogel("branch", "create", "past", "--at", re.findall(r"[0-9A-F]+/[0-9A-F]{6,}", refused.stderr)[0])
        cluster.ogel("compute", "start", "past")
        assert values(cluster, "past") == [1]
