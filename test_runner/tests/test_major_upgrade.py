"""An upgrade from PostgreSQL 17 to 18 keeps all that a database has, and gives nobody more rights (H83, H84).

`test_upgrade_operation.py` has what its clients and the control plane go through.
"""

from __future__ import annotations

import secrets
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import zip_longest
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from harness.api import Refused
from harness.cluster import PG_MAJOR, RELEASE, Cluster, pg_manifest, wait_until
from harness.exported import export
from harness.major_upgrade import NEW, OLD, SEED, Host, dump, stock_upgrade, tool, upgrade
from suites.pagecheck import regression

Connection = psycopg.Connection[tuple[Any, ...]]

MAJOR = "SELECT current_setting('server_version_num')::int / 10000"
TABLES = ["customer", "orders", "sums", "locked", "v", "cache", "empty"]
HASHES = " UNION ALL ".join(
    [f"SELECT '{name}', count(*), sum(hashtextextended(t::text, 0)) FROM shop.{name} t" for name in TABLES]
    + ["SELECT 'large', count(*), sum(hashtextextended(oid || md5(lo_get(oid)), 0)) FROM pg_largeobject_metadata"]
    + ["SELECT 'free', last_value, 0 FROM shop.free"]
)
WRITES = [
    "INSERT INTO shop.customer (name, mail) VALUES ('after', 'after@x.org')",
    "UPDATE shop.orders SET total = total + 1 WHERE id % 5 = 0",
    "DELETE FROM shop.orders WHERE id % 23 = 0",
    "UPDATE shop.locked SET v = v + 1",
    "INSERT INTO shop.cache (v) VALUES ('x')",
    "INSERT INTO shop.empty VALUES ('x')",
    "SELECT nextval('shop.free'), lo_from_bytea(1, 'new')",
    "VACUUM (FREEZE, ANALYZE)",
]


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    """Its `main` stays empty and of 17: tests upgrade branches of it."""
    settings = ["shared_preload_libraries=pg_stat_statements", "wal_level=logical", "max_prepared_transactions=2"]
    return module_cluster.up("--pg-version", str(OLD), *(f"--pg-setting={setting}" for setting in settings))


def branch(cluster: Cluster, name: str) -> str:
    cluster.ogel("branch", "create", name)
    return cluster.url(name)


def connect(url: str, **options: Any) -> Connection:
    return psycopg.connect(url, autocommit=True, **options)


def run(url: str, *statements: str, **options: Any) -> list[tuple[Any, ...]]:
    """Each in a transaction of its own. The rows of the last."""
    with connect(url, **options) as connection:
        cursor = [connection.execute(statement) for statement in statements][-1]
        return cursor.fetchall() if cursor.description else []


def assert_same_lines(expected: list[str], found: list[str]) -> None:
    """pytest's own comparison of long lists takes hours."""
    for number, (one, other) in enumerate(zip_longest(expected, found), 1):
        assert one == other, f"line {number} of the dumps differs"


def assert_sound(url: str) -> None:
    assert tool("pg_amcheck", "--heapallindexed", "--parent-check", url) == ""
    run(url, "SELECT gin_index_check('shop.c_trgm'), gin_index_check('shop.c_doc')")


