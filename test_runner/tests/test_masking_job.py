"""The masking job copies one plain server to another. The numbers M1 to M15 refer to docs/hazards.md."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import tomllib
from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from harness.import_job import DATABASE, Job, Server, outcome, running
from harness.imports import PASSWORD, sql
from harness.masking import EVERY_TYPE, TEAM, TEAM_RULES, objects, unchanged_columns

READER = "ogel_masking_reader"
# The privileges are those in `compute/host/src/masking_source.rs`.
CREATE_READER = f"""CREATE ROLE {READER} LOGIN BYPASSRLS PASSWORD '{PASSWORD}' IN ROLE pg_read_all_data;
    ALTER ROLE {READER} SET lo_compat_privileges = on"""


class Masking:
    """A source, and a target that each copy fills anew. The record of a copy is passed to the next job."""

    def __init__(self, source: Server, target: Server) -> None:
        self.source, self.target = source, target
        self.record: str | None = None
        source.reset()
        sql(source.conninfo("postgres"), CREATE_READER)

    def change(self, statements: str) -> None:
        sql(self.source.url(), statements)

    def run(
        self, goal: str, rules: str | None, is_approved: bool, key: str = "key", approve: Sequence[str] = ()
    ) -> Any:
        ((oid,),) = sql(self.source.url(), "SELECT oid FROM pg_database WHERE datname = current_database()")
        order = {
            "goal": goal,
            "source": f"postgres://{READER}:{PASSWORD}@127.0.0.1:{self.source.port}",
            "databases": [{"name": DATABASE, "oid": oid}],
            "rules": rules,
            "key": key,
            "record": self.record,
            "is_approved": is_approved,
            "approve": approve,
            "privileged_extensions": [],
        }
        if goal != "check":
            self.target.reset(with_database=False)
        status = Job(self.target, default_database="postgres", masking=order).status()
        assert outcome(status["progress"]) == "completed", json.dumps(status["progress"])
        return status["masking"]

    def copy(self, rules: str, key: str = "key", approve: Sequence[str] = ()) -> Any:
        result = self.run("copy", rules, is_approved=True, key=key, approve=approve)
        assert result["check"]["problems"] == [], rules
        self.record = result["record"]
        return result

    def propose(self) -> str:
        return str(self.run("check", None, is_approved=False)["check"]["rules"])

    def check(self, rules: str, field: str = "problems") -> set[str]:
        return objects(self.run("check", rules, is_approved=True)["check"][field])

    def problems(self, rules: str) -> set[str]:
        """Of a refresh with the stored rules, which must copy nothing."""
        result = self.run("copy", rules, is_approved=False)
        copies = sql(self.target.conninfo("postgres"), "SELECT datname FROM pg_database WHERE oid >= 16384")
        assert (result["record"], copies) == (None, [])
        return objects(result["check"]["problems"])

    def sql(self, query: str) -> list[tuple[Any, ...]]:
        return sql(self.target.url(), query)


@pytest.fixture(scope="module")
def servers() -> Iterator[tuple[Server, Server]]:
    with running(Server()) as source, running(Server()) as target:
        yield source, target


@pytest.fixture
def masking(servers: tuple[Server, Server]) -> Masking:
    return Masking(*servers)


def test_m1_renames_reveal_nothing(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE events (region text) PARTITION BY LIST (region); CREATE TABLE eu PARTITION OF events DEFAULT;
        CREATE TABLE people (nick text UNIQUE, legal text, shown text);
        CREATE TABLE refs (nick text REFERENCES people (nick))""")
    rules = """
        [tables]
        "public.events".keep = ["region"]
        "public.eu".rows = "none"
        "public.people".mask = { nick = "scramble", legal = "scramble", shown.sql = "upper(nick)" }
        "public.refs".keep = ["nick"]
        "public.links".keep = ["nick"]"""
    masking.copy(rules)
    masking.change("""
        ALTER TABLE eu RENAME TO europe; ALTER TABLE refs RENAME TO links;
        ALTER TABLE people DROP nick CASCADE; ALTER TABLE people RENAME legal TO nick""")
    expected = {f"{DATABASE}/public.{name}" for name in ("europe", "people.shown", "links.nick")}
    assert masking.problems(rules) == expected


