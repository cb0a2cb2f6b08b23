"""Builds, installs and runs one step, and records its result."""

from __future__ import annotations

import os
import re
import sys
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from harness import journal
from qualify import plan, results, tools
from qualify.checkout import REPOSITORY_VARIABLES, Checkout
from qualify.plan import Step
from qualify.process import Launcher
from qualify.results import Result
from qualify.suites import Suite

# These describe the machine. Any other variable of the product or of the Makefile could change what a suite tests.
KEPT_VARIABLES = {"OGEL_BUILD_MEMORY_MB", "OGEL_CACHE_DIR", "OGEL_JOBS", "OGEL_PG_SHA256", "OGEL_PG_TARBALL"}
# This one changes what images and packages contain, so the results record it.
RECORDED_VARIABLE = "OGEL_ALLOW_OUTDATED_EXTENSIONS"
KEPT_VARIABLES |= {RECORDED_VARIABLE, "OGEL_RUN_USER", "WORKERS"}
REMOVED_VARIABLES = r"OGEL_.*|PYTEST_.*|MAKEFLAGS|MAKELEVEL|MFLAGS|PG_MAJORS|CARGO_TARGET_DIR|PYTHONPATH"
REMOVED_VARIABLES += r"|CHAOS_.*|KILLS|CONVERTED_MB"
LOG_LINES = 40


def say(message: str) -> None:
    print(f"qualify: {message}", file=sys.stderr, flush=True)


class Record:
    """The file of results. Every access reads it, so a commit or a merge during a run is not overwritten."""

    def __init__(self, repository: Path, suites: list[Suite]) -> None:
        self.file, self.suites = repository / results.PATH, suites

    def load(self) -> dict[str, Result]:
        stored = results.parse(self.file.read_text() if self.file.exists() else "")
        return {suite.name: stored.get(suite.name, Result(suite.name)) for suite in self.suites}

    def save(self, result: Result) -> None:
        temporary = self.file.with_suffix(".new")
        temporary.write_text(results.format_all((self.load() | {result.suite: result}).values()))
        temporary.replace(self.file)


