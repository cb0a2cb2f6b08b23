"""The two systems under test. Each acknowledges a commit when two of three copies of its WAL are flushed."""

from __future__ import annotations

import copy
import os
import socket
import subprocess
import threading
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg

from bench.commit import StockTrio
from harness import metrics
from harness.cluster import NO_CHECKSUMS, Cluster, process_status, row, wait_until
from harness.far_store import far_store
from harness.read_counts import read_counts

MB = 1 << 20
PAGESERVER_CACHES = {"page_cache": "OGEL_PAGE_CACHE_MB", "block_cache": "OGEL_BLOCK_CACHE_MB"}
STAGES = ("ingest", "flush", "root_push")
DEFAULT_PAGESERVER_CACHE_MB = 128
STOP_TIMEOUT_S = 1800


def common_settings(options: Namespace) -> dict[str, str]:
    if not options.statements:
        return {"autovacuum": "on", "max_connections": str(max(100, options.clients + 10))}
    return {"autovacuum": "off", "max_parallel_workers_per_gather": "0", "max_parallel_maintenance_workers": "0"}


def directory_mb(directory: Path) -> float:
    # du reports files that vanish meanwhile as errors, and still prints the total.
    return int(subprocess.run(["du", "-sk", directory], capture_output=True).stdout.split()[0]) / 1024


def start_relay(scratch: Path, listener: socket.socket, port: int, delay_ms: float) -> subprocess.Popen[bytes]:
    """Forwards the listener's connections to a loopback port, and delays their requests."""
    program = scratch / "delay_relay"
    if not program.exists():
        subprocess.run(["cc", "-O2", "-o", program, Path(__file__).with_name("delay_relay.c")], check=True)
    return subprocess.Popen([program, str(port), str(round(delay_ms * 1000))], stdin=listener.fileno())


