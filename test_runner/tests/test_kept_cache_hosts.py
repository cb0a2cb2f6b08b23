"""Kept caches in a cluster with two compute hosts."""

import os
import random
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError

import pytest

from harness.api import read_url
from harness.cluster import wait_until
from harness.servers import Servers
from test_cache_resize import TABLE

SCHEMA = """
    CREATE EXTENSION ogel; CREATE EXTENSION pageinspect;
    CREATE TABLE t (id serial PRIMARY KEY, v int, filler text DEFAULT repeat('x', 200)); CREATE INDEX t_v ON t (v)"""
INSERT = "INSERT INTO t (v) SELECT i FROM generate_series(1, 8000) i"
WRITES = [
    INSERT,
    "UPDATE t SET v = v + 1 WHERE id % 7 = {n}",
    "BEGIN; UPDATE t SET filler = 'y' WHERE id % 11 = {n}; ROLLBACK",
    "DELETE FROM t WHERE id % 9 = {n}",
    "DELETE FROM t WHERE id > (SELECT max(id) - 500 FROM t)",
    "SELECT count(*) FROM t WHERE v < {n}00",
    "VACUUM t",
    "VACUUM FREEZE t",
    "VACUUM FULL t",
    f"TRUNCATE t; {INSERT}",
]
# The LSN and the items of each page, without hint bits and command IDs.
PAGES = """
    SELECT name, fork, block, CASE WHEN fork = 'main' THEN substr(page, 1, 8) END, md5(CASE
        WHEN fork = 'vm' THEN substr(page, 25)::text
        WHEN name = 't' THEN ARRAY(SELECT (lp, lp_flags, t_xmin, t_xmax, t_data) FROM heap_page_items(page))::text
        WHEN block > 0 THEN ARRAY(SELECT (ctid, data, tids) FROM bt_page_items(page))::text END)
    FROM (VALUES ('t', 'main'), ('t', 'vm'), ('t_pkey', 'main'), ('t_v', 'main')) forks (name, fork),
        generate_series(0, pg_relation_size(name::regclass, fork) / 8192 - 1) block,
        get_raw_page(name, fork, block) page
    ORDER BY 1, 2, 3"""


@pytest.fixture
def servers(make_servers: Callable[..., Servers]) -> Servers:
    settings = {"OGEL_PG_SETTING": "shared_buffers=1MB;autovacuum=off;ogel.hot_pages=0;ogel.unlogged_save_limit=1MB"}
    servers = make_servers(
        pageservers=1, hosts=2, env={"control-plane": settings, "host": {"OGEL_KEEP_CACHE_S": "999"}}
    )
    servers.start().sql(f"{SCHEMA}; {INSERT}")
    return servers


def endpoint_path(servers: Servers, url: str) -> str:
    (project,) = servers.http("control-plane-1", "/api/v2/projects")["projects"]
    return f"/projects/{project['id']}/endpoints/{read_url(url)[1]}"


def suspend(servers: Servers, url: str) -> Path:
    """Returns the directory of the kept cache."""
    endpoint = read_url(url)[1]
    (running,) = servers.dir.glob(f"host-*/computes/{endpoint}")
    servers.http("control-plane-1", f"/api/v2{endpoint_path(servers, url)}/suspend", "POST")
    return running.parents[1] / "caches" / endpoint


@contextmanager
def unreachable(servers: Servers, cache: Path) -> Iterator[None]:
    """Freezes the host of a cache."""
    name = cache.parents[1].name

    def states() -> set[str]:
        return {host["state"] for host in servers.http("control-plane-1", "/ogel/v1/hosts")["hosts"]}

    servers.freeze(name)
    wait_until(lambda: "lost" in states(), "the host is lost")
    yield
    servers.thaw(name)
    wait_until(lambda: states() == {"answers"}, "the host responds")


@pytest.mark.slow
def test_adopted_pages_equal_those_of_the_pageserver(servers: Servers) -> None:
    seed = int(os.environ.get("SEED") or random.randrange(1 << 32))
    print(f"seed {seed}")
    chance, url = random.Random(seed), servers.ogel("url")["connection_string"]

    def write() -> None:
        for statement in chance.choices(WRITES, k=chance.randint(1, 5)):
            servers.sql(statement.format(n=chance.randrange(7)), url)
        servers.sql(PAGES, url)

    for event in chance.sample(["none"] * 10 + ["suspended elsewhere", "stopped elsewhere"], 12):
        write()
        cache = suspend(servers, url)
        if event != "none":
            with unreachable(servers, cache):
                write()
                other = suspend(servers, url)
                if event == "stopped elsewhere":
                    servers.ogel("compute", "stop")
            if event == "stopped elsewhere":
                with unreachable(servers, other):
                    servers.ogel("compute", "start")
        pages = servers.sql(PAGES, url)
        ((fetched,),) = servers.sql("SELECT sum(pages) FROM ogel.request_counts()", url)
        assert (fetched < len(pages) / 2) == (event != "stopped elsewhere"), event
        assert_pages_equal_the_pageservers(servers, url)


def test_a_host_that_has_missed_a_deletion_deletes_the_cache(servers: Servers) -> None:
    of_main = suspend(servers, servers.ogel("url")["connection_string"])
    servers.ogel("branch", "create", "dev")
    url = servers.ogel("url", "dev")["connection_string"]
    servers.sql("TABLE t", url)
    cache = suspend(servers, url)
    with unreachable(servers, cache):
        servers.ogel("branch", "delete", "dev")
        assert cache.exists()
    wait_until(lambda: not cache.exists(), "the cache is deleted", 60)
    assert of_main.exists()


def computes(servers: Servers) -> dict[str, str]:
    """The address of the host of each running compute."""
    return {path.name: servers.http_address(path.parents[1].name) for path in servers.dir.glob("host-*/computes/*")}


