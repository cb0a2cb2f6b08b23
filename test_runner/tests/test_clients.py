"""The published clients of the Neon API work with the control plane as they are."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Callable

import pytest

from harness.api import Api
from harness.cluster import ROOT, Cluster
from harness.marks import first_in_ci

RUN_CLIENTS = ROOT / "test_runner" / "suites" / "run-clients"
MAIN_STEPS = "^(SDK|driver|branches (list|create)$|connection-string$)"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("steps", first_in_ci(MAIN_STEPS, ""), ids=["main", "all"])
def test_the_clients_of_the_neon_api_work(make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, steps: str):
    monkeypatch.setenv("OGEL_DOMAIN", "db.localhost")  # pooled addresses are told by the endpoint's name
    api = Api(make_cluster().up())
    cache = Path(os.environ.get("OGEL_CACHE_DIR", "/var/cache/ogelbase" if os.geteuid() == 0 else Path.home() / ".cache" / "ogelbase"))
    command = ["node", str(RUN_CLIENTS), "--dir", str(cache / "clients"), "--api", api.url, "--key", api.key]
    proxy = f"127.0.0.1:{api.cluster.config()['platform']['proxy_sql_port']}"
    command += ["--sql", f"http://{proxy}/sql", "--ws", f"{proxy}/v2", "--only", steps]
    done = subprocess.run(command, capture_output=True, text=True, timeout=880)
    assert done.returncode == 0, done.stdout + done.stderr
