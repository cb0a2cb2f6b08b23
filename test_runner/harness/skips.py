"""A pytest plugin for CI: a skipped test fails unless its reason is allowed here.

Helm, which Debian lacks, is the only tool that may be missing. Install any other in `test_runner/install-tools`.
"""

import os
import re
from collections.abc import Generator
from typing import TypeVar

import pytest

from harness.cluster import PG_MAJOR

# `make qualify` accepts no limit of the machine, because a suite that is skipped has not passed.
MAY_LACK = os.environ.get("OGEL_TEST_REQUIRE_ALL") != "1"
# A pattern for the start of the reason, and whether it is allowed in this run.
ALLOWED = {
    "only root|needs root": MAY_LACK and os.geteuid() != 0,
    "needs Helm": os.environ.get("OGEL_TEST_REQUIRE_HELM") != "1",
    "temporal foreign keys need PostgreSQL 18": PG_MAJOR < 18,
    "replicas and exports of the tests run the version under test": PG_MAJOR != 18,
    # A container may deny these even to root.
    "(network|mount) namespaces cannot be made here": MAY_LACK,
    "cannot mount a file system|no tmpfs can be mounted here|a small disk cannot be made here": MAY_LACK,
}

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


def fail_unexpected_skip(report: Report) -> Report:
    # An expected failure also counts as skipped, but has a traceback in place of the tuple.
    if report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not any(allowed and re.match(pattern, reason) for pattern, allowed in ALLOWED.items()):
            report.outcome = "failed"
            report.longrepr = f"unexpected skip: {reason}\nhint: provide what the test needs, or allow it in {__file__}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return fail_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    return fail_unexpected_skip((yield))
