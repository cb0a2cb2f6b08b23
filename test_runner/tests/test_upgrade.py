"""From the released version to this one, as docs/upgrading.md has it, while pgbench and writers go on."""

from __future__ import annotations

import subprocess
import threading
from typing import Iterator

import pytest

from harness.cluster import ROOT, pg_bin, pgbench_invariants, wait_until
from harness.composed import SERVICES, ComposeProject
from harness.engine import IMAGES, TARGETS, Engine
from harness.recorder import Recorder
from harness.released_programs import LAST_RELEASE, RELEASED, build
from harness.runbooks import execute

OLD_IMAGES = "ogelbase-released"
# What pgbench may say when its connection ends. Anything else is an error that a program would see, too.
GONE = ("server closed the connection", "could not connect", "connection to server", "terminating connection", "SSL SYSCALL", "Connection refused", "Connection reset",
        "could not send data", "perhaps the backend died while processing", "could not create connection", "no connection to the server", "the database system is", "Try again later")

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(5400)]


class Load:
    """pgbench, again and again: each run ends with its first lost connection."""

    def __init__(self, project: ComposeProject) -> None:
        self.project, self.errors, self.runs = project, set(), 0
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> "Load":
        subprocess.run([pg_bin("pgbench"), "-i", "-q", "-s", "2", self.project.url()], check=True, capture_output=True)
        self._thread.start()
        return self

    def _run(self) -> None:
        while not self._stop.is_set():
            done = subprocess.run([pg_bin("pgbench"), "-c", "4", "-T", "5", "-n", self.project.url()], capture_output=True, text=True)
            self.runs += done.returncode == 0
            lines = [line for line in done.stderr.splitlines() if "error:" in line or "ERROR" in line or "FATAL" in line]
            self.errors |= {line for line in lines if "Run was aborted" not in line and not any(words in line for words in GONE)}
            self._stop.wait(0.1)

    def stop(self) -> "Load":
        self._stop.set()
        self._thread.join(60)
        return self


@pytest.fixture
def project(release: str) -> Iterator[ComposeProject]:
    """The released version, as its compose file has it."""
    engine, old = Engine(), build(release, is_optimized=False)
    engine.build()
    engine.import_artifacts(f"{OLD_IMAGES}/artifacts", old / "out")
    for target in ("safekeeper", "pageserver", "compute") if release == RELEASED else TARGETS:
        engine.run("build", "--build-arg", f"ARTIFACTS={OLD_IMAGES}/artifacts", "--target", target, "-t", f"{OLD_IMAGES}/{target}", str(old), timeout_s=3600)
    project = ComposeProject(engine)
    new, project.env = project.env, project.env | {"OGEL_IMAGES": OLD_IMAGES}
    project.folder = old
    try:
        project.up()
        project.env, project.folder = new, ROOT
        yield project
    finally:
        project.folder = ROOT
        project.remove()
        engine.stop()


@pytest.mark.parametrize("release, runbook", [
    pytest.param("ae18d556", "compose-upgrade", id="ae18d556"),
    pytest.param("e36cc6d6", "compose-upgrade", id="0.4"),
    pytest.param(LAST_RELEASE, "compose-upgrade", id="0.3"),
    pytest.param(RELEASED, "compose-from-single-compute", id="0.1"),
])
def test_one_service_after_the_other(project: ComposeProject, runbook: str):
    recorder, load = Recorder(project, writers=2).create().start(), Load(project).start()
    wait_until(lambda: recorder.count() > 50 and load.runs > 0, "the released version works")
    execute(runbook, project.env | {"COMPOSE_PROJECT_NAME": project.name}, ROOT, timeout_s=900)
    before, runs = recorder.count(), load.runs
    wait_until(lambda: recorder.count() > before + 50 and load.runs > runs, "this version works")
    recorder.stop()
    assert load.stop().errors == set()
    recorder.check()
    assert pgbench_invariants(project) > 0
    assert all(project.container(service)["Config"]["Image"].startswith(IMAGES) for service in SERVICES)
    # Whoever shows no token gets nothing any more.
    status = project.compose("exec", "-T", "control-plane", "sh", "-c", "wget -q -O - http://safekeeper-1:7676/v1/status 2>&1 || true")
    assert "401" in status or "403" in status, status
