"""Scaled-down limits of the layer store, with which a few megabytes use leveled compaction."""

from __future__ import annotations

import os
from collections.abc import Sequence

from harness.cluster import Cluster, wait_until
from harness.servers import Servers

SCALE = "OGEL_COMPACTION_SCALE"
# For the fixtures: an empty database has one level above a few partitions.
SHALLOW_TREE = {SCALE: os.environ.get(SCALE) or "128"}
# For the broad suites: an empty database has about six levels, which takes more CPU time.
DEEP_TREE = {SCALE: os.environ.get(SCALE) or "2048"}
# The same, but the pageserver keeps megabytes of WAL in memory, as it does by default, so that a crash can lose them.
DEEP_TREE_WITH_LATE_FLUSHES = DEEP_TREE | {
    "OGEL_FREEZE_SIZE_MB": str(min(64 * int(DEEP_TREE[SCALE]), 4096)),
    "OGEL_FREEZE_WAL_MB": str(min(256 * int(DEEP_TREE[SCALE]), 65536)),
}


def check_levels(
    cluster: Cluster | Servers, timeline: str | None = None, pageservers: Sequence[str] = ("pageserver",)
) -> None:
    """Fails unless this timeline, or else any open one, has a level above several partitions.

    `OGEL_COMPACTION_SCALE=1` requests the default limits, so nothing is checked then.
    """

    def has_levels() -> bool:
        summaries = (
            cluster.http(node, f"/v1/tenant/{one['tenant']}/timeline/{one['timeline']}")["layers"]
            for node in pageservers
            for one in cluster.http(node, "/v1/status")["timelines"]
            if timeline in (None, one["timeline"])
        )
        return any(layers["levels"] > 0 and layers["partitions"] > 1 for layers in summaries)

    if os.environ.get(SCALE) != "1":
        wait_until(has_levels, "the data has levels")
