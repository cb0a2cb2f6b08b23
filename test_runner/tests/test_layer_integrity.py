"""A corrupt local layer does not reach the object store, and the only copy of a layer is not deleted."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from urllib.error import HTTPError

import psycopg
import pytest

from harness.cluster import NO_CACHES, Cluster, lsn, wait_until
from harness.project import Project

FILL = "INSERT INTO t SELECT sha512(i::text::bytea) FROM generate_series(1, %s) i"
DIGEST = "SELECT count(*), sum(hashtext(v::text)) FROM t"


def layers_directory(project: Project, root: str) -> Path:
    _, _, _, tenant, _, timeline = project.timeline_path().split("/")
    return project.cluster.dir / root / "tenants" / tenant / "timelines" / timeline / "layers"


def flush(project: Project) -> int:
    """Writes all commits to local layers, and returns their LSN."""
    end = lsn(project.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0])
    wait_until(lambda: position(project, "last_record_lsn") >= end, "the WAL is ingested")
    project.cluster.http("pageserver", f"{project.timeline_path()}/checkpoint", "POST")
    return end


def position(project: Project, name: str) -> int:
    return lsn(project.cluster.http("pageserver", project.timeline_path())[name])


def wait_for_upload(project: Project, end: int) -> None:
    wait_until(lambda: position(project, "remote_consistent_lsn") >= end, "the layers are uploaded")


def counter(project: Project, name: str) -> float:
    lines = project.cluster.http("pageserver", "/metrics").decode().splitlines()
    return sum(float(line.split()[1]) for line in lines if line.startswith(f"pageserver_{name}_total "))


def layer_with_row(directory: Path, number: int) -> tuple[Path, int]:
    """Returns the layer that contains a row, and the offset of a byte of the row, whatever its value."""
    marker = hashlib.sha512(str(number).encode()).digest()[17:48]
    offsets = ((path, path.read_bytes().find(marker)) for path in directory.glob("*.layer"))
    return next((path, offset - 1) for path, offset in offsets if offset >= 0)


def flip_bit(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def assert_store_has(project: Project, digest: list[tuple[object, ...]]) -> None:
    project.ogel("compute", "stop", "main")
    project.cluster.chaos("wipe", "pageserver")
    project.ogel("compute", "start", "main")
    assert project.sql(DIGEST) == digest
    assert project.cluster.run("store", "check", "--deep").returncode == 0


def test_a_layer_corrupted_before_its_upload_is_rebuilt_from_the_wal(cluster: Cluster) -> None:
    project = Project(cluster, "shop", NO_CACHES)
    project.sql("CREATE TABLE t (v bytea)")
    pause = project.timeline_path().partition("/timeline/")[0] + "/pause"
    project.cluster.http("pageserver", pause, "PUT")
    project.sql(FILL, 1000)
    digest, end = project.sql(DIGEST), flush(project)
    flip_bit(*layer_with_row(layers_directory(project, "pageserver"), 500))
    project.cluster.http("pageserver", pause, "DELETE")

    wait_until(
        lambda: counter(project, "corrupt_uploads") or position(project, "remote_consistent_lsn") >= end,
        "the upload has been attempted",
    )
    project.sql("CREATE TABLE later AS SELECT 1 AS n")
    wait_for_upload(project, flush(project))
    assert_store_has(project, digest)


@pytest.mark.slow
def test_eviction_uploads_a_lost_layer_again_before_it_deletes_the_file(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    project = Project(make_cluster().up("--no-compute"), "shop")
    project.sql("CREATE TABLE t (v bytea)")
    project.sql(FILL, 40_000)
    digest = project.sql(DIGEST)
    wait_for_upload(project, flush(project))
    project.cluster.http("pageserver", f"{project.timeline_path()}/compact?full=true", "POST")
    project.cluster.ogel("down")
    monkeypatch.setenv("OGEL_DISK_BUDGET_MB", "1")
    local, _ = layer_with_row(layers_directory(project, "pageserver"), 500)
    (layers_directory(project, "remote") / local.name).unlink()
    project.cluster.up()
    project.sql("SELECT")  # opens the timeline
    wait_until(
        lambda: counter(project, "layers_evicted_bytes") >= 2 << 20 and not local.exists(), "the layer is evicted"
    )
    assert_store_has(project, digest)


def compacts(project: Project) -> bool:
    """Lets history expire, and returns whether a full compaction succeeds."""
    expire_history(project)
    try:
        project.cluster.http("pageserver", f"{project.timeline_path()}/compact?full=true", "POST")
    except HTTPError:
        return False
    return True


def expire_history(project: Project) -> None:
    """Needs the table `ticks`. The retention period is counted back from the last commit."""
    end = flush(project)

    def has_expired() -> bool:
        project.sql("SELECT pg_sleep(0.5); INSERT INTO ticks DEFAULT VALUES")
        wait_for_upload(project, flush(project))
        return lsn(project.cluster.http("pageserver", f"{project.timeline_path()}/gc", "POST")["cutoff"]) >= end

    wait_until(has_expired, "the history has expired")


@pytest.fixture
def corrupted(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch) -> Project:
    """A timeline with levels, in which both copies of a block of the table `t` are corrupt."""
    for name, value in {"RETENTION_S": "1", "COMPACTION_SCALE": "64", "LEVELS_FROM_MB": "0"}.items():
        monkeypatch.setenv(f"OGEL_{name}", value)
    project = Project(make_cluster().up("--no-compute"), "shop", {"autovacuum": "off"})
    project.sql("CREATE TABLE t (v bytea); CREATE TABLE ticks (v bytea)")
    assert compacts(project)
    project.sql(FILL, 1000)
    project.cluster.ogel("down")
    for root in ("pageserver", "remote"):
        flip_bit(*layer_with_row(layers_directory(project, root), 500))
    project.cluster.up()
    return project


def test_the_report_of_corrupt_pages_ends_after_the_repair(corrupted: Project) -> None:
    def is_reported() -> bool:
        return "pages are corrupt" in corrupted.cluster.run("status").stdout

    with pytest.raises(psycopg.Error):
        corrupted.sql(DIGEST)
    wait_until(is_reported, "the status reports the corruption")
    flip_bit(*layer_with_row(layers_directory(corrupted, "remote"), 500))
    wait_until(lambda: not is_reported(), "the report ends", 60)
    assert corrupted.sql(DIGEST)[0][0] == 1000


@pytest.mark.slow
def test_the_status_names_a_compaction_that_a_corrupt_block_stops(corrupted: Project) -> None:
    def has_failed() -> bool:
        corrupted.sql("INSERT INTO ticks SELECT sha512(random()::text::bytea) FROM generate_series(1, 5000)")
        flush(corrupted)
        return "compaction failed" in corrupted.cluster.log("pageserver")

    wait_until(has_failed, "a background job reads the block")
    wait_until(
        lambda: "compaction" in str(corrupted.cluster.ogel("status")["problems"]), "the status names the job", 60
    )
    assert (corrupted.cluster.run("status").returncode, counter(corrupted, "compaction_failures") > 0) == (3, True)


@pytest.mark.slow
def test_compaction_continues_after_the_table_with_a_corrupt_block_is_dropped(corrupted: Project) -> None:
    assert not compacts(corrupted)
    corrupted.sql("DROP TABLE t")
    assert compacts(corrupted)
