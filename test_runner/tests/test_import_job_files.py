"""What the import process makes of a file: locales, encodings, omitted objects and damage. No cluster is needed."""

from __future__ import annotations

import gzip
import io
import json
import random
import tarfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from harness.cluster import process_status, wait_until
from harness.import_job import DATABASE, Job, Progress, Server, named, outcome, running
from harness.imports import OWNER, Source, differences, sql

# No host has a locale for Sweden's language in Antarctica, but ICU sorts it as Swedish.
MISSING = "sv_AQ"
WORDS = "CREATE TABLE public.word AS SELECT unnest('{Zebra,Åsa,apple}'::text[]) AS name;\n"
SWEDISH, BYTEWISE = [("apple",), ("Zebra",), ("Åsa",)], [("Zebra",), ("apple",), ("Åsa",)]
SORTED = "SELECT name FROM word ORDER BY name"


class Importer:
    """Imports each file into a server that is like a new project."""

    def __init__(self, target: Server) -> None:
        self.target = target

    def run(self, content: str | bytes, **options: Any) -> Progress:
        self.target.reset()
        return self.add(content, **options)

    def add(self, content: str | bytes, **options: Any) -> Progress:
        """Keeps what the server has."""
        return Job(self.target, content.encode() if isinstance(content, str) else content, options=options).run()

    def url(self, content: str | bytes, expected: str = "completed", **options: Any) -> str:
        progress = self.run(content, **options)
        assert outcome(progress) == expected, json.dumps(progress)
        return self.target.url(progress["databases"][0])


@pytest.fixture(scope="module")
def importer() -> Iterator[Importer]:
    with running(Server()) as target:
        yield Importer(target)


@pytest.fixture(scope="module")
def source() -> Iterator[Source]:
    with running(Source()) as server:
        server.seed()
        yield server


@pytest.fixture
def database(source: Source) -> Iterator[str]:
    source.sql("CREATE DATABASE scratch", "postgres")
    yield "scratch"
    source.sql("DROP DATABASE scratch WITH (FORCE)", "postgres")


def dump(source: Source, *options: str, database: str = "shop") -> bytes:
    return source.program("pg_dump", "--dbname", source.conninfo(database), *options)


def notes(progress: Progress) -> str:
    return json.dumps(progress["notes"])


def test_an_intact_file_is_imported(importer: Importer, source: Source) -> None:
    """Only a superuser can create some of its objects."""
    progress = importer.run(gzip.compress(dump(source)))
    assert (outcome(progress), progress["rows"], progress["mismatches"]) == ("incomplete", 1475, []), progress


DAMAGED = {
    "within-data": lambda source: dump(source).partition(b"@example.com")[0],
    "gzip": lambda source: gzip.compress(dump(source))[:-4],
    "tar": lambda source: dump(source, "--format=tar")[:60000],
    "bad-value": lambda source: dump(source).replace(b"\t2025-01-02\t", b"\tday\t"),
    "uncommitted": lambda source: b"BEGIN; CREATE TABLE t ();",
    "noise": lambda source: random.Random(1).randbytes(5000),
    "empty": lambda source: b"",
}


@pytest.mark.parametrize("damage", DAMAGED.values(), ids=DAMAGED)
def test_a_damaged_file_fails_the_import(importer: Importer, source: Source, damage: Callable[[Source], bytes]) -> None:
    assert outcome(importer.run(damage(source))) == "failed"


@pytest.mark.parametrize(
    "locale",
    [
        f"LOCALE = '{MISSING}.UTF-8'",
        "LOCALE = 'Swedish_Sweden.1252'",
        f"LOCALE_PROVIDER = icu LOCALE = '{MISSING}.UTF-8' ICU_LOCALE = 'sv'",
    ],
)
def test_a_substitute_locale_sorts_and_searches_like_the_original(importer: Importer, locale: str) -> None:
    url = importer.url(
        f"""CREATE DATABASE shop WITH TEMPLATE = template0 ENCODING = 'UTF8' {locale};
            \\connect shop
            CREATE EXTENSION pg_trgm; {WORDS}"""
    )
    assert sql(url, SORTED) == SWEDISH
    searches = "SELECT 'Αθήνα' % 'Αθήνα', to_tsvector('english', 'an “urgent” order') @@ 'urgent'"
    assert sql(url, searches) == [(True, True)]


