"""The import process copies a running server, and cuts over only if nothing is lost. No cluster is needed."""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import psycopg
import pytest

from harness.cluster import PG_MAJOR, wait_until
from harness.import_job import DATABASE, Job, Progress, Server, drop_databases, named, outcome, running
from harness.imports import ACCOUNT, PAY, Source, Writer, differences, sql


@pytest.fixture(scope="module")
def target() -> Iterator[Server]:
    with running(Server()) as server:
        yield server


@pytest.fixture(scope="module")
def source() -> Iterator[Source]:
    """It has the target's version, because only a compute ignores the option `pg_attver` in a dump of version 17."""
    with running(Source(PG_MAJOR, scram_iterations="1")) as server:
        server.sql("CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE ROLE manager LOGIN PASSWORD 'secret'", "postgres")
        yield server


class Move:
    """A new database of the source, and its latest import."""

    job: Job

    def __init__(self, source: Source, server: Server) -> None:
        self.source, self.server, self.target = source, server, server.url()
        self.name = f"db{secrets.token_hex(4)}"
        source.sql(f"CREATE DATABASE {self.name}", "postgres")

    def sql(self, query: str) -> list[tuple[Any, ...]]:
        return self.source.sql(query, self.name)

    def url(self, role: str) -> str:
        return self.source.url(self.name, role, "secret")

    def begin(self, url: str | None = None, **options: Any) -> Progress:
        self.server.reset()
        self.job = Job(self.server, source=url or self.source.url(self.name), options=options)
        return self.job.run()

    def start(self, url: str | None = None) -> None:
        progress = self.begin(url)
        assert progress["state"] == "ready", progress["error"]

    def cut_over(self) -> Progress:
        """After a refusal, the import returns to replicating, as the control plane makes it do."""
        status = self.job.status(goal="cutover")
        if status["is_cutover_refused"]:
            assert self.job.run()["state"] == "ready"
        return dict(status["progress"])

    def complete(self) -> None:
        """Cuts over, and compares the dumps of both sides."""
        progress = self.cut_over()
        assert outcome(progress) == "completed", json.dumps(progress)
        self.source.allow_connections(self.name)
        assert differences(self.source.conninfo(self.name), self.target) == []

    def refusal(self) -> str:
        progress = self.cut_over()
        assert outcome(progress) == "ready", json.dumps(progress)
        return str(progress["error"])


@pytest.fixture
def move(source: Source, target: Server) -> Iterator[Move]:
    move = Move(source, target)
    yield move
    if source.sql("TABLE pg_replication_slots", "postgres"):
        move.job.run(goal="abort")
    drop_databases(source)


def test_the_cutover_closes_the_source_to_superusers(move: Move) -> None:
    move.sql(ACCOUNT)
    move.start()
    with Writer(move.source.url(move.name), lambda: PAY, is_read_write=True) as writer:
        progress = move.cut_over()
        assert (outcome(progress), progress["unverified"]) == ("completed", []), progress
        writer.wait_for_failure()
    (undo,) = [one for one in named(progress, "notes") if one.startswith("ALTER DATABASE")]
    move.source.sql(undo, "postgres")
    assert move.sql("TABLE account") == sql(move.target, "TABLE account")
    move.sql(PAY)


def test_a_source_that_cannot_be_closed_needs_stopped_writers(move: Move) -> None:
    move.source.sql("ALTER DATABASE template1 ALLOW_CONNECTIONS false", "postgres")
    move.source.sql(ACCOUNT, "postgres")
    try:
        move.start(move.source.url("postgres"))
        assert "--source-stopped" in move.refusal()
        move.source.sql(PAY, "postgres")
        assert move.job.run(goal="cutover", cutover={"source_stopped": True})["state"] == "completed"
        assert sql(move.target, "TABLE account") == [(1, 1)]
    finally:
        reopen = "ALTER DATABASE template1 ALLOW_CONNECTIONS true; ALTER DATABASE postgres RESET ALL"
        move.source.sql(f"SET transaction_read_only = off; DROP TABLE account; {reopen}", "postgres")


