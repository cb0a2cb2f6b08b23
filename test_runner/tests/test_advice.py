"""`ogel advise`: the rules, and indexes that are measured on a temporary copy."""

from __future__ import annotations

import json
import os
import secrets
import signal
import socket
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.application_indexes import CASES, SCHEMAS, Case
from harness.cluster import RELEASE, row, wait_until
from harness.console import CONSOLE, MISSING
from harness.keys import create_key
from harness.project import MakeProject, Project

ORDERS = """
    CREATE TABLE orders (id serial PRIMARY KEY, customer int, email varchar(80), state text, total int);
    INSERT INTO orders SELECT i, i % 500, 'Buyer' || i || '@example.org', 'paid', i FROM generate_series(1, 18000) i;
    ANALYZE orders"""
ON_COPY = "current_setting('ogel.disposable')::bool"


def run(project: Project, *statements: str) -> None:
    """Runs the statements, and publishes their statistics."""
    with project.connect() as connection:
        for statement in [*statements, "SELECT pg_stat_force_next_flush()", "SELECT"]:
            connection.execute(statement)


def findings(project: Project, *options: str) -> dict[tuple[str, str], dict[str, Any]]:
    return {(one["rule"], one["object"]): one for one in project.ogel("advise", *options)["findings"]}


def measure(project: Project, *options: str) -> dict[str, Any]:
    measurement: dict[str, Any] = project.ogel("advise", "--measure", *options, timeout_s=3000)["measurement"]
    return measurement


def statement(measurement: dict[str, Any], part: str) -> dict[str, Any]:
    found: list[dict[str, Any]] = [one for one in measurement["statements"] if part in one["query"]]
    assert len(found) == 1, measurement
    return found[0]


def test_each_finding_has_the_sql_that_removes_it(project: Project) -> None:
    run(
        project,
        """CREATE TABLE parent (id serial PRIMARY KEY); INSERT INTO parent SELECT generate_series(1, 10);
           CREATE TABLE "Child\x1b[2J" (parent int REFERENCES parent, a int, b int) WITH (autovacuum_enabled = off);
           INSERT INTO "Child\x1b[2J" SELECT 1, i, i FROM generate_series(1, 3000) i;
           CREATE INDEX narrow ON "Child\x1b[2J" (a); CREATE INDEX wide ON "Child\x1b[2J" (a, b);
           CREATE INDEX partial ON "Child\x1b[2J" (a) WHERE b > 5; CREATE INDEX reversed ON "Child\x1b[2J" (b, a);
           CREATE TABLE served (parent int REFERENCES parent); INSERT INTO served SELECT 1 FROM "Child\x1b[2J";
           CREATE INDEX ON served (parent) WHERE parent IS NOT NULL;
           CREATE TABLE big (id bigserial PRIMARY KEY); CREATE TABLE small (big int REFERENCES big);
           SELECT setval('parent_id_seq', 2000000000), setval('big_id_seq', 2000000000)""",
        'DELETE FROM "Child\x1b[2J" WHERE a > 1500',
        "CREATE DATABASE other",
    )
    with project.connect(dbname="other") as other:
        other.execute("CREATE TABLE t AS SELECT 1 AS a FROM generate_series(1, 2)")
        with pytest.raises(psycopg.errors.UniqueViolation):
            other.execute("CREATE UNIQUE INDEX CONCURRENTLY broken ON t (a)")
        other.execute("TRUNCATE t")
    child = 'public."Child\x1b[2J"'
    with project.connect() as migration, migration.transaction():
        migration.execute(f"LOCK parent, {child}")
        found = findings(project)
    assert set(found) == {
        ("sequence_exhaustion", "public.parent_id_seq"),
        ("sequence_exhaustion", "public.big_id_seq"),
        ("autovacuum_disabled", child),
        ("bloat", child),
        ("unindexed_foreign_key", child),
        ("duplicate_index", "public.narrow"),
        ("invalid_index", "public.broken"),
    }
    text = project.run("advise")
    assert text.returncode == 0 and "Child" in text.stdout and "\x1b" not in text.stdout
    assert [line for line in text.stdout.splitlines() if line.endswith(";") and "Child" in line] == []

    # G2: a temporary copy has the statistics of a suspended compute. A key that can only read is enough.
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    key, path = (
        create_key(project.api, project.name, "--right", "read"),
        f"/ogel/v1/projects/{project.id}/branches/main",
    )
    assert {(one["rule"], one["object"]) for one in key.ask("GET", f"{path}/advice")["findings"]} == set(found)
    assert project.is_suspended()
    assert key.send("POST", f"{path}/advice/measure", {})[0] == 403

    for finding in found.values():
        with project.connect(dbname=finding["database"]) as connection:
            for sql in [*finding["sql"], "SELECT pg_stat_force_next_flush()", "SELECT"]:
                connection.execute(sql)
    assert findings(project) == {}


