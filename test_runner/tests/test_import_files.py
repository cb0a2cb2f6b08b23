"""The options of `ogel import` for a file, and the databases that it leads to. See also test_import_job_files.py."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import Cluster
from harness.imports import Source, run_import, sql


class Importer:
    """Imports each file into a new project."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.file, self.numbers = cluster, directory / "dump", itertools.count()

    def run(self, content: str | bytes, *options: str) -> tuple[int, dict[str, Any]]:
        self.file.write_bytes(content.encode() if isinstance(content, str) else content)
        project = [] if "-p" in options else ["-p", f"project-{next(self.numbers)}"]
        return run_import(self.cluster, self.file, *project, *options)

    def url(self, content: str | bytes, *options: str, status: int = 0) -> str:
        found, result = self.run(content, *options)
        assert found == status, json.dumps(result["progress"])
        return str(result["connection_string"])


@pytest.fixture(scope="module")
def importer(module_cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Importer:
    return Importer(module_cluster.up(), tmp_path_factory.mktemp("files"))


@pytest.fixture(scope="module")
def source() -> Iterator[Source]:
    server = Source()
    try:
        yield server
    finally:
        server.remove()


def test_the_options_reach_the_import(importer: Importer) -> None:
    script = """CREATE SCHEMA vault; CREATE EXTENSION not_installed;
        CREATE TABLE public.word AS SELECT unnest('{Zebra,Åsa,apple}'::text[]) AS name;"""
    url = importer.url(script, "--locale", "sv-SE", "--exclude-schema", "vault", "--database", "words", status=3)
    assert sql(url, "SELECT current_database(), to_regnamespace('vault')") == [("words", None)]
    assert sql(url, "SELECT name FROM word ORDER BY name") == [("apple",), ("Zebra",), ("Åsa",)]


def test_the_database_postgres_keeps_its_properties(importer: Importer, source: Source) -> None:
    source.sql(
        """CREATE TABLE t (); ALTER DATABASE postgres SET timezone = 'Asia/Tokyo';
           REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC""",
        "postgres",
    )
    dump = source.program("pg_dumpall", "--clean", "--dbname", source.conninfo("postgres"))
    properties = """SELECT current_setting('timezone'), datcollate, has_database_privilege('public', oid, 'TEMPORARY')
                    FROM pg_database, (SELECT count(*) FROM t) AS imported WHERE datname = current_database()"""
    assert sql(importer.url(dump), properties) == source.sql(properties, "postgres") == [("Asia/Tokyo", "C", False)]
    local = importer.url(dump, "-p", "main")
    assert sql(local, "SHOW timezone") == [("Asia/Tokyo",)]
