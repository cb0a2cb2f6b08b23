"""A database whose timeline has levels and sealed epochs, with limits scaled down so that a few megabytes suffice."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.cluster import Cluster, lsn, wait_until

DIGEST = "SELECT count(*), sum(hashtext(t::text)) FROM t"
UPDATE = "UPDATE t SET k = random(), body = md5(body) || left(body, 150) WHERE id % 20 = floor(random() * 20)"
MAX_LAG_BYTES = 1 << 20


def wait_for_ingest(cluster: Cluster) -> dict[str, int]:
    """Returns the summary of the layers."""
    written = lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])

    def layers_if_ingested() -> dict[str, int] | None:
        timeline = cluster.http("pageserver", cluster.timeline_path())
        return timeline["layers"] if written - lsn(timeline["last_record_lsn"]) < MAX_LAG_BYTES else None

    return dict(wait_until(layers_if_ingested, "the pageserver has ingested the WAL"))


def update_until_sealed(cluster: Cluster) -> None:
    """Paces the updates, because scaled limits slow ingest down but do not scale the lag that backpressure allows."""
    for _ in range(200):
        cluster.sql(UPDATE)
        layers = wait_for_ingest(cluster)
        if layers["levels"] >= 3 and layers["epochs"] >= 50:
            return
    pytest.fail(f"too few partitions are sealed below three levels: {layers}")


@pytest.mark.timeout(600)
def test_history_branches_and_backups_of_a_timeline_with_levels(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    repository = f"file://{tmp_path / 'backup'}"
    monkeypatch.setenv("OGEL_COMPACTION_SCALE", "2048")
    monkeypatch.setenv("OGEL_SECOND_REMOTE", repository)
    cluster = make_cluster().up()
    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    cluster.sql("CREATE EXTENSION amcheck; CREATE TABLE t (id int PRIMARY KEY, k float8, body text)")
    cluster.sql("CREATE INDEX t_k ON t (k)")
    cluster.sql(
        "INSERT INTO t SELECT n, random(), encode(sha512(int4send(n)) || sha512(int4send(-n)), 'base64')"
        " FROM generate_series(1, 30000) n"
    )
    loaded, then = cluster.sql(DIGEST), cluster.sql("SELECT clock_timestamp()")[0][0]

    update_until_sealed(cluster)
    copied = threading.Event()

    def write_during_backup() -> None:
        with cluster.connect() as connection:
            while not copied.wait(0.01):
                connection.execute("UPDATE t SET k = random() WHERE id = (SELECT ceil(random() * 30000)::int)")

    with ThreadPoolExecutor() as threads:
        writer = threads.submit(write_during_backup)
        try:
            cluster.ogel("store", "copy")
        finally:
            copied.set()
        writer.result()

    current = cluster.sql(DIGEST)
    cluster.ogel("compute", "stop", "main")
    cluster.chaos("wipe", "pageserver")
    cluster.ogel("compute", "start", "main")
    assert cluster.sql(DIGEST) == current != loaded
    cluster.ogel("down", "--immediate")

    restored = make_cluster()
    assert restored.ogel("restore", repository, "--port", "0")["problems"] == []
    restored.sql("SELECT bt_index_parent_check('t_k', true), bt_index_parent_check('t_pkey', true)")
    restored.ogel("branch", "create", "past", "--at", then.isoformat())
    assert restored.sql(DIGEST, branch="past") == loaded
