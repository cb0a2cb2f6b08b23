"""`ogel import` of dump files and of running servers. Stock PostgreSQL's dump of the source is the oracle."""

from __future__ import annotations

import errno
import gzip
import os
import random
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.api import Api, Refused
from harness.cluster import PG_MAJORS, RELEASE, Cluster, pg_bin, row, wait_until
from harness.console import CONSOLE, MISSING
from harness.imports import OWNER, PASSWORD, Source, as_role, differences, job_pid, left_out, run_import, sql

SUPERUSER_OBJECTS = ["superuser_wrapper"]
PASSWORDS = {"app_owner": "owner secret", "app_rw": "rw secret", "admin": "admin secret"}
slow = pytest.mark.slow


@pytest.fixture(scope="module")
def ogel(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


@pytest.fixture(scope="module")
def api(ogel: Cluster) -> Api:
    return Api(ogel)


@pytest.fixture(scope="module")
def source() -> Iterator[Source]:
    server = Source()
    try:
        server.seed()
        yield server
    finally:
        server.remove()


@pytest.fixture
def database(source: Source) -> str:
    """An empty database on the source."""
    name = f"db_{random.getrandbits(32):08x}"
    source.sql(f"CREATE DATABASE {name}", "postgres")
    return name


def dump(source: Source, *options: str) -> bytes:
    return source.program("pg_dump", "--dbname", source.conninfo("shop"), *options)


def written(path: Path, content: bytes | str) -> Path:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def projects(ogel: Cluster) -> set[str]:
    return {project["name"] for project in ogel.ogel("project", "list")["projects"]}


def assert_roles_arrived(source: Source, url: str) -> None:
    for role, password in PASSWORDS.items():
        assert sql(as_role(url, role, password), "SELECT current_user") == [(role,)]
    assert sql(as_role(url, "app_rw", "rw secret"), "SELECT count(*) FROM sales.customer WHERE id <= 200") == [(100,)]
    roles = """SELECT rolname, rolcanlogin, rolcreatedb, rolconnlimit, rolvaliduntil, rolconfig,
                   shobj_description(oid, 'pg_authid'),
                   pg_has_role(oid, 'Report Readers', 'USAGE') AND rolname <> 'admin'
               FROM pg_roles WHERE rolname IN ('app_owner', 'app_rw', 'Report Readers', 'admin') ORDER BY 1"""
    settings = """SELECT pg_get_userbyid(datdba), datcollate, setconfig FROM pg_database
                  JOIN pg_db_role_setting ON setdatabase = oid WHERE datname = current_database()
                  AND setconfig[1] = 'statement_timeout=5min'"""
    assert sql(url, roles) == source.sql(roles)
    assert [(owner, locale, config[0]) for owner, locale, config in sql(url, settings)] == [
        ("app_owner", "C", "statement_timeout=5min")
    ]
    mighty = "rolsuper OR rolreplication OR pg_has_role(oid, 'pg_read_server_files', 'MEMBER')"
    assert sql(url, f"SELECT rolname FROM pg_roles WHERE oid >= 16384 AND ({mighty} OR rolname ~ '^ogel_import')") == []


def test_a_cluster_dump_arrives_with_its_roles_and_passwords(ogel: Cluster, source: Source, tmp_path: Path):
    text = source.program("pg_dumpall", "--dbname", source.conninfo("postgres"), "--exclude-database=db_*")
    status, result = run_import(ogel, written(tmp_path / "all.sql.gz", gzip.compress(text)), "-p", "everything")
    assert (status, result["progress"]["state"], result["progress"]["databases"]) == (3, "completed", ["shop"]), result
    assert (result["progress"]["rows"], result["progress"]["mismatches"]) == (1475, [])
    url = ogel.ogel("url", "-p", "everything")["connection_string"]
    assert differences(source.conninfo("shop"), url) == SUPERUSER_OBJECTS
    assert all(name in left_out(result) for name in [*SUPERUSER_OBJECTS, "admin", "pg_read_server_files"])
    assert_roles_arrived(source, url)


FORMATS = [
    pytest.param(["--format=directory"], id="directory"),
    pytest.param(["--format=custom"], id="custom"),
    pytest.param(["--format=tar"], id="tar", marks=slow),
    pytest.param(["--format=plain"], id="plain", marks=slow),
    pytest.param(["--format=custom", "zstd"], id="custom-zstd", marks=slow),
    pytest.param(["--format=tar", "gzip"], id="tar-gzip", marks=slow),
    pytest.param(["--format=plain", "zstd"], id="plain-zstd", marks=slow),
    pytest.param(["--format=plain", "utf-16"], id="utf-16", marks=slow),
    pytest.param(["--create", "--clean", "--inserts"], id="create-inserts", marks=slow),
    pytest.param(["--clean", "--encoding=LATIN1"], id="clean-latin1", marks=slow),
    pytest.param(["--use-set-session-authorization"], id="set-session-authorization", marks=slow),
]


@pytest.mark.parametrize("options", FORMATS)
def test_every_format_arrives_unchanged(
    ogel: Cluster, source: Source, tmp_path: Path, options: list[str], request: pytest.FixtureRequest
):
    file = tmp_path / "dump"
    dump(source, f"--file={file}", *[option for option in options if option.startswith("--")])
    if options[-1] == "utf-16":
        written(file, file.read_text().encode("utf-16"))
    elif not options[-1].startswith("--"):
        written(file, subprocess.run([options[-1], "-c", file], capture_output=True, check=True).stdout)
    status, result = run_import(ogel, file, "-p", request.node.callspec.id)
    assert (status, result["progress"]["state"], result["progress"]["rows"]) == (3, "completed", 1475), result
    assert differences(source.conninfo("shop"), result["connection_string"]) == SUPERUSER_OBJECTS
    assert sql(result["connection_string"], "SELECT count(*) FROM sales.totals") == [(10,)]
    assert sql(result["connection_string"], "SELECT rolname FROM pg_roles WHERE oid >= 16384 AND rolcanlogin") == [
        (OWNER,)
    ]


def test_nothing_in_a_dump_runs_as_superuser_or_in_a_shell(ogel: Cluster, source: Source, tmp_path: Path):
    """In the project main, whose owner is a superuser."""
    script = """
        CREATE ROLE climber LOGIN SUPERUSER PASSWORD 'x';
        GRANT postgres TO climber;
        GRANT pg_execute_server_program TO climber;
        ALTER ROLE postgres PASSWORD 'x';
        CREATE TABLE seen (is_superuser bool);
        CREATE FUNCTION look() RETURNS void SECURITY DEFINER LANGUAGE sql
            AS 'INSERT INTO seen SELECT bool_or(pg_has_role(oid, ''MEMBER'')) FROM pg_roles WHERE rolsuper';
        ALTER FUNCTION look() OWNER TO postgres;
        SELECT look();
        SET SESSION AUTHORIZATION postgres;
        SELECT look();
        RESET SESSION AUTHORIZATION;
        \\connect postgres
        SELECT look()"""
    status, result = run_import(ogel, written(tmp_path / "roles.sql", script), "--branch", "untrusted")
    assert (status, result["progress"]["state"]) == (3, "completed"), result
    assert ogel.sql("SELECT * FROM seen", branch="untrusted") == [(False,)] * 3
    roles = """SELECT rolname, rolpassword IS NULL FROM pg_authid
               WHERE pg_has_role(oid, 'pg_execute_server_program', 'MEMBER') AND rolcanlogin"""
    assert ogel.sql(roles, branch="untrusted") == ogel.sql(roles) == [("postgres", True)]
    assert ogel.sql("SELECT tableowner FROM pg_tables WHERE tablename = 'seen'", branch="untrusted") == [("postgres",)]
    assert ogel.sql("SELECT to_regclass('seen'), to_regrole('climber')") == [(None, None)]

    marker = ogel.dir / "marker"
    hidden = [f"SELECT 1;\n\\set ON_ERROR_STOP on{end}CREATE TABLE hidden ();" for end in ("\r", "; ")]
    for command in [f"\\! touch {marker}", f"COPY (SELECT) TO PROGRAM 'touch {marker}';", *hidden]:
        status, result = run_import(ogel, written(tmp_path / "shell.sql", command))
        assert (status, result["progress"]["state"], marker.exists()) == (1, "failed", False), result

    # An archive names the file that contains each table's data.
    archive = tmp_path / "archive"
    dump(source, "--format=directory", "--compress=0", "--table=keyless", f"--file={archive}")
    (data,) = archive.glob("[0-9]*.dat")
    toc, name = (archive / "toc.dat").read_bytes(), data.name.encode()
    outside = b"../archive/" + name
    field = lambda text: len(text).to_bytes(4, "little") + text  # noqa: E731
    assert field(name) in toc
    written(archive / "toc.dat", toc.replace(field(name), field(outside)))
    assert run_import(ogel, archive)[0] == 1


def cut_plain(source: Source) -> bytes:
    text = dump(source)
    return text[: text.index(b"CREATE POLICY")]


DAMAGED = [
    pytest.param(cut_plain, id="between-statements"),
    pytest.param(lambda source: dump(source, "--format=custom")[:-2000], id="custom"),
]


@pytest.mark.parametrize("damage", DAMAGED)
def test_a_damaged_file_imports_nothing(ogel: Cluster, source: Source, tmp_path: Path, damage: Any):
    status, result = run_import(ogel, written(tmp_path / "dump", damage(source)), "-p", "damaged")
    print(result["progress"]["error"])
    assert (status, result["progress"]["state"]) == (1, "failed")
    assert "damaged" not in projects(ogel)
    wait_until(lambda: not list(ogel.dir.glob("host/imports/*")), "the upload is deleted")


@slow
def test_ctrl_c_imports_nothing(ogel: Cluster, api: Api, tmp_path: Path):
    file = written(tmp_path / "slow.sql", "CREATE TABLE t (); SELECT pg_sleep(600);")
    command: list[str | Path] = [RELEASE / "ogel", "--dir", ogel.dir, "import", file, "-p", "interrupted"]
    with subprocess.Popen(command) as process:
        running = lambda: [one["progress"]["step"] for one in api.ask("GET", "/ogel/v1/imports")["imports"]]  # noqa: E731
        wait_until(lambda: running()[:1] == ["running the SQL"], "the script runs")
        process.send_signal(signal.SIGINT)
        assert process.wait(120) == 130
    assert "interrupted" not in projects(ogel)


@slow
def test_a_file_that_exceeds_the_disk_limit_is_refused(make_cluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path):
    monkeypatch.setenv("OGEL_DISK_LIMIT_MB", "300")
    cluster = make_cluster().up()
    with (tmp_path / "large.sql").open("wb") as file:
        file.truncate(310 << 20)
    done = cluster.run("import", str(tmp_path / "large.sql"), "-p", "large")
    assert (done.returncode, "300 MB" in done.stderr) == (1, True), done.stderr
    assert "large" not in projects(cluster)


@slow
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_full_disk_imports_nothing(make_cluster, source: Source, database: str, tmp_path: Path):
    """The disk fills during the upload of one file, and during the extraction of the other."""
    source.sql("CREATE TABLE t AS SELECT repeat('x', 1000) FROM generate_series(1, 3000)", database)
    archive = source.program("pg_dump", "--dbname", source.conninfo(database), "--format=custom", "--compress=0")
    files = [written(tmp_path / "plain", archive), written(tmp_path / "compressed", gzip.compress(archive))]
    cluster = make_cluster().up()
    (directory := cluster.dir / "host/imports").mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m,mode=711", "tmpfs", directory], check=True)
    try:
        for file in files:
            done = cluster.run("import", str(file), "-p", "full")
            assert (done.returncode, os.strerror(errno.ENOSPC) in done.stderr) == (1, True), done.stderr
            assert "full" not in projects(cluster)
            wait_until(lambda: not list(directory.iterdir()), "the upload is deleted")
    finally:
        subprocess.run(["umount", directory], check=True)
    assert run_import(cluster, files[1], "-p", "full")[1]["progress"]["rows"] == 3000


@slow
def test_data_is_added_to_a_new_branch_of_an_existing_project(ogel: Cluster, source: Source, tmp_path: Path):
    schema = written(tmp_path / "schema", dump(source, "--schema-only"))
    assert run_import(ogel, schema, "-p", "existing")[0] == 3
    status, result = run_import(
        ogel,
        written(tmp_path / "data", dump(source, "-a", "--disable-triggers", "--exclude-table-data=sales.customer")),
        "-p",
        "existing",
    )
    assert (status, result["branch"]) == (0, "import-1"), result
    count, main = "SELECT count(*) FROM sales.orders", ogel.ogel("url", "-p", "existing")["connection_string"]
    assert (sql(result["connection_string"], count), sql(main, count)) == ([(1000,)], [(0,)])
    ogel.ogel("branch", "reset", "main", "--from", "import-1", "-p", "existing")
    assert sql(main, count) == [(1000,)]


def test_rows_that_a_policy_hides_are_not_silently_omitted(ogel: Cluster, source: Source, database: str):
    source.sql(
        """CREATE TABLE t AS SELECT generate_series(1, 10) AS id; ALTER TABLE t OWNER TO app_rw;
           ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (id < 5)""",
        database,
    )
    status, result = run_import(ogel, source.url(database, "app_rw", "rw%20secret"), "-p", "hidden")
    assert (status, "public.t" in result["progress"]["error"]) == (1, True), result


def test_the_source_must_ask_for_the_password(ogel: Cluster, api: Api, source: Source, database: str):
    source.sql("CREATE ROLE trusted LOGIN SUPERUSER", database)
    try:
        status, result = run_import(ogel, source.url(database, "trusted", "any"), "-p", "trusting", "--check")
    finally:
        source.sql("DROP ROLE trusted", database)
    assert (status, result["progress"]["state"]) == (1, "failed")
    with pytest.raises(Refused) as refused:
        api.ask("POST", "/ogel/v1/imports", {"new_project": "files", "source": source.url() + "?passfile=none"})
    assert refused.value.status == 400


def test_an_operator_can_restrict_the_sources(make_cluster, monkeypatch: pytest.MonkeyPatch, source: Source):
    monkeypatch.setenv("OGEL_IMPORT_NETWORKS", "192.0.2.0/24")
    status, result = run_import(make_cluster().up(), source.url(), "-p", "elsewhere", "--check")
    assert (status, "OGEL_IMPORT_NETWORKS" in result["progress"]["error"]) == (1, True)


def test_abort_leaves_nothing_on_the_source(ogel: Cluster, source: Source, database: str):
    source.sql("CREATE TABLE keyless AS SELECT 1 AS id; CREATE TABLE documents AS SELECT '1'::json AS id", database)
    assert run_import(ogel, source.url(database), "-p", "aborted")[1]["progress"]["state"] == "ready"
    assert len(source.traces(database)) == 3
    source.sql(
        "UPDATE keyless SET id = 2; UPDATE documents SET id = '2'; ALTER TABLE documents ADD note text", database
    )

    status, result = run_import(ogel, "cutover", "-p", "aborted", "--yes")
    assert (status, "public.documents" in result["progress"]["error"]) == (1, True), result
    source.sql("DELETE FROM keyless", database)

    assert run_import(ogel, "abort", "-p", "aborted")[0] == 0
    assert source.traces(database) == []
    assert "aborted" not in projects(ogel)


@slow
def test_a_slot_that_retains_too_much_wal_is_dropped(ogel: Cluster, api: Api, source: Source, database: str):
    source.sql("CREATE TABLE t (id int PRIMARY KEY)", database)
    started = run_import(ogel, source.url(database), "-p", "retaining", "--max-retained-wal", "40")[1]
    ogel.ogel("compute", "stop", "-p", "retaining")
    source.sql("SELECT pg_logical_emit_message(true, 'filler', repeat('x', 50 << 20))", database)
    wait_until(lambda: progress(api, started)["state"] == "failed", "the import fails")
    assert source.traces(database) == []


@slow
def test_a_source_that_goes_away_interrupts_the_import(ogel: Cluster, api: Api, source: Source, database: str):
    source.sql("CREATE TABLE t AS SELECT 1 AS id", database)
    started = run_import(ogel, source.url(database), "-p", "outage")[1]
    source.pg_ctl("stop", "-m", "immediate")
    try:
        wait_until(lambda: progress(api, started)["state"] == "interrupted", "the outage is reported")
        api.ask("POST", f"/ogel/v1/imports/{started['id']}/abort")
        wait_until(lambda: progress(api, started)["warnings"], "the slot cannot be dropped")
    finally:
        source.start()
        source.sql("INSERT INTO cache VALUES (1), (2)")
    wait_until(lambda: progress(api, started)["state"] == "aborted", "the cleanup is retried")
    assert source.traces(database) == []


def test_a_source_without_replication_is_copied_at_the_cutover(ogel: Cluster, source: Source, database: str):
    """As on a managed service: the role is no superuser, and can neither replicate nor read passwords."""
    source.sql(f"ALTER DATABASE {database} OWNER TO app_owner", database)
    url = source.url(database, "app_owner", "owner%20secret")
    sql(url, "CREATE TABLE a (id serial PRIMARY KEY, note text) WITH (fillfactor = 10)")
    sql(url, "CREATE TABLE b (a int REFERENCES a)")
    status, result = run_import(ogel, url, "-p", "offline")
    assert (status, result["progress"]["replicates"], "app_rw" in left_out(result)) == (3, False, True), result
    # With one row per page, this table is large enough to be copied in ranges.
    sql(url, "INSERT INTO a (note) SELECT repeat(md5(i::text), 15) FROM generate_series(1, 10000) i")
    sql(url, "INSERT INTO b VALUES (7)")
    result = run_import(ogel, "cutover", "-p", "offline", "--yes")[1]
    assert (result["progress"]["state"], result["progress"]["rows"]) == ("completed", 10001), result
    source.allow_connections(database)
    assert differences(source.conninfo(database), result["connection_string"]) == []


def test_tls_is_used_and_verified_as_sslmode_says(ogel: Cluster):
    source = Source()
    try:
        source.sql("CREATE TABLE t AS SELECT generate_series(1, 50000) AS id", "postgres")
        url = source.url("postgres")
        assert run_import(ogel, f"{url}?sslmode=require", "-p", "tls", "--check")[0] == 1
        key, certificate = source.data / "server.key", source.data / "server.crt"
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=127.0.0.1"]
        subprocess.run([*request, "-keyout", key, "-out", certificate], check=True, capture_output=True)
        source.own_settings["ssl"] = "on"
        source.configure()
        (source.data / "pg_hba.conf").write_text("local all all trust\nhostssl all all 127.0.0.1/32 md5\n")
        source.pg_ctl("stop")
        source.start()
        assert run_import(ogel, f"{url}?sslmode=verify-full", "-p", "tls", "--check")[0] == 1
        assert run_import(ogel, f"{url}?sslmode=require", "-p", "tls")[0] == 0
        status, result = run_import(ogel, "cutover", "-p", "tls", "--source-stopped")
        assert (status, result["progress"]["rows"]) == (0, 50000), result
        source.sql("DELETE FROM t", "postgres")
    finally:
        source.remove()


def test_the_way_back_keeps_the_source_current(ogel: Cluster, source: Source, database: str):
    source.sql("CREATE TABLE t (id serial PRIMARY KEY); CREATE TABLE keyless AS SELECT 1 AS id", database)
    run_import(ogel, source.url(database), "-p", "back")
    result = run_import(ogel, "cutover", "-p", "back", "--yes", "--way-back")[1]
    assert result["progress"]["state"] == "completed", result
    sql(result["connection_string"], "INSERT INTO t DEFAULT VALUES; UPDATE keyless SET id = 2")
    wait_until(lambda: source.sql("SELECT * FROM t, keyless", database) == [(1, 2)], "the source follows")
    drop_way_back(source, database)


@slow
def test_the_manual_s_examples(ogel: Cluster, source: Source, database: str, tmp_path: Path):
    source.sql("CREATE TABLE t AS SELECT 1 AS id", database)
    env = os.environ | {
        "OGEL_DIR": str(ogel.dir),
        "PGPASSWORD": PASSWORD,
        "SOURCE": source.url(database).replace(f":{PASSWORD}", ""),
    }
    # The seed's roles have attributes that are left out, which the exit status reports.
    wrapper = written(tmp_path / "ogel", f'#!/bin/sh\n{RELEASE}/ogel "$@" || test $? = 3\n')
    wrapper.chmod(0o755)
    env["PATH"] = f"{tmp_path}:{Path(pg_bin('psql')).parent}:{env['PATH']}"
    for name, project in [("import-file", "shop"), ("import-server", "store")]:
        runbooks.execute(name, env, tmp_path)
        assert sql(ogel.ogel("url", "-p", project)["connection_string"], "TABLE t") == [(1,)]


@slow
@pytest.mark.skipif(bool(MISSING), reason=f"missing: {', '.join(MISSING)}")
def test_the_console_imports_a_dump_and_a_server(
    ogel: Cluster, api: Api, source: Source, database: str, tmp_path: Path
):
    source.sql("CREATE TABLE live AS SELECT 1 AS id", database)
    written(tmp_path / "shop.dump", dump(source, "--format=custom"))
    written(tmp_path / "truncated.sql", cut_plain(source))
    console = ogel.ogel("console", "--print")["console"].rstrip("/")
    pages = [f"{console}/projects/{api.create(name)['project']['id']}/tables" for name in ("filled", "followed")]
    command = ["node", "test/database-import.mjs", *pages, str(tmp_path), source.url(database), api.key]
    done = subprocess.run(command, cwd=CONSOLE, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0, done.stdout + done.stderr
    filled, followed = (ogel.ogel("url", "-p", name)["connection_string"] for name in ("filled", "followed"))
    assert sql(filled, "SELECT count(*) FROM sales.orders") == [(1000,)]
    assert sql(followed, "TABLE live") == [(1,)]
    assert source.traces(database) == []
    sql(ogel.ogel("url", "import-1", "-p", "followed")["connection_string"], "INSERT INTO live VALUES (2)")
    wait_until(lambda: source.sql("SELECT sum(id) FROM live", database) == [(3,)], "the source follows")
    drop_way_back(source, database)


def drop_way_back(source: Source, database: str) -> None:
    with source.connect(database) as connection:
        connection.execute("SET default_transaction_read_only = off")
        connection.execute(f"DROP SUBSCRIPTION {row(connection, 'SELECT subname FROM pg_subscription')[0]}")


def progress(api: Api, started: dict[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = api.ask("GET", f"/ogel/v1/imports/{started['id']}")["progress"]
    return found


class Workload(threading.Thread):
    """Writes to the source until a statement fails."""

    STATEMENTS = (
        "INSERT INTO sales.customer (name) VALUES ('customer {n}')",
        "UPDATE sales.customer SET name = name || 'x' WHERE id = {n}",
        "INSERT INTO sales.orders (customer, day, total) VALUES ({n}, date '2025-09-01' + {n}, {n})",
        "UPDATE sales.orders SET day = date '2025-09-01' + {n} WHERE id = 20 + {n}",
        "DELETE FROM sales.orders WHERE id = 300 + {n}",
        "INSERT INTO keyless VALUES ({n} % 30, 'new')",
        "UPDATE keyless SET note = '{n}' WHERE number = {n}",
        "DELETE FROM keyless WHERE number = {n}",
        "UPDATE documents SET body = '{n}' WHERE number = {n} % 20",
        "INSERT INTO cache VALUES ({n}) ON CONFLICT DO NOTHING",
        "INSERT INTO gated VALUES ({n})",
        "INSERT INTO doubled VALUES ({n} % 10); UPDATE doubled SET number = {n} WHERE number = {n} % 9",
    )

    def __init__(self, source: Source) -> None:
        super().__init__(daemon=True)
        self.connection, self.commits = source.connect(), 0
        self.error: psycopg.Error | None = None
        seed = int(os.environ.get("SEED") or random.getrandbits(32))
        print(f"SEED={seed}")
        self.random = random.Random(seed)

    def run(self) -> None:
        try:
            while True:
                self.connection.execute(f"SET synchronous_commit = {self.random.choice(['on', 'off'])}")
                with self.connection.transaction():
                    for statement in self.random.choices(self.STATEMENTS, k=3):
                        self.connection.execute(statement.format(n=self.random.randint(1, 200)))
                self.connection.execute("SELECT pg_sleep(0.01)")
                self.commits += 1
        except psycopg.Error as error:
            self.error = error


# The first time that the import evaluates a gate, it waits there until it is killed.
GATES = """
    CREATE SEQUENCE copy_gate; CREATE SEQUENCE index_gate; CREATE SEQUENCE cutover_gate;
    CREATE FUNCTION gate(gate text, seconds float, id int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
        IF current_setting('application_name') = 'ogel import' THEN
            IF nextval(gate) = 1 THEN PERFORM pg_sleep(seconds); END IF;
        END IF;
        RETURN true;
    END $$;
    CREATE TABLE gated (id int CHECK (gate('public.copy_gate', 600, id)));
    CREATE TABLE indexed (id int); CREATE INDEX ON indexed (gate('public.index_gate', 600, id));
    CREATE UNLOGGED TABLE late (id int CHECK (gate('public.cutover_gate', 600, id)));
    INSERT INTO gated VALUES (1); INSERT INTO indexed VALUES (1); INSERT INTO late VALUES (1)"""


def kill_job(ogel: Cluster, api: Api, started: dict[str, Any]) -> None:
    os.kill(job_pid(ogel), signal.SIGKILL)
    wait_until(lambda: progress(api, started)["state"] == "interrupted", "the kill is noticed")
    api.ask("POST", f"/ogel/v1/imports/{started['id']}/resume")


@pytest.mark.parametrize("victims", [[], pytest.param(["control-plane", "host"], marks=slow)], ids=["job", "services"])
def test_no_write_is_lost_or_fails_when_each_phase_is_killed(ogel: Cluster, api: Api, victims: list[str]):
    source = Source()
    try:
        migrate_under_load(ogel, api, source, victims)
    finally:
        source.remove()


def migrate_under_load(ogel: Cluster, api: Api, source: Source, victims: list[str]) -> None:
    source.seed()
    source.sql(GATES)
    workload, name = Workload(source), f"live-{len(victims)}"
    workload.start()

    def reach(what: str, condition: Any) -> None:
        def is_reached() -> bool:
            now = progress(api, started)
            assert now["state"] not in ("failed", "aborting"), now
            return bool(condition(now))

        wait_until(is_reached, what)

    def kill_at_gate(step: str, gate: str, condition: str = "true") -> None:
        reach(step, lambda now: now["step"] == step)
        url = ogel.ogel("url", "-p", name)["connection_string"]
        reach(gate, lambda _: sql(url, f"SELECT is_called AND {condition} FROM {gate}") == [(True,)])
        kill_job(ogel, api, started)

    # A replication slot is not complete until the open transactions have ended.
    with source.connect() as blocker, blocker.transaction():
        blocker.execute("SELECT txid_current()")
        started = api.ask("POST", "/ogel/v1/imports", {"new_project": name, "source": source.url()})
        reach("the slot is being created", lambda _: source.sql("TABLE pg_replication_slots"))
        kill_job(ogel, api, started)
        reach("the job starts again", lambda _: not source.sql("TABLE pg_replication_slots"))
    # While one table blocks, the job records all others.
    saved = """EXISTS (SELECT FROM pg_shdescription WHERE CASE WHEN description ~ '"copied":' THEN
        (description::jsonb -> 'published') - 'public.gated' = description::jsonb -> 'copied' END)"""
    kill_at_gate("copying the data", "copy_gate", saved)
    kill_at_gate("creating indexes", "index_gate")
    reach("ready", lambda now: now["state"] == "ready")
    kill_job(ogel, api, started)
    for victim in victims:
        pid = ogel.node(victim)["process"]["pid"]
        os.kill(pid, signal.SIGKILL)
        wait_until(
            lambda: (
                ogel.node(victim)["process"]["pid"] not in (pid, None) and ogel.run("api", "/projects").returncode == 0
            ),
            "restart",
        )  # noqa: B023
    commits = workload.commits
    reach("ready again", lambda now: now["state"] == "ready" and workload.commits > commits + 20)
    assert workload.error is None

    api.ask("POST", f"/ogel/v1/imports/{started['id']}/cutover")
    kill_at_gate("copying the remaining data", "cutover_gate")
    status, result = run_import(ogel, "resume", "-p", name)
    assert (status, result["progress"]["state"], result["progress"]["mismatches"]) == (3, "completed", []), result
    workload.join(60)
    with pytest.raises(psycopg.OperationalError):
        source.sql("SELECT")
    source.allow_connections()
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        source.sql("INSERT INTO keyless VALUES (1)")
    url = result["connection_string"]
    assert source.traces() == []
    assert differences(source.conninfo("shop"), url) == SUPERUSER_OBJECTS
    assert sql(url, "SELECT count(*), (SELECT count(*) FROM pg_subscription) FROM sales.totals") == [(10, 0)]
    assert_roles_arrived(source, url)
    files = [*ogel.dir.rglob("*.log"), *ogel.dir.glob("control-plane/catalog.sqlite*")]
    assert [file for file in files if PASSWORD.encode() in file.read_bytes()] == []


def test_only_the_import_changes_its_target(ogel: Cluster, source: Source, database: str):
    source.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)", database)
    assert run_import(ogel, source.url(database), "-p", "guarded")[1]["progress"]["state"] == "ready"
    mine = ogel.ogel("branch", "create", "mine", "-p", "guarded")["connection_string"]
    sql(mine, "INSERT INTO t VALUES (2)")
    for command in (["reset", "main", "--from", "mine"], ["merge", "mine", "--yes"]):
        assert ogel.run("branch", *command, "-p", "guarded").returncode == 1, command
    assert ogel.ogel("diff", "mine", "-p", "guarded")["tables"][0]["inserted"] == 1
    main = ogel.ogel("url", "-p", "guarded")["connection_string"]
    assert sql(main, "TABLE t") == [(1,)]

    run_import(ogel, "abort", "-p", "guarded")
    assert source.traces(database) == []
    remains = "SELECT subname FROM pg_subscription UNION SELECT rolname FROM pg_roles WHERE rolname ~ '^ogel_import'"
    assert sql(main, remains) == []
    assert sql(mine, "TABLE t ORDER BY id") == [(1,), (2,)]


@slow
def test_the_target_of_an_import_cannot_be_upgraded(ogel: Cluster, source: Source, database: str):
    oldest = str(min(PG_MAJORS))
    assert run_import(ogel, source.url(database), "-p", "older", "--pg-version", oldest)[1]["progress"]["replicates"]
    assert ogel.run("upgrade", "main", "-p", "older", "--yes").returncode == 1
    assert run_import(ogel, "cutover", "-p", "older", "--yes")[1]["progress"]["state"] == "completed"
    assert ogel.run("upgrade", "main", "-p", "older", "--yes").returncode == 0


@slow
def test_an_undo_works_on_imported_tables_of_several_owners(ogel: Cluster, tmp_path: Path):
    script = """
        CREATE ROLE alice; CREATE ROLE bob;
        CREATE DATABASE owners; ALTER DATABASE owners OWNER TO alice;
        \\connect owners
        CREATE SCHEMA b; ALTER SCHEMA b OWNER TO bob;
        CREATE TABLE b.t AS SELECT 1 AS id; ALTER TABLE b.t OWNER TO bob;"""
    url = run_import(ogel, written(tmp_path / "owners.sql", script), "-p", "owners")[1]["connection_string"]
    [(xid,)] = sql(url, "DELETE FROM b.t RETURNING pg_current_xact_id()::text")
    ogel.ogel("undo", xid, "-p", "owners", "--yes")
    assert sql(url, "TABLE b.t") == [(1,)]
