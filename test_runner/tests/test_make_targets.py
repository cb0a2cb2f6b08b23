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
    mocks = dict.fromkeys(["pgxn/check-system", "pgxn/limit-memory", "pgxn/side-by-side"], "")
    mocks |= {"pgxn/pg": '[ "$1" != majors ] || echo 18', "test_runner/venv": "echo package/build"}
    mocks["package/build"] = 'echo "$OGEL_PROFILE" >>profiles'
    for name, script in mocks.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "Makefile").write_text(MAKEFILE.replace("\next: postgres\n", "\next:\nunused:\n"))
    subprocess.run(["make", "-s", *goals.split()], cwd=tmp_path, env={"PATH": os.environ["PATH"]}, check=True)
    assert (tmp_path / "profiles").read_text().split() == profiles.split()
