"""Runs one seed on a new cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random

import scenarios.operations  # noqa: F401 (registers the operations)
from harness.cluster import PG_MAJOR, PG_MAJORS
from harness.levels import DEEP_TREE, DEEP_TREE_WITH_LATE_FLUSHES, check_levels
from scenarios.checks import SCHEMA, check_catalog
from scenarios.deployments import DEPLOYMENTS
from scenarios.operations.backups import restore_all_backups
from scenarios.operations.crashes import flush
from scenarios.operations.data import check_slot, write_to
from scenarios.operations.rollbacks import roll_back_after_wal_removal
from scenarios.registry import OPERATIONS
from scenarios.scenario import NotApplicable, Scenario

STEPS = 20


def choose_operations(seed: int) -> list[str]:
    """A subset for each seed, so that rare operations meet more often than they would in a uniform mix."""
    return [name for name in OPERATIONS if name == "publish" or Random(f"{seed} {name}").random() < 0.5]


def run(
    seed: int,
    steps: int = STEPS,
    operations: Sequence[str] = (),
    deployment: str | None = None,
    log: Callable[[str], None] = print,
) -> Counter[str]:
    """Returns how often each operation ran, or raises at the first failure. The seed chooses what is not specified."""
    names = sorted({"write", *(operations or choose_operations(seed))})
    deployment = deployment or ["services", "project", "local", "project"][seed % 4]
    major = min(PG_MAJORS) if "upgrade" in names or "trial_upgrade" in operations else PG_MAJOR
    log(f"seed {seed}: deployment {deployment}, PostgreSQL {major}")
    limits = DEEP_TREE_WITH_LATE_FLUSHES if "crash_and_roll_back" in names else DEEP_TREE
    scenario = Scenario(Random(seed), DEPLOYMENTS[deployment](limits), major, lambda line: log(f"    {line}"))
    try:
        set_up(scenario, names)
        counts = Counter(step(scenario, names, log) for _ in range(steps))
        if "roll_back_directories" in names:
            log("roll_back_after_wal_removal")
            with suppress(NotApplicable):
                roll_back_after_wal_removal(scenario)
        log("final check")
        for branch in scenario.model.branches:
            scenario.verify(branch)
            check_slot(scenario, branch)
        if subscriber := scenario.model.subscriber:
            scenario.verify(subscriber)
        restore_all_backups(scenario)
        return counts
    except Exception:
        log(scenario.deployment.cluster.logs_tail(60))
        raise
    finally:
        scenario.deployment.cluster.remove()
        if scenario.publisher:
            scenario.publisher.remove()


def set_up(scenario: Scenario, names: list[str]) -> None:
    main = scenario.model.main
    scenario.deployment.start(main.contents.major)
    scenario.dir.mkdir()
    scenario.sql(main, SCHEMA)
    for setup in dict.fromkeys(OPERATIONS[name].setup for name in names):
        if setup:
            setup(scenario)
    write_to(scenario, main)
    flush(scenario, main)
    deployment = scenario.deployment
    timelines = {one["name"]: one["timeline"] for one in deployment.in_project("branch", "list")["branches"]}
    check_levels(deployment.cluster, timelines[main.name], deployment.pageservers)


def step(scenario: Scenario, names: list[str], log: Callable[[str], None]) -> str:
    """Runs one applicable operation, and returns its name."""
    while True:
        (name,) = scenario.random.choices(names, [OPERATIONS[name].weight for name in names])
        log(name)
        try:
            OPERATIONS[name].action(scenario)
        except NotApplicable:
            scenario.log("not applicable")
            continue
        check_catalog(scenario.deployment, scenario.model)
        return name