class Runner:
    def __init__(self, checkout: Checkout, record: Record, launcher: Launcher, state: Path) -> None:
        self.checkout, self.record, self.launcher, self.tools = checkout, record, launcher, state / "tools"
        self.directory = state / "runs" / checkout.tree
        self.directory.mkdir(parents=True, exist_ok=True)
        self.test_journal = self.directory / "tests"
        self.builds: dict[tuple[str, ...], bool | None] = {}

    def file(self, suite: Suite, suffix: str) -> Path:
        return self.directory / f"{suite.name.replace(' ', '_')}.{suffix}"

    def result(self, suite: Suite) -> Result:
        """Includes the seeds of a run that was killed before it could record them."""
        result = plan.on_tree(self.record.load()[suite.name], self.checkout.tree)
        return replace(result, seeds=result.seeds | set(map(int, journal.read(self.file(suite, "seeds")))))

    def environment(self) -> dict[str, str]:
        makefile = (self.checkout.path / "Makefile").read_text()
        options = set(re.findall(r"\b([A-Z_]+)=", " ".join(re.findall(r"## (.*)", makefile))))
        options |= REPOSITORY_VARIABLES
        env = {
            name: value
            for name, value in os.environ.items()
            if name in KEPT_VARIABLES or not (name in options or re.fullmatch(REMOVED_VARIABLES, name))
        }
        return env | {"PATH": f"{env['PATH']}:{self.tools / 'bin'}", "OGEL_TEST_REQUIRE_ALL": "1"}

    def launch(self, suite: Suite, command: list[str], **variables: str) -> bool | None:
        began, journals = time.monotonic(), [self.test_journal, self.file(suite, "seeds")]
        before = [len(journal.read(file)) for file in journals]

        def progress() -> None:
            tests, seeds = (len(journal.read(file)) - count for file, count in zip(journals, before, strict=True))
            passed = f", {seeds} seeds passed" if seeds else f", {tests} tests passed" if tests > 0 else ""
            say(f"  {(time.monotonic() - began) / 60:.0f} min{passed}")

        return self.launcher.run(command, self.environment() | variables, self.file(suite, "log"), progress)

    def prepare(self, suite: Suite) -> bool | None:
        self.checkout.restore()
        try:
            installations = tools.installation_commands(suite, self.tools)
        except tools.MissingTool as error:
            journal.append(self.file(suite, "log"), str(error))
            return False
        for command in installations:
            if not (installed := self.launch(suite, command)):
                return installed
        return self.build(suite)

    def build_ahead(self, suite: Suite) -> bool:
        self.checkout.restore()
        if not (is_built := self.build(suite)):
            say(f"could not build for {suite.name}; see {self.file(suite, 'log')}")
        return bool(is_built)

    def build(self, suite: Suite) -> bool | None:
        if not suite.needs_build:
            return True
        options = tuple(one for one in suite.variables if one.startswith(("OGEL_PROFILE=", "OGEL_PG_MAJOR=")))
        arguments = (*suite.build_targets, *options)
        if arguments not in self.builds:
            say(f"  building with {' '.join(options)}")
            self.builds[arguments] = self.launch(suite, [".ci/run", *arguments])
        elif not self.builds[arguments]:
            journal.append(self.file(suite, "log"), f"the build with {' '.join(options)} has failed")
        return self.builds[arguments]

    def test(self, step: Step) -> bool | None:
        suite = step.suite
        pytest_options = [f"--journal='{self.test_journal}'"] * suite.resumes + ["-m seeded"] * step.is_sample
        command = [".ci/run", suite.target, *suite.variables, f"PYTEST_ARGS={' '.join(pytest_options)}"]
        if not suite.seeds:
            return self.launch(suite, command)
        seed_journal = self.file(suite, "seeds")
        # A run can end after its last seed, but before its final checks. Another seed then repeats those.
        began, before = time.monotonic(), self.result(suite)
        last = max(before.seeds if step.duration_s else step.seeds(self.checkout.tree), default=0)
        pending = step.pending_seeds(before) or [range(last, last + 1)]
        while pending:
            seeds = pending[0]
            seeded = [*command, f"FIRST={seeds[0]}", f"N={len(seeds)}"]
            if not (succeeded := self.launch(suite, seeded, **{journal.SEED_JOURNAL: str(seed_journal)})):
                return succeeded
            # The simulator reports only through its exit status.
            for seed in set(seeds) - self.result(suite).seeds:
                journal.append(seed_journal, str(seed))
            seconds = before.seconds + int(time.monotonic() - began)
            pending = step.pending_seeds(replace(self.result(suite), result=results.PARTIAL, seconds=seconds))
        return True

    def run(self, step: Step) -> None:
        suite, log = step.suite, self.file(step.suite, "log")
        say(f"{step.name}: log in {log}")
        succeeded = self.prepare(suite)
        if succeeded is None:
            return
        began = time.monotonic()
        succeeded = succeeded and self.test(step)
        seconds, now = time.monotonic() - began, datetime.now(UTC).strftime("%Y-%m-%dT%H:%MZ")
        parameters = suite.variables + [f"{RECORDED_VARIABLE}=1"] * (os.environ.get(RECORDED_VARIABLE) == "1")
        before = replace(self.result(suite), commit=self.checkout.commit[:8], parameters=" ".join(parameters))
        self.record.save(plan.after_run(step, before, succeeded, seconds, now))
        if succeeded is False:
            print(*log.read_text(errors="replace").splitlines()[-LOG_LINES:], sep="\n", file=sys.stderr)
        outcome = {True: "passed", False: "FAILED", None: "interrupted"}[succeeded]
        say(f"{step.name}: {outcome} after {seconds / 60:.1f} min")
