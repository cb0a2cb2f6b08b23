"""The file caches of a host's projects share one budget."""

import subprocess
from collections.abc import Callable

import psycopg
import pytest

from harness.cluster import Cluster, row, wait_until
from test_cache_resize import TABLE, pages_fetched


def project(cluster: Cluster, name: str, data_mb: int) -> psycopg.Connection:
    connection = psycopg.connect(cluster.ogel("project", "create", name)["connection_string"], autocommit=True)
    connection.execute(f"CREATE EXTENSION ogel; SET max_parallel_workers_per_gather = 0; {TABLE.format(data_mb * 128)}")
    return connection


def size_mb(connection: psycopg.Connection) -> int:
    return int(row(connection, "SELECT size_bytes >> 20 FROM ogel.file_cache")[0])


def occupied_mb(cluster: Cluster) -> int:
    return sum(path.stat().st_blocks for path in (cluster.dir / "host/computes").rglob("ogel_file_cache")) >> 11


@pytest.mark.slow
def test_a_default_project_caches_more_than_its_tier(cluster: Cluster):
    with project(cluster, "shop", 750) as shop:
        wait_until(lambda: size_mb(shop) > 1024, "the cache has grown", 60)
        pages_fetched(shop, 0)
        assert pages_fetched(shop, 0) < 100


def test_projects_share_the_budget(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_FILE_CACHE_BUDGET_MB", "128")
    cluster = make_cluster().up()
    with project(cluster, "shop", 150) as shop:
        wait_until(lambda: size_mb(shop) == 128, "the only project has the whole budget", 60)
        with project(cluster, "blog", 150) as blog:
            wait_until(lambda: size_mb(shop) == size_mb(blog) == 64, "each project has half", 60)
            wait_until(lambda: 100 < occupied_mb(cluster) <= 129, "the files have shrunk", 60)
            assert pages_fetched(shop, 0) > 0


@pytest.mark.slow
def test_caches_shrink_when_the_disk_fills(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40g,mode=755", "tmpfs", cluster.dir]).returncode:
        pytest.skip("cannot mount a file system")
    try:
        with project(cluster.up(), "shop", 250) as shop:
            wait_until(lambda: size_mb(shop) == 1024, "the cache has grown", 60)
            subprocess.run(["mount", "-o", "remount,size=2600m", cluster.dir], check=True)
            wait_until(lambda: 256 < size_mb(shop) < 2600 / 3, "the cache has shrunk", 60)
    finally:
        cluster.run("destroy", "--yes")
        subprocess.run(["umount", "--lazy", cluster.dir], check=True)
