"""A compute whose disk fills up: writers wait, nobody is thrown out, and all goes on when there is room."""

import json
import os
import shutil
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Iterator

import pytest

from harness.cluster import Cluster, wait_until
from harness.second_compute import SecondCompute

DISK_MB = 400
LEFT_MB = 90
# Of 1 kB each: their WAL does not fit into what is left.
ROWS = 100_000


@pytest.fixture
def small_disk(cluster: Cluster) -> Iterator[Path]:
    """Where `SecondCompute` works."""
    folder = cluster.dir / "second"
    folder.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MB}m,mode=755", "tmpfs", folder], capture_output=True, text=True)
    if mounted.returncode != 0:
        pytest.skip(f"a small disk cannot be made here: {mounted.stderr}")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def test_writers_wait_for_room(cluster: Cluster, small_disk: Path):
    cluster.ogel("branch", "create", "small")
    timeline = next(branch["timeline"] for branch in cluster.config()["branches"] if branch["name"] == "small")
    compute = SecondCompute(cluster, timeline)

    def waits_for() -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{compute.http_port}/v1/status", timeout=10) as answer:
            return json.load(answer)["waits_for"] or ""

    try:
        with compute.connect_when_ready() as writer, compute.connect() as reader, ThreadPoolExecutor() as pool:
            writer.execute("CREATE TABLE t (i int, filler text)")
            ballast = small_disk / "ballast"
            with ballast.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(small_disk).free - (LEFT_MB << 20))
            wait_until(lambda: "the compute's disk" in waits_for(), "the compute has noticed")
            load = pool.submit(writer.execute, f"INSERT INTO t SELECT i, repeat('x', 1000) FROM generate_series(1, {ROWS}) i")
            look = "SELECT wait_event FROM pg_stat_activity WHERE pid = %s"
            wait_until(lambda: reader.execute(look, (writer.info.backend_pid,)).fetchone() == ("OgelBackpressure",), "the writer waits")
            assert reader.execute("SELECT count(*) FROM t").fetchone() == (0,)
            ballast.unlink()
            load.result(120)
            assert reader.execute("SELECT count(*) FROM t").fetchone() == (ROWS,)
            assert "the compute's disk" not in waits_for()
        assert "PANIC" not in (small_disk / "postgres.log").read_text()
    finally:
        compute.stop()
