"""The highest rate at which the proposer and the safekeepers take WAL, and their serial time per MB at that rate.

A stage that flushes in groups is busy at almost any rate, so only a saturated run shows its limit. The WAL consists of
logical messages, which cost PostgreSQL and the pageserver little. The archive is blocked, because it would take the
CPUs. The safekeepers share the disk of TMPDIR, whose own limit is measured with three writers too.
"""

from __future__ import annotations

import argparse
import mmap
import os
import random
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench.archive import TIMELINE, Figures, write_stages
from bench.scale.__main__ import at_least
from bench.scale.throughput import show
from harness.servers import Servers

MESSAGE_BYTES = 4096
FLUSH_BYTES = 2 << 20


def disk_ms_per_mb(size_mb: int) -> float:
    """The time of three concurrent writers that bypass the kernel's cache, and flush as a safekeeper does."""
    buffer = mmap.mmap(-1, FLUSH_BYTES)
    buffer.write(random.randbytes(FLUSH_BYTES))
    count = size_mb * 10**6 // FLUSH_BYTES + 1

    def write(path: Path) -> None:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DIRECT | os.O_DSYNC)
        for _ in range(count):
            os.write(descriptor, buffer)
        os.close(descriptor)

    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(3) as threads:
        began = time.monotonic()
        list(threads.map(write, (Path(directory) / name for name in "abc")))
        return 1e9 * (time.monotonic() - began) / (count * FLUSH_BYTES)


def measure(size_mb: int) -> Figures:
    servers = Servers(pageservers=1)
    try:
        with servers.start().connect() as connection:
            # A file in place of the archive's directory makes every upload fail.
            (servers.dir / "remote" / TIMELINE / "wal").touch()
            query = "SELECT count(pg_logical_emit_message(true, 'stream', %b)) FROM generate_series(1, %s)"
            began = time.monotonic()
            connection.execute(query, (random.randbytes(MESSAGE_BYTES), size_mb * 10**6 // MESSAGE_BYTES))
            seconds = time.monotonic() - began
        figures = {name: value for name, value in write_stages(servers).items() if not name.startswith("archive")}
    finally:
        servers.remove()
    return {"mb_per_s": size_mb / seconds, **figures, "disk_ms_per_mb": disk_ms_per_mb(size_mb)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--size-mb", type=at_least(64), default=2000, help="WAL of a round")
    parser.add_argument("--rounds", type=at_least(1), default=3, help="the summary has their medians")
    options = parser.parse_args()
    rounds = []
    for number in range(1, options.rounds + 1):
        rounds.append(measure(options.size_mb))
        show(f"round {number}", rounds[-1])
    show("median", {name: statistics.median(one[name] for one in rounds) for name in rounds[0]})


if __name__ == "__main__":
    main()
