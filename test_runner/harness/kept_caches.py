"""Suspensions that keep the file cache, for suites that use the local project."""

import json
import os

from harness.cluster import Cluster

# `make KEPT_CACHES=1` makes `twin`, `pagecheck` and `chaos` use them.
KEPT_CACHES = os.environ.get("KEPT_CACHES") == "1"


def suspend_main(cluster: Cluster) -> None:
    """Asks the host, because the API does not suspend this branch."""
    order = json.dumps({"action": "sleep", "because": "a test suspended it"}).encode()
    cluster.http("host", "/v1/doors/compute-main", "PUT", order, "application/json")


def assert_adopted(cluster: Cluster) -> None:
    count = cluster.log("compute-main").count("adopted the kept file cache")
    print(f"{count} starts adopted a kept cache")
    assert count > 0
