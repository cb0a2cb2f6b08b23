"""Takes out each rule of a replica in turn, and demands that a test fails (`make mutate-replica`).

The extension is changed in a copy. A rule in Rust is taken out of this tree for the time of one build, since a copy
would have to be built whole; the programs are built again at the end. `OGEL_PROFILE=checked` builds fastest.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.cluster import ROOT, pg_manifest
from suites.mutation import Mutation, choose, report, rewritten

TESTS = [str(ROOT / f"test_runner/tests/test_{name}.py") for name in ("replay", "follow", "feedback")]

# Rust files are named from the root, C files from `compute-ext/`.
LOOK = "found = is_in_memory(&list.pages[i]);"
MUTATIONS = [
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
        "books_balance",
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
    Mutation(
        "H65",
        "replay begins at the head",
        "pageserver/src/timeline/start_point.rs",
        "if head_lsn == self.start_lsn {",
        "if head_lsn >= self.start_lsn {",
        "open_at_the_start",
    ),
    Mutation(
        "H66",
        "the newest checkpoint is taken, whole list or not",
        "pageserver/src/timeline/start_point.rs",
        "if is_whole(&point.state) {",
        "if is_whole(&point.state) || newest.is_none() {",
        "many_savepoints",
    ),
    Mutation(
        "H67",
        "a replica that runs has no lease",
        "compute/src/follow/lease.rs",
        "let mut kept = Kept { lsn: start,",
        "self.end(config).await; std::future::pending::<()>().await; let mut kept = Kept { lsn: start,",
        "keeps_its_history",
    ),
    Mutation(
        "H68",
        "a replica says nothing before it opens",
        "compute/src/follow/life.rs",
        "self.feedback.note(start.xmin);",
        "let _ = start.xmin;",
        "what_it_waits_for",
    ),
    Mutation(
        "H68",
        "feedback is on by default",
        "compute/src/config.rs",
        "self.follows && follow::settings::gives_feedback",
        "self.follows || follow::settings::gives_feedback",
        "cancelled_without",
    ),
    Mutation(
        "H68",
        "a stop takes no word back",
        "compute/src/follow/life.rs",
        "feedback.end().await;",
        "drop(feedback.end());",
        "oldest_replica",
    ),
    Mutation(
        "H68",
        "a word holds for ever at the writer",
        "compute/src/propose/driver.rs",
        "self.holds.lowest(self.now_ms())",
        "self.holds.lowest(0)",
        "oldest_replica",
    ),
    Mutation(
        "H68",
        "the newest replica counts",
        "quorum/src/feedback.rs",
        "hold.xmin).min()",
        "hold.xmin).max()",
        "oldest_replica",
    ),
    Mutation(
        "H68",
        "one safekeeper is told",
        "compute/src/follow/feedback.rs",
        "(0..self.config.safekeepers.len()).map(|node| self.keep_told",
        "(0..1).map(|node| self.keep_told",
        "any_quorum",
    ),
    Mutation(
        "H68",
        "a writer that connects is not told",
        "safekeeper/src/wire/feedback.rs",
        "if lowest.xmin.is_some() {",
        "if lowest.xmin.is_none() {",
        "any_quorum",
    ),
    Mutation(
        "H68",
        "the slot begins without an xmin",
        "compute/src/life/start.rs",
        "xmin.is_recent_past(next_xid)",
        "!xmin.is_recent_past(next_xid)",
        "any_quorum",
    ),
    Mutation(
        "H69",
        "the writer's limits are not taken",
        "compute/src/follow/settings.rs",
        ".max(least);",
        ".max(least.min(0));",
        "writers_limits",
    ),
    Mutation(
        "H69",
        "limits that grow end no life",
        "compute/src/follow/settings.rs",
        "own < needed",
        "own < needed && *own < 0",
        "writers_limits",
    ),
]


def build(source: Path) -> Path:
    """Compiles what has changed; returns the folder of the library."""
    objects = source / "obj"
    objects.mkdir(exist_ok=True)
    config = f"PG_CONFIG={pg_manifest()['patched']}/bin/pg_config"
    make = ["make", "-s", "-C", str(objects), "-f", str(source / "Makefile"), "OGEL_INNER=1", config, "COPT=-w", "all"]
    subprocess.run(make, check=True, env={**os.environ, "MAKELEVEL": "0", "MAKEFLAGS": ""})
    return objects


def passes(library: Path, tests: str) -> bool:
    command = [sys.executable, "-m", "pytest", "-q", "-x", *TESTS, "-m", "not heavy", "-k", tests]
    done = subprocess.run(command, env={**os.environ, "OGEL_EXT_DIR": str(library)}, capture_output=True, text=True)
    if done.returncode not in (0, 1):
        sys.exit(f"pytest has not run {tests}:\n{done.stdout}{done.stderr}")
    return done.returncode == 0


def build_programs() -> None:
    """By the Makefile's own rule, with `CARGO` and `OGEL_PROFILE`: any other command would compile all crates anew."""
    make = ["make", "-s", "-C", str(ROOT), "build-rust"]
    subprocess.run(make, check=True, env={**os.environ, "MAKELEVEL": "0", "MAKEFLAGS": ""})


def is_caught(mutation: Mutation, source: Path) -> bool:
    path = (ROOT if mutation.is_rust else source) / mutation.file
    whole = path.read_text()
    if whole.count(mutation.rule) != 1:
        sys.exit(f"{mutation.file} has {whole.count(mutation.rule)} times {mutation.rule!r}: correct MUTATIONS")
    with rewritten({path: whole.replace(mutation.rule, mutation.instead)}):
        library = build(source)
        if mutation.is_rust:
            build_programs()
    return not passes(library, mutation.test)


def main() -> int:
    chosen = choose(MUTATIONS, __doc__)
    with tempfile.TemporaryDirectory(prefix="ogel-mutant-") as folder:
        # PostgreSQL's own user loads the library.
        Path(folder).chmod(0o755)
        source = Path(shutil.copytree(ROOT / "compute-ext", Path(folder) / "ext"))
        if not passes(build(source), " or ".join(sorted({one.test for one in chosen}))):
            sys.exit(f"the tests fail with all rules in place: see pytest {' '.join(TESTS)}")
        try:
            # Those of the extension need programs that have all their rules.
            return report((one, is_caught(one, source)) for one in sorted(chosen, key=lambda one: one.is_rust))
        finally:
            if any(one.is_rust for one in chosen):
                build_programs()


if __name__ == "__main__":
    sys.exit(main())
