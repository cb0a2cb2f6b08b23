"""The console in a browser, with a real cluster behind it."""

from __future__ import annotations

import json
import subprocess

import pytest

from harness.cluster import pg_bin
from harness.console import CONSOLE, MISSING
from harness.project import Project


@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(1260)
@pytest.mark.parametrize(
    "options", [[], pytest.param(["--accessibility"], marks=pytest.mark.slow)], ids=["plain", "axe"]
)
def test_a_user_gets_deleted_rows_back_and_finds_no_fault_on_any_screen(make_cluster, options: list[str]):
    console = make_cluster().up().ogel("console", "--print")["console"]
    command = ["node", "test/journey.mjs", "--console", console, "--psql", pg_bin("psql"), *options]
    done = subprocess.run(command, cwd=CONSOLE, capture_output=True, text=True, timeout=1200, stdin=subprocess.DEVNULL)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(1260)
def test_the_console_offers_each_key_what_it_may_do(make_cluster, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("OGEL_AUTH", "scram-sha-256")
    monkeypatch.setenv("OGEL_PASSWORD", "a test password")
    shop = Project(make_cluster().up("--no-compute"), "shop")
    shop.ogel("branch", "create", "staging")
    kinds = {level: ["--permission", level, "-p", "shop"] for level in ("read", "branches", "write")}
    kinds = {"own": ["--own-branches", "--expires", "1h"], **kinds, "all": []}
    keys = {kind: shop.ogel("key", "create", kind, *options)["key"] for kind, options in kinds.items()}
    command = ["node", "test/keys.mjs", shop.api.url.removesuffix("/api/v2"), shop.id, json.dumps(keys)]
    subprocess.run(command, cwd=CONSOLE, check=True, timeout=1200)
