"""`ogel import` of a running server, compared with other tools that copy into the same cluster (`make bench-import`).

Each tool copies poorly compressible data with two indexes into a new project. Every table is written to during the
import. The goals: its copy is at least as fast as each other tool, and its cutover pauses writes for less than 2 s.
pgcopydb is measured only if it is on the PATH. With `--baseline`, the comparison is with another build instead, and the
goal is that copy and cutover together take at most 30% longer.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.api import Api
from harness.cluster import RELEASE, Cluster, pg_bin, process_status, wait_until
from harness.imports import Source, Writer, job_pid, sql

ROWS_PER_MB = 1000
MAX_PAUSE_MS = 2000
MAX_BASELINE_RATIO = 1.3
SHARES = {"large": 0.7, "medium": 0.2, "small": 0.1}
FILL = """
    CREATE EXTENSION IF NOT EXISTS pgcrypto;
    CREATE TABLE {table} AS SELECT id::bigint, gen_random_uuid() AS key, gen_random_bytes(960) AS payload
        FROM generate_series(1, {rows}) id;
    ALTER TABLE {table} ADD PRIMARY KEY (id); CREATE INDEX ON {table} (key)"""


@dataclass
class Measured:
    copy_s: float
    cutover_s: float
    # The part of the cutover in which checksums were compared.
    checksums_s: float
    pause_ms: int

    def __str__(self) -> str:
        cutover = f"cutover {self.cutover_s:.1f} s, with {self.checksums_s:.1f} s for checksums"
        return f"copy {self.copy_s:.1f} s; {cutover}; writes paused for {self.pause_ms} ms"


def update_each_table(size_mb: int) -> str:
    ids = {table: random.randint(1, int(size_mb * ROWS_PER_MB * share)) for table, share in SHARES.items()}
    return "; ".join(f"UPDATE {table} SET key = gen_random_uuid() WHERE id = {key}" for table, key in ids.items())


def measure_import(cluster: Cluster, source: Source, jobs: int) -> Measured:
    api, began = Api(cluster), time.perf_counter()
    wanted = {"new_project": "ours", "source": source.url(), "options": {"jobs": jobs}}
    path = f"/ogel/v1/imports/{api.ask('POST', '/ogel/v1/imports', wanted)['id']}"
    wait_until(lambda: api.ask("GET", path)["progress"]["state"] != "running", "the copy ends", timeout_s=7200)
    copied = polled = time.perf_counter()
    assert api.ask("GET", path)["progress"]["state"] == "ready", api.ask("GET", path)
    print(f"peak memory of the job: {process_status(job_pid(cluster))['VmHWM'].strip()}")
    progress, checksums_s = api.ask("POST", f"{path}/cutover")["progress"], 0.0
    while progress["state"] in ("cutting_over", "verifying"):
        time.sleep(0.1)
        progress, previous, polled = api.ask("GET", path)["progress"], polled, time.perf_counter()
        checksums_s += polled - previous if progress["step"] == "comparing checksums" else 0
    assert (progress["state"], progress["mismatches"]) == ("completed", []), progress
    assert cluster.programs != RELEASE or progress["checksummed_tables"] == len(SHARES), progress
    return Measured(copied - began, polled - copied, checksums_s, progress["pause_ms"])


def measure_tool(cluster: Cluster, source: Source, name: str, script: str) -> float:
    """Includes the creation of the project and ANALYZE, as the import does."""
    used, began = shutil.disk_usage(cluster.dir).used, time.perf_counter()
    target = cluster.ogel("project", "create", name)["connection_string"]
    variables = {"SOURCE": source.url(), "TARGET": target, "PATH": f"{Path(pg_bin('psql')).parent}:/usr/bin:/bin"}
    subprocess.run(["bash", "-euo", "pipefail", "-c", script], env=variables, check=True)
    sql(target, "ANALYZE")
    seconds = time.perf_counter() - began
    print(f"{name}: {seconds:.1f} s", flush=True)
    cluster.ogel("project", "delete", name, "--yes", "--for-good")
    # Otherwise the deletion and the write-back would slow down the next tool.
    wait_until(lambda: shutil.disk_usage(cluster.dir).used < used + (1 << 30), "the copy is deleted", timeout_s=600)
    os.sync()
    return seconds


def measure_tools(source: Source, jobs: int) -> dict[str, float]:
    tools = {"pipe": 'pg_dump -Fc -Z0 "$SOURCE" | pg_restore --no-owner --no-acl -d "$TARGET"'}
    with tempfile.TemporaryDirectory() as work, running(RELEASE) as cluster:
        if pgcopydb := shutil.which("pgcopydb"):
            tools["pgcopydb"] = (
                f'{pgcopydb} clone --source "$SOURCE" --target "$TARGET" --no-owner --no-acl --dir {work}/run '
                f"--table-jobs {jobs} --index-jobs {jobs} --split-tables-larger-than 100MB"
            )
        return {name: measure_tool(cluster, source, name, script) for name, script in tools.items()}


@contextmanager
def running(programs: Path) -> Iterator[Cluster]:
    cluster = Cluster()
    cluster.programs = programs
    os.sync()
    try:
        yield cluster.up()
    finally:
        cluster.remove()


def measure_build(programs: Path, source: Source, args: argparse.Namespace) -> Measured:
    app = source.url(user="app", password="app")
    with running(programs) as cluster, Writer(app, lambda: update_each_table(args.size_mb)):
        measured = measure_import(cluster, source, args.jobs)
    source.sql("ALTER DATABASE shop RESET ALL; ALTER DATABASE shop CONNECTION LIMIT -1", "postgres")
    source.allow_connections()
    print(f"ogel import of {programs}: {measured}", flush=True)
    return measured


def fill(source: Source, size_mb: int) -> None:
    source.sql("CREATE DATABASE shop", "postgres")
    source.sql("CREATE ROLE app LOGIN PASSWORD 'app' IN ROLE pg_read_all_data, pg_write_all_data")
    for table, share in SHARES.items():
        source.sql(FILL.format(table=table, rows=int(size_mb * ROWS_PER_MB * share)))
    source.sql("VACUUM ANALYZE")
    source.sql("CHECKPOINT")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size-mb", type=int, default=5000, help="size of the source")
    parser.add_argument("--jobs", type=int, default=4, help="parallelism of the tools that support it")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="the programs of another build to compare with")
    args = parser.parse_args()
    source = Source()
    try:
        fill(source, args.size_mb)
        others = {} if args.baseline else measure_tools(source, args.jobs)
        baseline = measure_build(args.baseline.resolve(), source, args) if args.baseline else None
        ours = measure_build(RELEASE, source, args)
    finally:
        source.remove()
    for name, seconds in others.items():
        print(f"{name}: {seconds:.1f} s, {seconds / ours.copy_s:.2f} times as long as the copy")
    is_met = ours.pause_ms < MAX_PAUSE_MS and all(ours.copy_s <= seconds for seconds in others.values())
    if baseline:
        ratio = (ours.copy_s + ours.cutover_s) / (baseline.copy_s + baseline.cutover_s)
        print(f"ratio to the baseline {ratio:.2f}, limit {MAX_BASELINE_RATIO}")
        is_met &= ratio <= MAX_BASELINE_RATIO
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
