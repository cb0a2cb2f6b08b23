"""docs/compatibility.md is true: each of its statements is seen on a running compute, here or in the test that `PROOFS` names."""

import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Callable, Iterator

import psycopg
import pytest

from harness.cluster import NO_CACHES, RELEASE, ROOT, Cluster, OgelError, free_port, lsn, pg_bin, pg_manifest, wait_until
from harness.postgres_user import run_user, unprivileged
from harness.project import MakeProject
from harness.recorder import PendingCommit
from suites import regress_variant, tap_suites

PAGES = [(ROOT / "docs" / name).read_text() for name in ("compatibility.md", "low-level.md")]
PAGE = "".join(text[text.index("\n## ") :] for text in PAGES)


@pytest.fixture(scope="module")
def ours(module_cluster: Cluster) -> Cluster:
    """With the settings that everybody has who gives none."""
    return module_cluster.up()


@pytest.fixture(scope="module")
def stock() -> Iterator[int]:
    """Port of a stock server that is as `initdb` leaves it, in our locale."""
    folder = Path(tempfile.mkdtemp(prefix="ogel-stock-"))
    folder.chmod(0o777)
    port = free_port()

    def run(program: str, *args: str) -> None:
        command = [*unprivileged(), f"{pg_manifest()['stock']}/bin/{program}", "-D", str(folder / "data"), *args]
        subprocess.run(command, check=True, cwd="/", stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, timeout=120)

    run("initdb", "-U", "postgres", "-A", "trust", "-N", "-E", "UTF8", "--locale=C.UTF-8", "--locale-provider=builtin",
        "--lc-messages=C", "--lc-monetary=C", "--lc-numeric=C", "--lc-time=C")
    run("pg_ctl", "-w", "-l", str(folder / "log"), "-o", f"-p {port} -k {folder}", "start")
    try:
        yield port
    finally:
        run("pg_ctl", "-m", "immediate", "stop")
        shutil.rmtree(folder)


def connect(server: Cluster | int) -> psycopg.Connection:
    """To a database that no test changes."""
    port = server if isinstance(server, int) else server.config()["branches"][0]["sql_port"]
    return psycopg.connect(host="127.0.0.1", port=port, user="postgres", dbname="template1", autocommit=True)


def rows(server: Cluster | int, query: str) -> list[tuple]:
    with connect(server) as connection:
        return connection.execute(query).fetchall()


def section(title: str) -> str:
    return "".join(rest.split("\n## ")[0] for rest in PAGE.split(f"\n## {title}\n")[1:])


# --- what is the same ------------------------------------------------------


OWNER_EXTENSIONS = (ROOT / "compute-ext/owners/owner_extensions.txt").read_text().split()
CATALOGS = [
    "SELECT oid, proname, proargtypes::text, prosrc, proacl::text FROM pg_proc",
    "SELECT oid, typname, typlen FROM pg_type",
    "SELECT oid, relname, relkind, relnatts, relacl::text FROM pg_class",
    "SELECT oid, rolname, rolsuper FROM pg_roles",
    "SELECT oid, datname, encoding, datlocprovider, datlocale, datcollate FROM pg_database",
    "SELECT oid, collname, collprovider FROM pg_collation",
    f"SELECT name, version, superuser, trusted OR name = ANY (ARRAY{OWNER_EXTENSIONS}) FROM pg_available_extension_versions WHERE name NOT IN ('ogel', 'pg_stat_statements')",
    "SELECT name, context, vartype, boot_val FROM pg_settings WHERE name !~ '^ogel[.]|^accept_clients$' AND context <> 'internal'",
    "SELECT type, name FROM pg_wait_events WHERE name !~ '^Ogel'",
]


@pytest.mark.parametrize("query", CATALOGS, ids=lambda query: query.split(" FROM ")[1].split()[0])
def test_catalogs_are_stocks(ours: Cluster, stock: int, query: str):
    assert set(rows(ours, query)) == set(rows(stock, query))


def test_the_build_has_what_the_page_says(ours: Cluster):
    built = ours.sql("SELECT setting FROM pg_config WHERE name = 'CONFIGURE'")[0][0]
    for feature in ("openssl", "icu", "lz4", "zstd", "libxml", "uuid=e2fs"):
        assert f"--with-{feature}" in built
    for feature in ("llvm", "gssapi", "ldap", "pam", "perl", "python", "tcl", "enable-nls"):
        assert feature not in built
    prefix = Path(pg_manifest()["patched"])
    needs_more = re.compile("_plperl$|_plpython$|^sepgsql$|^start-scripts$")
    for name in (path.name for path in (prefix / "suites" / "contrib").iterdir() if path.is_dir() and not needs_more.search(path.name)):
        file = {"spi": "refint"}.get(name, name)
        places = [prefix / "share/postgresql/extension" / f"{file}.control", prefix / "lib/postgresql" / f"{file}.so", prefix / "bin" / file]
        assert any(place.exists() for place in places), f"contrib/{name} is not installed"


