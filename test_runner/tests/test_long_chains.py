"""A page that changes very often, such as a counter, stays cheap to read from storage."""

from __future__ import annotations

import pytest

from harness import metrics
from harness.cluster import row
from harness.levels import SCALE
from harness.project import AS_DEPLOYED, MakeProject

UPDATES = 10_000
# 1,024 deltas and one batch of ingest, which is much shorter than its limit unless the pageserver lags.
MAX_DELTAS = 7000


def test_h151_a_read_of_a_counter_applies_a_bounded_number_of_deltas(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    # With smaller limits, compaction would add images too.
    monkeypatch.setitem(AS_DEPLOYED, SCALE, "1")
    project = make_isolated_project(**{"ogel.hot_pages": "0", "autovacuum": "off"})

    def counter(name: str, label: str = "") -> float:
        found = metrics.of(project.cluster.http_port("pageserver"))[f"pageserver_{name}_total"]
        return sum(value for labels, value in found.values.items() if label in labels)

    positions = {}
    with project.connect() as connection:
        connection.execute("CREATE TABLE counter AS SELECT 0 AS n")
        for expected in (UPDATES, 2 * UPDATES):
            connection.execute("SET synchronous_commit = off")
            connection.execute(
                f"DO 'BEGIN FOR i IN 2..{UPDATES} LOOP UPDATE counter SET n = n + 1; COMMIT; END LOOP; END'"
            )
            connection.execute("RESET synchronous_commit")
            (ctid,) = row(connection, "UPDATE counter SET n = n + 1 RETURNING ctid::text")
            positions[expected] = row(connection, "SELECT pg_current_wal_flush_lsn()::text")[0], ctid
    for expected, (lsn, ctid) in positions.items():
        assert project.run("branch", "create", f"at-{expected}", "--at", lsn).returncode == 0
        with project.connect(f"at-{expected}") as connection:
            # The limit is per page, and the table grows while another session's snapshot prevents pruning.
            connection.execute("SET enable_seqscan = off")
            before = counter("deltas_applied")
            assert row(connection, f"SELECT n FROM counter WHERE ctid = '{ctid}'") == (expected,)
            assert counter("deltas_applied") - before < MAX_DELTAS
            assert row(connection, "TABLE counter") == (expected,)
        # The second branch reads from a file.
        project.cluster.http("pageserver", f"{project.timeline_path()}/checkpoint", "POST")
    for stage in ("ingest", "flush"):
        assert counter("stage_wal_bytes", stage) > 2 * UPDATES * 100
        assert counter("stage_cpu_seconds", stage) > 0 and counter("stage_seconds", stage) > 0
