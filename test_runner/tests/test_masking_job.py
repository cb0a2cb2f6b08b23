"""The masking job copies one plain server to another. The numbers M1 to M11 refer to docs/hazards.md."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Iterator
from typing import Any

import pytest

from harness.import_job import DATABASE, Job, Server, outcome, running
from harness.imports import PASSWORD, sql
from harness.masking import EVERY_TYPE, objects, unchanged_columns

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

    def run(self, goal: str, rules: str | None, is_approved: bool, key: str = "key") -> Any:
        ((oid,),) = sql(self.source.url(), "SELECT oid FROM pg_database WHERE datname = current_database()")
        order = {
            "goal": goal,
            "source": f"postgres://{READER}:{PASSWORD}@127.0.0.1:{self.source.port}",
            "databases": [{"name": DATABASE, "oid": oid}],
            "rules": rules,
            "key": key,
            "record": self.record,
            "is_approved": is_approved,
            "privileged_extensions": [],
        }
        self.target.reset(with_database=False)
        status = Job(self.target, default_database="postgres", masking=order).status()
        assert outcome(status["progress"]) == "completed", json.dumps(status["progress"])
        return status["masking"]

    def copy(self, rules: str, key: str = "key") -> None:
        result = self.run("copy", rules, is_approved=True, key=key)
        assert result["check"]["problems"] == []
        self.record = result["record"]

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
        SELECT setval('t_id_seq', 9999999900); INSERT INTO t DEFAULT VALUES""")
    masking.copy('tables."public.t".mask.id = "scramble"')
    assert masking.sql("SELECT id <> 9999999901, nextval('t_id_seq') - id FROM t") == [(True, 1)]


def test_proposed_rules_mask_every_type(masking: Masking) -> None:
    masking.change(EVERY_TYPE)
    rules = masking.run("check", None, is_approved=False)["check"]["rules"]
    masking.copy("large_objects = true\n" + rules)
    kept = tomllib.loads(rules)["tables"]['odd "s.t.é']["keep"]
    assert unchanged_columns(masking.source.url(), masking.target.url()) == kept == ["id", "flag", "mood"]
    assert masking.sql("SELECT count(*), lo_get(4242) FROM logins, empty") == [(1, b"large")]
