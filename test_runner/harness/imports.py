"""A stock PostgreSQL server to import from, and the comparison of a source with its target."""

from __future__ import annotations

import json
import os
import re
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from harness.attribute_versions import without_versions
from harness.cluster import PG_MAJOR, PG_MAJORS, Cluster, free_port, pg_bin, wait_until
from harness.processes import import_jobs
from twin.servers import Stock

PASSWORD = "source-secret-7f3a"
OWNER = "ogel_owner"
SEED = Path(__file__).with_name("import_seed.sql")
# The binaries of another PostgreSQL version for the source, such as /usr/lib/postgresql/15/bin.
OTHER_BIN = os.environ.get("OGEL_IMPORT_SOURCE_BIN")
# Servers before version 17 have other default privileges, and print views differently.
VERSION_DEPENDENT = {"public", "SCHEMA public", 'TABLE "Append Only"', "names", "totals"}
ACCOUNT = "CREATE TABLE account (id int PRIMARY KEY, balance int); INSERT INTO account VALUES (1, 0)"
PAY = "UPDATE account SET balance = balance + 1"
HBA = """local all all trust
host all trusted 127.0.0.1/32 trust
host all all 127.0.0.1/32 md5
"""


class Source(Stock):
    """Accepts passwords over TCP. The role `trusted` needs none."""

    def __init__(self, major: int = min(PG_MAJORS), **settings: str) -> None:
        self.port = free_port()
        own = {"listen_addresses": "127.0.0.1", "port": str(self.port), "wal_level": "logical", "fsync": "off"}
        own |= {"max_wal_senders": "10", "max_replication_slots": "10", "password_encryption": "scram-sha-256"}
        self.own_settings = own | settings
        super().__init__(major=major)
        self.sql(f"ALTER ROLE postgres PASSWORD '{PASSWORD}'", "postgres")

    @property
    def bin(self) -> Path:
        return Path(OTHER_BIN) if OTHER_BIN else super().bin

    def unpack_template(self) -> None:
        self.settings = {}
        super().configure()
        for file in self.data.iterdir():
            file.unlink()
        self.run("initdb", "--no-sync", "--username=postgres", "--encoding=UTF8", "--locale=C", str(self.data))

    def configure(self) -> None:
        self.settings = {"unix_socket_directories": str(self.data), **self.own_settings}
        super().configure()
        (self.data / "pg_hba.conf").write_text(HBA)

    def conninfo(self, database: str) -> str:
        return f"{super().conninfo(database)} port={self.port}"

    def url(self, database: str = "shop", user: str = "postgres", password: str = PASSWORD) -> str:
        return f"postgres://{user}:{password}@127.0.0.1:{self.port}/{database}"

    def connect(self, database: str = "shop") -> psycopg.Connection:
        return psycopg.connect(self.conninfo(database), autocommit=True)

    def sql(self, query: str, database: str = "shop") -> list[tuple[Any, ...]]:
        return sql(self.conninfo(database), query)

    def allow_connections(self, database: str = "shop") -> None:
        """Lets superusers read a database that a cutover has closed."""
        self.sql(f"ALTER DATABASE {database} ALLOW_CONNECTIONS true", "postgres")

    def seed(self) -> None:
        self.program("psql", "-X", "-v", "ON_ERROR_STOP=1", "-f", str(SEED), "--dbname", self.conninfo("postgres"))

    def program(self, name: str, *args: str) -> bytes:
        done = subprocess.run([self.bin / name, *args], capture_output=True, timeout=1800)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    def traces(self, database: str = "shop") -> list[tuple[Any, ...]]:
        """Everything that an import creates or changes on its source, except the read-only mode."""
        return self.sql(
            """SELECT slot_name::text FROM pg_replication_slots UNION ALL SELECT pubname::text FROM pg_publication
               UNION ALL SELECT relname::text FROM pg_class WHERE relreplident = 'f'""",
            database,
        )


