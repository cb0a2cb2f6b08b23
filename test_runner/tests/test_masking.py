"""Masked projects. The numbers M1 to M15 refer to docs/hazards.md. See also test_masking_job.py."""

from __future__ import annotations

import itertools
import json
import os
import tomllib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from harness import runbooks
from harness.api import read_url
from harness.cluster import RELEASE, lsn, pg_bin, wait_until
from harness.keys import Key, create_key
from harness.masking import (
    EVERY_TYPE,
    ODD_TABLE,
    TEAM,
    TEAM_RULES,
    Masked,
    contents,
    markers,
    markers_in_export,
    markers_in_files,
    markers_in_wal,
    objects,
    problems,
    rules_file,
    unchanged_columns,
)
from harness.project import MakeProject, Project

Mask = Callable[..., Masked]
NUMBERS = itertools.count()

SHOP = """
    CREATE TABLE customers (id serial PRIMARY KEY, email text UNIQUE NOT NULL, name text, country text);
    CREATE TABLE orders (
        id int PRIMARY KEY, buyer text REFERENCES customers (email) ON UPDATE CASCADE ON DELETE CASCADE);
    CREATE TABLE visits (email text);
    CREATE MATERIALIZED VIEW buyers AS SELECT DISTINCT buyer FROM orders;
    CREATE FUNCTION visit() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO visits VALUES (NEW.email); RETURN NEW; END';
    CREATE TRIGGER visit AFTER INSERT ON customers FOR EACH ROW EXECUTE FUNCTION visit();
    INSERT INTO customers (email, name, country)
        SELECT n || '@real.test', 'Real ' || n, 'NO' FROM generate_series(1, 500) n;
    INSERT INTO orders SELECT id, email FROM customers;
    REFRESH MATERIALIZED VIEW buyers"""
SHOP_RULES = """
    tables."public.customers" = { keep = ["id", "country"], mask = { email = "email", name = "name" } }
    tables."public.orders".keep = ["id", "buyer"]
    tables."public.visits".mask.email = "email"
"""


@pytest.fixture
def mask() -> Iterator[Mask]:
    with ExitStack() as cleanup:

        def create(source: Project, rules: str | None, **options: Any) -> Masked:
            masked = Masked(source, f"masked{next(NUMBERS)}", rules, **options)
            cleanup.callback(masked.remove)
            return masked

        yield create


def key_for(project: Project) -> Key:
    return create_key(project.api, f"key{next(NUMBERS)}", "--permission", "write", "-p", project.name)


def suspend(project: Project) -> None:
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")


SECRETS = """
    CREATE TABLE people (
        id int PRIMARY KEY, kept text, name text, long text STORAGE EXTERNAL, doc jsonb,
        tags text[], photo bytea, dropped text, age text, shout text GENERATED ALWAYS AS (name || '!') STORED);
    INSERT INTO people SELECT n, 'markerkeptx9', 'markercolumnx9', repeat('markertoastx9 ', 500),
        '{"plan": "gold", "markerjsonkeyx9": 1, "contact": {"phones": ["markerjsonx9"]}}', '{markerarrayx9}',
        'markerbytesx9', 'markerdroppedx9', '42' FROM generate_series(1, 5) n;
    INSERT INTO people (id, kept) SELECT n, 'markerstatisticsx9' FROM generate_series(10, 30) n;
    INSERT INTO people (id, kept) VALUES (40, 'markerdeletedx9'), (41, 'markerviewx9');
    CREATE MATERIALIZED VIEW snapshot AS SELECT kept, name FROM people;
    COMMENT ON TABLE people IS 'markerschemax9';
    ANALYZE;
    DELETE FROM people WHERE id >= 10;
    ALTER TABLE people DROP dropped;
    CREATE TABLE sessions AS SELECT 'markersessionx9'::text AS token;
    SELECT lo_from_bytea(0, 'markerlargeobjectx9');
    CREATE EXTENSION postgres_fdw;
    CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw;
    CREATE USER MAPPING FOR PUBLIC SERVER other OPTIONS (password 'markermappingx9');
    CREATE SUBSCRIPTION other CONNECTION 'password=markersubscriptionx9' PUBLICATION other
        WITH (connect = false, slot_name = NONE);
    CREATE ROLE app LOGIN PASSWORD 'SCRAM-SHA-256$4096:markerpasswordx9$KEY=:KEY=';
    ALTER ROLE app SET application_name = 'markerrolesettingx9';
    ALTER DATABASE THIS SET application_name = 'markerdatabasesettingx9';
    ALTER DATABASE THIS SET work_mem = '5MB'"""