def test_other_locales_work(ours: Cluster):
    ours.sql("CREATE DATABASE german TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de-DE-u-co-phonebk' LOCALE 'C'")
    port = ours.config()["branches"][0]["sql_port"]
    with psycopg.connect(host="127.0.0.1", port=port, user="postgres", dbname="german", autocommit=True) as connection:
        order = "SELECT string_agg(word, ' ' ORDER BY word{}) FROM unnest(ARRAY['Zebra', 'Ärger', 'Apfel', 'Adler']) word"
        assert connection.execute(order.format("")).fetchone() == ("Adler Ärger Apfel Zebra",)
        assert connection.execute(order.format(' COLLATE "C"')).fetchone() == ("Adler Apfel Zebra Ärger",)
    ours.sql("DROP DATABASE german")


# --- settings --------------------------------------------------------------


def test_settings_differ_only_where_the_page_says(ours: Cluster, stock: int):
    """Whoever compares pg_settings finds each difference on the page."""
    query = "SELECT lower(name), setting FROM pg_settings WHERE name !~ '^ogel[.]|^shared_memory_size|^num_os_semaphores'"
    theirs = dict(rows(stock, query))
    differ = {name for name, value in rows(ours, query) if value != theirs.get(name)}
    named = set(re.findall(r"`([a-z_]+)`", section("Settings")))
    assert differ - named == set()
    assert differ > {"fsync", "checkpoint_timeout", "timezone"}


def test_defaults_are_those_of_the_page(ours: Cluster):
    text = section("Settings").replace("\n", " ")
    defaults = re.findall(r"((?:`[a-z_]+`(?: and )?)+) (\d\w*|off|UTC)\b", text.split("Other defaults")[1].split(". ")[0])
    assert len(defaults) >= 6
    for names, value in defaults:
        for name in re.findall("`(.+?)`", names):
            assert ours.sql(f"SHOW {name}") == [(value,)], name


REFUSED = ["fsync=off", "synchronous_standby_names=mine", "wal_level=minimal", "max_wal_senders=0", "max_replication_slots=0", "archive_mode=on",
           "restart_after_crash=on", "full_page_writes=on", "listen_addresses=*"]


@pytest.mark.parametrize("setting", REFUSED)
def test_settings_that_safety_rests_on_are_refused(setting: str, tmp_path: Path):
    command = [RELEASE / "compute", "run", "--check-config", "--data-dir", tmp_path, "--tenant", "0" * 31 + "1", "--timeline", "0" * 31 + "2",
               "--safekeepers", "1=127.0.0.1:1", "--pageserver", "127.0.0.1:2", "--pg-prefix", pg_manifest()["patched"], "--pg-setting", setting]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2 and setting.split("=")[0] in done.stderr, done.stderr


def test_a_setting_that_would_forget_itself_is_refused(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_buffers="1MB").up()
    with pytest.raises(psycopg.Error, match="(?s)not allowed in this environment.*compute start --pg-setting"):
        cluster.sql("ALTER SYSTEM SET work_mem = '8MB'")
    cluster.sql("ALTER DATABASE postgres SET work_mem = '8MB'")
    cluster.restart_compute("kill")
    assert cluster.sql("SHOW work_mem") == [("8MB",)]
    cluster.ogel("down")
    cluster.settings["allow_alter_system"] = "on"
    cluster.up()
    cluster.sql("ALTER SYSTEM SET log_min_messages = 'error'")
    cluster.sql("SELECT pg_reload_conf()")
    wait_until(lambda: cluster.sql("SHOW log_min_messages") == [("error",)], "it holds")
    cluster.restart_compute()
    assert cluster.sql("SHOW log_min_messages") == [("warning",)]


def test_the_supervisor_takes_one_slot(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_buffers="1MB").up()
    for number in range(9):
        cluster.sql(f"SELECT pg_create_physical_replication_slot('s{number}')")
    with pytest.raises(psycopg.errors.ConfigurationLimitExceeded):
        cluster.sql("SELECT pg_create_physical_replication_slot('s9')")
    assert cluster.sql("SELECT application_name, backend_type FROM pg_stat_activity WHERE backend_type = 'walsender'") == [("ogel", "walsender")]
    assert cluster.sql("SELECT application_name FROM pg_stat_replication") == [("ogel",)]


