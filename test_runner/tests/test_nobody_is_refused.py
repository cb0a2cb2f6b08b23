"""Clients of a local port come at random moments, while their database sleeps, dies or is replaced: all are served.

`OGEL_TEST_SLEEPS` says how many sleeps the heavy form lasts, `CHAOS_SEED` replays its moments.
"""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import psycopg
import pytest

from harness.chaos import seed_from_environment
from harness.cluster import Cluster, wait_until
from harness.marks import first_in_ci

SLEEPS = int(os.environ.get("OGEL_TEST_SLEEPS", "1000"))
# After that a client has waited in vain.
PATIENCE_S = 60
# So long after a compute was ended by force it may still cut off those who were in.
AFTERMATH_S = 5
# Moments, in seconds after the last client went, around which a compute falls asleep that may do so after a second.
BEDTIME = (1.2, 4.0)
# What nobody may be told, whatever happens to the compute.
REFUSALS = ("refused", "starting up", "shutting down", "recovery", "timeout", "not yet accepting")


def visit(url: str) -> None:
    psycopg.connect(url, connect_timeout=PATIENCE_S).close()


class Crowd:
    """Clients of a few branches, and those who disturb them."""

    def __init__(self, cluster: Cluster, branches: list[str], seed: int):
        self.cluster, self.branches, self.seed = cluster, branches, seed
        self.urls = {branch: cluster.url(branch) for branch in branches}
        # Of each branch: when somebody began to end its compute, and when that was over.
        self.ended: dict[str, list[tuple[float, float]]] = {branch: [] for branch in branches}
        self.faults: list[str] = []
        self.served = self.cut = 0
        self.done = Event()

    def sleeps(self) -> int:
        return self.cluster.log("host").count("suspending branch")

    def run(self, sleeps: int, disturb: bool) -> None:
        with ThreadPoolExecutor(9 * len(self.branches) + 1) as pool:
            try:
                works = [pool.submit(self.visit, branch, pool) for branch in self.branches]
                if disturb:
                    works.append(pool.submit(self.disturb))
                before = self.sleeps()
                wait_until(lambda: self.faults or self.sleeps() >= before + sleeps, f"{sleeps} sleeps", 60 + 5 * sleeps)
            finally:
                self.done.set()
            for work in works:
                work.result()
        print(f"{self.served} clients served, {self.cut} cut off by force, {self.sleeps()} sleeps")
        assert not self.faults, self.faults[:5]

    def visit(self, branch: str, pool: ThreadPoolExecutor) -> None:
        """Small groups, whose members come at nearly the same time."""
        chance = random.Random(f"{self.seed} {branch}")
        while not self.done.wait(chance.uniform(*BEDTIME)):
            moments = [chance.uniform(0, 0.1) for _ in range(chance.choice((1, 1, 2, 8)))]
            stays = chance.choice((0, 0, 0.2, 1.5))
            for client in [pool.submit(self.be_client, branch, moment, stays) for moment in moments]:
                client.result()

    def be_client(self, branch: str, moment: float, stays: float) -> None:
        time.sleep(moment)
        came = time.monotonic()
        is_in = False
        try:
            with psycopg.connect(self.urls[branch], connect_timeout=PATIENCE_S, autocommit=True) as connection:
                is_in = True
                while True:
                    assert connection.execute("SELECT a FROM t").fetchone() == (1,)
                    if time.monotonic() > came + stays:
                        break
                    time.sleep(0.05)
            self.served += 1
        except psycopg.OperationalError as error:
            now = time.monotonic()
            by_force = any(began < now and over + AFTERMATH_S > came for began, over in self.ended[branch])
            if by_force and (is_in or not any(words in str(error) for words in REFUSALS)):
                self.cut += 1
            else:
                self.faults.append(f"{branch}, {now - came:.3f} s after coming, {is_in=}: {error}")

    def disturb(self) -> None:
        chance = random.Random(f"{self.seed} disturb")
        while not self.done.wait(chance.uniform(0.2, 1.5)):
            branch = chance.choice(self.branches)
            how: Callable[[str], None] = chance.choice(
                (self.kill_server, self.kill_supervisor, self.restart, self.reset)
            )
            began = time.monotonic()
            # Until it is known how long it takes.
            self.ended[branch].append((began, began + PATIENCE_S))
            # One that sleeps cannot be ended.
            with suppress(ProcessLookupError, TypeError, OSError):
                how(branch)
            self.ended[branch][-1] = (began, time.monotonic())

    def kill_server(self, branch: str) -> None:
        os.kill(self.cluster.http(f"compute-{branch}", "/v1/status")["pid"], signal.SIGKILL)

    def kill_supervisor(self, branch: str) -> None:
        os.kill(self.cluster.node(f"compute-{branch}")["process"]["pid"], signal.SIGKILL)

    def restart(self, branch: str) -> None:
        os.kill(self.cluster.node(f"compute-{branch}")["process"]["pid"], signal.SIGTERM)

    def reset(self, branch: str) -> None:
        """Another compute, of another timeline, at the same address."""
        if branch != "main":
            self.cluster.ogel("branch", "reset", branch, "--from", "main")


