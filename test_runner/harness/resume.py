"""A pytest plugin for `--journal=FILE`: records the tests that pass, and omits those that the file already lists."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from harness import journal
from harness.cluster import PG_MAJOR, RELEASE

# A test counts as another one if any of these differs.
CONFIGURATION = f"{RELEASE.name} {PG_MAJOR} {os.environ.get('OGEL_COMPACTION_SCALE', 'scaled')}"

SHARING = "sharing_fixtures"


class Resume:
    def __init__(self, config: pytest.Config, file: Path) -> None:
        self.config, self.file = config, file
        self.worker_output: dict[str, Any] | None = getattr(config, "workeroutput", None)
        self.omitted = 0
        self.passed_calls: set[str] = set()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        passed = set(journal.read(self.file))
        # The progress of a random suite is its list of seeds.
        unseeded = (item for item in items if not item.get_closest_marker("seeded"))
        omitted = {item for item in unseeded if f"{CONFIGURATION} {item.nodeid}" in passed}
        items[:] = [item for item in items if item not in omitted]
        self.config.hook.pytest_deselected(items=list(omitted))
        self.omitted = len(omitted)
        if self.worker_output is not None:
            self.worker_output["omitted"] = self.omitted

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self.omitted = getattr(node, "workeroutput", {}).get("omitted", self.omitted)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        """Notes which tests can share a fixture that ends now, as a prefix of their IDs."""
        module = item.nodeid.partition("::")[0] + "::"
        item.user_properties.append((SHARING, module if nextitem else ""))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self.worker_output is not None:
            return
        if report.when == "teardown" and report.failed:
            # pytest blames the last test, which need not use the fixture.
            journal.remove(self.file, f"{CONFIGURATION} {dict(report.user_properties).get(SHARING, '')}")
        elif report.when == "call" and report.passed:
            self.passed_calls.add(report.nodeid)
        elif report.when == "teardown" and report.passed and report.nodeid in self.passed_calls:
            journal.append(self.file, f"{CONFIGURATION} {report.nodeid}")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self.omitted and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.line(f"{self.omitted} tests were omitted because they have passed before")
