"""Backups, and restores into a second cluster. A restore that exits with status 0 must have restored everything."""

from __future__ import annotations

import os
import shutil
from copy import deepcopy
from pathlib import Path

from scenarios.checks import Violation, check_branch, check_catalog
from scenarios.deployments import SAFEKEEPERS, LocalProject, SingleMachine, answer_of, run_with_repository
from scenarios.model import Model
from scenarios.operations.data import fill_segment
from scenarios.operations.faults import damage_one
from scenarios.registry import operation
from scenarios.scenario import Scenario, require


@operation(2)
def back_up(s: Scenario) -> None:
    s.backups.append((answer_of(s.deployment.back_up(s.dir / "repository"))["began_at"], deepcopy(s.model)))


@operation(1)
def prune(s: Scenario) -> None:
    require(s.backups)
    answer_of(run_with_repository(s.dir / "repository", "pageserver", "store", "prune", "--keep-days=0"))
    del s.backups[:-1]


def link_objects(s: Scenario, store: Path) -> Path:
    """A copy of a store that can be damaged without affecting the original."""
    return Path(shutil.copytree(store, s.dir / s.name("store"), copy_function=os.link))


def objects(store: Path, pattern: str) -> list[Path]:
    return [path for path in store.glob(pattern) if path.is_file()]


def check_restore(s: Scenario, store: Path, expected: Model, is_damaged: bool, *options: str) -> None:
    target = SingleMachine() if s.deployment.has_proxy else LocalProject()
    command = [
        "restore",
        f"file://{store}",
        "--port=0",
        "--no-compute",
        f"--passwords-key={s.deployment.passwords_key}",
    ]
    with s.read_only():
        try:
            done = target.cluster.run("--json", *command, *options)
            s.log(f"ogel restore exits with status {done.returncode}")
            if not (is_damaged and done.returncode == 1):
                if not (s.may_lack_wal and done.returncode == 1):
                    answer_of(done)
                target.wait_until_ready()
                check_catalog(target, expected)
                for branch in expected.branches:
                    check_branch(target, expected, branch)
        except Exception as error:
            s.log(target.cluster.logs_tail())
            raise Violation(f"restored cluster: {error}") from error
        finally:
            target.cluster.remove()


@operation(1)
def restore_backup(s: Scenario) -> None:
    if not s.backups:
        back_up(s)
    time, expected = s.pick(s.backups)
    store, is_damaged = link_objects(s, s.dir / "repository"), s.chance(0.5)
    if is_damaged:
        damage_one(s, objects(store, s.pick(["**/layers/*", "**/manifest/*", "**/tails/*", "control/*/*"])))
    check_restore(s, store, expected, is_damaged, "--at", time)


def restore_all_backups(s: Scenario) -> None:
    """Every backup that reported success and was not pruned must contain the state at its time."""
    for time, expected in s.backups:
        check_restore(s, link_objects(s, s.dir / "repository"), expected, False, "--at", time)


@operation(1)
def restore_object_store(s: Scenario) -> None:
    """Restores from the cluster's own store. It has no inventory, so a loss of its newest objects is undetectable."""
    deployment, damage = s.deployment, s.pick(["none", "segment", "layer", "catalog"])
    s.log(f"damage: {damage}")
    if damage == "segment":
        fill_segment(s, s.pick(s.model.working_branches()))
    # Otherwise the last commits would reach the store only after five minutes.
    for node in SAFEKEEPERS:
        deployment.cluster.http(node, "/v1/tails", "POST")
    with deployment.frozen(deployment.control_plane, *deployment.pageservers, *SAFEKEEPERS):
        store = link_objects(s, deployment.cluster.dir / "remote")
    if damage == "segment":
        damage_one(s, objects(store, "**/wal/*.zst"), ("remove", "remove", "overwrite"))
    elif damage == "layer":
        damage_one(s, objects(store, "**/layers/*"))
    elif damage == "catalog":
        for directory in {path.parent for path in objects(store, "control/*/*.base")}:
            shutil.rmtree(directory)
    check_restore(s, store, deepcopy(s.model), damage != "none")