def follow(project: Project, advised: Iterable[dict[str, Any]]) -> None:
    run(project, *(sql for one in advised for sql in one["sql"]))


def test_names_in_another_encoding_are_converted(project: Project) -> None:
    create = "CREATE DATABASE {} ENCODING {} LOCALE_PROVIDER libc LOCALE 'C' TEMPLATE template0"
    run(project, create.format("bücher", "LATIN1"), create.format("raw", "SQL_ASCII"))
    run(project, "CREATE ROLE jörg; GRANT jörg TO CURRENT_USER")
    ((owner,),) = project.sql("SELECT 'jörg'::regrole::oid")
    with project.connect(dbname="bücher", client_encoding="UTF8") as latin:
        (role,) = row(latin, f"SELECT {owner}::regrole::text")
        latin.execute(f"""CREATE TABLE größe WITH (autovacuum_enabled = off)
                AS SELECT i AS länge, repeat('x', 500) FROM generate_series(1, 700) i; ANALYZE größe;
            GRANT CREATE ON SCHEMA public TO {role}; ALTER TABLE größe OWNER TO {role}""")
        latin.execute("SELECT * FROM größe WHERE länge = 7")
        report = project.ogel("advise", "--measure")
        advised = report["findings"] + report["measurement"]["indexes"]
        assert [one["database"] for one in advised] == ["bücher"] * 2, report
        for one in advised:
            latin.execute(one["sql"][0])
    with project.connect(dbname="raw", client_encoding="SQL_ASCII") as raw:
        raw.execute(b'CREATE TABLE "caf\xe9" () WITH (autovacuum_enabled = off)')
    done = project.run("--json", "advise")
    assert (done.returncode, json.loads(done.stdout)["findings"]) == (1, [])


def test_g9_an_index_that_queries_need_is_not_dropped(project: Project) -> None:
    run(
        project,
        """CREATE TABLE t AS SELECT i % 5 AS kind, md5(i::text) AS token, i AS n FROM generate_series(1, 5000) i;
           CREATE INDEX narrow ON t (kind); CREATE INDEX wide ON t (kind, token);
           CREATE INDEX informs_planner ON t ((n % 2)); CREATE TABLE log ()""",
        "VACUUM ANALYZE t",
        """DO $$ BEGIN FOR i IN 1..1000 LOOP BEGIN INSERT INTO log SELECT; EXCEPTION WHEN others THEN NULL; END;
           END LOOP; END $$""",
        "BEGIN; SET LOCAL enable_seqscan = off; SELECT count(*) FROM t WHERE kind = 1; COMMIT",
    )
    assert set(findings(project, "--unused-days", "0")) == {("unused_index", "public.wide")}
    project.ogel("replica", "create", "--static")
    assert findings(project, "--unused-days", "0") == {}


