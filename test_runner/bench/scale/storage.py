"""Measures the aged database with a new pageserver, a small disk, a compaction backlog, and during a backup."""

from __future__ import annotations

import random
import shutil
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psycopg

from bench.scale.systems import MB, STOP_TIMEOUT_S, OgelBase, directory_mb, running
from bench.scale.throughput import Sample, run, run_interval, show
from bench.scale.workloads import RandomRows, Workload
from harness.cluster import Cluster, row, wait_until
from harness.far_store import REQUEST_MB_PER_S

PARALLEL_REQUESTS = 32
REQUEST_BYTES = 8 * MB
# Compaction has finished when it has written nothing for this long.
QUIET_S = 8
LARGEST_TABLE = "SELECT relname, relpages FROM pg_class WHERE relkind = 'r' ORDER BY relpages DESC LIMIT 1"


@contextmanager
def page_reads(system: OgelBase, pause_s: float) -> Iterator[list[int]]:
    """Clients read single random pages meanwhile. Yields the growing list of latencies in microseconds."""
    url, done = system.url(), threading.Event()
    latencies: list[int] = []

    def client(seed: int) -> None:
        generator = random.Random(f"{system.options.seed} {seed}")
        with psycopg.connect(url, autocommit=True) as connection:
            table, pages = row(connection, LARGEST_TABLE)
            while not done.wait(pause_s):
                began = time.monotonic()
                connection.execute(f"SELECT FROM {table} WHERE ctid = '({generator.randrange(pages)},1)'")
                latencies.append(round(1e6 * (time.monotonic() - began)))

    with ThreadPoolExecutor(system.options.clients) as threads:
        clients = threads.map(client, range(system.options.clients))
        try:
            yield latencies
        finally:
            done.set()
        list(clients)


def cached_objects(system: OgelBase) -> list[Path]:
    """The large layers in the store, after reading them once. A bucket does not compete for the local disk."""
    files = [path for path in (system.dir / "remote").rglob("*.layer") if path.stat().st_size > MB]
    for path in files:
        with path.open("rb") as file:
            while file.read(MB):
                pass
    return files