def test_a_cutover_that_is_interrupted_after_the_switch_closes_the_source(move: Move) -> None:
    move.sql(ACCOUNT)
    move.start()
    superuser, order = move.server.conninfo(DATABASE), {"goal": "cutover", "cutover": {"skip_checksums": True}}
    ((subscription,),) = sql(superuser, "SELECT subname FROM pg_subscription")
    waiting = "SELECT pid FROM pg_locks WHERE NOT granted AND classid = 'pg_subscription'::regclass"
    with psycopg.connect(superuser) as holder:
        holder.execute(f"COMMENT ON SUBSCRIPTION {subscription} IS NULL")
        with move.job.process(**order):
            wait_until(lambda: sql(superuser, waiting), "the cutover removes the subscription")
    # A process that resumes the cutover opens the source for its own connection, and can be killed then.
    move.source.allow_connections(move.name)
    assert outcome(move.job.run(**order)) == "completed"
    with pytest.raises(psycopg.OperationalError):
        move.sql("SELECT")


def test_a_superuser_that_writes_during_the_copy_prevents_success(move: Move) -> None:
    move.sql(ACCOUNT.replace("TABLE", "UNLOGGED TABLE"))
    move.sql(f"GRANT ALL ON account TO app; ALTER DATABASE {move.name} CONNECTION LIMIT 7")
    move.start()
    with Writer(move.source.url(move.name), lambda: PAY, is_read_write=True):
        progress = move.cut_over()
    if outcome(progress) == "ready":
        sql(move.url("app"), PAY)
        assert move.sql("SELECT datconnlimit FROM pg_database WHERE datname = current_database()") == [(7,)]
        settings = "pg_db_role_setting JOIN pg_database ON oid = setdatabase WHERE datname = current_database()"
        assert move.sql(f"SELECT setconfig FROM {settings}") == []
        move.complete()
    else:
        move.source.allow_connections(move.name)
        assert (outcome(progress), move.sql("TABLE account")) == ("completed", sql(move.target, "TABLE account"))


def test_the_target_does_not_store_the_password_of_the_source(move: Move) -> None:
    password = r"pass:word\of the source"
    move.sql(f"{ACCOUNT}; CREATE ROLE copier LOGIN SUPERUSER PASSWORD '{password}'")
    try:
        move.start(move.source.url(move.name, "copier", quote(password)))
        move.sql(PAY)
        wait_until(lambda: sql(move.target, "TABLE account") == [(1, 1)], "the change is replicated")
        ((stored,),) = sql(move.server.conninfo(DATABASE), "SELECT subconninfo FROM pg_subscription")
        assert move.cut_over()["state"] == "completed"
        assert ("pass:word" in stored, list(move.server.data.glob("*.pgpass"))) == (False, [])
    finally:
        drop_databases(move.source)
        move.source.sql("DROP ROLE copier", "postgres")


def test_an_ordinary_role_closes_the_source_to_its_own_application(move: Move) -> None:
    move.sql(f"ALTER DATABASE {move.name} OWNER TO manager")
    sql(move.url("manager"), ACCOUNT)
    move.sql("ALTER ROLE manager REPLICATION")
    try:
        move.start(move.url("manager"))
        with Writer(move.url("manager"), lambda: PAY, is_read_write=True) as writer:
            progress = move.cut_over()
            assert (progress["state"], progress["mismatches"], progress["warnings"]) == ("completed", [], []), progress
            writer.wait_for_failure()
    finally:
        move.source.sql("ALTER ROLE manager NOREPLICATION", "postgres")
    move.source.allow_connections(move.name)
    assert differences(move.source.conninfo(move.name), move.target) == []
    (undo,) = [one for one in named(progress, "notes") if one.startswith("ALTER DATABASE")]
    sql(move.source.url("postgres", "manager", "secret"), undo)
    sql(move.url("manager"), PAY)


def test_a_changed_definition_is_refused_until_it_is_undone(move: Move) -> None:
    move.sql(f"{ACCOUNT}; CREATE SEQUENCE ticket")
    move.start()
    default = "ALTER DEFAULT PRIVILEGES"
    changes = {
        "ticket": ("ALTER SEQUENCE ticket INCREMENT 5", "ALTER SEQUENCE ticket INCREMENT 1"),
        "work_mem": (f"ALTER DATABASE {move.name} SET work_mem = '9MB'", f"ALTER DATABASE {move.name} RESET work_mem"),
        "default priv": (f"{default} GRANT SELECT ON TABLES TO app", f"{default} REVOKE SELECT ON TABLES FROM app"),
        "balance": ("GRANT SELECT (balance) ON account TO app", "REVOKE SELECT (balance) ON account FROM app"),
    }
    for name, (change, undo) in changes.items():
        move.sql(change)
        assert name in move.refusal()
        move.sql(undo)
    move.complete()


