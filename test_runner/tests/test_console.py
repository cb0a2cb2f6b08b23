"""The console in a browser, with a real cluster behind it."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from harness.api import Api
from harness.cluster import Cluster, pg_bin
from harness.console import CONSOLE, MISSING
from harness.project import MakeProject, Project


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


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
def test_a_missing_password_is_not_called_incorrect(
    make_cluster: Callable[[], Cluster], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_AUTH", "scram-sha-256")
    monkeypatch.setenv("OGEL_PASSWORD", "a test password")
    api = Api(make_cluster().up())
    (local,) = api.ask("GET", "/projects")["projects"]
    address = f"{api.url.removesuffix('/api/v2')}/projects/{local['id']}/queries"
    subprocess.run(["node", "test/password.mjs", address, api.key], cwd=CONSOLE, check=True, timeout=240)


def run_in_browser(project: Project, file: str, **variables: str) -> None:
    environment = os.environ | {
        "OGEL_TEST_CONSOLE": project.api.url.removesuffix("/api/v2"),
        "OGEL_TEST_KEY": project.api.key,
        "OGEL_TEST_PROJECT": project.id,
        "OGEL_TEST_URL": project.url(),
        "OGEL_TEST_PSQL": str(pg_bin("psql")),
        **variables,
    }
    done = subprocess.run(["node", file], cwd=CONSOLE, env=environment, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(960)
def test_the_console_acts_on_what_the_user_saw(make_project: MakeProject) -> None:
    # The test restores the branch to before its last change, which must not be one of autovacuum.
    run_in_browser(make_project(autovacuum_naptime="1h"), "test/actions.mjs")


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=f"not there: {', '.join(MISSING)}")
@pytest.mark.timeout(960)
def test_logs_replicas_destinations_and_keys_in_the_console(make_isolated_project: MakeProject) -> None:
    with HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as webhook:
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{webhook.server_port}/"
        try:
            run_in_browser(make_isolated_project(), "test/screens.mjs", OGEL_TEST_WEBHOOK=url)
        finally:
            webhook.shutdown()