def test_a_missing_collation_is_replaced(importer: Importer) -> None:
    url = importer.url(
        f"""BEGIN; {WORDS}
            CREATE COLLATION public.own (provider = libc, locale = '{MISSING}.utf8');
            ALTER TABLE public.word ALTER name TYPE text COLLATE pg_catalog."{MISSING}.utf8";
            CREATE INDEX ON public.word (name COLLATE pg_catalog."{MISSING}.utf8"); COMMIT;"""
    )
    for collation in ("", "COLLATE own", f'COLLATE "{MISSING}.utf8"'):
        assert sql(url, f"{SORTED} {collation}") == SWEDISH


def test_the_locale_of_a_plain_dump_is_reported_and_can_be_chosen(importer: Importer) -> None:
    progress = importer.run(WORDS)
    assert (outcome(progress), "--locale" in notes(progress)) == ("completed", True)
    assert sql(importer.target.url(), SORTED) == BYTEWISE
    assert outcome(importer.add("CREATE TABLE other ();", locale="sv-SE")) == "failed"
    assert sql(importer.url(WORDS, locale="sv-SE"), SORTED) == SWEDISH
    created = f"CREATE DATABASE shop LOCALE = 'C';\n\\connect shop\n{WORDS}"
    assert sql(importer.url(created, locale=f"{MISSING}.UTF-8"), SORTED) == SWEDISH
    for locale in ("nonsense", "qq-QQ"):
        assert outcome(importer.run("CREATE TABLE other ();", locale=locale)) == "failed", locale


def test_the_properties_that_an_existing_database_keeps_are_reported(importer: Importer) -> None:
    importer.url(WORDS)
    script = "CREATE DATABASE shop LOCALE = 'sv_SE.UTF-8';\nALTER DATABASE shop SET timezone = 'Asia/Tokyo';\n"
    script += "\\connect shop\nCREATE TABLE public.other ();\n"
    progress = importer.add(script, database=DATABASE)
    assert (outcome(progress), "LOCALE" in notes(progress), "timezone" in notes(progress)) == ("completed", True, True)


def test_text_of_an_sql_ascii_dump_is_validated(importer: Importer) -> None:
    script = b"SET client_encoding = 'SQL_ASCII';\nCREATE TABLE t (v text);\nCOPY t FROM stdin;\ncaf%s\n\\.\n"
    assert outcome(importer.run(script % b"\xe9")) == "failed"
    assert sql(importer.url(script % "é".encode()), "TABLE t") == [("café",)]
    created = b"CREATE DATABASE old ENCODING = 'SQL_ASCII' LOCALE = 'C';\n\\connect old\n" + script % b"\xe9"
    assert sql(importer.url(created), "SELECT octet_length(v) FROM t") == [(4,)]


PROVIDER = """
CREATE SCHEMA vault;
CREATE EXTENSION IF NOT EXISTS not_installed WITH SCHEMA vault;
CREATE TABLE public.item (id integer);
CREATE VIEW vault.shown AS SELECT id FROM vault.secrets;
ALTER VIEW vault.shown OWNER TO postgres;
COPY vault.secrets (id) FROM stdin;
7
8
\\.
COPY public.item (id) FROM stdin;
1
\\.
INSERT INTO vault.secrets VALUES (9);
SELECT pg_catalog.setval('vault.secrets_id_seq', 9, true);
ALTER TABLE vault.secrets ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON vault.secrets USING (true);
"""


