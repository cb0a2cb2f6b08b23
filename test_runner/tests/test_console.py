"""The console in a browser, with a real cluster behind it."""

from __future__ import annotations

import subprocess

import pytest

from harness.cluster import pg_bin
from harness.console import CONSOLE, MISSING


@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(600)
def test_a_user_gets_deleted_rows_back_and_finds_no_fault_on_any_screen(make_cluster):
    console = make_cluster().up().ogel("console", "--print")["console"]
    command = ["node", "test/journey.mjs", "--console", console, "--psql", pg_bin("psql")]
    done = subprocess.run(command, cwd=CONSOLE, capture_output=True, text=True, timeout=540, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr
