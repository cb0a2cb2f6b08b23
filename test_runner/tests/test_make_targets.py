"""`make help` lists the targets, `make qualify` runs every suite, and packages contain the release build."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from harness.cluster import ROOT
from qualify.suites import SUITES

MAKEFILE = (ROOT / "Makefile").read_text()
# The targets of each `##@` section that have a description.
SECTIONS = {
    section.partition("\n")[0]: set(re.findall(r"^([a-z-]+):.*## ", section, re.MULTILINE))
    for section in MAKEFILE.split("\n##@ ")[1:]
}
RECIPES = dict(re.findall(r"^([a-z-]+):.*\n((?:\t.*\n)+)", MAKEFILE, re.MULTILINE))
NOT_SUITES = {"Common", "Packages, console and manual", "Benchmarks"}


def listed_by(*target: str) -> set[str]:
    printed = subprocess.check_output(["make", "-s", *target], cwd=ROOT, text=True)
    return set(re.findall(r"^  ([a-z-]+)  +\S", printed, re.MULTILINE))


def mock_checkout(directory: Path, scripts: dict[str, str]) -> None:
    """Writes a copy of the Makefile, and mocks of the programs that it runs. `package/build` stands for Python."""
    mocks = dict.fromkeys(["pgxn/check-system", "pgxn/limit-memory", "pgxn/side-by-side", "package/build"], "")
    mocks |= {"pgxn/pg": '[ "$1" != majors ] || echo 18', "test_runner/venv": "echo package/build"}
    for name, script in (mocks | scripts).items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    (directory / "Makefile").write_text(MAKEFILE.replace("\next: postgres\n", "\next:\nunused:\n"))


def test_help_lists_the_common_targets_and_help_all_lists_all() -> None:
    assert {"up", "test", "help-all"} <= listed_by() == SECTIONS["Common"]
    assert listed_by("help-all") == set().union(*SECTIONS.values())


def test_qualify_runs_every_suite() -> None:
    run = {suite.target for suite in SUITES}
    assert run <= set().union(*SECTIONS.values())
    run |= {
        word for target in run for call in re.findall(r"\$\(MAKE\).*", RECIPES.get(target, "")) for word in call.split()
    }
    suites = set().union(*(targets for name, targets in SECTIONS.items() if name not in NOT_SUITES))
    assert {"test-rust", "twin", "fuzz"} <= suites
    assert suites - run == set()


def test_each_file_that_test_heavy_omits_has_its_own_target() -> None:
    (omitted,) = re.findall(r"^OWN_TARGETS = ((?:.*\\\n)*.*)", MAKEFILE, re.MULTILINE)
    run = set(re.findall(r"test_runner/tests/test_(\w+)\.py", "".join(RECIPES.values())))
    assert set(re.findall(r"\w+", omitted)) - run == set()


@pytest.mark.parametrize(
    ("goals", "profiles"),
    [
        ("test-apps", "release release"),
        ("test-extensions", "release release"),
        ("package OGEL_PROFILE=checked", "release"),
        ("test-heavy test-package test-compose bench-commit", "checked release release release release"),
    ],
)
def test_packages_images_and_benchmarks_have_the_release_build(tmp_path: Path, goals: str, profiles: str) -> None:
    """A copy of the Makefile runs with mocks, of which the packager and Python record their profile."""
    mock_checkout(tmp_path, {"package/build": 'echo "$OGEL_PROFILE" >>profiles'})
    subprocess.run(["make", "-s", *goals.split()], cwd=tmp_path, env={"PATH": os.environ["PATH"]}, check=True)
    assert (tmp_path / "profiles").read_text().split() == profiles.split()


def test_make_test_announces_its_duration_installs_its_tools_and_hides_the_job_server(tmp_path: Path) -> None:
    calls = tmp_path / "calls"
    mocks = {"bin/cargo": f'echo "cargo $1 $MAKEFLAGS" >>{calls}', "bin/npm": "", "bin/nproc": "echo 2"}
    mocks |= {"test_runner/install-tools": f"echo tools >>{calls}", "test_runner/deny": ""}
    mocks |= {"pgxn/check-system": "$2 --version", "pgxn/limit-memory": '[ "$1" != --jobs ] || exec echo 2; "$@"'}
    mock_checkout(tmp_path, mocks | {"console/package-lock.json": ""})
    for directory in ("kubernetes/controller", "target/checked"):
        (tmp_path / directory).mkdir(parents=True)
    env = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    done = subprocess.run(["make", "-s", "test"], cwd=tmp_path, env=env, capture_output=True, text=True)
    assert (done.returncode, re.findall(r"\d+ minutes", done.stderr)) == (0, ["70 minutes"]), done.stderr
    first, *others = calls.read_text().splitlines()
    assert first == "tools" and "test_runner/install-tools\n" in (ROOT / ".ci/run").read_text()
    assert set(others) == {f"cargo {command} " for command in ("--version", "build", "clippy", "fmt", "test")}
