"""CI runs a test of every file, except those that `outside-ci.txt` lists with a reason."""

import importlib
import re

from harness.cluster import ROOT
from test_hazards_in_ci import runs_in_ci

# Each reason, and a pattern that the source of such a file matches.
REASONS = {
    "docker": r"harness\.(engine|composed|debian_container|kubernetes)",
    "network namespace": r"harness\.(machines|namespaces)|netns|unshare",
    "earlier release": r"released_programs",
    "benchmark": r"\bbench\b",
}


def listed_files() -> dict[str, str]:
    lines = (line.partition(": ") for line in (ROOT / "test_runner/outside-ci.txt").read_text().splitlines())
    return {f"test_{name}.py": reason for reason, _, names in lines if reason[0] != "#" for name in names.split()}


def test_each_listed_file_needs_what_its_reason_says() -> None:
    sources = {file: (ROOT / "test_runner/tests" / file).read_text() for file in listed_files()}
    assert [file for file, reason in listed_files().items() if not re.search(REASONS[reason], sources[file])] == []


def test_every_other_file_has_a_test_in_ci() -> None:
    def has_test_in_ci(file: str) -> bool:
        tests = [name for name in vars(importlib.import_module(file.removesuffix(".py"))) if name.startswith("test_")]
        return any(runs_in_ci(f"test_runner/tests/{file}::{name}") for name in tests)

    files = {path.name for path in (ROOT / "test_runner/tests").glob("test_*.py")} - listed_files().keys()
    assert len(files) > 150 and sorted(file for file in files if not has_test_in_ci(file)) == []
