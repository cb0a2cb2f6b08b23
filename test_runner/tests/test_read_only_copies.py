"""Static replicas and point-in-time queries refuse every write that they could not keep."""

from typing import Any

import psycopg
import pytest

from harness.cluster import PG_MAJOR, wait_until
from harness.keys import create_key, point_in_time_query
from harness.project import MakeProject, Project

READ_ONLY = "25006"
SCHEMA = """
    CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES; CREATE UNLOGGED TABLE u (id int);
    CREATE FUNCTION add_row() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (7) RETURNING id';
    ALTER ROLE CURRENT_USER SET default_transaction_read_only = off"""
ESCAPES = [
    "BEGIN READ WRITE",
    "BEGIN; SET TRANSACTION READ WRITE",
    "SET default_transaction_read_only = off; COMMIT; BEGIN",
    "BEGIN; SELECT set_config('transaction_read_only', 'off', true)",
]
WRITES = [
    "INSERT INTO t VALUES (2)",
    "INSERT INTO u VALUES (2)",
    "TRUNCATE t",
    "DROP TABLE IF EXISTS missing, t",
    "ALTER TABLE t ADD c int",
    "CREATE INDEX ON t (id)",
    "CREATE TABLE other (id int)",
    "CREATE ROLE other",
    "SELECT nextval('t_id_seq')",
    "SELECT lo_create(0)",
    "SELECT pg_logical_emit_message(true, 'outbox', 'event')",
    "EXPLAIN ANALYZE CREATE TABLE other AS SELECT 1",
    "CREATE TEMP TABLE mine AS SELECT add_row()",
    "CREATE TEMP TABLE mine AS WITH gone AS (DELETE FROM t RETURNING id) TABLE gone",
    "CREATE TEMP TABLE mine AS SELECT 1; ALTER TABLE mine ADD c int DEFAULT nextval('t_id_seq')",
    "CREATE TEMP TABLE mine (id int); DELETE FROM t",
    "PREPARE TRANSACTION 'later'",
]
# A read-only transaction on a primary accepts these, but a standby does not.
REFUSED_BY_A_STANDBY = ["NOTIFY news", "SELECT pg_notify('news', '')", "LISTEN news", "CLUSTER t USING t_pkey"]
REFUSED_BY_A_STANDBY += ["VACUUM FULL t", "VACUUM", "ANALYZE t", "REINDEX TABLE t", "REINDEX SCHEMA public"]
# It writes without the executor.
REFUSED_BY_A_STANDBY += ["SELECT pg_restore_relation_stats('schemaname', 'public', 'relname', 't', 'relpages', 7)"] * (
    PG_MAJOR >= 18
)
TEMPORARY = """
    DROP TABLE IF EXISTS mine; CREATE TEMP TABLE mine (id serial PRIMARY KEY, note text);
    CREATE INDEX ON mine (note); ALTER TABLE mine ADD c int DEFAULT 5; TRUNCATE mine; INSERT INTO mine DEFAULT VALUES;
    CREATE TEMP VIEW joined AS SELECT c FROM mine JOIN t USING (id); SELECT * INTO TEMP result FROM joined;
    ANALYZE result; REINDEX TABLE mine; CLUSTER mine USING mine_pkey; DROP TABLE mine CASCADE"""


def sqlstate(session: psycopg.Connection[Any], statement: str) -> str | None:
    try:
        session.execute(statement.encode())
    except psycopg.Error as error:
        return error.sqlstate
    return None


def check_read_only(url: str) -> None:
    with psycopg.connect(url, autocommit=True) as session:
        for escape in ESCAPES:
            for write in WRITES:
                session.execute(escape.encode())
                with pytest.raises(psycopg.Error) as raised:
                    session.execute(write.encode())
                assert raised.value.sqlstate == READ_ONLY, (escape, write, raised.value)
                session.execute("ROLLBACK")
        assert {one: sqlstate(session, one) for one in REFUSED_BY_A_STANDBY} == dict.fromkeys(
            REFUSED_BY_A_STANDBY, READ_ONLY
        )
        assert sqlstate(session, "SELECT pg_create_logical_replication_slot('mine', 'pgoutput')") in {"0A000", "42501"}
        paused = "SELECT pg_is_wal_replay_paused(), pg_get_wal_replay_pause_state()"
        assert session.execute(paused).fetchall() == [(True, "paused")]
        for statement in [TEMPORARY, "INSERT INTO result VALUES (5)", "VACUUM FULL result", "DISCARD TEMP", TEMPORARY]:
            session.execute(statement.encode())
        session.execute("BEGIN READ WRITE")
        assert session.execute("SELECT id, c, pg_is_in_recovery() FROM t, result").fetchall() == [(1, 5, True)]
    for kind in ("primary", "read-write"):
        with pytest.raises(psycopg.OperationalError, match=r"hot standby|read-only"):
            psycopg.connect(url, target_session_attrs=kind)
    psycopg.connect(url, target_session_attrs="standby").close()


def test_clients_cannot_write_to_a_copy(make_project: MakeProject) -> None:
    project = make_project(max_prepared_transactions="2", wal_level="logical")
    project.sql(SCHEMA)
    static = project.ogel("replica", "create", "--static")["connection_string"]
    check_read_only(static)
    with pytest.raises(psycopg.OperationalError, match="does not support replication"):
        psycopg.connect(static, replication="database")
    assert project.run("replica", "create", "--static", "--pg-setting", "ogel.read_only=off").returncode == 1
    with point_in_time_query(create_key(project.api, "reader", "--right", "read"), project.id, "main") as copy:
        check_read_only(copy)


def test_copies_do_not_appear_as_the_primary_in_the_charts(project: Project) -> None:
    def marks() -> list[str]:
        series: dict[str, Any] = project.api.ask("GET", f"/ogel/v1/projects/{project.id}/branches/main/series")
        return [mark["text"] for mark in series["marks"] if mark["text"].startswith("Awake")]

    before = wait_until(marks, "the project's creation is marked")
    project.ogel("replica", "create", "--static")
    project.ogel("compute", "restart")
    # Starts are marked in order.
    found = wait_until(lambda: (texts := marks())[-1] != before[-1] and texts, "the restart is marked")
    assert len(found) == len(before) + 1, found