def test_m1_what_was_computed_is_not_copied(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE t (email text, lowered text GENERATED ALWAYS AS (lower(email)) STORED);
        CREATE MATERIALIZED VIEW v AS SELECT email FROM t""")
    rules = 'tables."public.t" = { keep = ["lowered"], mask.email = "email" }\ntables."public.v".keep = ["email"]'
    masking.copy(rules)
    masking.change("""
        ALTER TABLE t ALTER lowered DROP EXPRESSION; DROP MATERIALIZED VIEW v; CREATE TABLE v AS SELECT email FROM t""")
    expected = {f"{DATABASE}/public.{name}" for name in ("t.lowered", "v")}
    assert masking.problems(rules) == expected


def test_m1_a_dropped_foreign_key_reveals_nothing(masking: Masking) -> None:
    masking.change("CREATE TABLE users (email text UNIQUE); CREATE TABLE orders (buyer text REFERENCES users (email))")
    rules = 'tables."public.users".mask.email = "email"\ntables."public.orders".keep = ["buyer"]'
    masking.copy(rules)
    masking.change("ALTER TABLE orders DROP CONSTRAINT orders_buyer_fkey")
    assert masking.problems(rules) == {f"{DATABASE}/public.orders.buyer"}


def test_m2_the_masked_values_depend_on_the_key(masking: Masking) -> None:
    masking.change("CREATE TABLE t AS SELECT n || '@real.test' AS email FROM generate_series(1, 500) n")
    copies = []
    for key in ("one", "other", "one"):
        masking.copy('tables."public.t".mask.email = "email"', key)
        copies.append(set(masking.sql("TABLE t")))
    assert (len(copies[0]), copies[0] & copies[1], copies[0]) == (500, set(), copies[2])


def test_the_sequence_of_a_masked_column_continues_from_the_masked_values(masking: Masking) -> None:
    masking.change("""CREATE TABLE t (id bigserial PRIMARY KEY);
        SELECT setval('t_id_seq', 9999999900); INSERT INTO t DEFAULT VALUES;
        CREATE SEQUENCE shared START 100000; CREATE TABLE a (n int DEFAULT nextval('shared')::int);
        CREATE TABLE b (LIKE a INCLUDING DEFAULTS); INSERT INTO a DEFAULT VALUES; INSERT INTO b DEFAULT VALUES""")
    masking.copy("""[tables]
        "public.t".mask.id = "scramble"
        "public.a".mask.n = "scramble"
        "public.b".mask.n = "scramble" """)
    assert masking.sql("SELECT nextval('shared') - greatest(a.n, b.n) FROM a, b") == [(1,)]
    assert masking.sql("SELECT id <> 9999999901, nextval('t_id_seq') - id FROM t") == [(True, 1)]


def test_proposed_rules_mask_every_type(masking: Masking) -> None:
    masking.change(EVERY_TYPE)
    rules = masking.propose()
    masking.copy("large_objects = true\n" + rules)
    kept = tomllib.loads(rules)["tables"]['odd "s.t.é']["keep"]
    assert unchanged_columns(masking.source.url(), masking.target.url()) == kept == ["id", "flag", "mood"]
    assert masking.sql("SELECT count(*), lo_get(4242) FROM logins, empty") == [(1, b"large")]


# An expression for the nth of 400 values of each kind.
PLANTED = {
    "number": "999 + n",
    "latin": "chr(97 + n / 20) || chr(97 + n % 20) || 'x'",
    "cyrillic": "chr(1072 + n / 20) || chr(1072 + n % 20) || 'я'",
    "chinese": "chr(19968 + n / 20 * 997) || chr(20000 + n % 20 * 991)",
    "korean": "chr(44032 + n / 20 * 523) || chr(44100 + n % 20 * 521)",
    "day": "date '2020-01-01' + n * 100",
}


def test_m12_no_pair_of_columns_reveals_a_value(masking: Masking) -> None:
    """The reader knows how the values of `known` follow from its kept IDs, and that `secret` has some of them."""
    values = ", ".join(f"{value} AS {name}" for name, value in PLANTED.items())
    masking.change(f"""
        CREATE TABLE known AS SELECT n AS id, {values} FROM generate_series(1, 400) n;
        CREATE TABLE secret AS SELECT id, {values}, json_build_object('known', id + 999, 'secret', n + 999) AS doc
            FROM generate_series(1, 400) id, LATERAL (SELECT id * 7 % 401) s (n)""")
    masking.copy(masking.propose())
    columns = {f"{table}.{name}": f"{name} FROM {table}" for table in ("known", "secret") for name in PLANTED}
    original, masked = (
        {name: dict(sql(server.url(), f"SELECT id, {query}")) for name, query in columns.items()}
        for server in (masking.source, masking.target)
    )
    recovered = {}
    for book, name in itertools.product([f"known.{name}" for name in PLANTED], [f"secret.{name}" for name in PLANTED]):
        decoded = {value: original[book][row] for row, value in masked[book].items()}
        recovered[book, name] = sum(decoded.get(value) == original[name][row] for row, value in masked[name].items())
    for name in ("secret.chinese", "secret.korean"):
        blocks = {tuple(ord(letter) >> 8 for letter in value): value for value in original[name].values()}
        guesses = {row: blocks.get(tuple(ord(letter) >> 8 for letter in value)) for row, value in masked[name].items()}
        recovered["blocks", name] = sum(guess == original[name][row] for row, guess in guesses.items())
    # The keys of a document are scrambled too, but they keep their lengths.
    paths = {
        row: {len(key): value for key, value in doc.items()} for row, doc in masking.sql("SELECT id, doc FROM secret")
    }
    decoded = {doc[len("known")]: row for row, doc in paths.items()}
    recovered["doc", "doc"] = sum(decoded.get(doc[len("secret")]) == row * 7 % 401 for row, doc in paths.items())
    # Chance alone gives about one value, and seven dates.
    assert {pair: count for pair, count in recovered.items() if count > 20} == {}


def test_m12_only_declared_columns_stay_equal(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE a (key int PRIMARY KEY, one int); CREATE TABLE b (fk int REFERENCES a, ref int, two int, own int);
        INSERT INTO a SELECT n, n FROM generate_series(1000, 1099) n; INSERT INTO b SELECT key, key, key, key FROM a""")
    rules = """
        [tables."public.a"]
        mask = { key = "scramble", one = "scramble" }
        #domain.one = "d"
        [tables."public.b"]
        keep = ["ref"]
        mask = { two = "scramble", own = "scramble" }
        references.ref = "public.a.key"
        #domain.two = "d" """
    equal = "SELECT bool_and(ref = key), bool_and(two = one), bool_and(own = key), min(key) FROM a JOIN b ON fk = key"
    assert objects(masking.copy(rules)["check"]["warnings"]) == {"version"}
    # The last value is the one that earlier releases give.
    assert masking.sql(equal) == [(True, True, True, 1154)]
    result = masking.copy("version = 2\n" + rules.replace("#", ""))
    assert (len(result["stricter"]), result["check"]["warnings"]) == (1, [])
    assert masking.sql(equal)[0][:3] == (True, True, False)
    assert masking.check(rules) == {"version"}


