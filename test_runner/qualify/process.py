"""Runs commands within the time budget, and stops them when a signal arrives."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

# For an interrupted suite to stop its clusters and containers.
CLEANUP_S = 120
PROGRESS_S = 60


class Launcher:
    def __init__(self, budget_s: float, directory: Path, lock: int) -> None:
        """Commands inherit the descriptor `lock`, so that no second run starts beside those of a killed one."""
        self.deadline = time.monotonic() + budget_s
        self.directory, self.lock = directory, lock
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self.interrupt)

    def interrupt(self, *_: object) -> None:
        self.deadline = 0

    def remaining_s(self) -> float:
        return self.deadline - time.monotonic()

    def run(self, command: list[str], env: dict[str, str], log: Path, progress: Callable[[], None]) -> bool | None:
        """Returns whether the command succeeded, or None if it was interrupted."""
        with log.open("a") as output:
            print("$", *command, file=output, flush=True)
            process = subprocess.Popen(
                command,
                cwd=self.directory,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
                pass_fds=[self.lock],
            )
        reported = time.monotonic()
        try:
            while self.remaining_s() > 0:
                with suppress(subprocess.TimeoutExpired):
                    return process.wait(0.2) == 0
                if time.monotonic() > reported + PROGRESS_S:
                    reported = time.monotonic()
                    progress()
            return None
        finally:
            if process.returncode is None:
                stop(process)


def stop(process: subprocess.Popen[bytes]) -> None:
    os.killpg(process.pid, signal.SIGINT)
    try:
        process.wait(CLEANUP_S)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
