"""The cost of each test is recorded, with the CPU time of the processes that it has detached."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.cluster import ROOT
from harness.costs import Meter

TESTS = """
import subprocess, sys

def test_idle(): pass

def test_busy():
    # The output ends when the detached process exits; its parent does not wait for it.
    burn = "import os, time\\nif os.fork() == 0:\\n os.setsid()\\n while time.process_time() < 1: pass"
    subprocess.run([sys.executable, "-c", burn], capture_output=True)
"""


@pytest.mark.parametrize("options", [[], ["-n", "1"]], ids=["serial", "parallel"])
def test_a_detached_process_counts_for_its_test(tmp_path: Path, options: list[str]) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    (tmp_path / "test-costs.tsv").write_text("cpu_s\twall_s\ttest\n9.00\t9.00\tearlier\n")
    env = os.environ | {"PYTHONPATH": str(ROOT / "test_runner"), "CARGO_TARGET_DIR": str(tmp_path)}
    subprocess.run([sys.executable, "-m", "pytest", "-p", "conftest", *options], cwd=tmp_path, env=env, check=True)
    rows = (line.split("\t") for line in (tmp_path / "test-costs.tsv").read_text().splitlines()[1:])
    costs = {test.rpartition(":")[2]: (float(cpu_s), float(wall_s)) for cpu_s, wall_s, test in rows}
    assert costs["earlier"] == (9, 9) and costs["test_idle"][0] < 0.5 and costs["test_busy"][1] >= 0.9
    assert (costs["test_busy"][0] >= 0.9) == (Meter().counter is not None)
