"""A corrupt local layer does not reach the object store, and the only copy of a layer is not deleted."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from urllib.error import HTTPError

import pytest

from harness.cluster import Cluster, lsn, wait_until

FILL = "INSERT INTO t SELECT sha512(i::text::bytea) FROM generate_series(1, %s) i"
DIGEST = "SELECT count(*), sum(hashtext(v::text)) FROM t"


def layers_directory(cluster: Cluster, root: str) -> Path:
    _, _, _, tenant, _, timeline = cluster.timeline_path().split("/")
    return cluster.dir / root / "tenants" / tenant / "timelines" / timeline / "layers"


def flush(cluster: Cluster) -> int:
    """Writes all commits to local layers, and returns their LSN."""
    end = lsn(cluster.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])
    wait_until(lambda: position(cluster, "last_record_lsn") >= end, "the WAL is ingested")
    cluster.http("pageserver", f"{cluster.timeline_path()}/checkpoint", "POST")
    return end


def position(cluster: Cluster, name: str) -> int:
    return lsn(cluster.http("pageserver", cluster.timeline_path())[name])


def wait_for_upload(cluster: Cluster, end: int) -> None:
    wait_until(lambda: position(cluster, "remote_consistent_lsn") >= end, "the layers are uploaded")


def counter(cluster: Cluster, name: str) -> float:
    lines = cluster.http("pageserver", "/metrics").decode().splitlines()
    return sum(float(line.split()[1]) for line in lines if line.startswith(f"pageserver_{name}_total "))


def layer_with_row(directory: Path, number: int) -> tuple[Path, int]:
    """Returns the layer that contains a row, and the row's offset in it."""
    marker = hashlib.sha512(str(number).encode()).digest()[16:48]
    offsets = ((path, path.read_bytes().find(marker)) for path in directory.glob("*.layer"))
    return next((path, offset) for path, offset in offsets if offset >= 0)


def flip_bit(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def assert_store_has(cluster: Cluster, digest: list[tuple[object, ...]]) -> None:
    cluster.ogel("compute", "stop", "main")
    cluster.chaos("wipe", "pageserver")
    cluster.ogel("compute", "start", "main")
    assert cluster.sql(DIGEST) == digest
    assert cluster.run("store", "check", "--deep").returncode == 0


def test_a_layer_corrupted_before_its_upload_is_rebuilt_from_the_wal(cluster: Cluster) -> None:
    cluster.sql("CREATE TABLE t (v bytea)")
    pause = cluster.timeline_path().partition("/timeline/")[0] + "/pause"
    cluster.http("pageserver", pause, "PUT")
    cluster.sql(FILL, 1000)
    digest, end = cluster.sql(DIGEST), flush(cluster)
    flip_bit(*layer_with_row(layers_directory(cluster, "pageserver"), 500))
    cluster.http("pageserver", pause, "DELETE")

    wait_until(
        lambda: counter(cluster, "corrupt_uploads") or position(cluster, "remote_consistent_lsn") >= end,
        "the upload has been attempted",
    )
    cluster.sql("CREATE TABLE later AS SELECT 1 AS n")
    wait_for_upload(cluster, flush(cluster))
    assert_store_has(cluster, digest)


@pytest.mark.slow
def test_eviction_uploads_a_lost_layer_again_before_it_deletes_the_file(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t (v bytea)")
    cluster.sql(FILL, 40_000)
    digest = cluster.sql(DIGEST)
    wait_for_upload(cluster, flush(cluster))
    cluster.http("pageserver", f"{cluster.timeline_path()}/compact?full=true", "POST")
    cluster.ogel("down")
    monkeypatch.setenv("OGEL_DISK_BUDGET_MB", "1")
    local, _ = layer_with_row(layers_directory(cluster, "pageserver"), 500)
    (layers_directory(cluster, "remote") / local.name).unlink()
    cluster.up()
    wait_until(lambda: counter(cluster, "layers_evicted_bytes") >= 2 << 20, "the layer is evicted")
    assert_store_has(cluster, digest)


def compacts(cluster: Cluster) -> bool:
    """Lets history expire, and returns whether a full compaction succeeds."""
    expire_history(cluster)
    try:
        cluster.http("pageserver", f"{cluster.timeline_path()}/compact?full=true", "POST")
    except HTTPError:
        return False
    return True


def expire_history(cluster: Cluster) -> None:
    """Needs the table `ticks`. The retention period is counted back from the last commit."""
    end = flush(cluster)

    def has_expired() -> bool:
        cluster.sql("SELECT pg_sleep(0.5); INSERT INTO ticks DEFAULT VALUES")
        wait_for_upload(cluster, flush(cluster))
        return lsn(cluster.http("pageserver", f"{cluster.timeline_path()}/gc", "POST")["cutoff"]) >= end

    wait_until(has_expired, "the history has expired")


@pytest.fixture
def corrupted(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A timeline with levels, in which both copies of a block of the table `t` are corrupt."""
    for name, value in {"RETENTION_S": "1", "COMPACTION_SCALE": "64", "LEVELS_FROM_MB": "0"}.items():
        monkeypatch.setenv(f"OGEL_{name}", value)
    cluster = make_cluster(autovacuum="off").up()
    cluster.sql("CREATE TABLE t (v bytea); CREATE TABLE ticks (v bytea)")
    assert compacts(cluster)
    cluster.sql(FILL, 1000)
    cluster.ogel("down")
    for root in ("pageserver", "remote"):
        flip_bit(*layer_with_row(layers_directory(cluster, root), 500))
    return cluster.up()


@pytest.mark.slow
def test_the_status_names_a_compaction_that_a_corrupt_block_stops(corrupted: Cluster) -> None:
    def has_failed() -> bool:
        corrupted.sql("INSERT INTO ticks SELECT sha512(random()::text::bytea) FROM generate_series(1, 5000)")
        flush(corrupted)
        return "compaction failed" in corrupted.log("pageserver")

    wait_until(has_failed, "a background job reads the block")
    wait_until(lambda: "compaction" in str(corrupted.ogel("status")["problems"]), "the status names the job", 60)
    assert (corrupted.run("status").returncode, counter(corrupted, "compaction_failures") > 0) == (3, True)


@pytest.mark.slow
def test_compaction_continues_after_the_table_with_a_corrupt_block_is_dropped(corrupted: Cluster) -> None:
    assert not compacts(corrupted)
    corrupted.sql("DROP TABLE t")
    assert compacts(corrupted)
