"""Idle branches release the kernel's page cache, which container platforms bill as memory."""

from __future__ import annotations

import ctypes
import mmap
from contextlib import suppress
from pathlib import Path

import pytest

from harness.cluster import wait_until
from harness.project import MakeProject, Project

LIBC = ctypes.CDLL(None)


def cached_pages(directory: Path) -> int:
    total = 0
    for path in directory.iterdir():
        # Compaction removes files, and an empty one cannot be mapped.
        with (
            suppress(FileNotFoundError, ValueError),
            path.open("rb") as file,
            mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY) as mapped,
        ):
            states = ctypes.create_string_buffer(-(-len(mapped) // mmap.PAGESIZE))
            address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(mapped)))
            assert LIBC.mincore(address, ctypes.c_size_t(len(mapped)), states) == 0
            total += sum(state & 1 for state in states.raw)
    return total


def cached_layers(project: Project) -> Path:
    """Reads the project's layer files, and returns their directory."""
    (directory,) = project.cluster.dir.glob(f"pageserver/tenants/*/timelines/{project.timeline()}/layers")
    for path in directory.iterdir():
        with suppress(FileNotFoundError):
            path.read_bytes()
    assert cached_pages(directory) > 0
    return directory


def test_only_an_idle_branch_releases_its_page_cache(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_KERNEL_CACHE_S", "2")
    monkeypatch.delenv("OGEL_KEEP_CACHE_S")
    idle = make_isolated_project()
    busy = Project(idle.cluster, "busy")
    idle.sql("CREATE TABLE t AS SELECT generate_series(1, 10000) AS n")
    with busy.connect() as connection:
        connection.execute("CREATE TABLE t (n int)")
        idle_layers, busy_layers = cached_layers(idle), cached_layers(busy)
        idle.api.ask("POST", f"{idle.endpoint_path()}/suspend")
        kept = idle.cluster.dir / "host/caches" / idle.endpoint()

        def is_released() -> bool:
            connection.execute("INSERT INTO t VALUES (1)")
            return cached_pages(idle_layers) + cached_pages(kept) == 0

        wait_until(is_released, "the idle branch has no cached pages", 40)
        assert cached_pages(busy_layers) > 0
    assert (kept / "marker.json").exists()
    assert idle.sql("SELECT sum(n) FROM t") == [(50_005_000,)]