def test_m8_an_upgrade_names_the_columns_that_were_masked_weakly(masking: Masking) -> None:
    masking.change("""CREATE TABLE t AS
        SELECT 'Åse' AS latin, '王伟' AS han, '{"user.email": "a@real.test", "n": 1}'::jsonb AS doc""")
    rules = """[tables."public.t".mask]
        latin = "scramble"
        han = "scramble"
        doc.json = { "user.email" = "null", "user.emial" = "null", "*" = "keep" }"""
    warnings = masking.copy(rules)["check"]["warnings"]
    assert "public.t.doc (user.emial)" in [name for one in warnings if one["count"] == 1 for name in one["objects"]]
    assert masking.sql("SELECT doc FROM t") == [({"user.email": None, "n": 1},)]
    released = ("exposures", "masked", "definitions", "tables", "increments")
    masking.record = json.dumps({name: json.loads(masking.record or "")[name] for name in released})
    assert masking.copy(rules)["stricter"] == [f"{DATABASE}/public.t.doc", f"{DATABASE}/public.t.han"]


def test_m13_given_rules_approve_only_what_they_change(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE users (email text UNIQUE, nick text); CREATE TABLE orders (buyer text REFERENCES users (email))""")
    rules = """[tables]
        "public.users".mask = { email = "email", nick = "name" }
        "public.orders".keep = ["buyer"]"""
    masking.copy(rules)
    masking.change("ALTER TABLE orders DROP CONSTRAINT orders_buyer_fkey, ADD is_gift bool")
    rules = rules.replace('"buyer"', '"buyer", "is_gift"').replace('"name"', '"keep"')
    assert masking.check(rules) == {f"{DATABASE}/public.orders.buyer"}
    kept = masking.copy(rules, approve=["public.orders.buyer"])["check"]["newly_kept"]
    assert kept == [f"{DATABASE}/public.{name}" for name in ("orders.buyer", "orders.is_gift", "users.nick")]


def test_m13_a_redefined_function_or_generated_column_needs_an_approval(masking: Masking) -> None:
    masking.change("""
        CREATE FUNCTION hide(text) RETURNS text IMMUTABLE RETURN '';
        CREATE FUNCTION is_staff(text) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT public.hide($1) <> $$$$';
        CREATE FUNCTION staff() RETURNS int RETURN 1;
        CREATE TABLE a (v text); CREATE TABLE b (v text);
        CREATE TABLE c (v text, internal bool GENERATED ALWAYS AS (v = 'staff') STORED)""")
    rules = """[tables]
        "public.a".mask.v.sql = "hide(v)"
        "public.b" = { mask.v = "null", keep_where = "is_staff(v)" }
        "public.c" = { mask.v = "null", keep_where = "internal" }"""
    masking.copy(rules)
    masking.change("CREATE OR REPLACE FUNCTION staff() RETURNS int RETURN 2")
    assert masking.check(rules) == set()
    masking.change("""
        CREATE OR REPLACE FUNCTION hide(text) RETURNS text IMMUTABLE RETURN $1;
        ALTER TABLE c ALTER internal SET EXPRESSION AS (v <> '')""")
    assert masking.problems(rules) == {f"{DATABASE}/public.{name}" for name in ("a.v", "b", "c")}


def test_m14_a_password_in_a_definition_needs_an_approval(masking: Masking) -> None:
    define = "CREATE OR REPLACE FUNCTION crm(int) RETURNS text RETURN 'host=crm.invalid password={}'".format
    masking.change(define("first"))
    assert masking.problems("") == {f"{DATABASE}/public.crm"}
    masking.copy("", approve=["public.crm"])
    assert masking.check("") == set()
    masking.change(define("second"))
    assert masking.check("") == {f"{DATABASE}/public.crm"}


def test_m15_conditions_follow_references_and_need_an_approval(masking: Masking) -> None:
    masking.change(TEAM)
    masking.copy(TEAM_RULES)
    joined = """SELECT u.id, inviter, email ~ '@real', o.id, i.id
        FROM users u FULL JOIN orders o ON buyer = email FULL JOIN items i ON "order" = o.id ORDER BY 1"""
    assert masking.sql(joined) == [(2, None, True, 2, 2), (3, 2, False, 3, 3)]
    users, orders = f"{DATABASE}/public.users", f"{DATABASE}/public.orders"
    assert masking.check(TEAM_RULES.replace("= 'staff'", "<> 'staff'")) == {users, orders}
    assert masking.check(TEAM_RULES.replace("= 'gone'", "= 'left'")) == {users}
    masking.record = None
    assert masking.check(TEAM_RULES.replace("kind = 'gone'", "random() > 0.5")) == {"public.users"}


def test_m15_a_detached_partition_does_not_lose_its_condition_without_an_approval(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE log (is_erased bool) PARTITION BY LIST (is_erased); CREATE TABLE old PARTITION OF log DEFAULT""")
    masking.copy(rules := 'tables."public.log" = { keep = ["is_erased"], omit_where = "is_erased" }')
    masking.change("ALTER TABLE log DETACH PARTITION old")
    assert masking.check(rules) == set()
    assert masking.check(rules + '\ntables."public.old".keep = ["is_erased"]') == {f"{DATABASE}/public.old"}