class Writer:
    """An application that connects again after every error. With `is_read_write`, it behaves like Go's lib/pq."""

    def __init__(self, url: str, transaction: Callable[[], str], is_read_write: bool = False) -> None:
        self.url, self.transaction = url, transaction
        self.begin = "BEGIN READ WRITE" if is_read_write else "BEGIN"
        self.commits = self.failures = 0
        self.stopped, self.thread = threading.Event(), threading.Thread(target=self.run, daemon=True)

    def __enter__(self) -> Writer:
        self.thread.start()
        self.wait_for_commit()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join()

    def run(self) -> None:
        while not self.stopped.wait(0.01):
            try:
                with psycopg.connect(self.url, autocommit=True) as connection:
                    while not self.stopped.wait(0.01):
                        try:
                            connection.execute(f"{self.begin}; {self.transaction()}; COMMIT")
                            self.commits += 1
                        except psycopg.IntegrityError:
                            connection.execute("ROLLBACK")
            except psycopg.Error:
                self.failures += 1

    def wait_for_commit(self) -> None:
        commits = self.commits
        wait_until(lambda: self.commits > commits, "the application commits")

    def wait_for_failure(self) -> None:
        """Fails if the server accepts a further transaction instead."""
        commits, failures = self.commits, self.failures
        wait_until(lambda: self.commits > commits or self.failures > failures + 1, "the application tries again")
        assert self.commits == commits, "the source still commits"


def sql(conninfo: str, query: str, **options: Any) -> list[tuple[Any, ...]]:
    with psycopg.connect(conninfo, autocommit=True, **options) as connection:
        cursor = connection.execute(query)
        return cursor.fetchall() if cursor.description else []


def run_import(cluster: Cluster, *args: str | Path) -> tuple[int, dict[str, Any]]:
    """The exit status and the JSON output of `ogel import`."""
    done = cluster.run("--json", "import", *map(str, args), timeout_s=280)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def as_role(url: str, role: str, password: str) -> str:
    """Keeps the endpoint ID in the user name."""
    endpoint = re.search(r"\.ep-[\w-]+", url)
    assert endpoint, url
    return make_conninfo(url, user=role + endpoint[0], password=password)


def objects(conninfo: str) -> dict[str, list[str]]:
    """The entries of a database's dump, with sorted rows, and with the superuser replaced by the project's owner."""
    command = [pg_bin("pg_dump", PG_MAJOR), "--dbname", conninfo]
    # A database's own time zone would change how equal values are printed.
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | {"PGTZ": "UTC"})
    assert done.returncode == 0, done.stderr
    text = re.sub(r"\bpostgres\b", OWNER, done.stdout.rpartition("--\n-- PostgreSQL database dump complete")[0])
    found: dict[str, list[str]] = {}
    for title, body in re.findall(r"^--\n-- ((?:Data for )?Name: .*?)\n--\n(.*?)(?=^--\n-- |\Z)", text, re.M | re.S):
        # pg_dump attaches these settings to whichever entry precedes the first table.
        lines = [line for line in without_versions(body).splitlines() if line and not line.startswith("SET default_t")]
        found.setdefault(title, []).extend(sorted(lines) if "Type: TABLE DATA" in title else lines)
    assert found
    return found


def differences(source: str, target: str) -> list[str]:
    """The names of the dump entries that differ. Prints the differing lines."""
    expected, found = objects(source), objects(target)
    titles = sorted(title for title in expected.keys() | found.keys() if expected.get(title) != found.get(title))
    for title in titles:
        print(title, sorted(set(expected.get(title, [])) ^ set(found.get(title, [])))[:6])
    names = [title.partition("Name: ")[2].partition(";")[0] for title in titles]
    return [name for name in names if not (OTHER_BIN and name in VERSION_DEPENDENT)]


def left_out(result: dict[str, Any]) -> str:
    return "\n".join(one for finding in result["progress"]["left_out"] for one in finding["objects"])


def job_pid(cluster: Cluster) -> int:
    """The process of the cluster's only running import."""
    (job,) = import_jobs(cluster.node("host")["process"]["pid"])
    return job