def crowd(cluster: Cluster, branches: int) -> Crowd:
    seed = seed_from_environment()
    cluster.ogel("down")
    cluster.ogel("up", "--sleep-after", "1")
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    names = [f"dev{number}" for number in range(branches)]
    for name in names:
        cluster.ogel("branch", "create", name)
    return Crowd(cluster, ["main", *names], seed)


@pytest.mark.parametrize("sleeps", first_in_ci(4, 12))
def test_nobody_is_refused(cluster: Cluster, sleeps: int):
    crowd(cluster, 4).run(sleeps, disturb=True)


@pytest.mark.heavy
@pytest.mark.timeout(120 + 5 * SLEEPS)
def test_nobody_is_refused_for_long(cluster: Cluster):
    crowd(cluster, 10).run(SLEEPS, disturb=True)


@pytest.mark.slow
def test_a_server_that_dies_as_soon_as_it_is_ready_is_replaced(cluster: Cluster):
    def server() -> int:
        return cluster.http("compute-main", "/v1/status").get("pid") or 0

    def kill_twice() -> None:
        visit(cluster.url("main"))
        pid = killed = server()
        os.kill(killed, signal.SIGKILL)
        # Without a pause: the supervisor connects within milliseconds.
        deadline = time.monotonic() + PATIENCE_S
        while pid in (0, killed):
            assert time.monotonic() < deadline, "no new server"
            pid = server()
        state = ""
        while "ready" not in state:
            assert time.monotonic() < deadline, "the new server is not ready"
            with suppress(FileNotFoundError):
                state = Path(f"/proc/{pid}/cwd/postmaster.pid").read_text()
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: server() not in (0, pid), "another server", 30)

    for _ in range(3):
        kill_twice()
    visit(cluster.url("main"))


@pytest.mark.slow
def test_whoever_would_wait_in_vain_is_told_why(cluster: Cluster):
    """As PostgreSQL tells it, so that drivers know that they may try again."""

    def refusal(branch: str) -> str:
        with pytest.raises(psycopg.OperationalError) as refused:
            psycopg.connect(urls[branch], connect_timeout=PATIENCE_S)
        return str(refused.value)

    cluster.ogel("branch", "create", "dev")
    urls = {branch: cluster.url(branch) for branch in ("main", "dev")}
    for branch in urls:
        cluster.ogel("compute", "start", branch)
        cluster.ogel("compute", "stop", branch)
        wanted = f"connections to {branch} are refused: its compute is stopped; "
        wanted += f'hint: start it with "ogel compute start {branch}"'
        assert wanted in refusal(branch)
        cluster.ogel("compute", "start", branch)
        visit(urls[branch])

    # Without a quorum nobody can be elected.
    for node in ("safekeeper-1", "safekeeper-2"):
        cluster.chaos("stop", node)
    postmaster = cluster.http("compute-dev", "/v1/status")["pid"]
    os.kill(cluster.node("compute-dev")["process"]["pid"], signal.SIGKILL)
    began = time.monotonic()
    # It outlives its supervisor by a moment, and still takes clients.
    wait_until(lambda: not Path(f"/proc/{postmaster}").exists(), "the old PostgreSQL has ended")
    assert "no quorum of safekeepers has voted yet" in refusal("dev")
    assert 4 < time.monotonic() - began < 30
    with ThreadPoolExecutor() as pool:
        waits = pool.submit(visit, urls["dev"])
        for node in ("safekeeper-1", "safekeeper-2"):
            cluster.chaos("resume", node)
        # It may have been told before the quorum was back.
        with suppress(psycopg.OperationalError):
            waits.result()
    visit(urls["dev"])


def test_a_branch_keeps_its_port(cluster: Cluster):
    """Also when the daemon is killed, whose servers live a moment longer and have the socket, too."""
    url = cluster.ogel("branch", "create", "dev")["connection_string"]
    visit(url)
    supervisor = cluster.node("compute-dev")["process"]["pid"]
    daemon = int(Path(f"/proc/{supervisor}/stat").read_text().rpartition(")")[2].split()[1])
    os.kill(daemon, signal.SIGKILL)
    cluster.up()
    assert cluster.url("dev") == url
    visit(url)
