"""Every runbook is followed to the letter after its disaster, while others write; nothing acknowledged is lost."""

import http.client
import os
import re
import shlex
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from harness import runbooks
from harness.cluster import RELEASE, Cluster, lsn, wait_until
from harness.ministack import Ministack
from harness.recorder import PendingCommit, Recorder


@pytest.fixture
def in_a_folder(monkeypatch, tmp_path: Path) -> str:
    """An object store outside the pageserver's folder."""
    remote = f"file://{tmp_path / 'objects'}"
    monkeypatch.setenv("OGEL_REMOTE", remote)
    return remote


def follow(name: str, cluster: Cluster, folder: Path, **env: str) -> str:
    """In a new terminal, which does not know where the cluster was told to store."""
    reader = {variable: value for variable, value in os.environ.items() if variable != "OGEL_REMOTE"}
    reader |= {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(cluster.dir)}
    return runbooks.execute(name, reader | env, folder)


def more_commits(recorder: Recorder, count: int = 20) -> None:
    before = recorder.count()
    wait_until(lambda: recorder.count() >= before + count, "commits go on", timeout_s=90)


def test_each_block_of_the_manual_is_followed_somewhere():
    text = "".join(page.read_text() for page in runbooks.PAGES)
    assert len(runbooks.blocks()) == text.count("```sh"), "a block without a name"
    tests = "".join(file.read_text() for file in Path(__file__).parents[1].glob("*/*.py"))
    for name in runbooks.blocks():
        assert re.search(rf'"{name}"', tests), f"nobody follows {name}"


def test_lost_safekeeper(cluster: Cluster, tmp_path: Path):
    recorder = Recorder(cluster).create().start()
    more_commits(recorder)
    cluster.chaos("wipe", "safekeeper-2")
    follow("lost-safekeeper", cluster, tmp_path)
    cluster.chaos("kill", "safekeeper-1")
    more_commits(recorder)
    recorder.stop().check()


@pytest.mark.usefixtures("manual_rejoin")
def test_two_lost_safekeepers(cluster: Cluster, tmp_path: Path):
    """No majority has the log: main goes on from what the pageserver has, under its old address."""
    cluster.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    url, written = cluster.url(), lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()")[0][0])
    wait_until(
        lambda: lsn(cluster.http("pageserver", cluster.timeline_path())["last_record_lsn"]) >= written,
        "the pageserver has the table",
    )
    cluster.chaos("wipe", "safekeeper-1")
    cluster.ogel("chaos", "wipe", "--force", "safekeeper-2")
    refused = cluster.run("safekeeper", "replace", "2")
    assert refused.returncode == 1 and "ogel recover" in refused.stderr, refused.stderr
    follow("two-lost-safekeepers", cluster, tmp_path)
    assert cluster.sql("SELECT count(*) FROM t") == [(1000,)] and cluster.url() == url
    cluster.sql("INSERT INTO t VALUES (1)")
    cluster.ogel("down")
    cluster.up()
    assert cluster.sql("SELECT count(*) FROM t") == [(1001,)]


@pytest.mark.slow
def test_lost_pageserver_volume(in_a_folder: str, cluster: Cluster, tmp_path: Path):
    recorder = Recorder(cluster).create().start()
    more_commits(recorder)
    cluster.chaos("wipe", "pageserver")
    more_commits(recorder)
    recorder.stop()
    follow("lost-pageserver", cluster, tmp_path)
    recorder.check()


@pytest.mark.slow
def test_full_disk(make_cluster, monkeypatch, tmp_path: Path):
    """A floor above what the disk has free is a full disk: commits wait for room, and status and log say so."""
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t (a int, filler text)")
    cluster.ogel("down")
    monkeypatch.setenv("OGEL_FREE_SPACE_FLOOR_BYTES", str(1 << 60))
    cluster.up()
    commit = PendingCommit(
        cluster.connect(), "INSERT INTO t SELECT i, repeat('x', 1000) FROM generate_series(1, 60000) i"
    )

    def said() -> list[str]:
        return re.findall(r"safekeeper (\d): no disk space", cluster.log("compute-main"))

    wait_until(lambda: set(said()) == {"1", "2", "3"}, "the compute says why commits wait")
    lines = follow("full-disk", cluster, tmp_path).splitlines()
    for node in range(1, 4):
        line = next(line for line in lines if line.startswith(f"safekeeper-{node}"))
        assert "waits_for_space no disk space" in line and "must stay free" in line, line
        assert f"safekeeper {node}: no disk space" in next(line for line in lines if line.startswith("compute-main")), (
            lines
        )
    assert any("the safekeeper is unavailable" in line for line in lines), lines
    assert commit.outcome is None, "a commit waits, it does not fail"
    cluster.ogel("down")
    assert commit.join(30) == "error"
    assert sorted(said()) == ["1", "2", "3"], "it was tried again for seconds, and said once"
    monkeypatch.setenv("OGEL_FREE_SPACE_FLOOR_BYTES", "")
    cluster.up()
    cluster.sql("INSERT INTO t VALUES (1)")


