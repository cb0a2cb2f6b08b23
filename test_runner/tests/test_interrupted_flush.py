"""A branch or a lease is waiting for its flush when the pageserver gives the tenant up."""

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.error import HTTPError

import pytest

from harness.cluster import Cluster, wait_until
from harness.held_uploads import held_uploads
from harness.project import Project


def test_the_request_can_be_repeated_with_the_next_owner(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster()

    def send(method: str, path: str, body: object) -> Any:
        return cluster.http("pageserver", path, method, json.dumps(body).encode(), "application/json")

    with ThreadPoolExecutor() as pool, held_uploads() as disk:
        cluster.environment = cluster.environment | disk.environment | {"OGEL_COMPACTION_SCALE": "1"}
        project = Project(cluster.up("--no-compute"), "shop")
        path, timeline = project.timeline_path(), project.timeline()
        owner = path.replace(f"timeline/{timeline}", "owner")
        requests = [
            ("PUT", path.replace(timeline, "cd" * 16), {"source": {"branch": {"ancestor": timeline}}}),
            ("POST", f"{path}/lease", {"id": "test", "ttl_s": 60}),
        ]
        project.sql("CREATE TABLE t (a int)")
        for request in requests:
            disk.hold(f"{timeline}/layers/")
            project.sql("INSERT INTO t VALUES (1)")
            response = pool.submit(send, *request)
            wait_until(lambda: cluster.http("pageserver", path)["layers"]["frozen"], "the flush has begun")
            claim = pool.submit(send, "PUT", owner, {"after": cluster.http("pageserver", owner)["generation"]})
            with pytest.raises(HTTPError) as refused:
                response.result()
            assert refused.value.code == 503
            disk.release()
            assert claim.result()["is_granted"]
            send(*request)
