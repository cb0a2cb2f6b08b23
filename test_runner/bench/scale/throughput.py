"""Runs pgbench on each system in turn, and reports every interval."""

from __future__ import annotations

import math
import os
import random
import subprocess
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg

from bench.commit import processor_us
from bench.scale.systems import STAGES, OgelBase, Stock, System, running
from bench.scale.workloads import Workload
from harness.cluster import pg_bin, row

LATENCY_RATE_SHARE = 0.7


@dataclass
class Sample:
    """Totals of one or more intervals."""

    totals: dict[str, float] = field(default_factory=dict)
    latencies_us: Counter[int] = field(default_factory=Counter)

    def add(self, other: Sample) -> None:
        self.totals |= {name: self.totals.get(name, 0) + value for name, value in other.totals.items()}
        self.latencies_us += other.latencies_us

    def percentile_ms(self, share: float) -> float:
        rank = share * self.latencies_us.total()
        for latency, count in sorted(self.latencies_us.items()):
            rank -= count
            if rank <= 0:
                return latency / 1000
        return 0

    def figures(self) -> dict[str, float]:
        totals, transactions = dict(self.totals), self.latencies_us.total()
        seconds = totals.pop("seconds")
        figures = {"tps": transactions / seconds}
        if "steal_s" in totals:
            figures["steal_percent"] = 100 * totals.pop("steal_s") / seconds
        figures |= {f"{name}_ms": self.percentile_ms(at) for name, at in (("p50", 0.5), ("p99", 0.99), ("max", 1))}
        if "puts" in totals:
            wal_bytes = max(totals["wal_bytes"], 1)
            figures["uploaded_per_wal_byte"] = totals.pop("uploaded_bytes") / wal_bytes
            figures["puts_per_wal_gb"] = totals.pop("puts") / wal_bytes * (1 << 30)
            figures["pageserver_cpu_ms_per_wal_mb"] = totals.get("pageserver_cpu_ms", 0) / wal_bytes * 1e6
            for stage in STAGES:
                serial_s = {"ms": totals.pop(f"{stage}_seconds"), "cpu_ms": totals.pop(f"{stage}_cpu_seconds")}
                if passed_bytes := totals.pop(f"{stage}_wal_bytes"):
                    for name, value in serial_s.items():
                        figures[f"{stage}_serial_{name}_per_wal_mb"] = value * 1e9 / passed_bytes
        return figures | {f"{name}_per_tx": value / max(transactions, 1) for name, value in totals.items()}


def show(label: str, figures: dict[str, float]) -> None:
    print(f"{label}:", *(f"{name}={value:.{0 if value >= 100 else 2}f}" for name, value in figures.items()), flush=True)


def steal_s() -> float:
    """The time that a hypervisor has withheld from the average CPU. It lowers the throughput of that interval."""
    ticks = int(Path("/proc/stat").read_text().split()[8])
    return ticks / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def totals(system: System, connection: psycopg.Connection) -> dict[str, float]:
    cpu_us = processor_us(system.dir)
    return {
        "steal_s": steal_s(),
        "cpu_ms": cpu_us.total() / 1000,
        **{f"{name}_cpu_ms": cpu_us[name] / 1000 for name in ("postgres", "pageserver") if name in cpu_us},
        "wal_bytes": row(connection, "SELECT (pg_current_wal_lsn() - '0/0')::bigint")[0],
        **system.counters(connection),
    }


def run_interval(system: System, connection: psycopg.Connection, workload: Workload, arguments: list[str]) -> Sample:
    clients = workload.options.clients
    command = [pg_bin("pgbench"), "-n", "-Mprepared", f"-c{clients}", f"-j{math.ceil(clients / 8)}", "--log"]
    command += [*workload.pgbench_arguments(), *arguments, system.url()]
    before, began = totals(system, connection), time.monotonic()
    done = subprocess.run(command, cwd=workload.directory, capture_output=True, text=True)
    assert done.returncode == 0, f"pgbench failed on {system.name}: {done.stderr}"
    sample = Sample({"seconds": time.monotonic() - began})
    sample.totals |= {name: value - before[name] for name, value in totals(system, connection).items()}
    for log in workload.directory.glob("pgbench_log.*"):
        # With --rate, the logged time begins at the scheduled start, so it includes queueing.
        sample.latencies_us.update(int(line.split()[2]) for line in log.read_text().splitlines())
        log.unlink()
    return sample