def test_differences_that_keep_the_row_count_are_found(move: Move) -> None:
    move.sql(
        f"""{ACCOUNT}; GRANT SELECT ON account TO app; CREATE INDEX by_balance ON account (balance);
            CREATE TABLE large AS SELECT id, repeat(md5(id::text), 30) AS note FROM generate_series(1, 40000) id;
            CREATE TABLE swapped AS SELECT id, id AS other FROM generate_series(1, 2) id;
            CREATE TABLE emptied AS SELECT NULL::text AS note"""
    )
    move.start()
    sql(
        move.target,
        """UPDATE large SET note = 'x' WHERE id = 39999; UPDATE swapped SET other = 3 - other;
           UPDATE emptied SET note = ''; REVOKE SELECT ON account FROM app; DROP INDEX by_balance;
           ALTER ROLE app NOLOGIN""",
    )
    error = move.refusal()
    assert [name for name in ["large", "swapped", "emptied", "account"] if name in error] == [
        "large",
        "swapped",
        "emptied",
    ]
    progress = move.cut_over()
    assert (outcome(progress), progress["checksummed_tables"]) == ("incomplete", 4), progress
    assert sorted(named(progress, "left_out")) == [
        "index public.by_balance",
        "role app: attributes",
        "table public.account",
    ]


# A schema, and a change during replication.
CONSTRAINTS = {
    "foreign key": (
        """CREATE TABLE batch (id int PRIMARY KEY); INSERT INTO batch VALUES (1);
           CREATE TABLE event (id int PRIMARY KEY, batch int REFERENCES batch) PARTITION BY RANGE (id);
           CREATE TABLE event_rest PARTITION OF event DEFAULT; INSERT INTO event VALUES (1, 1);
           CREATE UNLOGGED TABLE draft (batch int REFERENCES batch)""",
        "TRUNCATE batch, event, draft; INSERT INTO batch VALUES (2)",
    ),
    "function": (
        """CREATE FUNCTION tidy(t text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower(t)';
           CREATE FUNCTION is_tidy(t text) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN tidy(t) = t; END';
           CREATE TABLE tag (name text PRIMARY KEY CHECK (is_tidy(name)))""",
        "INSERT INTO tag VALUES ('a')",
    ),
    "not valid": (
        """CREATE TABLE log (level int, body json); INSERT INTO log VALUES (-1, '{}');
           ALTER TABLE log ADD CONSTRAINT positive CHECK (level > 0) NOT VALID;
           COMMENT ON CONSTRAINT positive ON log IS 'for new rows'""",
        "INSERT INTO log VALUES (1, '{}')",
    ),
}


@pytest.mark.parametrize(("schema", "change"), CONSTRAINTS.values(), ids=CONSTRAINTS)
def test_constraints_obstruct_neither_replication_nor_the_copy(move: Move, schema: str, change: str) -> None:
    move.sql(schema)
    move.start()
    move.sql(change)
    move.complete()


def test_a_keyless_table_keeps_the_right_one_of_two_equal_rows(move: Move) -> None:
    move.sql("CREATE EXTENSION citext; CREATE DOMAIN word AS citext; CREATE TABLE person (name word)")
    move.sql("INSERT INTO person VALUES ('Ann'), ('ann')")
    move.start()
    move.sql("DELETE FROM person WHERE name::text = 'ann'")
    move.complete()


def test_a_second_import_does_not_copy_the_fence(move: Move) -> None:
    move.sql(f"{ACCOUNT}; GRANT ALL ON account TO app; ALTER DATABASE {move.name} CONNECTION LIMIT 7")
    move.start()
    move.complete()
    move.start()
    assert outcome(move.cut_over()) == "completed"
    sql(move.target, PAY)
    assert sql(move.target, "SELECT datconnlimit FROM pg_database WHERE datname = current_database()") == [(7,)]
    with pytest.raises(psycopg.OperationalError):
        move.sql("SELECT")
    move.source.allow_connections(move.name)
    move.start()
    progress = move.job.run(goal="abort")
    assert outcome(progress) == "aborted", progress["error"]
    with pytest.raises(psycopg.OperationalError):
        sql(move.url("app"), "SELECT")


