"""What a compute must not keep, show or go on doing.

Memory of idle sessions, WAL of an idle server, other databases' pages, where storage is.
"""

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from harness.cluster import Cluster, process_status, row, wait_until
from harness.page_proxy import PageProxy
from harness.preload import preloaded


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    settings = {"ogel.file_cache_size": "64MB", "ogel.state_save_interval": "1s"}
    cluster = make_cluster(
        shared_buffers="4MB", autovacuum="off", max_parallel_workers_per_gather="0", wal_level="logical", **settings
    ).up()
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 40000) i")
    return cluster


@pytest.fixture
def stranger(cluster: Cluster) -> Iterator[psycopg.Connection]:
    """A session of a role without any rights."""
    cluster.sql("CREATE ROLE stranger LOGIN PASSWORD 'secret'")
    with cluster.connect(user="stranger", password="secret") as connection:
        yield connection


def own_kb(smaps: str) -> int:
    """Not `Private_Dirty`, which grows by shared buffers when another process that has used them ends."""
    return next(int(line.split()[1]) for line in smaps.splitlines() if line.startswith("Anonymous:"))


@pytest.mark.slow
def test_an_idle_session_gives_memory_back(cluster: Cluster):
    cluster.ogel("compute", "kill", "main")
    cluster.ogel(
        "compute", "start", "main", "--pg-setting", "ogel.hot_pages=0"
    )  # or nothing would have to be asked for
    with cluster.connect() as connection:
        smaps = Path(f"/proc/{connection.info.backend_pid}/smaps_rollup")
        connection.execute("SELECT i FROM t LIMIT 1")
        # The session looks at itself: on a busy machine the memory may be gone before anybody else does.
        count, used = row(connection, "SELECT (SELECT count(*) FROM t), pg_read_file('/proc/self/smaps_rollup')")
        assert count == 40000
        wait_until(lambda: own_kb(smaps.read_text()) < own_kb(used) - 300, "the answers' memory is given back", 30)
        assert connection.execute("SELECT count(*), sum(i) FROM t").fetchone() == (40000, 800020000)


@pytest.mark.slow
def test_an_idle_server_saves_nothing(cluster: Cluster):
    """PostgreSQL notes the running transactions now and then, which is nothing new."""
    cluster.sql("CREATE EXTENSION pg_walinspect")
    saved = """SELECT count(*) FROM pg_get_wal_records_info(%s, pg_current_wal_flush_lsn())
               WHERE resource_manager = 'LogicalMessage'"""
    # The keeper is not in pg_stat_activity: it is found among the postmaster's children.
    ((checkpointer,),) = cluster.sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    found = subprocess.check_output(["pgrep", "-P", process_status(checkpointer)["PPid"], "-f", "ogel state keeper"])
    keeper = int(found)

    def rounds() -> int:
        """The keeper sleeps once after each round, in which it would save."""
        return int(process_status(keeper)["voluntary_ctxt_switches"])

    with cluster.connect() as connection:

        def quiet() -> bool:
            since = row(connection, "SELECT pg_log_standby_snapshot()::text")[0]
            before = rounds()
            wait_until(lambda: rounds() >= before + 2, "the keeper has made a whole round")
            until = row(connection, "SELECT pg_log_standby_snapshot()::text")[0]
            wait_until(
                lambda: (
                    connection.execute("SELECT pg_current_wal_flush_lsn() >= %s::pg_lsn", (until,)).fetchone()
                    == (True,)
                ),
                "that is flushed",
            )
            return connection.execute(saved, (since,)).fetchone() == (0,)

        wait_until(quiet, "the state is not saved any more", 15)


def test_programs_inherit_no_pages(cluster: Cluster):
    """COPY … PROGRAM starts them with the session's open files."""
    cluster.sql("SELECT count(*) FROM t")
    with cluster.connect() as connection:
        connection.execute("SELECT count(*) FROM t")
        assert any(
            "ogel_file_cache" in os.readlink(fd) for fd in Path(f"/proc/{connection.info.backend_pid}/fd").iterdir()
        )
        connection.execute("CREATE TEMP TABLE open_files (name text)")
        connection.execute("COPY open_files FROM PROGRAM 'ls -l /proc/self/fd'")
        assert connection.execute("SELECT name FROM open_files WHERE name ~ '/ogel_'").fetchall() == []


