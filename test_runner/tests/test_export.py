"""The way out: stock PostgreSQL starts from what `ogel export` writes, or follows with it, and has everything."""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from harness import runbooks
from harness.api import Api
from harness.bank import Bank
from harness.chaos import seed_from_environment
from harness.cluster import RELEASE, ROOT, Cluster, lsn, pg_manifest, wait_until
from harness.exported import OWNER, Exported, assert_same_dump, export, held, stock
from harness.postgres_user import unprivileged
from suites.pagecheck import regression, sampled

VARIETY = """
CREATE TABLE things (id serial PRIMARY KEY, name text, spot point, tags int[], long text);
INSERT INTO things (name, spot, tags, long) SELECT md5(i::text), point(i, i % 7), ARRAY[i % 13, i % 17],
    CASE WHEN i % 500 = 0 THEN (SELECT string_agg(md5((i * j)::text), '') FROM generate_series(1, 900) j) END
    FROM generate_series(1, 6000) i;
CREATE INDEX ON things (name); CREATE INDEX ON things USING hash (name); CREATE INDEX ON things USING gist (spot);
CREATE INDEX ON things USING gin (tags); CREATE INDEX ON things USING brin (id);
DELETE FROM things WHERE id % 3 = 0;
CREATE TABLE empty (a int);
SELECT lo_from_bytea(0, 'a large object');
CREATE ROLE reader LOGIN PASSWORD 'secret'; GRANT SELECT ON things TO reader;
"""


@pytest.fixture(scope="module")
def shop() -> Iterator[Cluster]:
    """A cluster that asks for tokens, with some of everything in it."""
    cluster = Cluster({"shared_buffers": "2MB", "max_prepared_transactions": "3", "wal_level": "logical"})
    try:
        settings = ["work_mem=7MB", "session_preload_libraries=auto_explain", "recovery_end_command=true"]
        cluster.up("--auth", *(f"--pg-setting={setting}" for setting in settings))
        cluster.sql(VARIETY)
        cluster.sql("VACUUM things")
        yield cluster
    finally:
        cluster.remove()


def compare_moments(cluster: Cluster, moments: list[str]) -> None:
    for number, moment in enumerate(moments):
        name = f"moment-{number}"
        with export(cluster, name, "--at", moment).running() as copy:
            cluster.ogel("branch", "create", name, "--at", moment, "--parent-passwords")
            lines = assert_same_dump(cluster.url(name), copy.conninfo)
            copy.check()
        print(f"{moment}: {copy.report['size_bytes'] >> 20} MB, {lines} lines of the dump are the same", flush=True)
        cluster.ogel("branch", "delete", name, "--yes")
        shutil.rmtree(copy.folder)


def test_stock_boots_a_random_moment_while_others_write(shop: Cluster):
    seed = seed_from_environment()
    bank = Bank(shop, seed).create().start()
    try:
        begin = lsn(shop.sql("SELECT pg_current_wal_insert_lsn()::text")[0][0])
        bank.wait_for_commits(30)
        end = lsn(shop.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])
        moment = random.Random(seed).randrange(begin, end)
        compare_moments(shop, [f"{moment >> 32:X}/{moment & 0xFFFFFFFF:X}"])
    finally:
        bank.stop()


@pytest.mark.heavy
@pytest.mark.timeout(3600)
def test_stock_boots_random_moments_of_the_regression_suite(make_cluster: Callable[..., Cluster]):
    """Its end and random moments within it; MOMENTS says how many in all."""
    seed = seed_from_environment()
    cluster = make_cluster(max_prepared_transactions="10").up()
    bank = Bank(cluster, seed, clients=1).create().start()
    try:
        with sampled(cluster, every_s=0.25) as moments:
            regression(cluster)
        end = cluster.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0]
        count = min(int(os.environ.get("MOMENTS") or 10) - 1, len(moments))
        compare_moments(cluster, [end, *random.Random(seed).sample(moments, count)])
    finally:
        bank.stop()


