"""The cutover of a live import: it stops the source's writers, and verifies the target before it reports success.

The cases that need no cluster are in test_import_job_servers.py.
"""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.imports import ACCOUNT, PAY, Source, Writer, as_role, differences, left_out, run_import, sql

slow = pytest.mark.slow


@pytest.fixture(scope="module")
def ogel(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


@pytest.fixture(scope="module")
def source() -> Iterator[Source]:
    server = Source()
    try:
        server.sql("CREATE ROLE app LOGIN PASSWORD 'secret'", "postgres")
        yield server
    finally:
        server.remove()


@dataclass
class Move:
    """A database of the source, and the project of the same name."""

    ogel: Cluster
    source: Source
    name: str

    def sql(self, query: str) -> list[tuple[Any, ...]]:
        return self.source.sql(query, self.name)

    def url(self, role: str) -> str:
        return self.source.url(self.name, role, "secret")

    def start(self) -> dict[str, Any]:
        result = run_import(self.ogel, self.source.url(self.name), "-p", self.name)[1]
        assert result["progress"]["state"] == "ready", result["progress"]["error"]
        return result

    def cut_over(self, *options: str) -> tuple[int, dict[str, Any]]:
        return run_import(self.ogel, "cutover", "-p", self.name, "--yes", *options)

    def complete(self, *options: str) -> dict[str, Any]:
        """Cuts over, and compares the dumps of both sides."""
        status, result = self.cut_over(*options)
        assert (status, result["progress"]["state"]) == (0, "completed"), json.dumps(result["progress"])
        self.source.allow_connections(self.name)
        assert differences(self.source.conninfo(self.name), self.target) == []
        return result

    def refusal(self) -> str:
        status, result = self.cut_over()
        assert (status, result["progress"]["state"]) == (1, "ready"), json.dumps(result["progress"])
        return str(result["progress"]["error"])

    @property
    def target(self) -> str:
        return str(self.ogel.ogel("url", "-p", self.name)["connection_string"])


@pytest.fixture
def move(ogel: Cluster, source: Source) -> Iterator[Move]:
    name = f"db{random.getrandbits(32):08x}"
    source.sql(f"CREATE DATABASE {name}", "postgres")
    yield Move(ogel, source, name)
    if source.sql("TABLE pg_replication_slots", "postgres"):
        ogel.run("import", "abort", "-p", name)
    ogel.run("project", "delete", name, "--yes", "--for-good")


def unverified(result: dict[str, Any]) -> list[str]:
    return [name for finding in result["progress"]["unverified"] for name in finding["objects"]]


def test_a_client_that_requests_read_write_loses_no_commit(move: Move) -> None:
    """The writer also moves both servers on while their checksums are compared."""
    move.sql(f"{ACCOUNT}; GRANT ALL ON account TO app")
    move.start()
    with Writer(move.url("app"), lambda: PAY, is_read_write=True) as writer:
        result = move.complete()
        writer.wait_for_failure()
    assert sql(move.target, "SELECT balance FROM account") == move.sql("SELECT balance FROM account")
    assert (result["progress"]["checksummed_tables"], unverified(result)) == (1, [])


def test_replaced_tables_and_changed_roles_arrive(move: Move) -> None:
    create = "CREATE TABLE {} (id serial PRIMARY KEY, amount int); INSERT INTO {} VALUES (1, {})"
    for value, table in enumerate(["reloaded", "rewritten", "readded", "compacted"]):
        move.sql(create.format(table, table, value))
    move.sql(
        """CREATE TABLE one AS SELECT 1 AS id; CREATE TABLE two AS SELECT 2 AS id; CREATE ROLE staff; CREATE ROLE gone;
           CREATE ROLE leaver LOGIN PASSWORD 'old' IN ROLE staff; ALTER ROLE leaver SET work_mem = '9MB'"""
    )
    move.start()
    move.sql(
        f"""DROP TABLE reloaded; {create.format("reloaded", "reloaded", 11)};
            ALTER TABLE rewritten ALTER id TYPE int USING id + 1; INSERT INTO rewritten VALUES (1, 5);
            ALTER TABLE readded DROP amount; ALTER TABLE readded ADD amount int;
            ALTER TABLE one RENAME TO three; ALTER TABLE two RENAME TO one; ALTER TABLE three RENAME TO two;
            ALTER ROLE leaver NOLOGIN; ALTER ROLE leaver RESET work_mem; REVOKE staff FROM leaver; DROP ROLE gone;
            CREATE ROLE joiner LOGIN PASSWORD 'new' IN ROLE staff"""
    )
    move.sql("VACUUM FULL compacted")
    result = move.complete("--skip-checksums")
    tables = {f"public.{name}" for name in ["reloaded", "rewritten", "readded", "compacted", "one", "two"]}
    assert (set(unverified(result)), result["progress"]["checksummed_tables"]) == (tables, 0)
    assert all("public.compacted" not in note["objects"] for note in result["progress"]["notes"])
    roles = """SELECT rolname, rolcanlogin, rolconfig, pg_has_role(oid, 'staff', 'MEMBER') FROM pg_roles
               WHERE rolname IN ('leaver', 'gone', 'joiner') ORDER BY 1"""
    assert sql(move.target, roles) == [("joiner", True, None, True), ("leaver", False, None, False)]
    assert sql(as_role(move.target, "joiner", "new"), "SELECT current_user") == [("joiner",)]


@slow
def test_checksums_match_while_a_large_table_is_written_to(move: Move) -> None:
    move.sql(
        """CREATE TABLE large AS SELECT id, repeat(md5(id::text), 30) AS note FROM generate_series(1, 40000) id;
           ALTER TABLE large ADD PRIMARY KEY (id); CREATE TABLE log (at timestamptz); GRANT ALL ON large, log TO app"""
    )
    move.start()
    change = "UPDATE large SET note = random() WHERE id = (SELECT 1 + (random() * 39000)::int)"
    with Writer(move.url("app"), lambda: change), Writer(move.url("app"), lambda: "INSERT INTO log VALUES (now())"):
        assert move.complete("--checksum-rate", "20")["progress"]["checksummed_tables"] == 2


@slow
@pytest.mark.skipif(not Path("/usr/share/i18n/locales/es_AR").exists(), reason="needs the sources of locales")
def test_money_arrives_from_a_source_with_another_format(ogel: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    source = Source()
    try:
        locale = source.dir / "es_AR.UTF-8"
        subprocess.run(["localedef", "-i", "es_AR", "-f", "UTF-8", locale], check=True)
        source.pg_ctl("stop")
        source.own_settings["lc_monetary"] = locale.name
        source.configure()
        with monkeypatch.context() as patch:
            patch.setenv("LOCPATH", str(source.dir))
            source.start()
        source.sql("CREATE TABLE price (id int PRIMARY KEY, amount money DEFAULT '1,50')", "postgres")
        source.sql("INSERT INTO price VALUES (1, 1234.56)", "postgres")
        assert run_import(ogel, source.url("postgres"), "-p", "money")[0] == 0
        source.sql("INSERT INTO price VALUES (2, -7654.32)", "postgres")
        status, result = run_import(ogel, "cutover", "-p", "money", "--yes")
        assert status == 0, result
        sql(result["connection_string"], "INSERT INTO price VALUES (3)")
        amounts = sql(result["connection_string"], "SELECT amount::numeric::text FROM price ORDER BY id")
        assert amounts == [("1234.56",), ("-7654.32",), ("1.50",)]
    finally:
        source.remove()


def test_the_target_of_an_open_import_is_not_suspended(ogel: Cluster) -> None:
    """An import that waits for its file has no session, as in its last step."""
    api = Api(ogel)
    started = api.ask("POST", "/ogel/v1/imports", {"new_project": "awake"})
    witness = api.create("witness")["project"]["id"]

    def endpoint(project: str) -> dict[str, Any]:
        return dict(api.ask("GET", f"/projects/{project}/endpoints")["endpoints"][0])

    for project, seconds in [(started["project"], 1), (witness, 5)]:
        path = f"/projects/{project}/endpoints/{endpoint(project)['id']}"
        api.ask("PATCH", path, {"endpoint": {"suspend_timeout_seconds": seconds}})
    sql(ogel.ogel("url", "-p", "witness")["connection_string"], "SELECT")
    wait_until(lambda: endpoint(witness)["current_state"] == "idle", "a compute that was used later is suspended")
    assert endpoint(started["project"])["current_state"] == "active"
    assert run_import(ogel, "abort", "-p", "awake")[0] == 0


@slow
def test_a_source_behind_a_proxy_can_be_reopened(ogel: Cluster) -> None:
    """The proxy's user name is not the name of a role."""
    owner = ogel.ogel("project", "create", "old")["connection_string"]
    ogel.ogel("project", "publish", "old")
    sql(owner, "CREATE DATABASE moved")
    url = f"{owner.rpartition('/')[0]}/moved"
    sql(url, ACCOUNT)
    assert run_import(ogel, url, "-p", "new")[1]["progress"]["state"] == "ready"
    notes = run_import(ogel, "cutover", "-p", "new", "--yes")[1]["progress"]["notes"]
    (undo,) = [one for note in notes for one in note["objects"] if one.startswith("ALTER DATABASE")]
    sql(owner, undo)
    assert sql(url, f"{PAY} RETURNING balance") == [(1,)]


@slow
def test_a_cutover_waits_for_a_long_backlog(move: Move) -> None:
    """The target needs 40 seconds for one transaction, and confirms nothing meanwhile."""
    move.sql(
        """CREATE FUNCTION delay() RETURNS bool
                RETURN pg_sleep((current_setting('session_replication_role') = 'replica')::int) IS NOT NULL;
            CREATE TABLE backlog (id int PRIMARY KEY CHECK (delay()))"""
    )
    move.start()
    move.sql("INSERT INTO backlog SELECT generate_series(1, 40)")
    move.complete()


def test_the_owner_cannot_add_code_to_the_objects_of_the_checksums(move: Move) -> None:
    """A superuser session writes to a table in the owner's database, so a trigger on it would run as a superuser."""
    move.sql(ACCOUNT)
    move.start()
    target = move.target
    ((gate,),) = sql(target, "SELECT subname FROM pg_subscription")
    body = "RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO own.callers VALUES (current_user); RETURN NULL; END'"
    sql(target, f"CREATE SCHEMA own; CREATE TABLE own.callers (name name); CREATE FUNCTION own.record() {body}")
    trigger = f"CREATE TRIGGER own AFTER INSERT ON {gate}.snapshot EXECUTE FUNCTION own.record()"

    def sessions(lock: str) -> list[tuple[Any, ...]]:
        return list(wait_until(lambda: sql(target, f"SELECT DISTINCT pid FROM pg_locks WHERE {lock}"), lock, 30))

    # The cutover first drops such a schema, but cannot see one that is not yet committed.
    with ThreadPoolExecutor() as pool, psycopg.connect(target) as owner:
        owner.execute(f"CREATE SCHEMA {gate}; CREATE TABLE {gate}.snapshot (lsn pg_lsn); {trigger}")
        refusal = pool.submit(move.refusal)
        sessions("locktype = 'transactionid' AND NOT granted")
    refusal.result()

    # The owner's lock delays the creation of the triggers, and the source's open transaction delays the snapshot.
    sql(target, f"CREATE SCHEMA {gate}; CREATE TABLE {gate}.snapshot (lsn pg_lsn); {trigger}")
    with ThreadPoolExecutor() as pool, psycopg.connect(move.source.conninfo(move.name)) as application:
        application.execute(PAY)
        with psycopg.connect(target) as owner:
            owner.execute("LOCK account IN ROW EXCLUSIVE MODE")
            cutover = pool.submit(move.cut_over)
            creator = sessions("relation = 'account'::regclass AND NOT granted")
        # Between two sessions, the owner could give the database's name to another database.
        assert sessions("locktype = 'advisory' AND mode = 'ExclusiveLock'") == creator
        assert sql(target, f"SELECT prosecdef FROM pg_proc WHERE pronamespace = '{gate}'::regnamespace") == [(False,)]
        for statement in (
            trigger,
            f"CREATE RULE own AS ON INSERT TO {gate}.snapshot DO INSERT INTO own.callers VALUES (current_user)",
            f"CREATE OR REPLACE FUNCTION {gate}.wait() {body}",
            f"ALTER SCHEMA {gate} RENAME TO moved",
            f"DROP TABLE {gate}.snapshot",
            f"SELECT pg_terminate_backend({creator[0][0]})",
        ):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                sql(target, statement)
    assert cutover.result()[1]["progress"]["checksummed_tables"] == 1
    assert (sql(target, "TABLE own.callers"), sql(target, "TABLE account")) == ([], [(1, 1)])
    assert sql(target, f"SELECT to_regnamespace('{gate}'), count(*) FROM pg_trigger") == [(None, 0)]


RELOADED = "CREATE TABLE reloaded AS SELECT {} AS id"
RELEASED_SCHEMA = f"""CREATE SCHEMA bank; CREATE TYPE bank.kind AS ENUM ('a'); {RELOADED.format(1)};
    CREATE TABLE account (id int UNIQUE, balance int); INSERT INTO account VALUES (1, 0)"""
# What the release e36cc6d6 records for that schema.
RELEASED_FINGERPRINT = {
    "table public.account": "97390ba1",
    "index public.account_id_key": "e41a44b2",
    "table public.reloaded": "9c50c799",
    "table constraint account_id_key on public.account": "34967973",
    "schema bank": "e19a5800",
    "type bank.kind": "7e90baf2",
    "type public.account": "d1f171b9",
    "type public.reloaded": "d1f171b9",
}


def start_as_released(ogel: Cluster, url: str) -> str:
    """Opens an import into the local project, and stores its state as e36cc6d6 does. Returns the target branch."""
    branch = str(run_import(ogel, url, "-p", "main")[1]["branch"])
    query = "SELECT rolname, shobj_description(oid, 'pg_authid')::json FROM pg_roles WHERE rolname ~ '^ogel_import_'"
    ((role, state),) = ogel.sql(query, branch=branch)
    for field in ("definitions", "roles", "storage", "mismatches", "unverified"):
        del state[field]
    comment = json.dumps(state | {"fingerprint": RELEASED_FINGERPRINT})
    ogel.sql(f"COMMENT ON ROLE {role} IS $json${comment}$json$", branch=branch)
    return branch


@slow
def test_an_import_that_the_last_release_opened_is_completed(move: Move) -> None:
    move.sql(f"{RELEASED_SCHEMA}; CREATE ROLE retiree LOGIN; CREATE ROLE clerk LOGIN PASSWORD 'old'")
    start_as_released(move.ogel, move.source.url(move.name))
    cutover = ["cutover", "-p", "main", "--yes"]
    move.sql("ALTER TYPE bank.kind RENAME VALUE 'a' TO 'b'")
    status, result = run_import(move.ogel, *cutover)
    assert (status, "bank.kind" in result["progress"]["error"]) == (1, True), result
    move.sql(
        f"""ALTER TYPE bank.kind RENAME VALUE 'b' TO 'a'; {PAY}; DROP TABLE reloaded; {RELOADED.format(2)};
            ALTER ROLE retiree NOLOGIN; ALTER ROLE clerk PASSWORD 'new'"""
    )
    status, result = run_import(move.ogel, *cutover)
    assert result["progress"]["state"] == "completed", result
    assert sql(result["connection_string"], "SELECT balance, reloaded.id FROM account, reloaded") == [(1, 2)]
    # That release recorded no roles, so their changes can only be reported.
    assert (status, sorted(left_out(result).splitlines())) == (3, ["role clerk: password", "role retiree: attributes"])