def test_others_need_not_know_where_storage_is(cluster: Cluster, stranger: psycopg.Connection):
    cluster.sql("CREATE EXTENSION ogel")
    assert (
        stranger.execute(
            "SELECT name FROM pg_settings WHERE name IN ('ogel.page_server', 'ogel.tenant', 'ogel.timeline')"
        ).fetchall()
        == []
    )
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        stranger.execute("SHOW ogel.page_server")
    assert stranger.execute("SELECT count(*) FROM ogel.safekeepers").fetchone() == (3,)
    cluster.chaos("kill", "safekeeper-3")
    errors = "SELECT count(error) FROM ogel.safekeepers"
    wait_until(lambda: cluster.sql(errors) == [(1,)], "the superuser sees why a safekeeper is away")
    assert stranger.execute(errors).fetchone() == (0,)


@pytest.mark.slow
def test_the_size_of_a_database_does_not_wait_for_ever(cluster: Cluster):
    """Monitoring asks for it, and an outage is when it is needed."""
    size = cluster.sql("SELECT pg_database_size('postgres')")[0][0]
    assert size > 40 << 20
    cluster.chaos("stop", "pageserver")
    began = time.monotonic()
    try:
        with cluster.connect() as connection, pytest.raises(psycopg.OperationalError, match="does not answer"):
            connection.execute("SELECT pg_database_size('postgres')")
        assert time.monotonic() - began < 30
    finally:
        cluster.chaos("resume", "pageserver")
    assert cluster.sql("SELECT pg_database_size('postgres')")[0][0] >= size


def test_a_statement_that_waits_hears_of_a_new_address(make_cluster: Callable[..., Cluster]):
    """The pageserver has moved while it was asked: all who wait for that page go on at the new address."""
    cluster = make_cluster(
        shared_buffers="4MB", max_parallel_workers_per_gather="0", **{"ogel.file_cache_size": "0"}
    ).up()
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 20000) i")
    state = "SELECT wait_event IN ('OgelPageRead', 'OgelPrefetchedRead') FROM pg_stat_activity WHERE pid = %s"
    with (
        PageProxy(cluster) as old,
        PageProxy(cluster) as new,
        cluster.connect() as watcher,
        ThreadPoolExecutor() as pool,
    ):
        old.divert()
        watcher.execute(state, (0,))
        with cluster.connect() as connection:
            connection.execute("SELECT count(*) FROM t")
            old.silent = "all"
            waiting = pool.submit(lambda: connection.execute("SELECT count(*), sum(i) FROM t").fetchone())
            wait_until(
                lambda: watcher.execute(state, (connection.info.backend_pid,)).fetchone() == (True,),
                "it waits for the pageserver",
            )
            new.divert()
            assert waiting.result(15) == (20000, 200010000), "long before ogel.request_timeout"


