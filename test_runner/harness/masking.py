"""Masked projects, and a search for values in everything that a project stores."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.cluster import lsn, pg_bin, wait_until
from harness.exported import OWNER
from harness.imports import sql
from harness.project import Project

MARKER = re.compile(rb"marker[a-z]+x9")
WAL_PAGE_BYTES = 8192
WAL_HEADER_BYTES = 24
# A table with one row, and a column of every kind that the proposed rules distinguish.
ODD_TABLE = '"odd ""s"."t.é"'
EVERY_TYPE = r"""
    CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN short AS varchar(12) NOT NULL;
    CREATE SCHEMA "odd ""s"; CREATE ROLE app; GRANT app TO CURRENT_USER; GRANT ALL ON SCHEMA "odd ""s" TO app;
    CREATE TABLE "odd ""s"."t.é" (
        id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, flag bool, mood mood, email citext UNIQUE,
        "full name" short, code char(12),
        big int8, price numeric(12, 2), ratio float8 NOT NULL, born date, seen timestamptz, ip inet,
        token uuid, doc json, matrix text[], "a.b" bytea, search tsvector NOT NULL, place point, raw text);
    INSERT INTO "odd ""s"."t.é" VALUES (
        DEFAULT, true, 'ok', 'A@b.c', 'Åse Ødegård', 'abcdefgh', -9223372036854775808,
        1234567.89, 1.5, '0044-03-15 BC', now(), '2001:db8::1/64', gen_random_uuid(), '{"a": ["\ud800", 1e400]}',
        '[0:1][1:2]={{"a,\"b\\",NULL},{"NULL",""}}', '\x00ff5c0a', 'word', '(1,2)', E'tab\there\\N\r\n漢字');
    ALTER TABLE "odd ""s"."t.é" OWNER TO app;
    CREATE TABLE logins (id int, who citext REFERENCES "odd ""s"."t.é" (email)) PARTITION BY HASH (id);
    CREATE TABLE logins_0 PARTITION OF logins FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    INSERT INTO logins VALUES (1, 'a@B.C');
    CREATE TABLE empty (); INSERT INTO empty DEFAULT VALUES; SELECT lo_from_bytea(4242, 'large')"""


@contextmanager
def rules_file(rules: str) -> Iterator[str]:
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as file:
        file.write(rules)
        file.flush()
        yield file.name


def objects(findings: list[dict[str, Any]]) -> set[str]:
    """The names of the objects, without the explanations that follow some of them."""
    return {name.split(" ")[0] for finding in findings for name in finding["objects"]}


def problems(source: Project, rules: str) -> set[str]:
    with rules_file(rules) as file:
        done = source.run("--json", "mask", "check", file)
    assert done.stdout, done.stderr
    found = objects(json.loads(done.stdout)["problems"])
    assert done.returncode == (3 if found else 0)
    return found


class Masked(Project):
    """A masked project whose first copy is complete. Without rules, it has only the schema."""

    def __init__(self, source: Project, name: str, rules: str | None, **options: Any) -> None:
        self.cluster, self.api, self.name, self._urls = source.cluster, source.api, name, {}
        wanted = {"name": name, "rules": rules, "schema_only": rules is None, **options}
        self.id = self.api.ask("POST", f"/ogel/v1/projects/{source.id}/masking/copies", wanted)["project"]
        self.path = f"/ogel/v1/projects/{self.id}/masking"
        self._require(self.wait())

    @staticmethod
    def _require(refresh: dict[str, Any]) -> dict[str, Any]:
        assert refresh["state"] == "completed" and not refresh["is_incomplete"], json.dumps(refresh["details"])
        return refresh

    def status(self) -> Any:
        return self.api.ask("GET", self.path)["masking"]

    def wait(self) -> Any:
        self._urls = {}

        def ended() -> Any:
            refresh = self.status()["refresh"]
            return refresh["state"] != "running" and refresh

        return wait_until(ended, "the refresh ends", timeout_s=3600)

    def start(self, **wanted: Any) -> None:
        self.api.ask("POST", f"{self.path}/refresh", wanted)

    def refresh(self, **wanted: Any) -> dict[str, Any]:
        self.start(**wanted)
        return self._require(self.wait())

    def fail_refresh(self, **wanted: Any) -> Any:
        """Returns the details of a refresh that must fail without a change."""
        timeline = self.timeline()
        self.start(**wanted)
        refresh = self.wait()
        assert (refresh["state"], self.timeline()) == ("failed", timeline)
        return refresh["details"]


def contents(project: Project, *options: str) -> list[str]:
    """The sorted lines of a dump, and the rows of materialized views."""
    command = [pg_bin("pg_dump"), "--restrict-key=x", "--inserts", *options, project.url()]
    lines = subprocess.check_output(command, text=True).splitlines()
    if not options:
        for (view,) in project.sql("SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated"):
            lines += [f"{view} {text}" for (text,) in project.sql(f"SELECT v::text FROM {view} v")]
    return sorted(lines)


def unchanged_columns(source: str, target: str) -> list[str]:
    """The columns of `ODD_TABLE` whose value is the same in both databases."""
    names = sql(source, f"SELECT attname FROM pg_attribute WHERE attrelid = '{ODD_TABLE}'::regclass AND attnum > 0")
    values = ", ".join(f'"{name}"::text' for (name,) in names)
    original, result = (sql(url, f"SELECT {values} FROM {ODD_TABLE}")[0] for url in (source, target))
    return [name for (name,), one, other in zip(names, original, result, strict=True) if one == other]


def markers(data: bytes) -> set[str]:
    return {found.decode() for found in MARKER.findall(data)}


def markers_in_files(*paths: Path) -> set[str]:
    files = [file for path in paths for file in (path, *path.rglob("*")) if file.is_file()]
    return {found for file in files for found in markers(file.read_bytes())}


def markers_in_export(project: Project, *options: str) -> set[str]:
    with tempfile.TemporaryDirectory(dir=project.cluster.dir) as directory:
        Path(directory).chmod(0o755)
        project.ogel("export", "main", f"{directory}/data", *OWNER, *options)
        return markers_in_files(Path(directory))


def markers_in_wal(project: Project) -> set[str]:
    """Searches the records and page images of the current timeline, as `pg_receivewal` gets them from a safekeeper."""
    assert project.sql("SHOW wal_compression") == [("off",)]
    ends = [project.sql("SELECT pg_logical_emit_message(true, 'end', '')::text")[0][0] for _ in range(2)]
    assert lsn(ends[0]) < lsn(ends[1])
    cluster, (*_, tenant, _, timeline) = project.cluster, project.timeline_path().split("/")
    variables = {
        "PGOPTIONS": f"-c ogel.tenant={tenant} -c ogel.timeline={timeline}",
        "PGPASSWORD": (cluster.dir / "auth/admin.token").read_text().strip(),
    }
    server = f"host=127.0.0.1 port={cluster.config()['safekeepers'][0]['pg_port']} user=postgres"
    with tempfile.TemporaryDirectory() as directory:
        options = ["--slot=search", "--no-loop", "--no-sync", f"--endpos={ends[0]}", "-D", directory, "-d", server]
        subprocess.run([pg_bin("pg_receivewal"), *options], env=os.environ | variables, check=True, timeout=120)
        wal = b"".join(file.read_bytes() for file in sorted(Path(directory).iterdir()))
    starts = range(0, len(wal), WAL_PAGE_BYTES)
    return markers(b"".join(wal[start + WAL_HEADER_BYTES : start + WAL_PAGE_BYTES] for start in starts))


# Conditions that reach other tables through a foreign key, a declared reference and a cycle.
TEAM = """
    CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, kind text, inviter int REFERENCES users);
    CREATE TABLE orders (id int PRIMARY KEY, buyer text REFERENCES users (email)) PARTITION BY HASH (id);
    CREATE TABLE orders_0 PARTITION OF orders FOR VALUES WITH (MODULUS 1, REMAINDER 0);
    CREATE TABLE items (id int, "order" int);
    INSERT INTO users VALUES
        (1, '1@real.test', 'gone', NULL), (2, '2@real.test', 'staff', 1), (3, '3@real.test', NULL, 2);
    INSERT INTO orders SELECT id, email FROM users; INSERT INTO items SELECT id, id FROM orders"""
TEAM_RULES = """version = 2
    [tables."public.users"]
    keep = ["id", "kind", "inviter"]
    mask.email = "email"
    omit_where = "kind = 'gone'"
    keep_where = "kind = 'staff'"
    [tables."public.orders"]
    keep = ["id", "buyer"]
    [tables."public.items"]
    keep = ["id", "order"]
    references.order = "public.orders.id" """
