"""A project without caches on several pageservers, and the reads that a failover sends to the object store."""

from __future__ import annotations

import random
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness import metrics
from harness.cluster import row, wait_until
from harness.servers import SMALL_CACHES, Servers

PLANE = "control-plane-1"
ROWS_PER_MB = 1000
ROWS_PER_UPDATE = 20


def total(servers: Servers, number: int, name: str, label: str = "") -> float:
    """The sum of the series of a pageserver's metric that have this label."""
    metric = metrics.read(servers.http(f"pageserver-{number}", "/metrics")).get(name)
    return sum(value for series, value in metric.values.items() if label in series) if metric else 0


def remote_reads(servers: Servers, number: int, tenant: str = "") -> float:
    """Of one tenant, or of all."""
    return total(servers, number, "pageserver_cache_hits_total", f'level="4_remote",tenant="{tenant}')


def await_pageservers(servers: Servers, count: int) -> None:
    def states() -> list[str]:
        return [one["state"] for one in servers.http(PLANE, "/ogel/v1/pageservers")["pageservers"]]

    wait_until(lambda: states() == ["well"] * count, "all pageservers respond")


class Counters:
    """The project `shop` on pageserver 1, with a table of counters whose sum is known."""

    def __init__(self, servers: Servers, size_mb: int) -> None:
        self.servers, self.rows, self.increments = servers, size_mb * ROWS_PER_MB, 0
        await_pageservers(servers, len(servers.of_kind("pageserver")))
        settings = dict(setting.split("=") for setting in SMALL_CACHES.split(";"))
        project = {"name": "shop", "default_endpoint_settings": {"pg_settings": settings}}
        created = servers.http(PLANE, "/api/v2/projects", "POST", {"project": project})
        self.id, self.url = created["project"]["id"], created["connection_uris"][0]["connection_uri"]
        servers.ogel("pageserver", "move", "shop", "1")
        with servers.connect(self.url) as client:
            client.execute("CREATE TABLE counter (id int PRIMARY KEY, n int, filler text)")
            filler = "SELECT string_agg(md5(id || '/' || part), '') FROM generate_series(1, 29) part"
            client.execute(f"INSERT INTO counter SELECT id, 0, ({filler}) FROM generate_series(1, {self.rows}) id")
            ids = row(client, "SELECT current_setting('ogel.tenant'), current_setting('ogel.timeline')")
        self.tenant, self.timeline = map(str, ids)
        self.timeline_path = f"/v1/tenant/{self.tenant}/timeline/{self.timeline}"

    def served(self) -> dict[str, Any]:
        return dict(self.servers.http(PLANE, f"/ogel/v1/projects/{self.id}/pageserver"))

    def await_secondary(self, state: str = "warm", besides: int | None = None) -> int:
        """Returns the number of the secondary."""

        def number() -> int | None:
            secondary = self.served().get("secondary", {})
            is_reached = secondary.get("state") == state and secondary["pageserver"] != besides
            return secondary["pageserver"] if is_reached else None

        return int(wait_until(number, f"the secondary is {state}"))

    def layer_directory(self, service: str) -> Path:
        """Of a pageserver, or of `remote`."""
        return self.servers.dir / service / "tenants" / self.tenant / "timelines" / self.timeline / "layers"

    def layers(self, service: str) -> set[str]:
        return {path.name for path in self.layer_directory(service).glob("*.layer")}

    def flush(self) -> None:
        self.servers.http(f"pageserver-{self.served()['pageserver']}", f"{self.timeline_path}/checkpoint", "POST")

    def check(self) -> None:
        assert self.servers.sql("SELECT count(*), sum(n) FROM counter", self.url) == [(self.rows, self.increments)]

    def await_updates(self, count: int) -> None:
        goal = self.increments + count * ROWS_PER_UPDATE
        wait_until(lambda: self.increments >= goal, f"{count} updates commit", 120 + count)

    @contextmanager
    def writes(self) -> Iterator[None]:
        """Updates random rows during the block. No statement may fail."""
        has_ended, seed = threading.Event(), random.randrange(1 << 32)
        print(f"seed {seed}", file=sys.stderr)

        def write() -> None:
            dice = random.Random(seed)
            with self.servers.connect(self.url) as client:
                while not has_ended.is_set():
                    ids = dice.sample(range(1, self.rows + 1), ROWS_PER_UPDATE)
                    client.execute("UPDATE counter SET n = n + 1 WHERE id = ANY(%s)", [ids])
                    self.increments += ROWS_PER_UPDATE

        with ThreadPoolExecutor(1) as threads:
            writer = threads.submit(write)
            try:
                yield
            finally:
                has_ended.set()
                writer.result()

    def fail_over(self, updates: int) -> tuple[int, float]:
        """Kills the owner between two series of updates. Returns its successor, and that one's reads of the store."""
        owner = self.served()["pageserver"]
        with self.writes():
            self.await_updates(updates)
            self.servers.kill(f"pageserver-{owner}")
            wait_until(lambda: self.served()["pageserver"] != owner, "another pageserver takes over")
            self.await_updates(updates)
        self.check()
        successor = self.served()["pageserver"]
        return successor, remote_reads(self.servers, successor, self.tenant)
