"""Suspensions and restarts that keep the file cache, for suites that use the local project."""

import json
import os
import signal

from harness.cluster import Cluster, wait_until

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


def restart_host(cluster: Cluster) -> None:
    """Stops the host cleanly, as an upgrade of its service does. The cluster starts it again."""
    pid = cluster.node("host")["process"]["pid"]
    os.kill(pid, signal.SIGTERM)
    wait_until(lambda: cluster.node("host")["process"]["pid"] not in (pid, None), "the host is restarted", 120)
    cluster.ogel("compute", "start", "main")


def stop_keeping_cache(cluster: Cluster, number: int) -> None:
    """Stops the local project's compute in one of the ways that keep its cache. A client can connect afterward."""
    (suspend_main, restart_host, suspend_main, lambda cluster: cluster.ogel("restart"))[number % 4](cluster)
