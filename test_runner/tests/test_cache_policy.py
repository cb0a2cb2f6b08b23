"""The default sizes of a compute's caches, and which pages a full file cache admits."""

import random
import subprocess
from collections.abc import Callable

import pytest

from harness.cluster import Cluster, backend_pid, process_status, row, wait_until
from harness.other_sessions import undisturbed, vacuum
from harness.project import MakeProject


def test_a_full_cache_admits_a_page_at_its_second_miss(make_project: MakeProject):
    caches = {"ogel.file_cache_size": "4MB", "ogel.file_cache_max_size": "4MB", "ogel.readahead": "0"}
    with make_project(shared_buffers="1MB", autovacuum="off", **caches).connect() as connection:
        connection.execute("""CREATE EXTENSION ogel;
            CREATE TABLE t WITH (fillfactor = 10) AS SELECT repeat('x', 900) FROM generate_series(1, 3000)""")
        vacuum(connection, "FREEZE t")
        connection.execute("CHECKPOINT")

        def read(blocks: list[int]) -> tuple[int, int]:
            counts = "SELECT misses, writes FROM ogel.file_cache_counts()"
            misses, writes = row(connection, counts)
            connection.execute("SELECT FROM t WHERE ctid = ANY (%s::tid[])", ([f"({block},1)" for block in blocks],))
            after = row(connection, counts)
            return after[0] - misses, after[1] - writes

        unread = random.Random(1).sample(range(1500), 1500)

        def read_three_times() -> list[tuple[int, int]]:
            blocks = [unread.pop() for _ in range(250)]
            return [read(blocks) for _ in range(3)]

        first, second, third = undisturbed(connection, read_three_times)
    assert first[0] >= 250 and first[1] < 100, first
    assert second[1] > 150, second
    assert third[0] < 100, third


@pytest.mark.slow
def test_an_empty_part_of_the_cache_takes_no_memory(make_project: MakeProject):
    """DROP DATABASE searches the whole index of the cache, which has 290 MB here."""
    with make_project(shared_buffers="1MB", **{"ogel.file_cache_size": "32GB"}).connect() as connection:
        connection.execute("CREATE DATABASE d")
        connection.execute("DROP DATABASE d")
        assert int(process_status(backend_pid(connection))["RssShmem"].split()[0]) < 64 << 10


@pytest.mark.slow
def test_the_default_file_cache_follows_the_free_disk_space(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40g,mode=755", "tmpfs", cluster.dir]).returncode:
        pytest.skip("cannot mount a file system")
    try:
        with cluster.up().connect() as connection:
            connection.execute("CREATE EXTENSION ogel")
            size = "SELECT round(size_bytes / 2 ^ 30) FROM ogel.file_cache"
            for disk_gb, cache_gb in ((40, 8), (26, 5), (100, 8)):
                subprocess.run(["mount", "-o", f"remount,size={disk_gb}g", cluster.dir], check=True)
                wait_until(lambda: row(connection, size) == (cache_gb,), f"the file cache has {cache_gb} GB", 60)
    finally:
        cluster.run("destroy", "--yes")
        subprocess.run(["umount", "--lazy", cluster.dir], check=True)


@pytest.mark.slow
def test_a_large_database_gets_more_shared_buffers(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(autovacuum="off", **{"ogel.file_cache_size": "0"}).up()
    buffers_mb = "SELECT pg_size_bytes(current_setting('shared_buffers')) >> 20"
    assert cluster.sql(buffers_mb) == [(128,)]
    # One row per page: 2.1 GB from 130 MB of WAL.
    cluster.sql("CREATE TABLE t WITH (fillfactor = 10) AS SELECT repeat('x', 400) FROM generate_series(1, 270000)")
    cluster.ogel("compute", "stop", "main")
    cluster.ogel("compute", "start", "main")
    assert 130 < cluster.sql(buffers_mb)[0][0] < 140
