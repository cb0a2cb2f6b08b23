"""The cost of the activity history for a default project with 100 active sessions (`make bench-diagnosis`).

The sessions use the proxy. They sleep or wait for locks, and keep changing their statements and application names, so
that each minute has as many groups and texts as the history keeps.
"""

from __future__ import annotations

import argparse
import random
import secrets
import sqlite3
import sys
import threading
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from harness.cluster import Cluster, process_status
from harness.incidents import History
from harness.peak_memory import growth
from harness.processes import children
from harness.project import Project

SESSIONS = 100
MAX_CORE_SHARE = 0.01
MAX_MEMORY_KB = 2048
MAX_HISTORY_MB = 50
RETAINED_MINUTES = 14 * 24 * 60
STATEMENTS = 200
# The first and the last minute are incomplete. A minute has a second row if clients waited in the proxy.
SIZES = """
    WITH minutes AS (SELECT sum(bytes) AS bytes, minute FROM activity_minute GROUP BY minute)
    SELECT avg(bytes), (SELECT sum(bytes) FROM activity_text) FROM minutes
    WHERE minute > (SELECT min(minute) + 1 FROM minutes) AND minute < (SELECT max(minute) FROM minutes)"""


def work(project: Project, statements: list[str], stop: threading.Event) -> None:
    with project.connect() as client:
        while not stop.is_set():
            with client.transaction():
                client.execute(f"SET LOCAL application_name = 'worker-{random.randrange(50)}'".encode())
                client.execute(random.choice(statements).encode())


def create_statements(project: Project) -> list[str]:
    statements = []
    for number in range(STATEMENTS):
        table, columns = f"t_{secrets.token_hex(6)}", [f"c_{secrets.token_hex(6)}" for _ in range(20)]
        project.sql(f"CREATE TABLE {table} AS SELECT {', '.join(f'1 AS {name}' for name in columns)}")
        lock = "FOR UPDATE" if number % 2 else ""
        statements.append(f"SELECT *, pg_sleep(2) FROM (SELECT {', '.join(columns)} FROM {table} {lock}) rows")
    return statements


def find_samplers(project: Project) -> dict[int, Path]:
    """The supervisor and the state keeper, each with its sampling thread."""
    postmaster = int(next(project.compute_dir().glob("lives/*/pgdata/postmaster.pid")).read_text().split()[0])
    supervisor = int(process_status(postmaster)["PPid"])
    threads = Path(f"/proc/{supervisor}/task").iterdir()
    (reader,) = [one for one in threads if (one / "comm").read_text() == "activity\n"]
    (keeper,) = [pid for pid in children(postmaster) if b"state keeper" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    (server,) = [one for one in Path(f"/proc/{keeper}/task").iterdir() if one.name != str(keeper)]
    return {supervisor: reader, keeper: server}


def cpu_seconds(samplers: dict[int, Path]) -> float:
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in samplers.values()) / 1e9


def memory_kb(samplers: dict[int, Path]) -> int:
    return sum(int(process_status(pid)["RssAnon"].split()[0]) for pid in samplers)


def stored_bytes(project: Project) -> tuple[float, int]:
    """The mean size of a stored minute, and the size of all texts."""
    with closing(sqlite3.connect(project.cluster.dir / "control-plane/series.sqlite")) as file:
        minute_bytes, text_bytes = file.execute(SIZES).fetchone()
    return minute_bytes, text_bytes


def active_sessions(report: Any) -> float:
    """The mean of the busiest minute."""
    points = zip(*(one["sessions"] for one in report["load"]), strict=True)
    return float(max((sum(value or 0 for value in point) for point in points), default=0))


def measure(project: Project, seconds: int) -> bool:
    statements, stop = create_statements(project), threading.Event()
    project.ogel("compute", "restart")
    project.sql("SELECT")
    samplers, history = find_samplers(project), History(project)
    with growth(lambda: {"kb": memory_kb(samplers)}) as grown, ThreadPoolExecutor(SESSIONS) as pool, ExitStack() as end:
        end.callback(stop.set)
        workers = [pool.submit(work, project, statements, stop) for _ in range(SESSIONS)]
        history.wait_until(lambda report: active_sessions(report) > 0.9 * SESSIONS, "the sessions are active")
        began, cpu_before = time.monotonic(), cpu_seconds(samplers)
        wait(workers, timeout=seconds, return_when=FIRST_EXCEPTION)
        share = (cpu_seconds(samplers) - cpu_before) / (time.monotonic() - began)
        active = active_sessions(history.read())
    for worker in workers:
        worker.result()
    minute_bytes, text_bytes = stored_bytes(project)
    history_mb = (minute_bytes * RETAINED_MINUTES + text_bytes) / 1e6
    print(f"active sessions: {active:.0f}")
    print(f"CPU of the sampling threads: {share:.2%} of a core (goal: {MAX_CORE_SHARE:.0%})")
    print(f"growth of their processes: {grown['kb']} kB (goal: {MAX_MEMORY_KB} kB)")
    print(f"14 days at {minute_bytes:.0f} bytes per minute: {history_mb:.0f} MB (goal: {MAX_HISTORY_MB} MB)")
    return share <= MAX_CORE_SHARE and grown["kb"] <= MAX_MEMORY_KB and history_mb < MAX_HISTORY_MB


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=240, help="duration of the measurement")
    args, cluster = parser.parse_args(), Cluster()
    if args.seconds < 180:
        parser.error("--seconds must be at least 180, so that the history has a complete minute")
    try:
        return 0 if measure(Project(cluster.up("--no-compute"), "shop"), args.seconds) else 1
    finally:
        cluster.remove()


if __name__ == "__main__":
    sys.exit(main())