def test_clients_show_passwords_if_asked_to(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_AUTH", "scram-sha-256")
    monkeypatch.setenv("OGEL_PASSWORD", "secret")
    cluster = make_cluster(shared_buffers="1MB").up()
    for password in ("", "wrong"):
        with pytest.raises(psycopg.OperationalError, match="password"):
            cluster.connect(password=password)
    with cluster.connect(password="secret") as connection:
        rules = connection.execute("SELECT type, address, auth_method FROM pg_hba_file_rules WHERE type = 'host'").fetchall()
    assert set(rules) == {("host", "all", "scram-sha-256")}


def test_clients_come_over_tls(make_cluster: Callable[..., Cluster]):
    if not shutil.which("openssl"):
        pytest.skip("no openssl program to make a certificate with")
    folder = Path(tempfile.mkdtemp(prefix="ogel-tls-"))
    try:
        key, certificate = folder / "key.pem", folder / "certificate.pem"
        subprocess.run(["openssl", "req", "-new", "-x509", "-nodes", "-subj", "/CN=localhost", "-out", certificate, "-keyout", key], check=True, capture_output=True)
        if unprivileged():
            for path in (folder, key, certificate):
                shutil.chown(path, run_user())
        key.chmod(0o600)
        cluster = make_cluster(ssl="on", ssl_cert_file=str(certificate), ssl_key_file=str(key)).up()
        with cluster.connect(sslmode="require") as connection:
            assert connection.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchone() == (True,)
    finally:
        shutil.rmtree(folder)


# --- what is refused or does something else --------------------------------


def test_a_copy_of_the_data_folder_is_not_taken_for_a_backup(cluster: Cluster, tmp_path: Path):
    """It would hold no table, which is found out on the day when it is needed."""
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    backup = tmp_path / "backup"
    # With a second connection for the WAL, either of the two may be the first to be refused.
    for wal, says in (("fetch", "this_folder_holds_no_tables"), ("stream", "this_folder_holds_no_tables|ahead of the WAL flush position")):
        command = [pg_bin("pg_basebackup"), "-d", cluster.url(), "-D", str(backup), "-c", "fast", "-X", wal]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.returncode != 0 and re.search(says, done.stderr), done.stderr
        assert not backup.exists()
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="base backups"):
        cluster.sql("SELECT pg_backup_start('label')")
    assert cluster.sql("SELECT a FROM t") == [(1,)]


@pytest.mark.parametrize("command", ["CREATE TABLESPACE x LOCATION '/tmp'", "ALTER DATABASE template1 SET TABLESPACE pg_global"])
def test_tablespaces_are_refused(ours: Cluster, command: str):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="is not supported"):
        ours.sql(command)


def test_custom_resource_managers_are_refused(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_preload_libraries="test_custom_rmgrs")
    with pytest.raises(OgelError, match='custom WAL resource manager "test_custom_rmgrs" is not supported'):
        cluster.up()


def test_a_database_is_copied_through_the_wal(ours: Cluster):
    notices: list[str] = []
    with ours.connect() as connection:
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        connection.execute("CREATE DATABASE copied STRATEGY FILE_COPY")
        connection.execute("DROP DATABASE copied")
    assert notices == ["strategy FILE_COPY is replaced by WAL_LOG"]


def test_a_checkpoint_lets_local_wal_go(cluster: Cluster):
    segments = "SELECT count(*), min(name) FROM pg_ls_waldir()"
    first = cluster.sql(segments)[0][1]
    assert first == cluster.sql("SELECT pg_walfile_name(checkpoint_lsn) FROM pg_control_checkpoint()")[0][0], "WAL since this compute started"
    cluster.sql("CREATE TABLE t (a int)")
    for _ in range(4):
        cluster.sql("INSERT INTO t VALUES (1)")
        cluster.sql("SELECT pg_switch_wal()")
    assert cluster.sql(segments)[0][0] >= 4

    def gone() -> bool:
        cluster.sql("CHECKPOINT")
        return cluster.sql(segments)[0][0] <= 2
    wait_until(gone, "the segments are removed")


def test_files_go_with_the_compute(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_buffers="1MB", shared_preload_libraries="pg_prewarm").up()
    cluster.sql("CREATE EXTENSION pg_prewarm")
    folder = cluster.sql("SHOW data_directory")[0][0]
    cluster.sql("SELECT autoprewarm_dump_now()")
    cluster.sql(f"COPY (SELECT 1) TO '{folder}/copied'")
    cluster.sql(f"COPY (SELECT 1) TO PROGRAM 'cat > {folder}/program'")
    cluster.sql("SELECT lo_from_bytea(1, 'x')")
    cluster.sql(f"SELECT lo_export(1, '{folder}/exported')")
    there = "SELECT name FROM pg_ls_dir('.') name WHERE name IN ('autoprewarm.blocks', 'copied', 'program', 'exported')"
    assert len(cluster.sql(there)) == 4
    (Path(folder) / "postgresql.conf").write_text("work_mem = '1GB'\n")
    cluster.restart_compute("kill")
    assert cluster.sql(there) == []
    assert cluster.sql("SHOW work_mem") == [("4MB",)], "postgresql.conf is written anew"


# --- commits ---------------------------------------------------------------


@pytest.fixture
def cached(make_cluster: Callable[..., Cluster]) -> Cluster:
    """Its compute keeps all pages, so that it answers while storage is away."""
    return make_cluster().up()


@pytest.fixture
def quorum_away(cached: Cluster) -> Iterator[Callable[[], None]]:
    """Calling it freezes two of three safekeepers, until the test is over or calls it again."""
    away = False

    def switch() -> None:
        nonlocal away
        away = not away
        for name in ("safekeeper-2", "safekeeper-3"):
            cached.chaos("stop" if away else "resume", name)
    yield switch
    if away:
        switch()


WAITS_FOR = "SELECT wait_event FROM pg_stat_activity WHERE pid = %s"


