"""The rate at which the safekeepers archive a backlog of WAL, and at which a reader gets it back from the archive.

The WAL is that of the bulk load of bench.scale, which compresses poorly. Each round starts three safekeepers on a copy
of the same backlog, with nothing else running. The load also gives the time per MB of the serial stages. All data is in
TMPDIR, which needs about 12 times the size.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import redirect_stdout
from pathlib import Path

from bench.scale.__main__ import at_least
from bench.scale.systems import STOP_TIMEOUT_S
from bench.scale.throughput import show
from bench.scale.workloads import RandomRows
from harness import metrics
from harness.cluster import RELEASE, lsn, pg_bin, row
from harness.far_store import far_store
from harness.project import AS_DEPLOYED
from harness.servers import MAIN, Servers

SEGMENT = 16 << 20
TIMELINE = f"tenants/{MAIN}/timelines/{MAIN}"
Figures = dict[str, float]


def stages(text: str, prefix: str) -> Figures:
    """The CPU time and the elapsed time per MB of each stage in these metrics. Earlier releases have none."""
    found, figures = metrics.read(text), {}
    counted = found.get(f"{prefix}_stage_wal_bytes_total")
    for series, wal_bytes in counted.values.items() if counted else ():
        for name, unit in ("cpu_seconds", "cpu_ms_per_mb"), ("seconds", "ms_per_mb"):
            seconds = found[f"{prefix}_stage_{name}_total"].values[series.replace("wal_bytes", name)]
            if wal_bytes:
                figures[f"{series.split(chr(34))[1]}_{unit}"] = 1e9 * seconds / wal_bytes
    return figures


def write_stages(servers: Servers) -> Figures:
    """The stages of the only compute and of the first safekeeper."""
    (target,) = (
        one for one in servers.http("control-plane-1", "/metrics/targets") if one["labels"]["job"] == "postgres"
    )
    figures = stages(servers.http("host-1", target["labels"]["__metrics_path__"]), "ogel_compute")
    return figures | stages(servers.http("safekeeper-1", "/metrics"), "safekeeper")


def cpu_s(servers: Servers) -> float:
    stats = (Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2] for process in servers.processes.values())
    return sum(int(ticks) for stat in stats for ticks in stat.split()[11:13]) / os.sysconf("SC_CLK_TCK")


def archived(servers: Servers) -> int:
    states = (servers.http(name, f"/v1/tenant/{MAIN}/timeline/{MAIN}") for name in servers.of_kind("safekeeper"))
    return max(lsn(state["backup_lsn"]) for state in states)


def copy(names: list[str], source: Path, target: Path) -> None:
    for name in names:
        shutil.rmtree(target / name, ignore_errors=True)
        subprocess.run(["cp", "-a", source / name, target / name], check=True)


def build_backlog(servers: Servers, options: argparse.Namespace, scratch: Path) -> tuple[range, Figures]:
    """Returns the positions of the finished segments, and the figures of the load."""
    workload = RandomRows(options, scratch)
    servers.start()
    with servers.connect() as connection:
        # A file in place of the archive's directory makes every upload fail.
        obstacle = servers.dir / "remote" / TIMELINE / "wal"
        obstacle.touch()
        start = archived(servers)
        workload.load(connection)
        end = lsn(row(connection, "SELECT pg_current_wal_flush_lsn()")[0])
    workload.data.unlink()
    figures = write_stages(servers)
    servers.stop("host-1")
    servers.kill("proxy-1", "control-plane-1", "pageserver-1")
    servers.stop()
    obstacle.unlink()
    for unneeded in "pageserver-1", "host-1", f"remote/{TIMELINE}/layers":
        shutil.rmtree(servers.dir / unneeded)
    return range(start - start % SEGMENT, end - end % SEGMENT), figures


def drain(servers: Servers, backlog: range) -> Figures:
    servers.start(*servers.of_kind("safekeeper"))
    began, cpu, megabytes = time.monotonic(), cpu_s(servers), (backlog.stop - archived(servers)) / 1e6
    while archived(servers) < backlog.stop:
        assert time.monotonic() < began + STOP_TIMEOUT_S, "the backlog does not drain"
        # A sampling interval: `wait_until` would take CPU time from the safekeepers.
        time.sleep(0.05)
    seconds, cpu = time.monotonic() - began, cpu_s(servers) - cpu
    stored = sum(path.stat().st_size for path in (servers.dir / "remote" / TIMELINE).glob("wal/*.zst*"))
    figures = {"mb_per_s": megabytes / seconds, "cpu_ms_per_mb": 1000 * cpu / megabytes}
    for name in servers.of_kind("safekeeper"):
        figures |= stages(servers.http(name, "/metrics"), "safekeeper")
    return figures | {"stored_share": stored / len(backlog)}


def download(servers: Servers, backlog: range, scratch: Path) -> Figures:
    """Reads the archived WAL through a safekeeper that no longer has it."""
    for path in (servers.dir / "safekeeper-1" / TIMELINE).glob("0" * 7 + "1" + "?" * 16):
        if (int(path.name[8:16], 16) << 32) + int(path.name[16:], 16) * SEGMENT < backlog.stop:
            # The safekeeper is deleting archived segments too.
            path.unlink(missing_ok=True)
    host, port = servers.wire_address("safekeeper-1").split(":")
    environment = os.environ | {
        "PGOPTIONS": f"-c ogel.tenant={MAIN} -c ogel.timeline={MAIN}",
        "PGPASSWORD": (servers.keys / "control-plane/admin.token").read_text().strip(),
    }
    last = backlog.stop - 8
    command = [
        pg_bin("pg_receivewal"),
        "-h",
        host,
        "-p",
        port,
        "-U",
        "postgres",
        "--slot=all",
        "--no-sync",
        "--no-loop",
    ]
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        began = time.monotonic()
        command += ["-D", directory, f"--endpos={last >> 32:X}/{last & 0xFFFFFFFF:X}"]
        subprocess.run(command, env=environment, check=True, stdin=subprocess.DEVNULL)
        seconds = time.monotonic() - began
        assert len(list(Path(directory).glob("?" * 24))) == len(backlog) // SEGMENT, "the reader lacks segments"
    return {"download_mb_per_s": len(backlog) / 1e6 / seconds}


def run(options: argparse.Namespace, servers: Servers, scratch: Path) -> dict[str, Figures]:
    backlog, load = build_backlog(servers, options, scratch)
    show(f"load of {len(backlog) // SEGMENT} segments", load)
    names = [*servers.of_kind("safekeeper"), "remote"]
    copy(names, servers.dir, scratch)
    servers.env["safekeeper"] = far_store(servers.dir / "remote", options.bucket_ms)
    rounds: dict[str, list[Figures]] = {str(directory): [] for directory in options.binaries}
    for number in range(1, options.rounds + 1):
        for directory, results in rounds.items():
            copy(names, scratch, servers.dir)
            os.sync()
            servers.launchers["safekeeper"] = ["sh", "-c", 'exec "$0"', f"{directory}/safekeeper"]
            results.append(drain(servers, backlog) | download(servers, backlog, scratch))
            servers.kill()
            show(f"{directory}, round {number}", results[-1])
    medians = {
        directory: {name: statistics.median(one[name] for one in results) for name in results[0]}
        for directory, results in rounds.items()
    }
    for directory, figures in medians.items():
        show(f"{directory}, median", figures)
    return {"load": load, **medians}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--binaries", nargs="+", type=Path, default=[RELEASE], help="directories of the safekeepers to run in turns")
    add("--size-mb", type=at_least(64), default=2048, help="approximate size of the backlog")
    add("--rounds", type=at_least(1), default=3, help="runs of each safekeeper")
    add("--bucket-ms", type=at_least(0), default=30, help="latency of the object store")
    add("--encrypt", action="store_true", help="use encryption at rest")
    add("--seed", type=at_least(0), default=1, help="of the data")
    add("--json", action="store_true", help="print the results as JSON, and the reports to standard error")
    options = parser.parse_args()
    for directory in options.binaries:
        if not (directory / "safekeeper").is_file():
            parser.error(f"{directory} does not contain a safekeeper")
    key = {"OGEL_KEY": AS_DEPLOYED["OGEL_KEY"]} if options.encrypt else {}
    servers = Servers(pageservers=1, env={"": key, "control-plane": {"OGEL_PG_SETTING": "autovacuum=off"}})
    try:
        with tempfile.TemporaryDirectory() as scratch, redirect_stdout(sys.stderr if options.json else sys.stdout):
            results = run(options, servers, Path(scratch))
    except BaseException:
        print(servers.logs_tail(5), file=sys.stderr)
        raise
    finally:
        servers.remove()
    if options.json:
        print(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
