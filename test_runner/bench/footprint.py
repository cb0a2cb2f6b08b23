"""The inputs of a cost estimate: each idle service's memory and CPU use, and the object store's billed requests.

The cluster has one default project. It is measured first under light writes, and then while it is suspended.
"""

from __future__ import annotations

import argparse
import os
import time
from collections import Counter
from pathlib import Path

from bench.scale.__main__ import at_least
from bench.tenants import SERVICES, memory_kib
from harness import metrics
from harness.cluster import Cluster, pgbench
from harness.project import Project

MONTH_S = 30 * 24 * 3600
WRITES_AND_LISTINGS = ("put", "part", "list")


def cpu_s(pid: int) -> float:
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def requests(cluster: Cluster) -> Counter[str]:
    """Of all services, by operation."""
    ports = [cluster.http_port(name) for name in SERVICES if name.startswith(("safekeeper", "pageserver"))]
    counts: Counter[str] = Counter()
    for port in [*ports, cluster.config()["platform"]["control_plane_port"]]:
        for name, metric in metrics.of(port).items():
            if name.endswith("object_store_requests_total"):
                counts.update({sample.split('"')[1]: int(value) for sample, value in metric.values.items()})
    return counts


def report_requests(state: str, counts: Counter[str], seconds: float) -> None:
    monthly = sum(counts[operation] for operation in WRITES_AND_LISTINGS) * MONTH_S / seconds
    print(f"{state}: {dict(counts)} in {seconds:.0f} s, or {monthly / 1e6:.2f} million writes and listings per month")


def measure_writes(project: Project, tps: int, seconds: int) -> None:
    pgbench(project, "-i", "-q")
    before, began = requests(project.cluster), time.monotonic()
    pgbench(project, "-n", f"-R{tps}", f"-T{seconds}", timeout_s=seconds + 120)
    report_requests(f"{tps} tps", requests(project.cluster) - before, time.monotonic() - began)


def measure_idle(project: Project, seconds: int) -> None:
    cluster = project.cluster
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    time.sleep(seconds)  # the services upload the last writes, and close the project
    pids = {name: cluster.node(name)["process"]["pid"] for name in SERVICES}
    before, began = requests(cluster), time.monotonic()
    cpu_before = {name: cpu_s(pid) for name, pid in pids.items()}
    time.sleep(seconds)
    elapsed = time.monotonic() - began
    for name, pid in pids.items():
        print(f"{name}: {memory_kib(pid) / 1024:.1f} MB, {(cpu_s(pid) - cpu_before[name]) / elapsed:.4f} vCPU")
    report_requests("idle", requests(cluster) - before, elapsed)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--tps", type=at_least(1), default=25, help="rate of pgbench's transactions")
    parser.add_argument("--seconds", type=at_least(1), default=600, help="of the writes, a pause, and the idle period")
    options = parser.parse_args()
    cluster = Cluster()
    try:
        project = Project(cluster.up("--no-compute"), "shop")
        measure_writes(project, options.tps, options.seconds)
        measure_idle(project, options.seconds)
    finally:
        cluster.remove()


if __name__ == "__main__":
    main()
