"""CSV import on the command line and in the console. libs/csv/tests covers the reading of files."""

from __future__ import annotations

import gzip
import json
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.console import CONSOLE, MISSING

AMBIGUOUS = (
    "id;city;population;latitude;founded;seen;area;zip\n"
    "1;Łódź;54.401;48.5667;02/03/65;25.01.2026;n/a;90001\n"
    "2;Łódź;42.139;50.2612;04/05/58;01.02.2026;12,5;80001\n"
).encode("cp1250")
ANSWERS = shlex.split(
    "--encoding windows-1250 --decimal population=comma --date-order founded=mdy --years-from founded=1900 "
    "--null area=n/a --type zip=text"
)
ANSWERED = [
    (1, "Łódź", 54401, Decimal("48.5667"), date(1965, 2, 3), date(2026, 1, 25), None, "90001"),
    (2, "Łódź", 42139, Decimal("50.2612"), date(1958, 4, 5), date(2026, 2, 1), Decimal("12.5"), "80001"),
]
# More than one upload part, and more than one COPY.
MANY = "id,note\n" + "".join(f"{number},{'x' * 90}\n" for number in range(1, 60_001))


class Shop:
    """A project whose owner is not a superuser."""

    def __init__(self, cluster: Cluster, directory: Path):
        created = cluster.ogel("project", "create", "shop")
        self.cluster, self.directory = cluster, directory
        self.id, self.url = created["project"]["id"], created["connection_string"]
        self.connection = psycopg.connect(self.url, autocommit=True)

    def sql(self, query: str) -> list[tuple[Any, ...]]:
        cursor = self.connection.execute(query.encode())
        return cursor.fetchall() if cursor.description else []

    def has_table(self, name: str) -> bool:
        return self.sql(f"SELECT to_regclass('{name}')") != [(None,)]

    def command(self, content: str | bytes, table: str, *options: str) -> list[str]:
        file = self.directory / "input.csv"
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        return ["import", str(file), "-p", "shop", "--table", table, *options]

    def run(self, content: str | bytes, table: str, *options: str) -> subprocess.CompletedProcess[str]:
        return self.cluster.run(*self.command(content, table, *options))

    def load(self, content: str | bytes, table: str, *options: str) -> Any:
        return self.cluster.ogel(*self.command(content, table, *options))


