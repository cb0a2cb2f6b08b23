"""Samples the private memory of a cluster's processes while something runs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.cluster import Cluster, process_status

INTERVAL_S = 0.2


def private_mb(pid: int) -> int:
    return int(process_status(pid)["RssAnon"].split()[0]) >> 10


def largest_backend_mb(cluster: Cluster) -> int:
    """Includes the temporary computes."""
    sizes = [0]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, KeyError):  # The process has exited.
            is_backend = (process / "comm").read_text() == "postgres\n"
            if is_backend and (process / "cwd").readlink().is_relative_to(cluster.dir):
                sizes.append(private_mb(int(process.name)))
    return max(sizes)


@contextmanager
def growth(measure: Callable[[], dict[str, int]]) -> Iterator[dict[str, int]]:
    """Afterwards, the result has the peak of each value above its first sample."""
    first, stop = measure(), threading.Event()
    peaks = dict.fromkeys(first, 0)

    def sample() -> None:
        while not stop.wait(INTERVAL_S):
            peaks.update({name: max(peaks[name], value - first[name]) for name, value in measure().items()})

    (thread := threading.Thread(target=sample)).start()
    try:
        yield peaks
    finally:
        stop.set()
        thread.join()
