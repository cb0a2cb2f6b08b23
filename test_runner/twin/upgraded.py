"""Lives that begin on the oldest version of PostgreSQL and end on the newest (`make twin-upgrade`).

At a moment that the seed chooses our server goes through `ogel upgrade`, and stock through `pg_upgrade --copy`. The
life goes on, and ends as any other. Four branches must then have the version and the rows of their moments: one made
before the upgrade, one made after it of a moment before it, the one that the upgrade has kept, and one made after it.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from random import Random

from harness.cluster import PG_MAJORS
from twin.pair import Difference
from twin.schedule import Life
from twin.servers import Ours, Stock
from twin.session import Outcome, Session
from twin.tables import fold
from twin.verdict import SOUND

OLD, NEW = min(PG_MAJORS), max(PG_MAJORS)
# The table is locked, or it or a column was made by a transaction that is open.
NOT_COMMITTED = ("55P03", "42P01", "42703")


@dataclass(frozen=True)
class Moment:
    """What stock had committed. `answers`: by the question, one for each table."""

    major: int
    lsn: str
    answers: dict[str, Outcome]


class UpgradedLife(Life):
    """See the module. Both servers have version `OLD` at first, and serve no other life afterwards."""

    def __init__(
        self, ours: Ours, stock: Stock, seed: int, statements: int, transcript: Path, sabotage: str | None = None
    ):
        super().__init__(ours, stock, seed, statements, transcript, sabotage)
        # Of its own: up to the upgrade the schedule is the one that `make twin` has for this seed.
        choice = Random(f"upgrade {seed}")
        upgrade_at = choice.randrange(statements // 4, statements * 3 // 4 + 1)
        self.breaks[upgrade_at] = "upgrade"
        self.branch_at = {
            "before": choice.randint(0, max(0, upgrade_at - 1)),
            "across": choice.randint(0, max(0, upgrade_at - 1)),
            "after": choice.randrange(upgrade_at, statements),
        }
        self.steps = 0
        self.moments: dict[str, Moment] = {}
        self.kept_as = ""

    def step(self) -> None:
        for name in [name for name, step in self.branch_at.items() if step == self.steps]:
            self.transcript.write(f"/* the moment of branch {name} */\n")
            self.moments[name] = self.moment()
            if name != "across":
                self.servers[0].cluster.ogel("branch", "create", name)
        self.steps += 1
        super().step()

    def shut_down(self, how: str) -> None:
        if how != "upgrade":
            super().shut_down(how)
            return
        # pg_upgrade refuses prepared transactions.
        self.finish_all_prepared()
        last = self.moment()
        super().shut_down(how)
        self.moments[self.kept_as] = last
        for session in self.runner.control.both:
            expect_version(session, NEW, "after the upgrade")

    def stop_and_start(self, server: Ours | Stock, how: str) -> None:
        if how != "upgrade":
            super().stop_and_start(server, how)
        elif isinstance(server, Ours):
            self.kept_as = server.upgrade(NEW)
        else:
            server.stop("restart")
            server.upgrade(NEW)

    def moment(self) -> Moment:
        """Unlogged tables are left out: they are empty on a branch."""
        stock = self.runner.observer.stock
        stock.ask("SET lock_timeout = '50ms'")
        answers = {}
        for table in self.catalog.tables(0, "rpm"):
            row = f"md5({fold(table.columns)})"
            question = f"SELECT count(*), md5(string_agg({row}, '' ORDER BY {row})) FROM {table.name}"
            if table.persistence == "p" and (answer := stock.ask(question, 300)).sqlstate not in NOT_COMMITTED:
                answers[question] = answer
        stock.ask("SET lock_timeout = 0")
        self.flush()
        lsn = value(self.runner.control.ours, "SELECT pg_current_wal_flush_lsn()")
        return Moment(self.servers[1].major, lsn, answers)

    def end(self) -> None:
        super().end()
        self.servers[0].cluster.ogel("branch", "create", "across", "--at", self.moments["across"].lsn)
        for name, moment in self.moments.items():
            self.check_branch(name, moment)

    def check_branch(self, name: str, moment: Moment) -> None:
        ours = self.servers[0]
        ours.cluster.ogel("compute", "start", name)
        session = Session(ours.conninfo(self.database, name))
        try:
            expect_version(session, moment.major, f"on branch {name}")
            # A branch has its parent's prepared transactions with their locks, for which the checks would wait.
            for (gid,) in session.ask("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()").rows:
                session.ask(f"ROLLBACK PREPARED '{(gid or b'').decode()}'")
            for question, expected in moment.answers.items():
                if (found := session.ask(question, 300)) != expected:
                    raise Difference(f"on branch {name}: {question}\nours:  {found}\nstock: {expected}")
            sound = session.ask(SOUND, 300)
            damage = [row for row in sound.rows if row[1]]
            if sound.sqlstate or damage:
                raise Difference(f"relations of branch {name} are damaged: {sound.message} {damage[:10]}")
        finally:
            session.close()
            ours.cluster.ogel("compute", "stop", name)


def value(session: Session, sql: str) -> str:
    return (session.ask(sql).rows[0][0] or b"").decode()


def expect_version(session: Session, major: int, where: str) -> None:
    if (found := int(value(session, "SHOW server_version_num")) // 10_000) != major:
        raise Difference(f"{where} PostgreSQL {found} runs, not {major}")
