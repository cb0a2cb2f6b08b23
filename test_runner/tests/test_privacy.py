"""What other accounts of the machine can read of a cluster: PostgreSQL, and nothing that anybody has stored."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import Cluster

# What computes run, under a user of their own.
PROGRAMS = {"extension", "ogel-extensions", "ogel-postgresql", "ogel-postgresql-18"}


def open_files(folder: Path) -> Iterator[Path]:
    """Files that somebody who is neither their owner nor in their group can read, and folders that they can list."""
    for path in folder.iterdir():
        mode = path.lstat().st_mode
        if path.is_symlink() or path.name in PROGRAMS:
            continue
        if mode & 0o004:
            yield path
        if path.is_dir() and mode & 0o001:
            yield from open_files(path)


@pytest.fixture
def used(make_cluster) -> Cluster:
    """A cluster with all kinds of nodes, and rows in a local database and in a project's."""
    cluster = make_cluster()
    cluster.up()
    cluster.ogel("project", "create", "shop")
    cluster.sql("CREATE TABLE t AS SELECT 'a secret' AS secret")
    return cluster


def test_only_their_owner_reads_the_files_of_a_cluster(used: Cluster):
    assert list(open_files(used.dir)) == []
    # Not only because of the folders above them.
    files = [
        path for path in used.dir.rglob("*") if path.is_file() and not PROGRAMS & set(path.relative_to(used.dir).parts)
    ]
    assert len(files) > 100 and [path for path in files if path.stat().st_mode & 0o077] == []


def test_what_an_earlier_version_left_open_is_closed(used: Cluster):
    used.ogel("down")
    for path in used.dir.rglob("*"):
        if path.suffix not in {".key", ".token", ".sock"} and not path.is_symlink():
            path.chmod(path.stat().st_mode | (0o055 if path.is_dir() else 0o044))
    used.up()
    # Folders on the way to PostgreSQL's hold nothing that is worth reading.
    harmless = {"ogel.json", "ogel.json.stored", "daemon.lock", "lock", "ogel-compute", "host.pub", "architecture"}
    # It holds only a newline, and exists only if the compute took more than a second to stop.
    harmless.add("stop-progress")
    # As `ogel.json`, it holds settings but no secrets. No earlier version wrote it.
    harmless.add("variables.json")
    assert [path for path in open_files(used.dir) if path.name not in harmless] == []
    assert used.sql("SELECT secret FROM t") == [("a secret",)]
