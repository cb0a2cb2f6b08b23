"""A major upgrade as people ask for it: clients only wait, and no kill or refusal costs a commit (H85 to H87)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from http.client import HTTPException
from typing import Any

import psycopg
import pytest

from harness.api import Api, read_url
from harness.cluster import RELEASE, Cluster, process_status, row, wait_until
from harness.listening import Listener
from harness.second_compute import SecondCompute

Connection = psycopg.Connection[tuple[Any, ...]]
Upgrade = dict[str, Any]

pytestmark = pytest.mark.skipif(RELEASE.name == "release", reason="failpoints need OGEL_PROFILE=checked")


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    """Its `main` stays on 17, so that tests can make branches of that version."""
    module_cluster.up("--pg-version", "17")
    module_cluster.sql("CREATE TABLE ledger (id int PRIMARY KEY)")
    return module_cluster


def major(connection: Connection) -> int:
    return int(row(connection, "SHOW server_version_num")[0]) // 10_000


def ask(url: str, query: str) -> Any:
    """The first value, on a connection of its own."""
    with psycopg.connect(url, autocommit=True) as connection:
        return row(connection, query)[0]


def major_at(url: str) -> int:
    with psycopg.connect(url) as connection:
        return major(connection)


class Branch:
    """A branch of 17 with a table `ledger`: of the local cluster, or the default one of a project of its own."""

    def __init__(self, cluster: Cluster, name: str, *, is_local: bool) -> None:
        self.cluster, self.api = cluster, Api(cluster)
        if is_local:
            projects = self.api.ask("GET", "/projects?limit=400")["projects"]
            (self.project,) = [one["id"] for one in projects if one["creation_source"] == "ogel up"]
            if name != "main":
                cluster.ogel("branch", "create", name)
            self.name, self.url, self.option = name, cluster.url(name), []
        else:
            made = cluster.ogel("project", "create", name, "--pg-version", "17")
            self.project, self.name, self.url = made["project"]["id"], "main", made["connection_string"]
            self.option = ["-p", name]
        self.sql("CREATE TABLE IF NOT EXISTS ledger (id int PRIMARY KEY)")
        self.root = f"/ogel/v1/projects/{self.project}"

    def connect(self) -> Connection:
        return psycopg.connect(self.url, autocommit=True)

    def sql(self, query: str) -> None:
        with self.connect() as connection:
            connection.execute(query)

    def ogel(self, *args: str) -> Any:
        return self.cluster.ogel(*args, *self.option)

    def url_of(self, branch: str) -> str:
        return str(self.ogel("url", branch)["connection_string"])

    def versions(self) -> dict[str, int]:
        return {one["name"]: one["pg_version"] for one in self.api.ask("GET", f"{self.root}/states")["branches"]}

    def begin(self, **wanted: Any) -> None:
        self.api.ask("POST", f"{self.root}/branches/{self.name}/upgrades", wanted)

    def last(self) -> Upgrade:
        """Empty while there is none, or the control plane is away."""
        with suppress(OSError, HTTPException):
            listed = self.api.ask("GET", f"{self.root}/upgrades")["upgrades"]
            return next((one for one in listed if one["branch"] == self.name), {})
        return {}

    def until_step(self, step: str) -> None:
        def is_there() -> bool:
            last = self.last()
            return last.get("state") == "running" and any(one["step"] == step for one in last["steps"])

        wait_until(is_there, f"the step {step}")

    def until_ended(self) -> Upgrade:
        wait_until(lambda: self.last().get("state", "running") != "running", "the upgrade ends", 240)
        return self.last()

    def until_cared_for(self) -> Upgrade:
        wait_until(lambda: self.last().get("is_aftercare_due") is False, "the aftercare ends")
        return self.last()


@contextmanager
def held_at(cluster: Cluster, step: str, node: str = "control-plane") -> Iterator[None]:
    """An upgrade that reaches this step waits there."""
    failpoint = cluster.dir / node / "upgrades.failpoint"
    failpoint.write_text(step)
    try:
        yield
    finally:
        failpoint.unlink(missing_ok=True)


class Writer(threading.Thread):
    """Commits one row after the other, and notes which were acknowledged. After an error it connects again."""

    def __init__(self, url: str, first: int = 0) -> None:
        super().__init__(daemon=True)
        self.url, self.next, self.stops = url, first, threading.Event()
        self.acknowledged: set[int] = set()
        self.errors: list[str] = []

    def run(self) -> None:
        while not self.stops.wait(0.05):
            try:
                with psycopg.connect(self.url, prepare_threshold=0) as connection:
                    while not self.stops.wait(0.005):
                        self.next += 1
                        connection.execute("INSERT INTO ledger VALUES (%s)", [self.next])
                        connection.execute("SELECT pg_sleep(0.02)")  # a stop at any moment most likely cuts this
                        connection.commit()
                        self.acknowledged.add(self.next)
            except psycopg.Error as error:
                self.errors.append(str(error))

    def until_more(self) -> None:
        before = len(self.acknowledged)
        wait_until(lambda: len(self.acknowledged) > before + 1, "it commits again")


@contextmanager
def writing(url: str, first: int = 0) -> Iterator[Writer]:
    """At the end the database serves, and has every acknowledged commit."""
    writer = Writer(url, first)
    writer.start()
    try:
        writer.until_more()
        yield writer
        writer.until_more()
    finally:
        writer.stops.set()
    writer.join(60)
    assert writer.acknowledged - set(ask(url, "SELECT array_agg(id) FROM ledger")) == set()


def test_clients_of_a_project_only_wait(cluster: Cluster) -> None:
    shop = Branch(cluster, "shop", is_local=False)
    shop.sql("CREATE EXTENSION pg_trgm; CREATE TABLE words AS SELECT 'old' AS word")
    shop.sql("CREATE INDEX by_trigram ON words USING gin (word gin_trgm_ops)")
    index, then = ask(shop.url, "SELECT 'by_trigram'::regclass::oid"), datetime.now(UTC).isoformat()
    child = shop.ogel("branch", "create", "child")["connection_string"]
    shop.api.ask("POST", f"/projects/{shop.project}/endpoints/{read_url(child)[1]}/suspend")
    replica = psycopg.connect(shop.ogel("replica", "create")["connection_string"], autocommit=True)
    idle, bound, unfinished, listener = shop.connect(), shop.connect(), shop.connect(), Listener(shop.connect(), "news")
    idle.execute("SET work_mem = '7MB'")
    assert idle.execute("SELECT word FROM words", prepare=True).fetchall() == [("old",)]
    bound.execute("CREATE TEMPORARY TABLE mine ()")
    unfinished.execute("BEGIN; UPDATE words SET word = 'new'")

    with writing(shop.url) as writer, writing(shop.url, 1_000_000) as other, ThreadPoolExecutor() as threads:
        with held_at(cluster, "upgrade"):
            shop.begin()
            shop.until_step("hold")
            unfinished.execute("NOTIFY news, 'last of 17'; COMMIT")
            shop.until_step("upgrade")
            newcomer = threads.submit(major_at, shop.url)
            reader = threads.submit(lambda: (major(replica), row(replica, "SELECT word FROM words")))
            assert major_at(child) == 17, "the project's other branches wake meanwhile"
            assert "in progress" in shop.api.refusal("POST", f"{shop.root}/branches/main/upgrades", {})
            role = f"/projects/{shop.project}/branches/main/roles"
            assert "being upgraded" in shop.api.refusal("POST", role, {"role": {"name": "late"}})
            assert not newcomer.done() and not reader.done()
        done = shop.until_ended()
        assert (done["state"], done["problem"], done["kept_as"]) == ("done", None, "main-pg17-1"), done
        assert (newcomer.result(), reader.result()) == (18, (18, ("new",)))
    assert writer.errors == other.errors == []

    assert idle.execute("SELECT word FROM words", prepare=True).fetchall() == [("new",)]
    assert row(idle, "SHOW work_mem") == ("7MB",) and idle.info.server_version // 10_000 == 18
    idle.execute("NOTIFY news, 'first of 18'")
    listener.expect(["last of 17", "first of 18"])
    assert row(listener.connection, "SELECT pg_listening_channels()") == ("news",)
    with pytest.raises(psycopg.OperationalError):
        bound.execute("SELECT FROM mine")
    assert [task["error"] for task in shop.until_cared_for()["aftercare"] if "error" in task] == []
    assert row(idle, "SELECT 'by_trigram'::regclass::oid") != (index,), "it is rebuilt"

    past = shop.ogel("branch", "create", "past", "--at", then)["connection_string"]
    assert (major_at(past), ask(past, "SELECT word FROM words")) == (17, "old")
    assert shop.versions() == {"main": 18, "main-pg17-1": 17, "child": 17, "past": 17}
    actions = [one["action"] for one in shop.api.ask("GET", f"/projects/{shop.project}/operations")["operations"]]
    assert "upgrade_branch" in actions
    shop.ogel("branch", "reset", "main", "--from", "main-pg17-1")
    assert (major_at(shop.url), ask(shop.url, "SELECT word FROM words")) == (17, "new")


@pytest.mark.heavy
def test_a_transaction_is_not_waited_for_without_end_and_a_client_is(cluster: Cluster) -> None:
    slow = Branch(cluster, "slow", is_local=False)
    slow.sql(
        "CREATE EXTENSION pg_trgm; CREATE TABLE words (word text); CREATE INDEX ON words USING gin (word gin_trgm_ops)"
    )
    index, forgotten = ask(slow.url, "SELECT 'words_word_idx'::regclass::oid"), slow.connect()
    forgotten.execute("BEGIN; INSERT INTO ledger VALUES (-1)")
    with writing(slow.url) as writer, ThreadPoolExecutor() as threads:
        with held_at(cluster, "upgrade"):
            slow.begin(no_reindex=True, max_pause_s=180)
            slow.until_step("upgrade")
            newcomer, began = threads.submit(major_at, slow.url), time.monotonic()
            wait_until(lambda: newcomer.done() or time.monotonic() - began > 85, "every limit of a wake is over")
        assert newcomer.result() == 18
    assert writer.errors == [] and ask(slow.url, "SELECT count(*) FROM ledger WHERE id = -1") == 0
    assert "ended_transaction" in [one["kind"] for one in slow.until_cared_for()["findings"]["warnings"]]
    assert ask(slow.url, "SELECT 'words_word_idx'::regclass::oid") == index
    with pytest.raises(psycopg.OperationalError):
        forgotten.execute("COMMIT")


@pytest.mark.slow
def test_main_of_ogel_up_is_upgraded_by_the_command(make_cluster: Any) -> None:
    cluster = make_cluster().up("--pg-version", "17", "--auth")
    main = Branch(cluster, "main", is_local=True)
    cluster.ogel("role", "password", "postgres", "--new")
    pooled = cluster.run("url", "--pooled").stdout.strip()
    unasked = cluster.run("upgrade", "main")
    assert unasked.returncode == 1 and "--yes" in unasked.stderr and main.last() == {}

    with writing(pooled) as writer, ThreadPoolExecutor() as threads:
        with held_at(cluster, "upgrade"):
            command = threads.submit(cluster.run, "upgrade", "main", "--yes", timeout_s=240)
            main.until_step("upgrade")
            at_the_port = threads.submit(major_at, main.url)
            cluster.ogel("branch", "create", "past", "--at", datetime.now(UTC).isoformat())
            assert "failed to start" not in cluster.run("why", "main").stdout, "the switch would wait for that try"
        done = command.result()
        assert done.returncode == 0 and "main was upgraded to PostgreSQL 18" in done.stdout, done.stdout + done.stderr
        assert "pg_upgrade" in done.stderr and "--from main-pg17-1" in done.stdout
        assert at_the_port.result() == 18
    assert writer.errors == []

    again = cluster.run("upgrade", "main")
    assert (again.returncode, again.stdout) == (0, "main already uses PostgreSQL 18, the newest installed version\n")
    assert cluster.node("compute-main-pg17-1")["process"]["phase"] == "stopped", "nothing starts the old state"
    cluster.ogel("restart")
    assert (major_at(main.url), major_at(cluster.url("main-pg17-1"))) == (18, 17)


@pytest.mark.parametrize("is_local", [False, pytest.param(True, marks=pytest.mark.heavy)])
def test_a_rehearsal_leaves_a_quiet_copy_and_nothing_else(cluster: Cluster, is_local: bool) -> None:
    tried = Branch(cluster, "tried", is_local=is_local)
    if is_local:
        tried.ogel("compute", "stop", "tried")
        tried.ogel("compute", "start", "tried", "--pg-setting", "shared_preload_libraries=pg_stat_statements")
        tried.sql("CREATE EXTENSION pg_stat_statements")
    before, bound = tried.versions(), tried.connect()
    bound.execute("CREATE TEMPORARY TABLE mine (); INSERT INTO ledger SELECT generate_series(1, 1000)")
    bound.execute("SELECT count(*) FROM ledger")
    bound.execute("BEGIN; INSERT INTO ledger VALUES (0)")

    done = tried.ogel("upgrade", tried.name, "--try")
    bound.execute("COMMIT; SELECT FROM mine")
    assert done["state"] == "done" and "Upgrade Complete" in done["report"] and done["pause_ms"] > 0, done
    assert tried.versions() == before | {f"{tried.name}-try18-1": 18}
    (count,) = [one for one in done["statements"] if one["statement"]["query"] == "SELECT count(*) FROM ledger"]
    assert all("ledger" in count[side]["plan"] and count[side]["ms"] > 0 for side in ("old", "new")), count
    if not is_local:
        assert major_at(psycopg.conninfo.make_conninfo(**read_url(tried.url)[0])) == 17, "its bare name still leads"
    tried.api.wait_until_whole()
    (copy,) = [
        one
        for one in tried.api.ask("GET", f"/projects/{tried.project}/branches")["branches"]
        if one["name"] == done["tried_as"]
    ]
    assert copy["expires_at"]
    with psycopg.connect(tried.url_of(done["tried_as"])) as connection:
        assert (major(connection), row(connection, "SELECT count(*) FROM ledger")) == (18, (1000,))
        assert row(connection, "SHOW max_logical_replication_workers") == ("0",)


@pytest.mark.slow
def test_what_is_refused_or_cancelled_leaves_the_old_version_serving(cluster: Cluster) -> None:
    kept = Branch(cluster, "kept", is_local=False)
    path, branch = f"{kept.root}/branches/main/upgrades", f"/projects/{kept.project}/branches/main"
    assert "no host has PostgreSQL 19" in kept.api.refusal("POST", path, {"to": 19})
    weak = Api(cluster)
    weak.key = cluster.ogel("key", "create", "ci", "--right", "branches")["key"]
    assert "may not change the default branch" in weak.refusal("POST", path, {})
    kept.api.ask("PATCH", branch, {"branch": {"protected": True}})
    assert "protected" in kept.api.refusal("POST", path, {})
    kept.api.ask("PATCH", branch, {"branch": {"protected": False}})

    with kept.connect() as bound:
        bound.execute("CREATE TEMPORARY TABLE mine (); CREATE TABLE odd (what regproc)")
        early = cluster.run("upgrade", "main", "--yes", *kept.option)
        assert early.returncode == 1 and "odd.what contains OIDs" in early.stdout, early.stdout + early.stderr
        bound.execute("SELECT FROM mine; DROP TABLE odd")  # no session was ended for it

    with writing(kept.url) as writer:
        # No check knows that 18 lacks this column: pg_upgrade finds out while clients wait.
        kept.sql("CREATE VIEW of_17 AS SELECT wal_write FROM pg_stat_wal")
        kept.begin()
        late = kept.until_ended()
        assert late["state"] == "refused" and "wal_write" in json.dumps(late), late
        kept.sql("DROP VIEW of_17")
        with held_at(cluster, "hollow-folder:wait", "host"):
            command = [str(RELEASE / "ogel"), "--dir", str(cluster.dir), "upgrade", "main", "--yes", *kept.option]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as following:
                assert following.stderr is not None
                assert any("pg_upgrade" in line for line in following.stderr)
                following.send_signal(signal.SIGINT)
                assert "was cancelled" in following.communicate(timeout=120)[0] and following.returncode == 130
    assert writer.errors == [] and kept.versions() == {"main": 17}
    kept.api.wait_until_whole()


@pytest.mark.slow
def test_a_commit_behind_the_upgraded_position_keeps_the_branch_from_switching(cluster: Cluster) -> None:
    late = Branch(cluster, "late", is_local=True)
    (timeline,) = [one["timeline"] for one in cluster.config()["branches"] if one["name"] == "late"]
    with held_at(cluster, "switch"):
        late.begin()
        late.until_step("switch")
        stray = SecondCompute(cluster, timeline, major=17)
        try:
            stray.connect_when_ready().execute("INSERT INTO ledger VALUES (1)")
        finally:
            stray.stop()
    failed = late.until_ended()
    assert failed["state"] == "failed" and "wrote to the branch after" in failed["problem"], failed
    assert (major_at(late.url), ask(late.url, "SELECT count(*) FROM ledger")) == (17, 1)
    late.api.wait_until_whole()


def test_an_upgrade_gives_up_at_the_limit_of_its_pause(cluster: Cluster) -> None:
    slow = Branch(cluster, "limited", is_local=True)
    assert slow.api.refusal("POST", f"{slow.root}/branches/limited/upgrades", {"max_pause_s": 0})
    with held_at(cluster, "hollow-folder", "host"):
        slow.begin(max_pause_s=1)
        assert slow.until_ended()["state"] == "failed"
    assert major_at(slow.url) == 17


def test_failed_maintenance_is_reported_until_the_owner_completes_it(cluster: Cluster) -> None:
    shop = Branch(cluster, "colliding", is_local=False)
    # Only PostgreSQL 18 knows that U+A7CB is the capital of U+0264.
    shop.sql(r"CREATE TABLE words AS VALUES (U&'\A7CB'), (U&'\0264'); CREATE UNIQUE INDEX ON words (lower(column1))")
    shop.ogel("upgrade", "main", "--yes")
    shop.until_cared_for()
    (trouble,) = shop.api.ask("GET", "/ogel/v1/troubles")["upgrades"]
    assert ("upgrade", "warning") in {(one["check"], one["status"]) for one in cluster.ogel("status")["findings"]}
    shop.sql(r"DELETE FROM words WHERE column1 = U&'\A7CB'")
    shop.sql(trouble["task"]["sql"])
    wait_until(lambda: "upgrades" not in shop.api.ask("GET", "/ogel/v1/troubles"), "the problem is cleared")


def test_a_slot_that_is_made_after_the_last_check_refuses_the_upgrade(cluster: Cluster) -> None:
    late = Branch(cluster, "slotted", is_local=True)
    late.ogel("compute", "stop", "slotted")
    late.ogel("compute", "start", "slotted", "--pg-setting", "wal_level=logical")
    with held_at(cluster, "stop"):
        late.begin()
        late.until_step("stop")
        late.sql("SELECT pg_create_logical_replication_slot('just_made', 'pgoutput')")
        # Only the beginning of a record of this size is kept in memory.
        late.sql("SELECT pg_logical_emit_message(false, 'large', repeat('x', 100000))")
    refused = late.until_ended()
    assert refused["state"] == "refused" and "slot just_made" in refused["problem"], refused
    assert ask(late.url, "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'") == "just_made"


def test_an_upgrade_keeps_slots_and_rebuilds_exclusion_indexes(cluster: Cluster) -> None:
    shop = Branch(cluster, "publisher", is_local=False)
    cluster.ogel("project", "publish", "publisher")
    shop.sql("CREATE TABLE rooms (name text, CONSTRAINT one_name EXCLUDE (lower(name) WITH =))")
    shop.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding', false, true, true)")
    shop.sql("INSERT INTO ledger VALUES (1)")
    changes = "SELECT array_agg(data) FROM pg_logical_slot_get_changes('feed', NULL, NULL) WHERE data LIKE 'table%'"
    assert ask(shop.url, changes) == ["table public.ledger: INSERT: id[integer]:1"]
    index_file = "SELECT pg_relation_filenode('one_name')"
    before = ask(shop.url, index_file)

    shop.ogel("upgrade", "main", "--yes")
    shop.sql("INSERT INTO ledger VALUES (2)")
    shop.until_cared_for()
    assert ask(shop.url, index_file) != before
    shop.api.ask("POST", f"/projects/{shop.project}/endpoints/{read_url(shop.url)[1]}/suspend")
    assert ask(shop.url, changes) == ["table public.ledger: INSERT: id[integer]:2"]
    assert ask(shop.url, "SELECT two_phase AND failover FROM pg_replication_slots WHERE slot_name = 'feed'")


@pytest.mark.heavy
def test_a_compute_that_is_stopped_during_its_upgrade_stays_so(cluster: Cluster) -> None:
    off = Branch(cluster, "off", is_local=True)
    with held_at(cluster, "switch"):
        off.begin()
        off.until_step("switch")
        off.ogel("compute", "stop", "off")
    assert off.until_ended()["state"] == "done"
    with pytest.raises(psycopg.OperationalError, match="stopped"):
        off.connect()
    off.ogel("compute", "start", "off")
    assert major_at(off.url) == 18


# The seven steps: the position, two folders, pg_upgrade, the import, the safekeepers, and the switch with the start.
ON_THE_HOST = ["hollow-folder", "new-folder", "pg-upgrade", "imported"]
STEPS = ["stop", *ON_THE_HOST, "safekeepers", "switch", "start"]
VICTIMS = ["control-plane", "host", "pageserver", "safekeeper-1", "daemon"]
IN_CI = [("control-plane", "imported", True), ("control-plane", "start", False)]
KILLS = [
    pytest.param(*kill, marks=[] if kill in IN_CI else [pytest.mark.heavy])
    for kill in [(victim, step, is_local) for victim in VICTIMS for step in STEPS for is_local in (True, False)]
]


def kill(cluster: Cluster, victim: str) -> None:
    """The daemon starts a service again by itself. Without the daemon everything ends, until `ogel up`."""
    if victim != "daemon":
        os.kill(cluster.node(victim)["process"]["pid"], signal.SIGKILL)
        return
    os.kill(int(process_status(cluster.node("pageserver")["process"]["pid"])["PPid"]), signal.SIGKILL)
    cluster.up()


def is_answering(cluster: Cluster, node: str) -> bool:
    try:
        return bool(cluster.http(node, "/v1/status"))
    except OSError:
        return False


@pytest.mark.parametrize(("victim", "step", "is_local"), KILLS)
@pytest.mark.slow
def test_a_kill_leaves_the_old_database_or_the_new_one(
    cluster: Cluster, victim: str, step: str, is_local: bool
) -> None:
    branch = Branch(cluster, f"{victim}-at-{step}", is_local=is_local)
    with writing(branch.url) as writer:
        if step in ON_THE_HOST:
            with held_at(cluster, f"{step}:wait", "host"):
                branch.begin()
                wait_until(lambda: not (cluster.dir / "host/upgrades.failpoint").exists(), f"the host is at {step}")
            kill(cluster, victim)
            if victim in ("pageserver", "safekeeper-1"):  # the host would wait at its failpoint for ever
                branch.api.ask("POST", f"{branch.root}/upgrades/{branch.last()['id']}/cancel")
        else:
            with held_at(cluster, step):
                branch.begin()
                branch.until_step(step)
                kill(cluster, victim)
        first = branch.until_ended()
        writer.until_more()
        assert major_at(branch.url) == (18 if first["state"] == "done" else 17), first
        assert first["state"] == "done" or step != "start", "it had switched"
        if victim == "safekeeper-1":  # the others did without it, and the daemon waits longer after each death
            wait_until(lambda: is_answering(cluster, victim), "the safekeeper is back")
        branch.api.wait_until_whole()
        if first["state"] != "done":
            branch.begin()
            assert branch.until_ended()["state"] == "done", branch.last()
        warnings = [one["kind"] for one in branch.until_cared_for()["findings"]["warnings"]]
        assert "ended_transaction" not in warnings, "a client that keeps beginning transactions is not waited for"
    assert major_at(branch.url) == 18 and branch.versions()[f"{branch.name}-pg17-1"] == 17
    branch.ogel("compute", "stop", branch.name)