def test_m3_check_tries_indexes_and_foreign_keys(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE partial (seat int, state text); CREATE UNIQUE INDEX ON partial (seat) WHERE state <> 'cancelled';
        INSERT INTO partial SELECT n, 'open' FROM generate_series(1, 1100) n UNION ALL SELECT 1100, 'cancelled';
        CREATE TABLE cast_ AS SELECT '1.5e1' AS v; CREATE INDEX ON cast_ ((v::numeric));
        CREATE TABLE overlap (v int, EXCLUDE USING gist (int4range(v, v + 5) WITH &&));
        INSERT INTO overlap SELECT generate_series(10, 95, 5);
        CREATE TABLE parent (v int PRIMARY KEY); CREATE TABLE child (v int REFERENCES parent);
        INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)""")
    rules = """[tables]
        "public.partial" = { keep = ["seat"], mask.state = "scramble" }
        "public.cast_".mask.v = "scramble"
        "public.overlap".mask.v = "scramble"
        "public.parent".keep = ["v"]
        "public.child".mask.v.constant = 2"""
    assert masking.check(rules) == {"public.partial", "public.cast_", "public.overlap", "child_v_fkey"}
    assert masking.check(rules.replace('"scramble"', '"keep"').replace("= 2", "= 1")) == set()


APPLICATION = """
    CREATE EXTENSION pgcrypto; CREATE DOMAIN year AS int CHECK (VALUE >= 1901 AND VALUE <= 2155);
    CREATE TABLE schema_migrations AS SELECT '20250101000000' AS version;
    CREATE TABLE users (id serial PRIMARY KEY, email text UNIQUE, password text, born date, joined date,
        is_pregnant bool, tax_id int, class year NOT NULL, plan text CHECK (plan IN ('free', 'paid')),
        phone text CHECK (phone ~ '^[+]1'));
    CREATE TABLE "Company" (id serial PRIMARY KEY);
    CREATE TABLE stays (author_id int, "companyId" int, user_id int, email text, starts date, ends timestamp,
        CHECK (starts < ends), UNIQUE (author_id, starts));
    INSERT INTO users SELECT n, 'markerx9' || n, (ARRAY['pbkdf2_sha256$1$a$b', '$2a$12$a'])[n % 2 + 1],
        '2020-01-01', '2020-01-01', false, 70000 + n, 2000 + n, 'free', '+1555' || n FROM generate_series(1, 100) n;
    INSERT INTO "Company" SELECT id FROM users;
    INSERT INTO stays SELECT id % 5 + 1, id, id + 5000, email, joined + id, joined + id + 2 FROM users"""


def test_the_proposal_needs_a_decision_only_for_a_sensitive_column(masking: Masking) -> None:
    masking.change(APPLICATION)
    assert masking.check(rules := masking.propose()) == {"public.users.is_pregnant"}
    masking.copy(rules := rules.replace("# mask.is_pregnant = ?", 'mask.is_pregnant = "null"'))
    tables = tomllib.loads(rules)["tables"]
    assert tables["public.stays"]["references"] == {
        "author_id": "public.users.id",
        "companyId": "public.Company.id",
        "email": "public.users.email",
    }
    assert tables["public.users"]["keep"] == ["id", "plan"]
    reviewed = "\n".join(line for line in rules.splitlines() if "# Review" in line)
    assert all(name in reviewed for name in ("tax_id", "user_id", "phone")) and "markerx9" not in rules
    assert masking.sql("TABLE schema_migrations") == [("20250101000000",)]
    stays = "SELECT count(*), bool_and(ends = starts + 2), bool_or(starts = '2020-01-01'::date + id) FROM stays"
    assert masking.sql(f"{stays} JOIN users USING (email)") == [(100, True, False)]
    assert masking.sql("SELECT count(*) FILTER (WHERE born = joined) < 20 FROM users") == [(True,)]

    password = tables["public.users"]["mask"]["password"]["password"]
    assert masking.sql(f"SELECT password = crypt('{password}', password) FROM users WHERE id = 1") == [(True,)]
    _, iterations, salt, key = masking.sql("SELECT password FROM users WHERE id = 2")[0][0].split("$")
    assert base64.b64decode(key) == hashlib.pbkdf2_hmac("sha256", password.encode(), salt.encode(), int(iterations))


def test_m12_a_creation_time_does_not_reveal_the_other_dates(masking: Masking) -> None:
    masking.change("""CREATE TABLE visits (id serial PRIMARY KEY, created timestamp, starts date, ends date,
            CHECK (starts < ends));
        INSERT INTO visits SELECT n, at, at::date - ago, at::date - ago + 2
        FROM generate_series(1, 500) n, LATERAL (
            SELECT timestamp '2025-01-01' + n * interval '10 min', abs(hashint4(n)) % 900 + 5) s (at, ago)""")
    masking.copy(masking.propose())
    offset = "(created::date - (timestamp '2025-01-01' + id * interval '10 min')::date)"
    guessed = masking.sql(f"SELECT id, starts - {offset} FROM visits WHERE ends = starts + 2")
    originals = sql(masking.source.url(), "SELECT id, starts FROM visits")
    # Chance alone gives about eight.
    assert (len(guessed), len(set(guessed) & set(originals)) < 30) == (500, True)
    masking.change("ALTER TABLE visits ADD CHECK (ends < created)")
    assert masking.check(masking.propose()) == {"public.visits.starts", "public.visits.ends"}


def test_m12_a_small_sample_is_no_evidence_that_dates_may_share_an_offset(masking: Masking) -> None:
    masking.change("""CREATE TABLE named (id serial PRIMARY KEY, created date, secret date);
        INSERT INTO named SELECT n, date '2020-01-01' + hashint4(n) % 900, date '2020-01-01' + hashint4(-n) % 900
        FROM generate_series(1, 50) n;
        CREATE TABLE empty (id serial PRIMARY KEY, ordered date, secret date)""")
    rules = masking.propose()
    later = "SELECT n, date '2025-01-01' + n / 100, date '2010-01-01' + n * 7 FROM generate_series(100, 599) n"
    masking.change(f"INSERT INTO named {later}; INSERT INTO empty {later}")
    masking.copy(rules)
    for table, known in ("named", "created"), ("empty", "ordered"):
        is_revealed = f"secret - ({known} - (date '2025-01-01' + id / 100)) = date '2010-01-01' + id * 7"
        assert masking.sql(f"SELECT count(*) < 30 FROM {table} WHERE {is_revealed}") == [(True,)], table
    masking.change("CREATE TABLE tied (made date DEFAULT current_date, secret date, CHECK (secret < made))")
    assert masking.check(masking.propose()) == {"public.tied.secret"}


def test_the_proposal_needs_a_decision_for_a_sensitive_reference(masking: Masking) -> None:
    masking.change("""CREATE TABLE codes (id serial PRIMARY KEY); CREATE TABLE diseases (id serial PRIMARY KEY);
        CREATE TABLE people (religion_id int REFERENCES codes, item int REFERENCES diseases, plan int REFERENCES codes);
        INSERT INTO codes VALUES (1); INSERT INTO diseases VALUES (1); INSERT INTO people VALUES (1, 1, 1)""")
    assert masking.check(rules := masking.propose()) == {"public.people.religion_id", "public.people.item"}
    masking.copy(rules.replace("# mask.", "mask.").replace("= ?", '= "null"'))
    assert masking.sql("TABLE people") == [(None, None, 1)]


def test_the_proposal_masks_the_number_of_an_identity_document(masking: Masking) -> None:
    masking.change("""CREATE TABLE t AS
        SELECT 'passport' AS document_type, '481516037' AS document_id, 'User' AS owner_type, 1 AS owner_id""")
    assert tomllib.loads(masking.propose())["tables"]["public.t"]["mask"] == {"document_id": "scramble"}


def test_the_proposal_keeps_what_an_application_looks_up(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE system (name text PRIMARY KEY, value text);
        CREATE TABLE comment (comment_id serial PRIMARY KEY); CREATE TABLE actor (actor_name text UNIQUE);
        CREATE TABLE users (user_name text UNIQUE, user_is_temp int, user_comment_id int, home text DEFAULT 'unread',
            city text DEFAULT 'unknown', weight real, UNIQUE (user_name, weight));
        INSERT INTO system VALUES ('database_version', '45'), ('token', '12345');
        INSERT INTO comment VALUES (10000); INSERT INTO actor VALUES ('markerx9');
        INSERT INTO users VALUES ('markerx9', 1, 10000, 'starred', 'Oslo', 1.5)""")
    masking.copy(rules := masking.propose())
    assert masking.sql("TABLE system ORDER BY 1") == [("database_version", "45"), ("token", "")]
    assert tomllib.loads(rules)["tables"]["public.users"]["mask"]["city"] == "scramble"
    joined = "users JOIN actor ON actor_name = user_name JOIN comment ON comment_id = user_comment_id"
    assert masking.sql(f"SELECT user_name ~ 'marker', user_is_temp, home, weight FROM {joined}") == [
        (False, 1, "unread", None)
    ]


