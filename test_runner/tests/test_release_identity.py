"""Every binary names its release, `ogel status` warns of mixed versions, and `ogel doctor` checks a deployment."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import threading
import time
import tomllib
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from harness.api import Api
from harness.cluster import RELEASE, ROOT, Cluster, wait_until

VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def git(*args: str) -> str:
    return subprocess.run(["git", *args], cwd=ROOT, capture_output=True, text=True).stdout.strip()


def built_commit() -> str:
    """The commit that `ogel` reports. It can precede HEAD if the tests run without a rebuild."""
    printed = subprocess.run([RELEASE / "ogel", "--version"], capture_output=True, text=True, check=True).stdout
    found = re.fullmatch(rf"ogel {re.escape(VERSION)} \(([0-9a-f]{{8}})\)\n", printed)
    assert found and git("cat-file", "-t", found[1]) == "commit", printed
    return found[1]


@pytest.mark.parametrize("binary", ["safekeeper", "pageserver", "compute", "control-plane", "proxy"])
def test_each_binary_prints_version_and_commit(binary: str):
    done = subprocess.run([RELEASE / binary, "--version"], capture_output=True, text=True, check=True)
    assert done.stdout == f"{binary} {VERSION} ({built_commit()})\n"


def test_the_changelog_begins_with_this_version():
    assert re.findall(r"^## (?!Unreleased$)(\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0] == VERSION


def test_install_downloads_only_from_a_known_repository(tmp_path: Path):
    (tmp_path / "curl").write_text(f'#!/bin/sh\necho "$@" >{tmp_path}/requested\nexit 22\n')
    (tmp_path / "curl").chmod(0o755)

    def requested(**env: str) -> str | None:
        env |= {"PATH": str(tmp_path), "XDG_DATA_HOME": str(tmp_path)}
        assert subprocess.run([RELEASE / "ogel", "install"], env=env, capture_output=True).returncode == 1
        log = tmp_path / "requested"
        return (
            re.findall(rf"github\.com/(\S+)/releases/download/v{VERSION}/", log.read_text())[0]
            if log.exists()
            else None
        )

    origin = re.search(r"github\.com[:/](.+?)(\.git)?$", git("config", "--get", "remote.origin.url"))
    assert requested() == (os.environ.get("OGEL_REPOSITORY") or (origin[1] if origin else None))
    assert requested(OGEL_REPOSITORY="acme/db") == "acme/db"


def test_install_refuses_the_package_of_another_build(tmp_path: Path):
    package = tmp_path / "package"
    for name in ("pg-install.json", "bin/ogel", "bin/pageserver", "ext/ogel.so"):
        (package / name).parent.mkdir(parents=True, exist_ok=True)
        (package / name).touch(0o755)

    def install(script: str) -> tuple[int, int]:
        (package / "bin/ogel").write_text(f"#!/bin/sh\n{script}\n")
        archive = shutil.make_archive(str(package), "gztar", tmp_path, "package")
        env = {"PATH": os.environ["PATH"], "XDG_DATA_HOME": str(tmp_path)}
        done = subprocess.run([RELEASE / "ogel", "install", archive], env=env, capture_output=True)
        return done.returncode, len(list((tmp_path / "ogelbase").iterdir()))

    own = f"echo 'ogel {VERSION} ({built_commit()})'"
    for other in (f"echo 'ogel {VERSION} (0123abcd)'", "echo 'ogel 0.1.0'", f"{own}; exit 127"):
        assert install(other) == (1, 0), other
    assert install(own) == (0, 1)


def test_packages_sort_in_the_order_of_their_commits(tmp_path: Path):
    (tmp_path / "package").mkdir()
    script = str(shutil.copy(ROOT / "package/version", tmp_path / "package"))
    versions: list[str] = []

    def run(*command: str) -> str:
        env = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": f"2027-01-{len(versions) + 1:02}T00:00Z"}
        return subprocess.check_output(command, cwd=tmp_path, env=env, text=True).strip()

    def commit(version: str, heading: str) -> None:
        (tmp_path / "Cargo.toml").write_text(f'version = "{version}"\n')
        (tmp_path / "CHANGELOG.md").write_text(f"## {heading}\n")
        run("git", "add", ".")
        run("git", "-c", "user.name=test", "-c", "user.email=test@localhost", "commit", "--allow-empty", "-m", heading)
        versions.append(run(script))

    run("git", "init", "--quiet")
    for version in ("0.4.0", "0.5.0"):
        commit(version, version)
        run("git", "tag", f"v{version}")
        versions.append(run(script))
        assert versions[-1] == version
        (tmp_path / "CHANGELOG.md").write_text("changed, but not committed")
        versions.append(run(script))
        commit(version, version)
        commit(version, "Unreleased")
    for earlier, later in pairwise(versions):
        run("dpkg", "--compare-versions", earlier, "lt", later)


class BackupService(ThreadingHTTPServer):
    """Stands in for the backup service, so that a test can choose its release, clock and status."""

    def __init__(self) -> None:
        self.release: dict[str, str] | None = {"version": VERSION, "commit": built_commit()}
        self.clock_offset_s = 0
        self.status: dict[str, Any] = {"store": "s3://backups", "age_s": 5, "is_locked": True, "troubles": []}
        service = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                clock_us = int((time.time() + service.clock_offset_s) * 1e6)
                identity = {"release": service.release, "clock_unix_us": clock_us} if service.release else None
                body = identity if self.path == "/v1/release" else service.status
                self.send_response(200 if body else 404)
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

            def log_message(self, *_: object) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()


@pytest.fixture
def backups(monkeypatch: pytest.MonkeyPatch) -> Iterator[BackupService]:
    with BackupService() as service:
        monkeypatch.setenv("OGEL_BACKUP_HTTP", f"127.0.0.1:{service.server_port}")
        yield service
        service.shutdown()


def doctor(cluster: Cluster) -> tuple[int, list[dict[str, Any]]]:
    done = cluster.run("--json", "doctor")
    assert done.stdout, done.stderr
    checks = json.loads(done.stdout)["checks"]
    assert all(bool(check["hint"]) == (check["status"] != "ok") for check in checks), checks
    return done.returncode, checks


def failures(cluster: Cluster) -> set[tuple[str, str]]:
    """The failed checks, each with the first word of its subject."""
    status, checks = doctor(cluster)
    failed = {(check["check"], check["subject"].split()[0]) for check in checks if check["status"] == "failed"}
    assert status == (3 if failed else 0)
    return failed


def test_status_warns_of_mixed_versions(backups: BackupService, cluster: Cluster):
    def status() -> Any:
        found = cluster.ogel("status")
        return not any(service["error"] for service in found["services"]) and found

    own, same = backups.release, wait_until(status, "all services respond")
    kinds = [service["name"].split()[0] for service in same["services"] if service["release"] == own]
    assert kinds == ["control-plane", *["safekeeper"] * 3, "pageserver", "host", "proxy", "copier"]
    assert (same["release"], same["mixed_versions"]) == (own, False)
    session = Api(cluster).node(cluster.config()["platform"]["control_plane_port"], "/ogel/v1/session")
    assert {field: session[field] for field in ("version", "commit")} == own
    # Releases before 0.4.0 lack the route.
    for backups.release in ({"version": VERSION, "commit": "0123abcd"}, None):
        mixed = wait_until(status, "all services respond")
        assert (mixed["mixed_versions"], mixed["healthy"]) == (True, True)
    wait_until(lambda: "warning: mixed versions" in cluster.run("status").stdout, "the text has the warning")


def test_doctor_reports_each_problem(backups: BackupService, make_cluster: Callable[..., Cluster]):
    cluster = make_cluster().up("--auth")
    status, checks = doctor(cluster)
    names = [check["check"] for check in checks]
    expected = {"backup": 1, "clock": 7, "flush": 5, "lock": 1, "network": 14, "store": 1, "version": 1}
    expected |= {"heartbeat": 1, "location": 1, "notify": 1}
    assert (status, {name: names.count(name) for name in names}) == (0, expected), checks

    def warnings() -> set[str]:
        warned = {check["check"] for check in doctor(cluster)[1] if check["status"] == "warning"}
        return warned & {"heartbeat", "location", "notify"}

    url = f"http://127.0.0.1:{backups.server_port}/v1/status"
    cluster.ogel("notify", "add", url, "-p", "main")
    assert warnings() == {"heartbeat", "notify"}
    cluster.ogel("notify", "add", url, "--type", "heartbeat")
    assert warnings() == {"notify"}
    cluster.ogel("notify", "add", url)
    backups.status["store"] = "file:///backups"
    assert warnings() == {"location"}

    backups.clock_offset_s = -60
    backups.status["store"] = "s3://backups"
    backups.status |= {"age_s": 90_000, "is_locked": False, "troubles": ["the newest backup is too old"]}
    assert failures(cluster) == {("clock", "copier"), ("backup", "s3://backups"), ("lock", "s3://backups")}
    # Object Lock permits delete markers, so the hint must name the permission to deny.
    assert ["s3:DeleteObject" in check["hint"] for check in doctor(cluster)[1] if check["check"] == "lock"] == [True]
    for service in ("proxy", "control-plane"):
        cluster.chaos("kill", service)
        assert ("service", service) in failures(cluster)


@pytest.mark.slow
def test_doctor_reports_missing_backups_a_frozen_service_and_a_broken_store(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
):
    store = tmp_path / "objects"
    monkeypatch.setenv("OGEL_REMOTE", f"file://{store}")
    cluster = make_cluster().up()
    assert failures(cluster) == {("backup", "cluster")}
    cluster.chaos("stop", "safekeeper-3")
    store.rename(tmp_path / "unmounted")
    store.write_text("not a directory")
    assert failures(cluster) == {("backup", "cluster"), ("service", "safekeeper"), ("store", f"file://{store}")}
    store.unlink()
    (tmp_path / "unmounted").rename(store)
    cluster.chaos("resume", "safekeeper-3")
