"""A dropped table leaves the object store once nothing can read it."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from harness.cluster import Cluster, wait_until
from harness.project import Project
from test_layer_integrity import FILL, compacts, expire_history, flush

ROWS = 150_000
TABLE_BYTES = 64 * ROWS


def layer_bytes(project: Project) -> int:
    return int(project.cluster.http("pageserver", project.timeline_path())["layers"]["file_bytes"])


def test_deleting_a_snapshot_frees_the_table_that_it_retained(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_RETENTION_S", "1")
    project = Project(make_cluster().up("--no-compute"), "shop", {"autovacuum": "off"})
    project.sql("CREATE TABLE t (v bytea); CREATE TABLE ticks ()")
    project.sql(FILL, ROWS)
    project.ogel("snapshot", "create", "careful")
    project.sql("DROP TABLE t")
    assert compacts(project)
    assert layer_bytes(project) > TABLE_BYTES
    project.ogel("snapshot", "delete", "careful", "--for-good", "--yes")
    expire_history(project)
    wait_until(lambda: layer_bytes(project) < TABLE_BYTES, "the table is freed", 60)


@pytest.mark.slow
def test_a_dropped_table_is_freed_while_a_few_rows_are_updated(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The root is merged in place within every retention period, so the layer with the tombstone never becomes old."""
    for name, value in {"RETENTION_S": "60", "FREEZE_AGE_S": "1", "LEVELS_FROM_MB": "0"}.items():
        monkeypatch.setenv(f"OGEL_{name}", value)
    project = Project(make_cluster().up("--no-compute"), "shop", {"autovacuum": "off"})
    project.sql("CREATE TABLE t (v bytea); CREATE TABLE heartbeat AS SELECT ''::bytea AS v FROM generate_series(1, 30)")
    project.sql(FILL, ROWS)
    flush(project)
    project.cluster.http("pageserver", f"{project.timeline_path()}/compact?full=true", "POST")
    assert layer_bytes(project) > TABLE_BYTES
    with project.connect() as connection:

        def is_freed() -> bool:
            # At a higher rate, the history of these rows would be as large as the table.
            connection.execute("UPDATE heartbeat SET v = sha512(random()::text::bytea); SELECT pg_sleep(0.2)")
            return layer_bytes(project) < TABLE_BYTES

        connection.execute("DROP TABLE t")
        wait_until(is_freed, "the table is freed", 220)