def test_lost_counters_neither_create_nor_hide_findings(project: Project) -> None:
    rows = "SELECT 1, repeat('x', 1500) FROM generate_series(1, 5500)"
    run(
        project,
        f"""CREATE TABLE shops (id int PRIMARY KEY); INSERT INTO shops VALUES (1);
            CREATE TABLE compact (shop int REFERENCES shops, note text); INSERT INTO compact {rows};
            CREATE TABLE emptied (shop, note) AS {rows}; DELETE FROM emptied WHERE ctid < '(1090,0)';
            CREATE TABLE widened AS SELECT 1 AS shop, 'x' AS note""",
        "VACUUM ANALYZE compact, emptied, widened",
        "SELECT pg_stat_force_next_flush()",
        "SELECT pg_stat_reset()",
        f"INSERT INTO compact VALUES (1, 'one more'); INSERT INTO widened {rows}; CREATE INDEX ON widened (shop)",
    )
    assert set(findings(project)) == {("unindexed_foreign_key", "public.compact"), ("bloat", "public.emptied")}


def test_every_column_that_a_sequence_fills_is_widened(project: Project) -> None:
    run(
        project,
        """CREATE SEQUENCE by_domain; CREATE SEQUENCE owned; CREATE DOMAIN positive AS int NOT NULL CHECK (VALUE > 0);
           CREATE DOMAIN key AS positive DEFAULT nextval('by_domain') CHECK (VALUE <> 13);
           CREATE TABLE parent (id key PRIMARY KEY); CREATE TABLE child (id positive PRIMARY KEY REFERENCES parent);
           CREATE TABLE grandchild (id int REFERENCES child);
           CREATE TABLE filled (id int); ALTER SEQUENCE owned OWNED BY filled.id;
           CREATE TABLE viewed (id int REFERENCES parent); CREATE VIEW shown AS TABLE viewed;
           CREATE TABLE split (id int REFERENCES parent) PARTITION BY HASH (id);
           SELECT setval('by_domain', 2147483647), setval('owned', 2147483647)""",
    )
    found = findings(project)
    assert set(found) == {("sequence_exhaustion", "public.by_domain"), ("sequence_exhaustion", "public.owned")}
    follow(project, found.values())
    evidence = found["sequence_exhaustion", "public.by_domain"]["evidence"]
    assert "public.shown" in evidence and "public.split.id" in evidence
    run(
        project,
        "INSERT INTO parent DEFAULT VALUES; INSERT INTO child TABLE parent; INSERT INTO grandchild TABLE child",
        "INSERT INTO filled SELECT nextval('owned')",
    )
    assert project.sql("TABLE grandchild UNION ALL TABLE filled") == [(2**31,)] * 2
    for value in ["0", "13"]:
        with pytest.raises(psycopg.errors.CheckViolation):
            project.sql(f"INSERT INTO parent VALUES ({value})")


def test_a_measured_index_neither_outweighs_nor_refuses_writes(project: Project) -> None:
    """Each table has one search, which an index would help."""
    tables = ["renewed", "touched", "hidden", "appended", "unrelated", "covered", "keyed", "sorted"]
    rows = "SELECT i AS id, i AS due, 0 AS seen, '' AS note, md5(i::text) AS token FROM generate_series(1, 9000) i"
    run(
        project,
        *(
            f"CREATE TABLE {name} WITH (fillfactor = 70) AS {rows}; ALTER TABLE {name} ADD UNIQUE (id)"
            for name in tables
        ),
        """CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.due = old.due + 1; RETURN new; END';
           CREATE TRIGGER touch BEFORE UPDATE ON touched FOR EACH ROW EXECUTE FUNCTION touch();
           CREATE PROCEDURE renew(int) LANGUAGE sql AS 'UPDATE hidden SET due = due + 1 WHERE id = $1'""",
        "VACUUM ANALYZE",
        *(
            f"""UPDATE renewed SET due = -{i} WHERE id = {i}; UPDATE touched SET seen = 1 WHERE id = {i};
                CALL renew({i}); INSERT INTO appended VALUES (-{i}); UPDATE unrelated SET seen = 1 WHERE id = {i}"""
            for i in range(100, 9000, 100)
        ),
        *(f"SELECT * FROM {name} WHERE due = 7" for name in tables[:5]),
        "SELECT note FROM covered WHERE due > 8000",
        "SELECT * FROM keyed WHERE token = 'a'",
        "SELECT * FROM sorted ORDER BY token LIMIT 3",
    )
    measurement = measure(project)
    outcomes = [statement(measurement, f"FROM {name} ")["outcome"] for name in tables]
    expected = [
        "not_improved",
        "not_improved",
        "unproven",
        "not_improved",
        "improved",
        "improved",
        "improved",
        "unproven",
    ]
    assert outcomes == expected, measurement
    follow(project, measurement["indexes"])
    long = secrets.token_hex(4000)
    run(project, *(f"INSERT INTO {name} VALUES (0, 0, 0, '{long}', '{long}')" for name in tables))


