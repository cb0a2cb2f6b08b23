"""Suspensions that keep the file cache, for suites that use the local project."""

import json
import os
from collections import defaultdict

from harness.cluster import Cluster

# `make KEPT_CACHES=1` makes `twin`, `pagecheck` and `chaos` use them.
KEPT_CACHES = os.environ.get("KEPT_CACHES") == "1"
# Log lines, which are collected at each suspension because a restart of the cluster begins a new log.
_adoptions: defaultdict[Cluster, set[str]] = defaultdict(set)


def count_adoptions(cluster: Cluster) -> int:
    _adoptions[cluster] |= {line for line in cluster.log("compute-main").splitlines() if "adopted the kept" in line}
    return len(_adoptions[cluster])


def suspend_main(cluster: Cluster) -> None:
    """Asks the host, because the API does not suspend this branch."""
    count_adoptions(cluster)
    order = json.dumps({"action": "sleep", "because": "a test suspended it"}).encode()
    cluster.http("host", "/v1/doors/compute-main", "PUT", order, "application/json")


def assert_adopted(cluster: Cluster) -> None:
    count = count_adoptions(cluster)
    print(f"{count} starts adopted a kept cache")
    assert count > 0