def assert_pages_equal_the_pageservers(servers: Servers, url: str) -> None:
    pages = servers.sql(PAGES, url)
    servers.ogel("branch", "create", "cold")
    assert pages == servers.sql(PAGES, servers.ogel("url", "cold")["connection_string"])
    servers.ogel("branch", "delete", "cold")


def wait_for_move(servers: Servers, path: str, state: str) -> None:
    wait_until(lambda: servers.http("control-plane-1", path)["state"] in (state, "failed"), f"the move is {state}")
    move = servers.http("control-plane-1", path)
    assert move["state"] == state, move


def test_a_planned_move_keeps_the_cache_without_the_pages_that_changed(servers: Servers) -> None:
    url = servers.ogel("url")["connection_string"]
    path, endpoint = f"/ogel/v1{endpoint_path(servers, url)}/move", read_url(url)[1]
    servers.sql(TABLE.format(4000).replace("TABLE t", "TABLE unchanged"), url)

    with servers.connect(url) as session:
        # The restart waits for this transaction, so its changes follow the warming.
        with session.transaction():
            session.execute("SELECT count(*) FROM t")
            begun = servers.http("control-plane-1", path, "PUT", {})
            wait_for_move(servers, path, "switching")
            session.execute("UPDATE t SET v = 0")
        wait_for_move(servers, path, "done")
        assert computes(servers) == {endpoint: begun["to"]} != {endpoint: begun["from"]}
        assert session.execute("SELECT sum(v), count(*) FROM t").fetchone() == (0, 8000)
        fetched = "SELECT coalesce(max(pages), 0) FROM ogel.process_counts() WHERE pid = pg_backend_pid()"
        with session.transaction():
            ((before,),) = session.execute(fetched)
            assert session.execute("SELECT count(*) FROM (TABLE unchanged LIMIT 1e9) scan").fetchone() == (4000,)
            assert session.execute(fetched).fetchall()[0][0] - before < 40
    assert_pages_equal_the_pageservers(servers, url)

    servers.sql("CREATE UNLOGGED TABLE above_the_limit AS SELECT generate_series(1, 60000)", url)
    moved = servers.ogel("compute", "move", "--to", begun["from"])
    assert servers.sql("SELECT count(*) FROM above_the_limit", url) == [(60000,)]
    assert (moved["state"], computes(servers)) == ("done", {endpoint: begun["from"]})
    assert min(moved["cached_bytes"], moved["source_bytes"]) > 4000 * 8192
    assert servers.run("compute", "move", "--to", begun["from"]).returncode == 1


@pytest.mark.slow
def test_moves_under_writes_keep_no_outdated_page(servers: Servers) -> None:
    seed = int(os.environ.get("SEED") or random.randrange(1 << 32))
    print(f"seed {seed}")
    chance, url = random.Random(seed), servers.ogel("url")["connection_string"]

    def write(stop: threading.Event) -> None:
        with servers.connect(url) as session:
            while not stop.is_set():
                session.execute(chance.choice(WRITES).format(n=chance.randrange(7)))

    for _ in range(5):
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write, stop)
            try:
                servers.ogel("compute", "move")
            finally:
                stop.set()
            writer.result()
        assert_pages_equal_the_pageservers(servers, url)
    logs = "".join(path.read_text() for path in servers.dir.glob(f"host-*/logs/{read_url(url)[1]}.log"))
    assert "adopted the kept file cache" in logs and "discarding the kept file cache" not in logs


@pytest.mark.slow
def test_an_interrupted_move_leaves_the_compute_running_and_no_replica(servers: Servers) -> None:
    url = servers.ogel("url")["connection_string"]
    path, before = f"/ogel/v1{endpoint_path(servers, url)}/move", computes(servers)
    started = servers.sql("SELECT pg_postmaster_start_time()", url)
    for event in ("cancel", "restart"):
        # The replica cannot start, so the move stays in its first phase.
        servers.freeze("pageserver-1")
        servers.http("control-plane-1", path, "PUT", {})
        wait_until(lambda: len(computes(servers)) == 2, "the replica is starting")
        if event == "cancel":
            assert servers.http("control-plane-1", path, "DELETE")["state"] == "canceled"
        else:
            servers.kill("control-plane-1")
        servers.thaw("pageserver-1")
        if event == "restart":
            servers.start("control-plane-1")
        wait_until(lambda: computes(servers) == before, "the replica is stopped")
        assert servers.sql("SELECT pg_postmaster_start_time()", url) == started
    with pytest.raises(HTTPError, match="404"):
        servers.http("control-plane-1", path)
    assert not list(servers.dir.glob("host-*/caches/*"))


@pytest.mark.slow
def test_a_compute_returns_with_its_cache_if_the_target_fails_during_the_restart(servers: Servers) -> None:
    url = servers.ogel("url")["connection_string"]
    path, before = f"/ogel/v1{endpoint_path(servers, url)}/move", computes(servers)
    pages = servers.sql(PAGES, url)
    with servers.connect(url) as session, session.transaction():
        session.execute("SELECT 1")
        target = servers.http("control-plane-1", path, "PUT", {})["to"]
        # Returns when the restart has begun, as it does for a proxy.
        assert servers.http("control-plane-1", "/ogel/v1/pauses", "POST", {"life": 1, "servers": {}})["endpoints"]
        servers.stop(
            next(name for name in servers.of_kind("host") if servers.http_address(name) == target), how=signal.SIGINT
        )
    wait_for_move(servers, path, "failed")
    assert computes(servers) == before and servers.sql(PAGES, url) == pages
    assert servers.sql("SELECT sum(pages) FROM ogel.request_counts()", url)[0][0] < len(pages) / 2
