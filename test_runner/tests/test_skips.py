"""CI fails on a skip that is not allowed."""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from harness.cluster import ROOT

TESTS = """
import pytest

def test_allowed(): pytest.skip("cannot mount a file system")
def test_in_body(): pytest.skip("no tool")
@pytest.mark.skipif(True, reason="no tool")
def test_marked(): pass
"""


@pytest.mark.parametrize(("strict", "require_all"), [(False, False), (True, False), (True, True)])
def test_only_allowed_skips_pass_in_ci(tmp_path: Path, strict: bool, require_all: bool) -> None:
    (tmp_path / "test_functions.py").write_text(TESTS)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('no_such_module')")
    env = {**os.environ, "PYTHONPATH": str(ROOT / "test_runner"), "OGEL_TEST_STRICT_SKIPS": str(int(strict))}
    env |= {"OGEL_TEST_REQUIRE_ALL": str(int(require_all)), "CARGO_TARGET_DIR": str(tmp_path)}
    options = ["-p", "conftest", "--continue-on-collection-errors", "--junit-xml=report.xml"]
    status = subprocess.run([sys.executable, "-m", "pytest", *options], cwd=tmp_path, env=env).returncode
    cases = ElementTree.parse(tmp_path / "report.xml").iter("testcase")
    skipped = {case.get("name"): case.find("skipped") is not None for case in cases}
    unexpected = dict.fromkeys(["test_in_body", "test_marked", "test_module"], not strict)
    assert skipped == {"test_allowed": not require_all} | unexpected
    assert status == int(strict)
