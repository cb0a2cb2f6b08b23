"""Undo and merge in databases with publications, privileges, migrations and concurrent writers.

The cases that need no cluster are in control-plane/operations/src/history/tests/.
"""

from __future__ import annotations

import json
import os
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.cluster import RELEASE, Cluster, row, wait_until
from harness.marks import first_in_ci
from harness.row_history import Failed, Project, commit, position, rows

# The ledger of the releases that kept it in a table.
LEDGER_TABLE = """CREATE SCHEMA ogel_history;
    CREATE TABLE ogel_history.applied (
        operation text, source text, lsn pg_lsn, relation text,
        xid int8 NOT NULL DEFAULT pg_current_xact_id()::text::int8,
        applied_at timestamptz NOT NULL DEFAULT now(), applied_by text NOT NULL DEFAULT session_user,
        PRIMARY KEY (operation, source, lsn, relation))"""


@pytest.fixture(scope="module")
def shop(module_cluster: Cluster) -> Project:
    project = Project(module_cluster.up(), "shop")
    module_cluster.ogel("project", "publish", project.name)
    with project.connect() as db:
        db.execute("CREATE ROLE web")
    return project


@pytest.fixture
def db(shop: Project) -> Iterator[psycopg.Connection]:
    with shop.connect() as connection:
        yield connection


def run(project: Project, *args: object) -> tuple[int, dict[str, Any]]:
    """The exit status and the report of an undo or merge."""
    done = project.run("--json", *map(str, args), "--yes")
    return done.returncode, json.loads(done.stdout or "{}")


def failure(project: Project, xid: int, branch: str = "main") -> str:
    with pytest.raises(Failed) as failed:
        project.undo(xid, branch)
    return failed.value.code


