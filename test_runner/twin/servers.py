"""The two servers: our compute, which keeps next to nothing in memory, and stock PostgreSQL with the same settings."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.api import Api
from harness.attribute_versions import remove_versions
from harness.cluster import PG_MAJOR, Cluster, OgelError, pg_manifest, wait_until
from harness.kept_caches import KEPT_CACHES, assert_adopted, stop_keeping_cache
from harness.levels import check_levels
from harness.postgres_user import unprivileged

# Of both. A checkpoint decides how many sequence values a crash loses, so only the schedule makes one.
SETTINGS = {
    "shared_buffers": "1MB",
    "max_prepared_transactions": "20",
    "max_connections": "40",
    "autovacuum": "off",
    "max_wal_size": "100GB",
    "checkpoint_timeout": "1d",
    "deadlock_timeout": "10s",
    "temp_buffers": "800kB",
    "max_locks_per_transaction": "256",
}
# The special space of a sequence's only page.
SEQUENCE_MAGIC = (0x1717).to_bytes(8, "little")
OURS = {"ogel.file_cache_size": "0", "ogel.file_cache_max_size": "0"}
# Full-page writes stay on: without them PostgreSQL's redo of a BRIN record for an index that was dropped later
# reads the page of no buffer, and crashes.
STOCK = {
    "fsync": "off",
    "full_page_writes": "on",
    "listen_addresses": "",
    "datestyle": "iso, mdy",
    "timezone": "UTC",
    "lc_messages": "C",
    "default_text_search_config": "pg_catalog.english",
}
UPGRADE_S = 600


class Ours:
    """Our compute. A kill leaves nothing of it but what the quorum and the pageserver have."""

    name = "ours"

    def __init__(self, major: int = PG_MAJOR, limits: dict[str, str] | None = None) -> None:
        # The short interval makes the compute save its cache's table while it runs.
        saving = {"ogel.state_save_interval": "1s"} if KEPT_CACHES else {}
        self.cluster, self.restarts = Cluster({**SETTINGS, **OURS, **saving}, limits), 0
        self.cluster.up("--pg-version", str(major))

    def conninfo(self, database: str, branch: str = "main") -> str:
        port = next(one["sql_port"] for one in self.cluster.config()["branches"] if one["name"] == branch)
        return f"host=127.0.0.1 port={port} user=postgres dbname={database} connect_timeout=30"

    def stop(self, how: str) -> None:
        if how == "restart" and KEPT_CACHES:
            self.restarts += 1
            stop_keeping_cache(self.cluster, self.restarts)
            return
        self.cluster.ogel("compute", {"kill": "kill", "restart": "stop"}[how], "main")

    def start(self) -> None:
        self.cluster.ogel("compute", "start", "main")

    def upgrade(self, major: int) -> str:
        """Returns when the aftercare is over too, with the name of the branch that keeps the old state."""
        upgrade = self.cluster.ogel("upgrade", "main", "--to", str(major), "--yes", timeout_s=UPGRADE_S)
        api, path = Api(self.cluster), f"/ogel/v1/projects/{upgrade['project']}/upgrades/{upgrade['id']}"
        wait_until(lambda: not api.ask("GET", path)["is_aftercare_due"], "the aftercare is over", UPGRADE_S)
        if failed := [task for task in api.ask("GET", path)["aftercare"] if task.get("error")]:
            raise OgelError(f"the aftercare has failed: {failed}")
        return str(upgrade["kept_as"])

    def lose_pageserver(self) -> None:
        """It is killed and starts again; computes wait for it."""
        self.cluster.chaos("kill", "pageserver")
        self.cluster.chaos("resume", "pageserver")

    def remove(self) -> None:
        self.cluster.remove()

    def log(self) -> str:
        return self.cluster.logs_tail()


class Stock:
    """PostgreSQL as its authors made it."""

    name = "stock"

    def __init__(
        self, settings: dict[str, str] | None = None, follows: Stock | None = None, major: int = PG_MAJOR
    ) -> None:
        """`follows`: it is a standby of that one."""
        self.major = major
        self.dir = Path(tempfile.mkdtemp(prefix="ogel-twin-"))
        self.dir.chmod(0o755)
        self.data = self.dir / "data"
        self.data.mkdir(mode=0o700)
        if follows:
            backup = [
                str(self.bin / "pg_basebackup"),
                "--no-sync",
                "--checkpoint=fast",
                "-R",
                "-h",
                str(follows.data),
                "-U",
                "postgres",
            ]
            subprocess.run([*backup, "-D", str(self.data)], check=True, capture_output=True)
            (self.data / ".s.PGSQL.5432.lock").unlink()
        else:
            self.unpack_template()
        self.settings = {**SETTINGS, **STOCK, **(settings or {}), "unix_socket_directories": str(self.data)}
        self.configure()
        self.start()

    @property
    def bin(self) -> Path:
        """Of a version without a stock build: the patched one, which acts as stock without our extension."""
        manifest = pg_manifest(self.major)
        has_stock = self.major == PG_MAJOR or Path(manifest.get("stock") or "", "bin/postgres").is_file()
        return Path(manifest["stock" if has_stock else "patched"]) / "bin"

    def unpack_template(self) -> None:
        subprocess.run(["tar", "--zstd", "-xf", pg_manifest(self.major)["template"], "-C", str(self.data)], check=True)

    def configure(self) -> None:
        (self.data / "postgresql.conf").write_text(
            "".join(f"{name} = '{value}'\n" for name, value in self.settings.items())
        )
        (self.data / "pg_hba.conf").write_text("local all all trust\nlocal replication all trust\n")
        (self.data / "pg_ident.conf").touch()
        if os.geteuid() == 0:
            user = os.environ.get("OGEL_RUN_USER", "ogel")
            subprocess.run(["chown", "-R", f"{user}:", str(self.dir)], check=True)
        subprocess.run(["chmod", "-R", "u=rwX,go=", str(self.data)], check=True)

    def upgrade(self, major: int) -> None:
        """`pg_upgrade --copy` of the stopped server, and then the script that it leaves. The server runs afterwards."""
        remove_versions(self.bin, self.data)
        old_bin, old_data = self.bin, self.data.rename(self.dir / "old")
        self.major = major
        self.data.mkdir(mode=0o700)
        self.unpack_template()
        self.configure()
        folders = [f"--old-bindir={old_bin}", f"--old-datadir={old_data}", f"--new-datadir={self.data}"]
        self.run("pg_upgrade", "--copy", "--no-sync", "--username=postgres", *folders)
        self.start()
        if (self.dir / "update_extensions.sql").exists():
            self.run("psql", "-X", "-v", "ON_ERROR_STOP=1", "-f", "update_extensions.sql", self.conninfo("postgres"))

    def pg_ctl(self, *args: str) -> None:
        self.run("pg_ctl", "-D", str(self.data), "-w", "-t", "120", *args)

    def run(self, program: str, *args: str) -> None:
        command = [*unprivileged(), str(self.bin / program), *args]
        done = subprocess.run(
            command,
            cwd=self.dir,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=UPGRADE_S,
        )
        if done.returncode != 0:
            raise OgelError(f"{program} {' '.join(args)}: exit {done.returncode}\n{done.stdout}\n{self.log()}")

    def conninfo(self, database: str) -> str:
        return f"host={self.data} user=postgres dbname={database} connect_timeout=30"

    def stop(self, how: str) -> None:
        self.pg_ctl("stop", "-m", {"kill": "immediate", "restart": "fast"}[how])
        if how == "restart":
            self.save_unlogged_sequences()

    def start(self) -> None:
        self.pg_ctl("start", "-l", str(self.dir / "log"))

    def save_unlogged_sequences(self) -> None:
        """After a crash, ours resume from the last clean stop."""
        for init in self.data.glob("base/*/*_init"):
            if init.read_bytes()[8184:] == SEQUENCE_MAGIC:
                shutil.copyfile(init.with_name(init.name.removesuffix("_init")), init)

    def remove(self) -> None:
        try:
            if (self.data / "postmaster.pid").exists():
                self.pg_ctl("stop", "-m", "immediate")
        finally:
            shutil.rmtree(self.dir, ignore_errors=True)

    def log(self) -> str:
        log = self.dir / "log"
        return "\n".join(log.read_text(errors="replace").splitlines()[-25:]) if log.exists() else ""


@contextmanager
def both(major: int = PG_MAJOR, limits: dict[str, str] | None = None) -> Iterator[tuple[Ours, Stock]]:
    """Both servers, started, and removed afterwards. `limits` scale down the layer store."""
    ours = Ours(major, limits)
    try:
        stock = Stock(major=major)
        try:
            yield ours, stock
            if KEPT_CACHES:
                assert_adopted(ours.cluster)
            if limits:
                check_levels(ours.cluster)
        finally:
            stock.remove()
    finally:
        ours.remove()
