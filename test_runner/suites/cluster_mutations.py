"""Runs mutations of the services that cluster tests must catch.

One build serves all mutations. Some processes inherit no environment, so a file selects the mutation. The programs are
built again at the end.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from harness.cluster import ROOT
from suites.mutation import Mutation, report, rewritten, with_switches

TEST_FAILED = 1


def build() -> None:
    subprocess.run(["make", "--no-print-directory", "build-rust"], cwd=ROOT, check=True)


def fails(files: list[str], selection: str, *options: str) -> bool:
    command = [sys.executable, "-m", "pytest", "-q", "--tb=line", "--show-capture=no", *options, *files]
    status = subprocess.run([*command, "-k", selection], cwd=ROOT).returncode
    if status not in (0, TEST_FAILED):
        sys.exit(f"pytest exited with status {status}")
    return status == TEST_FAILED


def require_passing(mutations: list[Mutation], files: list[str]) -> None:
    if fails(files, " or ".join(sorted({one.test for one in mutations})), "-n", "2"):
        sys.exit("a test fails with all rules in place")


def run(mutations: list[Mutation], files: list[str]) -> int:
    """Looks for each mutation's test in `files`. Returns the exit status."""
    with tempfile.NamedTemporaryFile(prefix="ogel-mutation-") as file:
        (switch := Path(file.name)).chmod(0o644)

        def is_caught(mutation: Mutation) -> bool:
            switch.write_text(mutation.name)
            return fails(files, mutation.test, "--exitfirst")

        try:
            with rewritten(with_switches(mutations, f'std::fs::read_to_string("{switch}")')):
                build()
            require_passing(mutations, files)
            return report((one, is_caught(one)) for one in mutations)
        finally:
            build()