@pytest.mark.heavy
@pytest.mark.timeout(3600)
def test_stock_follows_the_regression_suite_from_within(make_cluster: Callable[..., Cluster]):
    """Every kind of record is replayed: first over pages that have it already, then as it is written."""
    cluster = make_cluster(max_prepared_transactions="10").up()
    begin = random.Random(seed_from_environment()).randrange(60 << 20, 200 << 20)
    with ThreadPoolExecutor() as pool, cluster.connect() as watcher:
        suite = pool.submit(regression, cluster)
        query = "SELECT pg_current_wal_insert_lsn() - '0/0' > %s"
        wait_until(lambda: watcher.execute(query, [begin]).fetchone() == (True,), "the suite is under way", 1800)
        with export(cluster, "follower", "--follow").running() as follower:
            suite.result()
            # Only a branch has its unlogged tables empty and its sequences ahead, as a promoted server has.
            cluster.ogel("branch", "create", "end", "--parent-passwords")
            follower.catch_up(cluster)
            follower.promote()
            lines = assert_same_dump(cluster.url("end"), follower.conninfo)
            follower.check()
    print(f"followed from {follower.report['lsn']}: {lines} lines of the dump are the same")


def test_the_copy_is_a_cluster_of_its_own_and_says_what_it_needs(shop: Cluster):
    shop.ogel("branch", "create", "own")
    with shop.connect("own") as connection, shop.connect("own") as other:
        for statement in [
            "CREATE EXTENSION ogel; CREATE EXTENSION hstore; CREATE EXTENSION citext; DROP EXTENSION citext",
            "VACUUM FULL pg_extension, pg_class",
            'CREATE TABLE names (name text COLLATE "de-x-icu" PRIMARY KEY)',
            "CREATE DATABASE swedish TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE'",
            "CREATE UNLOGGED TABLE scratch (a int PRIMARY KEY); INSERT INTO scratch VALUES (1)",
            "SELECT pg_create_logical_replication_slot('listener', 'pgoutput')",
            "BEGIN; INSERT INTO empty VALUES (1); PREPARE TRANSACTION 'later'",
        ]:
            connection.execute(statement)
        other.execute("BEGIN; INSERT INTO empty VALUES (2); CREATE EXTENSION ltree")
        connection.execute("INSERT INTO empty VALUES (3)")
        copy = export(shop, "own", branch="own")
        ((identifier,),) = connection.execute("SELECT system_identifier FROM pg_control_system()").fetchall()
        ((german,),) = connection.execute("SELECT collversion FROM pg_collation WHERE collname = 'de-x-icu'").fetchall()
    shop.ogel("compute", "stop", "own")
    needs = copy.report["needs"]
    assert [(one["name"], one["databases"]) for one in needs["extensions"]] == [
        ("hstore", ["postgres"]),
        ("ogel", ["postgres"]),
    ]
    locales = {(one["provider"], one["name"]): one["version"] for one in needs["locales"]}
    assert set(locales) == {("icu", "de"), ("icu", "sv-SE"), ("libc", "C.UTF-8")} and locales["icu", "de"] == german
    assert not [path for path in copy.folder.rglob("*") if "ogel" in path.name or "unfinished" in path.name]
    with copy.running():
        assert "was shut down at" in copy.log() and "redo" not in copy.log()
        assert copy.sql("SELECT system_identifier FROM pg_control_system()") != [(identifier,)]
        names = ["max_logical_replication_workers", "session_preload_libraries", "listen_addresses", "work_mem"]
        assert [copy.sql(f"SHOW {name}")[0][0] for name in names] == ["0", "", "", "7MB"]
        assert copy.sql("SHOW recovery_end_command") == [("",)]
        assert copy.sql("SELECT slot_name FROM pg_replication_slots") == []
        copy.sql("COMMIT PREPARED 'later'")
        copy.sql("DROP EXTENSION ogel; INSERT INTO scratch VALUES (1); INSERT INTO empty VALUES (4)")
        copy.stop("immediate")
        copy.start()
        assert copy.sql("SELECT a FROM empty ORDER BY a") == [(1,), (3,), (4,)]
    shop.ogel("branch", "delete", "own", "--yes")


def test_a_project_is_exported_as_it_was_before_a_reset(shop: Cluster):
    made = shop.ogel("project", "create", "second")
    defaults = {"default_endpoint_settings": {"pg_settings": {"work_mem": "9MB"}}}
    Api(shop).ask("PATCH", f"/projects/{made['project']['id']}", {"project": defaults})
    times = []
    with psycopg.connect(made["connection_string"], autocommit=True) as connection:
        database = connection.info.dbname
        for statement in ["CREATE TABLE t (a int)", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)"]:
            connection.execute(statement)
            times.append(connection.execute("SELECT clock_timestamp()").fetchall()[0][0].isoformat())
    shop.ogel("branch", "reset", "main", "-p", "second", "--to", times[0])
    with export(shop, "second", "-p", "second", "--at", times[1]).running() as copy:
        assert copy.sql("SELECT a, current_setting('work_mem') FROM t", database=database) == [(1, "9MB")]


