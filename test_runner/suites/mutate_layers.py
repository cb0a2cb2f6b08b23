"""Disables each rule of the layer store in turn, and requires a test to fail (`make mutate-layers`).

One build serves all mutations: for its duration, each rule in the source tree becomes a switch on an environment
variable. The switches work only in unit tests, so a program that is built meanwhile keeps all its rules.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.cluster import ROOT
from suites.layer_mutations import MUTATIONS
from suites.mutation import Mutation, choose, report, rewritten, with_switches

SWITCH = "OGEL_MUTATION"
PACKAGES = {"pageserver": "pageserver", "backup": "pageserver-backup"}
TEST_FAILED = 101
TIMEOUT_S = 300


def build(mutations: list[Mutation], directory: str) -> dict[str, str]:
    """Returns the program of each unit test. These are copies in `directory`, which a later build cannot replace."""
    packages = sorted({f"--package={PACKAGES[Path(one.file).parts[0]]}" for one in mutations})
    command = [*shlex.split(os.environ.get("CARGO", "cargo")), "test", "--no-run", "--lib", *packages]
    command += ["--profile", os.environ.get("OGEL_PROFILE", "checked"), "--message-format=json-render-diagnostics"]
    with rewritten(with_switches(mutations, f'cfg!(test) && std::env::var("{SWITCH}")')):
        built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if built.returncode != 0:
        sys.exit("the mutated sources do not compile")
    programs = {}
    for message in map(json.loads, built.stdout.splitlines()):
        if message.get("executable"):
            program = shutil.copy(message["executable"], directory)
            for test in re.findall(r"^(\S+): test$", subprocess.check_output([program, "--list"], text=True), re.M):
                programs[test] = program
    return programs


def failure(programs: dict[str, str], part: str, switch: str = "") -> str | None:
    """Runs the test whose name contains `part`, and returns its output if it fails."""
    tests = [test for test in programs if part in test]
    if len(tests) != 1:
        sys.exit(f"{len(tests)} tests match {part!r}: update layer_mutations.py")
    command, env = [programs[tests[0]], "--exact", tests[0]], {**os.environ, SWITCH: switch, "RUST_BACKTRACE": "0"}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_S)
    if done.returncode not in (0, TEST_FAILED):
        sys.exit(f"{tests[0]} exited with status {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout if done.returncode else None


def main() -> int:
    chosen = choose(MUTATIONS, __doc__)
    with tempfile.TemporaryDirectory(prefix="ogel-mutant-") as directory:
        programs = build(chosen, directory)
        for test in sorted({one.test for one in chosen}):
            if output := failure(programs, test):
                sys.exit(f"a test fails with all rules in place:\n{output}")
        return report((one, failure(programs, one.test, one.name) is not None) for one in chosen)


if __name__ == "__main__":
    sys.exit(main())
