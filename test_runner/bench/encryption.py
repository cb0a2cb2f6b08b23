"""The CPU time of encryption at rest, measured in turns with and without it (`make bench-encryption`).

Each round loads incompressible rows into two new clusters, and reads them at random and sequentially, before and after
a compaction. The caches hold almost none of the data, so each page is read from a layer file and decrypted.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from bench.commit import processor_us
from harness.cluster import Cluster, lsn, wait_until
from harness.encryption import new_key

SETTINGS = {"shared_buffers": "16MB", "ogel.file_cache_size": "0", "autovacuum": "off"}
PROGRAMS = ("pageserver", "safekeeper")
ROWS_PER_MB = 4000
# The speed of a shared machine changes within seconds, so the clusters alternate in short turns.
READ_TURNS, SCAN_TURNS = 12, 4
READS_PER_TURN = 1000
# A cluster is idle if it uses less than this share of a core for this long.
IDLE_SHARE, IDLE_S = 0.04, 1.0
# The CPU time of each cluster, by program.
Usage = list[Counter[str]]


def ingest(cluster: Cluster, rows: int, _turn: int) -> None:
    filler = " || ".join(f"sha512((n * 3 + {part})::text::bytea)" for part in range(3))
    cluster.sql("CREATE TABLE t (id int PRIMARY KEY, filler bytea)")
    cluster.sql(f"INSERT INTO t SELECT n, {filler} FROM generate_series(1, {rows}) n")
    written, path = lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()")[0][0]), cluster.timeline_path()
    wait_until(lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= written, "it is ingested")
    cluster.http("pageserver", f"{path}/checkpoint", "POST")
    wait_until(lambda: lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= written, "it is uploaded")
    wait_until(lambda: lsn(cluster.http("safekeeper-1", path)["backup_lsn"]) >= written >> 24 << 24, "it is archived")
    wait_until_idle(cluster)


def compaction(cluster: Cluster, _rows: int, _turn: int) -> None:
    cluster.http("pageserver", f"{cluster.timeline_path()}/compact?full=true", "POST")
    wait_until_idle(cluster)


def wait_until_idle(cluster: Cluster) -> None:
    """Background work would otherwise be charged to whichever reads it happens to overlap."""

    def is_idle() -> bool:
        before = processor_us(cluster.dir)
        time.sleep(IDLE_S)
        return (processor_us(cluster.dir) - before).total() < IDLE_SHARE * IDLE_S * 1e6

    wait_until(is_idle, "the cluster is idle")


def random_reads(cluster: Cluster, rows: int, turn: int) -> None:
    row = f"SELECT length(filler) FROM t WHERE id = 1 + abs(hashint4(n + {turn * READS_PER_TURN}) % {rows})"
    cluster.sql(f"SELECT sum(({row})) FROM generate_series(1, {READS_PER_TURN}) n")


def sequential_scans(cluster: Cluster, _rows: int, _turn: int) -> None:
    cluster.sql("SELECT sum(length(filler)) FROM t")


def measure_round(number: int, options: argparse.Namespace, keys: list[str]) -> Iterator[tuple[str, Usage]]:
    """New clusters have equal layers. Older ones compact at different times, which would outweigh the encryption."""
    reads = [(random_reads, READ_TURNS), (sequential_scans, SCAN_TURNS)]
    with ExitStack() as stack:
        clusters = []
        for key in keys:
            os.environ["OGEL_KEY"] = key
            clusters.append(Cluster(SETTINGS))
            stack.callback(clusters[-1].remove)
            wait_until_idle(clusters[-1].up())
        for work, turns in [(ingest, 1), *reads, (compaction, 1), *reads]:
            used: Usage = [Counter(), Counter()]
            for turn in range(turns):
                for side in (0, 1)[:: -1 if (number + turn) % 2 else 1]:
                    before = processor_us(clusters[side].dir)
                    work(clusters[side], options.size_mb * ROWS_PER_MB, turn)
                    used[side] += processor_us(clusters[side].dir) - before
            yield work.__name__, used


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=6, help="each with new clusters")
    parser.add_argument("--size-mb", type=int, default=150, help="loaded in each round")
    parser.add_argument("--layout", choices=("small", "levels"), default="levels", help="of the layer store")
    parser.add_argument("--control", action="store_true", help="encrypt neither cluster, to measure the noise")
    options = parser.parse_args()
    os.environ["OGEL_LEVELS_FROM_MB"] = "1" if options.layout == "levels" else str(1 << 20)
    os.environ.update(OGEL_PAGE_CACHE_MB="1", OGEL_BLOCK_CACHE_MB="1")
    totals: dict[tuple[str, str], list[float]] = {}
    with tempfile.TemporaryDirectory() as directory:
        keys = ["", "" if options.control else new_key(Path(directory) / "key")]
        for number in range(options.rounds):
            for work, used in measure_round(number, options, keys):
                ratio = used[1].total() / used[0].total()
                print(f"round {number}, {work}: {ratio:.2f} of the CPU time of all processes", flush=True)
                for side, spent in enumerate(used):
                    for program, us in [*((name, spent[name]) for name in PROGRAMS), ("all processes", spent.total())]:
                        totals.setdefault((work, program), [0.0, 0.0])[side] += us / 1e6
    print(f"{'CPU seconds':<34} {'clear':>8} {'encrypted':>10} {'ratio':>6}")
    for (name, program), (clear, encrypted) in totals.items():
        if program != "safekeeper" or name == ingest.__name__:
            print(f"{f'{name}, {program}':<34} {clear:8.2f} {encrypted:10.2f} {encrypted / clear:6.2f}")


if __name__ == "__main__":
    main()