# The state keeper, which asks first, hears that there is no answer now.
# Whoever else asks waits, and no signal ends that.
SILENT_NAME = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>
int getaddrinfo(const char *node, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    static int is_first = 0;
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        dlsym(RTLD_NEXT, "getaddrinfo");
    if (node == NULL || strcmp(node, "silent.test") != 0)
        return real(node, service, hints, found);
    is_first |= open("asked", O_CREAT | O_EXCL, 0600) >= 0;
    while (!is_first)
        pause();
    return EAI_AGAIN;
}
"""


@pytest.mark.slow
def test_a_silent_name_server_holds_no_session(
    make_cluster: Callable[..., Cluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """Such a question cannot be cancelled, and the session may hold locks on pages."""
    monkeypatch.setenv("OGEL_PG_MANIFEST", preloaded(tmp_path, SILENT_NAME))
    cluster = make_cluster(
        shared_buffers="16MB", max_parallel_workers_per_gather="0", **{"ogel.file_cache_size": "0"}
    ).up()
    cluster.sql("CREATE TABLE t AS SELECT i, repeat('x', 900) AS filler FROM generate_series(1, 60000) i")
    with PageProxy(cluster) as proxy, cluster.connect() as connection:
        connection.execute("SELECT count(*) FROM t")
        connection.execute("SET statement_timeout = '3s'")
        proxy.divert(host="silent.test")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("SELECT count(*) FROM t")
        proxy.divert()
        connection.execute("SET statement_timeout = '60s'")
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (60000,)


# Nobody hears anything, however long it takes.
SILENT_SERVER = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>
int getaddrinfo(const char *node, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        dlsym(RTLD_NEXT, "getaddrinfo");
    if (node == NULL || strcmp(node, "silent.test") != 0 || (hints != NULL && hints->ai_flags & AI_NUMERICHOST))
        return real(node, service, hints, found);
    open("asked", O_CREAT, 0600);
    for (;;)
        pause();
}
"""


def test_a_stop_waits_for_no_name_server(
    make_cluster: Callable[..., Cluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """Who asks for the pageserver's address is also who saves what the next start needs."""
    monkeypatch.setenv("OGEL_PG_MANIFEST", preloaded(tmp_path, SILENT_SERVER))
    cluster = make_cluster().up()
    cluster.sql("CREATE SEQUENCE s")
    assert cluster.sql("SELECT nextval('s')") == [(1,)]
    with PageProxy(cluster) as proxy, ThreadPoolExecutor() as pool:
        moving = pool.submit(proxy.divert, host="silent.test")
        wait_until(lambda: list(cluster.dir.rglob("asked")), "the name server is asked")
        cluster.ogel("compute", "stop", "main")
        with pytest.raises(psycopg.OperationalError):
            moving.result()  # it would be in force when there is an answer
    cluster.ogel("compute", "start", "main")
    assert cluster.sql("SELECT nextval('s')") == [(2,)], "a server that is killed skips up to 32"


def test_the_dropped_database_is_the_one_that_is_forgotten(cluster: Cluster):
    """Its name changes hands while DROP DATABASE waits for its lock."""

    def connect_to(name: str) -> psycopg.Connection:
        return psycopg.connect(cluster.url()[: -len("postgres")] + name, autocommit=True)

    cluster.sql("CREATE DATABASE b")
    cluster.sql("CREATE DATABASE a")
    with connect_to("a") as connection:
        connection.execute("CREATE SEQUENCE s")
        assert connection.execute("SELECT nextval('s'), nextval('s')").fetchone() == (1, 2)
    # The sequence leaves memory: what is ahead of its WAL is on this compute's disk only.
    cluster.sql("CREATE EXTENSION pg_buffercache")
    cluster.sql(
        "SELECT pg_buffercache_evict(bufferid) FROM pg_buffercache"
        " WHERE reldatabase = (SELECT oid FROM pg_database WHERE datname = 'a')"
    )
    with cluster.connect(autocommit=False) as holder, ThreadPoolExecutor() as pool:
        holder.execute("ALTER DATABASE a RENAME TO c")
        holder.execute("ALTER DATABASE b RENAME TO a")
        dropping = pool.submit(cluster.sql, "DROP DATABASE a")
        # Autovacuum and the supervisor may wait for the same lock.
        waits = "SELECT count(*) FROM pg_stat_activity WHERE query = 'DROP DATABASE a' AND wait_event_type = 'Lock'"
        try:
            wait_until(lambda: cluster.sql(waits) == [(1,)], "DROP DATABASE waits")
        finally:
            holder.commit()
        dropping.result(30)
    assert cluster.sql("SELECT datname FROM pg_database WHERE datname IN ('a', 'b', 'c')") == [("c",)]
    with connect_to("c") as connection:
        assert connection.execute("SELECT nextval('s')").fetchone() == (3,)
