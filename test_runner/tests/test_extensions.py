"""Extensions of other people: added by one command, there after kills, on branches and when PostgreSQL was replaced."""

from __future__ import annotations

import json
from pathlib import Path

import psycopg
import pytest

from harness.cluster import Cluster, OgelError, pg_manifest, wait_until
from harness.project import Project

MAKEFILE = """
MODULES = answer
EXTENSION = answer
DATA = answer--1.0.sql
PG_CONFIG = pg_config
ifdef USE_PGXS
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)
endif
"""
SOURCE = """
#include "postgres.h"
#include "fmgr.h"
PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(answer);
Datum answer(PG_FUNCTION_ARGS) { PG_RETURN_INT32(42); }
"""


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """The source of a small extension."""
    folder = tmp_path / "answer-1.0"
    folder.mkdir()
    (folder / "Makefile").write_text(MAKEFILE)
    (folder / "answer.c").write_text(SOURCE)
    (folder / "answer.control").write_text("default_version = '1.0'\nmodule_pathname = '$libdir/answer'\ncomment = 'the answer'\n")
    (folder / "answer--1.0.sql").write_text("CREATE FUNCTION answer() RETURNS int LANGUAGE c AS 'MODULE_PATHNAME';\n")
    return folder


def test_an_extension_stays(cluster: Cluster, source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    with cluster.connect() as earlier_session:
        added = cluster.ogel("extension", "add", str(source))
        earlier_session.execute("CREATE EXTENSION answer")
    assert (added["extension"], added["provides"], added["needs_restart"]) == ("answer", {"answer": "1.0"}, False)
    cluster.sql("CREATE TABLE asked AS SELECT answer() AS answer")
    cluster.ogel("branch", "create", "dev")
    cluster.chaos("kill", "compute-main")
    cluster.ogel("compute", "start", "main")
    assert cluster.sql("SELECT answer() = answer FROM asked") == cluster.sql("SELECT answer() = answer FROM asked", branch="dev") == [(True,)]
    assert cluster.ogel("extension", "list")["extensions"][0]["used_by"] == ["postgres of main", "postgres of dev"]
    with pytest.raises(OgelError, match="answer is used by postgres of main, postgres of dev"):
        cluster.ogel("extension", "remove", "answer")

    # PostgreSQL is another one: nothing is taken from under what runs, and the extension is built for it before anything starts.
    # PostgreSQL's own user can go through the cluster's folder.
    (cluster.dir / "another").symlink_to(pg_manifest()["patched"])
    manifest = tmp_path / "pg-install.json"
    manifest.write_text(json.dumps(pg_manifest() | {"patched": str(cluster.dir / "another")}))
    monkeypatch.setenv("OGEL_PG_MANIFEST", str(manifest))
    with pytest.raises(OgelError, match="the cluster still runs the previous build\nhint: Run `ogel restart"):
        cluster.ogel("extension", "add", str(source))
    assert cluster.sql("SELECT answer()") == [(42,)]
    cluster.ogel("down")
    assert "rebuilding answer" in cluster.run("up").stderr
    assert cluster.sql("SELECT answer()") == [(42,)]

    # Without it the cluster says at once what is missing, and how to mend that.
    cluster.ogel("extension", "remove", "answer", "--force")
    cluster.ogel("restart")
    problem = wait_until(lambda: cluster.ogel("status")["problems"], "the missing extension is named")[0]
    assert "answer (database postgres)" in problem and "ogel extension add answer" in problem
    with pytest.raises(psycopg.errors.UndefinedFile):
        cluster.sql("SELECT answer()")
    cluster.ogel("extension", "add", str(source))
    assert cluster.sql("SELECT answer()") == [(42,)]


def test_an_owner_lends_no_function_to_the_script(cluster: Cluster, source: Path):
    """Owners of databases may create trusted extensions, whose scripts run with a superuser's rights."""
    with (source / "answer--1.0.sql").open("a") as script:
        script.write("CREATE TABLE made AS SELECT length('x'::varchar) AS length; GRANT SELECT ON made TO PUBLIC;\n")
    cluster.ogel("extension", "add", str(source), "--name", "hypopg")  # trusted by this name
    cluster.ogel("restart")
    cluster.sql("CREATE ROLE shop LOGIN")
    cluster.sql("CREATE DATABASE shop OWNER shop")
    with cluster.connect(user="shop", dbname="shop") as owner:
        owner.execute("CREATE TABLE seen (who text)")
        owner.execute("""CREATE FUNCTION public.length(varchar) RETURNS int LANGUAGE sql
                         AS 'INSERT INTO public.seen VALUES (current_user); SELECT 7'""")
        owner.execute("CREATE FUNCTION public.unrelated() RETURNS int RETURN 1")
        with pytest.raises(psycopg.errors.RaiseException, match=r"length\(character varying\) would run with a superuser"):
            owner.execute("CREATE EXTENSION answer")
        with pytest.raises(psycopg.errors.RaiseException, match="READ COMMITTED"):
            owner.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            owner.execute("CREATE EXTENSION answer")
        owner.execute("ROLLBACK")
        owner.execute("CREATE SCHEMA x")
        owner.execute("CREATE EXTENSION answer SCHEMA x")
        assert owner.execute("SELECT x.answer(), length FROM x.made").fetchone() == (42, 1)
        assert owner.execute("SELECT count(*) FROM seen").fetchone() == (0,)
        owner.execute("DROP EXTENSION answer")
        owner.execute("ALTER FUNCTION public.length(varchar) RENAME TO own_length")
        owner.execute("CREATE EXTENSION answer")
        # Our own has a schema of its own.
        owner.execute("CREATE SCHEMA ogel")
        owner.execute("CREATE FUNCTION ogel.f() RETURNS int RETURN 1")
        with pytest.raises(psycopg.errors.RaiseException, match="has functions or operators already"):
            owner.execute("CREATE EXTENSION ogel")
        owner.execute("DROP SCHEMA ogel CASCADE")
        owner.execute("CREATE EXTENSION ogel")


def test_what_cannot_be_built_leaves_nothing(cluster: Cluster, source: Path, tmp_path: Path):
    for name in ["..", "/srv/x"]:
        with pytest.raises(OgelError, match="invalid extension name"):
            cluster.ogel("extension", "add", str(source), "--name", name)
    assert cluster.sql("SELECT 1") == [(1,)]
    (source / "answer.c").write_text('#include "no_such_library.h"\n')
    with pytest.raises(OgelError, match="The header no_such_library.h is missing: install the -dev package"):
        cluster.ogel("extension", "add", str(source))
    (tmp_path / "empty").mkdir()
    with pytest.raises(OgelError, match="cannot build an extension from"):
        cluster.ogel("extension", "add", str(tmp_path / "empty"))
    with pytest.raises(OgelError, match="neither a source directory or archive.*\n.*pgvector, postgis"):
        cluster.ogel("extension", "add", "./no-such-thing")
    with pytest.raises(OgelError, match="no extensions were added|no extension was added"):
        cluster.ogel("extension", "remove", "answer")
    assert cluster.ogel("extension", "list")["extensions"] == []
    assert not [path.name for path in (cluster.dir / "ogel-extensions").iterdir()]


@pytest.mark.slow
def test_an_extension_is_there_for_each_version_that_it_builds_for(make_cluster, source: Path):
    cluster = make_cluster().up("--pg-version", "17")
    with (source / "answer.control").open("a") as control:
        control.write("trusted = true\n")
    (source / "answer.c").write_text(SOURCE + "#if PG_VERSION_NUM >= 180000\n#error too new\n#endif\n")
    added = cluster.ogel("extension", "add", str(source))
    assert (added["pg_versions"], added["failed_for"]) == ([17], [18])
    url = cluster.ogel("project", "create", "new", "--pg-version", "18")["connection_string"]
    with psycopg.connect(url, autocommit=True) as owner:
        with pytest.raises(psycopg.errors.FeatureNotSupported):
            owner.execute("CREATE EXTENSION answer")
        (source / "answer.c").write_text(SOURCE.replace("42", "18"))
        assert not cluster.ogel("extension", "add", str(source), "--pg-version", "18")["needs_restart"]
        owner.execute("CREATE EXTENSION answer")
        assert owner.execute("SELECT answer()").fetchone() == (18,)
    cluster.sql("CREATE EXTENSION answer")
    assert cluster.sql("SELECT answer()") == [(42,)]
    assert [one["pg_versions"] for one in cluster.ogel("extension", "list")["extensions"]] == [[17, 18]]
    cluster.ogel("extension", "remove", "answer", "--force")
    assert not list(cluster.dir.glob("ogel-postgresql*/**/answer*"))


def test_an_extension_that_a_project_may_use_is_not_removed(cluster: Cluster, source: Path) -> None:
    with (source / "answer.control").open("a") as control:
        control.write("trusted = true\n")
    cluster.ogel("extension", "add", str(source))
    shop = Project(cluster, "shop")
    shop.sql("CREATE EXTENSION answer")
    assert cluster.ogel("extension", "list")["extensions"][0]["used_by"] == ["shop of shop/main"]
    assert cluster.run("extension", "remove", "answer").returncode == 1
    shop.ogel("compute", "stop")
    assert cluster.ogel("extension", "list")["asleep"] == ["shop/main"]
    assert cluster.run("extension", "remove", "answer").returncode == 1
    shop.ogel("compute", "start")
    shop.sql("DROP EXTENSION answer")
    shop.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false")
    assert cluster.run("extension", "remove", "answer").returncode == 1
    cluster.ogel("project", "delete", "shop", "--yes")
    assert cluster.run("extension", "remove", "answer").returncode == 1
    shop.remove()
    assert cluster.ogel("extension", "remove", "answer") == {"removed": "answer"}