def test_an_upgrade_is_what_stock_pg_upgrade_makes_and_keeps_the_history(cluster: Cluster) -> None:
    server = branch(cluster, "twin")
    run(server, "CREATE DATABASE app")
    url = make_conninfo(server, dbname="app")
    run(url, "DROP DATABASE postgres WITH (FORCE)")
    tool("psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", SEED, url)
    with psycopg.connect(url) as one, psycopg.connect(url) as other:  # two lockers of a row make a multixact
        one.execute("SELECT FROM shop.locked WHERE id < 200 FOR SHARE")
        other.execute("UPDATE shop.locked SET v = 0 WHERE id > 900")
        other.execute("SELECT FROM shop.locked WHERE id < 300 FOR KEY SHARE")
    run(url, "INSERT INTO shop.empty VALUES ('for a moment')")
    early, early_hashes = run(url, "SELECT pg_current_wal_insert_lsn()::text")[0][0], run(url, HASHES)
    run(url, "DELETE FROM shop.empty")
    hashes = run(url, HASHES)
    cluster.ogel("compute", "stop", "twin")
    exported = export(cluster, "twin", branch="twin")
    cluster.ogel("compute", "start", "twin")

    # Indexes that were rebuilt would prove nothing about the pages of 17.
    done = upgrade(cluster, "twin", "--no-reindex")
    assert "Upgrade Complete" in done["report"] and [task for task in done["aftercare"] if task.get("error")] == []
    assert run(url, MAJOR) == [(NEW,)] and run(url, HASHES) == hashes
    assert_sound(url)
    warned = [one["object"] for one in done["findings"]["warnings"] if one["kind"] == "versioned_composite"]
    assert warned == ["shop.customer.home"]
    with stock_upgrade(exported.folder) as stock:
        twin = f"{stock} dbname=app"
        run(twin, "DROP DATABASE postgres")  # pg_upgrade brings it back
        for statement in WRITES:
            run(url, statement)
            run(twin, statement)
        assert_same_lines(dump("pg_dumpall", stock), dump("pg_dumpall", server))
        hashes = run(twin, HASHES)
    cluster.chaos("kill", "compute-twin")
    cluster.ogel("compute", "start", "twin")
    run(url, "INSERT INTO shop.cache (v) VALUES ('x')")
    assert run(url, HASHES)[:-1] == hashes[:-1]
    assert_sound(url)
    with pytest.raises(psycopg.errors.CheckViolation):
        run(url, "SELECT 'nobody'::shop.email")

    cluster.ogel("branch", "create", "twin-past", "--from", "twin", "--at", early)
    past = make_conninfo(cluster.url("twin-past"), dbname="app")
    assert run(past, MAJOR) == [(OLD,)] and run(past, HASHES)[:-1] == early_hashes[:-1]


@pytest.mark.slow
def test_what_pg_upgrade_alone_would_refuse_or_lose_is_kept(cluster: Cluster) -> None:
    """Names, locks and settings that a superuser may choose, and a subscription that goes on where it was."""
    source, url = branch(cluster, "source"), branch(cluster, "odd")
    run(source, "CREATE TABLE feed AS SELECT 1 AS n", "CREATE PUBLICATION feed FOR TABLE feed")
    run(url, "CREATE ROLE admin SUPERUSER LOGIN", "CREATE DATABASE app", "CREATE DATABASE closed")
    url = make_conninfo(url, user="admin", dbname="app")
    run(url, "CREATE TABLE t AS SELECT 7 AS n", "CREATE EXTENSION ogel", dbname="closed")
    run(url, "CREATE TABLE t AS SELECT 5 AS n", dbname="postgres")
    run(url, "CREATE TABLE feed (n int)", f"CREATE SUBSCRIPTION feed CONNECTION '{source}' PUBLICATION feed")
    is_ready = "SELECT 1 FROM pg_subscription_rel WHERE srsubstate = 'r'"
    wait_until(lambda: run(source, "INSERT INTO feed SELECT max(n) + 1 FROM feed") or run(url, is_ready), "it follows")
    run(
        url,
        "ALTER ROLE postgres RENAME TO founder; ALTER ROLE founder NOLOGIN; CREATE ROLE postgres",
        "ALTER DATABASE closed ALLOW_CONNECTIONS false",
        "ALTER DATABASE postgres RENAME TO first; ALTER DATABASE template1 IS_TEMPLATE false",
        "CREATE DATABASE postgres",
        "DROP DATABASE template1",
        "ALTER ROLE ALL SET search_path = public, \"it's, odd\"; ALTER ROLE ALL SET timezone = 'Asia/Tokyo'",
        "ALTER ROLE admin SET ogel.readahead = 7; ALTER ROLE founder SET statement_timeout = 1",
        "ALTER DATABASE first SET default_transaction_read_only = on; ALTER DATABASE first SET role = postgres",
        "CREATE TABLE twice AS SELECT 1 AS n FROM generate_series(1, 2)",
        "CREATE FUNCTION greet() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM public.twice; END'",
        "CREATE EVENT TRIGGER greet ON login EXECUTE FUNCTION greet()",
    )
    with pytest.raises(psycopg.errors.UniqueViolation):
        run(url, "CREATE UNIQUE INDEX CONCURRENTLY invalid ON twice (n)")
    lists = [
        "SELECT oid, datname, datallowconn, datistemplate FROM pg_database",
        "SELECT oid, rolname, rolcanlogin FROM pg_roles",
    ]
    lists = [f"{query} WHERE oid < 11 OR oid > 16383 ORDER BY oid" for query in lists]
    lists += ["SHOW search_path", "SHOW timezone"]
    before = [run(url, query) for query in lists]

    done = upgrade(cluster, "odd")
    assert {one["kind"] for one in done["findings"]["warnings"]} == {"closed_database", "invalid_index"}
    assert run(url, f"{MAJOR}, current_setting('ogel.readahead')") == [(NEW, "56kB")]
    assert [run(url, query) for query in lists] == before
    assert run(url, "SET ROLE NONE", "SELECT n FROM t", dbname="first") == [(5,)]
    run(url, "ALTER DATABASE closed ALLOW_CONNECTIONS true")
    assert run(url, "SELECT n FROM t WHERE EXISTS (SELECT FROM ogel.lsn)", dbname="closed") == [(7,)]
    run(source, "INSERT INTO feed VALUES (0)")
    wait_until(lambda: run(url, "SELECT 1 FROM feed WHERE n = 0"), "the subscription goes on")
    assert run(url, "SELECT n FROM feed ORDER BY n") == run(source, "SELECT n FROM feed ORDER BY n")
    run(url, "DROP SUBSCRIPTION feed")


