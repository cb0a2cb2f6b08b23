"""Rates of backup, restore, scrub, deep check and export, with an object store that answers as late as a bucket.

The layers have their real size, and the rows are random bytes. Both stores are directories, in which each request takes
`--store-ms` and moves 80 MB/s. With several `--programs`, the first one loads the data, and all take turns on it.
The rates count stored bytes, and for the export the bytes of its data directory. The CPU time and the memory are those
of the command, without the services.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from harness.cluster import RELEASE, Cluster, lsn, wait_until
from harness.far_store import far_store
from harness.levels import SCALE

MB = 1 << 20
ROW_BYTES = 1990
# A smaller object would not show whether its ranges and parts are transferred in parallel.
LARGE_OBJECT_MB = 128
GOAL = 3.5
TIMEOUT_S = 24 * 3600


@dataclass
class Sample:
    megabytes: float
    seconds: float
    cpu_seconds: float
    peak_mb: float


def sizes_mb(directory: Path) -> list[float]:
    return [path.stat().st_size / MB for path in directory.rglob("*") if path.is_file()]


class Bench:
    def __init__(self, root: Path, options: argparse.Namespace) -> None:
        self.root, self.stores = root, root / "stores"
        self.stores.mkdir()
        self.delay = far_store(self.stores, options.store_ms)
        environment = {"OGEL_REMOTE": self.url("primary")}
        if not options.unencrypted:
            environment["OGEL_KEY"] = base64.b64encode(os.urandom(32)).decode()
        self.cluster = Cluster({"ogel.file_cache_size": "0", "autovacuum": "off"}, environment)
        self.cluster.programs = options.programs[0]

    def url(self, store: str) -> str:
        return f"file://{self.stores / store}"

    def load(self, size_mb: int) -> None:
        cluster = self.cluster.up()
        cluster.sql("CREATE TABLE t (body bytea STORAGE PLAIN)")
        with cluster.connect() as connection, connection.cursor().copy("COPY t FROM STDIN BINARY") as copy:
            for _ in range(size_mb * MB // ROW_BYTES):
                copy.write_row((os.urandom(ROW_BYTES),))
        end, path = lsn(cluster.sql("SELECT pg_switch_wal()")[0][0]), cluster.timeline_path()
        cluster.ogel("compute", "stop", "main", timeout_s=TIMEOUT_S)
        wait_until(lambda: lsn(cluster.http("safekeeper-1", path)["backup_lsn"]) >= end, "WAL is archived", TIMEOUT_S)
        wait_until(
            lambda: lsn(cluster.http("pageserver", path)["last_record_lsn"]) >= end, "WAL is ingested", TIMEOUT_S
        )
        for work in ("checkpoint", "compact"):
            wait_until(partial(self.has_finished, work), f"the {work} has finished", TIMEOUT_S)

    def has_finished(self, work: str) -> bool:
        try:
            self.cluster.http("pageserver", f"{self.cluster.timeline_path()}/{work}", "POST")
        except TimeoutError:
            return False
        return True

    def run(self, command: Iterable[str | Path], megabytes: Callable[[], float], **variables: str) -> Sample:
        os.sync()
        environment = os.environ | self.cluster.environment | self.delay | variables
        with tempfile.TemporaryFile("w+") as output:
            began = time.perf_counter()
            process = subprocess.Popen(list(command), env=environment, stdout=output, stderr=output)
            _, status, usage = os.wait4(process.pid, 0)
            seconds = time.perf_counter() - began
            process.returncode = os.waitstatus_to_exitcode(status)
            output.seek(0)
            assert process.returncode == 0, output.read()
        return Sample(megabytes(), seconds, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)

    def backup_mb(self) -> float:
        return sum(sizes_mb(self.stores / "repository"))

    def backup(self, programs: Path) -> Sample:
        shutil.rmtree(self.stores / "repository", ignore_errors=True)
        command = [str(programs / "ogel"), "--dir", str(self.cluster.dir), "backup", "create"]
        return self.run(command, self.backup_mb, OGEL_SECOND_REMOTE=self.url("repository"))

    def restore(self, programs: Path) -> Sample:
        """The step of `ogel restore` that grows with the data. The others take a few seconds."""
        target, identity = self.stores / "restored", os.urandom(16).hex()
        target.mkdir()
        (target / "identity.json").write_text(json.dumps({"version": 1, "id": identity}))
        command = [str(programs / "pageserver"), "store", "restore", "--owner=1", f"--into={identity}"]
        stores = {"OGEL_REMOTE": self.url("restored"), "OGEL_SECOND_REMOTE": self.url("repository")}
        sample = self.run(command, self.backup_mb, **stores)
        shutil.rmtree(target)
        return sample

    def scrub(self, programs: Path) -> Sample:
        return self.run([programs / "pageserver", "store", "scrub"], self.backup_mb)

    def check(self, programs: Path) -> Sample:
        layers = (self.stores / "repository").glob("tenants/*/timelines/*/layers")
        return self.run([programs / "pageserver", "check", "--deep"], lambda: sum(sum(sizes_mb(one)) for one in layers))

    def export(self, programs: Path) -> Sample:
        """From a pageserver that has lost its disk, because no other one reads from the store."""
        cluster, target = self.cluster, self.root / "export"
        cluster.ogel("down", timeout_s=TIMEOUT_S)
        shutil.rmtree(cluster.dir / "pageserver/tenants")
        cluster.programs, cluster.prefix = programs, ["env", *(f"{name}={value}" for name, value in self.delay.items())]
        cluster.up("--no-compute")
        sample = self.run(
            [programs / "ogel", "--dir", cluster.dir, "export", "main", target], lambda: sum(sizes_mb(target))
        )
        shutil.rmtree(target)
        return sample


STEPS = {step.__name__: step for step in (Bench.backup, Bench.restore, Bench.scrub, Bench.check, Bench.export)}


def measure(bench: Bench, step: str, options: argparse.Namespace) -> list[float]:
    """Prints the medians, and returns the rate of each of the programs."""
    rounds = [[STEPS[step](bench, programs) for programs in options.programs] for _ in range(options.rounds)]
    rates = []
    for programs, samples in zip(options.programs, zip(*rounds, strict=True), strict=True):
        rates.append(statistics.median(one.megabytes / one.seconds for one in samples))
        cpu_ms = statistics.median(1000 * one.cpu_seconds / one.megabytes for one in samples)
        peak_mb = max(one.peak_mb for one in samples)
        print(
            f"{step:8} {rates[-1]:5.0f} MB/s {cpu_ms:5.1f} ms of CPU per MB {peak_mb:5.0f} MB peak  {programs}",
            flush=True,
        )
    return rates


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--programs", type=Path, nargs="+", default=[RELEASE], help="directories of binaries, oldest first"
    )
    parser.add_argument("--size-mb", type=int, default=3000, help="of the table; the backup is twice as large")
    parser.add_argument("--store-ms", type=int, default=30, help="delay of each request")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--unencrypted", action="store_true", help="copies then decompress and check every page")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=list(STEPS), help="the backup always runs")
    options = parser.parse_args()
    if os.environ.get(SCALE, "1") != "1":
        parser.error(f"unset {SCALE}: this benchmark needs layers of real size")
    return options


def main() -> int:
    options = parse_options()
    with tempfile.TemporaryDirectory(prefix="ogel-bench-") as root:
        Path(root).chmod(0o755)
        bench = Bench(Path(root), options)
        try:
            bench.load(options.size_mb)
            rates = {step: measure(bench, step, options) for step in STEPS if step == "backup" or step in options.steps}
            sizes = sizes_mb(bench.stores / "repository")
        finally:
            bench.cluster.remove()
    print(f"the backup has {sum(sizes):.0f} MB in {len(sizes)} objects; the largest has {max(sizes):.0f} MB")
    failures = [f"no object exceeds {LARGE_OBJECT_MB} MB: increase --size-mb"] * (max(sizes) <= LARGE_OBJECT_MB)
    for step in ("backup", "restore"):
        if len(compared := rates.get(step, [])) > 1 and (gain := compared[-1] / compared[0]) < GOAL:
            failures.append(f"the {step} has {gain:.1f} times the rate of the first programs; the goal is {GOAL}")
    print("\n".join(failures), end="\n" * bool(failures))
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
