"""Projects and branches are made while a safekeeper is away, and it gets them when it is back."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from harness.cluster import wait_until
from harness.servers import Servers


def timelines(servers: Servers, safekeeper: str) -> set[str]:
    return {entry["timeline"] for entry in servers.http(safekeeper, "/v1/status")["timelines"]}


def test_a_safekeeper_that_was_away_gets_what_was_made_without_it(make_servers: Callable[..., Servers]):
    servers = make_servers(pageservers=1).start()
    servers.sql("SELECT 1")
    servers.kill("safekeeper-3")
    servers.ogel("project", "create", "shop")
    url = servers.run("project", "url", "shop").stdout.strip()
    servers.sql("CREATE TABLE kept AS SELECT 42 AS answer", url)
    servers.ogel("branch", "create", "dev", "-p", "shop")

    # The control plane that has left it out need not be the one that sees it return.
    servers.stop("control-plane-1")
    servers.start("control-plane-1", "safekeeper-3")
    made = timelines(servers, "safekeeper-1")
    assert len(made) == 3
    wait_until(lambda: timelines(servers, "safekeeper-3") == made, "it has all timelines", 60)
    servers.kill("safekeeper-1")
    assert servers.sql("UPDATE kept SET answer = answer + 1 RETURNING answer", url) == [(43,)]


@pytest.mark.usefixtures("manual_rejoin")
def test_a_new_store_gets_no_timeline_without_the_operator(make_servers: Callable[..., Servers]):
    """It is no member of the timelines that it lacks (H4)."""
    servers = make_servers(pageservers=1).start()
    servers.sql("SELECT 1")
    servers.stop("control-plane-1", "safekeeper-3")
    (servers.dir / "safekeeper-3").rename(servers.dir / "lost")
    servers.start("safekeeper-3").start("control-plane-1")

    def has_looked() -> bool:
        metrics = servers.http("control-plane-1", "/metrics")
        return 'ogel_duty_rounds_total{duty="left_out"} 0' not in metrics and 'duty="left_out"' in metrics

    wait_until(has_looked, "the control plane has compared the safekeepers")
    assert timelines(servers, "safekeeper-3") == set()
