"""Random writes and three bulk bursts, with encryption, scheduled backups and a delayed object store.

A compute restart, a pageserver move and a failover each follow one burst. The run fails unless every backlog drains
before the next burst, every backup completes, and the last backup restores to equal checksums. It runs the binaries
of CARGO_TARGET_DIR and OGEL_PROFILE. All data is in TMPDIR.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, redirect_stdout, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import psycopg

from bench.scale.__main__ import at_least
from bench.scale.systems import STOP_TIMEOUT_S
from bench.scale.throughput import show
from bench.scale.workloads import RandomRows
from harness.cluster import RELEASE, Cluster, pg_bin, row, wait_until
from harness.far_store import far_store
from harness.project import AS_DEPLOYED
from harness.servers import Servers

# The random writes alone keep about this much in progress.
DRAINED_BYTES = 64 << 20
BURST_ROW = "SELECT " + " || ".join(["sha512(uuid_send(gen_random_uuid()))"] * 15)
CHECKSUM = "SELECT count(*), sum(hashtextextended(t::text, 0)) FROM {} t"


class Endurance:
    def __init__(self, options: argparse.Namespace, scratch: Path) -> None:
        self.options, self.workload = options, RandomRows(options, scratch)
        self.key = {"OGEL_KEY": AS_DEPLOYED["OGEL_KEY"]}
        self.servers = servers = Servers(pageservers=2, env={"control-plane": {"OGEL_PG_SETTING": "autovacuum=on"}})
        self.repository, self.copier_address = servers.dir / "backups", f"{servers.network}.200:7880"
        self.restarts = threading.Lock()
        self.restart_count = 0

    def start(self) -> None:
        servers, delays = self.servers, []
        for store in servers.dir / "remote", self.repository:
            store.mkdir()
            library = Path(far_store(store, self.options.bucket_ms)["LD_PRELOAD"])
            delays.append(str(library.rename(store.with_suffix(".so"))))
        for kind in "safekeeper", "pageserver", "control-plane":
            servers.env[kind] = servers.env.get(kind, {}) | self.key | {"LD_PRELOAD": delays[0]}
        servers.env["control-plane"]["OGEL_BACKUP_HTTP"] = self.copier_address
        servers.start().sql("SELECT 1")
        environment = os.environ | {
            "LD_PRELOAD": " ".join(delays),
            "OGEL_REMOTE": (servers.dir / "remote").as_uri(),
            "OGEL_SECOND_REMOTE": self.repository.as_uri(),
            "OGEL_SECOND_ALLOW_UNLOCKED": "true",
            "OGEL_SECOND_EVERY_S": str(self.options.backup_s),
            "OGEL_SAFEKEEPERS_HTTP": ",".join(map(servers.http_address, servers.of_kind("safekeeper"))),
            "OGEL_AUTH_TOKEN_FILE": str(servers.keys / "control-plane/admin.token"),
            "OGEL_LISTEN_HTTP": self.copier_address,
        }
        with (servers.dir / "copier.log").open("w") as log:
            command = [str(RELEASE / "pageserver"), "store", "copier"]
            self.copier = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
        created = servers.http("control-plane-1", "/api/v2/projects", "POST", {"project": {"name": "shop"}})
        self.url = created["connection_uris"][0]["connection_uri"]
        self.endpoint = f"/api/v2/projects/{created['project']['id']}/endpoints/{created['endpoints'][0]['id']}"
        with servers.connect(self.url) as connection:
            self.workload.load(connection)
            connection.execute("CREATE TABLE bulk (noise bytea)")

    def close(self) -> None:
        if hasattr(self, "copier"):
            self.copier.kill()
            self.copier.wait()
        self.servers.remove()

    def backups(self) -> Any:
        """The status of the backup service. Fails if its last backup did."""
        with urllib.request.urlopen(f"http://{self.copier_address}/v1/status", timeout=30) as response:
            status = json.load(response)
        assert not status["failure"] and not status["lacks"], status
        return status

    def write_and_watch(self, done: threading.Event) -> int:
        """Returns the number of transactions. Only a compute restart may interrupt the clients."""
        command = [pg_bin("pgbench"), "-n", "-Mprepared", f"-c{self.options.clients}", "--time=5"]
        transactions = 0
        while not done.is_set():
            with self.restarts:
                before = self.restart_count
            run = subprocess.run(
                [*command, *self.workload.pgbench_arguments(), self.url], capture_output=True, text=True
            )
            assert run.returncode == 0 or self.restart_count > before, run.stderr
            transactions += int(run.stdout.partition("actually processed: ")[2].partition("\n")[0] or 0)
            self.backups()
        return transactions

    @contextmanager
    def random_writes(self, figures: dict[str, float]) -> Iterator[Callable[[float], None]]:
        """Yields a function that waits for this many seconds, and fails as soon as the writers do."""
        done, began = threading.Event(), time.monotonic()
        with ThreadPoolExecutor() as threads:
            writing = threads.submit(self.write_and_watch, done)

            def wait(seconds: float) -> None:
                with suppress(TimeoutError):
                    writing.result(max(seconds, 0))

            try:
                yield wait
            finally:
                done.set()
            figures["tps"] = writing.result() / (time.monotonic() - began)

    def burst(self) -> None:
        self.servers.sql(
            f"TRUNCATE bulk; INSERT INTO bulk {BURST_ROW} FROM generate_series(1, {self.options.burst_mb << 10})",
            self.url,
        )

    def pageserver(self) -> int:
        """The number of the pageserver that has the project."""
        return int(
            max(self.servers.ogel("pageserver", "list")["pageservers"], key=lambda one: one["projects"])["number"]
        )

    def restart_compute(self) -> None:
        with self.restarts:
            self.restart_count += 1
            self.servers.http("control-plane-1", f"{self.endpoint}/restart", "POST")
            self.servers.sql("SELECT 1", self.url)

    def move(self) -> None:
        """Leaves both projects on the same pageserver, which the failover then finds."""
        self.servers.ogel("pageserver", "move", "shop", "2")
        for project in "main", "shop":
            self.servers.ogel("pageserver", "move", project, "1")

    def fail_over(self) -> None:
        assert self.pageserver() == 1
        self.servers.kill("pageserver-1")
        wait_until(lambda: self.pageserver() == 2, "the other pageserver has the projects", STOP_TIMEOUT_S)
        self.servers.start("pageserver-1")

    def is_drained(self, since: datetime) -> bool:
        """Whether little waits, and a backup that began after `since` has completed."""
        backlogs, newest = self.servers.ogel("status")["backlogs"], self.backups()["newest_copy_at"]
        is_backed_up = newest is not None and datetime.fromisoformat(newest) > since
        return is_backed_up and all((one["bytes"] or 0) <= DRAINED_BYTES for one in backlogs.values())

    def checksums(self, url: str) -> list[tuple[Any, ...]]:
        with psycopg.connect(url) as connection:
            assert row(connection, self.workload.CONSISTENCY_CHECK) == (True,), "a transaction was applied in part"
            return [row(connection, CHECKSUM.format(table)) for table in ("accounts", "log", "bulk")]

    def check_restore(self) -> None:
        expected, ended = self.checksums(self.url), datetime.now(UTC)
        wait_until(lambda: self.is_drained(ended), "the last backup completes", STOP_TIMEOUT_S)
        log = self.servers.log("copier")
        assert "backup failed" not in log and "the backup is incomplete" not in log, log
        self.copier.kill()
        restored, key = Cluster(environment=self.key), str(self.servers.keys / "control-plane/passwords.key")
        try:
            arguments = [self.repository.as_uri(), "--port", "0", "--no-compute", "--passwords-key", key]
            assert not restored.ogel("restore", *arguments, timeout_s=STOP_TIMEOUT_S)["problems"]
            assert self.checksums(restored.ogel("url", "-p", "shop")["connection_string"]) == expected
        finally:
            restored.remove()

    def run(self) -> dict[str, float]:
        self.start()
        figures: dict[str, float] = {}
        period_s = self.options.minutes * 60 / 3
        with self.random_writes(figures) as wait:
            for event in self.restart_compute, self.move, self.fail_over:
                began = time.monotonic()
                self.burst()
                burst_end, since = time.monotonic(), datetime.now(UTC)
                event()
                event_end = time.monotonic()
                while not self.is_drained(since):
                    # A short run still gets time for its events and for a backup.
                    assert time.monotonic() < began + max(period_s, 300), (
                        "the backlogs do not drain before the next burst"
                    )
                    wait(2)
                times = {"burst_s": burst_end - began, "s": event_end - burst_end}
                times["drained_s"] = time.monotonic() - burst_end
                figures |= {f"{event.__name__}_{name}": seconds for name, seconds in times.items()}
                show("so far", figures)
                wait(began + period_s - time.monotonic())
        self.check_restore()
        show("passed", figures)
        return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--minutes", type=at_least(0.1, float), default=60, help="duration of the writes")
    add("--size-mb", type=at_least(1), default=2048, help="approximate size of the randomly written table")
    add("--burst-mb", type=at_least(1), default=1024, help="approximate WAL of each burst")
    add("--backup-s", type=at_least(1), default=60, help="interval between backups")
    add("--bucket-ms", type=at_least(0), default=30, help="latency of the object stores")
    add("--clients", type=at_least(1), default=16, help="pgbench clients")
    add("--seed", type=at_least(0), default=1, help="of the data")
    add("--json", action="store_true", help="print the results as JSON, and the reports to standard error")
    parser.set_defaults(keys="uniform")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch, redirect_stdout(sys.stderr if options.json else sys.stdout):
        endurance = Endurance(options, Path(scratch))
        try:
            figures = endurance.run()
        except BaseException:
            print(endurance.servers.logs_tail(5), file=sys.stderr)
            raise
        finally:
            endurance.close()
    if options.json:
        print(json.dumps(figures, indent=1))


if __name__ == "__main__":
    main()
