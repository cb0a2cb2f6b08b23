"""Any subset of the directories returns to an earlier state, including the object store and the backup repository."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from copy import deepcopy
from pathlib import Path
from urllib.error import HTTPError

from harness.cluster import wait_until
from scenarios.checks import expect
from scenarios.deployments import SAFEKEEPERS
from scenarios.model import Branch
from scenarios.operations.backups import back_up
from scenarios.operations.data import fill_segment, write_to
from scenarios.operations.faults import recover_and_verify
from scenarios.registry import operation
from scenarios.scenario import Scenario, require

STORE, REPOSITORY = "remote", "repository"


def directory_of(s: Scenario, name: str) -> Path:
    return s.dir / name if name == REPOSITORY else s.deployment.cluster.dir / name


def copy(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    if source.exists():
        subprocess.run(["cp", "-a", source, target], check=True)


def segments(s: Scenario) -> set[Path]:
    return set(directory_of(s, STORE).glob("tenants/*/timelines/*/wal/*"))


@contextmanager
def at_rest(s: Scenario) -> Iterator[None]:
    """Kills the computes, and has all commits stored both as archived WAL and in layers."""
    deployment, cluster = s.deployment, s.deployment.cluster
    with deployment.killed(deployment.host):
        tails = [tail for node in SAFEKEEPERS for tail in cluster.http(node, "/v1/tails", "POST")["timelines"]]
        for path in sorted({f"/v1/tenant/{tail['tenant']}/timeline/{tail['timeline']}" for tail in tails}):
            for node in deployment.pageservers:
                with suppress(HTTPError):  # another pageserver owns it, or it is being deleted
                    cluster.http(node, f"{path}/checkpoint", "POST")
        yield
    s.model.crash_computes()


def remove_wal(s: Scenario, branch: Branch) -> None:
    """Writes until the safekeepers have removed the branch's current segment."""
    ((segment,),) = s.sql(branch, "SELECT pg_walfile_name(pg_current_wal_lsn())")
    (timeline,) = (one["timeline"] for one in s.ogel("branch", "list")["branches"] if one["name"] == branch.name)
    fill_segment(s, branch)
    with at_rest(s):
        files = f"safekeeper-*/tenants/*/timelines/{timeline}/{segment}*"
        wait_until(lambda: not any(s.deployment.cluster.dir.glob(files)), "the safekeepers remove the segment")


def settle_subscriber(s: Scenario) -> None:
    """The publisher would not send a row again that was applied only after a copy of the disks, and then lost."""
    if subscriber := s.model.subscriber:
        s.catch_up(subscriber)
        s.sql(subscriber, "SELECT pg_logical_emit_message(true, 'flush', '')")


def restore(s: Scenario, names: list[str], saved: Path) -> None:
    """The storage services that keep their directories continue to run, even if the store changes under them."""
    deployment, storage = s.deployment, [*s.deployment.pageservers, *SAFEKEEPERS]
    stopped = [node for node in storage if node in names]
    # Otherwise it would move the project to a pageserver that does not have the latest layers.
    deployment.kill(deployment.control_plane)
    for node in stopped:
        deployment.kill(node)
    with deployment.frozen(*(node for node in storage if node not in stopped)):
        for name in names:
            copy(saved / name, directory_of(s, name))
    for node in [*stopped, deployment.control_plane]:
        deployment.resume(node)


def roll_back(s: Scenario, removes_wal: bool) -> None:
    deployment, model = s.deployment, s.model
    # A branch that is undeleted later would need another recovery.
    require(not model.deleted_branches and not model.deleted_snapshots)
    services = [*SAFEKEEPERS, *deployment.pageservers, deployment.control_plane]
    names = [name for name in [*services, deployment.host, REPOSITORY] if s.chance(0.4)]
    names += [STORE] if removes_wal or s.chance(0.7) else []
    if removes_wal and len(set(SAFEKEEPERS) & set(names)) == 1:
        # It could not catch up without that WAL, and would have to be replaced.
        names = [name for name in names if name not in SAFEKEEPERS]
    s.log(" ".join(names))
    loses_layers = STORE in names and not set(deployment.pageservers).isdisjoint(names)
    if loses_layers:
        # Which pageserver owns the project depends on timing.
        names = sorted({*names, *deployment.pageservers})
    saved, branch = s.dir / s.name("saved"), s.pick(model.working_branches())
    saved.mkdir()
    if loses_layers:
        settle_subscriber(s)
    with at_rest(s), deployment.frozen(*services):
        for name in names:
            copy(directory_of(s, name), saved / name)
    before, backups, archived = deepcopy(branch), len(s.backups), segments(s)

    if removes_wal:
        remove_wal(s, branch)
    write_to(s, branch)
    # A change of the catalog is lost unnoticed with both of its copies.
    if not loses_layers and not {STORE, deployment.control_plane} <= set(names) and s.chance(0.6):
        child = branch.child(s.name("branch"))
        s.ogel("branch", "create", child.name, "--from", branch.name)
        model.branches.append(child)
        write_to(s, child)
    if s.chance(0.4):
        back_up(s)
    with at_rest(s):
        s.may_lack_wal |= STORE in names and not segments(s) <= archived
        restore(s, names, saved)
    shutil.rmtree(saved)

    if REPOSITORY in names:
        del s.backups[backups:]
    is_undetectable = loses_layers and set(SAFEKEEPERS) <= set(names)
    if is_undetectable and deployment.has_proxy:
        # Otherwise it would make replicas wait for the commits that are lost.
        with deployment.killed(deployment.proxy):
            s.log("restart the proxy")
    needs_force = loses_layers and removes_wal and not is_undetectable
    if needs_force:
        done = deployment.cluster.run("--json", "recover")
        found = [one["name"] for project in json.loads(done.stdout)["projects"] for one in project["branches"]]
        expect("the result of a recovery that lacks WAL", (done.returncode, branch.name in found), (1, True))
    if is_undetectable or needs_force:
        # The subscription has confirmed no row in the meantime, so it continues.
        branch.contents, branch.history, branch.slot = before.contents, before.history, before.slot
    if s.may_lack_wal:
        branch.history = []
    recover_and_verify(s, *(["--force"] if needs_force else []))
    if s.may_lack_wal:
        # A recovery retires the replaced timeline in the background. Until then, backups report its missing WAL.
        wait_until(lambda: deployment.back_up(directory_of(s, REPOSITORY)).returncode == 0, "backups succeed again")
    if s.chance(0.5):
        back_up(s)


@operation(1.5)
def roll_back_directories(s: Scenario) -> None:
    """Every commit that a pageserver or a safekeeper still has must be kept."""
    roll_back(s, removes_wal=False)


def roll_back_after_wal_removal(s: Scenario) -> None:
    """Ends a seed, because slots and recovery targets in the lost WAL cannot be used afterward."""
    require(all(branch.slot is None for branch in s.model.branches))
    roll_back(s, removes_wal=True)
