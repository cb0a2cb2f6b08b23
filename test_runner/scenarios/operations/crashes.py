"""All services crash before the pageserver has flushed, and their disks return to an earlier state.

The object store keeps its state. Commits may be lost, but not those before a branch point, a snapshot or a reset.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from urllib.error import HTTPError

from scenarios.checks import CONTENTS, Violation
from scenarios.deployments import SAFEKEEPERS
from scenarios.model import Branch, Snapshot
from scenarios.operations.data import write_to
from scenarios.operations.faults import recover
from scenarios.operations.rollbacks import at_rest, copy, directory_of, settle_subscriber
from scenarios.registry import operation
from scenarios.scenario import Scenario, require

# For each branch that was written, the index in its history of the oldest state that it may have after the crash.
Oldest = dict[Branch, int]


def present(branch: Branch) -> int:
    return len(branch.history) - 1


def flush(s: Scenario, branch: Branch) -> None:
    (one,) = (one for one in s.ogel("branch", "list")["branches"] if one["name"] == branch.name)
    cluster = s.deployment.cluster
    for node in s.deployment.pageservers:
        for held in cluster.http(node, "/v1/status")["timelines"]:
            if held["timeline"] == one["timeline"]:
                with suppress(HTTPError):  # another pageserver owns it
                    cluster.http(node, f"/v1/tenant/{held['tenant']}/timeline/{held['timeline']}/checkpoint", "POST")


def create_branch(s: Scenario, parent: Branch, oldest: Oldest) -> None:
    child = parent.child(s.name("branch"))
    s.ogel("branch", "create", child.name, "--from", parent.name)
    s.model.branches.append(child)
    s.mark(child)
    oldest |= {parent: present(parent), child: 0}
    if s.chance(0.7):
        write_to(s, child)
        flush(s, child)


def create_snapshot(s: Scenario, branch: Branch, oldest: Oldest) -> None:
    name = s.name("snapshot")
    s.ogel("snapshot", "create", name, "--from", branch.name)
    s.model.snapshots.append(Snapshot(name, branch, branch.contents.restored(None)))
    oldest[branch] = present(branch)


def reset(s: Scenario, branch: Branch, oldest: Oldest) -> None:
    index, point = present(branch), branch.history[-1]
    write_to(s, branch)
    kept_as = s.ogel("branch", "reset", branch.name, "--to", point.time, "--keep", "yes")["kept_as"]
    s.model.replace(branch, point.contents.restored(branch), kept_as)
    branch.sources.append(branch)
    branch.slot = None
    if s.model.subscriber is branch:
        s.model.subscriber = None
    s.mark(branch)
    oldest |= {s.model.branches[-1]: index, branch: 0}


def restart(s: Scenario, branch: Branch, _: Oldest) -> None:
    for _round in range(3):
        s.suspend(branch)
        write_to(s, branch)


STEPS: list[Callable[[Scenario, Branch, Oldest], None]] = [create_branch, create_snapshot, reset, restart]


def adopt_state(s: Scenario, branch: Branch, oldest: int) -> None:
    """Finds the state that a branch has kept, and removes the later ones from the model."""
    items = dict(s.sql(branch, CONTENTS)[0][0]["items"])
    matches = [index for index, point in enumerate(branch.history) if point.contents.items == items]
    if not matches or matches[-1] < oldest:
        raise Violation(f"{branch.name} has the states {matches} of its history, expected {oldest} or a later one")
    del branch.history[matches[-1] + 1 :]
    branch.contents.items, branch.shared_points = items, min(branch.shared_points, len(branch.history))


@operation(1.5)
def crash_and_roll_back(s: Scenario) -> None:
    deployment, model = s.deployment, s.model
    # A branch that is undeleted later would need another recovery.
    require(not model.deleted_branches and not model.deleted_snapshots)
    storage = [*deployment.pageservers, *SAFEKEEPERS, deployment.control_plane]
    branch, saved, step = s.pick(model.working_branches()), s.dir / s.name("saved"), s.pick(STEPS)
    s.log(step.__name__)
    saved.mkdir()
    settle_subscriber(s)
    s.mark(branch)
    with at_rest(s), deployment.frozen(*storage):
        for node in [*storage, deployment.host]:
            copy(directory_of(s, node), saved / node)
    oldest, slot = {branch: present(branch)}, deepcopy(branch.slot)

    write_to(s, branch)
    step(s, branch, oldest)
    if s.chance(0.7):
        write_to(s, branch)
    if s.chance(0.5):
        s.log("archive all WAL")
        for one in oldest:
            # A safekeeper archives only what it knows to be committed, which a later commit proves.
            s.sql(one, "SELECT pg_logical_emit_message(true, 'flush', '')")
        for node in SAFEKEEPERS:
            deployment.cluster.http(node, "/v1/tails", "POST")
        oldest = {one: present(one) for one in oldest}
    nodes = [*storage, deployment.host, deployment.proxy]
    for node in nodes:
        deployment.kill(node)
    for node in [*storage, deployment.host]:
        copy(saved / node, directory_of(s, node))
    shutil.rmtree(saved)
    for node in nodes:
        deployment.resume(node)
    deployment.wait_until_ready()
    model.crash_computes()

    if branch.slot is not None:
        branch.slot = slot
    options = ["--force"] if s.chance(0.5) else []
    # A dry run makes the pageserver examine all timelines, which changes what the recovery finds.
    if s.chance(0.7):
        deployment.cluster.run("recover", "--dry-run")
    recover(s, *options)
    for one, index in oldest.items():
        adopt_state(s, one, index)
    # New WAL crosses the lost positions, which no branch and no term may refer to.
    for _round in range(2):
        write_to(s, branch)
        s.sql(branch, "SELECT pg_logical_emit_message(false, 'padding', repeat('x', 1000000), true)")
        s.suspend(branch)
    for one in model.branches:
        s.verify(one)
