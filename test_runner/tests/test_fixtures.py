"""The fixtures of a file in the orders in which workers run its tests."""

import subprocess
import sys
from pathlib import Path

from harness.cluster import ROOT

TESTS = """
import pytest

@pytest.fixture(scope="module")
def seen():
    numbers = []
    yield numbers
    print("shared by", numbers)

@pytest.mark.parametrize("number", range(4))
def test(seen, number):
    seen.append(number)
"""
SECOND_HALF_FIRST = """
def pytest_runtestloop(session):
    items = session.items[2:] + session.items[:2]
    for item, nextitem in zip(items, [*items[1:], None]):
        session.config.hook.pytest_runtest_protocol(item=item, nextitem=nextitem)
    return True
"""


def test_no_test_finds_what_a_later_one_has_left(tmp_path: Path) -> None:
    (tmp_path / "test_four.py").write_text(TESTS)
    (tmp_path / "stolen.py").write_text(SECOND_HALF_FIRST)
    command = [sys.executable, "-m", "pytest", "-s", "-p", "conftest", "-p", "stolen", "--timeout=60"]
    env = {"PYTHONPATH": str(ROOT / "test_runner")}
    said = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=True).stdout
    assert "shared by [2, 3]" in said
    assert "shared by [0, 1]" in said
    assert "4 passed" in said