def test_the_tables_of_a_missing_extension_are_left_out(importer: Importer) -> None:
    progress = importer.run(PROVIDER)
    assert (outcome(progress), sql(importer.target.url(), "TABLE item")) == ("incomplete", [(1,)]), progress
    left_out = "\n".join(named(progress, "left_out"))
    assert all(name in left_out for name in ("2 rows of vault.secrets", "vault.shown", "secrets_id_seq"))


def test_every_table_with_lost_rows_is_named(importer: Importer) -> None:
    copies = [f"COPY vault.t{number} (id) FROM stdin;\n" + "1\n" * (number % 2) + "\\.\n" for number in range(60)]
    lost = [one for one in named(importer.run(PROVIDER + "".join(copies)), "left_out") if "of vault.t" in one]
    assert lost == [f"1 rows of vault.t{number}" for number in range(1, 60, 2)]


def test_roles_that_are_used_but_not_defined_get_their_properties(importer: Importer) -> None:
    url = importer.url("""ALTER ROLE anon SET statement_timeout TO '3s'; ALTER ROLE gate CONNECTION LIMIT 4;
        GRANT staff TO gate; CREATE TABLE public.t ();""")
    query = """SELECT rolname, rolconfig, rolconnlimit, pg_has_role(oid, 'staff', 'MEMBER') FROM pg_roles
        WHERE rolname IN ('anon', 'gate') ORDER BY 1"""
    assert sql(url, query) == [("anon", ["statement_timeout=3s"], -1, False), ("gate", None, 4, True)]


def test_a_missing_extension_does_not_excuse_the_dump_s_own_tables(importer: Importer) -> None:
    assert sql(importer.url(f"BEGIN; {PROVIDER} COMMIT;", "incomplete"), "TABLE item") == [(1,)]
    assert sql(importer.url(PROVIDER, exclude_schemas=["vault"]), "TABLE item") == [(1,)]
    for script in (
        PROVIDER + "CREATE POLICY p ON public.item USING (vault.allows(id));",
        PROVIDER + "CREATE TABLE public.other (secret vault.secrets);",
        "CREATE TABLE item (id int); INSERT INTO itme VALUES (1);",
    ):
        assert outcome(importer.run(script)) == "failed", script


@pytest.mark.parametrize("option", ["--format=plain", "--format=custom", "--quote-all-identifiers"])
def test_an_excluded_schema_is_omitted_as_by_pg_dump(
    importer: Importer, source: Source, database: str, option: str
) -> None:
    objects = """
        CREATE SCHEMA {0}; COMMENT ON SCHEMA {0} IS 'c'; GRANT USAGE ON SCHEMA {0} TO PUBLIC;
        CREATE TYPE {0}.mood AS ENUM ('a'); CREATE DOMAIN {0}.small AS int CONSTRAINT c CHECK (VALUE < 9);
        CREATE TABLE {0}.t (id serial PRIMARY KEY, mood {0}.mood, n int GENERATED ALWAYS AS IDENTITY);
        INSERT INTO {0}.t (mood) VALUES ('a'); CREATE INDEX ON {0}.t (mood); GRANT SELECT (id) ON {0}.t TO PUBLIC;
        CREATE FUNCTION {0}.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
        CREATE TRIGGER g BEFORE INSERT ON {0}.t FOR EACH ROW EXECUTE FUNCTION {0}.f();
        CREATE POLICY p ON {0}.t USING (true); COMMENT ON CONSTRAINT c ON DOMAIN {0}.small IS 'c';
        CREATE MATERIALIZED VIEW {0}.v AS TABLE {0}.t; CREATE STATISTICS {0}.s ON id, n FROM {0}.t;
        ALTER DEFAULT PRIVILEGES IN SCHEMA {0} GRANT SELECT ON TABLES TO PUBLIC;"""
    source.sql(objects.format("app") + objects.format('"Internal"'), database)
    progress = importer.run(dump(source, option, database=database), exclude_schemas=["Internal", "absent"])
    assert (outcome(progress), "absent" in notes(progress)) == ("completed", True), progress
    source.sql('DROP SCHEMA "Internal" CASCADE', database)
    assert differences(source.conninfo(database), importer.target.url()) == []


