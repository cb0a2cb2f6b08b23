"""Branches at the head, at an LSN and at a time; several computes at once; looks into the past; what is refused."""

from __future__ import annotations

import random
import threading
import time
from datetime import datetime, timedelta, timezone

import psycopg
import pytest

from harness.api import Api
from harness.cluster import NO_CACHES, Cluster, Database, OgelError, wait_until
from harness.marks import first_in_ci
from harness.project import MakeProject, Project


def create(db: Database, name: str, *args: str) -> dict:
    """A branch with a running compute."""
    made = db.ogel("branch", "create", name, *args)
    db.ogel("compute", "start", name)
    return made


def refused(cluster: Cluster, *args: str) -> str:
    with pytest.raises(OgelError) as error:
        cluster.ogel(*args)
    return str(error.value)


def psql_at(cluster: Cluster, branch: str, at: str, query: str) -> str:
    done = cluster.run("psql", branch, "--at", at, "--", "-Atc", query)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


class Model:
    """A table on a branch, and what must be in it."""

    def __init__(self, branch: str, rows: dict[int, int]):
        self.branch, self.rows = branch, dict(rows)

    def work(self, project: Project, seed: int, steps: int) -> None:
        chance = random.Random(seed)
        with project.connect(self.branch, autocommit=False) as connection:
            for _ in range(steps):
                rows = dict(self.rows)
                for _ in range(chance.randrange(1, 30)):
                    key = chance.randrange(3000)
                    if chance.random() < 0.2:
                        connection.execute("DELETE FROM t WHERE k = %s", [key])
                        rows.pop(key, None)
                    else:
                        value = chance.randrange(1 << 30)
                        connection.execute(
                            "INSERT INTO t VALUES (%s, %s, repeat('x', 300)) ON CONFLICT (k) DO UPDATE SET v = excluded.v", [key, value])
                        rows[key] = value
                if chance.random() < 0.2:
                    connection.rollback()
                else:
                    connection.commit()
                    self.rows = rows

    def check(self, project: Project) -> None:
        assert dict(project.sql("SELECT k, v FROM t", branch=self.branch)) == self.rows, self.branch


class Housekeeping(threading.Thread):
    """Gives up all history that nobody needs and merges every layer, on every timeline, all the time."""

    def __init__(self, project: Project):
        super().__init__(daemon=True)
        self.project, self.merges, self.cutoffs, self.done = project, 0, set(), threading.Event()

    def run(self) -> None:
        while not self.done.wait(0.05):
            for branch in self.project.api.catalog(f"SELECT name FROM branch WHERE project = '{self.project.id}'"):
                path = self.project.timeline_path(branch)
                try:
                    self.project.cluster.http("pageserver", f"{path}/checkpoint", "POST")
                    self.cutoffs.add(self.project.cluster.http("pageserver", f"{path}/gc", "POST")["cutoff"])
                    self.merges += self.project.cluster.http("pageserver", f"{path}/compact?full=true", "POST")["merges"]
                except OSError:  # killed, or busy with its start
                    continue

    def stop(self) -> None:
        self.done.set()
        self.join()
        assert self.merges > 10 and len(self.cutoffs) > 10, (self.merges, self.cutoffs)


