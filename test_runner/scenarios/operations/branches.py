"""The lifecycle of branches, snapshots, computes and the project."""

from __future__ import annotations

from harness.cluster import PG_MAJORS
from scenarios.checks import expect
from scenarios.model import Branch, Snapshot
from scenarios.operations.data import check_slot
from scenarios.registry import operation
from scenarios.scenario import Scenario, require


def maybe_verify(s: Scenario, branch: Branch, source_roles: set[str]) -> None:
    """Leaves some new timelines without a first start, for later operations to meet.

    The control plane learns of a role that a restore has brought back only when a compute runs.
    """
    if s.chance(0.6) or set(branch.contents.roles) != source_roles:
        s.verify(branch)


@operation(4)
def create_branch(s: Scenario) -> None:
    parent = s.pick(s.model.branches)
    at, contents = s.pick_state(parent)
    branch = parent.child(s.name("branch"), contents)
    s.ogel("branch", "create", branch.name, "--from", parent.name, *at)
    s.model.branches.append(branch)
    maybe_verify(s, branch, set(parent.contents.roles))


@operation(4)
def reset(s: Scenario) -> None:
    branch = s.pick(s.model.working_branches())
    source = s.pick([branch, s.pick(s.model.branches)])
    to, contents = s.pick_state(source, "--to")
    require(to or source is not branch)
    origin, roles = [] if source is branch else ["--from", source.name], set(source.contents.roles)
    answer = s.ogel("branch", "reset", branch.name, *origin, *to, "--keep", s.pick(["yes", "no"]))
    # Roles that the branch already has keep their passwords. Those that only it has stay listed until a compute runs.
    roles |= set(branch.contents.roles)
    contents = contents.restored(source).restored(branch)
    if branch.has_own_passwords or source.has_own_passwords:
        contents.replace_passwords(contents.roles.keys() - branch.contents.roles)
    s.model.replace(branch, contents, answer["kept_as"])
    branch.sources.append(source)
    branch.slot, branch.ticket = None, 0
    if s.model.subscriber is branch:
        s.model.subscriber = None
    if branch.replica and not s.deployment.has_proxy and source is not branch:
        # The local project's owner gets one password per branch, and has the source's if the branch had none.
        branch.replica = s.ogel("replica", "url", branch.name)["connection_string"]
    maybe_verify(s, branch, roles)


@operation(1)
def rename_branch(s: Scenario) -> None:
    branch, name = s.pick(s.model.working_branches()[1:]), s.name("renamed")
    s.deployment.urls[name] = s.deployment.url(branch.name)
    s.ogel("branch", "rename", branch.name, name)
    branch.name = name


@operation(3)
def delete_branch(s: Scenario) -> None:
    """Deletes a branch, or undeletes one."""
    # The name of a deleted state is used again by the next reset.
    names = [branch.name for branch in s.model.branches + s.model.deleted_branches]
    branch = s.pick([one for one in s.model.leaves() + s.model.deleted_branches if names.count(one.name) == 1])
    if branch in s.model.deleted_branches:
        s.ogel("branch", "undelete", branch.name)
        s.model.deleted_branches.remove(branch)
        s.model.branches.append(branch)
        s.verify(branch)
        return
    permanently = ["--for-good"] if s.chance(0.3) else []
    s.ogel("branch", "delete", branch.name, "--yes", *permanently)
    s.model.branches.remove(branch)
    if branch.kept_from:
        s.deployment.urls.pop(branch.name, None)
    if not permanently:
        s.model.deleted_branches.append(branch)


@operation(1)
def delete_project(s: Scenario) -> None:
    """Deletes the project and undeletes it."""
    deployment = s.deployment
    require(deployment.has_proxy)
    deployment.ogel("project", "delete", deployment.project, "--yes")
    expect("the deleted project is listed", deployment.project in deployment.projects(), False)
    s.publish()
    deployment.ogel("project", "undelete", deployment.project)


@operation(2)
def create_snapshot(s: Scenario) -> None:
    branch, name = s.pick(s.model.working_branches()), s.name("snapshot")
    s.verify(branch)
    s.ogel("snapshot", "create", name, "--from", branch.name)
    s.model.snapshots.append(Snapshot(name, branch, branch.contents.restored(None)))


@operation(2, setup=create_snapshot)
def restore_snapshot(s: Scenario) -> None:
    snapshot = s.pick(s.model.snapshots)
    source, is_live = snapshot.source, snapshot.source in s.model.branches
    has_passwords = is_live or (source.has_own_passwords and source in s.model.deleted_branches)
    branch = Branch(s.name("branch"), snapshot.contents.restored(source if has_passwords else None), sources=[source])
    if has_passwords and source.has_own_passwords:
        branch.has_own_passwords = True
        branch.contents.replace_passwords(branch.contents.roles.keys() - source.contents.roles)
    s.ogel("snapshot", "restore", snapshot.name, branch.name)
    s.model.branches.append(branch)
    s.verify(branch)


@operation(1)
def delete_snapshot(s: Scenario) -> None:
    """Deletes a snapshot, or undeletes one."""
    live, deleted = s.model.snapshots, s.model.deleted_snapshots
    snapshot = s.pick(live + deleted)
    verb, before, after = ("delete", live, deleted) if snapshot in live else ("undelete", deleted, live)
    s.ogel("snapshot", verb, snapshot.name)
    before.remove(snapshot)
    after.append(snapshot)


@operation(4)
def suspend(s: Scenario) -> None:
    s.suspend(s.pick(s.model.branches))


@operation(2)
def read(s: Scenario) -> None:
    s.verify(s.pick(s.model.branches))


@operation(1.5)
def replica(s: Scenario) -> None:
    """Creates a read replica, or deletes it."""
    branch = s.pick(s.model.working_branches())
    if branch.replica:
        s.ogel("replica", "delete", branch.name, "--yes")
        branch.replica = None
    else:
        s.deployment.url(branch.name)  # gives the branch a primary if it has none
        branch.replica = s.ogel("replica", "create", branch.name)["connection_string"]
        s.verify(branch)


def pick_upgradable(s: Scenario) -> Branch:
    """A branch on an old major version, with its slot consumed as `pg_upgrade` requires."""
    branch = s.pick([branch for branch in s.model.working_branches() if branch.contents.major < max(PG_MAJORS)])
    s.verify(branch)
    check_slot(s, branch)
    return branch


@operation(1)
def upgrade(s: Scenario) -> None:
    branch = pick_upgradable(s)
    s.model.replace(branch, branch.contents.restored(None), s.ogel("upgrade", branch.name, "--yes")["kept_as"])
    branch.contents.major = max(PG_MAJORS)
    s.verify(branch)


@operation(0.3)
def trial_upgrade(s: Scenario) -> None:
    branch = pick_upgradable(s)
    copy = Branch(s.ogel("upgrade", branch.name, "--try")["tried_as"], branch.contents.restored(None))
    copy.contents.major = max(PG_MAJORS)
    with s.read_only():
        s.verify(copy)
    s.ogel("branch", "delete", copy.name, "--yes", "--for-good")
    del s.deployment.urls[copy.name]


@operation(6)
def move(s: Scenario) -> None:
    require(len(s.deployment.pageservers) > 1)
    s.deployment.ogel("pageserver", "move", s.deployment.project, s.pick(["1", "2"]))