# Commits a row just before the branch stops. The standby receives it only once the script has found that it lags.
LATE_COMMIT = """
standby() { command psql "$FOLLOWER" -XAtqc "$1" -c "${2:-}"; }
ogel() {
  if [ "$1 $2" = "compute stop" ]; then
    end=$(command ogel psql "$BRANCH" -- -XAtc "SELECT pg_logical_emit_message(true, 'end', '')")
    until [ "$(standby "SELECT pg_last_wal_replay_lsn() >= '$end'")" = t ]; do sleep 0.1; done
    standby "ALTER SYSTEM SET primary_conninfo = ''" "SELECT pg_reload_conf()"
    while [ "$(standby "SELECT pid FROM pg_stat_wal_receiver")" ]; do sleep 0.1; done
    command ogel psql "$BRANCH" -- -Xc "INSERT INTO moves VALUES (8)"
  fi
  command ogel "$@"
}
psql() {
  result=$(command psql "$@") || return
  [ "$result" != f ] || standby "ALTER SYSTEM RESET primary_conninfo" "SELECT pg_reload_conf()" >&2
  echo "$result"
}
"""


def cut_over(cluster: Cluster, branch: str, follower: Exported, setup: str = "") -> subprocess.CompletedProcess[str]:
    path = f"{RELEASE}:{pg_manifest()['stock']}/bin:{os.environ['PATH']}"
    env = os.environ | {"PATH": path, "OGEL_DIR": str(cluster.dir), "BRANCH": branch, "FOLLOWER": follower.conninfo}
    steps = setup + runbooks.blocks(ROOT / "docs/export.md")["cut-over"]
    return subprocess.run(["bash", "-euc", steps], env=env, cwd="/", capture_output=True, text=True, timeout=120)


def test_the_follower_of_a_state_that_was_put_aside_is_not_promoted(shop: Cluster):
    """Its position is beyond all that the branch writes after the reset, and it has none of that."""
    shop.ogel("branch", "create", "undone")
    shop.sql("CREATE TABLE mistake AS TABLE things", branch="undone")
    with export(shop, "undone", "--follow", branch="undone").running() as follower:
        shop.ogel("branch", "reset", "undone")
        shop.sql("CREATE TABLE orders ()", branch="undone")
        done = cut_over(shop, "undone", follower)
        assert done.returncode != 0 and "is no standby of undone" in done.stderr, done.stderr
        assert follower.sql("SELECT pg_is_in_recovery()") == [(True,)]
    assert shop.sql("TABLE orders", branch="undone") == []


def test_a_follower_hides_open_transactions_and_is_promoted_as_the_manual_says(shop: Cluster):
    shop.ogel("branch", "create", "leaving")

    def on_branch(query: str) -> None:
        shop.sql(query, branch="leaving")

    on_branch("CREATE TABLE moves (a int PRIMARY KEY); CREATE UNLOGGED TABLE scratch (a int PRIMARY KEY)")
    with shop.connect("leaving") as open_one:
        open_one.execute("BEGIN; INSERT INTO moves VALUES (1); SAVEPOINT s; INSERT INTO moves VALUES (2)")
        on_branch("CHECKPOINT")
        # Replay meets changes of pages that have them already, and of a table that has no file any more.
        on_branch("UPDATE things SET name = upper(name) WHERE id < 900; CREATE TABLE gone AS TABLE things")
        on_branch("DELETE FROM gone WHERE id < 900; DROP TABLE gone; INSERT INTO moves VALUES (3)")
        on_branch("BEGIN; INSERT INTO moves VALUES (4); PREPARE TRANSACTION 'later'")
        follower = export(shop, "follower", "--follow", branch="leaving")
        with follower.running():
            assert follower.sql("SELECT a FROM moves") == [(3,)]
            open_one.execute("COMMIT")
            shop.ogel("compute", "stop", "leaving")
            shop.ogel("compute", "start", "leaving")
            on_branch("COMMIT PREPARED 'later'")
            shop.ogel("compute", "kill", "leaving")
            shop.ogel("compute", "start", "leaving")
            boot_id = follower.folder / "ogel.boot_id"
            follower.stop("immediate")
            follower.start()
            # A crash of the machine can tear pages, which this WAL cannot repair.
            follower.stop("immediate")
            this_boot = Path("/proc/sys/kernel/random/boot_id").read_text()
            boot_id.write_text("an earlier boot")
            with pytest.raises(AssertionError, match="export the branch again"):
                follower.start()
            boot_id.write_text(this_boot)
            follower.start()
            follower.stop("fast")
            boot_id.write_text("an earlier boot")
            # It comes back to much WAL, which takes several messages.
            on_branch("INSERT INTO moves SELECT generate_series(5, 30000)")
            follower.start()
            follower.catch_up(shop, "leaving")
            assert "incorrect resource manager data checksum" not in follower.log()
            on_branch("DELETE FROM moves WHERE a > 6")
            done = cut_over(shop, "leaving", follower, LATE_COMMIT)
            assert done.returncode == 0, done.stderr
            follower.sql("INSERT INTO moves VALUES (7); INSERT INTO scratch VALUES (1)")
            assert follower.sql("SELECT array_agg(a ORDER BY a) FROM moves") == [([1, 2, 3, 4, 5, 6, 7, 8],)]
            follower.check()
    secret = follower.folder / "ogel.pgpass"
    assert secret.stat().st_mode & 0o077 == 0 and (shop.dir / "auth/admin.token").read_text() not in secret.read_text()