def cancel(watcher: psycopg.Connection, pids: list[int], control: psycopg.Connection) -> None:
    """Returns when a cancel has arrived: a session that got one after the others has ended its statement."""
    sleeping = PendingCommit(control, "SELECT pg_sleep(600)")
    wait_until(lambda: watcher.execute(WAITS_FOR, (sleeping.pid,)).fetchone() == ("PgSleep",), "the control sleeps")
    for pid in [*pids, sleeping.pid]:
        watcher.execute("SELECT pg_cancel_backend(%s)", (pid,))
    assert sleeping.join(60) == "error"


def ready(cluster: Cluster) -> tuple[psycopg.Connection, psycopg.Connection]:
    """Two sessions that have in memory what `cancel` needs of the catalogs."""
    watcher, control = cluster.connect(), cluster.connect()
    control.execute("SELECT pg_sleep(0)")
    cancel(watcher, [], control)
    return watcher, control


def test_nothing_but_the_quorum_ends_a_commit_wait(cached: Cluster, quorum_away: Callable[[], None]):
    cached.sql("CREATE TABLE t (a int)")
    watcher, control = ready(cached)
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    watcher.execute(waiting), watcher.execute("SELECT count(*) FROM t")
    watcher.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = %s", (0,))
    sessions = [cached.connect(options=f"-c statement_timeout={timeout}") for timeout in (0, 0, 300)]
    warnings: list[str] = []
    for session in sessions:
        session.add_notice_handler(lambda notice: warnings.append(str(notice.message_primary)) if notice.severity == "WARNING" else None)
        session.execute("SELECT count(*) FROM t")
    quorum_away()
    commits = [PendingCommit(session, f"INSERT INTO t VALUES ({number})") for number, session in enumerate(sessions)]
    wait_until(lambda: watcher.execute(waiting).fetchone() == (3,), "all three wait")
    watcher.execute("SELECT pg_terminate_backend(%s)", (sessions[1].info.backend_pid,))
    control.execute("SET statement_timeout = 300")
    with pytest.raises(psycopg.errors.QueryCanceled):  # its timer is the last to ring
        control.execute("SELECT pg_sleep(600)")
    control.execute("SET statement_timeout = 0")
    cancel(watcher, [sessions[0].info.backend_pid], control)
    assert watcher.execute(waiting).fetchone() == (3,)
    assert watcher.execute("SELECT count(*) FROM t").fetchone() == (0,), "nobody sees what may still vanish"
    quorum_away()
    outcomes = [commit.join(60) for commit in commits]
    assert outcomes[0] == outcomes[2] == "acknowledged"
    assert warnings == []
    assert cached.sql("SELECT a FROM t ORDER BY a") == [(0,), (1,), (2,)]


def test_readers_of_wal_see_what_the_quorum_has(cached: Cluster, quorum_away: Callable[[], None]):
    cached.sql("CREATE TABLE t (a int)")
    watcher, writer = cached.connect(), cached.connect()
    positions = "SELECT pg_current_wal_insert_lsn()::text, pg_current_wal_flush_lsn()::text"
    watcher.execute(positions)
    quorum_away()
    pending = PendingCommit(writer, "INSERT INTO t VALUES (1)").wait_until_it_waits(watcher)
    inserted, flushed = map(lsn, watcher.execute(positions).fetchone())
    command = [pg_bin("psql"), "-XAtq", "-d", cached.url(replication="true"), "-c", "IDENTIFY_SYSTEM"]
    identified = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout.split("|")
    assert flushed == lsn(identified[2]) < inserted
    assert identified[1] == "1", "the timeline"
    quorum_away()
    assert pending.join(60) == "acknowledged"
    assert lsn(cached.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0]) >= inserted


def test_asynchronous_commits_wait_for_nobody(cached: Cluster, quorum_away: Callable[[], None]):
    cached.sql("CREATE TABLE t (a int)")
    with cached.connect(options="-c synchronous_commit=off") as connection:
        connection.execute("SELECT count(*) FROM t")
        quorum_away()
        for number in range(20):
            connection.execute("INSERT INTO t VALUES (%s)", (number,))
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (20,)


def test_remote_apply_waits_for_the_pageserver(cached: Cluster):
    cached.sql("CREATE TABLE t (a int)")
    writer, watcher = cached.connect(), cached.connect()
    writer.execute("INSERT INTO t VALUES (0)")
    writer.execute("SET synchronous_commit = remote_apply")
    behind = "SELECT pg_current_wal_insert_lsn() - pg_current_wal_flush_lsn()"
    watcher.execute(WAITS_FOR, (0,)), watcher.execute(behind)
    cached.chaos("stop", "pageserver")
    try:
        watcher.execute("INSERT INTO t VALUES (1)")
        pending = PendingCommit(writer, "INSERT INTO t VALUES (2)").wait_until_it_waits(watcher)
        wait_until(lambda: watcher.execute(behind).fetchone() == (0,), "the quorum has the commit")
        assert pending.outcome is None and watcher.execute(WAITS_FOR, (pending.pid,)).fetchone() == ("SyncRep",)
    finally:
        cached.chaos("resume", "pageserver")
    assert pending.join(60) == "acknowledged"


