"""Kept caches in a cluster with two compute hosts."""

import os
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.api import read_url
from harness.cluster import wait_until
from harness.servers import Servers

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
    settings = {"OGEL_PG_SETTING": "shared_buffers=1MB;autovacuum=off;ogel.hot_pages=0"}
    servers = make_servers(
        pageservers=1, hosts=2, env={"control-plane": settings, "host": {"OGEL_KEEP_CACHE_S": "999"}}
    )
    servers.start().sql(f"{SCHEMA}; {INSERT}")
    return servers


def suspend(servers: Servers, url: str) -> Path:
    """Returns the directory of the kept cache."""
    endpoint = read_url(url)[1]
    (running,) = servers.dir.glob(f"host-*/computes/{endpoint}")
    (project,) = servers.http("control-plane-1", "/api/v2/projects")["projects"]
    servers.http("control-plane-1", f"/api/v2/projects/{project['id']}/endpoints/{endpoint}/suspend", "POST")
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
        servers.ogel("branch", "create", "cold")
        assert pages == servers.sql(PAGES, servers.ogel("url", "cold")["connection_string"])
        servers.ogel("branch", "delete", "cold")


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
