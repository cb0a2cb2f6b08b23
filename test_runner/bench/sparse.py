"""Operations on a sparse database of growing size, in a default project with a delayed object store.

Each page has one row that compresses well, so a terabyte needs about 70 GB in TMPDIR. The numbers of pages, keys and
files are those of a real database; the amount of I/O is not. Every updated row and a sample of the others are checked
in the source, in a branch and in a restored cluster.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from pathlib import Path

import psycopg

from bench.scale.__main__ import at_least
from bench.scale.systems import directory_mb
from bench.scale.throughput import show
from harness.cluster import RELEASE, Cluster, row, wait_until
from harness.far_store import far_store
from harness.project import Project

PAGES_PER_GB = (1 << 30) // 8192
PAYLOAD = "repeat('x', 400)"
TIMEOUT_S = 24 * 3600
# These should take about the same time at every size.
CONSTANT = ("branch_s", "wake_s", "restart_s", "cluster_restart_s", "status_s", "drop_s")


class SparseDatabase:
    def __init__(self, options: argparse.Namespace, scratch: Path) -> None:
        self.options, self.stores = options, scratch / "stores"
        (self.stores / "primary").mkdir(parents=True)
        self.delay = far_store(self.stores, options.bucket_ms)
        self.cluster = self.new_cluster("primary")
        self.random = random.Random(options.seed)
        self.rows = 0
        # How often each row was updated.
        self.versions: Counter[int] = Counter()
        self.figures: dict[str, float] = {}

    def new_cluster(self, store: str) -> Cluster:
        cluster = Cluster(environment=self.delay | {"OGEL_REMOTE": (self.stores / store).as_uri()})
        cluster.programs = self.options.binaries
        return cluster

    def create(self) -> None:
        self.project = Project(self.cluster.up("--no-compute"), "sparse")
        self.project.sql("CREATE TABLE t (id bigint PRIMARY KEY, version int, payload text) WITH (fillfactor = 10)")

    @contextmanager
    def timed(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.figures[name] = time.monotonic() - began
        print(f"  {name}={self.figures[name]:.2f}", flush=True)

    def read_first_row(self, branch: str = "main") -> None:
        assert self.project.sql("SELECT version FROM t WHERE id = 1", branch=branch) == [(self.versions[1],)]

    def check(self, url: str) -> None:
        sample = self.random.sample(range(1, self.rows + 1), min(self.options.sample, self.rows))
        ids = sorted({*sample, *self.versions})
        with psycopg.connect(url) as connection:
            query = f"SELECT id, version FROM t WHERE id = ANY (%s) AND payload = {PAYLOAD} ORDER BY id"
            found = connection.execute(query, (ids,)).fetchall()
        assert found == [(one, self.versions[one]) for one in ids], "rows are missing or wrong"

    def write(self, rows: int) -> None:
        with self.project.connect() as connection:
            with self.timed("load_s"):
                for first in range(self.rows + 1, rows + 1, PAGES_PER_GB):
                    last = min(first + PAGES_PER_GB - 1, rows)
                    connection.execute(f"INSERT INTO t SELECT i, 0, {PAYLOAD} FROM generate_series({first}, {last}) i")
            self.rows = rows
            assert row(connection, "SELECT pg_relation_size('t') / 8192")[0] >= rows, "pages have several rows"
            updated = self.random.sample(range(1, rows + 1), min(self.options.updates, rows))
            with self.timed("updates_s"):
                for start in range(0, len(updated), 100):
                    batch = updated[start : start + 100]
                    connection.execute("UPDATE t SET version = version + 1 WHERE id = ANY (%s)", (batch,))
            self.versions.update(updated)

    def restart(self) -> None:
        project, cluster = self.project, self.cluster
        with self.timed("restart_after_writes_s"):
            project.restart_compute()
            self.read_first_row()
        with self.timed("restart_s"):
            project.restart_compute()
            self.read_first_row()
        project.api.ask("POST", f"{project.endpoint_path()}/suspend")
        wait_until(project.is_suspended, "the compute is suspended")
        with self.timed("wake_s"):
            self.read_first_row()
        with self.timed("cluster_restart_s"):
            cluster.ogel("down", timeout_s=TIMEOUT_S)
            cluster.ogel("up", "--no-compute", timeout_s=TIMEOUT_S)
            self.read_first_row()
        with self.timed("status_s"):
            findings = cluster.ogel("status")["findings"]
        # The local project has no compute.
        assert not [one for one in findings if one["status"] == "failed" and one["subject"] != "compute-main"], findings

    def branch_and_drop(self) -> None:
        with self.timed("branch_s"):
            self.project.ogel("branch", "create", "copy")
            self.read_first_row("copy")
        self.check(self.project.url("copy"))
        with psycopg.connect(self.project.url("copy")) as connection:
            # PostgreSQL cancels an autovacuum of the table only after deadlock_timeout.
            connection.execute("LOCK TABLE t")
            with self.timed("drop_s"):
                connection.execute("DROP TABLE t")
                connection.commit()
        self.project.ogel("branch", "delete", "copy", "--permanent", "--yes")

    def back_up_and_restore(self, is_last: bool) -> None:
        repository, restored = self.stores / "backups", self.new_cluster("restored")
        before = self.cluster.environment
        try:
            for directory in repository, self.stores / "restored":
                directory.mkdir()
            # Only for this command, so that no scheduled backup runs.
            self.cluster.environment = before | {"OGEL_SECOND_REMOTE": repository.as_uri()}
            with self.timed("backup_s"):
                self.cluster.ogel("store", "copy", timeout_s=TIMEOUT_S)
            self.figures["backup_mb"] = directory_mb(repository)
            self.figures["store_mb"] = directory_mb(self.stores / "primary")
            key = shutil.copy(self.cluster.dir / "passwords.key", self.stores.parent)
            if is_last:
                # The restored cluster needs as much disk space as the source.
                self.cluster.remove()
                shutil.rmtree(self.stores / "primary")
            arguments = ["--port", "0", "--no-compute", "--passwords-key", str(key)]
            with self.timed("restore_s"):
                assert not restored.ogel("restore", repository.as_uri(), *arguments, timeout_s=TIMEOUT_S)["problems"]
            self.check(restored.ogel("url", "-p", self.project.name)["connection_string"])
        except BaseException:
            print(restored.logs_tail(5), file=sys.stderr)
            raise
        finally:
            self.cluster.environment = before
            restored.remove()
            for directory in repository, self.stores / "restored":
                shutil.rmtree(directory, ignore_errors=True)

    def measure(self, size_gb: float) -> dict[str, float]:
        self.figures = {}
        self.write(round(size_gb * PAGES_PER_GB))
        self.branch_and_drop()
        self.restart()
        self.check(self.project.url())
        self.back_up_and_restore(is_last=size_gb == max(self.options.sizes_gb))
        return self.figures


def run(database: SparseDatabase) -> dict[str, dict[str, float]]:
    database.create()
    results = {}
    for size_gb in sorted(set(database.options.sizes_gb)):
        label = f"{size_gb:g} GB"
        results[label] = database.measure(size_gb)
        show(label, results[label])
    (smallest, base), *larger = results.items()
    for label, figures in larger:
        show(f"{label} / {smallest}", {name: figures[name] / base[name] for name in CONSTANT})
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--binaries", type=Path, default=RELEASE, help="directory of `ogel` and the services")
    add("--sizes-gb", nargs="+", type=at_least(0.01, float), default=[16, 1024], help="the table grows to each")
    add("--updates", type=at_least(1), default=20_000, help="random rows that are updated at each size")
    add("--sample", type=at_least(1), default=100_000, help="further rows that are checked")
    add("--bucket-ms", type=at_least(0), default=30, help="latency of the object stores")
    add("--seed", type=at_least(0), default=1, help="of the updated and the sampled rows")
    add("--json", action="store_true", help="print the results as JSON, and the reports to standard error")
    options = parser.parse_args()
    if not (options.binaries / "ogel").is_file():
        parser.error(f"{options.binaries} does not contain `ogel`")
    with tempfile.TemporaryDirectory() as scratch, redirect_stdout(sys.stderr if options.json else sys.stdout):
        Path(scratch).chmod(0o755)
        print(f"seed {options.seed}")
        database = SparseDatabase(options, Path(scratch))
        try:
            results = run(database)
        except BaseException:
            print(database.cluster.logs_tail(5), file=sys.stderr)
            raise
        finally:
            database.cluster.remove()
    if options.json:
        print(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