@pytest.mark.parametrize("steps", first_in_ci(8, 25))
def test_three_levels_written_at_once_while_parents_lose_history(make_isolated_project: MakeProject, monkeypatch, steps: int):
    seed = random.randrange(1 << 30)
    print("seed", seed)
    monkeypatch.setenv("OGEL_RETENTION_S", "0")
    project = make_isolated_project(**NO_CACHES)
    housekeeping = Housekeeping(project)
    housekeeping.start()
    project.sql("CREATE TABLE t (k int PRIMARY KEY, v int, pad text)")
    main = Model("main", {})
    main.work(project, seed, 2 * steps + 10)
    create(project, "dev")
    dev = Model("dev", main.rows)
    dev.check(project)
    dev.work(project, seed + 1, 20)
    made = create(project, "deep", "--from", "dev")
    assert made["ancestor"]["timeline"] == project.timeline("dev")
    deep = Model("deep", dev.rows)
    models = [main, dev, deep]
    for round_ in range(3):
        threads = [threading.Thread(target=model.work, args=(project, seed + 10 * round_ + at, steps)) for at, model in enumerate(models)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        for model in models:
            model.check(project)
        victim = ["dev", "pageserver", "deep"][round_]
        if victim == "pageserver":
            project.cluster.chaos("kill", victim)
            project.cluster.chaos("resume", victim)
        else:
            project.restart_compute("kill", victim)
        for model in models:
            wait_until(lambda: answers(project, model.branch), f"{model.branch} serves again")
            model.check(project)
    housekeeping.stop()
    branches = {branch["name"]: branch for branch in project.ogel("branch", "list")["branches"]}
    assert (branches["dev"]["parent"], branches["deep"]["parent"], branches["main"]["parent"]) == ("main", "dev", None)
    assert {branch["compute"] for branch in branches.values()} == {"running"}
    project.cluster.ogel("down")
    project.cluster.up()
    for name in ("dev", "deep"):
        project.ogel("compute", "start", name)
    for model in models:
        model.check(project)


def answers(project: Project, branch: str) -> bool:
    try:
        return project.sql("SELECT 1", branch=branch) == [(1,)]
    except psycopg.Error:
        return False


def test_a_branch_at_the_head_sees_the_last_commit(make_project: MakeProject):
    """H25, also while the pageserver lags behind."""
    project = make_project(**NO_CACHES)
    project.sql("CREATE TABLE t (a int)")
    for number in range(3):
        with project.connect() as connection:
            connection.execute("INSERT INTO t SELECT generate_series(1, 20000)")
            connection.execute("INSERT INTO t VALUES (%s)", [-number])
            project.ogel("branch", "create", f"b{number}")
        project.ogel("compute", "start", f"b{number}")
        assert project.sql("SELECT count(*) FROM t WHERE a = %s AND a <= 0", -number, branch=f"b{number}") == [(1,)]
        assert project.sql("SELECT count(*) FROM t WHERE a > 0", branch=f"b{number}") == [(20000 * (number + 1),)]


def times_of_a_workload(project: Project, commits: int) -> list[tuple[datetime, int]]:
    """(a moment at which no commit was under way, how many rows were committed by then)"""
    noted = []
    project.sql("CREATE TABLE noted (n int)")
    with project.connect() as connection:
        for number in range(commits):
            connection.execute("INSERT INTO noted VALUES (%s)", [number])
            noted.append((datetime.now(timezone.utc), number + 1))
            if random.random() < 0.3:
                connection.execute("BEGIN")
                connection.execute("INSERT INTO noted VALUES (-1)")
                connection.execute("ROLLBACK")
    return noted


def check_times(project: Project, count: int) -> None:
    noted = times_of_a_workload(project, 300)
    for at, rows in random.sample(noted, count):
        name = f"at-{rows}"
        create(project, name, "--at", at.isoformat())
        assert project.sql("SELECT count(*), max(n) FROM noted", branch=name) == [(rows, rows - 1)], at
        project.ogel("branch", "delete", name)


@pytest.mark.parametrize("count", first_in_ci(3, 8))
def test_a_branch_at_each_time_has_what_was_committed_by_then(make_project: MakeProject, count: int):
    project = make_project(**NO_CACHES)
    check_times(project, count)


@pytest.mark.heavy
def test_fifty_random_times(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    check_times(project, 50)


def test_a_look_into_the_past_leaves_nothing(cluster: Cluster):
    """What it writes, as a read does that prunes a page, goes to a branch of its own (H22)."""
    cluster.sql("CREATE TABLE t (a int)")
    cluster.sql("INSERT INTO t VALUES (1)")
    lsn = cluster.sql("SELECT pg_current_wal_lsn()::text")[0][0]
    time.sleep(0.01)
    then = datetime.now(timezone.utc)
    cluster.sql("DELETE FROM t")
    cluster.sql("DROP TABLE t")
    before = cluster.config()
    assert psql_at(cluster, "main", lsn, "SELECT count(*) FROM t") == "1"
    assert psql_at(cluster, "main", then.isoformat(), "SELECT a FROM t") == "1"
    refusal = cluster.run("psql", "main", "--at", lsn, "--", "-c", "DELETE FROM t")
    assert "read-only transaction" in refusal.stderr
    assert psql_at(cluster, "main", lsn, "SELECT pg_is_in_recovery()") == "t"
    refusal = cluster.run("psql", "main", "--at", lsn, "--", "-c", "BEGIN READ WRITE; DELETE FROM t; COMMIT")
    assert "read-only transaction" in refusal.stderr
    api = Api(cluster)
    wait_until(lambda: not api.catalog("SELECT timeline FROM unfinished"), "nothing of the looks stays in the catalog")
    assert cluster.config() == before
    timelines = cluster.http("pageserver", "/v1/status")["timelines"]
    assert len(timelines) == 1 and not list(cluster.dir.glob("compute-look*"))


@pytest.mark.slow
def test_what_is_refused(cluster: Cluster):
    cluster.sql("CREATE TABLE t (a int)")
    create(cluster, "dev")
    cluster.sql("INSERT INTO t VALUES (1)", branch="dev")
    cluster.ogel("branch", "create", "deep", "--from", "dev")
    assert "already" in refused(cluster, "branch", "create", "dev")
    assert "one of main, dev, deep" in refused(cluster, "branch", "create", "x", "--from", "nowhere")
    for name in ("", "a//b", "a b", "-x", "x" * 201):
        assert "name" in refused(cluster, "branch", "create", "--", name)
    tomorrow = (datetime.now(timezone.utc) + timedelta(days=1)).isoformat()
    assert "future" in refused(cluster, "branch", "create", "x", "--at", tomorrow)
    assert "future" in refused(cluster, "branch", "create", "x", "--at", "FF/0")
    assert "before the retained history" in refused(cluster, "branch", "create", "x", "--at", "1999-01-01T00:00:00Z")
    assert "before the retained history" in refused(cluster, "branch", "create", "x", "--at", "0/10")
    assert "not a time" in refused(cluster, "branch", "create", "x", "--at", "before the mistake")
    assert "before the retained history" in refused(cluster, "branch", "create", "x", "--at", "2026-11-21 10:59")
    assert "deep (from" in refused(cluster, "branch", "delete", "dev")
    assert "main" in refused(cluster, "branch", "delete", "main")
    assert "--to" in refused(cluster, "branch", "reset", "main")
    assert "no branch" in refused(cluster, "branch", "delete", "x")
    assert not Api(cluster).catalog("SELECT timeline FROM unfinished"), "nothing is left of what was refused"
    assert len(cluster.http("pageserver", "/v1/status")["timelines"]) == 3
    for name in ("deep", "dev"):
        cluster.ogel("branch", "delete", name, "--for-good", "--yes")
    assert len(cluster.http("pageserver", "/v1/status")["timelines"]) == 1
    assert len(cluster.http("safekeeper-1", "/v1/status")["timelines"]) == 1


@pytest.mark.slow
def test_reset_keeps_the_old_state(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    project.sql("CREATE TABLE t (a int)")
    create(project, "dev")
    project.sql("INSERT INTO t VALUES (1)", branch="dev")
    project.sql("INSERT INTO t VALUES (100)")
    kept = project.ogel("branch", "reset", "dev")["kept_as"]
    assert project.sql("SELECT a FROM t", branch="dev") == [(100,)]
    project.ogel("compute", "start", kept)
    assert project.sql("SELECT a FROM t", branch=kept) == [(1,)]
    project.ogel("branch", "rename", kept, "old")
    assert project.sql("SELECT a FROM t", branch="old") == [(1,)]

    # Restore: main goes back to before a mistake.
    lsn = project.sql("SELECT pg_current_wal_lsn()::text")[0][0]
    project.sql("DROP TABLE t")
    project.ogel("branch", "reset", "main", "--to", lsn)
    assert project.sql("SELECT a FROM t") == [(100,)]
    project.sql("INSERT INTO t VALUES (101)")
    project.restart_compute("kill")
    assert sorted(project.sql("SELECT a FROM t")) == [(100,), (101,)]


@pytest.mark.slow
def test_names_of_git_branches(cluster: Cluster):
    """As $GITHUB_REF_NAME has them. Each has a folder of its own, short and without a slash."""
    cluster.sql("CREATE TABLE t (a int)")
    names = ["feature/login", "feature-login", "JIRA-12", "jira-12", "v1.2", "dependabot/npm_and_yarn/@types/node-18.0.1-and-what-follows"]
    for number, name in enumerate(names):
        create(cluster, name)
        cluster.sql("INSERT INTO t VALUES (%s)", number, branch=name)
    for number, name in enumerate(names):
        assert cluster.sql("SELECT a FROM t", branch=name) == [(number,)]
    folders = sorted(path.name for path in cluster.dir.glob("compute-*"))
    assert len(folders) == len(names) + 1 and "compute-feature-login" in folders and max(map(len, folders)) < 40, folders
    kept = cluster.ogel("branch", "reset", "feature/login")["kept_as"]
    cluster.ogel("compute", "start", kept)
    assert cluster.sql("SELECT a FROM t", branch=kept) == [(0,)] and cluster.sql("SELECT a FROM t", branch="feature/login") == []


@pytest.mark.slow
def test_programs_of_postgresql_on_a_branch(make_project: MakeProject):
    """`ogel exec` starts the branch, finds the build's pg_dump before the system's, and tells it where to connect."""
    project = make_project(**NO_CACHES)
    project.sql("CREATE TABLE precious AS SELECT generate_series(1, 3) AS a")
    project.ogel("branch", "create", "dev")
    dump = project.run("exec", "dev", "pg_dump", "--data-only", "-t", "precious")
    assert dump.returncode == 0 and "\n1\n2\n3\n" in dump.stdout, dump.stderr
    assert project.run("exec", "dev", "--", "sh", "-c", "psql -Atc 'SELECT count(*) FROM precious'; exit 7").stdout == "3\n"
    assert project.run("exec", "dev", "--", "sh", "-c", "exit 7").returncode == 7
    assert "could not run no-such-program" in project.run("exec", "dev", "no-such-program").stderr


def test_check_of_the_object_store(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    cluster.ogel("project", "create", "shop")
    cluster.ogel("down")
    good = cluster.ogel("check", "--deep")
    assert good["good"] and good["pages"]["problems"] == [] and good["wal"]["good"]
    layers = cluster.dir.glob("remote/tenants/*/timelines/*/layers/*.layer")
    next(layer for layer in layers if cluster.config()["tenant"] not in layer.parts).unlink()
    bad = cluster.run("check")
    assert bad.returncode == 1 and f"missing  tenants/" in bad.stdout, bad.stdout + bad.stderr