SECRET_RULES = """
    settings = ["work_mem"]
    tables."public.sessions".rows = "none"
    [tables."public.people"]
    keep = ["id", "kept"]
    [tables."public.people".mask]
    name = "name"
    long = "text"
    doc.json.plan = "keep"
    tags = "scramble"
    photo = "scramble"
    age.sql = "age::int / 10 * 10"
"""
COPIED = {"markerkeptx9", "markerschemax9"}


def plant_secrets(project: Project) -> None:
    project.sql(SECRETS.replace("THIS", project.name).replace("KEY=", "A" * 43 + "="))


def test_m4_m5_m6_m7_m11_no_marker_reaches_the_target(project: Project, mask: Mask) -> None:
    plant_secrets(project)
    masked = mask(project, SECRET_RULES)
    assert markers_in_wal(masked) == COPIED
    assert masked.sql("SELECT DISTINCT doc->>'plan', age, shout = name || '!' FROM people") == [("gold", "40", True)]
    assert masked.sql("SELECT count(*), current_setting('work_mem') FROM snapshot") == [(5, "5MB")]
    assert masked.sql("TABLE pg_user_mappings") == []
    project.sql("UPDATE people SET name = '(markerupdatex9)' WHERE id = 1")
    assert not masked.refresh()["is_full"]
    project.sql("UPDATE people SET age = 'markererrorx9' WHERE id = 2")
    key = key_for(masked)
    responses = [key.ask("POST", f"{masked.path}/refresh", {})]
    assert markers(masked.wait()["details"]["progress"]["error"].encode()) == {"markererrorx9"}

    planted = markers(SECRETS.encode()) | {"markerupdatex9", "markererrorx9"}
    assert markers_in_wal(project) == planted
    assert markers_in_export(project) >= planted - {"markerdeletedx9", "markerstatisticsx9"}
    assert markers_in_wal(masked) <= COPIED
    assert markers_in_export(masked) == COPIED
    assert markers_in_files(project.cluster.dir / "logs", project.cluster.dir / "host/logs") == set()
    names = {"project": masked.id, "branch": "main", "endpoint": masked.endpoint()}
    for path, methods in key.ask("GET", "/v1/openapi.json")["paths"].items():
        filled = "/".join(names.get(part[1:-1], part) for part in path.split("/"))
        responses += [key.send("GET", filled)] if "get" in methods and "{" not in filled and path != "/" else []
    assert markers(json.dumps(responses).encode()) <= COPIED

    def reported() -> list[str]:
        return [one["subject"] for one in key.ask("GET", "/ogel/v1/health")["findings"] if one["check"] == "masking"]

    assert wait_until(reported, "the failed refresh is reported") == [masked.name]

    for limited in (key, key_for(project)):
        assert limited.send("POST", f"{masked.path}/refresh", {"rules": SECRET_RULES})[0] == 403
        assert limited.send("POST", f"{masked.path}/refresh", {"approve": ["public.people.kept"]})[0] == 403
        assert limited.send("PUT", f"{masked.path}/schedule", {"every_s": 60})[0] == 403