def test_an_undo_adds_no_table_to_a_publication(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE published (id int PRIMARY KEY); INSERT INTO published VALUES (1)")
    db.execute("CREATE PUBLICATION everything FOR ALL TABLES")
    before, xid = rows(db, "pg_publication_tables"), commit(db, "DELETE FROM published")
    report = shop.undo(xid)
    after = rows(db, "pg_publication_tables")
    db.execute("DROP PUBLICATION everything")
    assert (after, rows(db, "published")) == (before, [(1,)])
    assert row(db, f"SELECT xid FROM ogel_history.applied WHERE source = '{xid}'") == (report["xid"],)


@pytest.mark.slow
def test_the_ledger_of_an_earlier_release_is_honored(module_cluster: Cluster) -> None:
    project = Project(module_cluster.up(), "earlier")
    insert = "INSERT INTO ogel_history.applied (operation, source, lsn, relation) VALUES"
    with project.connect() as db:
        db.execute("CREATE TABLE t AS SELECT 1 id; CREATE TABLE log (id int)")
        timeline = project.ogel("branch", "create", "dev")["timeline"]
        with project.connect("dev") as dev:
            dev.execute("INSERT INTO log VALUES (1)")
            merged_at = position(dev)
            dev.execute("INSERT INTO log VALUES (2)")
        xid = commit(db, "DELETE FROM t")
        lsn = project.ogel("history", "--limit", "1")["transactions"][0]["lsn"]
        undo = commit(db, f"{LEDGER_TABLE}; INSERT INTO t VALUES (1); {insert} ('undo', '{xid}', '{lsn}', '')")
        db.execute(f"INSERT INTO log VALUES (1); {insert} ('merge', '{timeline}', '{merged_at}', 'public.log')")

        assert failure(project, xid) == "ALREADY_UNDONE"
        assert project.merge("dev")["outcome"] == "applied"
        assert (failure(project, xid), rows(db, "log")) == ("ALREADY_UNDONE", [(1,), (2,)])
        assert row(db, "SELECT count(*) FROM ogel_history.applied") == (3,)
        with pytest.raises(psycopg.DatabaseError):
            db.execute(f"{insert} ('undo', '1', '0/1', '')")
        redo = project.undo(undo)["xid"]
        assert rows(db, "t") == []
        project.undo(xid)
        assert (failure(project, redo), rows(db, "t")) == ("NOT_ALLOWED", [(1,)])


def test_restored_objects_have_their_old_privileges(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE SCHEMA hr; ALTER DEFAULT PRIVILEGES IN SCHEMA hr GRANT ALL ON TABLES TO web;
        CREATE TABLE hr.salaries (id int, grade varchar(5) CHECK (grade IN ('a', 'b') AND id BETWEEN 1 AND 9));
        REVOKE ALL ON hr.salaries FROM web; GRANT SELECT (id) ON hr.salaries TO web""")
    assert shop.undo(commit(db, "DROP TABLE hr.salaries"))["warnings"] == []
    allowed = "SELECT has_table_privilege('web', t, 'SELECT'), has_column_privilege('web', t, 'id', 'SELECT')"
    assert row(db, f"{allowed} FROM (VALUES ('hr.salaries')) v(t)") == (False, True)


def test_privileges_keep_their_grantor(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE ROLE "Head clerk"; GRANT "Head clerk" TO CURRENT_USER; CREATE TABLE slips (amount int);
        GRANT SELECT, UPDATE ON slips TO "Head clerk" WITH GRANT OPTION;
        SET ROLE "Head clerk"; GRANT SELECT, UPDATE (amount) ON slips TO web; RESET ROLE""")
    query = """SELECT ARRAY(SELECT unnest(relacl || attacl)::text ORDER BY 1) FROM pg_class c
        JOIN pg_attribute ON (attrelid, attnum) = (c.oid, 1) WHERE c.oid = 'slips'::regclass"""
    before = row(db, query)
    shop.undo(commit(db, "DROP TABLE slips"))
    assert row(db, query) == before


def test_privileges_are_restored_although_another_role_has_the_grant_option(
    shop: Project, db: psycopg.Connection
) -> None:
    db.execute("""CREATE ROLE clerk; CREATE ROLE payroll; GRANT clerk, payroll TO CURRENT_USER;
        CREATE SCHEMA pay; GRANT ALL ON SCHEMA pay TO payroll;
        ALTER DEFAULT PRIVILEGES IN SCHEMA pay GRANT SELECT ON TABLES TO web;
        CREATE TABLE pay.slips (); REVOKE ALL ON pay.slips FROM web; GRANT INSERT ON pay.slips TO web;
        GRANT SELECT, INSERT ON pay.slips TO clerk WITH GRANT OPTION; ALTER TABLE pay.slips OWNER TO payroll""")
    query = "SELECT ARRAY(SELECT unnest(relacl)::text ORDER BY 1) FROM pg_class WHERE oid = 'pay.slips'::regclass"
    before = row(db, query)
    shop.undo(commit(db, "DROP TABLE pay.slips"))
    assert row(db, query) == before


@pytest.mark.parametrize("recreated", first_in_ci("at_once", "never", "later"))
def test_the_schema_public_is_restored(shop: Project, recreated: str) -> None:
    schema = """SELECT nspowner, ARRAY(SELECT unnest(nspacl)::text ORDER BY 1), obj_description(oid, 'pg_namespace')
        FROM pg_namespace WHERE nspname = 'public'"""
    project = Project(shop.cluster, f"public-{recreated.replace('_', '-')}")
    with project.connect() as db:
        db.execute(Path(__file__).with_name("undo_objects.sql").read_text())
        before = row(db, schema)
        xid = commit(db, "DROP SCHEMA public CASCADE" + "; CREATE SCHEMA public" * (recreated == "at_once"))
        if recreated == "later":
            db.execute("CREATE SCHEMA public")
        report = project.undo(xid)
        assert (row(db, schema), rows(db, "names")) == (before, [("Ann",)])
        assert ["citext" in warning for warning in report["warnings"]] == [True]
        if recreated == "never":
            project.undo(report["xid"])
            assert db.execute(schema).fetchall() == []


@pytest.mark.slow
def test_a_schema_is_restored_with_the_table_of_another_role(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE ROLE seller; GRANT seller TO CURRENT_USER; CREATE SCHEMA "Sales"; CREATE TABLE "Sales".t ();
        GRANT CREATE ON SCHEMA "Sales" TO seller; ALTER TABLE "Sales".t OWNER TO seller;
        REVOKE CREATE ON SCHEMA "Sales" FROM seller""")
    shop.undo(commit(db, 'DROP SCHEMA "Sales" CASCADE'))
    query = "SELECT tableowner, has_schema_privilege(tableowner, schemaname, 'CREATE') FROM pg_tables"
    assert row(db, f"{query} WHERE schemaname = 'Sales'") == ("seller", False)


def test_a_restored_object_that_would_differ_is_refused(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE base (price int); CREATE VIEW prices AS TABLE base; CREATE TABLE heir () INHERITS (base)")
    view, heir = commit(db, "DROP VIEW prices"), commit(db, "DROP TABLE heir")
    db.execute("ALTER TABLE base RENAME price TO old_price; ALTER TABLE base ADD price int")
    assert (run(shop, "undo", view)[0], run(shop, "undo", heir)[0]) == (3, 1)
    assert row(db, "SELECT to_regclass('prices'), to_regclass('heir')") == (None, None)


@pytest.mark.parametrize("rewrite", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_restored_rows_follow_later_migrations(shop: Project, db: psycopg.Connection, rewrite: bool) -> None:
    table = f"migrated_{rewrite}"
    db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, price int, gone int)")
    db.execute(f"INSERT INTO {table} VALUES (1, 5, 0), (2, 5, 0)")
    xid = commit(db, f"DELETE FROM {table} WHERE id = 1; INSERT INTO {table} VALUES (3, 0, 0)")
    for change in (
        "ADD plan text DEFAULT 'legacy', ALTER plan SET DEFAULT 'trial'",
        "ADD active bool NOT NULL DEFAULT true",
        "ALTER active DROP DEFAULT",
        "RENAME price TO old_price",
        "ADD price int, DROP gone",
    ):
        db.execute(f"ALTER TABLE {table} {change}")
    if rewrite:
        db.execute(f"VACUUM FULL {table}")
    warnings = " ".join(shop.undo(xid)["warnings"])
    assert rows(db, table) == [(1, 5, "legacy", True, None), (2, 5, "legacy", True, None)]
    assert all(f".{column} " in warnings for column in ("plan", "active", "price", "gone"))


CONVERT, RENAME = "ALTER TABLE {} ALTER id TYPE int USING id + 1", "ALTER TABLE {} RENAME id TO number"
REFILL = "INSERT INTO {} TABLE {}_copy"
KEYED, KEYLESS = "CREATE TABLE {} (id int PRIMARY KEY)", "CREATE TABLE {} (id int)"
# A table, and the transactions after the one that is undone. "undo" reverses the previous one.
HIDDEN_CONVERSIONS = {
    "before_drop": (KEYED, [CONVERT, "DROP TABLE {}", "undo"]),
    "after_drop": (KEYED, ["DROP TABLE {}", "undo", CONVERT]),
    "renamed_after_drop": (
        "CREATE TABLE {} (number int PRIMARY KEY)",
        ["DROP TABLE {}", "undo", "ALTER TABLE {} RENAME number TO id", CONVERT, RENAME],
    ),
    "swapped": (
        KEYED,
        [
            "CREATE TABLE {}_new (LIKE {} INCLUDING ALL); INSERT INTO {}_new TABLE {}",
            CONVERT.replace("{}", "{}_new"),
            "DROP TABLE {}; ALTER TABLE {}_new RENAME TO {}",
        ],
    ),
    "no_key": (KEYLESS, [CONVERT, RENAME]),
    "no_key_at_once": (KEYLESS, [f"{CONVERT}; {RENAME}"]),
    "no_key_with_default": ("CREATE TABLE {} (); ALTER TABLE {} ADD id int DEFAULT 0", [CONVERT]),
    "key_in_between": (
        KEYLESS,
        ["ALTER TABLE {} ADD pk serial PRIMARY KEY", f"{CONVERT}; {RENAME}", "ALTER TABLE {} DROP pk"],
    ),
    "emptied": (KEYLESS, [f"{CONVERT}; {RENAME}; CREATE TABLE {{}}_copy AS TABLE {{}}; DELETE FROM {{}}", REFILL]),
    "unlogged": (KEYLESS, ["ALTER TABLE {} SET UNLOGGED", f"{CONVERT}; {RENAME}", "ALTER TABLE {} SET LOGGED"]),
    "unlogged_with_default": (
        "CREATE TABLE {} (); ALTER TABLE {} ADD id int DEFAULT 0",
        ["ALTER TABLE {} SET UNLOGGED", CONVERT, "ALTER TABLE {} SET LOGGED"],
    ),
}
# One transaction rewrites the table and alters a column that has neither a default nor a key.
INDISTINGUISHABLE = {"no_key_at_once", "key_in_between", "emptied", "unlogged"}


@pytest.mark.parametrize("is_converted", first_in_ci(True, False))
@pytest.mark.parametrize("case", first_in_ci(*HIDDEN_CONVERSIONS))
def test_r4_the_history_shows_a_hidden_conversion(
    shop: Project, db: psycopg.Connection, case: str, is_converted: bool
) -> None:
    """Without the conversion, the same transaction rewrites the table by adding a column with a volatile default."""
    table, (definition, steps) = f"{case}_{is_converted}".lower(), HIDDEN_CONVERSIONS[case]
    db.execute(f"{definition}; INSERT INTO {table} VALUES (1)".replace("{}", table))
    xid = last = commit(db, f"INSERT INTO {table} VALUES (2)")
    conversion = CONVERT.removeprefix("ALTER TABLE {} ")
    rewritten = "{}_new" if case == "swapped" else "{}"
    rewrite = conversion if is_converted else f"ADD lot float DEFAULT random(); ALTER TABLE {rewritten} DROP lot"
    for step in steps:
        if step == "undo":
            shop.undo(last)
        else:
            last = commit(db, step.replace(conversion, rewrite).replace("{}", table))
    if is_converted:
        assert (failure(shop, xid), rows(db, table)) == ("NOT_ALLOWED", [(2,), (3,)])
    elif case in INDISTINGUISHABLE:
        assert (failure(shop, xid), rows(db, table)) == ("NOT_ALLOWED", [(1,), (2,)])
    else:
        is_recreated = any("DROP TABLE" in step for step in steps)
        report = shop.undo(xid, on_conflict="overwrite")
        assert (rows(db, table), report["conflict_count"]) == ([(1,)], is_recreated)


def test_r4_a_table_that_was_created_again_is_a_conflict(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE tariff (id int PRIMARY KEY, price int); INSERT INTO tariff VALUES (1, 5), (2, 5)")
    xid = commit(db, "DELETE FROM tariff WHERE id = 1")
    with shop.branch("tariff") as branch:
        branch.execute("INSERT INTO tariff VALUES (3, 5)")
    db.execute("""CREATE TABLE cents (LIKE tariff INCLUDING ALL); INSERT INTO cents SELECT id, price * 100 FROM tariff;
        DROP TABLE tariff; ALTER TABLE cents RENAME TO tariff""")
    outcomes = [shop.undo(xid, on_conflict="keep")["outcome"], shop.merge("tariff")["outcome"]]
    assert (outcomes, rows(db, "tariff")) == (["conflicts"] * 2, [(2, 500)])
    shop.merge("tariff", on_conflict="overwrite")
    assert rows(db, "tariff") == [(2, 500), (3, 5)]


WITH_DEFAULT = "ALTER TABLE {} ADD price int DEFAULT 5"
TO_CENTS = "ALTER TABLE {} ALTER price TYPE int USING price * 100"
# The statements before the undone DELETE of row 1, and the transactions after it.
DOUBTFUL_CONVERSIONS = {
    "added_before": (WITH_DEFAULT, [TO_CENTS]),
    "added_after": ("SELECT", [WITH_DEFAULT, TO_CENTS]),
    "empty": (f"{WITH_DEFAULT}; DELETE FROM {{}} WHERE id = 2", [TO_CENTS]),
    "renamed": (
        "ALTER TABLE {} ADD price int; UPDATE {} SET price = 5",
        [f"{TO_CENTS}; ALTER TABLE {{}} RENAME price TO c"],
    ),
}


@pytest.mark.parametrize("case", first_in_ci(*DOUBTFUL_CONVERSIONS))
def test_r4_a_value_that_may_have_been_converted_is_a_conflict(
    shop: Project, db: psycopg.Connection, case: str
) -> None:
    table, (before, after) = f"doubtful_{case}", DOUBTFUL_CONVERSIONS[case]
    db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY); INSERT INTO {table} VALUES (1), (2)")
    db.execute(before.replace("{}", table))
    xid = commit(db, f"DELETE FROM {table} WHERE id = 1")
    for transaction in after:
        db.execute(transaction.replace("{}", table))
    converted = rows(db, table)
    assert (run(shop, "undo", xid, "--on-conflict", "keep")[0], rows(db, table)) == (3, converted)
    assert (run(shop, "undo", xid, "--on-conflict", "overwrite")[0], rows(db, table)) == (0, [(1, 5), *converted])


@pytest.mark.slow
def test_r4_a_key_of_the_undone_transaction_hides_no_conversion(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE indexed (id int, pk serial); INSERT INTO indexed VALUES (1)")
    xid = commit(db, "INSERT INTO indexed VALUES (2); CREATE UNIQUE INDEX ON indexed (pk)")
    db.execute(f"{CONVERT}; {RENAME}".replace("{}", "indexed"))
    db.execute("ALTER TABLE indexed DROP pk")
    assert (run(shop, "undo", xid, "--table", "indexed")[0], rows(db, "indexed")) == (1, [(2,), (3,)])


@pytest.mark.slow
def test_r4_exchanged_values_are_a_conversion_and_reordered_rows_are_not(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE flags (n int); ALTER TABLE flags ADD active bool DEFAULT true")
    db.execute("ALTER TABLE flags ALTER active DROP DEFAULT")
    db.execute("CREATE INDEX flags_order ON flags (active); INSERT INTO flags VALUES (0, true)")
    xids = [commit(db, f"INSERT INTO flags VALUES ({n}, false)") for n in (0, 1)]
    db.execute("CLUSTER flags USING flags_order")
    shop.undo(xids[1])
    db.execute("""UPDATE flags SET n = n WHERE NOT active;
        ALTER TABLE flags ALTER active TYPE bool USING NOT active; ALTER TABLE flags RENAME active TO disabled""")
    shop.ogel("branch", "create", "flags")
    for branch, options in [("main", []), ("flags", ["--branch", "flags"])]:
        refused = shop.run("undo", str(xids[0]), *options, "--yes")
        assert (refused.returncode, shop.sql("TABLE flags ORDER BY 2", branch=branch)) == (1, [(0, False), (0, True)])
        hint = refused.stderr.split("`")[1].replace("XID", str(xids[0])).split()
        assert ("-b" in hint, "INSERT INTO" in shop.cluster.run(*hint[1:]).stdout) == (bool(options), True)


@pytest.mark.slow
def test_a_change_of_a_dropped_column_is_no_conflict_without_a_key(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE tally (n int, gone int); INSERT INTO tally VALUES (1, 0), (2, 0), (2, 0), (3, 0)")
    xid = commit(db, "DELETE FROM tally WHERE n = 2; UPDATE tally SET gone = 1; INSERT INTO tally VALUES (3, 2)")
    db.execute("ALTER TABLE tally DROP gone; UPDATE tally SET n = 10 WHERE n = 1")
    assert (run(shop, "undo", xid)[0], sorted(rows(db, "tally"))) == (0, [(2,), (2,), (3,), (10,)])


@pytest.mark.slow
def test_an_unknown_value_of_a_later_column_is_a_conflict(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE drawn AS SELECT 1 id")
    xid = commit(db, "DELETE FROM drawn")
    db.execute("ALTER TABLE drawn ADD lot int DEFAULT 1 + floor(random())")
    assert (run(shop, "undo", xid)[0], rows(db, "drawn")) == (3, [])
    assert (run(shop, "undo", xid, "--on-conflict", "overwrite")[0], rows(db, "drawn")) == (0, [(1, 1)])


def test_a_row_that_moved_again_is_a_conflict(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE jobs (id int, state text, PRIMARY KEY (id, state)) PARTITION BY LIST (state)")
    for state in "new", "running", "done":
        db.execute(f"CREATE TABLE jobs_{state} PARTITION OF jobs FOR VALUES IN ('{state}')")
    db.execute("INSERT INTO jobs SELECT generate_series(1, 3), 'new'")
    xid = commit(db, "UPDATE jobs SET state = 'running'")
    db.execute("UPDATE jobs SET state = 'done' WHERE id = 1; DELETE FROM jobs WHERE id = 2")
    status, report = run(shop, "undo", xid)
    assert (status, report["conflict_count"], rows(db, "jobs")) == (3, 2, [(1, "done"), (3, "running")])


@pytest.mark.slow
def test_a_merge_advances_every_sequence_that_the_branch_used(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE SEQUENCE up; CREATE SEQUENCE down INCREMENT -3; CREATE SEQUENCE far; CREATE SEQUENCE idle")
    db.execute("CREATE TABLE numbered (up int, down int, far int8); SELECT nextval('idle')")
    with shop.branch("sequences") as branch:
        branch.execute("INSERT INTO numbered VALUES (nextval('up'), nextval('down'), setval('far', 1e12::int8))")
    shop.merge("sequences")
    query = "SELECT nextval('up') > up, nextval('down') < down, nextval('far') > far, nextval('idle') FROM numbered"
    assert row(db, query) == (True, True, True, 2)


def test_a_merge_finds_an_update_to_null_after_a_rewrite(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE account (id int PRIMARY KEY); INSERT INTO account VALUES (1), (2), (3)")
    with shop.branch("rewritten") as branch:
        for connection in db, branch:
            connection.execute("ALTER TABLE account ADD quota int DEFAULT 5")
        db.execute("UPDATE account SET quota = 9 WHERE id = 3")
        branch.execute("UPDATE account SET quota = NULL WHERE id = 1")
        branch.execute("VACUUM FULL account")
    assert [table["updated"] for table in shop.ogel("diff", "rewritten")["tables"]] == [1]
    shop.merge("rewritten")
    assert rows(db, "account") == [(1, None), (2, 5), (3, 9)]


def test_a_renamed_table_is_merged_once(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE log (body text)")
    with shop.branch("renamed") as branch:
        branch.execute("INSERT INTO log VALUES ('first')")
        shop.merge("renamed", scope={"tables": ["log"]})
        for connection in db, branch:
            connection.execute("ALTER TABLE log RENAME TO events")
        branch.execute("INSERT INTO events VALUES ('second')")
    shop.merge("renamed")
    assert rows(db, "events") == [("first",), ("second",)]


def test_a_merge_is_not_repeated_after_two_resets(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE payments (amount int)")
    with shop.branch("rewound") as branch:
        branch.execute("INSERT INTO payments VALUES (1)")
        first = position(branch)
        branch.execute("INSERT INTO payments VALUES (2)")
        second = position(branch)
    assert shop.run("branch", "reset", "rewound", "--to", second).returncode == 0
    assert (run(shop, "branch", "merge", "rewound")[0], rows(db, "payments")) == (0, [(1,), (2,)])
    assert shop.run("branch", "reset", "rewound", "--to", first).returncode == 0
    shop.sql("INSERT INTO payments VALUES (3)", branch="rewound")
    assert (run(shop, "branch", "merge", "rewound")[0], rows(db, "payments")) == (0, [(1,), (2,), (3,)])
    branches = {one["name"]: one["id"] for one in shop.api.ask("GET", f"/projects/{shop.id}/branches")["branches"]}
    schema = shop.api.ask("GET", f"/projects/{shop.id}/branches/{branches['main']}/schema?db_name={db.info.dbname}")
    assert ("payments" in schema["sql"], "ogel_history" in schema["sql"]) == (True, False)


def test_r13_an_id_that_a_restore_has_reused_is_refused(shop: Project) -> None:
    with shop.branch("reused-id") as branch:
        survivor = commit(branch, "CREATE TABLE notes AS SELECT 1 AS id")
        start, (known_at,) = position(branch), row(branch, "SELECT to_json(clock_timestamp())")
        discarded = [commit(branch, "DELETE FROM notes; INSERT INTO notes VALUES (1)") for _ in range(30)]
    assert shop.run("branch", "reset", "reused-id", "--to", start).returncode == 0
    with shop.connect("reused-id") as branch:
        while (xid := commit(branch, "INSERT INTO notes VALUES (2)")) < discarded[0]:
            pass
        present = rows(branch, "notes")
        assert xid in discarded
        assert (run(shop, "undo", xid, "-b", "reused-id")[0], rows(branch, "notes")) == (1, present)
        for request in {"known_at": known_at}, {"source_lsn": start}:
            with pytest.raises(Failed, match="XID_REUSED"):
                shop.undo(xid, "reused-id", dry_run=True, **request)
        lsn = shop.ogel("history", "reused-id", "-n", "1")["transactions"][0]["lsn"]
        status, report = run(shop, "undo", xid, "-b", "reused-id", "--lsn", lsn)
        assert (status, rows(branch, "notes")) == (0, present[:-1])
        shop.undo(report["xid"], "reused-id", known_at=report["applied_at"])
        assert rows(branch, "notes") == present
    assert shop.undo(survivor, "reused-id", known_at=known_at, dry_run=True)["outcome"] == "conflicts"


def test_r17_equal_results_are_conflicts(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE wallet (id int PRIMARY KEY, balance int, tags int[], note text, is_open bool);
        INSERT INTO wallet SELECT generate_series(1, 6), 100, '{}', 'new', true""")
    changes = [
        "balance = balance + 10",
        "tags = tags || 1",
        "note = note || '!'",
        "is_open = NOT is_open",
        "tags = NULL",
    ]
    with shop.branch("increments") as branch:
        for connection in db, branch:
            for number, change in enumerate(changes, 1):
                connection.execute(f"UPDATE wallet SET {change} WHERE id = {number}")
            connection.execute("INSERT INTO wallet (id, balance) VALUES (7, 10), (8, NULL)")
    status, report = run(shop, "branch", "merge", "increments")
    assert (status, sorted(one["key"] for one in report["conflicts"])) == (3, [f"id={n}" for n in (1, 2, 3, 4, 7)])
    assert report["already_equal_count"] == 2 and all(one["can_override"] for one in report["conflicts"])
    debit = commit(db, "UPDATE wallet SET balance = balance - 30 WHERE id = 2")
    db.execute("UPDATE wallet SET balance = balance + 30 WHERE id = 2")
    assert [run(shop, "undo", debit, *option)[0] for option in ([], ["--on-conflict", "keep"])] == [3, 0]


def test_a_row_to_delete_that_has_another_key_is_a_conflict(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE admins (name text PRIMARY KEY)")
    xid = commit(db, "INSERT INTO admins VALUES ('ann'), ('bob')")
    db.execute("UPDATE admins SET name = 'anna' WHERE name = 'ann'")
    status, report = run(shop, "undo", xid)
    assert (status, [one["key"] for one in report["conflicts"]]) == (3, ["name='ann'"])
    assert rows(db, "admins") == [("anna",), ("bob",)]


def test_an_undo_on_a_branch_reaches_the_parent_once(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE visits AS SELECT 1 AS n")
    xid = commit(db, "DELETE FROM visits")
    for name in "first-repair", "second-repair":
        with shop.branch(name):
            shop.undo(xid, name)
    shop.merge("first-repair", scope={"tables": ["visits"]})
    assert failure(shop, xid) == "ALREADY_UNDONE"
    assert (run(shop, "branch", "merge", "second-repair")[0], rows(db, "visits")) == (1, [(1,)])
    with shop.connect("first-repair") as branch:
        branch.execute("INSERT INTO visits VALUES (2)")
    shop.merge("first-repair")
    assert rows(db, "visits") == [(1,), (2,)]


REUSES = {
    "column": "ALTER TABLE {} RENAME price TO old_price; ALTER TABLE {} ADD price int",
    "table": "ALTER TABLE {} RENAME TO {}_old; CREATE TABLE {} (LIKE {}_old INCLUDING ALL)",
    "swap": "ALTER TABLE {} RENAME price TO t; ALTER TABLE {} RENAME cost TO price; ALTER TABLE {} RENAME t TO cost",
}


@pytest.mark.parametrize("reuse", first_in_ci(*REUSES))
def test_r4_a_later_merge_is_refused_if_only_one_side_has_reused_a_name(
    shop: Project, db: psycopg.Connection, reuse: str
) -> None:
    """Both branches create the table, so it has different OIDs and column numbers."""
    table, name = f"goods_{reuse}", f"reused-{reuse}"
    with shop.branch(name) as branch:
        db.execute(f"CREATE TABLE {table}_other (); CREATE TABLE {table} (id int PRIMARY KEY, cost int, price int)")
        branch.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, price int, cost int)")
        branch.execute(f"INSERT INTO {table} (id, price) VALUES (1, 5)")
        shop.merge(name)
        branch.execute(f"INSERT INTO {table} (id, price) VALUES (2, 6)")
        first, second = (branch, db) if reuse == "swap" else (db, branch)
        first.execute(REUSES[reuse].replace("{}", table))
        with pytest.raises(Failed, match=f"NOT_ALLOWED.*{table}"):
            shop.merge(name)
        second.execute(REUSES[reuse].replace("{}", table))
        assert shop.merge(name)["outcome"] == "applied"
        query = f"SELECT to_jsonb(t) FROM {table}{'_old' * (reuse == 'table')} t ORDER BY id"
        assert db.execute(query).fetchall() == branch.execute(query).fetchall()


@pytest.mark.slow
def test_r4_a_merge_of_other_tables_hides_no_reused_name(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE goods (id int PRIMARY KEY, price int); CREATE TABLE shelves (id int)")
    db.execute("INSERT INTO goods VALUES (1, 5)")
    with shop.branch("reused") as branch:
        db.execute(REUSES["column"].replace("{}", "goods"))
        branch.execute("INSERT INTO shelves VALUES (1)")
        assert shop.merge("reused")["outcome"] == "applied"
        branch.execute("INSERT INTO goods VALUES (2, 6)")
        assert run(shop, "branch", "merge", "reused")[0] == 1
        branch.execute(REUSES["column"].replace("{}", "goods"))
    shop.merge("reused")
    assert rows(db, "goods") == [(1, 5, None), (2, 6, None)]


@pytest.mark.slow
def test_a_sequence_needs_neither_its_owner_nor_a_lock(shop: Project, db: psycopg.Connection) -> None:
    shop.ogel("role", "create", "app", "--unprivileged")
    db.execute("GRANT CREATE ON SCHEMA public TO app")
    with psycopg.connect(shop.ogel("url", "--role", "app")["connection_string"], autocommit=True) as app:
        app.execute("CREATE TABLE owned (id serial PRIMARY KEY); INSERT INTO owned DEFAULT VALUES")
        xid = commit(app, "DELETE FROM owned")
        with app.transaction():
            app.execute("INSERT INTO owned DEFAULT VALUES")
            assert shop.undo(xid)["locked"] == []
        assert rows(app, "owned") == [(1,), (2,)]
        app.execute("DROP TABLE owned")


@pytest.mark.slow
def test_later_changes_to_a_kept_column_are_not_conflicts(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE stamped (id int PRIMARY KEY, price int, stock int, updated_at int)")
    db.execute("INSERT INTO stamped VALUES (1, 5, 0, 10), (2, 5, 0, 10)")
    xid = commit(db, "UPDATE stamped SET price = 0, updated_at = 11; INSERT INTO stamped VALUES (3, 0, 0, 11)")
    db.execute("UPDATE stamped SET stock = 1, updated_at = 12 WHERE id = 2")
    db.execute("UPDATE stamped SET updated_at = 12 WHERE id = 3")
    options = [[], ["--keep-column", "updated"], ["--keep-column", "stamped.updated_at"]]
    assert [run(shop, "undo", xid, *option)[0] for option in options] == [3, 1, 0]
    assert rows(db, "stamped") == [(1, 5, 0, 10), (2, 5, 1, 12)]


@pytest.mark.slow
def test_a_merge_can_omit_the_table_of_migrations(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE migrations (version int PRIMARY KEY, ran_on text); CREATE TABLE data (id int)")
    with shop.branch("excluded") as branch:
        branch.execute("INSERT INTO migrations VALUES (1, 'branch'); INSERT INTO data VALUES (1)")
    db.execute("INSERT INTO migrations VALUES (1, 'main')")
    options = [[], ["--exclude-table", "missing"], ["--exclude-table", "migrations"], ["--keep-column", "ran_on"]]
    assert [run(shop, "branch", "merge", "excluded", *option)[0] for option in options] == [3, 1, 0, 0]
    assert (rows(db, "migrations"), rows(db, "data")) == ([(1, "main")], [(1,)])


@pytest.mark.slow
def test_an_undo_on_a_busy_table_aborts_no_transaction(shop: Project, db: psycopg.Connection) -> None:
    count, stop, transfers = 50_000, threading.Event(), []
    db.execute("CREATE TABLE busy (id int PRIMARY KEY, name text, balance int)")
    db.execute(f"INSERT INTO busy SELECT generate_series(1, {count}), 'right', 0")
    xid = commit(db, "UPDATE busy SET name = 'wrong'")

    def transfer() -> None:
        with shop.connect() as client:
            while not stop.is_set():
                # The clients lock rows in one order, so they cannot deadlock among themselves.
                low, high = sorted(random.sample(range(1, count), 2))
                client.execute(f"""UPDATE busy SET balance = balance - 1 WHERE id = {high}; SELECT pg_sleep(0.05);
                    UPDATE busy SET balance = balance + 1 WHERE id = {low}""")
                transfers.append(low)

    with ThreadPoolExecutor(16) as pool:
        clients = [pool.submit(transfer) for _ in range(16)]
        try:
            wait_until(lambda: len(transfers) > 50, "the clients are running")
            shop.undo(xid)
        finally:
            stop.set()
    assert [client.exception() for client in clients] == [None] * 16
    assert row(db, "SELECT sum(balance), count(*) FILTER (WHERE name = 'right') FROM busy") == (0, count)


def test_history_lists_schema_changes(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE listed (id int, v text); CREATE INDEX ON listed (id); CREATE VIEW one AS SELECT 1;
        CREATE MATERIALIZED VIEW two AS SELECT 'x'; CREATE FUNCTION three() RETURNS int RETURN 3""")
    since = position(db)
    changes = ["ALTER TABLE listed DROP v", "DROP VIEW one", "DROP INDEX listed_id_idx", "DROP FUNCTION three"]
    xids = [commit(db, statement) for statement in changes]
    for statement in (
        "CREATE TEMP TABLE scratch (id int PRIMARY KEY, v text)",
        "DROP TABLE scratch",
        "REFRESH MATERIALIZED VIEW two",
        "VACUUM FULL ANALYZE listed",
        "COMMENT ON TABLE listed IS 'x'",
    ):
        db.execute(statement)
    for options, expected in ([], xids[::-1]), (["--table", "listed"], xids[:1]):
        listed = shop.ogel("history", "--since", since, "--min-rows", "1", *options)["transactions"]
        assert [(one["xid"], one["changes_schema"]) for one in listed] == [(xid, True) for xid in expected]


@pytest.mark.slow
def test_the_manual_restores_a_dropped_column(shop: Project, db: psycopg.Connection, tmp_path: Path) -> None:
    db.execute("CREATE TABLE customers (id int PRIMARY KEY, email text)")
    db.execute("INSERT INTO customers VALUES (1, 'a@example.com'), (2, NULL)")
    db.execute("ALTER TABLE customers DROP email")
    db.execute("INSERT INTO customers VALUES (3)")
    (dropped,) = shop.ogel("history", "--table", "customers", "--min-rows", "1000", "-n", "1")["transactions"]
    env = {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(shop.cluster.dir), "OGEL_PROJECT": shop.name}
    runbooks.execute("dropped-column", os.environ | env | {"AT": dropped["before_lsn"]}, tmp_path)
    assert rows(db, "customers") == [(1, "a@example.com"), (2, None), (3, None)]


@pytest.mark.slow
def test_an_undo_advances_a_sequence_that_was_moved(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE tickets (id serial PRIMARY KEY); INSERT INTO tickets SELECT FROM generate_series(1, 3)")
    xid = commit(db, "TRUNCATE tickets RESTART IDENTITY")
    db.execute("CREATE SCHEMA support; ALTER TABLE tickets SET SCHEMA support")
    shop.undo(xid)
    assert row(db, "INSERT INTO support.tickets DEFAULT VALUES RETURNING id")[0] > 3


def test_an_excluded_table_hides_neither_large_objects_nor_the_schema(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE files AS SELECT 0::oid AS content; CREATE TABLE versions AS SELECT 1 AS number")
    db.execute("CREATE POLICY nobody ON files USING (false)")
    shop.ogel("branch", "create", "upload")
    with shop.connect("upload") as branch:
        branch.execute("INSERT INTO files VALUES (lo_from_bytea(0, 'text')); INSERT INTO versions VALUES (2)")
    assert (run(shop, "branch", "merge", "upload", "--exclude-table", "versions")[0], rows(db, "files")) == (1, [(0,)])
    xid = commit(db, "DROP POLICY nobody ON files; DELETE FROM files; DELETE FROM versions")
    status, report = run(shop, "undo", xid, "--exclude-table", "versions")
    assert (status, len(report["warnings"]), rows(db, "files")) == (0, 1, [(0,)])


@pytest.mark.slow
def test_an_insert_is_undone_after_a_new_column_and_a_rewrite(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE packed (id int PRIMARY KEY, n int); INSERT INTO packed VALUES (1, 5)")
    xid = commit(db, "INSERT INTO packed VALUES (2, 0)")
    db.execute("ALTER TABLE packed ADD a int DEFAULT 7")
    db.execute("VACUUM FULL packed")
    assert (shop.undo(xid)["outcome"], rows(db, "packed")) == ("applied", [(1, 5, 7)])


@pytest.mark.slow
def test_an_open_insert_does_not_block_an_undo(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE arrivals (id serial PRIMARY KEY); INSERT INTO arrivals DEFAULT VALUES")
    xid = commit(db, "DELETE FROM arrivals")
    with db.transaction():
        db.execute("INSERT INTO arrivals DEFAULT VALUES")
        shop.undo(xid)
    assert rows(db, "arrivals") == [(1,), (2,)]