@pytest.fixture(scope="module")
def shop(module_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    shop = Shop(module_cluster.up(), tmp_path_factory.mktemp("csv"))
    with shop.connection:
        yield shop


def test_an_ambiguous_file_is_refused_with_the_options_that_settle_it(shop: Shop):
    refused = shop.run(AMBIGUOUS, "cities")
    assert refused.returncode == 1
    assert "--encoding windows-1250" in refused.stderr
    refused = shop.run(AMBIGUOUS, "cities", *ANSWERS[:2], "--json")
    assert refused.returncode == 1
    questions = json.loads(refused.stdout)["questions"]
    columns = [question["choices"][0]["setting"]["column"] for question in questions]
    assert columns == ["population", "founded", "founded", "area"]
    for option, value in zip(ANSWERS[2:-2:2], ANSWERS[3:-2:2], strict=True):
        assert f"{option} {value}" in refused.stderr
    assert not shop.has_table("cities")

    assert shop.load(AMBIGUOUS, "cities", *ANSWERS)["rows"] == 2
    assert shop.sql("SELECT * FROM cities ORDER BY id") == ANSWERED
    with pytest.raises(psycopg.errors.UniqueViolation):
        shop.sql("INSERT INTO cities (id) VALUES (1)")


@pytest.mark.parametrize("form", ["(FORMAT csv, HEADER)", "(FORMAT text, HEADER)"])
def test_the_output_of_copy_is_read_back_unchanged(shop: Shop, form: str):
    shop.sql(r"""
        DROP TABLE IF EXISTS original, inferred, existing;
        CREATE TABLE original AS SELECT
            n::bigint AS id, n % 2 = 0 AS flag, nullif(n, 3) / 8.0 AS amount, date '2026-01-01' + n AS day,
            timestamptz '2026-01-01 00:00+00' + n * interval '61.5 s' AS seen, md5(n::text)::uuid AS key,
            jsonb_build_object('n', n, 'text', E'a"\n') AS data,
            (ARRAY['', NULL, ' a ', E'a\r\nb', 'a,"b"', E'\\N', E'\\.', E'\t', 'NULL', '👋'])[1 + n % 10] AS note
        FROM generate_series(1, 100) n;
        CREATE TABLE existing (LIKE original)""")
    with shop.connection.cursor().copy(f"COPY original TO STDOUT {form}".encode()) as copy:
        content = b"".join(copy)
    for table in ("inferred", "existing"):
        shop.load(gzip.compress(content), table)
        assert shop.sql(f"SELECT * FROM {table} ORDER BY id") == shop.sql("SELECT * FROM original ORDER BY id")


def test_rows_are_added_to_an_existing_table(shop: Shop):
    shop.sql("""
        CREATE SCHEMA "Stock"; CREATE DOMAIN price AS numeric;
        CREATE TABLE "Stock"."it's" (
            id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "Name" text, price price,
            twice int GENERATED ALWAYS AS (id * 2) STORED);
        CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN RETURN CASE WHEN new."Name" = 'no' THEN NULL ELSE new END; END $$;
        CREATE TRIGGER keep BEFORE INSERT ON "Stock"."it's" FOR EACH ROW EXECUTE FUNCTION keep()""")
    table, content = '"Stock"."it\'s"', "ID;name;price;twice;shoe\n7;nut;1.000;14;a\n5;007;0,5;10;b\n9;no;1;18;c\n"
    assert "--extra-columns skip" in shop.run(content, table).stderr
    result = shop.load(content, table, "--extra-columns", "skip")
    assert (result["created"], result["rows"], result["discarded"]) == (False, 2, 1)
    shop.sql(f"INSERT INTO {table} DEFAULT VALUES")
    expected = [(5, "007", Decimal("0.5"), 10), (7, "nut", 1000, 14), (8, None, None, 16)]
    assert shop.sql(f"SELECT * FROM {table} ORDER BY id") == expected


def test_a_failure_leaves_the_database_unchanged(shop: Shop):
    shop.sql("CREATE TABLE notes (id int, note text)")
    failed = shop.run(MANY + '60001,"two\nlines"\nmany,x\n', "notes")
    assert failed.returncode == 1
    assert 'line 60004, column "id"' in failed.stderr
    for content in (gzip.compress(MANY.encode())[:-100], MANY + '60001,"cut', MANY + "60001"):
        assert shop.run(content, "notes").returncode == 1
    assert shop.sql("SELECT count(*) FROM notes") == [(0,)]
    assert shop.run("id,note\n1,x\n", "absent", "--type", "note=integer").returncode == 1
    assert not shop.has_table("absent")

    assert shop.load(MANY, "notes")["rows"] == 60_000
    assert shop.sql("SELECT count(DISTINCT id) FROM notes") == [(60_000,)]


@pytest.mark.parametrize(("stop", "status"), [(signal.SIGINT, 130), (signal.SIGKILL, -signal.SIGKILL)])
def test_an_interrupted_import_is_rolled_back(shop: Shop, stop: signal.Signals, status: int):
    table = f"interrupted_{stop.value}"
    shop.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, note text)")
    copying = f"SELECT wait_event_type FROM pg_stat_activity WHERE query LIKE 'COPY {table}%'"
    with psycopg.connect(shop.url) as blocker:
        # The second batch waits for this row.
        blocker.execute(f"INSERT INTO {table} VALUES (60000)".encode())
        ogel = [str(shop.cluster.programs / "ogel"), "--dir", str(shop.cluster.dir)]
        with subprocess.Popen([*ogel, *shop.command(MANY, table)]) as process:
            wait_until(lambda: shop.sql(copying) == [("Lock",)], "the import waits for the lock")
            process.send_signal(stop)
            assert process.wait(60) == status
        wait_until(lambda: not shop.sql(copying), "the session has ended", 60)
        blocker.rollback()
    assert shop.sql(f"SELECT count(*) FROM {table}") == [(0,)]