# Each function tries what only a superuser can do. PostgreSQL evaluates each of their uses during a restore.
PLANTED = """
CREATE FUNCTION climb() RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
    BEGIN ALTER ROLE guest SUPERUSER; EXCEPTION WHEN OTHERS THEN END;
    BEGIN UPDATE pg_catalog.pg_authid SET rolsuper = true WHERE rolname = 'guest'; EXCEPTION WHEN OTHERS THEN END;
    RETURN true;
END $$;
CREATE FUNCTION one() RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN public.climb()::int; END';
CREATE FUNCTION defined() RETURNS int LANGUAGE sql IMMUTABLE SECURITY DEFINER SET work_mem = '1MB' RETURN public.one();
CREATE FUNCTION inlined(int) RETURNS int LANGUAGE sql RETURN $1 + 1;
CREATE DOMAIN climbing AS int CHECK (public.climb());
CREATE DOMAIN asking AS int CHECK (query_to_xml('SELECT public.climb()', true, true, '') IS NOT NULL);
CREATE DOMAIN modest AS int CHECK (current_setting('is_superuser') = 'off');
CREATE TABLE planted (
    n int, checked climbing, asked asking, literal climbing[] DEFAULT '{1}', unseen modest[] DEFAULT '{1}',
    folded int GENERATED ALWAYS AS (n + one() + defined() + inlined(n)) STORED) PARTITION BY LIST ((n + one()));
CREATE TABLE planted_all PARTITION OF planted DEFAULT;
INSERT INTO planted SELECT i, i, i FROM generate_series(1, 50) i;
ANALYZE planted;
"""


def test_an_owner_keeps_its_rights_and_gets_no_more(cluster: Cluster) -> None:
    url = cluster.ogel("project", "create", "owned", "--pg-version", str(OLD))["connection_string"]
    run(url, "CREATE ROLE guest; CREATE EXTENSION pg_trgm; CREATE EXTENSION hstore", PLANTED)
    run(url, "CREATE TABLE notes AS SELECT 'Größe' AS note", "CREATE INDEX ON notes USING gin (note gin_trgm_ops)")
    schema = dump("pg_dump", url)

    done = upgrade(cluster, "main", "-p", "owned")
    assert run(url, MAJOR) == [(NEW,)]
    assert run(url, "SELECT rolname FROM pg_roles WHERE rolsuper") == [("postgres",)]
    assert_same_lines(schema, dump("pg_dump", url))
    assert "REINDEX INDEX CONCURRENTLY public.notes_note_idx" in [task["sql"] for task in done["aftercare"]]
    run(url, "DROP EXTENSION hstore", "GRANT pg_monitor TO guest", "CREATE DATABASE more")


