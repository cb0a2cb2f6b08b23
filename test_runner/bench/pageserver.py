"""Speeds of the pageserver (`make bench-pageserver`): pages over TCP beside a bare echo server, and ingest beside stock PostgreSQL's crash redo.

For ingest, a stock cluster, made from the template, writes WAL without a checkpoint and is killed; its restart says how long redo took. Then the
pageserver ingests the same WAL into a timeline from the same template, layer files included. Both read from memory.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from bench.redo import lsn
from harness.cluster import pg_manifest
from harness.postgres_user import run_user
from suites.walcheck import ROOT, Server, WalcheckFailed

SETTINGS = {"fsync": "off", "max_wal_size": "30GB", "checkpoint_timeout": "1d", "autovacuum": "off", "log_min_messages": "log", "shared_buffers": "512MB",
            "listen_addresses": "", "max_connections": "60"}
# The best of so many counts, here as in pageserver/benches/speed.rs.
ROUNDS = 3
# A machine's speed changes from minute to minute, so the two take turns, and the median ratio counts.
TURNS = 5
# Name, full_page_writes, bound of the ratio.
WORKLOADS = [("pgbench", "on", 1.2), ("pgbench without full-page images", "off", 1.0)]


def speeds(full_page_writes: str, folder: Path, scale: int) -> list[tuple[float, float]]:
    """MB/s of stock's redo and of ingest, for each turn."""
    server = Server("stock", folder, {})
    data = server.data
    data.mkdir(mode=0o700)
    subprocess.run(["tar", "--zstd", "-xf", pg_manifest()["template"], "-C", data], check=True)
    settings = {**SETTINGS, "full_page_writes": full_page_writes, "unix_socket_directories": str(folder)}
    with (data / "postgresql.conf").open("a") as conf:
        conf.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
    (data / "pg_hba.conf").write_text("local all all trust\n")
    (data / "pg_ident.conf").touch()
    if os.geteuid() == 0:
        subprocess.run(["chown", "-R", f"{run_user()}:", folder], check=True)
    subprocess.run(["chmod", "-R", "u=rwX,go=", data], check=True)
    try:
        server.start()
        server.program("pgbench", "-i", "-s", str(scale), "-q")
        server.program("pgbench", "-n", "-c", "8", "-j", "2", "-t", str(1000 * scale))
        server.stop("immediate")
        wal = folder / "wal"
        wal.mkdir()
        for segment in (data / "pg_wal").glob("0*"):
            if len(segment.name) == 24:
                shutil.copy(segment, wal)
        crashed = data.rename(folder / "crashed")
        pairs = []
        for turn in range(TURNS):
            stock = max(redo_speed(server, crashed, folder / f"redo-{turn}-{number}.log") for number in range(ROUNDS))
            pairs.append((stock, ingest_speed(wal)))
        return pairs
    finally:
        server.stop("immediate")


def redo_speed(server: Server, crashed: Path, log_file: Path) -> float:
    """MB/s of a start from a copy of the crashed folder."""
    shutil.rmtree(server.data, ignore_errors=True)
    subprocess.run(["cp", "-a", crashed, server.data], check=True)
    server.program("pg_ctl", "-D", server.data, "-w", "-t", "1200", "-l", log_file, "start")
    server.stop("immediate")
    log = log_file.read_text()
    begin = re.search(r"redo starts at (\S+)", log)
    done = re.search(r"redo done at (\S+) system usage: .* elapsed: (\S+) s", log)
    if begin is None or done is None:
        raise WalcheckFailed(f"PostgreSQL did not say how long redo took:\n{log[-2000:]}")
    return (lsn(done.group(1)) - lsn(begin.group(1))) / float(done.group(2)) / 1e6


def bench(**env: str) -> str:
    """Runs `cargo bench -p pageserver` and returns what it printed."""
    environment = {**os.environ, "OGEL_TEMPLATE": pg_manifest()["template"], **env}
    return subprocess.run(["cargo", "bench", "--quiet", "-p", "pageserver", "--bench", "speed"], cwd=ROOT, env=environment, check=True,
                          stdout=subprocess.PIPE, text=True).stdout


def ingest_speed(wal: Path) -> float:
    """MB/s from the wire to layer files."""
    os.sync()  # or our flushes would wait for what stock has left unwritten
    printed = bench(OGEL_BENCH_WAL=str(wal))
    ours = re.search(r"ingest and flush\s+(\d+) MB/s", printed)
    if ours is None:
        raise WalcheckFailed(f"the bench printed no speed:\n{printed}")
    return float(ours.group(1))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=["pages", "ingest"])
    parser.add_argument(
        "--scale",
        type=int,
        default=20,
        choices=range(1, 201),
        metavar="1..200",
        help="of pgbench, 16 MB of WAL each; from about 25 on, ingest waits for merges [default: %(default)s]",
    )
    args = parser.parse_args()
    if args.only != "ingest":
        print(bench(), end="", flush=True)
    for name, full_page_writes, bound in WORKLOADS if args.only != "pages" else []:
        folder = Path(tempfile.mkdtemp(prefix="ogel-ingest-"))
        try:
            pairs = speeds(full_page_writes, folder, args.scale)
            stock, ours = sorted(pairs, key=lambda pair: pair[1] / pair[0])[TURNS // 2]
            print(f"{name}: stock's redo {stock:.0f} MB/s, ours {ours:.0f} MB/s, {ours / stock:.2f} × (bound {bound})")
            print("  each turn:", ", ".join(f"{ingest / redo:.2f}" for redo, ingest in pairs), flush=True)
        finally:
            shutil.rmtree(folder, ignore_errors=True)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except WalcheckFailed as error:
        sys.exit(f"bench-pageserver: {error}")