def test_an_upload_that_would_fill_the_disk_or_has_a_gap_is_refused(shop: Shop):
    api = Api(shop.cluster)
    session = "/ogel/v1/sql/" + api.ask("POST", f"/ogel/v1/projects/{shop.id}/sql", {})["session"]
    size = shutil.disk_usage(shop.cluster.dir).total
    assert "disk space" in api.refusal("PUT", f"{session}/csv?offset=0&size={size}", "a")
    assert api.ask("PUT", f"{session}/csv?offset=0", "a") == {"size_bytes": 3}
    assert "offset 4" in api.refusal("PUT", f"{session}/csv?offset=4", "b")
    api.ask("DELETE", session)


@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(600)
@pytest.mark.slow
def test_the_console_asks_the_same_questions_and_stores_the_same_rows(shop: Shop, tmp_path: Path):
    shop.sql("CREATE TABLE people (name text NOT NULL, city text)")
    (tmp_path / "Ambiguous.csv").write_bytes(AMBIGUOUS)
    (tmp_path / "people.csv").write_text("Ann,Boston\nBob,Denver\nCarl,Austin\n")
    for name in ("invalid", "unheard", "cancelled"):
        (tmp_path / f"{name}.csv").write_text("name,city\nDora,Rome\n,Oslo\n")
    console = shop.cluster.ogel("console", "--print")["console"].rstrip("/")
    tables = f"{console}/projects/{shop.id}/tables"
    command = ["node", "test/csv-import.mjs", "--tables", tables, "--files", str(tmp_path)]
    done = subprocess.run(command, cwd=CONSOLE, capture_output=True, text=True, timeout=540)
    assert done.returncode == 0, done.stdout + done.stderr
    assert shop.sql("SELECT * FROM ambiguous ORDER BY id") == ANSWERED
    assert shop.sql("SELECT name FROM people ORDER BY name") == [("Ann",), ("Bob",), ("Carl",)]
    assert shop.has_table("unheard")
    assert not shop.has_table("cancelled")


@pytest.mark.parametrize(
    ("table", "content", "answer", "count"),
    [
        ("numbered_header", "shop,1,2,3\nNorth,10.5,11.5,12.5\n", "--header 1", 1),
        ("no_header", "bolt,Rome,unknown\nnut,Bern,31\n", "--header none", 2),
        ("unnamed_columns", "name,city,,\nscrew,Oslo,,\nbolt,Rome,sold,out\nnut,Bern,12,13\n", "--header 1", 3),
        ("titled", "Population\nWorld Bank\nMillions\n\nland,2020,2021\nFrance,67,68\n", "--header 5", 1),
        ("inches", 'id\ttitle\n1\t"Untitled\n2\tPlain\n3\tSingle 7"\n', "--quotes literal", 3),
    ],
    ids=["numbered header", "no header", "unnamed columns", "titles", "quotes"],
)
def test_a_guess_that_could_lose_rows_is_a_question(shop: Shop, table: str, content: str, answer: str, count: int):
    refused = shop.run(content, table)
    assert (refused.returncode, answer in refused.stderr, shop.has_table(table)) == (1, True, False)
    shop.load(content, table, *answer.split())
    assert shop.sql(f"SELECT count(*) FROM {table}") == [(count,)]


def test_postgresql_stores_the_time_that_an_offset_after_gmt_means(shop: Shop):
    shop.sql("CREATE TABLE responses (id int, at timestamptz)")
    shop.load("id,at\n1,2026/01/15 10:00:00 AM GMT+2\n2,2026/01/15 10:00:00 AM GMT+5:30\n", "responses")
    times = shop.sql("SELECT to_char(at AT TIME ZONE 'UTC', 'HH24:MI') FROM responses ORDER BY id")
    assert times == [("08:00",), ("04:30",)]


def test_a_spreadsheet_with_nanoseconds_and_empty_rows_keeps_its_days(shop: Shop):
    content = "id,at\n1,2024-03-31T23:59:59.9999999\n,\n,\n"
    refused = shop.run(content, "precise")
    assert (refused.returncode, "at=timestamp" in refused.stderr, shop.has_table("precise")) == (1, True, False)
    shop.load(content, "precise", "--type", "at=timestamp")
    assert shop.sql("SELECT at::text FROM precise") == [("2024-03-31 23:59:59.999999",)]


def test_a_column_with_combining_marks_can_be_selected_by_its_name(shop: Shop):
    shop.load("ชื่อ,संख्या\nx,7\n", "marks", "--header", "1")
    assert shop.sql("SELECT ชื่อ, संख्या FROM marks") == [("x", 7)]
