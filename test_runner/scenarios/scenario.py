"""The state of one seed's run, and the steps that several operations share."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from copy import deepcopy
from datetime import UTC, datetime
from itertools import count
from random import Random
from typing import Any, TypeVar

from harness.cluster import wait_until
from scenarios.checks import check_branch, check_database, expect
from scenarios.deployments import Deployment, sql
from scenarios.model import Branch, Contents, Model, Point
from scenarios.publisher import Publisher

T = TypeVar("T")


class NotApplicable(Exception):
    """The operation is impossible in the current state. It must be raised before anything is changed."""


def require(condition: object) -> None:
    if not condition:
        raise NotApplicable


class Scenario:
    def __init__(self, random: Random, deployment: Deployment, major: int, log: Callable[[str], None]) -> None:
        self.random, self.deployment, self.log = random, deployment, log
        self.model = Model([Branch("main", Contents(major))])
        self.publisher: Publisher | None = None
        # The start time of each backup, and the state that it must contain.
        self.backups: list[tuple[str, Model]] = []
        # A rollback of the object store may have lost archived WAL, which every later restore reports.
        self.may_lack_wal = False
        self.numbers = count(1)
        # For the test's own files; it is removed with the cluster.
        self.dir = deployment.cluster.dir / "scenario"

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.numbers)}"

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, candidates: Sequence[T]) -> T:
        require(candidates)
        return self.random.choice(candidates)

    def pick_state(self, branch: Branch, option: str = "--at") -> tuple[list[str], Contents]:
        """The present or a past state of a branch, and the arguments that select it."""
        points = self.model.points(branch)
        if not points or self.chance(0.3):
            return [], branch.contents
        point = self.pick(points)
        return [option, point.time], point.contents

    def ogel(self, *args: str) -> Any:
        """Runs a command on the project. It must exit with status 0."""
        self.log(f"ogel {' '.join(args)}")
        return self.deployment.in_project(*args)

    def sql(self, branch: Branch, query: str) -> list[tuple[Any, ...]]:
        return sql(self.deployment.url(branch.name), query)

    def suspend(self, branch: Branch) -> None:
        self.log(f"suspend {branch.name}")
        self.deployment.suspend(branch.name)

    def mark(self, branch: Branch) -> None:
        """Records the present as a recovery target."""
        branch.history.append(Point(datetime.now(UTC).isoformat(), deepcopy(branch.contents)))

    def publish(self) -> None:
        if self.publisher:
            last = self.publisher.publish()
            if self.model.subscriber:
                self.model.subscriber.contents.feed_max = last

    def catch_up(self, branch: Branch) -> None:
        """Publishes a row, and waits for it if this is the subscriber. A lost row then shows as a gap."""
        self.publish()
        if branch is self.model.subscriber:
            query = f"SELECT id FROM feed WHERE id = {branch.contents.feed_max}"
            wait_until(lambda: self.sql(branch, query), f"the subscriber {branch.name} receives a new row", 60)
            branch.contents.feed_min = branch.contents.feed_max

    def verify(self, branch: Branch) -> None:
        """Wakes a branch, and compares it and its replica with the model."""
        self.log(f"verify {branch.name}")
        self.catch_up(branch)
        check_branch(self.deployment, self.model, branch)
        slots = self.sql(branch, "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'")
        expect(f"logical slots of {branch.name}", slots, [(int(branch.slot is not None),)])
        if replica := branch.replica:
            ((position,),) = self.sql(branch, "SELECT pg_logical_emit_message(true, 'mark', '')::text")
            query = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
            wait_until(lambda: sql(replica, query)[0][0], f"the replica of {branch.name} catches up", 60)
            check_database(f"the replica of {branch.name}", replica, branch.contents)
        self.mark(branch)

    @contextmanager
    def read_only(self) -> Iterator[None]:
        """Encloses work on a copy, which must not affect the subscriber or its publisher.

        Usually the subscriber is suspended with a change pending: that leaves its slot free for the copy to take.
        """
        subscriber = self.model.subscriber
        if subscriber and self.chance(0.7):
            self.suspend(subscriber)
        self.publish()
        yield
        if subscriber:
            self.verify(subscriber)