def test_keys_of_every_form_arrive_unchanged(importer: Importer, source: Source, database: str) -> None:
    source.sql(
        """CREATE TABLE "On" ("a)" int, "on" text COLLATE "POSIX", c int, d int, e int,
               CONSTRAINT "Key ""1"" (" PRIMARY KEY ("on", "a)"), UNIQUE (c) DEFERRABLE, UNIQUE NULLS NOT DISTINCT (d),
               UNIQUE (e) INCLUDE (c), UNIQUE (c, d) WITH (fillfactor = 50), CONSTRAINT de UNIQUE (d, e));
           CREATE INDEX "on" ON "On" (e); ALTER TABLE "On" CLUSTER ON de; COMMENT ON INDEX de IS 'kept';
           CREATE TABLE heir (PRIMARY KEY (c)) INHERITS ("On");
           CREATE TABLE whole (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF whole DEFAULT;
           CREATE TABLE "größe" (id int PRIMARY KEY)""",
        database,
    )
    url = importer.url(dump(source, "-E", "LATIN1", database=database))
    assert differences(source.conninfo(database), url) == []


@pytest.mark.parametrize(("clause", "owner"), [("", OWNER), ("FOR ROLE postgres", "postgres")])
def test_default_privileges_apply_to_the_owner_s_new_objects(importer: Importer, clause: str, owner: str) -> None:
    """The owner of the local project is a superuser."""
    script = f"""CREATE ROLE reader; CREATE SCHEMA app;
        ALTER DEFAULT PRIVILEGES {clause} IN SCHEMA app GRANT SELECT ON TABLES TO reader WITH GRANT OPTION;
        ALTER DEFAULT PRIVILEGES {clause} GRANT USAGE ON SEQUENCES TO reader;
        ALTER DEFAULT PRIVILEGES {clause} REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;"""
    target = importer.target
    target.reset()
    sql(target.conninfo("postgres"), f"ALTER DATABASE {DATABASE} OWNER TO {owner}")
    assert outcome(Job(target, script.encode(), owner=owner).run()) == "completed"
    url = target.url() if owner == OWNER else target.conninfo(DATABASE)
    sql(url, "CREATE TABLE app.a (id serial); CREATE TABLE public.b (); CREATE FUNCTION f() RETURNS int RETURN 1")
    privileges = """SELECT has_table_privilege('reader', 'app.a', 'SELECT WITH GRANT OPTION'),
                        has_sequence_privilege('reader', 'app.a_id_seq', 'USAGE'),
                        has_table_privilege('reader', 'b', 'SELECT'),
                        has_function_privilege('reader', 'f()', 'EXECUTE')"""
    assert sql(url, privileges) == [(True, True, False, False)]


def test_the_hints_for_edited_and_archived_scripts_lead_to_an_import(importer: Importer) -> None:
    edited, closing = f"--\n-- PostgreSQL database dump\n--\n{WORDS}", "-- PostgreSQL database dump complete"
    assert closing in importer.run(edited)["error"]
    assert sql(importer.url(edited + closing), SORTED) == BYTEWISE
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w:gz") as archive:
        member = tarfile.TarInfo("shop.sql")
        member.size = len(WORDS.encode())
        archive.addfile(member, io.BytesIO(WORDS.encode()))
    assert "hint:" in importer.run(file.getvalue())["error"]


def test_a_long_statement_is_held_in_memory_once(importer: Importer) -> None:
    size_kb, target = 60_000, importer.target
    script = f"CREATE TABLE t AS SELECT '{'x' * (size_kb << 10)}'::text;\nSELECT pg_sleep(600);"
    target.reset()
    with Job(target, script.encode()).process() as process:
        sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        wait_until(lambda: sql(target.conninfo("postgres"), sleeping), "the import calls pg_sleep")
        assert size_kb < int(process_status(process.pid)["VmHWM"].split()[0]) < 2 * size_kb
