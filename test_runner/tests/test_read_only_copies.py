"""Static replicas and point-in-time queries refuse every write that they could not keep."""

from typing import Any

import psycopg
import pytest

from harness.cluster import wait_until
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
TEMPORARY = """
    DROP TABLE IF EXISTS mine; CREATE TEMP TABLE mine (id serial PRIMARY KEY, note text);
    CREATE INDEX ON mine (note); ALTER TABLE mine ADD c int DEFAULT 5; TRUNCATE mine; INSERT INTO mine DEFAULT VALUES;
    CREATE TEMP VIEW joined AS SELECT c FROM mine JOIN t USING (id); SELECT * INTO TEMP result FROM joined;
    ANALYZE result; DROP TABLE mine CASCADE"""


def check_read_only(url: str) -> None:
    with psycopg.connect(url, autocommit=True) as session:
        for escape in ESCAPES:
            for write in WRITES:
                session.execute(escape.encode())
                with pytest.raises(psycopg.Error) as raised:
                    session.execute(write.encode())
                assert raised.value.sqlstate == READ_ONLY, (escape, write, raised.value)
                session.execute("ROLLBACK")
        session.execute(TEMPORARY)
        session.execute("BEGIN READ WRITE")
        assert session.execute("SELECT id, c, pg_is_in_recovery() FROM t, result").fetchall() == [(1, 5, True)]
    for kind in ("primary", "read-write"):
        with pytest.raises(psycopg.OperationalError, match=r"hot standby|read-only"):
            psycopg.connect(url, target_session_attrs=kind)
    psycopg.connect(url, target_session_attrs="standby").close()


def test_clients_cannot_write_to_a_copy(make_project: MakeProject) -> None:
    project = make_project(max_prepared_transactions="2")
    project.sql(SCHEMA)
    check_read_only(project.ogel("replica", "create", "--static")["connection_string"])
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
