"""What the clients do on each day, and what they must find afterward."""

from __future__ import annotations

import random
from dataclasses import dataclass
from datetime import datetime

from bench.commit import processor_us
from harness.cluster import lsn
from harness.simulated_clock import DAY
from years.site import BACKUP_DAYS, EARLY_DAYS, RETENTION_DAYS, Site

LEDGER = "SELECT day FROM ledger ORDER BY day"
# With autovacuum, the job's table settles at about half of this size.
MAX_JOB_BYTES = 2500 << 10
ARCHIVE_BYTES = 35_000_000
# docs/store.md allows the retention period and one compaction. The second period is a margin.
FREED_WITHIN_DAYS = 2 * RETENTION_DAYS + 16


@dataclass
class Branch:
    ledger: list[int]
    expires_at: float | None = None
    deleted_at: float | None = None


class History:
    """The model. Times are those of the correct clock."""

    def __init__(self, site: Site, seed: int) -> None:
        self.site, self.rng, self.calendar = site, random.Random(seed), random.Random(f"calendar {seed}")
        self.day = self.job_bytes = 0
        # The time and the LSN of each day's commit on the branch main.
        self.commits: dict[int, tuple[float, str]] = {}
        self.staging: list[int] = []
        self.branches: dict[str, Branch] = {}
        self.backups: list[datetime] = []
        self.drop_day = self.rng.randrange(5, 20)
        self.dropped_at: float | None = None
        self.is_drop_verified = False
        self.counters_timeline = ""
        self.tokens_day: int | None = None

    def set_up(self) -> None:
        site = self.site
        site.start()
        site.sql("""
            CREATE TABLE ledger (day int PRIMARY KEY);
            CREATE TABLE prices (id int PRIMARY KEY, price int, note text);
            CREATE INDEX ON prices (price)""")
        site.in_project("branch", "create", "staging")
        tables = """
            CREATE TABLE counters AS SELECT ''::bytea AS value FROM generate_series(1, 30);
            CREATE TABLE archive WITH (autovacuum_enabled = off) AS
                SELECT sha512(i::text::bytea) || sha512((-i)::text::bytea) FROM generate_series(1, 280000) i"""
        site.sql(tables, project="counters")
        # As in a large database, the table is then in the lower levels, and only new changes are in the root.
        site.ogel("down")
        site.configure(OGEL_LEVELS_FROM_MB="16")
        site.start_again()
        self.counters_timeline = "/v1/tenant/{tenant}/timeline/{timeline}".format(
            **site.stored("counters")["branches"][0]
        )

    def age_days(self, moment: float) -> float:
        return (self.site.clock.now() - moment) / DAY

    def check_ledger(self, branch: str, expected: list[int]) -> None:
        found = [day for (day,) in self.site.sql(LEDGER, branch)]
        assert found == expected, f"branch {branch} has the days {found} instead of {expected}"

    def wake(self, branch: str, expected: list[int]) -> float:
        """Checks the ledger, and returns the cluster's CPU time for that in ms. Other load affects it little."""
        before_us = processor_us(self.site.cluster.dir).total()
        assert before_us > 0, "found no process of the cluster"
        self.check_ledger(branch, expected)
        return (processor_us(self.site.cluster.dir).total() - before_us) / 1000

    def run_job(self) -> float:
        """Rewrites a table in a short visit. Returns the CPU time of the first query of the day, in ms."""
        wake_ms = self.wake("main", list(self.commits))
        self.site.sql(f"""
            INSERT INTO prices SELECT i, {self.day}, repeat('x', 100) FROM generate_series(1, 2000) i
                ON CONFLICT (id) DO UPDATE SET price = excluded.price;
            INSERT INTO ledger VALUES ({self.day})""")
        ((position, self.job_bytes),) = self.site.sql(
            "SELECT pg_current_wal_flush_lsn()::text, pg_total_relation_size('prices')"
        )
        self.commits[self.day] = (self.site.clock.now(), position)
        return wake_ms

    def check_vacuum(self) -> None:
        assert self.job_bytes < MAX_JOB_BYTES, f"the job's table is not vacuumed, and has {self.job_bytes >> 10} kB"

    def reset_staging(self) -> None:
        """Undoes a mistake with a reset, which adds an ancestor to the branch."""
        self.site.sql(f"INSERT INTO ledger VALUES ({self.day})", "staging")
        self.staging.append(self.day)
        ((position,),) = self.site.sql("SELECT pg_current_wal_flush_lsn()::text", "staging")
        self.site.sql("DELETE FROM ledger", "staging")
        self.site.in_project("branch", "reset", "staging", "--to", position, "--keep", "no")

    def update_counters(self) -> None:
        """Updates a few rows, also on days without other clients, and drops a large table once."""
        site = self.site
        if self.dropped_at is None and self.day >= self.drop_day:
            site.sql("DROP TABLE archive", project="counters")
            self.dropped_at = site.clock.now()
        site.sql("UPDATE counters SET value = sha512(random()::text::bytea)", project="counters")
        # A real day has at least one flush. That takes real time, and matters only while the table is stored.
        if self.dropped_at is not None and self.age_days(self.dropped_at) <= FREED_WITHIN_DAYS:
            ((position,),) = site.sql("SELECT pg_current_wal_flush_lsn()::text", project="counters")
            site.await_flush(self.counters_timeline, lsn(position))

    def check_dropped_table(self) -> None:
        pages = self.site.stored("counters")["bytes"]["pages"]
        age = 0 if self.dropped_at is None else self.age_days(self.dropped_at)
        if age < RETENTION_DAYS - EARLY_DAYS:
            assert pages > ARCHIVE_BYTES, f"a table was freed {age:.0f} days after its drop"
        elif age > FREED_WITHIN_DAYS:
            assert pages < ARCHIVE_BYTES, f"{pages >> 20} MB are stored {age:.0f} days after the drop of a table"
            self.is_drop_verified = True

    def back_up(self) -> None:
        backup = self.site.ogel("store", "copy")
        assert backup["problems"] == [], backup
        self.backups.append(datetime.fromisoformat(backup["began_at"]))

    def check_retention(self) -> None:
        """Branches and backups exist until their time, and not much longer."""
        listed = {branch["name"] for branch in self.site.in_project("branch", "list")["branches"]}
        for name, branch in list(self.branches.items()):
            if branch.expires_at is None or self.age_days(branch.expires_at) < -EARLY_DAYS:
                assert (name in listed) == (branch.deleted_at is None), f"branch {name} is {branch}, in {listed}"
            elif name not in listed:
                del self.branches[name]
            else:
                assert self.age_days(branch.expires_at) < BACKUP_DAYS, f"branch {name} does not expire"
        stored = {datetime.fromisoformat(name) for name in self.site.ogel("store", "copies")["copies"]}
        for backup in self.backups:
            age = self.age_days(backup.timestamp())
            assert age >= BACKUP_DAYS - EARLY_DAYS or backup in stored, f"a backup was pruned after {age:.0f} days"
            assert age < 4 * BACKUP_DAYS or backup not in stored, f"a backup is not pruned after {age:.0f} days"


# The steps that follow the job on every day with clients.
DAILY = (
    History.check_vacuum,
    History.reset_staging,
    History.check_dropped_table,
    History.back_up,
    History.check_retention,
)
