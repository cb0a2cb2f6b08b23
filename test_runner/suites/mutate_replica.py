"""Disables each rule of a replica in turn, and requires a test to fail (`make mutate-replica`).

The extension is changed in a copy, and compiled again for each of its rules.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.cluster import ROOT, pg_manifest
from suites import cluster_mutations
from suites.mutation import Mutation, choose, report, rewritten

TESTS = [str(ROOT / f"test_runner/tests/test_{name}.py") for name in ("replay", "follow", "feedback")]

LOOK = "found = is_in_memory(&list.pages[i]);"
# Their files are relative to `compute-ext/`.
EXTENSION_MUTATIONS = [
    Mutation(
        "H57",
        "redo creates what it touches",
        "smgr/replay_smgr.c",
        "replica_smgr.smgr_create = replica_create;",
        "(void) replica_create;",
        "meets_first",
    ),
    Mutation(
        "H58",
        "the record under replay does not count",
        "cache/lwlsn.c",
        "AmStartupProcess() ?",
        "false ?",
        "last_growth",
    ),
    Mutation(
        "H59",
        "a skip is not noted",
        "replica/replay.c",
        "lwlsn_set_page(&key, page->tag.blockNum, lsn);",
        "",
        "nobody_reads",
    ),
    Mutation(
        "H59",
        "a skip leaves the file cache alone",
        "replica/replay.c",
        "file_cache_drop(&key, page->tag.blockNum, page->tag.blockNum + 1);",
        "",
        "nobody_reads",
    ),
    Mutation(
        "H59",
        "readahead is not checked",
        "prefetch/readahead.c",
        "taken &= ~(UINT64CONST(1) << i);",
        "",
        "asked_for_ahead",
    ),
    Mutation(
        "H59",
        "a page on its way counts as absent",
        "replica/replay.c",
        "return BufTableLookup(&page->tag, page->hash) >= 0;",
        "int id = BufTableLookup(&page->tag, page->hash);"
        "return id >= 0 && (pg_atomic_read_u32(&GetBufferDescriptor(id)->state) & BM_VALID);",
        "on_its_way",
    ),
    Mutation(
        "H59",
        "the locks go between look and note",
        "replica/replay.c",
        LOOK,
        f"{LOOK}\nlock_partitions(&list, false); if (!found) pg_usleep(500); lock_partitions(&list, true);",
        "pages_come_and_go",
    ),
    Mutation(
        "H60",
        "only the first page is looked at",
        "replica/replay.c",
        LOOK,
        "found = is_in_memory(&list.pages[0]);",
        "applied_whole",
    ),
    Mutation(
        "H61",
        "only records that are applied grow a fork",
        "replica/replay.c",
        "grow_forks(record);\n\tif (may_skip && try_skip(record))\n\t\treturn;",
        "if (may_skip && try_skip(record))\nreturn;\ngrow_forks(record);",
        "forks_grow",
    ),
    Mutation(
        "H61",
        "the startup process keeps its sizes",
        "smgr/replay_smgr.c",
        "forget_size(rlocator, forknum);",
        "",
        "forks_grow",
    ),
    Mutation(
        "H61",
        "redo extends the maps",
        "replica/replay.c",
        "replay_smgr_set_endless_maps(rlocator, true);",
        "",
        "adds_no_page",
    ),
    Mutation(
        "H62",
        "pruning resolves no conflict",
        "replica/replay.c",
        "(flags & XLHP_HAS_CONFLICT_HORIZON) == 0",
        "true",
        "pruned",
    ),
    Mutation(
        "H62",
        "all-visible resolves no conflict",
        "replica/replay.c",
        "if (kind == XLOG_HEAP2_VISIBLE)",
        "if (false)",
        "all-visible",
    ),
    Mutation(
        "H62", "deletions from a B-tree are skipped", "replica/replay.c", "kind != XLOG_BTREE_DELETE &&", "", "entries"
    ),
    Mutation(
        "H63",
        "a dropped database is remembered",
        "replica/replay.c",
        "kind_of(record) == XLOG_DBASE_DROP",
        "false",
        "dropped_one",
    ),
    Mutation(
        "H63",
        "added blocks stay in the file cache",
        "smgr/replay_smgr.c",
        "file_cache_drop(&key, before == RELSIZE_ABSENT ? 0 : before, nblocks);",
        "",
        "used_before",
    ),
    Mutation(
        "H64",
        "what overflows is forgotten",
        "cache/lwlsn.c",
        "set->floor = Max(set->floor, Min(oldest->lsn, lsn));",
        "",
        "overflows",
    ),
    Mutation(
        "H64",
        "the newest version is read",
        "page_client/page_client.c",
        "if (RecoveryInProgress())",
        "if (false)",
        "overflows",
    ),
]
SERVICE_MUTATIONS = [
    Mutation(
        "H65",
        "replay begins at the head",
        "pageserver/src/timeline/start_point.rs",
        "if [[head_lsn == self.start_lsn]] {",
        "head_lsn >= self.start_lsn",
        "open_at_the_start",
    ),
    Mutation(
        "H66",
        "the newest checkpoint is taken, whole list or not",
        "pageserver/src/timeline/start_point.rs",
        "if [[is_whole(&point.state)]] {",
        "$ || newest.is_none()",
        "many_savepoints",
    ),
    Mutation(
        "H67",
        "a replica that runs has no lease",
        "compute/src/follow/lease.rs",
        "Kept { lsn: [[start]],",
        "self.end(config).await; std::future::pending::<()>().await; $",
        "keeps_its_history",
    ),
    Mutation(
        "H68",
        "a replica says nothing before it opens",
        "compute/src/follow/life.rs",
        "self.feedback.note(start.xmin)",
        "()",
        "what_it_waits_for",
    ),
    Mutation(
        "H68",
        "feedback is on by default",
        "compute/src/config.rs",
        "self.follows && [[follow::settings::gives_feedback(&self.pg_settings)?]]",
        "true",
        "cancelled_without",
    ),
    Mutation(
        "H68",
        "a stop takes no word back",
        "compute/src/follow/life.rs",
        "feedback.end().await",
        "()",
        "oldest_replica",
    ),
    Mutation(
        "H68",
        "a word holds for ever at the writer",
        "compute/src/propose/driver.rs",
        "self.holds.lowest([[self.now_ms()]])",
        "0",
        "oldest_replica",
    ),
    Mutation(
        "H68",
        "the newest replica counts",
        "quorum/src/feedback.rs",
        "needed().filter_map(|hold| hold.xmin).min()",
        "needed().filter_map(|hold| hold.xmin).max()",
        "oldest_replica",
    ),
    Mutation(
        "H68",
        "one safekeeper is told",
        "compute/src/follow/feedback.rs",
        "(0..[[self.config.safekeepers.len()]]).map(|node| self.keep_told",
        "1",
        "any_quorum",
    ),
    Mutation(
        "H68",
        "a writer that connects is not told",
        "safekeeper/src/wire/feedback.rs",
        "if [[lowest.xmin.is_some()]] {",
        "false",
        "any_quorum",
    ),
    Mutation(
        "H68",
        "the slot begins without an xmin",
        "compute/src/life/start.rs",
        "xmin.is_recent_past(next_xid)",
        "false",
        "any_quorum",
    ),
    Mutation(
        "H69",
        "the writer's limits are not taken",
        "compute/src/follow/settings.rs",
        ".max([[least]]);",
        "0",
        "writers_limits",
    ),
    Mutation(
        "H69",
        "limits that grow end no life",
        "compute/src/follow/settings.rs",
        "own < needed",
        "false",
        "writers_limits",
    ),
]


def build(source: Path) -> None:
    """Compiles the changed files of the extension into `obj`."""
    config = f"PG_CONFIG={pg_manifest()['patched']}/bin/pg_config"
    make = ["make", "-s", "-f", str(source / "Makefile"), "OGEL_INNER=1", config, "COPT=-w", "all"]
    subprocess.run(make, cwd=source / "obj", check=True, env={**os.environ, "MAKELEVEL": "0", "MAKEFLAGS": ""})


def is_caught(mutation: Mutation, source: Path) -> bool:
    path = source / mutation.file
    text = path.read_text()
    if text.count(mutation.rule) != 1:
        sys.exit(f"{mutation.file} contains {mutation.rule!r} {text.count(mutation.rule)} times: update the mutation")
    with rewritten({path: text.replace(mutation.rule, mutation.instead)}):
        build(source)
    return cluster_mutations.fails(TESTS, mutation.test, "--exitfirst")


def run_on_extension(mutations: list[Mutation]) -> int:
    """Returns the exit status."""
    with tempfile.TemporaryDirectory(prefix="ogel-mutant-") as directory:
        # PostgreSQL's own user loads the library.
        Path(directory).chmod(0o755)
        source = Path(shutil.copytree(ROOT / "compute-ext", Path(directory) / "ext"))
        (source / "obj").mkdir(exist_ok=True)
        build(source)
        os.environ["OGEL_EXT_DIR"] = str(source / "obj")
        try:
            cluster_mutations.require_passing(mutations, TESTS)
            return report((one, is_caught(one, source)) for one in mutations)
        finally:
            del os.environ["OGEL_EXT_DIR"]


def main() -> int:
    chosen = choose(EXTENSION_MUTATIONS + SERVICE_MUTATIONS, __doc__)
    status = 0
    if mutations := [one for one in chosen if one in EXTENSION_MUTATIONS]:
        status = run_on_extension(mutations)
    if mutations := [one for one in chosen if one in SERVICE_MUTATIONS]:
        status = max(status, cluster_mutations.run(mutations, TESTS))
    return status


if __name__ == "__main__":
    sys.exit(main())