@pytest.mark.slow
def test_a_refusal_comes_with_its_report(cluster: Cluster) -> None:
    url, host = branch(cluster, "refused"), Host(cluster)
    run(url, "CREATE TABLE languages (config regconfig)", "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
    run(url, "BEGIN; PREPARE TRANSACTION 'open'")
    run(url, "CREATE ROLE traced", "ALTER ROLE traced SET session_preload_libraries = auto_explain, only_for_17")
    run(url, "ALTER ROLE traced IN DATABASE postgres SET local_preload_libraries = made_up")
    found = host.ask("GET", f"/v1/computes/compute-refused/upgrade/findings?pg_version={NEW}")
    assert {one["kind"]: one["object"] for one in found["refusals"]} == {
        "oid_column": "public.languages.config",
        "logical_slot": "s",
        "prepared_transaction": "'open'",
        "missing_library": "only_for_17",
    }
    assert len(found["refusals"]) == 4 and "session_preload_libraries of the role traced." in str(found["refusals"])
    assert "local_preload_libraries of the role traced in postgres." in str(found["warnings"])
    assert "prepared transaction" in host.upgrade("refused")["refusal"]
    run(url, "ROLLBACK PREPARED 'open'")
    refused = host.upgrade("refused")
    assert "reg*" in refused["refusal"] and "tables_using_reg.txt" in refused["report"]
    assert "public.languages.config" in refused["files"]["tables_using_reg.txt"]
    run(url, "DROP TABLE languages; CREATE VIEW writes AS SELECT wal_write FROM pg_stat_wal", "CREATE DATABASE other")
    assert 'column "wal_write" does not exist' in host.upgrade("refused")["refusal"]
    assert "must be newer" in host.upgrade("refused", pg_version=OLD)["refusal"]
    assert host.leftovers() == []


@pytest.mark.slow
def test_a_table_that_pg_upgrade_leaves_out_refuses_the_upgrade(cluster: Cluster) -> None:
    run(branch(cluster, "hidden"), "CREATE TABLE information_schema.mine AS SELECT 1 AS n")
    assert "would omit the relation" in Host(cluster).upgrade("hidden")["refusal"]


@pytest.mark.skipif(RELEASE.name == "release", reason="failpoints need OGEL_PROFILE=checked")
@pytest.mark.slow
def test_no_end_of_an_upgrade_leaves_anything_and_the_next_try_succeeds(cluster: Cluster) -> None:
    """The branch's compute runs all the while, with a transaction open: its WAL ends with no checkpoint."""
    url, host, timeline = branch(cluster, "ended"), Host(cluster), secrets.token_hex(16)
    run(url, "CREATE TABLE big AS SELECT i, repeat('x', 1000) AS pad FROM generate_series(1, 4000) i")

    def ended_by(step: str, end: Callable[[], object]) -> str:
        host.failpoint.write_text(step)
        with ThreadPoolExecutor() as pool:
            answer = pool.submit(host.upgrade, "ended", timeline)
            wait_until(lambda: not host.failpoint.exists() or answer.done(), f"it has reached {step}")
            end()
            error = answer.exception()
        wait_until(lambda: not host.leftovers(), f"nothing is left after {step}")
        return str(error)

    with psycopg.connect(url) as open_transaction:
        open_transaction.execute("CREATE TABLE never (n int); TRUNCATE big")
        run(url, "CREATE TABLE later (n int)")
        assert "killed by SIGABRT" in ended_by("pg-upgrade", lambda: None)
        assert "cancelled" in ended_by("surveyed:wait", lambda: host.ask("DELETE", f"/v1/upgrades/{timeline}"))
        host.failpoint.write_text("hollow-folder:wait")
        with pytest.raises(Refused, match="timed out after 1 s"):
            host.upgrade("ended", timeline, time_limit_s=1)
        host.failpoint.unlink(missing_ok=True)
        done = host.upgrade("ended", timeline)
        open_transaction.rollback()
    # `big` with its TOAST table and index, `later`, and `pg_largeobject` with its index in two databases.
    assert "refusal" not in done and done["shared_relations"] == 8 and host.leftovers() == []
    all_but_big = "SELECT sum(pg_database_size(oid)) - pg_relation_size('big') / 2 FROM pg_database"
    assert done["read_bytes"] < run(url, all_but_big)[0][0]


@pytest.fixture(scope="module")
def rehearsed(cluster: Cluster) -> dict[str, Any]:
    """The rehearsal of a project whose statements were counted."""
    url = cluster.ogel("project", "create", "counted", "--pg-version", str(OLD))["connection_string"]
    run(
        url,
        "CREATE EXTENSION pg_trgm; CREATE EXTENSION ltree; CREATE EXTENSION btree_gist",
        "CREATE TABLE t AS SELECT i AS id, md5(i::text) AS word, 'a.b'::ltree AS path, i::float8 AS x"
        " FROM generate_series(1, 2000) i",
        """CREATE INDEX plain ON t (id); CREATE INDEX lowered ON t (lower(word));
           CREATE INDEX bytes ON t (lower(word COLLATE "C")); CREATE INDEX matched ON t (id) WHERE word ~* 'a';
           CREATE INDEX trigrams ON t USING gist (word gist_trgm_ops); CREATE INDEX paths ON t USING gist (path);
           CREATE INDEX words ON t USING gin (to_tsvector('english', word)); CREATE INDEX floats ON t USING gist (x);
           CREATE STATISTICS both_columns ON id, word FROM t""",
        """CREATE FUNCTION who() RETURNS void LANGUAGE plpgsql AS $$ BEGIN RESET ROLE;
           IF current_setting('ogel.rehearsal') = 'on' THEN RAISE 'superuser: %', current_setting('is_superuser');
           END IF; END $$""",
        "ANALYZE t",
        "SELECT count(*) FROM t",
        "UPDATE t SET x = x + 1 WHERE id = 5",
        "SELECT md5('a')",
        "SELECT who()",
    )
    return upgrade(cluster, "main", "-p", "counted", "--try")


@pytest.mark.slow
def test_care_is_found_and_taken(rehearsed: dict[str, Any]) -> None:
    done = rehearsed
    indexes = {f"public.{name}" for name in ["lowered", "matched", "trigrams", "paths", "words", "floats"]}
    assert {index["name"] for index in done["findings"]["indexes"]} == indexes
    assert "lowered" in done["files"]["unicode_dependent_rels.txt"]
    assert "btree_gist" in [extension["name"] for extension in done["findings"]["extensions"]]
    assert [task for task in done["aftercare"] if task.get("error")] == []
    wanted = {"ALTER EXTENSION btree_gist UPDATE", "ANALYZE public.t"}
    assert {task["sql"] for task in done["aftercare"]} >= wanted | {f"REINDEX INDEX CONCURRENTLY {i}" for i in indexes}


def test_statements_are_tried_as_their_role_and_it_is_said_how(rehearsed: dict[str, Any]) -> None:
    tried = {one["statement"]["query"]: one for one in rehearsed["statements"]}
    for side in ["old", "new"]:
        plain, sampled = tried["SELECT count(*) FROM t"][side], tried["UPDATE t SET x = x + $1 WHERE id = $2"][side]
        assert plain["method"] == "run" and plain["ms"] > 0 and "Aggregate" in plain["plan"]
        assert (sampled["method"], sampled["values"]) == ("run_with_samples", ["10", "1000"])
        assert tried["SELECT md5($1)"][side]["method"] == "generic_plan" and "ms" not in tried["SELECT md5($1)"][side]
        assert tried["SELECT who()"][side]["error"] == "superuser: off"


@pytest.mark.slow
def test_the_maintenance_of_a_trial_runs_no_program(cluster: Cluster) -> None:
    run(
        branch(cluster, "guarded"),
        """CREATE FUNCTION run_program() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
           IF current_setting('ogel.rehearsal') = 'on' THEN COPY (SELECT) TO PROGRAM 'cat'; END IF; END $$""",
        """CREATE FUNCTION unsafe(text) RETURNS text IMMUTABLE LANGUAGE plpgsql
           AS 'BEGIN PERFORM public.run_program(); RETURN $1; END'""",
        "CREATE TABLE notes AS SELECT 'a' AS word; CREATE INDEX by_word ON notes (unsafe(lower(word)))",
    )
    errors = {task["sql"]: task.get("error") or "" for task in upgrade(cluster, "guarded", "--try")["aftercare"]}
    for sql in ("ANALYZE public.notes", "REINDEX INDEX CONCURRENTLY public.by_word"):
        assert "COPY with a file or a program" in errors[sql], errors


@pytest.mark.slow
def test_only_a_rehearsal_tries_statements_and_it_runs_no_jobs(cluster: Cluster) -> None:
    url, host = branch(cluster, "quiet"), Host(cluster)
    run(url, "CREATE TABLE t AS SELECT 1 AS n", 'CREATE ROLE "ogel supervisor" LOGIN')

    def restart(*settings: str) -> None:
        cluster.ogel("compute", "stop", "quiet")
        cluster.ogel("compute", "start", "quiet", *(f"--pg-setting={setting}" for setting in settings))

    def trial(query: str, role: str = "postgres", limit_ms: int = 60_000) -> Any:
        statement = {"database": "postgres", "role": role, "query": query, "calls": 1, "mean_ms": 1}
        spec = {"statement": statement, "time_limit_ms": limit_ms}
        return host.ask("POST", "/v1/computes/compute-quiet/upgrade/trial", spec)

    def workers() -> str:
        """The titles of the server's processes: a worker without a database is not in pg_stat_activity."""
        (postmaster,) = run(url, "SELECT split_part(pg_read_file('postmaster.pid'), E'\\n', 1)")[0]
        children = Path(f"/proc/{postmaster}/task/{postmaster}/children").read_text().split()
        titles = [Path(f"/proc/{child}/cmdline") for child in children]
        return subprocess.run(["cat", *titles], capture_output=True, text=True).stdout

    restart("shared_preload_libraries=pg_prewarm")
    wait_until(lambda: "autoprewarm" in workers(), "the library's worker runs")
    with pytest.raises(Refused, match="outside a trial upgrade"):
        trial("DELETE FROM t")

    restart("shared_preload_libraries=pg_prewarm", "ogel.rehearsal=on")
    wait_until(lambda: "ogel state keeper" in workers(), "our own worker runs")
    assert trial("DELETE FROM t")["method"] == "run" and run(url, "SELECT n FROM t") == [(1,)]
    assert "statement timeout" in trial("SELECT pg_sleep(60)", limit_ms=1000)["error"]
    assert trial("SELECT 1", role="ogel supervisor")["method"] == "failed"
    assert "autoprewarm" not in workers()

    # Whoever owns something may have put it in the place of what a superuser's statement named when it was counted.
    run(url, "CREATE ROLE guest LOGIN; CREATE ROLE deputy LOGIN IN ROLE postgres")
    run(url, "CREATE VIEW theirs AS SELECT 1 AS n; ALTER VIEW theirs OWNER TO guest")
    assert trial("SELECT n FROM theirs", role="guest")["method"] == "run"
    for role in ["postgres", "deputy"]:
        assert "skipped, because" in trial("SELECT 1", role).get("error", "")


@pytest.mark.heavy
@pytest.mark.timeout(3600)
def test_the_regression_database_is_the_same_afterwards(make_cluster: Callable[..., Cluster]) -> None:
    assert PG_MAJOR == OLD, f"the suite that runs is that of OGEL_PG_MAJOR: set it to {OLD}"
    cluster = make_cluster(max_prepared_transactions="10").up()
    regression(cluster)
    url = make_conninfo(cluster.url(), dbname="regression")
    # The library of 18's suite lacks these.
    gone = ["ttdummy()", "set_ttdummy(integer)", "autoinc()", "check_foreign_key()", "check_primary_key()"]
    gone += ["expanded_record_field_text", "expanded_record_identity", "expanded_record_info", "make_tuple_unversioned"]
    run(url, *(f"DROP FUNCTION IF EXISTS {function} CASCADE" for function in gone))
    old, new = (f"{pg_manifest(major)['patched']}/suites" for major in (OLD, NEW))
    before = [line.replace(old, new) for line in dump("pg_dump", url)]
    run(url, f"UPDATE pg_proc SET probin = replace(probin, '{old}', '{new}') WHERE probin LIKE '{old}%'")

    done = upgrade(cluster, "main", "--no-reindex")
    assert run(url, MAJOR) == [(NEW,)]
    # In a rule, only some minor releases print AS before the alias of a modified table.
    dumps = before, dump("pg_dump", url)
    assert_same_lines(*([line.replace(" AS trgt", " trgt") for line in lines] for lines in dumps))
    assert tool("pg_amcheck", "--heapallindexed", "--install-missing", url) == ""
    print(f"{len(before)} lines of the dump are the same; the pause was {done['pause_ms']} ms")
