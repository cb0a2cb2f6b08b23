"""The command line of `make qualify`."""

from __future__ import annotations

import argparse
import fcntl
import json
import math
import os
import subprocess
from pathlib import Path

import qualify
from qualify import plan
from qualify.checkout import Checkout
from qualify.plan import Step
from qualify.process import Launcher
from qualify.results import FAILED, NOT_RUN, PARTIAL, PASSED
from qualify.runner import Record, Runner, say
from qualify.suites import Suite

FAILURE, INVALID, INCOMPLETE = 1, 2, 3


def minutes(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError("must be more than 0")
    return float(text)


def parse_arguments(suites: list[Suite]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="qualify", description=qualify.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, selection = parser.add_argument, parser.add_mutually_exclusive_group()
    add("--budget", type=minutes, default=math.inf, metavar="MINUTES", help="stop after this time, builds included")
    add("--minutes", type=minutes, default=0, help="run each random suite this long, and each variant a third as long")
    add("--commit", default="HEAD", help="the commit to test [default: %(default)s]")
    add("--json", action="store_true", help="print the summary or the list as JSON")
    selection.add_argument("--required", action="store_true", help="run only the required set")
    selection.add_argument("--only", metavar="NAMES", help="run only these suites, separated by commas")
    selection.add_argument("--list", action="store_true", help="list the suites and their results, and run nothing")
    selection.add_argument("--build", action="store_true", help="build what the suites share, and run nothing")
    arguments = parser.parse_args()
    arguments.names = [] if arguments.only is None else [name.strip() for name in arguments.only.split(",")]
    if unknown := set(arguments.names) - {suite.name for suite in suites}:
        parser.error(f"unknown suite {', '.join(map(repr, sorted(unknown)))}\nhint: make qualify LIST=1 lists them")
    if arguments.minutes and (arguments.required or arguments.list or arguments.build):
        parser.error("--minutes cannot be used with --required, --list or --build")
    return arguments


def list_suites(record: Record, tree: str, as_json: bool) -> None:
    recorded, required = record.load(), [step.suite for step in plan.required_steps(record.suites)]
    rows = [
        {
            "suite": suite.name,
            "result": plan.on_tree(recorded[suite.name], tree).result,
            "last_passed": recorded[suite.name].last_passed or None,
            "required": suite in required,
            "needs_own_runner": suite.needs_own_runner,
        }
        for suite in record.suites
    ]
    if as_json:
        print(json.dumps(rows))
        return
    print(f"{'SUITE':40}{'REQUIRED':10}{'THIS COMMIT':13}LAST PASSED")
    for row in rows:
        print(
            f"{row['suite']:40}{'yes' if row['required'] else '':10}{row['result']:13}{row['last_passed'] or 'never'}"
        )


def outcome(step: Step, runner: Runner) -> str:
    result = runner.result(step.suite)
    return PASSED if step.has_passed(result) else result.result


def run_steps(steps: list[Step], runner: Runner) -> None:
    failed: set[Suite] = set()
    for step in steps:
        suite = step.suite
        if outcome(step, runner) == PASSED or suite in failed:
            continue
        recorded, remaining_s = runner.record.load()[suite.name], runner.launcher.remaining_s()
        if plan.fits(suite, recorded, remaining_s):
            runner.run(step)
            if outcome(step, runner) == FAILED:
                failed.add(suite)
        elif remaining_s > 0:
            say(f"{step.name}: left out, because it needs a budget of at least {math.ceil(recorded.seconds / 60)} min")


def summarize(steps: list[Step], needed: list[Step], runner: Runner, as_json: bool) -> int:
    outcomes = {step.name: outcome(step, runner) for step in steps}
    is_complete = all(outcomes[step.name] == PASSED for step in needed)
    status = FAILURE if FAILED in outcomes.values() else 0 if is_complete else INCOMPLETE
    flaky = [step.name for step in steps if outcomes[step.name] == PASSED and runner.result(step.suite).failed_runs]
    if as_json:
        print(json.dumps({"commit": runner.checkout.commit, "status": status, "results": outcomes, "flaky": flaky}))
        return status
    for kind in (PASSED, PARTIAL, NOT_RUN, FAILED):
        if names := [name for name, result in outcomes.items() if result == kind]:
            print(f"{kind} ({len(names)}): {', '.join(names)}")
    if flaky:
        print(f"passed only after a failed run: {', '.join(flaky)}")
    if status == INCOMPLETE:
        print("The run is incomplete. Repeat the command to continue it.")
    return status


def main(repository: Path, suites: list[Suite]) -> int:
    arguments = parse_arguments(suites)
    state = (repository / os.environ.get("CARGO_TARGET_DIR", "target") / "qualify").resolve()
    record = Record(repository, suites)
    try:
        checkout = Checkout(repository, arguments.commit, state / "checkout")
        recorded = record.load()
    except subprocess.CalledProcessError as error:
        say(f"could not find the commit {arguments.commit!r}: {error.stderr.strip()}")
        return INVALID
    except ValueError as error:
        say(str(error))
        return INVALID
    if arguments.list:
        list_suites(record, checkout.tree, arguments.json)
        return 0

    state.mkdir(parents=True, exist_ok=True)
    lock = os.open(state / "lock", os.O_CREAT | os.O_RDWR)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        say(f"another run, or a suite that it has started, is using {state}")
        return INCOMPLETE
    say(f"testing commit {checkout.commit[:8]} in {checkout.path}")
    if checkout.has_uncommitted_changes():
        say("warning: uncommitted changes are not tested")
    runner = Runner(checkout, record, Launcher(arguments.budget * 60, checkout.path, lock), state)
    random_s = arguments.minutes * 60
    named = [plan.whole_step(suite, random_s) for suite in suites if suite.name in arguments.names]
    needed = named or plan.required_steps(suites)
    steps = named or needed + plan.other_steps(suites, recorded, random_s)
    try:
        if arguments.build:
            return 0 if all(map(runner.build_ahead, suites)) else FAILURE
        run_steps(needed if arguments.required else steps, runner)
    except subprocess.CalledProcessError as error:
        say(f"could not update {checkout.path}: {error.stderr.strip()}")
        return FAILURE
    if not arguments.required and math.isinf(arguments.budget):
        needed = steps
    return summarize(steps, needed, runner, arguments.json)
