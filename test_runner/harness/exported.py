"""Stock PostgreSQL on a folder that `ogel export` has written, and stock's own tools as judges of it."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any

import psycopg

from harness.cluster import Cluster, pg_manifest, wait_until
from harness.postgres_user import run_user, unprivileged

# Only root can give a folder away, and must.
OWNER = ["--owner", run_user()] if os.geteuid() == 0 else []


def stock(program: str, *args: str | Path, prefix: list[str] | None = None) -> str:
    """Runs one of the unpatched PostgreSQL's programs, which must succeed. What it printed."""
    command = [*(prefix or []), f"{pg_manifest()['stock']}/bin/{program}", *map(str, args)]
    done = subprocess.run(command, cwd="/", capture_output=True, text=True, errors="replace", timeout=1800)
    assert done.returncode == 0, f"{program}: exit {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def dump(conninfo: str) -> list[str]:
    """All databases and roles as lines of SQL, without the key that each run of pg_dump draws anew."""
    text = stock("pg_dumpall", "--dbname", conninfo)
    return re.sub(r"^\\(un)?restrict .*\n", "", text, flags=re.M).splitlines()


def assert_same_dump(ours: str, theirs: str) -> int:
    """Returns the number of lines. pytest's own comparison of long texts takes hours."""
    expected, found = dump(ours), dump(theirs)
    for number, (one, other) in enumerate(zip(expected, found, strict=False), 1):
        if one != other:
            raise AssertionError(f"line {number} of the dumps differs:\n{one[:300]}\n{other[:300]}")
    assert len(expected) == len(found)
    return len(found)


class Exported:
    """A data folder. Its server listens on a socket in it, and nowhere else."""

    def __init__(self, folder: Path, report: dict[str, Any] | None = None) -> None:
        self.folder = folder
        self.report = report or {}
        self.conninfo = f"host={folder} port=5432 user=postgres connect_timeout=30"

    def start(self) -> None:
        where = f"-k {self.folder} -p 5432"
        try:
            self._pg_ctl("start", "-o", where, "-l", self.folder / "log")
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.log()[-3000:]}") from None

    def stop(self, mode: str = "immediate") -> None:
        if (self.folder / "postmaster.pid").exists():
            self._pg_ctl("stop", "-m", mode)

    def _pg_ctl(self, *args: str | Path) -> None:
        stock("pg_ctl", "-D", self.folder, "-w", "-t", "120", *args, prefix=unprivileged())

    @contextmanager
    def running(self) -> Iterator[Exported]:
        try:
            self.start()
            yield self
        except Exception:
            print(f"==> {self.folder / 'log'}\n{self.log()[-3000:]}")
            raise
        finally:
            self.stop()

    def log(self) -> str:
        path = self.folder / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    def connect(self, database: str = "postgres") -> psycopg.Connection:
        return psycopg.connect(self.conninfo, dbname=database, autocommit=True)

    def sql(self, query: str, *params: Any, database: str = "postgres") -> list[tuple]:
        with self.connect(database) as connection:
            cursor = connection.execute(query, params or None)
            return cursor.fetchall() if cursor.description else []

    def check(self) -> None:
        """Every table, and every B-tree against all rows of its table."""
        where = ["--host", str(self.folder), "--port", "5432", "--username", "postgres"]
        assert stock("pg_amcheck", *where, "--install-missing", "--heapallindexed", "--all") == ""

    def catch_up(self, cluster: Cluster, branch: str = "main") -> None:
        """Waits until it has replayed all that the branch has acknowledged."""
        ((mark,),) = cluster.sql("SELECT pg_logical_emit_message(true, 'mark', '')::text", branch=branch)
        query = "SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn"
        wait_until(lambda: self.sql(query, mark) == [(True,)], f"the follower has replayed up to {mark}")

    def promote(self) -> None:
        assert self.sql("SELECT pg_promote(wait_seconds => 120)") == [(True,)]


def export(cluster: Cluster, name: str, *options: str, branch: str = "main") -> Exported:
    """Into a folder of this name, which goes with the cluster."""
    folder = cluster.dir / "exports" / name
    return Exported(folder, cluster.ogel("export", branch, str(folder), *OWNER, *options, timeout_s=1800))


@contextmanager
def held(command: list[str | Path], folder: Path) -> Iterator[tuple[subprocess.Popen[bytes], IO[bytes]]]:
    """An export that has its basebackup and no page yet. It goes on when its progress is read, which fills a pipe."""
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)
    with suppress(BlockingIOError):
        while os.write(write_end, b"\n" * 4096):
            pass
    os.set_blocking(write_end, True)
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=write_end) as process,
        open(read_end, "rb") as progress,
    ):
        os.close(write_end)
        try:
            first, later = folder / "ogel_export.json", folder / "PG_VERSION"
            wait_until(lambda: later.exists() and not first.exists(), "the basebackup is there")
            yield process, progress
        finally:
            process.kill()