@pytest.mark.slow
def test_no_retained_point_in_time_has_a_marker(project: Project, mask: Mask) -> None:
    """The points lie within and after a full copy and two updates."""
    plant_secrets(project)
    masked, ranges = mask(project, SECRET_RULES), []
    for update in range(3):
        if update:
            project.sql(f"UPDATE people SET name = 'markerupdatex9', long = long || name WHERE id = {update}")
            assert not masked.refresh()["is_full"]
        assert markers_in_wal(masked) <= COPIED
        timeline = masked.cluster.http("pageserver", masked.timeline_path())
        ranges.append((lsn(timeline["start_lsn"]), lsn(timeline["last_record_lsn"])))
    points = {first + (last - first) * quarter // 4 for first, last in ranges for quarter in (1, 2, 3, 4)}
    found = [markers_in_export(masked, "--at", f"0/{point:X}") for point in sorted(points)]
    assert found[0] < found[-1] == set().union(*found) == COPIED


def test_m2_m3_m9_an_update_equals_a_full_copy(project: Project, mask: Mask) -> None:
    project.sql(SHOP)
    masked = mask(project, SHOP_RULES)
    url, first = masked.url(), masked.sql("SELECT email FROM customers WHERE id = 100")
    joined = (
        "SELECT count(*) FROM customers JOIN visits USING (email) JOIN buyers ON buyer = email WHERE email !~ '@real'"
    )
    assert masked.sql(joined) == [(500,)]
    masked.sql("DELETE FROM orders; CREATE TABLE scribble ()")
    project.sql("""
        UPDATE customers SET email = 'new' || email WHERE id <= 3; DELETE FROM customers WHERE id = 4;
        INSERT INTO customers (email) VALUES ('1@real.test')""")
    suspend(project)
    refresh = masked.refresh()
    assert (refresh["is_full"], refresh["details"]["progress"]["rows"]) == (False, 8)
    updated = contents(masked)
    assert masked.refresh(full=True)["is_full"]
    assert contents(masked) == updated
    assert masked.sql("SELECT email FROM customers WHERE id = 100") == first
    assert masked.url() == url and project.is_suspended()
    assert contents(masked, "--schema-only") == contents(project, "--schema-only")
    with psycopg.connect(**read_url(project.url())[0]) as unnamed:
        assert unnamed.execute("SELECT FROM customers WHERE name = 'Real 9'").rowcount == 1


def test_m1_m8_changed_columns_and_rules_need_attention(project: Project, mask: Mask) -> None:
    project.sql("CREATE TABLE t (id int, code text, secret text); INSERT INTO t VALUES (1, 'public', 'private')")
    rules = 'tables."public.t" = { keep = ["id", "code"], mask.secret = "null" }'
    masked = mask(project, rules)
    project.sql(
        "ALTER TABLE t DROP code; ALTER TABLE t RENAME secret TO code; ALTER TABLE t ADD new int, ALTER id TYPE text"
    )
    project.sql("CREATE TABLE other ()")
    project.sql("CREATE DATABASE second")
    replaced = {f"{project.name}/public.{name}" for name in ("t.id", "t.code", "t.new", "other")}
    assert objects(masked.fail_refresh()["problems"]) == {*replaced, "second"}
    assert masked.run("mask", "status").returncode == 3
    rules = """
        tables."public.t" = { keep = ["id", "new"], mask.code.constant = "x" }
        tables."public.other" = {}
        databases.second.skip = true"""
    assert problems(project, rules) == {(retyped := f"{project.name}/public.t.id")}
    masked.refresh(rules=rules, approve=[retyped])
    assert masked.sql("TABLE t") == [("1", "x", None)]
    entries = masked.api.ask("GET", f"/ogel/v1/audit?project={masked.id}")["entries"]
    exposed = [one["details"]["newly_kept"] for one in entries if "approved" in one["details"]]
    assert exposed == [f"{retyped},{project.name}/public.t.new"]
    assert masked.status()["source"]["stricter"] == [f"{project.name}/public.t.code"]
    assert masked.status()["tenant"] in masked.run("mask", "status").stdout


def test_m13_m14_a_refresh_neither_marks_the_project_nor_reaches_the_source(project: Project, mask: Mask) -> None:
    project.sql("CREATE EXTENSION dblink; CREATE TABLE t AS SELECT 'markerfetchedx9' AS v")
    masked = mask(project, rules := 'tables."public.t".mask.v = "null"')
    project.sql(f"CREATE MATERIALIZED VIEW fetched AS SELECT * FROM dblink('{project.url()}', 'TABLE t') r (v text)")
    project.ogel("extension", "enable", "pageinspect")
    assert objects(masked.fail_refresh()["problems"]) == {"extension:pageinspect"}
    details = masked.fail_refresh(rules='omit_extensions = ["pageinspect"]\n' + rules, approve=["public.fetched"])
    assert details["problems"] == [] and "dblink" in details["progress"]["error"]
    assert not masked.is_marked()


@pytest.mark.slow
def test_m13_an_extension_is_omitted_or_approved(project: Project, mask: Mask) -> None:
    masked = mask(project, "")
    project.ogel("extension", "enable", "pageinspect")
    assert problems(project, "") == {"extension:pageinspect"}
    installed = "SELECT count(*) FROM pg_extension WHERE extname = 'pageinspect'"
    masked.refresh(rules='omit_extensions = ["pageinspect"]')
    assert (masked.sql(installed), masked.is_marked()) == ([(0,)], False)
    masked.refresh(rules="", approve=["extension:pageinspect"])
    assert (masked.sql(installed), masked.is_marked()) == ([(1,)], True)


@pytest.mark.slow
def test_m15_an_update_follows_rows_that_enter_or_leave_a_condition(project: Project, mask: Mask) -> None:
    project.sql(TEAM)
    masked = mask(project, TEAM_RULES)
    project.sql("INSERT INTO users VALUES (4, '4@real.test', 'gone'), (5, '5@real.test', 'staff')")
    assert masked.refresh()["details"]["progress"]["rows"] == 1
    project.sql("UPDATE users SET kind = (ARRAY['staff', 'other', 'gone'])[id] WHERE id <= 3")
    assert not masked.refresh()["is_full"]
    assert masked.sql("SELECT id, buyer ~ '@real' FROM items LEFT JOIN orders USING (id) ORDER BY 1") == [
        (1, True),
        (2, False),
    ]
    updated = contents(masked)
    masked.refresh(full=True)
    assert contents(masked) == updated


def test_m3_check_refuses_rules_that_cannot_work(project: Project) -> None:
    # Each table has a definition, and a rule for `v` that cannot satisfy it.
    static = {
        "a_v_key": ("a (v text UNIQUE)", '"name"'),
        "public.b.v": ("b (v text NOT NULL)", '"null"'),
        "public.c.v": ("c (v varchar(10))", '"email"'),
        "public.d.v": ("d (v date) PARTITION BY RANGE (v)", '"shift"'),
        "public.e.v": ("e (v int)", '"email"'),
        "f_v_fkey": ("f (v text REFERENCES a (v))", '"uuid"'),
    }
    with_data = {
        "g_v_key": ("g (v text UNIQUE)", '{ sql = "left(v, 1)" }'),
        "public.h.v": ("h (v text)", '{ sql = "random()" }'),
        "public.i": ("i (v text CHECK (v ~ '^same'))", '"scramble"'),
        "public.j.v": ("j (v varchar(5))", '{ sql = "v || v" }'),
        "public.k.v": ("k (v text)", '{ sql = "v), (v" }'),
    }
    cases = static | with_data
    project.sql(";".join(f"CREATE TABLE {table}" for table, _ in cases.values()))
    project.sql(";".join(f"INSERT INTO {table[0]} VALUES ('same1'), ('same2')" for table, _ in with_data.values()))
    for wrong in (static, with_data):
        chosen = {table[0]: rule if name in wrong else '"keep"' for name, (table, rule) in cases.items()}
        rules = "\n".join(f'tables."public.{table}".mask.v = {rule}' for table, rule in chosen.items())
        assert problems(project, rules) == set(wrong)
    for text in ('tables."public.a".mask.v = "emial"', 'tables."public.a".kept = []', "tables.a = {}", "["):
        with rules_file(text) as file:
            assert json.loads(project.run("--json", "mask", "check", file).stderr)["code"] == "BAD_REQUEST"


def test_m10_functions_do_not_run_as_a_superuser(project: Project, mask: Mask) -> None:
    project.superuser_sql(f"ALTER ROLE {project.name} SUPERUSER")
    project.sql("""
        CREATE FUNCTION is_super(int) RETURNS bool IMMUTABLE LANGUAGE sql
            AS 'SELECT bool_or(rolsuper) FROM pg_roles WHERE rolname IN (current_user, session_user)';
        CREATE TABLE t (id int, on_source bool, on_target bool GENERATED ALWAYS AS (is_super(id)) STORED);
        ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        INSERT INTO t VALUES (1, is_super(1))""")
    assert project.sql("TABLE t") == [(1, True, True)]
    masked = mask(project, 'tables."public.t" = { keep = ["id"], mask.on_source.sql = "is_super(id)" }')
    assert masked.sql("TABLE t") == [], "the owner of the masked project obeys row-level security"
    with masked.connect(options="-c row_security=off") as owner:
        assert owner.execute("SELECT *, is_super(1) FROM t").fetchall() == [(1, False, False, False)]
    assert not masked.is_marked()


@pytest.mark.slow
def test_m2_each_source_has_its_own_key(make_project: MakeProject, mask: Mask) -> None:
    sources = [make_project(), make_project()]
    for source in sources:
        source.sql(SHOP)
    one, other = (set(mask(source, SHOP_RULES).sql("SELECT email FROM customers")) for source in sources)
    assert len(one) == 500 and one.isdisjoint(other)


@pytest.mark.slow
def test_m9_what_history_cannot_follow_is_copied_again(project: Project, mask: Mask) -> None:
    project.sql(SHOP)
    masked = mask(project, SHOP_RULES)
    project.ogel("branch", "create", "earlier")
    masked.ogel("branch", "create", "earlier")
    project.sql("CREATE INDEX added ON visits (email); ALTER TABLE customers ENABLE ALWAYS TRIGGER visit")
    assert masked.refresh()["is_full"] and masked.sql("SELECT to_regclass('added')::text") == [("added",)]
    project.sql("UPDATE customers SET name = 'Other'")
    assert masked.refresh()["is_full"] and masked.sql("SELECT count(*) FROM visits") == [(500,)]
    for side in (project, masked):
        side.ogel("branch", "reset", "main", "--from", "earlier")
        assert masked.refresh()["is_full"]
    project.sql("DELETE FROM visits WHERE email < '2'")
    assert not masked.refresh(rules=SHOP_RULES.replace('"name" }', '"null" }'))["is_full"]
    assert masked.sql("SELECT count(name) FROM customers") == [(0,)]
    assert masked.sql("SELECT count(*) FROM visits") == project.sql("SELECT count(*) FROM visits")
    project.sql("ALTER TABLE orders DROP CONSTRAINT orders_buyer_fkey")
    assert objects(masked.fail_refresh()["problems"]) == {f"{project.name}/public.orders.buyer"}


@pytest.mark.slow
def test_a_child_shows_its_changes_after_refreshes(project: Project, mask: Mask) -> None:
    project.sql(SHOP)
    masked = mask(project, SHOP_RULES)
    masked.sql("DELETE FROM visits")
    masked.ogel("branch", "create", "dev")
    masked.sql("DELETE FROM orders WHERE id < 4", branch="dev")
    for is_full in (False, True):
        project.sql("UPDATE customers SET country = country || '.'")
        assert masked.refresh(full=is_full)["is_full"] == is_full
        assert [(one["deleted"], one["updated"]) for one in masked.ogel("diff", "dev")["tables"]] == [(3, 0)]


@pytest.mark.slow
def test_a_masked_serial_column_and_a_domain_that_old_rows_violate(project: Project, mask: Mask) -> None:
    project.sql("""
        CREATE DOMAIN code AS text; CREATE TABLE t (id bigserial PRIMARY KEY, code code);
        SELECT setval('t_id_seq', 9999999900); INSERT INTO t (code) VALUES ('a');
        ALTER DOMAIN code ADD CHECK (length(VALUE) > 2) NOT VALID""")
    masked = mask(project, 'tables."public.t" = { keep = ["code"], mask.id = "scramble" }')
    project.sql("UPDATE t SET id = DEFAULT")
    masked.refresh()
    assert masked.sql("SELECT code, nextval('t_id_seq') - id FROM t") == [("a", 1)]


@pytest.mark.slow
def test_proposed_rules_mask_every_type(project: Project, mask: Mask) -> None:
    project.sql(EVERY_TYPE)
    project.sql("CREATE DATABASE \"two words\" TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'")
    project.ogel("role", "create", "colleague", "--co-owner")
    rules = project.run("mask", "init").stdout
    kept = tomllib.loads(rules)["tables"]['odd "s.t.é']["keep"]
    assert kept == ["id", "flag", "mood"]
    masked = mask(project, "large_objects = true\n" + rules)
    assert unchanged_columns(project.url(), masked.url()) == kept
    assert masked.sql("SELECT count(*), lo_get(4242) FROM logins, empty") == [(1, b"large")]
    assert masked.sql("SELECT datlocale FROM pg_database WHERE datname = 'two words'") == [("sv-SE",)]
    schema = mask(project, None)
    assert schema.sql(f"TABLE {ODD_TABLE}") == [] and contents(schema, "--schema-only") == contents(
        project, "--schema-only"
    )


def test_a_schedule_refreshes_and_a_slow_refresh_can_be_cancelled(project: Project, mask: Mask) -> None:
    project.sql("""
        CREATE TABLE t (s int PRIMARY KEY, v text);
        CREATE FUNCTION slow(int) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT pg_sleep($1)::text'""")
    masked = mask(project, 'tables."public.t" = { keep = ["s"], mask.v.sql = "slow(s)" }', every_s=2)
    project.sql("INSERT INTO t VALUES (0)")
    number = masked.status()["refresh"]["number"]
    wait_until(lambda: masked.status()["refresh"]["number"] > number, "a scheduled refresh starts")
    masked.ogel("mask", "schedule", "--every", "never")
    assert masked.wait()["state"] == "completed" and masked.status()["next_refresh_at"] is None
    project.sql("INSERT INTO t VALUES (3600)")
    masked.start()
    assert masked.ogel("mask", "cancel")["refresh"]["state"] == "failed"
    assert masked.sql("SELECT s FROM t") == [(0,)]


@pytest.mark.slow
def test_the_guide(make_isolated_project: MakeProject, tmp_path: Path) -> None:
    shop = make_isolated_project()
    shop.sql(SHOP)
    plain = os.environ | {"PATH": f"{RELEASE}:{Path(pg_bin('psql')).parent}:{os.environ['PATH']}"}
    admin = plain | shop.cluster.environment | {"OGEL_DIR": str(shop.cluster.dir)}
    runbooks.execute("mask-create", admin, tmp_path)
    secret = runbooks.execute("mask-key", admin, tmp_path).split()[0]
    runner = plain | {"OGEL_API": urlsplit(shop.api.url).netloc, "OGEL_API_KEY": secret, "PR": "42"}
    (tmp_path / "migrations.sql").write_text("CREATE TABLE migrated AS SELECT FROM customers WHERE email !~ '@real'")
    assert "SELECT 500" in runbooks.execute("mask-pull-request", runner, tmp_path)
    with pytest.raises(AssertionError, match=r"public\.migrated"):
        runbooks.execute("mask-pull-request-check", runner, tmp_path)
    with (tmp_path / "masking.toml").open("a") as rules:
        rules.write('[tables."public.migrated"]')
    runbooks.execute("mask-pull-request-check", runner, tmp_path)
    shop.sql("DELETE FROM customers WHERE id > 7; CREATE INDEX ON visits (email)")
    runbooks.execute("mask-refresh", admin, tmp_path)
    assert "SELECT 7" in runbooks.execute("mask-pull-request", runner, tmp_path)
    masked = shop.cluster.ogel("mask", "status", "shop-dev")["project"]
    assert {one["name"] for one in shop.api.ask("GET", f"/projects/{masked}/branches")["branches"]} == {"main", "pr-42"}
    root = shop.api.url.removesuffix("/api/v2")
    assert Key(root, secret).send("POST", f"/ogel/v1/projects/{masked}/masking/check", {"rules": ""})[0] == 403
    assert Key(shop.api.url, secret).send("GET", f"/projects/{shop.id}")[0] == 403
    shop.api.wait_until_whole()