def test_a_branch_that_never_ran_is_followed_from_the_checkpoint_of_its_parent(shop: Cluster):
    shop.sql("CREATE TABLE before AS SELECT 1 AS a")
    shop.sql("SELECT pg_switch_wal()")
    shop.sql("INSERT INTO before VALUES (2)")
    shop.ogel("branch", "create", "child", "--parent-passwords")
    shop.sql("INSERT INTO before VALUES (-1)")
    with export(shop, "child", "--follow", branch="child").running() as follower:
        assert follower.sql("SELECT a FROM before ORDER BY a") == [(1,), (2,)]
        shop.sql("INSERT INTO before VALUES (3)", branch="child")
        follower.catch_up(shop, "child")
        assert follower.sql("SELECT a FROM before ORDER BY a") == [(1,), (2,), (3,)]


@pytest.mark.heavy
def test_a_follower_goes_on_after_the_deepest_sleep(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
):
    """The safekeepers have dropped their WAL: once before the export, once under the follower."""
    monkeypatch.setenv("OGEL_IDLE_AFTER_S", "1")
    monkeypatch.setenv("OGEL_IDLE_TIMEOUT_S", "1")
    cluster = make_cluster().up()

    def write_and_sleep(statement: str) -> None:
        cluster.ogel("compute", "start", "main")
        cluster.sql(statement)
        cluster.ogel("compute", "stop", "main")
        wait_until(lambda: not list(cluster.dir.glob("safekeeper-*/**/00000001????????????????")), "no WAL is local")

    write_and_sleep("CREATE TABLE t AS SELECT 1 AS a")
    with export(cluster, "follower", "--follow").running() as follower:
        write_and_sleep("INSERT INTO t VALUES (2)")
        cluster.ogel("compute", "start", "main")
        cluster.sql("INSERT INTO t VALUES (3)")
        follower.catch_up(cluster)
        assert follower.sql("SELECT a FROM t ORDER BY a") == [(1,), (2,), (3,)]


def test_what_cannot_be_exported_is_refused_and_leaves_nothing(shop: Cluster, tmp_path: Path):
    (tmp_path / "thesis.tex").write_text("years of work")
    new = str(tmp_path / "new")
    for words, says in [
        (["main", str(tmp_path)], "is not empty"),
        (["main", str(tmp_path / "thesis.tex")], "as the export directory"),
        (["main", f"{new}/..", "--at", "FF/0"], "as the export directory"),
        (["main", f"{new}/../../{tmp_path.name}", "--at", "FF/0"], "as the export directory"),
        (["mian", new], "there is no branch"),
        (["main", new, "--at", "FF/0"], "is in the future"),
        (["main", new, "--at", "2001-01-01T00:00Z"], "before the retained history"),
        (["main", new, "--at", "5 minutes ago", "--follow"], "cannot be used with"),
        (["main", new, "--owner", "root"], "root"),
    ]:
        done = shop.run("export", *words)
        assert done.returncode != 0 and says in done.stderr, (words, done.stderr)
        assert [path.name for path in tmp_path.iterdir()] == ["thesis.tex"]
    config = shop.config()
    ids = ["--tenant", config["tenant"], "--timeline", config["branches"][0]["timeline"]]
    command = [RELEASE / "compute", "export", new, *ids, "--pageserver", f"127.0.0.1:{config['pageserver']['pg_port']}"]
    foreign = shop.ogel("token", "--key", str(shop.dir / "auth/key"), "--tenant", "ee" * 16)["token"]
    done = subprocess.run(command, env=os.environ | {"OGEL_AUTH_TOKEN": foreign}, capture_output=True, text=True)
    assert done.returncode == 1 and "does not allow" in done.stderr and not Path(new).exists(), done.stderr


