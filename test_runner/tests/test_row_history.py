"""`ogel history`, `ogel diff`, `ogel undo` and `ogel branch merge`, with a test for each of the hazards R1 to R18."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter

import psycopg
import pytest

from harness.cluster import Cluster, pg_bin, row, wait_until
from harness.peak_memory import growth, largest_backend_mb
from harness.row_history import Failed, Project, commit, current_xid, position, rows

WAITING = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'ogel history' AND wait_event_type = 'Lock'"


@pytest.fixture(scope="module")
def shop(module_cluster: Cluster) -> Project:
    return Project(module_cluster.up(), "shop")


@pytest.fixture
def db(shop: Project) -> Iterator[psycopg.Connection]:
    with shop.connect() as connection:
        assert not row(connection, "SELECT rolsuper FROM pg_roles WHERE rolname = current_user")[0]
        yield connection


def refusal(project: Project, xid: int, **request: object) -> Failed:
    with pytest.raises(Failed) as failure:
        project.undo(xid, "main", **request)
    return failure.value


def schema_dump(project: Project) -> str:
    command = [pg_bin("pg_dump"), "--schema-only", "--restrict-key=test", "-N", "ogel_history", project.url()]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_r13_a_mass_update_is_found_and_undone_once(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE products (id int PRIMARY KEY, price int, stock int)")
    db.execute("INSERT INTO products SELECT i, i, 0 FROM generate_series(1, 2000) i")
    since = position(db)
    xid = commit(db, "UPDATE products SET price = 0")
    db.execute("UPDATE products SET stock = 7 WHERE id = 5")
    db.execute("BEGIN; DELETE FROM products; ROLLBACK")
    (listed,) = shop.ogel("history", "--since", since, "--min-rows", "1000")["transactions"]
    assert (listed["xid"], listed["tables"][0]["updated"]) == (xid, 2000)

    assert shop.run("undo", str(xid)).returncode == 1, "a script must confirm with --yes"
    preview = shop.ogel("undo", str(xid), "--dry-run")
    assert (preview["outcome"], preview["tables"][0]["updated"]) == ("ready", 2000)
    assert row(db, "SELECT sum(price) FROM products") == (0,)
    assert shop.ogel("undo", str(xid), "--yes")["outcome"] == "applied"
    assert row(db, "SELECT count(*) FILTER (WHERE price = id), sum(stock) FROM products") == (2000, 7)
    assert refusal(shop, xid).code == "ALREADY_UNDONE"


def test_history_counts_what_postgresql_counts(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE SCHEMA "Old"; CREATE TABLE "Old".a (id int PRIMARY KEY, big text); CREATE TABLE b (id int);
        CREATE TABLE c (id int); CREATE TABLE whole (id int) PARTITION BY LIST (id);
        CREATE TABLE piece PARTITION OF whole DEFAULT""")
    since = position(db)
    with shop.connect() as fresh, fresh.transaction():
        fresh.execute("""INSERT INTO "Old".a
                SELECT i, (SELECT string_agg(md5(j::text), '') FROM generate_series(i, 400) j)
                FROM generate_series(1, 300) i;
            SAVEPOINT s; UPDATE "Old".a SET id = -id WHERE id < 50; RELEASE s; DELETE FROM "Old".a WHERE id > 280""")
        with fresh.cursor().copy("COPY whole FROM STDIN") as stream:
            stream.write("1\n" * 700)
        counted = fresh.execute("""SELECT schemaname, relname, n_tup_ins, n_tup_upd, n_tup_del
            FROM pg_stat_xact_user_tables WHERE n_tup_ins > 0 ORDER BY 1""").fetchall()
        fresh.execute("SAVEPOINT s; DELETE FROM whole; ROLLBACK TO s")
        first = current_xid(fresh)
    for statement in "TRUNCATE b", "VACUUM FULL c", 'DROP SCHEMA "Old" CASCADE':
        db.execute(statement)
    *events, written = shop.ogel("history", "--since", since)["transactions"]
    fields = itemgetter("schema", "table", "inserted", "updated", "deleted")
    assert [fields(table) for table in written["tables"]] == sorted(counted)
    found = [(table["table"], table["event"]) for one in events for table in one["tables"]]
    assert found == [("a", "dropped"), ("c", "rewritten"), ("b", "truncated")]
    *changed, created = shop.ogel("history", "--table", "whole")["transactions"]
    assert ([one["xid"] for one in changed], created["changes_schema"]) == ([first], True)
    page = shop.ogel("history", "--since", since, "--limit", "2")
    rest = shop.ogel("history", "--since", since, "--until", page["next"])
    assert page["transactions"] + rest["transactions"] == [*events, written]