# --- files, WAL, statistics ------------------------------------------------


def test_functions_that_look_at_files(ours: Cluster):
    with ours.connect() as connection:
        def ask(query: str) -> object:
            return connection.execute(f"SELECT {query}").fetchone()[0]

        connection.execute("CREATE TABLE kept AS SELECT generate_series(1, 10000) AS a")
        connection.execute("CREATE TEMP TABLE short AS SELECT 1 AS a")
        assert re.fullmatch(r"base/5/\d+", ask("pg_relation_filepath('kept')"))
        assert ask("(pg_stat_file(pg_relation_filepath('kept'), true)).size") is None
        assert ask("(pg_stat_file(pg_relation_filepath('short'), true)).size") == 8192
        assert ask("count(*) FROM pg_ls_dir('base/5') file WHERE file = pg_relation_filenode('kept')::text") == 0
        connection.execute("VACUUM ANALYZE kept")
        assert ask("pg_relation_size('kept')") == 8192 * ask("relpages FROM pg_class WHERE relname = 'kept'") > 0
        assert ask("pg_tablespace_size('pg_default')") >= ask("sum(pg_database_size(oid)) FROM pg_database") > 20 << 20
        assert ask("pg_current_logfile()") is None
        assert ask("current_setting('data_checksums')") == "off"
        assert ask("checksum_failures FROM pg_stat_database WHERE datname = 'postgres'") is None
        connection.execute("DO $$ BEGIN RAISE LOG 'remarkable'; END $$")
    assert "LOG:  remarkable" in ours.run("logs", "postgres-main").stdout


def test_what_tells_of_the_server_and_what_of_the_branch(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    identity = "SELECT system_identifier FROM pg_control_system()"
    started = "SELECT pg_postmaster_start_time()"
    walfile = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8), timeline_id FROM pg_control_checkpoint()"
    before = project.sql(identity), project.sql(started)
    for how in ("kill", "stop"):
        project.restart_compute(how)
        assert project.sql(identity) == before[0]
        assert project.sql(started) > before[1]
        assert project.sql(walfile) == [("00000001", 1)]


def test_wal_has_no_page_images_because_of_a_checkpoint(ours: Cluster, stock: int):
    """And a row's record is at most eight bytes longer than stock's."""
    records = """SELECT sum(fpi_length)::int, max(main_data_length) FILTER (WHERE record_type LIKE '%%UPDATE%%')
                 FROM pg_get_wal_records_info(%s, 'FFFFFFFF/FFFFFFFF') WHERE resource_manager = 'Heap'"""
    seen = []
    for server in (ours, stock):
        with connect(server) as connection:
            connection.execute("CREATE EXTENSION pg_walinspect")
            connection.execute("CREATE TABLE logged AS SELECT i AS a, repeat('x', 100) AS b FROM generate_series(1, 100) i")
            connection.execute("TABLE logged")  # else, with checksums, the image would come with the first hint
            connection.execute("CHECKPOINT")
            start = connection.execute("SELECT pg_current_wal_insert_lsn()").fetchone()
            connection.execute("UPDATE logged SET b = 'y' WHERE a = 1")
            seen.append(connection.execute(records, start).fetchone())
            connection.execute("DROP TABLE logged")
            connection.execute("DROP EXTENSION pg_walinspect")
    (our_images, our_length), (their_images, their_length) = seen
    assert our_images == 0 < their_images
    assert their_length < our_length <= their_length + 8