@pytest.mark.slow
def test_object_store_outage(make_cluster, monkeypatch, tmp_path: Path):
    server = Ministack()
    try:
        for name, value in server.environment("cluster").items():
            monkeypatch.setenv(name, value)
        cluster = make_cluster().up()
        recorder = Recorder(cluster).create().start()
        more_commits(recorder)
        os.kill(server.process.pid, 19)
        more_commits(recorder, 50)
        follow("object-store-outage", cluster, tmp_path)
        os.kill(server.process.pid, 18)
        more_commits(recorder)
        recorder.stop().check()
        cluster.ogel("down")
        follow("object-store-after", cluster, tmp_path)
    finally:
        os.kill(server.process.pid, 18)
        server.stop()


@pytest.mark.slow
def test_slow_commits(cluster: Cluster, tmp_path: Path):
    """With two safekeepers frozen the views name them, and what the commit waits for."""
    cluster.sql("CREATE EXTENSION ogel")
    cluster.sql("CREATE TABLE t (a int)")
    writer, observer = cluster.connect(), cluster.connect()
    for node in ("safekeeper-1", "safekeeper-2"):
        cluster.chaos("stop", node)
    commit = PendingCommit(writer, "INSERT INTO t VALUES (1)").wait_until_it_waits(observer)
    said = follow("slow-commits", cluster, tmp_path)
    assert "commits wait for a quorum" in said, said
    for node in ("safekeeper-1", "safekeeper-2"):
        cluster.chaos("resume", node)
    assert commit.join(60) == "acknowledged"


def test_upgrade(cluster: Cluster, tmp_path: Path):
    cluster.sql("CREATE TABLE kept AS SELECT generate_series(1, 1000) AS a")
    follow("upgrade", cluster, tmp_path)
    assert cluster.sql("SELECT count(*) FROM kept") == [(1000,)]


def test_rotating_keys(make_cluster, tmp_path: Path):
    cluster = make_cluster()
    follow_env = {"OGEL_DIR": str(cluster.dir)}
    subprocess.run([RELEASE / "ogel", "keys", "new", "old"], cwd=tmp_path, check=True, capture_output=True)
    old = subprocess.run(
        [RELEASE / "ogel", "token", "--key", "old", "--scope", "admin"],
        cwd=tmp_path,
        check=True,
        capture_output=True,
        text=True,
    ).stdout.strip()
    follow("rotating-keys", cluster, tmp_path, **follow_env)
    new = (tmp_path / "admin.token").read_text().strip()
    for keys, expected in (("old.pub", (200, 401)), ("old.pub,new.pub", (200, 200)), ("new.pub", (401, 200))):
        assert answers(tmp_path, keys, old, new) == expected, keys


def answers(folder: Path, keys: str, *tokens: str) -> tuple[int, ...]:
    """What a safekeeper with these keys says to each token."""
    log = folder / "safekeeper.log"
    command: list[str | Path] = [
        RELEASE / "safekeeper",
        "--data-dir",
        folder / "data",
        "--node-id",
        "1",
        "--listen-pg",
        "127.0.0.1:0",
        "--listen-http",
        "127.0.0.1:0",
        "--auth-keys",
        keys,
    ]
    with log.open("w") as output:
        process = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        wait_until(lambda: "serving" in log.read_text() or process.poll() is not None, "it serves")
        port = listening_port(process.pid)
        return tuple(status(port, token) for token in tokens)
    finally:
        process.terminate()
        process.wait(30)