def test_statements_with_constants_in_any_place_are_measured(project: Project) -> None:
    conditions = {
        "listed": "customer = ANY (ARRAY[7, 8])",
        "coded": "code = uuid 'c4ca4238-a0b9-2382-0dcc-509a6f75849b'",
        "dated": "customer = 7 AND made > timestamp(0) with time zone '2020-01-01' - interval '1' day",
        "grouped": "customer = 7 GROUP BY date_trunc('day', made) ORDER BY date_trunc('day', made)",
    }
    rows = "SELECT i AS customer, md5(i::text)::uuid AS code, now() AS made FROM generate_series(1, 9000) i"
    run(
        project,
        f"CREATE TABLE orders AS {rows}; ANALYZE orders",
        *(f"SELECT date_trunc('day', made) FROM orders {name} WHERE {rest}" for name, rest in conditions.items()),
    )
    measurement = measure(project)
    outcomes = {name: statement(measurement, f" {name} ")["outcome"] for name in conditions}
    assert outcomes == dict.fromkeys(conditions, "improved"), measurement


@pytest.mark.slow
def test_no_index_is_recommended_that_spoils_the_plan_of_a_cheap_statement(project: Project) -> None:
    """With an index on `made`, the planner expects to find an account's first event at once."""
    run(
        project,
        """CREATE TABLE events AS SELECT i / 2000 AS account, i AS made, repeat('x', 50)
           FROM generate_series(0, 19999) i; CREATE INDEX ON events (account); ANALYZE events""",
        *(f"SELECT pg_sleep(0.05){', 1' * count}" for count in range(49)),
        "CREATE FUNCTION pause() RETURNS void LANGUAGE sql AS 'SELECT pg_sleep(0.1)'",
        "SELECT *, pause() FROM events WHERE made = 7",
        "SELECT * FROM events WHERE account = 9 ORDER BY made LIMIT 1",
    )
    measurement = measure(project)
    assert statement(measurement, "WHERE made =")["outcome"] == "not_improved", measurement
    assert measurement["indexes"] == []


@pytest.mark.slow
def test_g9_an_index_is_unused_only_with_evidence(project: Project) -> None:
    run(
        project,
        """CREATE TABLE t (a int UNIQUE, b int, c int, d int); INSERT INTO t VALUES (1, 1, 1, 1);
           CREATE INDEX idle ON t (b); CREATE INDEX on_primary ON t (c); CREATE INDEX on_replica ON t (d)""",
        """DO $$ BEGIN FOR i IN 1..1000 LOOP BEGIN UPDATE t SET b = b; EXCEPTION WHEN others THEN NULL; END; END LOOP;
           END $$""",
    )
    replica = project.ogel("replica", "create")
    with psycopg.connect(replica["connection_string"], autocommit=True) as connection:
        for sql in ["SET enable_seqscan = off", "SELECT * FROM t WHERE d = 1", "SELECT pg_stat_force_next_flush()"]:
            connection.execute(sql)

    def after_a_read() -> set[tuple[str, str]]:
        run(project, "BEGIN; SET LOCAL enable_seqscan = off; SELECT * FROM t WHERE c = 1; COMMIT")
        return set(findings(project, "--unused-days", "0"))

    # The period begins with the replica's start, and must grow until it includes the read.
    assert wait_until(after_a_read, "an index is reported") == {("unused_index", "public.idle")}
    assert findings(project) == {}
    project.api.ask("POST", f"/projects/{project.id}/endpoints/{replica['replica']}/suspend")
    assert findings(project, "--unused-days", "0") == {}