def parallel_mb_per_s(system: OgelBase, total_bytes: float) -> float:
    """Copies as many bytes of layers from the object store to the local disk, with the pageserver's delays."""
    ranges = [
        (path, start) for path in cached_objects(system) for start in range(0, path.stat().st_size, REQUEST_BYTES)
    ]
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(PARALLEL_REQUESTS) as threads:

        def copy(request: tuple[Path, int]) -> int:
            with request[0].open("rb") as file:
                file.seek(request[1])
                content = file.read(REQUEST_BYTES)
            time.sleep(system.options.bucket_ms / 1e3 + len(content) / REQUEST_MB_PER_S / 1e6)
            return Path(directory, f"{request[0].name}.{request[1]}").write_bytes(content)

        began = time.monotonic()
        return sum(threads.map(copy, ranges[: int(total_bytes // REQUEST_BYTES) + 1])) / MB / (time.monotonic() - began)


def warm_up(system: OgelBase, _workload: Workload) -> dict[str, float]:
    """The time from the first read on an empty disk until 95% of what the reads need has been downloaded."""
    for layer in (system.dir / "pageserver").rglob("*.layer"):
        layer.unlink()
    cached_objects(system)
    samples: list[tuple[float, float]] = []
    with running(system), page_reads(system, pause_s=0.01):

        def has_settled() -> bool:
            samples.append((time.monotonic(), system.downloaded_bytes()))
            return any(at < samples[-1][0] - 3 and done > samples[-1][1] - MB for at, done in samples)

        wait_until(has_settled, "the downloads end", timeout_s=STOP_TIMEOUT_S)
    (began, before), total = samples[0], samples[-1][1] - samples[0][1]
    ended, after = next(sample for sample in samples[1:] if sample[1] - before >= 0.95 * total)
    speed, reference = (after - before) / MB / (ended - began), parallel_mb_per_s(system, total)
    # The start of the compute has also downloaded layers: all of them, if the database is small.
    downloaded_mb = samples[-1][1] / MB
    return {"downloaded_mb": downloaded_mb, "seconds": ended - began, "mb_per_s": speed, "share": speed / reference}


def small_disk(system: OgelBase, _workload: Workload) -> dict[str, float]:
    """Random reads with a pageserver disk of a quarter of the data, for one interval after half a one of warm-up."""
    budget_mb = system.options.size_mb // 4
    with system.setting("OGEL_DISK_BUDGET_MB", str(budget_mb)), running(system) as connection:
        wait_until(lambda: directory_mb(system.dir / "pageserver") <= budget_mb + 1, "layers are evicted")
        with page_reads(system, pause_s=0) as latencies:
            time.sleep(system.options.report_s / 2)
            latencies.clear()
            before = system.downloaded_bytes(), system.counters(connection)["pages"]
            time.sleep(system.options.report_s)
        downloaded, misses = system.downloaded_bytes() - before[0], system.counters(connection)["pages"] - before[1]
    sample = Sample({"seconds": system.options.report_s}, Counter(latencies))
    return sample.figures() | {"downloaded_kb_per_miss": downloaded / 1000 / max(misses, 1)}


def clear_backlog(system: OgelBase, workload: RandomRows, workers: int) -> tuple[float, float]:
    """Returns the megabytes that compaction writes for a new backlog, and the seconds that it takes."""
    # With unscaled limits, the root accumulates what the scaled limits then push down.
    with system.setting("OGEL_COMPACTION_SCALE", "1"), running(system) as connection:
        connection.execute("SET enable_seqscan = off; SET enable_bitmapscan = off")
        connection.execute("UPDATE accounts SET token = gen_random_uuid() WHERE k <= %s", (workload.rows // 2,))
        connection.execute("VACUUM accounts")
    with system.setting("OGEL_COMPACTION_WORKERS", str(workers)), running(system):
        samples = [(time.monotonic(), system.compacted_bytes())]
        while samples[-1][0] < (end := max(samples, key=lambda sample: sample[1]))[0] + QUIET_S:
            # A sampling interval: `wait_until` would take up to a quarter of a core from the workers.
            time.sleep(0.2)
            samples.append((time.monotonic(), system.compacted_bytes()))
    megabytes, seconds = (end[1] - samples[0][1]) / MB, end[0] - samples[0][0]
    show(f"{system.name}, backlog", {"workers": workers, "compacted_mb": megabytes, "seconds": seconds})
    assert seconds, "there was no backlog: raise OGEL_COMPACTION_SCALE"
    return megabytes, seconds


def backlog(system: OgelBase, workload: Workload) -> dict[str, float]:
    """The output rate of compaction with one worker and with two, twice each, without store delay or other load."""
    assert isinstance(workload, RandomRows)
    with system.setting("LD_PRELOAD", ""):
        first, second, third, fourth = (clear_backlog(system, workload, workers) for workers in (1, 2, 2, 1))
    one, two = ((a[0] + b[0]) / (a[1] + b[1]) for a, b in ((first, fourth), (second, third)))
    return {"one_worker_mb_per_s": one, "two_workers_mb_per_s": two, "speedup": two / one}


def backup(system: OgelBase, workload: Workload) -> dict[str, float]:
    """Takes a backup under the workload after three intervals of warm-up, restores it, and checks the restored data."""
    repository, load = system.scratch / "backup", Sample()
    with running(system) as connection, ThreadPoolExecutor() as threads:
        before = run(system, connection, workload, "before the backup", 3 * system.options.report_s / 60)
        # Set after the start, which would otherwise begin a scheduled backup as well.
        system.cluster.prefix.append(f"OGEL_SECOND_REMOTE={repository.as_uri()}")
        began, copy = time.monotonic(), threads.submit(system.cluster.ogel, "store", "copy", timeout_s=STOP_TIMEOUT_S)
        while not copy.done():
            load.add(run_interval(system, connection, workload, ["--time=5"]))
        copy.result()
        figures = {"backup_s": time.monotonic() - began, "backup_mb": directory_mb(repository)}
        figures |= {"tps_before": before["intervals"][-1]["tps"], "tps_meanwhile": load.figures()["tps"]}
        figures["p99_ms_meanwhile"] = load.figures()["p99_ms"]
    restored, began = Cluster(), time.monotonic()
    try:
        assert not restored.ogel("restore", repository.as_uri(), "--port", "0", timeout_s=STOP_TIMEOUT_S)["problems"]
        figures["restore_s"] = time.monotonic() - began
        assert restored.sql(workload.CONSISTENCY_CHECK) == [(True,)], "the restored data is inconsistent"
    finally:
        restored.remove()
        shutil.rmtree(repository)
    return figures


SCENARIOS: dict[str, Callable[[OgelBase, Workload], dict[str, float]]] = {
    "warm-up": warm_up,
    "small-disk": small_disk,
    "backup": backup,
    "backlog": backlog,
}


def measure(system: OgelBase, workload: Workload) -> dict[str, dict[str, float]]:
    results = {}
    for name in (name for name in SCENARIOS if name in system.options.then):
        results[name] = SCENARIOS[name](system, workload)
        show(f"{system.name}, {name}", results[name])
    return results