def held_export(cluster: Cluster, folder: Path):
    return held([RELEASE / "ogel", "--dir", cluster.dir, "--json", "export", "main", folder, *OWNER], folder)


def leases(cluster: Cluster) -> list[str]:
    return list(cluster.http("pageserver", cluster.timeline_path())["leases"])


@pytest.fixture(scope="module")
def forgetful() -> Iterator[Cluster]:
    """A cluster that keeps no history."""
    cluster = Cluster()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("OGEL_RETENTION_S", "0")
            cluster.up()
        yield cluster
    finally:
        cluster.remove()


def test_an_export_outlasts_its_history_and_its_pageserver(forgetful: Cluster):
    cluster, folder = forgetful, forgetful.dir / "slow"
    cluster.sql("CREATE TABLE t AS SELECT i, 'then' AS state FROM generate_series(1, 5000) i")
    with held_export(cluster, folder) as (process, progress):
        cluster.sql("UPDATE t SET state = 'later'")
        cluster.sql("VACUUM t")
        cluster.sql("CREATE TABLE newer ()")
        path = cluster.timeline_path()
        (held,) = cluster.http("pageserver", path)["leases"].values()

        def is_given_up() -> bool:
            cluster.http("pageserver", f"{path}/checkpoint", "POST")
            return lsn(cluster.http("pageserver", f"{path}/gc", "POST")["cutoff"]) > lsn(held["lsn"])

        wait_until(is_given_up, "the history of the moment is given up")
        cluster.http("pageserver", f"{path}/compact?full=true", "POST")
        cluster.chaos("kill", "pageserver")
        assert any(b"waiting for the pageserver" in line for line in progress)
        cluster.chaos("resume", "pageserver")
        assert process.wait(120) == 0, progress.read()
        report = json.loads(process.communicate()[0])
    assert leases(cluster) == []
    with Exported(folder, report).running() as copy:
        assert copy.sql("SELECT state, count(*) FROM t GROUP BY 1") == [("then", 5000)]


def test_half_an_export_is_no_database(forgetful: Cluster):
    folder = forgetful.dir / "half"
    folder.mkdir(mode=0o750)
    with held_export(forgetful, folder) as (process, progress):
        (folder / "pg_notes.txt").write_text("put there by its owner")
        process.send_signal(signal.SIGINT)
        assert b"interrupted; the partial export in" in progress.read() and process.wait(60) == 1
    (folder / "pg_notes.txt").unlink()
    assert (list(folder.iterdir()), folder.stat().st_mode & 0o777, leases(forgetful)) == ([], 0o750, [])
    with held_export(forgetful, folder):
        assert "contains an export that is in progress" in forgetful.run("export", "main", str(folder)).stderr
    (lease,) = leases(forgetful)
    forgetful.http("pageserver", f"{forgetful.timeline_path()}/lease/{lease}", "DELETE")
    assert not (folder / "global/pg_control").exists()
    with pytest.raises(AssertionError, match="pg_ctl"):
        stock("pg_ctl", "-D", folder, "start", prefix=unprivileged())


def test_a_full_disk_is_told_and_given_back(forgetful: Cluster):
    disk = forgetful.dir / "small"
    disk.mkdir()
    mount = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", disk], capture_output=True, text=True)
    if mount.returncode != 0:
        pytest.skip(f"no tmpfs can be mounted here: {mount.stderr.strip()}")
    try:
        with held_export(forgetful, disk / "copy") as (process, progress):
            (disk / "ballast").write_bytes(b"x" * (40 << 20))
            assert b"No space left on device" in progress.read() and process.wait(60) == 1
        assert "MB are free" in forgetful.run("export", "main", str(disk / "copy")).stderr
        assert [path.name for path in disk.iterdir()] == ["ballast"]
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)
