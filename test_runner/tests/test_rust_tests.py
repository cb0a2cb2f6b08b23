"""Every Rust test is built, and the tests of one crate need no other build of a dependency than those of all."""

import re
import subprocess
import tomllib
from pathlib import Path

import pytest

from harness.cluster import ROOT
from harness.marks import first_in_ci

MEMBERS = [ROOT / member for member in tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["members"]]
MANIFESTS = {crate: tomllib.loads((crate / "Cargo.toml").read_text()) for crate in MEMBERS}
CRATES = [crate for crate, manifest in MANIFESTS.items() if manifest["package"].get("autotests") is False]


def has_tests(*files: Path) -> bool:
    return any(re.search(r"#\[(tokio::)?test\b", file.read_text()) for file in files)


@pytest.mark.parametrize("crate", CRATES, ids=lambda crate: crate.name)
def test_every_file_of_tests_is_built(crate):
    """Where the integration tests are one executable, a file that is not named there would never run."""
    programs = {test["name"] for test in MANIFESTS[crate]["test"]}
    parts = {line[4:-1] for line in (crate / "tests" / "all.rs").read_text().splitlines() if line.startswith("mod ")}
    assert {file.stem for file in (crate / "tests").glob("*.rs")} - programs <= parts
    assert {"safekeeper", "pageserver"} <= {crate.name for crate in CRATES}


def test_targets_that_are_not_tested_contain_no_test() -> None:
    untested = []
    for crate, manifest in MANIFESTS.items():
        if manifest.get("lib", {}).get("test") is False:
            untested += crate.glob("src/**/*.rs")
        if any(binary.get("test") is False for binary in manifest.get("bin", [])):
            has_library = (crate / "src/lib.rs").exists()
            patterns = ["src/main.rs", "src/bin/**/*.rs"] if has_library else ["src/**/*.rs"]
            untested += [file for pattern in patterns for file in crate.glob(pattern)]
    assert untested and list(filter(has_tests, untested)) == []


def built_crates(*selection: str) -> set[str]:
    """Each crate that the tests of the selected packages need, with its features."""
    tree = ["cargo", "tree", "--locked", "--offline", "--prefix=none", "--format={p} [{f}]", *selection]
    return {line.removesuffix(" (*)") for line in subprocess.check_output(tree, cwd=ROOT, text=True).splitlines()}


@pytest.mark.parametrize("selected", first_in_ci("pageserver|control-plane-core|ogel-util", ".*"))
def test_the_tests_of_one_crate_reuse_the_dependencies_of_the_workspace(selected: str) -> None:
    """If this fails, add the dependency or the feature to `libs/test-features`, or to the crate's dev-dependencies."""
    shared = built_crates("--workspace")
    tested = [crate for crate in MEMBERS if has_tests(*crate.glob("src/**/*.rs"), *crate.glob("tests/**/*.rs"))]
    names = [MANIFESTS[crate]["package"]["name"] for crate in tested]
    assert len(names) > 30
    names = [name for name in names if re.fullmatch(selected, name)]
    other_builds = {name: {one for one in built_crates("-p", name) - shared if one.split()[0] != name} for name in names}
    assert len(names) > 2 and {name: crates for name, crates in other_builds.items() if crates} == {}


def test_no_optimized_crate_of_the_test_build_depends_on_an_unoptimized_one() -> None:
    """It would link to that crate's unoptimized generic functions, which made the proxy several times slower."""
    overrides = tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]["checked"]["package"]
    unoptimized = {name for name, settings in overrides.items() if settings.get("opt-level") == 0}
    optimized = [manifest for manifest in MANIFESTS.values() if manifest["package"]["name"] not in unoptimized]
    assert unoptimized and {name for one in optimized for name in one.get("dependencies", {})} & unoptimized == set()
