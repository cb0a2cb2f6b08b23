"""Storage that falls behind slows writers down, within a bound, and everybody can see who waits for whom."""

import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.cluster import Cluster, freeze, row, wait_until
from harness.marks import first_in_ci

LIMIT_MB = 24
# Each writes three times the limit. Its query returns true afterward.
STATEMENTS = {
    "INSERT INTO big SELECT i, repeat('x', 1000) FROM generate_series(1, 72000) i": (
        "SELECT (count(*), sum(i)) = (72000, 36000::bigint * 72001) FROM big"
    ),
    "DELETE FROM rows": "SELECT count(*) = 0 FROM rows",
    "SELECT count(pg_logical_emit_message(false, 'test', repeat('x', 1000))) FROM generate_series(1, 72000)": (
        "SELECT true"
    ),
}
LAG = "SELECT pageserver_lag_bytes, writers_slowed, waits_for FROM ogel.lsn"
FELT = "SELECT writers_slowed + readers_waiting > 0 FROM ogel.lsn"


@pytest.fixture
def small_limit(make_cluster) -> Cluster:
    # Catalog pages stay in memory: the watcher must not need the pageserver.
    # So do the rows that are deleted: nothing is evicted for them.
    cluster = make_cluster(
        shared_buffers="400MB", **{"ogel.max_apply_lag": f"{LIMIT_MB}MB", "ogel.file_cache_size": "0"}
    ).up()
    cluster.sql("CREATE EXTENSION ogel")
    return cluster


@pytest.mark.parametrize(
    "storage, behind, nodes",
    [
        pytest.param("pageserver", "the pageserver", ["pageserver"], marks=pytest.mark.slow),
        ("safekeepers", "a quorum of safekeepers", ["safekeeper-2", "safekeeper-3"]),
    ],
    ids=["pageserver", "quorum"],
)
@pytest.mark.parametrize("statement", first_in_ci(*STATEMENTS), ids=["insert", "delete", "message"])
def test_writers_stop_within_the_bound(
    small_limit: Cluster, storage: str, behind: str, nodes: list[str], statement: str
):
    """Within one statement, be it new pages, changes of pages in memory or WAL without pages.

    Without a quorum all of it stays on the compute's disk (H30).
    """
    cluster = small_limit
    cluster.sql("CREATE TABLE big (i int, filler text); CREATE TABLE rows (i int)")
    if statement.startswith("DELETE"):
        cluster.sql("INSERT INTO rows SELECT generate_series(1, 1300000)")
    watcher = cluster.connect()
    watcher.execute("SET statement_timeout = '20s'")
    watcher.execute(LAG)

    def written() -> int:
        return row(watcher, "SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint")[0]

    # Stopped by a signal from here, which takes no time: each statement writes only three times the limit.
    pids = [cluster.node(node)["process"]["pid"] for node in nodes]
    wait_until(lambda: row(watcher, LAG)[0] < 1 << 20, "nothing is behind")
    before = written()
    lags: list[int] = []
    with ThreadPoolExecutor() as pool:
        running = pool.submit(cluster.sql, statement)
        wait_until(lambda: written() > before + (2 << 20), "it writes")
        try:
            freeze(*pids)
            said = f"writers are slowed down for the {storage}"
            wait_until(
                lambda: (lag := row(watcher, LAG))[0] > 0.8 * (LIMIT_MB << 20) and said in lag[2],
                said,
            )
            wait_until(lambda: f"waits_for {behind}" in cluster.run("status").stdout, f"status names {behind}")
            end = time.monotonic() + 2
            while time.monotonic() < end:
                lags.append(row(watcher, LAG)[0])
                time.sleep(0.05)
            assert not running.done()
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)
        running.result(120)
    assert max(lags) < (LIMIT_MB + 10) << 20, f"{statement}: lag {max(lags) >> 20} MB of {LIMIT_MB}"
    assert cluster.sql(STATEMENTS[statement]) == [(True,)]
    wait_until(lambda: row(watcher, "SELECT waits_for FROM ogel.lsn")[0] == "", "nobody waits", 60)


def test_a_slow_pageserver_slows_smoothly(small_limit: Cluster):
    """The pageserver stands still until somebody feels it, again and again.

    A bulk load goes on at its pace, and small commits beside it go through.
    """
    cluster = small_limit
    cluster.sql("CREATE TABLE big (i int, filler text); CREATE TABLE small (i int)")
    cluster.sql("INSERT INTO small VALUES (0)")
    pid = cluster.node("pageserver")["process"]["pid"]
    over = threading.Event()

    def brake() -> None:
        with cluster.connect() as watcher:
            watcher.execute(FELT)
            while not over.is_set():
                freeze(pid)
                while not over.is_set() and not row(watcher, FELT)[0]:
                    time.sleep(0.005)
                os.kill(pid, signal.SIGCONT)
                time.sleep(0.05)

    def load() -> None:
        with cluster.connect() as connection:
            for _ in range(60):
                connection.execute("INSERT INTO big SELECT i, repeat('x', 1000) FROM generate_series(1, 2500) i")

    commits: list[float] = []
    lags: list[int] = []
    with ThreadPoolExecutor() as pool, cluster.connect() as writer:
        braking, loading = pool.submit(brake), pool.submit(load)
        try:
            while not loading.done():
                began = time.monotonic()
                writer.execute("INSERT INTO small VALUES (1)")
                commits.append(time.monotonic() - began)
                lags.append(row(writer, LAG)[0])
                time.sleep(0.02)
        finally:
            over.set()
        loading.result(1)
        braking.result(5)
    assert max(lags) < (LIMIT_MB + 10) << 20, f"lag {max(lags) >> 20} MB"
    commits.sort()
    assert commits[len(commits) // 2] < 0.5, f"half of the small commits took over {commits[len(commits) // 2]:.2f} s"
    assert cluster.sql("SELECT count(*) FROM big") == [(150000,)]
    paused = cluster.sql("SELECT waits, total_ms, max_ms FROM ogel.waits WHERE wait_event = 'OgelBackpressure'")[0]
    assert paused[0] > 0
    print("pauses", paused, "lag", max(lags) >> 20, "MB, small commit median", commits[len(commits) // 2])