def test_the_check_names_objects_that_need_a_missing_extension(move: Move) -> None:
    move.sql(
        """CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw; CREATE EXTENSION refint;
           CREATE SCHEMA "Own"; CREATE TABLE "Own".t (id int);
           CREATE TRIGGER check_row AFTER UPDATE ON "Own".t FOR EACH ROW EXECUTE FUNCTION check_primary_key()"""
    )
    progress = move.begin(check_only=True)
    assert (outcome(progress), "check_row" in progress["error"]) == ("failed", True), progress
    assert outcome(move.begin(check_only=True, exclude_schemas=["Own"])) == "incomplete"


def test_comments_of_an_sql_ascii_database_keep_their_bytes(move: Move) -> None:
    move.source.sql(f"DROP DATABASE {move.name}", "postgres")
    move.source.sql(f"CREATE DATABASE {move.name} ENCODING SQL_ASCII TEMPLATE template0", "postgres")
    move.sql(rf"{ACCOUNT}; COMMENT ON TABLE account IS E'caf\351'")
    move.start()
    assert outcome(move.cut_over()) == "completed"
    assert sql(move.target, "SELECT convert_to(obj_description('account'::regclass), 'SQL_ASCII')") == [(b"caf\xe9",)]


def test_differences_in_binary_values_are_found(move: Move) -> None:
    values = {"kept": "'a'", "flipped": "'a'", "emptied": "NULL"}
    move.sql("; ".join(f"CREATE TABLE {name} AS SELECT {value}::bytea AS body" for name, value in values.items()))
    move.start()
    sql(move.target, "UPDATE flipped SET body = 'b'; UPDATE emptied SET body = ''")
    error = move.refusal()
    assert [name for name in values if name in error] == ["flipped", "emptied"]


def test_a_changed_password_replaces_the_old_one(move: Move) -> None:
    move.sql(f"{ACCOUNT}; CREATE ROLE rotated LOGIN PASSWORD 'old'")
    move.start()
    move.sql("ALTER ROLE rotated PASSWORD 'new'")
    move.complete()
    assert sql(move.server.url(DATABASE, "rotated", "new"), "SELECT current_user") == [("rotated",)]
    with pytest.raises(psycopg.OperationalError):
        sql(move.server.url(DATABASE, "rotated", "old"), "SELECT")


@pytest.mark.parametrize(
    "change",
    [
        f"DROP TABLE account; {ACCOUNT}; {PAY}",
        "ALTER TABLE account ALTER balance TYPE int USING balance + 1",
    ],
    ids=["reloaded", "rewritten"],
)
def test_a_replaced_table_arrives_with_the_default_options(move: Move, change: str) -> None:
    move.sql(ACCOUNT)
    move.start()
    move.sql(change)
    assert (outcome(move.cut_over()), sql(move.target, "TABLE account")) == ("completed", [(1, 1)])


def test_a_subscription_of_the_source_prevents_the_cutover(move: Move) -> None:
    move.sql(ACCOUNT)
    move.sql(
        f"""CREATE SUBSCRIPTION inflow CONNECTION '{move.source.url("postgres")}' PUBLICATION absent
            WITH (connect = false); ALTER SUBSCRIPTION inflow ENABLE"""
    )
    try:
        move.start()
        assert "inflow" in move.refusal()
        move.sql(PAY)
    finally:
        move.sql("SET transaction_read_only = off; ALTER SUBSCRIPTION inflow DISABLE")
    assert move.cut_over()["state"] == "completed"
    assert sql(move.target, "TABLE account") == [(1, 1)]


def test_a_sequence_that_is_behind_its_column_is_reported(move: Move) -> None:
    move.sql(
        """CREATE TABLE "Behind" ("Id" serial PRIMARY KEY); INSERT INTO "Behind" VALUES (1);
           CREATE TABLE level (id bigint GENERATED ALWAYS AS IDENTITY); INSERT INTO level DEFAULT VALUES;
           CREATE TABLE empty (id serial)"""
    )
    move.start()
    assert [name for name in named(move.cut_over(), "notes") if "_seq" in name] == ['public."Behind_Id_seq"']