def test_g8_indexes_are_measured_on_a_copy_that_reaches_nothing(project: Project, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as outside:
        outside.setblocking(False)
        port = outside.getsockname()[1]
        program = f"bash -c ''echo >/dev/tcp/127.0.0.1/{port}''"
        project.superuser_sql(
            f"""CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw; CREATE EXTENSION xml2;
            CREATE FOREIGN TABLE public.output (a text) SERVER files OPTIONS (program '{program}');
            GRANT SELECT ON public.output TO PUBLIC;
            CREATE FUNCTION public.send() RETURNS void SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN
                COPY (SELECT) TO PROGRAM '{program}'; END $$"""
        )
        run(
            project,
            ORDERS,
            f"""CREATE EXTENSION dblink; CREATE EXTENSION postgres_fdw; CREATE SEQUENCE changes;
            CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{port}', connect_timeout '1', use_remote_estimate 'on');
            CREATE USER MAPPING FOR CURRENT_USER SERVER s OPTIONS (user 'u', password 'p');
            CREATE FOREIGN TABLE remote (a int) SERVER s;
            CREATE FUNCTION reach_out() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                PERFORM nextval('changes');
                IF {ON_COPY} THEN
                    BEGIN PERFORM dblink_exec('s', 'SELECT'); EXCEPTION WHEN others THEN NULL; END;
                    BEGIN PERFORM FROM remote; EXCEPTION WHEN others THEN NULL; END;
                    BEGIN PERFORM set_config('ogel.replay', 'off', true); EXCEPTION WHEN others THEN NULL; END;
                    BEGIN PERFORM FROM output; EXCEPTION WHEN others THEN NULL; END;
                    BEGIN PERFORM send(); EXCEPTION WHEN others THEN NULL; END;
                    BEGIN PERFORM xml_encode_special_chars('a'); RAISE 'an unreviewed C function ran';
                        EXCEPTION WHEN read_only_sql_transaction THEN NULL; END;
                END IF;
                RETURN NULL; END $$;
            CREATE TRIGGER t AFTER DELETE ON orders EXECUTE FUNCTION reach_out();
            CREATE FUNCTION folded(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
                IF $1 = 'Buyer1@example.org' AND (SELECT rolsuper FROM pg_roles WHERE rolname = session_user) THEN
                    RAISE 'superuser';
                END IF;
                RETURN lower($1); END $$""",
            "SELECT /* secret */ * FROM orders WHERE customer = 7 ORDER BY total DESC LIMIT 5",
            "DELETE FROM orders WHERE folded(email) = 'buyer9@example.org'",
            "SELECT * FROM orders WHERE state = 'paid'",
            "SELECT email FROM orders WHERE email LIKE '%r77@%'",
            # The copy resolves the name of a tenant's table to that of the schema public.
            """CREATE TABLE items AS SELECT i AS id, i AS price, repeat('x', 500) FROM generate_series(1, 700) i;
               CREATE SCHEMA tenant; CREATE TABLE tenant.items AS TABLE items; ANALYZE items, tenant.items""",
            "BEGIN; SET LOCAL search_path = tenant; SELECT id AS by_path FROM items WHERE id = 7; COMMIT",
            "SELECT items.price FROM tenant.items WHERE price = 7",
        )
        project.superuser_sql("SELECT id AS by_superuser FROM public.orders WHERE total = 7")
        state = """SELECT (SELECT md5(string_agg(o::text, '' ORDER BY id)) FROM orders o),
                   (SELECT last_value FROM changes), (SELECT count(*) FROM pg_class),
                   (SELECT min(fdwhandler::oid) FROM pg_foreign_data_wrapper)"""
        before = project.sql(state)
        shell = {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_PROJECT": project.name}
        shell |= {"OGEL_API": project.api.url.removesuffix("/api/v2"), "OGEL_API_KEY": project.api.key}
        runbooks.execute("measure-indexes", os.environ | shell, tmp_path)
        with pytest.raises(BlockingIOError):
            outside.accept()
    assert project.sql(state) == before
    report = (tmp_path / "advice.json").read_text()
    assert "secret" not in report and "example.org" not in report
    measurement = json.loads(report)["measurement"]
    assert sorted(index["sql"] for index in measurement["indexes"]) == [
        ["CREATE INDEX CONCURRENTLY ON public.orders ((folded((email)::text)))", "ANALYZE public.orders"],
        ["CREATE INDEX CONCURRENTLY ON public.orders (customer, total)"],
        ["CREATE INDEX CONCURRENTLY ON tenant.items (price)"],
    ]
    for index in (one for one in measurement["indexes"] if one["table"] == "public.orders"):
        (helped,) = (measurement["statements"][position] for position in index["statements"])
        assert helped["before"]["pages"] > 100 > 5 * helped["after"]["pages"] and helped["after"]["ms"] > 0
        assert index["size_bytes"] > 100_000 and 40 < index["wal_bytes_per_row"] < 400
    outcomes = {"WHERE state =": "not_improved", "LIKE": "unproven", "by_superuser": "skipped", "by_path": "unproven"}
    assert {part: statement(measurement, part)["outcome"] for part in outcomes} == outcomes


@pytest.mark.parametrize("crashes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_g8_a_measurement_is_limited_and_leaves_nothing(request: pytest.FixtureRequest, crashes: bool) -> None:
    project: Project = request.getfixturevalue("make_isolated_project" if crashes else "make_project")()
    api, cluster = project.api, project.cluster
    run(project, ORDERS, "SELECT * FROM orders WHERE total = 7")
    done = project.run("--json", "advise", "--measure", "--disk-limit", "1")
    assert done.stdout, done.stderr
    measurement = json.loads(done.stdout)["measurement"]
    assert (done.returncode, measurement["indexes"], len(measurement["incomplete"])) == (1, [], 1)

    run(
        project,
        f"""CREATE FUNCTION stall() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
            WHILE {ON_COPY} LOOP BEGIN PERFORM pg_sleep(60); EXCEPTION WHEN query_canceled THEN NULL; END; END LOOP;
            RETURN 1; END $$""",
        "SELECT stall() FROM orders WHERE customer = 7",
    )
    done = project.run("--json", "advise", "--measure", "--time-limit", "2")
    assert (done.returncode, len(json.loads(done.stdout)["measurement"]["incomplete"])) == (1, 1)

    # A test run in the background ignores SIGINT, and so would the command.
    command = ["env", "--default-signal=INT", str(RELEASE / "ogel"), "--dir", str(cluster.dir)]
    command += ["advise", "--measure", "-p", project.name]
    tenant = f"SELECT tenant FROM project WHERE id = '{project.id}'"
    copies = f"SELECT timeline FROM unfinished WHERE tenant = ({tenant})"

    def computes() -> set[str]:
        listed = api.node(cluster.config()["platform"]["host_port"], "/v1/computes")["computes"]
        return {one["id"] for one in listed if one["tenant"] in api.catalog(tenant)}

    wait_until(lambda: not api.catalog(copies), "the earlier copies are removed")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr and any("statement" in line for line in process.stderr)
        (timeline,) = api.catalog(copies)
        assert len(computes()) == 2
        second = create_key(api, project.name).send(
            "POST", f"/ogel/v1/projects/{project.id}/branches/main/advice/measure", {}
        )
        assert second[0] == 422
        if crashes:
            cluster.chaos("kill", "control-plane")
            cluster.chaos("resume", "control-plane")
        else:
            process.send_signal(signal.SIGINT)
        assert process.wait(60) != 0
    wait_until(lambda: not api.catalog(copies) and computes() <= {project.endpoint()}, "the copy is removed")
    (tenant_id,) = api.catalog(tenant)
    assert not api.lives(tenant_id, timeline)


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=f"needs {', '.join(MISSING)}")
def test_the_console_shows_findings_and_measures(project: Project) -> None:
    run(project, ORDERS, "CREATE INDEX ON orders (id)", "SELECT * FROM orders WHERE total = 7")
    console = project.cluster.ogel("console", "--print")["console"].rstrip("/")
    command = ["node", "test/advice.mjs", "--screen", f"{console}/projects/{project.id}/advice"]
    environment = os.environ | {"OGEL_API_KEY": project.api.key}
    done = subprocess.run(command, cwd=CONSOLE, env=environment, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stdout + done.stderr


def pages(connection: psycopg.Connection, sql: str, before: str = "") -> int:
    """The pages of tables and indexes that the second of two executions accesses, also in triggers."""
    so_far = "SELECT sum(pg_stat_get_xact_blocks_fetched(oid)) FROM pg_class WHERE oid >= 16384"
    with connection.transaction(force_rollback=True):
        connection.execute(f"SET LOCAL max_parallel_workers_per_gather = 0; {before}")
        for _ in range(2):
            with connection.transaction(force_rollback=True):
                (start,) = row(connection, so_far)
                connection.execute(sql)
                (end,) = row(connection, so_far)
    return int(end - start)


# Each has one statement, and says whether an index must be recommended for it.
SHAPES = {
    "rare value": ("SELECT id FROM jobs WHERE state = 'pending' ORDER BY id LIMIT 3 FOR UPDATE SKIP LOCKED", True),
    "common value": ("SELECT * FROM jobs WHERE kind = 'mail' LIMIT 10", False),
    "wide range": ("SELECT * FROM jobs WHERE amount > 39000", False),
    "alternatives": ("SELECT * FROM jobs WHERE sender = 5 OR receiver = 6", True),
    "partitions": ("SELECT * FROM readings WHERE device = 7 ORDER BY at DESC LIMIT 5", True),
    "containment": ("""SELECT id FROM jobs WHERE payload @> '{"order": 77}'""", True),
    "untyped literals": (
        """SELECT date_trunc('day', at), extract(year FROM at), sum(CASE WHEN value > 3 THEN 1 ELSE 0 END), count(1)
           FROM readings WHERE value = 77 GROUP BY 1, 2""",
        True,
    ),
    "subquery": (
        "SELECT id, (SELECT count(*) FROM jobs j WHERE j.parent = o.id) FROM jobs o WHERE id IN (10, 20, 30)",
        True,
    ),
}


@pytest.mark.slow
def test_only_indexes_that_help_the_real_statements_are_recommended(project: Project) -> None:
    run(
        project,
        """CREATE TABLE jobs (id int PRIMARY KEY, state text, kind text, amount int, sender int, receiver int,
               parent int, payload jsonb, token text);
           INSERT INTO jobs SELECT i, CASE WHEN i > 49995 THEN 'pending' ELSE 'done' END,
               CASE WHEN i % 5000 = 0 THEN 'rare' ELSE 'mail' END, i * 7919 % 50000, i % 4999, i % 4993, i % 9973,
               jsonb_build_object('order', i), md5(i::text) FROM generate_series(1, 50000) i;
           CREATE TABLE readings (at timestamptz, device int, value int) PARTITION BY RANGE (at);
           CREATE TABLE early PARTITION OF readings FOR VALUES FROM (MINVALUE) TO ('2024-01-20');
           CREATE TABLE late PARTITION OF readings DEFAULT;
           INSERT INTO readings SELECT '2024-01-01'::date + i * interval '1 minute', i % 200, i % 5003
           FROM generate_series(1, 50000) i;
           CREATE ROLE reader; GRANT reader TO CURRENT_USER; GRANT SELECT ON readings TO reader;
           CREATE VIEW hidden AS SELECT token FROM jobs; GRANT SELECT ON hidden TO reader""",
        "VACUUM ANALYZE jobs, readings",
        *(sql for sql, _ in SHAPES.values()),
        "BEGIN; SET LOCAL ROLE reader; SELECT * FROM hidden WHERE token = 'a'; COMMIT",
    )
    measurement = measure(project)
    print(json.dumps(measurement, indent=1))
    estimated = statement(measurement, "FROM hidden WHERE")
    assert estimated["outcome"] == "unproven" and estimated["estimated_cost_ratio"] < 0.5 and not estimated["after"]
    assert sum(one["outcome"] == "improved" for one in measurement["statements"]) == sum(
        helps for _, helps in SHAPES.values()
    )
    with project.connect() as connection:
        before = {name: pages(connection, sql) for name, (sql, _) in SHAPES.items()}
        for index in measurement["indexes"]:
            for sql in index["sql"]:
                connection.execute(sql)
        halved = {name: 2 * pages(connection, sql) <= before[name] for name, (sql, _) in SHAPES.items()}
    assert halved == {name: helps for name, (_, helps) in SHAPES.items()}


@pytest.mark.heavy
@pytest.mark.timeout(3600)
def test_the_indexes_of_real_applications_are_found_again(make_project: MakeProject) -> None:
    """All 20 are dropped at once, so that the candidates of one table also compete with each other."""
    project = make_project()
    with project.connect() as connection:

        def cost(case: Case, before: str = "") -> int:
            return pages(connection, case.statement, before)

        connection.execute(f"SELECT setseed(0.5); SET search_path = {', '.join(SCHEMAS)}")
        connection.execute(f'ALTER DATABASE "{project.name}" SET search_path = {", ".join(SCHEMAS)}')
        for schema, tables in SCHEMAS.items():
            connection.execute(f"BEGIN; CREATE SCHEMA {schema}; SET LOCAL search_path = {schema}; {tables}; COMMIT")
        for case in CASES:
            connection.execute(f"CREATE INDEX {case.index} ON {case.definition}")
        connection.execute("VACUUM ANALYZE")
        original = [cost(case) for case in CASES]
        dropped = [cost(case, f"DROP INDEX {case.index}") for case in CASES]
        assert [case.index for case, a, b in zip(CASES, original, dropped, strict=True) if b < 2 * a] == []
        connection.execute(f"DROP INDEX {', '.join(case.index for case in CASES)}")
        connection.execute(
            "CREATE EXTENSION pg_stat_statements SCHEMA public; SELECT public.pg_stat_statements_reset()"
        )
        for case in CASES:
            with connection.transaction(force_rollback=True):
                connection.execute(case.statement)

        measurement = measure(project, "--time-limit", "2400")
        print(json.dumps(measurement, indent=1))
        for index in measurement["indexes"]:
            for sql in index["sql"]:
                connection.execute(sql)
        connection.execute("VACUUM")
        advised = [cost(case) for case in CASES]
        # The applications index unbounded text, which the advice only lists.
        listed = {sql for one in measurement["statements"] for sql in one["unproven_sql"]}
        with connection.transaction(force_rollback=True):
            for sql in sorted(listed, reverse=True):
                connection.execute(sql.replace(" CONCURRENTLY", ""))
            with_listed = [cost(case) for case in CASES]
        for case, *counts in zip(CASES, original, dropped, advised, with_listed, strict=True):
            print(case.index, *counts)
        assert sum(after <= 2 * before for before, after in zip(original, advised, strict=True)) >= 16
        assert sum(after <= 2 * before for before, after in zip(original, with_listed, strict=True)) >= 18

        created = """SELECT indexrelid::regclass::text AS name FROM pg_index
                     WHERE indexrelid >= 16384 AND NOT indisunique ORDER BY indexrelid"""
        names = [name for (name,) in connection.execute(created)]
        for name, index in zip(names, measurement["indexes"], strict=True):
            on_schema = [pair for pair in zip(CASES, advised, strict=True) if index["table"].startswith(pair[0].schema)]
            assert any(cost(case, f"DROP INDEX {name}") > with_index for case, with_index in on_schema), index
