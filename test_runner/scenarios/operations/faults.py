"""Killed processes, and local files that are lost, corrupt or outdated. None of these may lose anything."""

from __future__ import annotations

import json
import shutil
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from harness.cluster import wait_until
from scenarios.deployments import SAFEKEEPERS, SingleMachine
from scenarios.operations.data import write_to
from scenarios.registry import operation
from scenarios.scenario import NotApplicable, Scenario, require


def damage_one(s: Scenario, files: list[Path], kinds: tuple[str, ...] = ("overwrite", "truncate", "remove")) -> None:
    """Damages one of the files, if there is any."""
    # Which files exist depends on timing, so it must not affect how many random numbers are drawn.
    which, where, kind = s.random.random(), s.random.random(), s.pick(kinds)
    if not files:
        return
    path = sorted(files)[int(which * len(files))]
    data = path.read_bytes()
    offset = int(where * len(data))
    s.log(f"{kind} {path}, offset {offset} of {len(data)}")
    path.unlink()  # other hard links keep their contents
    if kind == "overwrite":
        path.write_bytes(data[:offset] + bytes(byte ^ 0x55 for byte in data[offset : offset + 8]) + data[offset + 8 :])
    elif kind == "truncate":
        path.write_bytes(data[:offset])


def pick_node(s: Scenario, *others: str) -> str:
    """A node whose directory is only a cache of the object store, or one of the others."""
    node = s.pick([s.deployment.control_plane, s.pick(s.deployment.pageservers), *others])
    s.log(node)
    return node


@operation(3)
def kill(s: Scenario) -> None:
    node = pick_node(s, s.deployment.host, s.deployment.proxy)
    with s.deployment.killed(node):
        s.publish()
    if node == s.deployment.host:
        s.model.crash_computes()


@operation(1.5)
def write_without_safekeeper(s: Scenario) -> None:
    with s.deployment.killed(s.pick(SAFEKEEPERS)):
        write_to(s, s.pick(s.model.working_branches()))


@operation(1)
def interrupt_branching(s: Scenario) -> None:
    """Kills a node during `ogel branch create`. The branch must be complete, or absent after an error."""
    parent, deployment, node = s.pick(s.model.branches), s.deployment, pick_node(s, s.pick(SAFEKEEPERS))
    branch = parent.child(s.name("branch"))
    command = ["branch", "create", branch.name, "--from", parent.name]
    with ThreadPoolExecutor() as pool:
        attempt = pool.submit(s.ogel, *command)
        wait([attempt], timeout=s.random.uniform(0, 0.1))
        with deployment.killed(node):
            pass
    if attempt.exception() and branch.name not in [one["name"] for one in s.ogel("branch", "list")["branches"]]:
        s.ogel(*command)
    s.model.branches.append(branch)
    s.verify(branch)


@operation(1)
def restart_cluster(s: Scenario) -> None:
    if not isinstance(s.deployment, SingleMachine):
        raise NotApplicable
    immediate = ["--immediate"] if s.chance(0.5) else []
    s.log(" ".join(["ogel down", *immediate]))
    s.deployment.ogel("down", *immediate)
    if immediate:
        s.model.crash_computes()
    s.deployment.start_again()


@operation(1)
def save_volumes(s: Scenario) -> None:
    """Takes the volume snapshots that `roll_back_volume` and `roll_back_volumes` restore."""
    for node in [s.deployment.control_plane, *s.deployment.pageservers, *SAFEKEEPERS]:
        shutil.rmtree(s.dir / node, ignore_errors=True)
        with s.deployment.frozen(node):
            shutil.copytree(s.deployment.cluster.dir / node, s.dir / node)


@operation(2, setup=save_volumes)
def roll_back_volume(s: Scenario) -> None:
    node = pick_node(s)
    with s.deployment.killed(node):
        restore_volume(s, node)


def restore_volume(s: Scenario, node: str) -> None:
    shutil.rmtree(s.deployment.cluster.dir / node)
    shutil.copytree(s.dir / node, s.deployment.cluster.dir / node)


@operation(1, setup=save_volumes)
def roll_back_volumes(s: Scenario) -> None:
    """Restores any subset of the volumes. The object store has every commit, so `ogel recover` must keep them all."""
    deployment = s.deployment
    # A branch that is undeleted later would need another recovery.
    require(not s.model.deleted_branches and not s.model.deleted_snapshots)
    nodes = [node for node in [*SAFEKEEPERS, *deployment.pageservers, deployment.control_plane] if s.chance(0.7)]
    s.log(" ".join(nodes))
    with deployment.killed(deployment.host):
        for node in SAFEKEEPERS:
            deployment.cluster.http(node, "/v1/tails", "POST")
        for node in nodes:
            deployment.kill(node)
            restore_volume(s, node)
        for node in nodes:
            deployment.resume(node)
    s.model.crash_computes()
    recover_and_verify(s)


def recover_and_verify(s: Scenario, *options: str) -> None:
    recover(s, *options)
    for branch in s.model.branches:
        s.verify(branch)


def recover(s: Scenario, *options: str) -> None:
    """Runs `ogel recover` until it succeeds."""
    deployment = s.deployment
    recovered: set[str] = set()

    def succeeds() -> bool:
        done = deployment.cluster.run("--json", "recover", *options, timeout_s=300)
        s.log(f"ogel recover exits with status {done.returncode}")
        if done.returncode != 0:
            s.log(" ".join((done.stdout or done.stderr).split()))
        for project in json.loads(done.stdout or '{"projects": []}')["projects"]:
            if project["project"] == deployment.project:
                recovered.update(one["name"] for one in project["branches"] if one["is_recovered"])
        return done.returncode == 0

    wait_until(succeeds, "all branches are intact or recovered")
    for branch in s.model.branches:
        if branch.name in recovered:
            branch.slot = None
            if s.model.subscriber is branch:
                s.model.subscriber = None


@operation(2)
def damage_local_file(s: Scenario) -> None:
    node = pick_node(s)
    pattern = s.pick(["catalog.sqlite", "catalog.sqlite-wal"]) if node == s.deployment.control_plane else "*.layer"
    with s.deployment.killed(node):
        damage_one(s, list((s.deployment.cluster.dir / node).rglob(pattern)))


@operation(1)
def lose_volume(s: Scenario) -> None:
    require(isinstance(s.deployment, SingleMachine))
    node = s.pick([*s.deployment.pageservers, s.pick(SAFEKEEPERS)])
    s.log(node)
    s.deployment.ogel("chaos", "wipe", node)
    if node in SAFEKEEPERS:
        s.deployment.ogel("safekeeper", "replace", node.removeprefix("safekeeper-"))
        # The earlier snapshots have a membership with the lost disk.
        if (s.dir / node).exists():
            save_volumes(s)
    s.deployment.wait_until_ready()