def listening_port(pid: int) -> int:
    """The port that speaks HTTP."""
    found = subprocess.run(["ss", "-Hltnp"], capture_output=True, text=True, check=True).stdout
    for port in re.findall(rf"127\.0\.0\.1:(\d+) .*pid={pid},", found):
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=5)
            return int(port)
        except (OSError, http.client.HTTPException):
            continue
    raise AssertionError(f"no HTTP port of process {pid} in {found}")


def status(port: int, token: str) -> int:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v1/status", headers={"authorization": f"Bearer {token}"})
    try:
        return urllib.request.urlopen(request, timeout=10).status
    except urllib.error.HTTPError as error:
        return error.code


def a_moment_ago(cluster: Cluster) -> str:
    """In whole seconds, after everything that was committed."""
    at = cluster.sql(
        """SELECT to_char((clock_timestamp() + interval '1 s') AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')"""
    )[0][0]
    wait_until(lambda: cluster.sql("SELECT clock_timestamp() > %s::timestamptz", at)[0][0], "that moment has passed")
    return at


@pytest.mark.slow
def test_restore_drill(cluster: Cluster, tmp_path: Path):
    cluster.sql("CREATE TABLE precious AS SELECT generate_series(1, 10) AS a")
    at = a_moment_ago(cluster)
    cluster.sql("DELETE FROM precious")
    follow("restore-drill", cluster, tmp_path, AT=at)
    dump = (tmp_path / "drill.sql").read_text()
    assert re.search(r"COPY public.precious .*\n1\n2\n3\n", dump), dump[:2000]
    assert cluster.sql("SELECT count(*) FROM precious") == [(0,)]
    follow("take-back", cluster, tmp_path, AT=at)
    assert cluster.sql("SELECT count(*) FROM precious") == [(10,)]
    cluster.sql("INSERT INTO precious VALUES (11)")


@pytest.mark.slow
def test_one_table_back(cluster: Cluster, tmp_path: Path):
    cluster.sql("CREATE TABLE precious (a int PRIMARY KEY)")
    cluster.sql("INSERT INTO precious SELECT generate_series(1, 10)")
    cluster.sql("CREATE TABLE other (a int)")
    at = a_moment_ago(cluster)
    cluster.sql("INSERT INTO other VALUES (1)")
    cluster.sql("DELETE FROM precious WHERE a > 3")
    follow("one-table", cluster, tmp_path, AT=at, TABLE="precious")
    assert cluster.sql("SELECT count(*) FROM precious") == [(10,)]
    cluster.sql("DROP TABLE precious")
    follow("one-table", cluster, tmp_path, AT=at, TABLE="precious")
    assert cluster.sql("SELECT (SELECT count(*) FROM precious), (SELECT count(*) FROM other)") == [(10, 1)]


@pytest.mark.slow
def test_branches(cluster: Cluster, tmp_path: Path):
    """The same commands on the database of `ogel up` and on a project, and nothing is left of them."""
    cluster.ogel("project", "create", "shop")
    for project in ["main", "shop"]:
        said = follow("branches", cluster, tmp_path, OGEL_PROJECT=project)
        assert re.search(r" a \n-+\n 1\n\(1 row\)", said), "the past has the row"
        assert [branch["name"] for branch in cluster.ogel("branch", "list", "-p", project)["branches"]] == ["main"]


def test_start_at_boot(cluster: Cluster):
    """As systemd wants a forking service: no environment of a login, one process stays, the others are its own."""
    cluster.ogel("down")
    unit = dict(re.findall(r"^(\w+)=(.*)$", cluster.ogel("service", "install", "--print")["unit"], re.M))

    def execute(line: str) -> None:
        name, _, value = shlex.split(unit["Environment"])[0].partition("=")
        environment = {name: value, "PATH": "/usr/bin:/bin"}
        subprocess.run(
            shlex.split(unit[line]), env=environment, cwd="/", check=True, capture_output=True, stdin=subprocess.DEVNULL
        )

    execute("ExecStart")
    assert cluster.sql("SELECT 1") == [(1,)]
    lines = subprocess.run(
        ["ps", "-e", "-ww", "-o", "pid=,ppid=,args="], capture_output=True, text=True, check=True
    ).stdout.splitlines()
    parents = dict(line.split()[:2] for line in lines if str(cluster.dir) in line)
    assert len([pid for pid, parent in parents.items() if parent not in parents]) == 1, parents
    execute("ExecStop")
    assert cluster.run("status").returncode == 3