def test_a_stop_does_not_count_its_checkpoint(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    project.sql("CREATE TABLE t AS SELECT generate_series(1, 20000) AS a")
    project.sql("CHECKPOINT")
    count = "SELECT num_timed + num_requested, buffers_written > 0 FROM pg_stat_checkpointer"
    wait_until(lambda: project.sql(count)[0][1], "pages that were let go are counted")
    before = project.sql(count)
    project.restart_compute()
    assert project.sql(count) == before


def test_reads_count_wherever_pages_come_from(make_project: MakeProject):
    project = make_project(**NO_CACHES)
    project.sql("CREATE TABLE t AS SELECT i, repeat('x', 500) AS filler FROM generate_series(1, 10000) i")
    with project.connect() as connection:
        connection.execute("SELECT count(*) FROM t")
        connection.execute("SELECT pg_stat_force_next_flush()")
    blocks = project.sql("SELECT pg_relation_size('t') / 8192")[0][0] * 0.9  # the last ones were still in memory
    assert project.sql("SELECT heap_blks_read FROM pg_statio_user_tables WHERE relname = 't'")[0][0] >= blocks
    assert project.sql("SELECT sum(reads) FROM pg_stat_io WHERE object = 'relation'")[0][0] >= blocks


# --- state beyond table pages ----------------------------------------------


def test_the_state_keeper_is_a_worker_that_must_be_allowed(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_buffers="1MB", max_worker_processes="0").up()
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT generate_series(1, 100) AS a")
        connection.execute("SELECT pg_stat_force_next_flush()")
    inserted = "SELECT n_tup_ins FROM pg_stat_user_tables WHERE relname = 't'"
    assert cluster.sql(inserted) == [(100,)]
    cluster.restart_compute()
    assert cluster.sql(inserted) == [(0,)]
    cluster.ogel("down")
    del cluster.settings["max_worker_processes"]
    cluster.up()
    processes = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout
    assert "ogel state keeper" in processes
    assert cluster.sql("SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'ogel state keeper'") == [(0,)]


def test_slots_are_made_and_dropped_by_the_quorum(cached: Cluster, quorum_away: Callable[[], None]):
    cached.sql("SELECT pg_create_physical_replication_slot('dropped', true)")
    watcher, control = ready(cached)
    for statement in ("SELECT pg_create_physical_replication_slot('made', true)", "SELECT pg_drop_replication_slot('dropped')"):
        with cached.connect() as session:
            quorum_away()
            pending = PendingCommit(session, statement).wait_until_it_waits(watcher)
            cancel(watcher, [pending.pid], control)
            assert watcher.execute(WAITS_FOR, (pending.pid,)).fetchone() == ("SyncRep",)
            quorum_away()
            pending.join(60)
    assert cached.sql("SELECT slot_name FROM pg_replication_slots ORDER BY 1") == [("made",), ("ogel",)]


def test_saved_state_shows_in_the_wal_and_to_no_subscriber(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(shared_buffers="1MB", wal_level="logical").up()
    cluster.sql("CREATE EXTENSION pg_walinspect")
    start = cluster.sql("SELECT pg_current_wal_insert_lsn()")[0]
    cluster.sql("SELECT pg_create_logical_replication_slot('reader', 'test_decoding')")
    cluster.sql("SELECT pg_create_physical_replication_slot('saved', true)")
    cluster.sql("SELECT pg_logical_emit_message(true, 'mine', 'x')")
    messages = "SELECT description FROM pg_get_wal_records_info(%s, 'FFFFFFFF/FFFFFFFF') WHERE resource_manager = 'LogicalMessage'"
    seen = " ".join(row[0] for row in cluster.sql(messages, *start))
    assert "ogel-file:" in seen and "mine" in seen
    decoded = " ".join(row[0] for row in cluster.sql("SELECT data FROM pg_logical_slot_peek_changes('reader', NULL, NULL)"))
    assert "mine" in decoded and "ogel-file:" not in decoded


def test_a_branch_has_its_parents_subscriptions(make_project: MakeProject):
    project = make_project(wal_level="logical")
    project.sql("CREATE SUBSCRIPTION on_now CONNECTION 'host=127.0.0.1 port=1 password=unused' PUBLICATION p WITH (connect = false)")
    project.sql("CREATE SUBSCRIPTION off_now CONNECTION 'host=127.0.0.1 port=1 password=unused' PUBLICATION p WITH (connect = false)")
    project.sql("ALTER SUBSCRIPTION on_now ENABLE")
    project.ogel("branch", "create", "other")
    project.ogel("compute", "start", "other")
    assert project.sql("SELECT subname, subenabled FROM pg_subscription ORDER BY 1", branch="other") == [("off_now", False), ("on_now", False)]


# --- the page itself -------------------------------------------------------


def test_marks_of_newer_servers_are_ignored(ours: Cluster):
    """PostgreSQL 17.12 has one with each column, and pg_dump takes it for an option. The dump goes on; what else is wrong with it is said."""
    ours.sql("CREATE TABLE dumped (id int)")
    options = "SELECT unnest(attoptions) FROM pg_attribute WHERE attrelid = 'dumped'::regclass AND attname = 'id'"
    own = ours.sql(options)
    alter = "ALTER TABLE ONLY {} ALTER COLUMN {} SET ({})"
    said: list[str | None] = []
    with ours.connect() as connection:
        connection.add_notice_handler(lambda notice: said.append(notice.message_primary))
        connection.execute(alter.format("public.dumped", "id", "pg_attver='0/1A2B'"))
        connection.execute(alter.format("public.dumped", "id", "n_distinct=7, pg_attver=8"))
        with pytest.raises(psycopg.errors.UndefinedColumn):
            connection.execute(alter.format("public.dumped", "missing", "pg_attver=8"))
        with pytest.raises(psycopg.errors.UndefinedTable):
            connection.execute(alter.format("missing", "id", "pg_attver=8"))
        with pytest.raises(psycopg.errors.InvalidParameterValue):
            connection.execute(alter.format("public.dumped", "id", "pg_other=8"))
    assert len(said) == (0 if own else 1), "once, since a dump has many; a release with marks ignores them silently"
    assert sorted(ours.sql(options)) == [("n_distinct=7",), *own]
    ours.sql("DROP TABLE dumped")


# How each item of the page begins, and what shows that it is true.
PROOFS = {
    "`CREATE TABLESPACE`": "test_tablespaces_are_refused",
    "`ALTER SYSTEM`": "test_a_setting_that_would_forget_itself_is_refused",
    "`pg_backup_start()`": "test_a_copy_of_the_data_folder_is_not_taken_for_a_backup",
    "Physical standbys from a": "test_a_copy_of_the_data_folder_is_not_taken_for_a_backup",
    "Custom WAL resource managers": "test_custom_resource_managers_are_refused",
    "Synchronous standbys of your": "test_a_standby_cannot_pose_as_the_quorum",
    "Using the slot `ogel`": "test_the_slot_belongs_to_the_supervisor test_receivers_leave_a_connection_to_the_supervisor",
    "Changing fixed settings, `wal_level=minimal`": "test_settings_that_safety_rests_on_are_refused",
    "`CREATE DATABASE": "test_a_database_is_copied_through_the_wal test_the_locale_of_a_new_database_is_honored",
    "A database's owner can": "test_only_the_owner_of_a_database_refreshes_its_predefined_collations",
    "The column option `pg_attver`": "test_marks_of_newer_servers_are_ignored",
    "`CHECKPOINT`": "test_a_checkpoint_lets_local_wal_go",
    "`restart_after_crash`": "test_a_crashed_backend_is_a_new_life",
    "`archive_mode`": "test_stock_tools_read_the_wal",
    "Files written to the": "test_files_go_with_the_compute",
    "Programs started by `COPY": "test_nothing_outlives_postgres",
    "Fixed settings cannot be": "test_settings_differ_only_where_the_page_says test_settings_that_safety_rests_on_are_refused",
    "Off: ": "test_settings_differ_only_where_the_page_says",
    "Set to a constant": "test_settings_differ_only_where_the_page_says",
    "Chosen by OgelBase": "test_settings_differ_only_where_the_page_says",
    "`max_slot_wal_keep_size`": "test_a_slot_too_far_behind_is_lost",
    "On 18, ": "test_settings_differ_only_where_the_page_says",
    "`idle_replication_slot_timeout`": "test_the_supervisors_slot_does_not_time_out test_settings_differ_only_where_the_page_says",
    "`io_method`": "test_settings_differ_only_where_the_page_says",
    "Three limits that are new": "test_settings_differ_only_where_the_page_says",
    "A setting that only 18": "test_settings_of_18_do_not_keep_17_from_starting",
    "Other defaults": "test_settings_differ_only_where_the_page_says test_defaults_are_those_of_the_page test_files_go_with_the_compute",
    "Three defaults are calculated": "test_settings_differ_only_where_the_page_says test_defaults_are_those_of_the_page",
    "OgelBase always adds": "test_settings_differ_only_where_the_page_says",
    "`max_replication_slots`": "test_the_supervisor_takes_one_slot",
    "These settings have no": "test_settings_differ_only_where_the_page_says",  # PostgreSQL documents it of fsync = off
    "A commit that waits": "test_nothing_but_the_quorum_ends_a_commit_wait",
    "`synchronous_commit": "test_h16_no_setting_acknowledges_without_a_quorum test_asynchronous_commits_wait_for_nobody "
                           "test_remote_apply_waits_for_the_pageserver",
    "`pg_current_wal_flush_lsn()`": "test_readers_of_wal_see_what_the_quorum_has test_h15_wal_readers_see_only_what_the_quorum_has "
                                    "test_only_the_quorum_ends_a_commit_wait",
    "Temporary and unlogged tables, sorts": "test_who_takes_too_much_is_told_and_nobody_else",
    "`pg_hba.conf`": "test_clients_show_passwords_if_asked_to",
    "To enable TLS": "test_clients_come_over_tls",
    "An uncached read waits": "test_every_wait_can_be_ended",
    "A newer compute": "test_a_second_compute_fences_the_first",
    "Writes are throttled when": "test_a_slow_pageserver_slows_smoothly test_writers_stop_within_the_bound",
    "`pg_relation_filepath()`": "test_functions_that_look_at_files test_indexes_larger_than_memory",
    "`pg_ls_waldir()`": "test_a_checkpoint_lets_local_wal_go test_wal_has_no_page_images_because_of_a_checkpoint test_stock_tools_read_the_wal",
    "Offline tools": "test_functions_that_look_at_files",
    "`data_checksums`": "test_functions_that_look_at_files test_garbage_is_not_believed",
    "`pg_control_checkpoint()`": "test_what_tells_of_the_server_and_what_of_the_branch",
    "The server log": "test_functions_that_look_at_files",
    "Stock tools can read": "test_stock_tools_read_the_wal test_wal_has_no_page_images_because_of_a_checkpoint test_page_that_becomes_all_visible_gets_a_new_lsn",
    "I/O statistics count reads": "test_reads_count_wherever_pages_come_from test_explain_shows_remote_reads",
    "[Prefetching]": "test_reading_ahead_is_not_observable test_a_limit_does_not_search_for_further_outer_rows",
    "`pg_stat_wal`": "test_a_stop_does_not_count_its_checkpoint",
    "`buffers_written`": "test_a_stop_does_not_count_its_checkpoint",
    "Plans are the same": "regress.py",
    "The compute saves [state": "test_statistics_are_kept test_slots_and_positions test_data_survives_stop_kill_and_down test_prepared_transactions_survive",
    "After a clean shutdown": "test_sequences_go_on_after_a_stop test_free_space_is_known_after_a_start test_statistics_are_kept test_slots_and_positions",
    "A crash skips up": "test_sequences_after_a_crash",
    "After a crash": "test_statistics_are_kept test_free_space_is_known_after_a_start",
    "Unlogged tables": "test_rows_survive_clean_stops_but_no_crash test_unlogged_tables_are_empty_after_a_restart",
    "Unlogged sequences": "test_unlogged_sequences_survive_a_clean_stop test_unlogged_tables_and_sequences_survive_an_upgrade",
    "A background worker": "test_the_state_keeper_is_a_worker_that_must_be_allowed",
    "`pg_walinspect`": "test_saved_state_shows_in_the_wal_and_to_no_subscriber",
    "Creating or dropping a": "test_slots_are_made_and_dropped_by_the_quorum",
    "A branch has": "test_a_branch_has_its_parents_statistics_and_not_its_slots test_a_branch_has_its_parents_subscriptions",
    "The build includes OpenSSL": "test_the_build_has_what_the_page_says test_catalogs_are_stocks test_other_locales_work",
    "These differences apply only": "regress.py regress_drivers.py",
    "A client's backend can": "test_hundreds_work_at_once test_a_database_is_empty_when_its_clients_have_gone test_clients_stay_connected_while_it_sleeps",
    "An idle client may": "test_a_database_is_empty_when_its_clients_have_gone test_clients_stay_connected_while_it_sleeps",
    "`idle_session_timeout`": "test_a_write_after_a_pause_is_answered_by_itself",
    "New defaults from": "test_a_client_keeps_the_settings_that_it_has_begun_with",
    "After a backend change": "test_two_clients_hear_what_they_would_hear_alone test_what_concerns_others_or_was_made_elsewhere_is_told",
    "If a table changes": "test_two_clients_hear_what_they_would_hear_alone test_what_concerns_others_or_was_made_elsewhere_is_told",
    "A client without a backend": "test_a_lockout_reaches_a_client_without_a_backend test_a_lockout_reaches_an_idle_listener",
    "`SET temp_buffers` fails": "regress.py",
    "If no server connection": "test_nobody_is_sent_away_when_a_role_may_have_fewer_connections",
    "Literals in functions": "test_literals_mean_what_they_mean_to_the_client_of_the_moment",
    "A prepared statement whose text": "test_answers_are_those_of_a_server_of_ones_own",
    "`DEALLOCATE` of an unknown": "test_another_session_gets_the_same_settings_and_statements",
    "If a function or `DO` block": "test_a_pipeline_that_deallocates_a_statement_cannot_use_it",
    "Without an endpoint ID": "test_a_database_that_there_is_not_leads_nowhere",
    "Event triggers for logins": "test_a_login_trigger_sees_every_client",
    "When clients outnumber": "test_a_used_backend_admits_no_role_that_postgresql_would_refuse",
    "`ALTER ROLE … PASSWORD`": "test_a_session_that_was_let_in_stays_in",
    "[Debezium's probe]": "test_debeziums_probes_wake_nothing_and_get_postgresqls_answers",
    "An idle listener releases": "test_it_sleeps_under_its_listeners_whoever_wakes_it test_the_feed_needs_no_role_and_hinders_no_database",
    "A [following replica]": "test_the_two_kinds test_a_replica_is_not_promoted_and_has_no_slots test_a_random_life_reads_the_same_as_on_a_stock_standby",
    "`ogel psql": "test_a_look_into_the_past_leaves_nothing test_clients_cannot_write_to_a_copy",
}


def test_every_item_of_the_page_has_its_proof():
    """Whoever adds a statement says what shows that it is true."""
    text = PAGE.split("\n## Unsupported features\n")[1]
    items = [re.sub(r"^(- |\| )", "", item.strip()) for item in re.split(r"\n(?=- |\| )|\n\n", text)]
    items = [item for item in items if item and not item.startswith(("## ", "|---", "Feature |"))]
    unproved = [item for item in items if not any(item.startswith(start) for start in PROOFS)]
    unused = [start for start in PROOFS if not any(item.startswith(start) for item in items)]
    assert (unproved, unused) == ([], [])
    tests = set(re.findall(r"^def (test_\w+)", "".join(path.read_text() for path in Path(__file__).parent.glob("test_*.py")), re.M))
    suites = {path.name for path in (ROOT / "test_runner" / "suites").glob("*.py")}
    assert {name for names in PROOFS.values() for name in names.split()} - tests - suites == set()


def test_every_difference_of_the_suites_is_explained():
    text = (ROOT / "test_runner" / "README.md").read_text()
    for path in regress_variant.FOLDER.glob("*/*.diff"):
        assert re.search(rf"[`/]{regress_variant.read(path).test}`", text), path
    for name in [*tap_suites.CUT, *tap_suites.DIFFERS, *(pattern for pattern, _ in tap_suites.LEFT_OUT)]:
        assert any(f"`{part}" in text for part in name.split("/")), name
