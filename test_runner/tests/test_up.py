"""`ogel up` to SQL, and SQL on tables larger than everything that the compute can hold."""

import json
import os
import shutil
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from harness.cluster import NO_CACHES, RELEASE, ROOT, Cluster, pg_bin
from harness.project import MakeProject, Project


def permanent_relation_files(project: Project) -> list[str]:
    """Relation files on the compute's disk that are neither temporary (t<n>_<n>) nor of an unlogged relation."""
    found = []
    for base in list(project.compute_dir().glob("**/base")) + list(project.compute_dir().glob("**/global")):
        for path in base.rglob("*"):
            if path.is_file() and path.name[0].isdigit():
                found.append(path)
    unlogged = {row[0] for row in project.sql("SELECT pg_relation_filenode(oid)::text FROM pg_class WHERE relpersistence = 'u'")}
    return [str(path) for path in found if path.name.split("_")[0].split(".")[0] not in unlogged]


def test_tables_larger_than_all_caches(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    with project.connect() as connection:
        connection.execute("CREATE TABLE t (id int PRIMARY KEY, grp int, pad text)")
        connection.execute("INSERT INTO t SELECT i, i % 100, repeat(md5(i::text), 32) FROM generate_series(1, 20000) i")
        connection.execute("CREATE INDEX t_grp ON t (grp)")
        connection.execute("UPDATE t SET grp = grp + 1000 WHERE id % 3 = 0")
        connection.execute("DELETE FROM t WHERE id % 5 = 0")
        connection.execute("VACUUM (ANALYZE) t")
        size = connection.execute("SELECT pg_table_size('t') > 20 * 1024 * 1024").fetchone()
        assert size == (True,), "the table is far larger than shared_buffers (1 MB)"
        expected = sum(1 for i in range(1, 20001) if i % 5 and i % 3 == 0)
        assert connection.execute("SELECT count(*) FROM t WHERE grp >= 1000").fetchone() == (expected,)
        connection.execute("SET enable_seqscan = off")
        expected = sum(1 for i in range(1, 20001) if i % 5 and i % 3 and i % 100 == 7)
        assert connection.execute("SELECT count(*) FROM t WHERE grp = 7").fetchone() == (expected,)
        pads = connection.execute("SELECT count(*) FROM t WHERE pad <> repeat(md5(id::text), 32)").fetchone()
        assert pads == (0,), "a page came back with other content"
        connection.execute("CREATE UNLOGGED TABLE u AS SELECT 1 AS a")
        connection.execute("CREATE TEMP TABLE tmp AS SELECT 1 AS a")
        connection.execute("CHECKPOINT")
        assert permanent_relation_files(project) == []


def test_data_survives_stop_kill_and_down(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT i, md5(i::text) AS m FROM generate_series(1, 20000) i")
    cluster.sql("CREATE INDEX ON t (i)")
    check = "SELECT count(*), count(*) FILTER (WHERE m = md5(i::text)) FROM t"
    for stop in (("compute", "stop", "main"), ("compute", "kill", "main")):
        cluster.ogel(*stop)
        assert cluster.node("compute-main")["process"]["pid"] is None
        cluster.ogel("compute", "start", "main")
        assert cluster.sql(check) == [(20000, 20000)]
    for down in (("down",), ("down", "--immediate")):
        cluster.ogel(*down)
        cluster.up()
        assert cluster.sql(check) == [(20000, 20000)]


def test_unlogged_tables_are_empty_after_a_restart(make_project: MakeProject):
    """H19: the init forks come with the basebackup."""
    project = make_project(**NO_CACHES)
    project.sql("CREATE UNLOGGED TABLE u (a int PRIMARY KEY)")
    project.sql("INSERT INTO u SELECT generate_series(1, 1000)")
    project.restart_compute("kill")
    assert project.sql("SELECT count(*) FROM u") == [(0,)]
    project.sql("INSERT INTO u VALUES (1)")
    assert project.sql("SELECT a FROM u WHERE a = 1") == [(1,)]


def test_indexes_of_unlogged_tables_can_be_used_after_a_crash(cluster: Cluster):
    """Access methods that leave their init fork to the disk included: bloom logs nothing for an unlogged relation."""
    cluster.sql("CREATE EXTENSION bloom")
    methods = {"bloom": "a", "brin": "a", "btree": "a", "gin": "v", "gist": "p", "hash": "a", "spgist": "p"}
    cluster.sql("CREATE UNLOGGED TABLE u (a int, v tsvector, p point)")
    fill = "INSERT INTO u SELECT i, to_tsvector('simple', i::text), point(i, i) FROM generate_series(1, 1000) i"
    for method, column in methods.items():
        cluster.sql(f"CREATE INDEX u_{method} ON u USING {method} ({column})")
    with cluster.connect() as connection:
        connection.execute("BEGIN; SAVEPOINT s; CREATE INDEX gone ON u USING bloom (a); ROLLBACK TO s")
        connection.execute("CREATE INDEX dropped ON u USING bloom (a); DROP INDEX dropped; COMMIT")
    for change in ("SELECT", "TRUNCATE u", "REINDEX INDEX CONCURRENTLY u_bloom"):
        cluster.sql(change)
        cluster.ogel("compute", "kill", "main")
        cluster.ogel("compute", "start", "main")
        cluster.sql(fill)
        with cluster.connect() as connection:
            connection.execute("SET enable_seqscan = off")
            for condition in ("a = 700", "v @@ '700'", "p <@ box '(700,700),(700,700)'"):
                assert connection.execute(f"SELECT a FROM u WHERE {condition}").fetchall() == [(700,)], (change, condition)


def test_prepared_transactions_survive(make_project: MakeProject):
    project = make_project(**NO_CACHES, max_prepared_transactions="5")
    project.sql("CREATE TABLE p (a int)")
    with project.connect() as connection:
        connection.execute("BEGIN")
        connection.execute("INSERT INTO p VALUES (1)")
        connection.execute("PREPARE TRANSACTION 'one'")
    project.restart_compute("kill")
    assert project.sql("SELECT gid FROM pg_prepared_xacts") == [("one",)]
    project.sql("COMMIT PREPARED 'one'")
    assert project.sql("SELECT a FROM p") == [(1,)]


@pytest.mark.slow
def test_databases_are_created_and_dropped(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    project.sql("CREATE DATABASE other")
    other = project.url().removesuffix(project.name) + "other"
    subprocess.run([pg_bin("psql"), other, "-qc", "CREATE TABLE x AS SELECT 7 AS a"], check=True)
    project.restart_compute("kill")
    done = subprocess.run([pg_bin("psql"), other, "-Atc", "SELECT a FROM x"], check=True, capture_output=True, text=True)
    assert done.stdout.strip() == "7"
    assert project.sql("SELECT pg_database_size('other') > 5000000") == [(True,)]
    project.sql("DROP DATABASE other")
    project.restart_compute("kill")
    assert project.sql("SELECT count(*) FROM pg_database WHERE datname = 'other'") == [(0,)]


def test_own_rows_stay_visible_while_pages_travel(make_project: MakeProject):
    """A page rebuilt from WAL in the middle of a transaction knows each row's command id."""
    project = make_project(**NO_CACHES)
    with project.connect(autocommit=False) as connection:
        connection.execute("CREATE TABLE c (a int, pad text)")
        connection.execute("INSERT INTO c SELECT i, repeat('x', 500) FROM generate_series(1, 20000) i")
        connection.execute("DECLARE cur CURSOR FOR SELECT count(*) FROM c")
        connection.execute("INSERT INTO c SELECT a + 20000, pad FROM c")
        connection.execute("UPDATE c SET a = -a WHERE a % 2 = 0")
        assert connection.execute("FETCH cur").fetchone() == (20000,), "a cursor sees what was there when it was opened"
        assert connection.execute("SELECT count(*), count(*) FILTER (WHERE a < 0) FROM c").fetchone() == (40000, 20000)


def test_status_psql_url_and_logs(cluster: Cluster):
    status = cluster.ogel("status")
    assert {node["name"] for node in status["nodes"]} == {
        "safekeeper-1", "safekeeper-2", "safekeeper-3", "pageserver", "compute-main", "host", "control-plane", "proxy"}
    assert all(node["process"]["phase"] == "running" for node in status["nodes"])
    psql = cluster.run("psql", "main", "--", "-Atc", "SELECT 1 + 1")
    assert psql.stdout.strip() == "2", psql.stderr
    cluster.sql("CREATE ROLE reader LOGIN")
    for arguments in (["-d", "template1", "-U", "reader"], ["template1", "reader"]):
        psql = cluster.run("psql", "main", "--", "-Atc", "SELECT current_user, current_database()", *arguments)
        assert psql.stdout.strip() == "reader|template1", psql.stderr
    assert cluster.run("url").stdout.strip() == cluster.url()
    assert {"compute-main", "postgres-main", "pageserver", "safekeeper-1", "ogel"} <= set(cluster.ogel("logs"))
    assert "ready to accept connections" in cluster.run("logs", "postgres-main", "-n", "100").stdout


def test_no_port_is_given_twice(monkeypatch: pytest.MonkeyPatch):
    """There are as many as the cluster needs: each node, SQL and the console have one."""
    monkeypatch.setenv("OGEL_PORT_RANGE", "32300-32310")
    cluster = Cluster()
    try:
        cluster.up()
        assert cluster.sql("SELECT 1") == [(1,)]
    finally:
        cluster.remove()


@pytest.mark.slow
def test_clients_are_told_where_to_go_when_a_port_is_taken(cluster: Cluster):
    cluster.ogel("branch", "create", "dev")
    cluster.ogel("project", "create", "shop")
    cluster.ogel("down")
    config = cluster.config()
    (dev,) = [branch["sql_port"] for branch in config["branches"] if branch["name"] == "dev"]
    taken = [dev, config["platform"]["proxy_sql_port"], config["platform"]["proxy_http_port"]]
    with ExitStack() as others:
        for port in taken:
            others.enter_context(socket.create_server(("127.0.0.1", port)))
        said = cluster.run("up").stderr
        assert f"port {dev} is in use by another process, so" in said and "`ogel url dev --dir" in said
        assert f"port {taken[1]} is in use by another process, so" in said and "`ogel project url PROJECT --dir" in said
        for url in [cluster.url("dev"), cluster.ogel("project", "url", "shop")["connection_string"]]:
            with psycopg.connect(url) as client:
                assert client.execute("SELECT 1").fetchone() == (1,)
    cluster.ogel("down")
    assert "another process" not in cluster.run("up").stderr


def test_the_makefile_has_the_contract():
    """The targets that people and checks rely on exist."""
    text = (ROOT / "Makefile").read_text()
    for target in "up down test verify fix regress walcheck sim chaos fuzz bench bench-coldstart".split():
        assert f"\n{target}:" in text, target
    assert os.access(RELEASE / "ogel", os.X_OK)
    assert json.loads((RELEASE / "pg-install.json").read_text())["patched"]
    assert Path(ROOT / ".ci" / "run").exists()


def test_a_killed_compute_leaves_no_shared_memory(cluster: Cluster):
    """The machine has room for 4096 segments; each start takes one."""
    def segments() -> set[str]:
        return {line.split()[1] for line in Path("/proc/sysvipc/shm").read_text().splitlines()[1:]}

    for end in (["compute", "kill", "main"], ["destroy", "--yes"]):
        pid_file = next(cluster.dir.glob("compute-main/lives/*/pgdata/postmaster.pid"))
        segment = pid_file.read_text().splitlines()[6].split()[1]
        assert segment in segments()
        cluster.ogel(*end)
        assert segment not in segments()
        if cluster.exists():
            cluster.ogel("compute", "start", "main")


def test_an_ogel_that_came_alone_gets_what_it_lacks(tmp_path: Path):
    """As from `cargo install`. The package is one of links to what was built here."""
    alone, package = tmp_path / "bin" / "ogel", tmp_path / "made" / "ogelbase"
    for folder in (alone.parent, package / "bin"):
        folder.mkdir(parents=True)
    shutil.copy(RELEASE / "ogel", alone)
    for name in ("safekeeper", "pageserver", "compute", "control-plane", "proxy", "ogel"):
        (package / "bin" / name).symlink_to((RELEASE / name).resolve())
    (package / "ext").symlink_to((RELEASE / "ext").resolve())
    shutil.copy(RELEASE / "pg-install.json", package)
    subprocess.run(["tar", "-czf", tmp_path / "package.tar.gz", "-C", package.parent, "ogelbase"], check=True)
    env = {name: value for name, value in os.environ.items() if not name.startswith("OGEL_")} | {"XDG_DATA_HOME": str(tmp_path / "share")}

    def ogel(*args: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([alone, *args], env=env, cwd=tmp_path, capture_output=True, text=True, timeout=60)

    refused = ogel("up")
    assert refused.returncode == 1 and "Download them with `ogel install`" in refused.stderr, refused.stderr
    (tmp_path / "no-package.tar.gz").write_bytes(b"something else")
    for wrong, reason in (("no-package.tar.gz", "could not extract"), ("nowhere.tar.gz", "does not exist")):
        refused = ogel("install", wrong)
        assert refused.returncode == 1 and reason in refused.stderr, refused.stderr
    for _ in range(2):  # again replaces it
        assert "installed PostgreSQL and the services" in ogel("install", "package.tar.gz").stdout
    assert [path.name for path in (tmp_path / "share" / "ogelbase").iterdir()] == ["-".join(word.strip("()") for word in ogel("--version").stdout.split()[1:])]
    refused = ogel("branch", "list")
    assert "could not find PostgreSQL" not in refused.stderr and "ogel up" in refused.stderr, refused.stderr
