"""The cost of a small project with each compaction scheme (`make bench-compaction-schemes`).

Both clusters run the same rounds of pgbench, each followed by a flush. Then a new compute reads all rows through a
pageserver with an empty disk.
"""

from __future__ import annotations

import argparse

from bench.commit import processor_us
from harness import metrics
from harness.cluster import Cluster, lsn, pgbench, pgbench_invariants, wait_until
from harness.project import Project

SCHEMES = {"partitions": {}, "levels": {"OGEL_LEVELS_FROM_MB": "0"}}


def counter(cluster: Cluster, name: str) -> float:
    return sum(metrics.of(cluster.http_port("pageserver"))[f"pageserver_{name}"].values.values())


def flush(project: Project, path: str) -> None:
    cluster, end = project.cluster, lsn(project.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])
    wait_until(lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= end, "the WAL is ingested")
    for action in ("checkpoint", "gc", "compact"):
        cluster.http("pageserver", f"{path}/{action}", "POST")


def measure(cluster: Cluster, options: argparse.Namespace) -> dict[str, float]:
    project = Project(cluster.up("--no-compute"), "shop")
    path = project.timeline_path()
    pgbench(project, "-i", "-q", f"-s{options.scale}")
    for number in range(options.rounds):
        pgbench(project, "-n", "-c2", f"-t{options.transactions // 2}", f"--random-seed={number}")
        flush(project, path)
    project.ogel("compute", "stop", "main")
    flushed, compacted = (counter(cluster, f"layers_{kind}_bytes_total") for kind in ("flushed", "compacted"))
    layers = list(cluster.dir.glob(f"pageserver/tenants/*/timelines/{project.timeline()}/layers/*.layer"))
    result = {
        "MB of layers written": (flushed + compacted) / 1e6,
        "MB of layers kept": sum(layer.stat().st_size for layer in layers) / 1e6,
        "layers kept": len(layers),
        "requests to the object store": counter(cluster, "object_store_requests_total"),
        "CPU seconds of the pageserver": processor_us(cluster.dir)["pageserver"] / 1e6,
    }
    cluster.chaos("wipe", "pageserver")
    project.ogel("compute", "start", "main")
    pgbench_invariants(project)
    return result | {
        "requests for the cold read": counter(cluster, "object_store_requests_total"),
        "deltas applied for the cold read": counter(cluster, "deltas_applied_total"),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=int, default=2, help="pgbench's scale")
    parser.add_argument("--rounds", type=int, default=100, help="flushes")
    parser.add_argument("--transactions", type=int, default=500, help="per round")
    parser.add_argument("--retention", default="604800", help="seconds; 0 lets history expire at once")
    options, results = parser.parse_args(), []
    for variables in SCHEMES.values():
        cluster = Cluster(environment=variables | {"OGEL_RETENTION_S": options.retention})
        try:
            results.append(measure(cluster, options))
        finally:
            cluster.remove()
    for name in results[0]:
        print(f"{name}:", ", ".join(f"{scheme} {one[name]:.1f}" for scheme, one in zip(SCHEMES, results, strict=True)))


if __name__ == "__main__":
    main()
