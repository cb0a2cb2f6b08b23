"""A pytest plugin that records the cost of each test, and prints the largest. See `costs.py`.

A test pays for the shared fixtures that it is the first to use, or the last.
"""

from __future__ import annotations

from collections.abc import Generator

import pytest

from harness import costs
from harness.costs import Cost, Meter

LISTED = 15


class CostReport:
    def __init__(self) -> None:
        self.meter = Meter()
        self.costs: dict[str, Cost] = {}

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_setup(self) -> Generator[None, None, None]:
        self.meter.lap()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            # Properties reach the process that controls parallel workers.
            report.user_properties.append(("cost", tuple(self.meter.lap())))
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if isinstance(cost := dict(report.user_properties).get("cost"), tuple):
            self.costs[report.nodeid] = Cost(*cost)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        if not self.costs or hasattr(config, "workerinput"):
            return
        costs.save(self.costs)
        terminalreporter.section(f"costs (all in {costs.FILE})")
        for test, cost in sorted(self.costs.items(), key=lambda entry: entry[1], reverse=True)[:LISTED]:
            terminalreporter.line(f"{cost.cpu_s:7.1f} s CPU {cost.wall_s:7.1f} s wall  {test}")
        cpu_s, wall_s = map(sum, zip(*self.costs.values(), strict=True))
        terminalreporter.line(f"{cpu_s:7.1f} s CPU {wall_s:7.1f} s wall  total")
        if self.meter.counter is None:
            terminalreporter.line("CPU times omit the services of clusters, because perf_event_open(2) is denied")