def test_partitions_come_and_go_and_hypertables_are_refused(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE log (day int, line text) PARTITION BY LIST (day);
        CREATE TABLE old PARTITION OF log FOR VALUES IN (1); INSERT INTO log VALUES (1, 'secret')""")
    masking.copy(rules := 'tables."public.log" = { keep = ["day"], mask.line = "null" }')
    masking.change("""
        ALTER TABLE log DETACH PARTITION old; CREATE TABLE new PARTITION OF log FOR VALUES IN (3);
        CREATE TABLE log_p2 AS SELECT 2 AS day, 'secret' AS line; INSERT INTO log VALUES (3, 'secret')""")
    masking.copy(rules)
    assert masking.sql("TABLE old UNION ALL TABLE log_p2 UNION ALL TABLE log") == [(1, None), (3, None)]
    # The view has the columns of TimescaleDB's catalog that the check reads.
    masking.change("""
        ALTER TABLE old DROP day; ALTER TABLE old RENAME line TO day; CREATE SCHEMA _timescaledb_catalog;
        CREATE VIEW _timescaledb_catalog.hypertable AS SELECT 'public' AS schema_name, 'log' AS table_name""")
    assert masking.check(rules) == {"public.old", "public.log"}
    assert masking.check(rules.replace("{", "{ as_plain_table = true,")) == {"public.old"}


def test_a_former_hypertable_accepts_rows(masking: Masking) -> None:
    masking.change("""
        CREATE TABLE t (v int); CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE $$no$$; END';
        CREATE TRIGGER ts_insert_blocker BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION refuse()""")
    masking.copy('tables."public.t".keep = ["v"]')
    assert masking.sql("INSERT INTO t VALUES (1) RETURNING v") == [(1,)]
