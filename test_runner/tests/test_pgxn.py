"""pgxn/: the cached builds of PostgreSQL and what the patch series changes.

PostgreSQL's own suites run by `pgxn/pg selfcheck`; here is what they do not
see. The first test that needs a build makes it, which takes minutes once.
"""

import os
import pwd
import queue
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from harness.cluster import NO_CHECKSUMS, PG_MAJOR, PG_MAJORS, freeze

REPO = Path(__file__).resolve().parents[2]
PG = REPO / "pgxn" / "pg"
DEADLINE_S = 180


def pg(*args, check=True, **env):
    done = subprocess.run(
        [str(PG), *map(str, args)],
        env={**os.environ, **env},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    if check:
        assert done.returncode == 0, done.stderr
    return done


def wait_until(condition, what):
    end = time.monotonic() + DEADLINE_S
    while not condition():
        assert time.monotonic() < end, f"not within {DEADLINE_S} s: {what}"
        time.sleep(0.02)


@pytest.fixture(scope="session")
def built():
    pg("build", "all")
    return {variant: Path(pg("prefix", variant).stdout.strip()) for variant in ("patched", "stock")}


# --- the cache -------------------------------------------------------------


@pytest.mark.parametrize("major", PG_MAJORS)
@pytest.mark.slow
def test_series_applies_without_fuzz(major):
    pg("check-patches", OGEL_PG_MAJOR=str(major))


def test_all_versions_have_the_same_patches():
    assert len({(REPO / f"pgxn/patches/{major}/series").read_text() for major in PG_MAJORS}) == 1


def test_an_unknown_major_version_is_refused():
    refused = pg("prefix", "patched", check=False, OGEL_PG_MAJOR="16")
    assert refused.returncode != 0 and "one of: 18 17" in refused.stderr


def test_repeated_build_compiles_nothing(built, tmp_path):
    for tool in ("make", "tar", "patch"):
        (tmp_path / tool).symlink_to("/bin/false")
    without_tools = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    pg("build", "all", **without_tools)
    pg("manifest", tmp_path / "pg.json", **without_tools)
    assert built["patched"].name in (tmp_path / "pg.json").read_text()


@pytest.fixture
def other_cache(built, tmp_path):
    """Environment of an empty cache that needs no network."""
    version = subprocess.check_output([built["stock"] / "bin" / "pg_config", "--version"], text=True).split()[1]
    source = next((built["patched"].parents[1] / "src").glob(f"postgresql-{version}-*.tar.*"))
    return {"OGEL_CACHE_DIR": str(tmp_path / "cache"), "OGEL_PG_TARBALL": str(source)}


@pytest.mark.parametrize("how", [pytest.param(signal.SIGINT, marks=pytest.mark.heavy), pytest.param(signal.SIGTERM, marks=pytest.mark.heavy), signal.SIGKILL])
@pytest.mark.slow
def test_interrupted_build_leaves_no_installation(other_cache, how):
    cache = Path(other_cache["OGEL_CACHE_DIR"])
    log = cache / "log" / f"build-{PG_MAJOR}-stock.log"
    building = subprocess.Popen(
        [str(PG), "build", "stock"],
        env={**os.environ, **other_cache},
        stdin=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        # A shell ignores SIGINT in background jobs; a person's terminal does not.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),
        start_new_session=True,
    )
    try:
        wait_until(lambda: log.exists() and "checking for" in log.read_text(), "configure runs")
        building.send_signal(how)
        assert building.wait(DEADLINE_S) != 0
    finally:
        if building.poll() is None:
            os.killpg(building.pid, signal.SIGKILL)  # it would take the processors from all tests that follow
    assert list((cache / "pg").iterdir()) == []
    assert "not built" in pg("prefix", "stock", check=False, **other_cache).stderr
    wait_until(lambda: processes_below(cache) == [], "the compile jobs are gone too")
    if how != signal.SIGKILL:
        assert list((cache / "build").iterdir()) == []


def processes_below(folder):
    found = []
    for proc in Path("/proc").glob("[0-9]*"):
        try:
            if Path(os.readlink(proc / "cwd")).is_relative_to(folder):
                found.append(proc.name)
        except OSError:
            pass
    return found


def test_wrong_tarball_is_refused(other_cache, tmp_path):
    damaged = tmp_path / "postgresql.tar.bz2"
    content = bytearray(Path(other_cache["OGEL_PG_TARBALL"]).read_bytes())
    content[-1000] ^= 1
    damaged.write_bytes(content)
    refused = pg("fetch", check=False, **{**other_cache, "OGEL_PG_TARBALL": str(damaged)})
    assert refused.returncode != 0
    assert "SHA-256" in refused.stderr or f"not a PostgreSQL {PG_MAJOR}" in refused.stderr
    assert not (Path(other_cache["OGEL_CACHE_DIR"]) / "src" / f"current-{PG_MAJOR}").exists()


def test_template_is_a_cleanly_stopped_cluster(built, tmp_path):
    template = pg("template").stdout.strip()
    data = tmp_path / "data"
    data.mkdir()
    subprocess.run(["tar", "--zstd", "-xf", template, "-C", str(data)], check=True)
    control = subprocess.run(
        [str(built["stock"] / "bin" / "pg_controldata"), str(data)], check=True, capture_output=True, text=True
    ).stdout
    values = {k.strip(): v.strip() for k, _, v in (line.partition(":") for line in control.splitlines())}
    assert values["Database cluster state"] == "shut down"
    assert values["Data page checksum version"] == "0"
    segments = [p.name for p in (data / "pg_wal").iterdir() if p.is_file()]
    assert segments == [values["Latest checkpoint's REDO WAL file"]]
    # Right behind the segment's 40-byte header.
    assert int(values["Latest checkpoint location"].split("/")[1], 16) % (16 << 20) == 40


# --- the patches -----------------------------------------------------------


class Server:
    """A local cluster, run as the unprivileged user when the tests run as root."""

    def __init__(self, prefix, settings):
        self.bin = prefix / "bin"
        self.home = Path(tempfile.mkdtemp(prefix="pgxn-"))
        self.data = self.home / "data"
        self.user = os.environ.get("OGEL_RUN_USER", "ogel") if os.geteuid() == 0 else None
        self.others = []
        if self.user:
            shutil.chown(self.home, self.user)
        self.run("initdb", *NO_CHECKSUMS, "-D", self.data, "-U", "postgres", "-A", "trust", "--no-sync", "--no-locale")
        with open(self.data / "postgresql.conf", "a") as conf:
            conf.write(f"listen_addresses = ''\nunix_socket_directories = '{self.home}'\n{settings}\n")
        self.start()

    def command(self, program, *args):
        return [str(self.bin / program), *map(str, args)]

    def popen(self, *command, **kwargs):
        if self.user:
            entry = pwd.getpwnam(self.user)
            kwargs.update(user=entry.pw_uid, group=entry.pw_gid, extra_groups=[])
        env = {"PGHOST": str(self.home), "PGUSER": "postgres", "PGDATABASE": "postgres", "PATH": os.environ["PATH"]}
        env.update(kwargs.pop("env", {}))
        process = subprocess.Popen(
            command, env=env, cwd=self.home, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, text=True, **kwargs
        )
        self.others.append(process)
        return process

    def run(self, program, *args):
        process = self.popen(*self.command(program, *args), stdout=subprocess.PIPE)
        output, _ = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == 0, output
        return output.strip()

    def start(self, **kwargs):
        # pg_ctl's output goes to a file: the postmaster inherits it.
        starting = self.popen(
            *self.command("pg_ctl", "-D", self.data, "-w", "-l", self.home / "log", "start"),
            stdout=subprocess.DEVNULL,
            **kwargs,
        )
        assert starting.wait(DEADLINE_S) == 0, (self.home / "log").read_text()

    def stop(self, mode):
        self.run("pg_ctl", "-D", self.data, "-w", "-m", mode, "stop")

    def sql(self, *statements):
        return self.run("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", *(a for s in statements for a in ("-c", s)))

    def session(self, *statements):
        """A client whose statements may block."""
        arguments = [a for s in statements for a in ("-c", s)]
        return self.popen(*self.command("psql", "-XAtq", *arguments), stdout=subprocess.PIPE)

    def destroy(self):
        for process in self.others:
            if process.poll() is None:
                process.send_signal(signal.SIGKILL)
                process.wait()
        if (self.data / "postmaster.pid").exists():
            self.stop("immediate")
        shutil.rmtree(self.home)


@pytest.fixture
def plain(built):
    server = Server(built["patched"], "full_page_writes = off\nautovacuum = off\nfsync = off")
    yield server
    server.destroy()


def test_replay_restores_command_ids(plain):
    plain.sql(
        "CREATE EXTENSION pageinspect",
        "CREATE TABLE t (a int)",
        "CHECKPOINT",
        "BEGIN; INSERT INTO t VALUES (1); INSERT INTO t VALUES (2), (3); UPDATE t SET a = 4 WHERE a = 1; COMMIT",
    )
    ids = "SELECT string_agg(t_field3::text, ' ' ORDER BY lp) FROM heap_page_items(get_raw_page('t', 0))"
    before = plain.sql(ids)
    plain.stop("immediate")
    plain.start()
    assert plain.sql(ids) == before
    # Tuple 1 was inserted and updated by one transaction: a combo command id.
    assert before.split() == ["0", "1", "1", "2"]


def test_replay_restores_the_token_of_an_upsert(plain):
    plain.sql(
        "CREATE EXTENSION pageinspect",
        "CREATE SEQUENCE calls",
        # The second call, for the index entry, comes when the row is there on trial.
        """CREATE FUNCTION slow_key(k int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS
           'BEGIN IF nextval(''calls'') = 2 THEN PERFORM pg_sleep(60); END IF; RETURN k; END'""",
        "CREATE TABLE t (k int)",
        "CREATE UNIQUE INDEX ON t (slow_key(k))",
        "CHECKPOINT",
    )
    plain.session("INSERT INTO t VALUES (1) ON CONFLICT (slow_key(k)) DO NOTHING")
    wait_until(lambda: plain.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1", "it waits")
    token = "SELECT t_ctid FROM heap_page_items(get_raw_page('t', 0))"
    before = plain.sql("CREATE TABLE committed ()", token)
    assert before.endswith(",65534)")
    plain.stop("immediate")
    plain.start()
    assert plain.sql(token) == before


def test_replay_restores_the_vacuum_cycle_of_a_split(plain):
    plain.sql(
        "CREATE EXTENSION pageinspect",
        "CREATE TABLE t (id int)",
        "INSERT INTO t SELECT g * 10 FROM generate_series(1, 5000) g",
        "CREATE INDEX i ON t (id) WITH (fillfactor = 100)",
        "DELETE FROM t WHERE id % 1000 = 0",
        "CHECKPOINT",
    )
    # A cursor holds a page in the middle of the index, and VACUUM waits there.
    plain.session(
        "SET enable_seqscan = off; SET enable_bitmapscan = off; BEGIN; DECLARE c CURSOR FOR SELECT id FROM t WHERE id > 20000 ORDER BY id",
        "FETCH 1 FROM c",
        "SELECT pg_sleep(60)",
    )
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = '{}'"
    wait_until(lambda: plain.sql(waiting.format("PgSleep")) == "1", "the cursor has its page")
    plain.session("VACUUM (INDEX_CLEANUP ON) t")
    wait_until(lambda: plain.sql(waiting.format("BufferPin")) == "1", "VACUUM waits for the cursor")
    plain.sql("INSERT INTO t VALUES (40001)")
    cycles = """
        SELECT string_agg(encode(substr(get_raw_page('i', block), 8191, 2), 'hex'), ' ' ORDER BY block)
        FROM generate_series(1, pg_relation_size('i') / 8192 - 1) block"""
    before = plain.sql(cycles).split()
    assert len([cycle for cycle in before if cycle != "0000"]) == 2, "both halves"
    plain.stop("immediate")
    plain.start()
    assert plain.sql(cycles).split() == before


def test_page_that_becomes_all_visible_gets_a_new_lsn(plain):
    plain.sql("CREATE EXTENSION pageinspect", "CREATE TABLE t AS SELECT 1 AS a")
    page = "SELECT lsn, flags & 4 FROM page_header(get_raw_page('t', 0))"
    lsn, all_visible = plain.sql(page).split("|")
    assert all_visible == "0"
    plain.sql("VACUUM (DISABLE_PAGE_SKIPPING, FREEZE FALSE) t")
    new_lsn, all_visible = plain.sql(page).split("|")
    assert all_visible == "4"
    assert new_lsn != lsn


def test_what_vacuum_repairs_in_a_visibility_map_is_logged(plain):
    plain.sql("CREATE EXTENSION pg_visibility", "CREATE TABLE t (a int)", "INSERT INTO t VALUES (1)", "VACUUM t")
    map_file = plain.data / (plain.sql("SELECT pg_relation_filepath('t')") + "_vm")
    # The page is no longer all-visible, but the map says so.
    plain.sql("INSERT INTO t VALUES (2)")
    plain.stop("fast")
    with open(map_file, "r+b") as file:
        file.seek(24)
        assert file.read(1) == b"\0"
        file.seek(24)
        file.write(b"\x03")
    plain.start()
    holder = plain.session("BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT pg_current_xact_id()", "SELECT pg_sleep(60)")
    wait_until(lambda: plain.sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1", "an old transaction runs")
    plain.sql("INSERT INTO t VALUES (3)")
    plain.sql("VACUUM (DISABLE_PAGE_SKIPPING) t")
    assert plain.sql("SELECT all_visible FROM pg_visibility_map('t', 0)") == "f"
    # The map's page as before: only WAL, flushed by a commit, can repair it now.
    plain.sql("CREATE TABLE other ()")
    holder.kill()
    plain.stop("immediate")
    with open(map_file, "r+b") as file:
        file.seek(24)
        file.write(b"\x03")
    plain.start()
    assert plain.sql("SELECT all_visible FROM pg_visibility_map('t', 0)") == "f"


def test_there_are_as_many_locks_as_fit_again_and_again(plain):
    """Elements of the lock table that were never used are found, and those that were used come back."""
    take_all = """
        DO $$ DECLARE n int := 0; BEGIN
            LOOP PERFORM pg_advisory_lock(n); n := n + 1; END LOOP;
        EXCEPTION WHEN out_of_memory THEN RAISE NOTICE 'locks: %', n; END $$"""
    output = plain.sql(*[take_all, "SELECT pg_advisory_unlock_all()"] * 3)
    first, *later = [int(line.rpartition(" ")[2]) for line in output.splitlines() if "locks:" in line]
    promised = 64 * int(plain.sql("SHOW max_connections"))
    assert first >= promised and later == [first] * 2


@pytest.fixture
def clients_socket():
    """A socket that outlives the server, and what the server is started with to have it."""
    with socket.create_server(("127.0.0.1", 0), backlog=100) as listener:
        number = listener.fileno()
        yield listener, {"pass_fds": [number], "env": {"OGEL_LISTEN_FD": str(number)}}


def test_clients_wait_while_the_server_is_away(plain, clients_socket):
    listener, lent = clients_socket
    address = f"host=127.0.0.1 port={listener.getsockname()[1]} user=postgres dbname=postgres client_encoding=utf8"

    def client():
        with psycopg.connect(address) as connection:
            return connection.execute("SHOW accept_clients").fetchone()

    def waits(answer):
        time.sleep(0.3)
        return not answer.done()

    with ThreadPoolExecutor() as pool:
        plain.stop("fast")
        answer = pool.submit(client)
        assert waits(answer), "nobody is there"
        plain.start(**lent)
        assert answer.result(DEADLINE_S) == ("on",)

        with open(plain.data / "postgresql.conf", "a") as conf:
            conf.write("accept_clients = off\n")
        plain.run("pg_ctl", "-D", plain.data, "reload")
        wait_until(lambda: plain.sql("SHOW accept_clients") == "off", "a new session knows of it")
        answer = pool.submit(client)
        assert waits(answer), "the server is there, and lets nobody in"
        plain.stop("fast")
        with open(plain.data / "postgresql.conf", "a") as conf:
            conf.write("accept_clients = on\n")
        assert waits(answer), "it is not told that the server stops"
        plain.start(**lent)
        assert answer.result(DEADLINE_S) == ("on",)


def test_nobody_but_the_server_gets_the_socket_of_its_clients(plain, clients_socket):
    listener, lent = clients_socket
    plain.stop("fast")
    plain.start(**lent)
    inode = os.stat(f"/proc/self/fd/{listener.fileno()}").st_ino
    postmaster = int((plain.data / "postmaster.pid").read_text().split()[0])

    def has_it(process):
        links = [os.readlink(path) for path in Path(f"/proc/{process}/fd").iterdir()]
        return f"socket:[{inode}]" in links

    assert has_it(postmaster)
    backend = plain.session("COPY (SELECT pg_sleep(60)) TO PROGRAM 'env > environment; ls -l /proc/self/fd > descriptors; cat'")
    wait_until(lambda: (plain.data / "descriptors").exists() and (plain.data / "descriptors").stat().st_size, "the program runs")
    children = Path(f"/proc/{postmaster}/task/{postmaster}/children").read_text().split()
    assert len(children) > 4 and not any(has_it(child) for child in children)
    assert str(inode) not in (plain.data / "descriptors").read_text()
    assert "OGEL_LISTEN_FD" not in (plain.data / "environment").read_text()
    backend.kill()


@pytest.mark.parametrize("number", ["", "x", "0", "99"])
@pytest.mark.slow
def test_a_socket_that_does_not_listen_is_refused(plain, number):
    plain.stop("fast")
    refused = plain.popen(
        *plain.command("postgres", "-D", plain.data), stdout=subprocess.PIPE, env={"OGEL_LISTEN_FD": number}
    )
    said, _ = refused.communicate(timeout=DEADLINE_S)
    assert refused.returncode == 1 and f"OGEL_LISTEN_FD={number} is not a listening TCP/IP socket" in said, said


QUORUM_SETTINGS = """
shared_preload_libraries = '{module}'
synchronous_standby_names = 'quorum'
synchronous_commit = local
wal_level = logical
wal_sender_timeout = 0
autovacuum = off
fsync = off
"""


class QuorumServer(Server):
    """A server with quorum_commit; pg_receivewal plays the quorum."""

    def receive(self, slot, name):
        folder = self.home / name
        folder.mkdir()
        if self.user:
            shutil.chown(folder, self.user)
        return self.popen(
            *self.command("pg_receivewal", "-D", folder, "--synchronous", "--no-loop", "-S", slot),
            env={"PGAPPNAME": "quorum"},
            stdout=subprocess.DEVNULL,
        )

    def count(self, condition):
        return int(self.sql(f"SELECT count(*) FROM pg_stat_activity WHERE {condition}"))

    def wait_for_waiters(self, number):
        wait_until(lambda: self.count("wait_event = 'SyncRep'") == number, f"{number} commits wait")


@pytest.fixture
def quorum(built, tmp_path_factory):
    work = tmp_path_factory.mktemp("quorum_switch")
    shutil.copytree(REPO / "pgxn" / "modules" / "quorum_switch", work, dirs_exist_ok=True)
    config = built["patched"] / "bin" / "pg_config"
    subprocess.run(["make", "-s", "-C", str(work), f"PG_CONFIG={config}"], check=True, capture_output=True)
    library = Path(tempfile.mkdtemp(prefix="pgxn-lib-"))
    library.chmod(0o755)
    shutil.copy(work / "quorum_switch.so", library)
    server = QuorumServer(built["patched"], QUORUM_SETTINGS.format(module=library / "quorum_switch"))
    server.sql("SELECT pg_create_physical_replication_slot('quorum', true)")
    server.sql("SELECT pg_create_physical_replication_slot('other', true)")
    yield server
    server.destroy()
    shutil.rmtree(library)


def test_only_the_quorum_ends_a_commit_wait(quorum):
    # From the first moment on, at synchronous_commit = local, with nobody attached.
    commit = quorum.session("CREATE TABLE t (a int)")
    dropped = quorum.session("CREATE TABLE dropped (a int)")
    quorum.wait_for_waiters(2)
    quorum.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query LIKE 'CREATE TABLE t %'")
    quorum.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query LIKE 'CREATE TABLE dropped%'")
    assert quorum.count("wait_event = 'SyncRep'") == 2
    assert quorum.sql("SELECT pg_current_wal_flush_lsn()") == "0/0"
    assert quorum.sql("SELECT count(*) FROM pg_class WHERE relname IN ('t', 'dropped')") == "0"
    quorum.receive("quorum", "true")
    output, _ = commit.communicate(timeout=DEADLINE_S)
    assert (commit.returncode, output) == (0, "")
    dropped.communicate(timeout=DEADLINE_S)
    assert quorum.sql("SELECT count(*) FROM pg_class WHERE relname IN ('t', 'dropped')") == "2"


def test_a_standby_cannot_pose_as_the_quorum(quorum):
    receiver = quorum.receive("quorum", "true")
    quorum.sql("CREATE TABLE t (a int)")
    freeze(receiver.pid)
    commit = quorum.session("INSERT INTO t VALUES (1)")
    quorum.wait_for_waiters(1)
    # The right name, and it confirms all that it gets; but another slot.
    quorum.receive("other", "impostor")
    others = "SELECT sync_state FROM pg_stat_replication r JOIN pg_replication_slots ON active_pid = pid WHERE slot_name = 'other'"
    wait_until(lambda: quorum.sql(others) != "", "the impostor is attached")
    assert quorum.sql(others) == "async"
    assert quorum.count("wait_event = 'SyncRep'") == 1
    # It got nothing that the quorum does not have.
    ahead = "SELECT count(*) FROM pg_stat_replication WHERE sent_lsn > pg_current_wal_flush_lsn() AND sync_state = 'async'"
    assert quorum.sql(ahead) == "0"
    receiver.send_signal(signal.SIGCONT)
    output, _ = commit.communicate(timeout=DEADLINE_S)
    assert (commit.returncode, output) == (0, "")


def test_two_phase_waits_although_commits_are_asynchronous(quorum):
    receiver = quorum.receive("quorum", "true")
    quorum.sql("CREATE TABLE t (a int)", "ALTER SYSTEM SET synchronous_commit = off")
    quorum.sql("ALTER SYSTEM SET max_prepared_transactions = 2")
    quorum.stop("fast")
    receiver.wait(DEADLINE_S)
    quorum.start()
    quorum.sql("INSERT INTO t VALUES (1)")
    prepare = quorum.session("BEGIN", "INSERT INTO t VALUES (2)", "PREPARE TRANSACTION 'x'")
    quorum.wait_for_waiters(1)
    quorum.receive("quorum", "again")
    output, _ = prepare.communicate(timeout=DEADLINE_S)
    assert output == ""


def test_wal_readers_see_only_what_the_quorum_has(quorum):
    receiver = quorum.receive("quorum", "true")
    quorum.sql("CREATE TABLE t (a int)", "SELECT pg_create_logical_replication_slot('logical', 'test_decoding')")
    freeze(receiver.pid)
    commit = quorum.session("INSERT INTO t VALUES (7)")
    quorum.wait_for_waiters(1)
    changes = "SELECT count(*) FROM pg_logical_slot_peek_changes('logical', NULL, NULL) WHERE data LIKE '%INSERT%'"
    assert quorum.sql(changes) == "0"
    flushed = "SELECT pg_current_wal_flush_lsn() < pg_current_wal_insert_lsn()"
    assert quorum.sql(flushed) == "t"
    # A streaming subscriber is woken when the quorum answers, not by a timer.
    subscriber = quorum.popen(
        *quorum.command("pg_recvlogical", "-S", "logical", "--start", "--no-loop", "-f", "-", "-d", "postgres"),
        stdout=subprocess.PIPE,
    )
    wait_until(lambda: quorum.sql("SELECT active FROM pg_replication_slots WHERE slot_name = 'logical'") == "t", "it streams")
    receiver.send_signal(signal.SIGCONT)
    commit.communicate(timeout=DEADLINE_S)
    lines = iter(subscriber.stdout.readline, "")
    assert any("INSERT: a[integer]:7" in line for line in lines)


def test_a_subscriber_gets_every_single_commit_at_once(quorum):
    """Nobody else writes, so nobody else would wake a walsender that has missed the quorum's answer: its subscriber's next report does, 10 s
    later. The moment in which it can miss it is short, hence the number."""
    quorum.receive("quorum", "true")
    quorum.sql("CREATE TABLE t (a int)", "SELECT pg_create_logical_replication_slot('logical', 'test_decoding')")
    subscriber = quorum.popen(
        *quorum.command("pg_recvlogical", "-S", "logical", "--start", "--no-loop", "-F", "0", "-f", "-", "-d", "postgres"),
        stdout=subprocess.PIPE,
    )
    lines = queue.Queue()
    threading.Thread(target=lambda: [lines.put(line) for line in subscriber.stdout], daemon=True).start()
    with psycopg.connect(host=str(quorum.home), user="postgres", dbname="postgres", autocommit=True) as connection:
        for number in range(1000):
            connection.execute(f"INSERT INTO t VALUES ({number})")
            while f"INSERT: a[integer]:{number}\n" not in lines.get(timeout=5):
                pass


def test_a_sequence_value_is_safe_whoever_has_logged_it(quorum):
    receiver = quorum.receive("quorum", "true")
    quorum.sql("CREATE SEQUENCE s", "CREATE SEQUENCE cached CACHE 10")
    freeze(receiver.pid)
    # The first logs 32 values ahead; the second takes one of them. Were that WAL lost, others would get both again.
    sessions = [quorum.session("SELECT nextval('s')")]
    quorum.wait_for_waiters(1)
    sessions.append(quorum.session("SELECT nextval('s')"))
    quorum.wait_for_waiters(2)
    # A value that was cached by a transaction which nobody waited for.
    value = "SELECT nextval('cached')"
    sessions.append(quorum.session("BEGIN", value, "ROLLBACK", value))
    quorum.wait_for_waiters(3)
    receiver.send_signal(signal.SIGCONT)
    assert [session.communicate(timeout=DEADLINE_S)[0] for session in sessions] == ["1\n", "2\n", "1\n2\n"]


def test_immediate_stop_ends_the_wait(quorum):
    commit = quorum.session("CREATE TABLE t (a int)")
    quorum.wait_for_waiters(1)
    quorum.stop("immediate")
    output, _ = commit.communicate(timeout=DEADLINE_S)
    assert commit.returncode != 0, output
