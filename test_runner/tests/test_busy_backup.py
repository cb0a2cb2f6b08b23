"""A backup that is slower than compaction completes, because the pageserver delays its deletions (H148)."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness.cluster import Cluster, lsn, wait_until
from harness.levels import SCALE
from harness.preload import compile_library
from harness.project import Project
from test_restore import rows

# Before the backup opens a layer, it creates the file GATE and waits until the test has removed it.
SLOW_READS = """
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

int open64(const char *path, int flags, unsigned mode) {
    int (*next)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
    if (strncmp(path, LAYERS, strlen(LAYERS)) == 0) {
        close(next(GATE, 0101 /* O_WRONLY | O_CREAT */, 0600));
        while (access(GATE, F_OK) == 0)
            usleep(10000);
    }
    return next(path, flags, mode);
}
"""


def layers_of(project: Project) -> Path:
    (directory,) = project.cluster.dir.glob(f"remote/tenants/*/timelines/{project.timeline()}/layers")
    return directory


def wait_for_deletion(layers: set[Path]) -> None:
    wait_until(lambda: not any(layer.exists() for layer in layers), f"the pageserver deletes {layers}")


def replace_layers(project: Project) -> Path:
    """Inserts a row and compacts all layers. Returns the newest of the replaced objects."""
    cluster, path = project.cluster, project.timeline_path()
    project.sql("INSERT INTO t VALUES (1)")
    written = lsn(project.sql("SELECT pg_current_wal_flush_lsn()")[0][0])
    wait_until(lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= written, "the row is ingested")
    cluster.http("pageserver", f"{path}/checkpoint", "POST")
    wait_until(lambda: lsn(cluster.http("pageserver", path)["remote_consistent_lsn"]) >= written, "the row is stored")
    flushed = max(layers_of(project).glob("*.layer"), key=lambda layer: layer.name.split("-")[1:])
    cluster.http("pageserver", f"{path}/compact?full=true", "POST")
    return flushed


def test_a_backup_that_is_slower_than_compaction_completes(
    make_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    cluster, repository, gate = make_cluster(), f"file://{tmp_path}/repository", tmp_path / "gate"
    # Without levels, a replaced layer is deleted at once.
    cluster.environment = cluster.environment | {SCALE: "1"}
    shop = Project(cluster.up("--no-compute"), "shop")
    shop.sql("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    head = f'#define _GNU_SOURCE\n#define LAYERS "{layers_of(shop)}/"\n#define GATE "{gate}"\n'
    slow = {"LD_PRELOAD": str(compile_library(tmp_path, head + SLOW_READS)), "OGEL_SECOND_REMOTE": repository}
    command = [str(cluster.programs / "ogel"), "--dir", str(cluster.dir), "--json", "backup", "create"]
    backup = subprocess.Popen(command, env=os.environ | cluster.environment | slow, stdout=subprocess.PIPE)
    held: set[Path] = set()
    try:
        while wait_until(lambda: gate.exists() or backup.poll() is not None, "the backup reads") and gate.exists():
            before = set(layers_of(shop).glob("*.layer"))
            replace_layers(shop)
            # No backup needs this layer, and it is replaced after all those that the backup has found.
            newer = replace_layers(shop)
            wait_for_deletion({newer})
            held |= {layer for layer in before if layer.exists()}
            gate.unlink()
    finally:
        backup.kill()
        report, _ = backup.communicate()
    assert (json.loads(report)["problems"], backup.returncode) == ([], 0)
    assert held
    wait_for_deletion(held)

    cluster.ogel("down", "--immediate")
    restored, key = make_cluster(), str(cluster.dir / "passwords.key")
    assert restored.ogel("restore", repository, "--port=0", "--no-compute", "--passwords-key", key)["problems"] == []
    assert rows(restored.ogel("url", "-p", "shop")["connection_string"], "SELECT count(DISTINCT a) FROM t") == [(1000,)]
