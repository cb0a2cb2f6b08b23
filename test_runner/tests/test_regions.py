"""A second cluster that shares nothing but the second store follows the first, and takes over."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.bucket_keys import BucketKeys
from harness.cluster import RELEASE, Cluster, freeze, wait_until
from harness.ministack import Ministack
from harness.servers import Servers
from test_restore import burn, content, goes_on, rows, store_pages

MakeCluster = Callable[..., Cluster]
SAFEKEEPERS = ["safekeeper-1", "safekeeper-2", "safekeeper-3"]
NO_WRITES = "this cluster takes no writes"
BOOKS = """
    CREATE TABLE account AS SELECT generate_series(0, 9) AS id, 0 AS balance;
    CREATE TABLE ledger (number int PRIMARY KEY)"""
TRANSFER = """
    UPDATE account SET balance = balance - 1 WHERE id = 0;
    UPDATE account SET balance = balance + 1 WHERE id = 1 + {0} % 9;
    INSERT INTO ledger VALUES ({0})"""


class Transfers:
    """A client that moves money. It notes when it sent each transfer, and when that was acknowledged."""

    def __init__(self, url: str, first: int = 0) -> None:
        self.sent: dict[int, float] = {}
        self.acknowledged: dict[int, float] = {}
        self.ends = threading.Event()
        threading.Thread(target=self.write, args=(url, first), daemon=True).start()

    def write(self, url: str, first: int) -> None:
        while not self.ends.wait(0.2):
            try:
                with psycopg.connect(url, autocommit=True, connect_timeout=10) as client:
                    while not self.ends.wait(0.02):
                        number = first + len(self.sent)
                        self.sent[number] = time.time()
                        client.execute(TRANSFER.format(number))
                        self.acknowledged[number] = time.time()
            except psycopg.Error:
                continue

    def more(self, count: int = 5) -> None:
        goal = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= goal, "commits are acknowledged")

    def missing_in(self, url: str) -> list[int]:
        return sorted(set(dict(self.acknowledged)) - ledger(url))


@pytest.fixture
def transfers() -> Iterator[Callable[..., Transfers]]:
    made: list[Transfers] = []

    def make(url: str, first: int = 0) -> Transfers:
        made.append(Transfers(url, first))
        made[-1].more()
        return made[-1]

    yield make
    for one in made:
        one.ends.set()


@pytest.fixture
def keys() -> Iterator[BucketKeys]:
    server = Ministack()
    keys = BucketKeys(server, {"copier": {"read", "create"}, "reader": {"read"}})
    yield keys
    keys.stop()
    server.stop()


def ledger(url: str) -> set[int]:
    """The transfers that a database has, whose books must balance."""
    query = """SELECT sum(balance), -min(balance), (SELECT array_agg(number) FROM ledger) FROM account"""
    [(total, paid, numbers)] = rows(url, query)
    assert (total, paid) == (0, len(numbers or []))
    return set(numbers or [])


def asked_again(ask: Callable[[], Any]) -> Any:
    """A follower ends its sessions when it opens the next copy. Its ports never close."""

    def answer() -> list[Any]:
        try:
            return [ask()]
        except psycopg.OperationalError as error:
            assert "Connection refused" not in str(error)
            return []

    return wait_until(answer, "the follower answers")[0]


def wait_for_transfers(url: str, due: set[int]) -> None:
    wait_until(lambda: asked_again(lambda: ledger(url)) >= due, "the next copy is open")


def refusal(url: str, statement: str) -> str:
    """Empty if there is none."""
    try:
        rows(url, statement)
    except psycopg.Error as error:
        return str(error)
    return ""


def follow(name: str, cluster: Cluster, folder: Path, variables: dict[str, str]) -> str:
    shell = {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(cluster.dir), "OGEL_SQL_PORT": "0"}
    return runbooks.execute(name, os.environ | shell | variables, folder)


@contextmanager
def shell_with(variables: dict[str, str]) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as shell:
        for name, value in variables.items():
            shell.setenv(name, value)
        yield


def unix_s(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.timeout(900)
def test_a_follower_serves_each_copy_takes_over_and_gives_back(
    keys: BucketKeys, make_cluster: MakeCluster, transfers: Callable[..., Transfers], tmp_path: Path
) -> None:
    second = keys.environment("OGEL_SECOND", "second", "copier")
    with shell_with(second):
        old = make_cluster().up("--auth")
        old.sql(f"{BOOKS}; CREATE TABLE locked AS SELECT 1 AS a")
        rows(old.ogel("project", "create", "shop")["connection_string"], "CREATE TABLE orders AS SELECT 1 AS a")
        writer, open_transaction = transfers(old.url()), old.connect(autocommit=False)
        open_transaction.execute("TRUNCATE locked")
        writer.more()
        old.ogel("store", "copy")
    shutil.copy(old.dir / "passwords.key", tmp_path)

    new, reader = make_cluster(), keys.environment("OGEL_SECOND", "second", "reader")
    said = follow("follow", new, tmp_path, reader)
    assert "read-only; data as of" in said and "could not register this follower" in said, said
    main, shop = new.url(), new.ogel("url", "-p", "shop")["connection_string"]
    assert rows(f"{main}?options=-clock_timeout%3D20s", "SELECT a FROM locked") == [(1,)]
    for url in [main, shop]:
        assert "during recovery" in refusal(url, "BEGIN READ WRITE; CREATE TABLE mine (); COMMIT")
    for change in [("branch", "create", "mine"), ("project", "create", "mine"), ("project", "delete", "shop", "--yes")]:
        assert "cannot change a read-only follower" in new.run(*change).stderr
    layers = {file: file.stat().st_ino for file in new.dir.glob("remote/tenants/*/timelines/*/layers/*")}
    old.ogel("branch", "create", "dev")
    for _ in range(2):
        writer.more()
        due = set(dict(writer.acknowledged))
        with shell_with(second):
            old.ogel("store", "copy")
        wait_for_transfers(main, due)
        assert asked_again(lambda: rows(shop, "SELECT a FROM orders")) == [(1,)]
    assert ledger(new.url("dev")) and new.url() == main
    # Compaction may have replaced some of them.
    kept = [file.stat().st_ino == inode for file, inode in layers.items() if file.exists()]
    assert kept and all(kept), "nothing is fetched twice"

    for node in ["copier", *SAFEKEEPERS]:
        old.chaos("stop", node)
    assert "s of commits, from" in follow("what-is-lost", new, tmp_path, reader)
    assert "credentials that can create" in new.run("takeover", "--yes").stderr and ledger(main)
    assert "Failover complete" in (said := follow("take-over", new, tmp_path, second))
    [printed] = {line.split()[-2] for line in said.splitlines() if line.startswith(("main ", "shop "))}
    assert all(writer.acknowledged[number] >= unix_s(printed) for number in writer.missing_in(main))
    rows(shop, "INSERT INTO orders VALUES (2)")

    for node in SAFEKEEPERS:
        old.chaos("resume", node)
    writer.more()
    old.chaos("resume", "copier")
    wait_until(lambda: old.ogel("status")["second_store"].get("has_stopped_writers"), "the marker is read")
    read_at, url = time.time(), f"postgresql://postgres@127.0.0.1:{old.config()['branches'][0]['sql_port']}/postgres"
    wait_until(lambda: old.node("compute-main")["process"]["phase"] == "failed", "the writer has ended")
    assert str(new.dir) in refusal(url, "SELECT 1") and NO_WRITES in old.ogel("status")["health"]
    wait_until(lambda: old.ogel("status")["second_store"]["is_final"], "the last copy is made")
    assert NO_WRITES in old.run("restart").stderr, "also without a key to the second store"
    writer.ends.set()
    assert max(writer.sent[number] for number in writer.acknowledged) < read_at
    old.ogel("store", "allow-writes", "--yes")
    old.ogel("restart")
    assert writer.missing_in(old.url()) == []
    burn(old)

    back, third = make_cluster(), {"NEXT": f"file://{tmp_path / 'third'}"}
    follow("copy-again", new, tmp_path, third)
    writer = transfers(main, first=1_000_000)
    assert "this is its final backup" in follow("way-back", back, tmp_path, third)
    assert writer.missing_in(back.url()) == []
    assert rows(back.ogel("url", "-p", "shop")["connection_string"], "SELECT sum(a) FROM orders") == [(3,)]
    (tmp_path / "third/taken-over.json").unlink()
    assert not old.ogel("takeover", third["NEXT"], "--dry-run")["is_final"], "a stop may be taken back"


def test_one_of_two_takeovers_wins_and_opens_before_all_is_brought_over_although_it_is_killed(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    second = tmp_path / "second"
    with shell_with({"OGEL_SECOND_REMOTE": f"file://{second}"}):
        old = make_cluster().up()
    old.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    for _ in range(2):
        old.sql("SELECT pg_switch_wal(); INSERT INTO t VALUES (0)")
    store_pages(old)
    old.ogel("store", "copy")
    burn(old)
    # Without this segment, which no database needs, not all can be brought over.
    segment = min(second.glob("tenants/*/timelines/*/wal/*"))
    segment.rename(tmp_path / "segment")
    before, clusters, command = content(second), [make_cluster(), make_cluster()], ["takeover", f"file://{second}"]
    assert "Confirm with --yes" in clusters[0].run(*command).stderr and content(second) == before
    command += ["--yes", "--port", "0"]

    def begin(cluster: Cluster) -> subprocess.Popen[str]:
        return subprocess.Popen([RELEASE / "ogel", "--dir", cluster.dir, *command], stderr=subprocess.PIPE, text=True)

    def end_at(attempt: subprocess.Popen[str], sign: Path, how: signal.Signals) -> str:
        while not sign.exists() and attempt.poll() is None:
            time.sleep(0.002)
        attempt.send_signal(how)
        return attempt.communicate()[1]

    new, loser = clusters
    late = begin(loser)
    wait_until((loser.dir / "ogel-takeover/preview").exists, "it has found no marker")
    freeze(late.pid)
    try:
        end_at(begin(new), second / "taken-over.json", signal.SIGKILL)
    finally:
        late.send_signal(signal.SIGCONT)
    assert f"{new.dir} has already taken over" in late.communicate()[1] and late.returncode == 1 and not loser.exists()
    for sign, how in [("ogel-behind.json", signal.SIGINT), ("ogel.json", signal.SIGKILL)]:
        assert "is not finished" in new.run("up").stderr
        end_at(begin(new), new.dir / sign, how)
    assert new.ogel(*command)["is_bringing_over"]
    wait_until(lambda: new.ogel("status")["bringing_over"]["failure"], "the segment is missed")
    assert "copying after failover: " in new.run("status").stdout
    new.ogel("down", "--immediate")
    for layer in new.dir.glob("remote/tenants/*/timelines/*/layers/*"):
        if (second / layer.relative_to(new.dir / "remote")).exists():
            layer.unlink()
    shutil.rmtree(new.dir / "pageserver")
    (tmp_path / "segment").rename(segment)
    # A cluster that is given the store which it has taken over from must not take the marker for its own.
    with shell_with({"OGEL_SECOND_REMOTE": f"file://{second}"}):
        new.up()
    assert new.sql("SELECT count(*) FROM t") == [(1002,)]
    wait_until(lambda: new.ogel("status")["bringing_over"] is None, "all is brought over")
    # A kill may leave the file NAME#1 from which a folder store has linked the marker.
    added = {path.name.partition("#")[0] for path in content(second).keys() - before.keys()}
    assert added == {"taken-over.json", segment.name}
    new.chaos("kill", "copier")
    shutil.rmtree(second)
    goes_on(new)


@contextmanager
def copier_of(servers: Servers, second: Path, stop_s: int) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """As docker-compose runs it. Also gives the address of its status."""
    address = f"{servers.network}.200:9899"
    variables = {
        "OGEL_REMOTE": f"file://{servers.dir}/remote",
        "OGEL_SAFEKEEPERS_HTTP": ",".join(map(servers.http_address, SAFEKEEPERS)),
        "OGEL_AUTH_TOKEN_FILE": str(servers.keys / "storage/pageserver.token"),
        "OGEL_SECOND_REMOTE": f"file://{second}",
        "OGEL_SECOND_EVERY_S": "1",
        "OGEL_STOP_WITHOUT_COPY_S": str(stop_s),
    }
    command = [str(RELEASE / "pageserver"), "store", "copier", "--listen-http", address]
    with (servers.dir / "copier.log").open("w") as log, subprocess.Popen(command, env=variables, stderr=log) as copier:
        try:
            yield copier, f"http://{address}/v1/status"
        finally:
            copier.kill()


def test_servers_that_prefer_a_stop_lose_no_more_than_was_printed(
    make_servers: Callable[..., Servers], make_cluster: MakeCluster, transfers: Callable[..., Transfers], tmp_path: Path
) -> None:
    servers, second, stop_s = make_servers(pageservers=2).start(), tmp_path / "second", 8
    servers.sql(BOOKS)
    shop = servers.ogel("project", "create", "shop")["connection_string"]
    servers.sql("CREATE TABLE orders AS SELECT 1 AS a", shop)
    wait_until(lambda: len(servers.ogel("pageserver", "list")["pageservers"]) == 2, "both pageservers are known")
    servers.ogel("pageserver", "drain", "1")
    writer = transfers(servers.url())

    def commits_wait() -> bool:
        deadline_s = max(servers.http(name, "/v1/writes")["until_unix_ms"] for name in SAFEKEEPERS) / 1000
        is_past: bool = time.time() > deadline_s + 1.5
        assert not is_past or max(writer.sent[number] for number in dict(writer.acknowledged)) <= deadline_s
        return is_past

    def freeze_after_a_numbered_backup() -> bool:
        """A backup whose number is not written yet looks like one of an earlier release, which has no bound."""
        freeze(copier.pid)
        numbered = json.loads(max(second.glob("numbered/*.json")).read_text())
        is_newest = max(second.glob("copies/*.json.zst")).name.startswith(numbered["began_at"].replace(":", "-"))
        if is_newest and numbered["stops_after_s"] == stop_s:
            return True
        copier.send_signal(signal.SIGCONT)
        return False

    with copier_of(servers, second, stop_s) as (copier, status):
        wait_until(lambda: any(second.glob("numbered/*")), "a copy is made")
        freeze(copier.pid)
        wait_until(commits_wait, "commits wait", timeout_s=30)
        copier.send_signal(signal.SIGCONT)
        writer.more()
        wait_until(freeze_after_a_numbered_backup, "the newest backup has its number")
        wait_until(commits_wait, "commits wait again", timeout_s=30)
        servers.stop("safekeeper-1", "safekeeper-2")
        servers.start("safekeeper-1", "safekeeper-2")

        new, key = make_cluster(), str(servers.keys / "control-plane/passwords.key")
        told = new.ogel("takeover", f"file://{second}", "--yes", "--port", "0", "--passwords-key", key)
        assert rows(new.ogel("url", "-p", "shop")["connection_string"], "SELECT a FROM orders") == [(1,)]
        copier.send_signal(signal.SIGCONT)
        wait_until(lambda: NO_WRITES in str(json.load(urllib.request.urlopen(status))["troubles"]), "it is stopped")
        wait_until(lambda: NO_WRITES in refusal(servers.url(), "SELECT 1"), "clients are told why")
    main = told["projects"][0]
    assert (main["name"], main["missing_s"], main["is_bounded"]) == ("main", stop_s, True)
    since, missing = unix_s(main["has_all_before"]), writer.missing_in(new.url())
    assert missing and all(since <= writer.acknowledged[one] and writer.sent[one] <= since + stop_s for one in missing)