class OgelBase:
    """A local cluster with a delayed object store and, optionally, a delayed pageserver."""

    name = "ogelbase"

    def __init__(self, options: Namespace, scratch: Path) -> None:
        self.options, self.scratch = options, scratch
        self.cluster = Cluster()
        self.dir = self.cluster.dir
        self.relay: subprocess.Popen[bytes] | None = None
        # Every run starts with an empty file cache.
        self.environment = {"OGEL_KEEP_CACHE_S": "0"}
        self.has_small_caches = options.caches != "default"

    def with_default_caches(self) -> OgelBase:
        """The same cluster and data, started with default cache sizes."""
        other = copy.copy(self)
        other.name, other.has_small_caches = f"{self.name} with default caches", False
        return other

    def configure(self) -> None:
        options = self.options
        self.cluster.settings = common_settings(options) | ({"ogel.hot_pages": "0"} if options.statements else {})
        for name in PAGESERVER_CACHES.values():
            self.environment[name] = os.environ.get(name, str(DEFAULT_PAGESERVER_CACHE_MB))
        if self.has_small_caches:
            # The pages in smaller caches below shared_buffers would mostly be duplicates.
            pageserver_mb = max(options.size_mb // 512, 1)
            self.cluster.settings |= dict.fromkeys(("ogel.file_cache_size", "ogel.file_cache_max_size"), "0")
            self.cluster.settings["shared_buffers"] = f"{options.size_mb * 5 // 32 - 2 * pageserver_mb}MB"
            self.environment |= dict.fromkeys(PAGESERVER_CACHES.values(), str(pageserver_mb))

    def start(self) -> None:
        self.configure()
        if not self.cluster.exists():
            self.cluster.up().sql("CREATE EXTENSION ogel")
            self.stop()
            if self.options.bucket_ms:
                self.environment |= far_store(self.dir / "remote", self.options.bucket_ms)
        self.cluster.prefix = ["env", *(f"{name}={value}" for name, value in self.environment.items())]
        self.cluster.up()
        if self.options.network_ms:
            self.delay_pageserver()

    def url(self) -> str:
        return self.cluster.url()

    @contextmanager
    def setting(self, variable: str, value: str) -> Iterator[None]:
        """Sets an environment variable for the starts within the block."""
        before = self.environment
        self.environment = before | {variable: value}
        yield
        # The cluster saves these variables, until an empty value restores the default.
        self.environment = {variable: ""} | before if variable.endswith(("_MB", "_WORKERS")) else before

    def downloaded_bytes(self) -> float:
        moved = metrics.of(self.cluster.http_port("pageserver"))["pageserver_object_store_moved_bytes_total"]
        return sum(value for labels, value in moved.values.items() if '"get' in labels)

    def compacted_bytes(self) -> float:
        found = metrics.of(self.cluster.http_port("pageserver"))
        return sum(found["pageserver_layers_compacted_bytes_total"].values.values())

    def delay_pageserver(self) -> None:
        port = self.cluster.config()["pageserver"]["pg_port"]
        with socket.create_server(("127.0.0.1", 0)) as listener:
            address = f"127.0.0.1:{listener.getsockname()[1]}"
            self.relay = start_relay(self.scratch, listener, port, self.options.network_ms)
        with self.cluster.connect() as connection:
            # The supervisor may rewrite postgresql.conf at any time.
            data = Path(row(connection, "SHOW data_directory")[0])
            (data / "postgresql.auto.conf").write_text(f"ogel.page_server = '{address}'\n")
            connection.execute("SELECT pg_reload_conf()")
            wait_until(lambda: row(connection, "SHOW ogel.page_server") == (address,), "the compute uses the relay")

    def stop(self) -> None:
        self.cluster.ogel("down", timeout_s=STOP_TIMEOUT_S)
        self.stop_relay()

    def stop_relay(self) -> None:
        if self.relay:
            self.relay.kill()
            self.relay.wait()

    def close(self) -> None:
        self.cluster.remove()
        self.stop_relay()

    def cache_sizes_mb(self, connection: psycopg.Connection) -> dict[str, int]:
        query = "SELECT pg_size_bytes(current_setting('shared_buffers')), size_bytes FROM ogel.file_cache"
        buffers, file_cache = row(connection, query)
        return {"shared_buffers": buffers // MB, "file_cache": file_cache // MB} | {
            name: int(self.environment[variable]) for name, variable in PAGESERVER_CACHES.items()
        }

    def counters(self, connection: psycopg.Connection) -> dict[str, float]:
        found = metrics.of(self.cluster.http_port("pageserver"))

        def total(name: str, *labels: str) -> float:
            values = found[name].values if name in found else {}
            return sum(value for key, value in values.items() if any(f'"{label}"' in key for label in labels))

        return {
            **read_counts(connection),
            "cache_writes": row(connection, "SELECT writes FROM ogel.file_cache")[0],
            "layer_reads": total("pageserver_cache_hits_total", "3_local", "4_remote"),
            "flushed_bytes": sum(found["pageserver_layers_flushed_bytes_total"].values.values()),
            "uploaded_bytes": total("pageserver_object_store_moved_bytes_total", "put", "part"),
            "puts": total("pageserver_object_store_requests_total", "put", "part"),
            **{
                f"{stage}_{name}": total(f"pageserver_stage_{name}_total", stage)
                for stage in STAGES
                for name in ("seconds", "cpu_seconds", "wal_bytes")
            },
        }

    def end_interval(self, connection: psycopg.Connection) -> dict[str, float]:
        """Returns the gauges of a report."""
        pid = self.cluster.node("pageserver")["process"]["pid"]
        layers = self.cluster.http("pageserver", self.cluster.timeline_path())["layers"]
        return {
            "lag_mb": row(connection, "SELECT pageserver_lag_bytes FROM ogel.lsn")[0] / MB,
            "store_mb": directory_mb(self.dir / "remote"),
            "layers_mb": layers["file_bytes"] / MB,
            "partitions": layers["partitions"],
            "epochs": layers["epochs"],
            "pageserver_mb": int(process_status(pid)["VmRSS"].split()[0]) / 1024,
            "open_files": len(os.listdir(f"/proc/{pid}/fd")),
        }


class Stock:
    """A primary with full-page writes that waits for its disk and for one of two `pg_receivewal --synchronous`."""

    name = "stock"
    RECEIVERS = ("wal1", "wal2")

    def __init__(self, options: Namespace, shared_buffers_mb: int) -> None:
        self.server = StockTrio()
        self.dir = self.server.dir
        self.stopping = threading.Event()
        self.settings = common_settings(options) | {
            "shared_buffers": f"{shared_buffers_mb}MB",
            "checkpoint_timeout": "15min",
            "max_wal_size": f"{max(options.size_mb, 1024)}MB",
            "wal_keep_size": "1GB",
            "synchronous_standby_names": f"ANY 1 ({', '.join(self.RECEIVERS)})",
        }

    def start(self) -> None:
        data = self.dir / "data"
        if not data.exists():
            locale = ("--locale=C.UTF-8", "--locale-provider=builtin")
            self.server.run("initdb", *NO_CHECKSUMS, *locale, "-D", data, "-U", "postgres", "-A", "trust", "-N")
        self.server.serve(data, 0, **self.settings)
        for name in self.RECEIVERS:
            (self.dir / name).mkdir(exist_ok=True)
            command = [str(self.server.prefix / "bin/pg_receivewal"), "--synchronous", "--no-loop"]
            command += ["-D", str(self.dir / name), "-d", f"{self.url()}?application_name={name}"]
            self.server.servers.append(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        with psycopg.connect(self.url(), autocommit=True) as connection:
            wait_until(lambda: self.is_replicating(connection), "both WAL receivers stream")
        self.stopping = threading.Event()
        threading.Thread(target=self.delete_complete_segments, args=(self.stopping,), daemon=True).start()

    def delete_complete_segments(self, stopping: threading.Event) -> None:
        """The receivers would otherwise fill the disk."""
        while not stopping.wait(10):
            self.delete_received("?" * 24)

    def is_replicating(self, connection: psycopg.Connection) -> bool:
        return row(connection, "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") == (2,)

    def url(self) -> str:
        return self.server.url()

    def stop(self) -> None:
        self.stopping.set()
        for process in self.server.servers:
            process.terminate()
            process.wait(STOP_TIMEOUT_S)
        self.server.servers.clear()
        self.delete_received("*")

    def close(self) -> None:
        self.stopping.set()
        self.server.stop()

    def delete_received(self, pattern: str) -> None:
        for name in self.RECEIVERS:
            for segment in (self.dir / name).glob(pattern):
                segment.unlink(missing_ok=True)

    def counters(self, connection: psycopg.Connection) -> dict[str, float]:
        connection.execute("SELECT pg_stat_force_next_flush()")
        return {"pages": row(connection, "SELECT sum(blks_read)::bigint FROM pg_stat_database")[0]}

    def end_interval(self, connection: psycopg.Connection) -> dict[str, float]:
        """Returns the gauges of a report."""
        assert self.is_replicating(connection), "a WAL receiver has exited"
        return {"store_mb": directory_mb(self.dir / "data")}


System = OgelBase | Stock


@contextmanager
def running(system: System) -> Iterator[psycopg.Connection]:
    """Starts the system with empty caches, and stops it afterwards. After an error, `close` stops it."""
    system.start()
    with psycopg.connect(system.url(), autocommit=True, prepare_threshold=None) as connection:
        yield connection
    system.stop()
