"""Compares clusters on a machine whose speed varies from second to second: they run in alternating time slices.

Only one cluster runs at a time, with all cores and with its own background work. The other's processes are stopped.
"""

import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import cycle

from harness.processes import children
from harness.servers import Servers

SLICE_S = 0.25

Clock = Callable[[], float]


def signal_tree(pid: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)
    for child in children(pid):
        signal_tree(child, number)


class Sliced:
    def __init__(self, servers: Servers) -> None:
        self.pids = [process.pid for process in servers.processes.values()]
        self.slices: list[tuple[float, float]] = []

    def send(self, number: signal.Signals) -> None:
        for pid in self.pids:
            signal_tree(pid, number)

    def run_slice(self) -> None:
        began = time.monotonic()
        self.slices.append((began, float("inf")))
        self.send(signal.SIGCONT)
        time.sleep(SLICE_S)
        self.send(signal.SIGSTOP)
        self.slices[-1] = (began, time.monotonic())

    def clock(self) -> float:
        """The seconds for which the cluster has run."""
        now = time.monotonic()
        return sum(min(now, ended) - began for began, ended in self.slices)


def alternate(workloads: dict[Servers, Callable[[Clock], float]]) -> list[float]:
    """Runs each workload with the clock of its cluster, and returns their results."""
    clusters = {Sliced(servers): workload for servers, workload in workloads.items()}
    with ThreadPoolExecutor() as pool:
        try:
            for cluster in clusters:
                cluster.send(signal.SIGSTOP)
            results = {cluster: pool.submit(workload, cluster.clock) for cluster, workload in clusters.items()}
            turns = cycle(results.items())
            while not all(result.done() for result in results.values()):
                cluster, result = next(turns)
                if not result.done():
                    cluster.run_slice()
        finally:
            for cluster in clusters:
                cluster.send(signal.SIGCONT)
    return [result.result() for result in results.values()]
