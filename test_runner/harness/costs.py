"""Records the wall time and the CPU time of each test in `target/test-costs.tsv`.

`cost_report.py` uses this for pytest; as a program, it is Cargo's runner for the Rust test executables. The CPU time
includes every descendant process, also the detached services of a cluster.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import platform
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
FILE = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "test-costs.tsv"
HEADER = "cpu_s\twall_s\ttest\n"
PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}


class Cost(NamedTuple):
    cpu_s: float
    wall_s: float


def open_task_clock() -> int | None:
    """A kernel counter of CPU time that child processes inherit, or None where perf_event_open(2) is not permitted."""
    if (number := PERF_EVENT_OPEN.get(platform.machine())) is None:
        return None
    software, task_clock, size, close_on_exec = 1, 1, 64, 8
    # Unprivileged users must exclude the kernel and the hypervisor. That affects samples, but not this clock.
    inherit, exclude_kernel, exclude_hypervisor = 1 << 1, 1 << 5, 1 << 6
    flags = inherit | exclude_kernel | exclude_hypervisor
    attributes = struct.pack("IIQQQQQ", software, size, task_clock, 0, 0, 0, flags).ljust(size, b"\0")
    this_process, any_cpu, no_group = (ctypes.c_long(value) for value in (0, -1, -1))
    descriptor: int = ctypes.CDLL(None).syscall(number, attributes, this_process, any_cpu, no_group, close_on_exec)
    return descriptor if descriptor >= 0 else None


class Meter:
    """Measures the calling thread, and the threads and processes that start after it."""

    def __init__(self) -> None:
        self.counter = open_task_clock()
        self.last = self.now()

    def now(self) -> Cost:
        if self.counter is None:
            # Without the counter, only the children that this process has waited for are included.
            return Cost(sum(os.times()[:4]), time.monotonic())
        return Cost(int.from_bytes(os.read(self.counter, 8), sys.byteorder) / 1e9, time.monotonic())

    def lap(self) -> Cost:
        """The cost since the previous call."""
        before, self.last = self.last, self.now()
        return Cost(self.last.cpu_s - before.cpu_s, self.last.wall_s - before.wall_s)


def save(costs: dict[str, Cost], file: Path = FILE) -> None:
    """Replaces the entries of these tests, and sorts the file by CPU time."""
    file.parent.mkdir(parents=True, exist_ok=True)
    with file.open("a+") as table:
        fcntl.flock(table, fcntl.LOCK_EX)
        table.seek(0)
        rows = (line.split("\t", 2) for line in table.read().splitlines()[1:])
        merged = {test: Cost(float(cpu), float(wall)) for cpu, wall, test in rows} | costs
        ranked = sorted(merged.items(), key=lambda entry: entry[1], reverse=True)
        table.truncate(0)
        table.write(HEADER + "".join(f"{cost.cpu_s:.2f}\t{cost.wall_s:.2f}\t{test}\n" for test, cost in ranked))


def run_rust_tests(command: list[str]) -> int:
    """Cargo starts its runner in the directory of the crate."""
    meter = Meter()
    status = subprocess.run(command, close_fds=False).returncode
    executable = Path(command[0]).name.rpartition("-")[0]
    save({f"{os.path.relpath(Path.cwd(), ROOT)} (Rust: {executable})": meter.lap()})
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    sys.exit(run_rust_tests(sys.argv[1:]))
