"""The predicted state of one project. It depends only on the seed, apart from timestamps and generated secrets."""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from dataclasses import dataclass, field


@dataclass
class Role:
    can_login: bool
    password: str | None


@dataclass
class Contents:
    """Everything that a copy of a branch inherits."""

    major: int
    # The table `items`: the version of each row, by key.
    items: dict[int, int] = field(default_factory=dict)
    roles: dict[str, Role] = field(default_factory=dict)
    # The replicated table `feed` has the keys 1 to n. Replication is asynchronous, so only bounds of n are known.
    feed_min: int = 0
    feed_max: int = 0

    def restored(self, source: Branch | None) -> Contents:
        """These contents after a restore: roles keep the passwords that they now have in the source branch."""
        copy = deepcopy(self)
        for name, role in copy.roles.items():
            if source and name in source.contents.roles:
                role.password = source.contents.roles[name].password
        return copy

    def replace_passwords(self, names: Iterable[str]) -> None:
        """These roles get generated passwords, which the test does not know, or none."""
        for name in self.roles.keys() & names:
            self.roles[name].password = None


@dataclass
class Point:
    """A point in time, and the contents of a branch at that time."""

    time: str
    contents: Contents


@dataclass(eq=False)
class Branch:
    name: str
    contents: Contents
    history: list[Point] = field(default_factory=list)
    # The branches that this one was created from or reset to.
    sources: list[Branch] = field(default_factory=list)
    # Set if this branch preserves the state that another one had before a reset or an upgrade.
    kept_from: Branch | None = None
    # The inserted keys that the branch's logical slot has yet to deliver; None if it has no slot.
    slot: list[int] | None = None
    # The last value of the unlogged sequence since the last crash.
    ticket: int = 0
    # The connection string of its read replica.
    replica: str | None = None
    # The first points of `history` are from before the reset, and so also belong to `kept_from`.
    shared_points: int = 0
    # Whether it accepts no password that it has inherited from another branch or from its own past.
    has_own_passwords: bool = False

    def child(self, name: str, contents: Contents | None = None) -> Branch:
        """The result of `ogel branch create`, from the present state or from these earlier contents."""
        contents = deepcopy(contents or self.contents)
        contents.replace_passwords(contents.roles)
        return Branch(name, contents, sources=[self], has_own_passwords=True)


@dataclass
class Snapshot:
    name: str
    source: Branch
    contents: Contents


@dataclass
class Key:
    name: str
    secret: str
    right: str
    is_revoked: bool = False


@dataclass
class Model:
    branches: list[Branch]
    deleted_branches: list[Branch] = field(default_factory=list)
    snapshots: list[Snapshot] = field(default_factory=list)
    deleted_snapshots: list[Snapshot] = field(default_factory=list)
    keys: list[Key] = field(default_factory=list)
    # Every password that each role has had on any branch.
    passwords: dict[str, list[str]] = field(default_factory=dict)
    # The only branch that may receive the publisher's changes.
    subscriber: Branch | None = None

    @property
    def main(self) -> Branch:
        return self.branches[0]

    def working_branches(self) -> list[Branch]:
        return [branch for branch in self.branches if not branch.kept_from]

    def leaves(self) -> list[Branch]:
        """The branches that can be deleted, because no other branch depends on them."""
        needed = [source for branch in self.branches for source in branch.sources if source is not branch]
        return [branch for branch in self.branches[1:] if branch not in needed]

    def points(self, branch: Branch) -> list[Point]:
        """The recovery targets of a branch, including those in the states that it had before resets."""
        states = [state for state in self.branches if branch in (state, state.kept_from)]
        return [
            point for state in states for point in state.history[: None if state is branch else state.shared_points]
        ]

    def replace(self, branch: Branch, contents: Contents, kept_as: str | None) -> None:
        """Gives a branch a new timeline, as a reset or an upgrade does."""
        if kept_as:
            kept = Branch(kept_as, branch.contents, branch.history, [*branch.sources], branch, deepcopy(branch.slot))
            kept.shared_points, kept.has_own_passwords = len(kept.history), branch.has_own_passwords
            self.branches.append(kept)
        branch.contents, branch.history = contents, []

    def crash_computes(self) -> None:
        for branch in self.branches + self.deleted_branches:
            branch.ticket = 0