def run(
    system: System, connection: psycopg.Connection, workload: Workload, label: str, minutes: float, *arguments: str
) -> dict[str, Any]:
    """The summary leaves out the first third of the intervals."""
    duration_s, report_s = math.ceil(minutes * 60), workload.options.report_s
    starts, seeds = range(0, duration_s, report_s), random.Random(f"{workload.options.seed} {label}")
    intervals, steady = [], Sample()
    for number, start_s in enumerate(starts):
        end_s = min(start_s + report_s, duration_s)
        interval = [f"--time={end_s - start_s}", f"--random-seed={seeds.getrandbits(31)}", *arguments]
        sample = run_interval(system, connection, workload, interval)
        figures = sample.figures() | system.end_interval(connection)
        show(f"{system.name}, {label}, {end_s // 60}:{end_s % 60:02}", figures)
        intervals.append({"end_s": end_s, **figures})
        if number >= len(starts) // 3:
            steady.add(sample)
    show(f"{system.name}, {label}, after warm-up", steady.figures())
    return {"intervals": intervals, "summary": steady.figures()}


def with_ratios(label: str, runs: dict[str, Any]) -> dict[str, Any]:
    if Stock.name not in runs:
        return runs
    stock = runs[Stock.name]["summary"]
    for system, ours in runs.items():
        if system != Stock.name:
            figures = ("tps", "p99_ms", "cpu_ms_per_tx")
            ours["ratios"] = {name: ours["summary"][name] / stock[name] for name in figures if stock[name]}
            show(f"{system} / {Stock.name}, {label}", ours["ratios"])
    return runs | {"ratios": runs[OgelBase.name]["ratios"]} | miss_costs(label, runs)


def miss_costs(label: str, runs: dict[str, Any]) -> dict[str, Any]:
    """With `--caches both`, divides the additional CPU time of the small caches by their additional misses."""
    small, *default = (run["summary"] for system, run in runs.items() if system != Stock.name)
    if not default or (misses := small["pages_per_tx"] - default[0]["pages_per_tx"]) <= 0:
        return {}
    names = ("postgres_cpu_ms_per_tx", "pageserver_cpu_ms_per_tx")
    costs = {"cpu_us_per_miss": 1000 * sum(small[name] - default[0][name] for name in names) / misses}
    show(f"{OgelBase.name}, {label}", costs)
    return costs


def compare(systems: list[System], workload: Workload) -> dict[str, Any]:
    """Each system's run at a fixed rate follows its last round without a restart, so that both have warm caches."""
    options, rounds, rate = workload.options, [], 0
    fixed: dict[str, Any] = {}
    for number in range(1, options.rounds + 1):
        label, runs = f"round {number}", {}
        for system in systems:
            with running(system) as connection:
                runs[system.name] = run(system, connection, workload, label, options.minutes)
                if number == options.rounds and options.latency_minutes and system.name in (OgelBase.name, Stock.name):
                    rate = math.ceil(LATENCY_RATE_SHARE * runs[OgelBase.name]["summary"]["tps"])
                    fixed[system.name] = run(
                        system, connection, workload, f"at {rate} tps", options.latency_minutes, f"--rate={rate}"
                    )
                # Last, because its scan displaces the cached pages.
                assert row(connection, workload.CONSISTENCY_CHECK) == (True,), f"{system.name}: inconsistent data"
        rounds.append(with_ratios(label, runs))
    return {"rounds": rounds} | ({"fixed_rate": with_ratios(f"at {rate} tps", fixed)} if fixed else {})