def test_r1_r6_a_prepared_transaction_wrote_before_the_previous_commit(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE late AS SELECT 1 id; CREATE TABLE locked AS SELECT 1 id")
    db.execute("BEGIN; SAVEPOINT s; UPDATE late SET id = 2; RELEASE s; TRUNCATE locked")
    xid = current_xid(db)
    db.execute("PREPARE TRANSACTION 'late'")
    db.execute("CREATE TABLE between_them ()")
    db.execute("COMMIT PREPARED 'late'")
    assert shop.undo(xid)["outcome"] == "applied"
    assert rows(db, "late") == rows(db, "locked") == [(1,)]


def test_r2_r3_sibling_branches_reuse_transaction_ids_and_files(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE same_xid (id int); CREATE TABLE same_file AS SELECT 0 id")
    # A background process can take a transaction ID on one side, which spoils that attempt.
    for attempt in range(5):
        states, identities = [], []
        for name, value in (f"left{attempt}", 1), (f"right{attempt}", 2):
            with shop.branch(name) as branch:
                branch.execute(f"INSERT INTO same_xid VALUES ({value}); UPDATE same_file SET id = {value}")
                branch.execute("VACUUM FULL same_file")
                identities.append(row(branch, "SELECT ctid, xmin, pg_relation_filenode('same_file') FROM same_xid"))
                states.append((name, position(branch)))
        if identities[0] == identities[1]:
            break
    assert identities[0] == identities[1]
    replaced = [(["1"], None), (None, ["2"])]
    assert shop.changed_rows(*states) == {"same_file": replaced, "same_xid": replaced}


def test_r4_a_column_that_is_added_again_changes_without_its_page(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE again (id int PRIMARY KEY, v int); INSERT INTO again VALUES (1, 1)")
    start = position(db)
    db.execute("ALTER TABLE again DROP v, ADD v int DEFAULT 2; ALTER TABLE again RENAME TO renamed")
    assert shop.changed_rows(("main", start), ("main", position(db))) == {"renamed": [(["1", "1"], ["1", "2"])]}


def test_r7_r15_truncate_is_undone_byte_for_byte(shop: Project, db: psycopg.Connection) -> None:
    db.execute(r"""CREATE TYPE pair AS (a int, b int);
        CREATE TABLE awkward (id serial, f float8, d numeric, j json, c bpchar, p pair, n int[], b bytea, i interval,
            t text, tid inet, "old" date, "x""y" bool);
        INSERT INTO awkward VALUES
            (DEFAULT, '-0', 1.500, '{"a":  1, "a": 2}', 'x  ', (NULL, NULL), '[3:4]={1,NULL}', '\x00ff', '-1 mon 1 day',
             E'\\N\t\n''', '10.0.0.1', '2020-03-04', true),
            (DEFAULT, 0.1::float8 + 0.2, 'NaN', 'null', '', NULL, '{}', '', '0', '', NULL, 'infinity', NULL);
        ALTER ROLE CURRENT_USER SET extra_float_digits = -5; ALTER ROLE CURRENT_USER SET DateStyle = 'SQL, DMY'""")
    read = "SELECT record_send(awkward) FROM awkward ORDER BY id"
    before, start = db.execute(read).fetchall(), position(db)
    xid = commit(db, "TRUNCATE awkward RESTART IDENTITY")
    script = shop.run("diff", f"@{position(db)}", f"@{start}", "--sql").stdout
    assert shop.undo(xid)["outcome"] == "applied"
    db.execute("ALTER ROLE CURRENT_USER RESET ALL")
    assert db.execute(read).fetchall() == before
    assert row(db, "SELECT nextval('awkward_id_seq')")[0] > 2
    db.execute(f"TRUNCATE awkward; {script}")
    assert db.execute(read).fetchall() == before


def test_r9_a_role_reads_only_what_it_may_read(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE ROLE clerk LOGIN; CREATE TABLE guarded (id int); GRANT SELECT ON guarded TO clerk;
        ALTER TABLE guarded ENABLE ROW LEVEL SECURITY; CREATE POLICY some_rows ON guarded USING (id = 1)""")
    start = position(db)
    db.execute("INSERT INTO guarded VALUES (1), (2)")
    with pytest.raises(Failed) as failure:
        shop.changed_rows(("main", start), ("main", position(db)), role="clerk")
    assert failure.value.code == "FORBIDDEN"


def test_r10_triggers_and_cascades_do_not_run_again(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE audited (id int PRIMARY KEY); CREATE TABLE audit (id int);
        CREATE TABLE items (id int REFERENCES audited ON DELETE CASCADE);
        INSERT INTO audited VALUES (1); INSERT INTO items VALUES (1);
        CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO public.audit VALUES (0); RETURN NULL; END';
        CREATE TRIGGER log AFTER INSERT OR DELETE ON audited FOR EACH ROW EXECUTE FUNCTION log()""")
    assert shop.undo(commit(db, "DELETE FROM audited"))["outcome"] == "applied"
    assert [rows(db, table) for table in ("audited", "items", "audit")] == [[(1,)], [(1,)], []]


def test_r7_r10_user_functions_run_with_the_search_path_of_the_role(shop: Project, db: psycopg.Connection) -> None:
    """The overloaded `format` must not be called by the undo's own statements."""
    db.execute("""CREATE TABLE fired (id int);
        CREATE FUNCTION maximum() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 100';
        CREATE FUNCTION fits(int) RETURNS bool LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1 < maximum(); END';
        CREATE DOMAIN small AS int CHECK (fits(VALUE));
        CREATE TABLE checked (id int PRIMARY KEY CHECK (fits(id)), v small); INSERT INTO checked VALUES (1, 1), (2, 2);
        CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO fired VALUES (1); RETURN NULL; END';
        CREATE TRIGGER fire AFTER INSERT ON checked EXECUTE FUNCTION fire();
        ALTER TABLE checked ENABLE ALWAYS TRIGGER fire;
        CREATE FUNCTION format(text, int) RETURNS text LANGUAGE sql AS 'SELECT (1 / ($2 - $2))::text'""")
    report = shop.undo(commit(db, "DELETE FROM checked WHERE id = 1; UPDATE checked SET v = 3"))
    db.execute("DROP FUNCTION public.format(text, int)")
    assert (rows(db, "checked"), rows(db, "fired"), len(report["warnings"])) == ([(1, 1), (2, 2)], [(1,)], 1)


@pytest.mark.slow
def test_a_reused_name_is_a_conflict(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE reused AS SELECT 1 id")
    xid = commit(db, "DROP TABLE reused")
    db.execute("CREATE TABLE reused AS SELECT 2 other")
    assert shop.run("undo", str(xid), "--yes").returncode == 3
    db.execute("ALTER TABLE reused RENAME TO newer")
    assert shop.undo(xid)["outcome"] == "applied"
    assert (rows(db, "reused"), rows(db, "newer")) == ([(1,)], [(2,)])


@pytest.mark.slow
def test_the_command_in_a_hint_runs_on_the_same_project(shop: Project, db: psycopg.Connection) -> None:
    with db.transaction(force_rollback=True):
        aborted = current_xid(db)
    xid = commit(db, "CREATE TABLE hinted AS SELECT 1 id")
    program, *arguments = shop.run("undo", str(aborted), "--yes").stderr.split("`")[1].partition(" --dir")[0].split()
    assert (program, shop.cluster.ogel(*arguments)["transactions"][0]["xid"]) == ("ogel", xid)


def test_r11_constraints_that_replica_mode_skips_still_hold(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent);
        INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1);
        CREATE TABLE seats (id int PRIMARY KEY, seat int UNIQUE DEFERRABLE); INSERT INTO seats VALUES (1, 7)""")
    xid = commit(db, "DELETE FROM child; INSERT INTO parent VALUES (2)")
    db.execute("DELETE FROM parent WHERE id = 1; INSERT INTO child VALUES (2)")
    report = shop.undo(xid, on_conflict="overwrite")
    assert {(one["table"], one["can_override"]) for one in report["conflicts"]} == {
        ("public.child", False),
        ("public.parent", False),
    }
    assert rows(db, "parent") == rows(db, "child") == [(2,)]

    xid = commit(db, "DELETE FROM seats")
    db.execute("INSERT INTO seats VALUES (2, 7)")
    assert "seats_seat_key" in refusal(shop, xid).message
    assert rows(db, "seats") == [(2, 7)]


def test_r12_a_concurrent_update_is_not_lost(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE busy (id int PRIMARY KEY, price int, n int); INSERT INTO busy VALUES (1, 5, 0)")
    xid = commit(db, "UPDATE busy SET price = 0")
    assert shop.undo(xid, dry_run=True)["locked"] == []
    with shop.connect() as other, ThreadPoolExecutor() as pool:
        other.execute("BEGIN; UPDATE busy SET n = n + 1")
        undo = pool.submit(shop.undo, xid)
        wait_until(lambda: undo.done() or db.execute(WAITING).fetchone(), "the undo waits for the row")
        other.execute("COMMIT")
        assert undo.result()["outcome"] == "applied"
    assert rows(db, "busy") == [(1, 5, 1)]


def test_r18_the_preview_reports_table_locks_and_takes_none(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE swapped (id int PRIMARY KEY, u int UNIQUE); INSERT INTO swapped VALUES (1, 1), (2, 2)")
    xid = commit(db, "UPDATE swapped SET u = -u; UPDATE swapped SET u = 3 + u")
    db.execute("ALTER TABLE swapped ADD note text; UPDATE swapped SET note = 'later'")
    with db.transaction():
        db.execute("LOCK swapped")
        assert shop.undo(xid, dry_run=True)["locked"] == ["public.swapped"]
    assert shop.undo(xid)["outcome"] == "applied"
    assert rows(db, "swapped") == [(1, 1, "later"), (2, 2, "later")]


def test_r18_a_large_comparison_spills_to_disk(shop: Project) -> None:
    """Without a key, each row is one entry of an `EXCEPT ALL`. A hash table of them takes 128 MB."""
    with shop.branch("wide") as branch:
        branch.execute("CREATE TABLE wide AS SELECT repeat(md5(i::text), 40) FROM generate_series(1, 60000) i")
        start = position(branch)
        branch.execute("TRUNCATE wide")
        with growth(lambda: {"backend": largest_backend_mb(shop.cluster)}) as grown:
            report = shop.ogel("diff", f"wide@{start}")
    assert [table["deleted"] for table in report["tables"]] == [60000]
    assert 0 < grown["backend"] < 40


def test_r14_r15_a_second_merge_starts_from_the_first(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE prices (id serial PRIMARY KEY, v int); INSERT INTO prices (v) VALUES (1)")
    with shop.branch("twice") as branch:
        branch.execute(
            "UPDATE prices SET v = 2; SELECT setval('prices_id_seq', 499); INSERT INTO prices (v) VALUES (0)"
        )
        assert shop.ogel("branch", "merge", "twice", "--yes")["outcome"] == "applied"
        assert row(db, "SELECT nextval('prices_id_seq')")[0] > 500
        branch.execute("UPDATE prices SET v = 1 WHERE id = 1")
        assert shop.merge("twice")["outcome"] == "applied"
    assert rows(db, "prices") == [(1, 1), (500, 0)]


def test_r16_r17_equal_keys_and_equal_values_are_reported(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE customers (id int PRIMARY KEY, credit int);
        CREATE TABLE orders (id int REFERENCES customers);
        INSERT INTO customers VALUES (1, 100)""")
    with shop.branch("equal") as branch:
        for connection, credit in (branch, 1), (db, 2):
            connection.execute(
                f"UPDATE customers SET credit = credit + 10; INSERT INTO customers VALUES (101, {credit})"
            )
    done = shop.run("--json", "branch", "merge", "equal", "--yes", "--on-conflict", "overwrite")
    report = json.loads(done.stdout)
    assert done.returncode == 3
    assert [(one["key"], one["can_override"]) for one in report["conflicts"]] == [("id=101", False), ("id=1", True)]
    assert rows(db, "customers") == [(1, 110), (101, 2)]


def test_a_drop_is_undone_and_that_undo_is_reversed(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE coupons (id serial PRIMARY KEY, code text);
        CREATE TABLE uses (id int REFERENCES coupons);
        CREATE VIEW codes AS SELECT code FROM coupons; GRANT SELECT ON coupons TO PUBLIC;
        CREATE INDEX ON coupons (code);
        COMMENT ON TABLE coupons IS 'it''s \\ here';
        INSERT INTO coupons (code) SELECT 'c' FROM generate_series(1, 500)""")
    complete, coupons = schema_dump(shop), rows(db, "coupons")
    xid = commit(db, "DROP TABLE coupons CASCADE")
    dropped = schema_dump(shop)
    db.execute("INSERT INTO uses VALUES (6)")
    report = shop.undo(xid)
    assert (schema_dump(shop), rows(db, "coupons"), rows(db, "uses")) == (complete, coupons, [(6,)])
    assert row(db, "SELECT nextval('coupons_id_seq')")[0] > 500
    assert shop.undo(report["xid"])["outcome"] == "applied"
    assert schema_dump(shop) == dropped


@pytest.mark.slow
def test_a_created_table_is_dropped_only_without_later_rows(shop: Project, db: psycopg.Connection) -> None:
    xid = commit(db, "CREATE TABLE fresh (id int PRIMARY KEY); INSERT INTO fresh VALUES (1)")
    db.execute("INSERT INTO fresh VALUES (2)")
    assert shop.undo(xid, on_conflict="overwrite")["outcome"] == "conflicts"
    assert rows(db, "fresh") == [(1,), (2,)]
    db.execute("DELETE FROM fresh WHERE id = 2")
    assert shop.undo(xid)["outcome"] == "applied"
    assert row(db, "SELECT to_regclass('fresh')") == (None,)


@pytest.mark.slow
def test_a_dropped_partition_is_attached_again(shop: Project, db: psycopg.Connection) -> None:
    db.execute("""CREATE TABLE days (id int GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, v int)
            PARTITION BY RANGE (id);
        CREATE INDEX ON days (v); CREATE TABLE day1 PARTITION OF days FOR VALUES FROM (0) TO (10);
        CREATE TABLE day2 PARTITION OF days DEFAULT; INSERT INTO days (v) SELECT generate_series(1, 20)""")
    complete, days = schema_dump(shop), rows(db, "days")
    for table in "day1", "days":
        xid = commit(db, f"DROP TABLE {table}")
        for _ in range(3):
            xid = shop.undo(xid)["xid"]
        assert (schema_dump(shop), rows(db, "days")) == (complete, days)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("action", "expected"), [("stop", [0, 5, 0]), ("keep", [1, 5, 3]), ("overwrite", [1, 2, 3, 4])]
)
def test_conflicts_are_resolved_as_requested(
    shop: Project, db: psycopg.Connection, action: str, expected: list[int]
) -> None:
    table = f"conflict_{action}"
    db.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, v int)")
    db.execute(f"INSERT INTO {table} SELECT i, i FROM generate_series(1, 4) i")
    xid = commit(db, f"UPDATE {table} SET v = 0")
    db.execute(f"UPDATE {table} SET v = 5 WHERE id = 2; DELETE FROM {table} WHERE id = 4")
    done = shop.run("--json", "undo", str(xid), "--yes", "--on-conflict", action)
    assert done.returncode == (3 if action == "stop" else 0)
    assert sorted(one["key"] for one in json.loads(done.stdout)["conflicts"]) == ["id=2", "id=4"]
    assert [v for _, v in rows(db, table)] == expected


@pytest.mark.slow
def test_single_tables_are_undone_and_merged_once(shop: Project, db: psycopg.Connection) -> None:
    db.execute("CREATE TABLE one (id int); CREATE TABLE two (id int)")
    with shop.branch("tables") as branch:
        branch.execute("INSERT INTO one VALUES (1); INSERT INTO two VALUES (1)")
        shop.merge("tables", scope={"tables": ["one"]})
        assert (rows(db, "one"), rows(db, "two")) == ([(1,)], [])
        branch.execute("INSERT INTO one VALUES (2)")
        preview = shop.merge("tables", dry_run=True)
        branch.execute("INSERT INTO one VALUES (3)")
    shop.merge("tables", source_lsn=preview["source_lsn"])
    assert (rows(db, "one"), rows(db, "two")) == ([(1,), (2,)], [(1,)])
    assert shop.ogel("diff", "tables")["tables"] == [{"table": "public.one", "inserted": 1, "updated": 0, "deleted": 0}]

    xid = commit(db, "DELETE FROM one; DELETE FROM two")
    shop.undo(xid, scope={"tables": ["two"]})
    assert refusal(shop, xid, scope={"tables": ["two"]}).code == "ALREADY_UNDONE"
    shop.undo(xid)
    assert (rows(db, "one"), rows(db, "two")) == ([(1,), (2,)], [(1,)])


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ("ALTER TABLE refused DROP v", "refused"),
        pytest.param("ALTER TABLE refused RENAME TO other_name", "refused", marks=pytest.mark.slow),
        pytest.param("ALTER TABLE refused ENABLE ROW LEVEL SECURITY", "refused", marks=pytest.mark.slow),
        pytest.param("GRANT SELECT ON refused TO PUBLIC", "refused", marks=pytest.mark.slow),
        pytest.param("SELECT lo_from_bytea(0, 'x')", "large objects", marks=pytest.mark.slow),
    ],
)
def test_what_cannot_be_reversed_is_refused(shop: Project, db: psycopg.Connection, statement: str, named: str) -> None:
    db.execute("DROP TABLE IF EXISTS refused, other_name, bystander; CREATE TABLE refused (id int, v int)")
    db.execute("CREATE TABLE bystander AS SELECT 1 id")
    xid = commit(db, f"DELETE FROM bystander; {statement}")
    assert named in refusal(shop, xid).message
    assert rows(db, "bystander") == []
    shop.undo(xid, scope={"tables": ["bystander"]})
    assert rows(db, "bystander") == [(1,)]


def test_a_transaction_that_did_not_commit_is_refused(shop: Project, db: psycopg.Connection) -> None:
    db.execute("BEGIN; CREATE TABLE never ()")
    aborted = current_xid(db)
    db.execute("ROLLBACK")
    db.execute("CREATE TABLE afterward ()")
    for xid in aborted, aborted + 10**6, 0, 2**63:
        assert refusal(shop, xid).code == "NOT_ALLOWED"


@pytest.mark.slow
def test_a_deletion_that_rolled_back_is_not_marked_as_a_loss(module_cluster: Cluster) -> None:
    project = Project(module_cluster.up(), "losses")
    branch = f"/ogel/v1/projects/{project.id}/branches/main"

    def sample() -> dict[str, list[float | None]]:
        return project.api.ask("GET", f"{branch}/series")["values"]

    def losses() -> list[dict[str, str]]:
        return project.api.ask("GET", f"{branch}/wal?points=1")["losses"]

    with project.connect() as db:
        db.execute("CREATE TABLE t AS SELECT generate_series(1, 5000)")
        sample()
        db.execute("BEGIN; DELETE FROM t; ROLLBACK; SELECT pg_stat_force_next_flush()")
        wait_until(lambda: any(sample()["rollbacks_per_s"]), "the rollback is sampled")
        assert losses() == []
        db.execute("DELETE FROM t; SELECT pg_stat_force_next_flush()")
        assert len(wait_until(lambda: sample() and losses(), "the deletion is marked")) == 1
