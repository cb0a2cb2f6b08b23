"""The workflows, the Compose file and the PostgreSQL build do not depend on what a machine happens to have."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
from pathlib import Path

from harness.cluster import PG_MAJOR, ROOT
from qualify.suites import SUITES


def test_workflows_compile_with_the_toolchain_of_the_dockerfile() -> None:
    (image,) = re.findall(r"^ARG RUST_IMAGE=(rust:\d+\.\d+-\w+)$", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    for workflow in (ROOT / ".github/workflows").iterdir():
        jobs = re.split(r"^  (?=[\w-]+:$)", workflow.read_text().partition("\njobs:\n")[2], flags=re.MULTILINE)
        compiling = [job for job in jobs if re.search(r"\.ci/run|run: make|cargo ", job)]
        assert compiling and [job for job in compiling if f"image: {image}\n" not in job] == []


def test_compose_limits_all_logs_and_pulls_only_what_is_published() -> None:
    text = (ROOT / "docker-compose.yml").read_text()
    images = re.findall(r"^ +image: (\S+)\n(.*)", text, re.MULTILINE)
    assert len(images) > 5 and {following.strip() for _, following in images} == {"logging: *logging"}
    for image in (image for image, _ in images if "OGEL_IMAGES" in image):
        assert image.startswith("${OGEL_IMAGES:-localhost/") and ":${OGEL_IMAGE_TAG" in image


def test_bzip2_is_installed_before_the_source_is_read(tmp_path: Path) -> None:
    name = "postgresql-" + (ROOT / f"pgxn/patches/{PG_MAJOR}/version").read_text().strip()
    commands, tarball = tmp_path / "bin", tmp_path / f"{name}.tar.bz2"
    (tmp_path / name).mkdir()
    subprocess.run(["tar", "-cjf", tarball, name], cwd=tmp_path, check=True)
    mocks = {
        "sudo": 'exec env "$@"',
        "apt-get": f'case "$*" in *install*bzip2*) ln -s {shutil.which("bzip2")} {commands}/bzip2 ;; esac',
        "dpkg-query": f'case "$*" in *bzip2) [ -e {commands}/bzip2 ] || exit 1 ;; esac; echo install ok installed',
    }
    commands.mkdir()
    for program in Path("/usr/bin").iterdir():
        if program.name not in {"bzip2", "lbzip2", *mocks}:
            (commands / program.name).symlink_to(program)
    for command, script in mocks.items():
        (commands / command).write_text(f"#!/bin/sh\n{script}\n")
        (commands / command).chmod(0o755)
    env = os.environ | {
        "PATH": str(commands),
        "OGEL_PG_MAJOR": str(PG_MAJOR),
        "OGEL_CACHE_DIR": str(tmp_path / "cache"),
        "OGEL_PG_TARBALL": str(tarball),
        "OGEL_PG_SHA256": hashlib.sha256(tarball.read_bytes()).hexdigest(),
    }
    done = subprocess.run([ROOT / "pgxn/pg", "prepare"], env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def workflow_job(workflow: str, name: str) -> str:
    text = (ROOT / f".github/workflows/{workflow}.yml").read_text()
    return re.split(r"^  [\w-]+:$", text.partition(f"\n  {name}:\n")[2], flags=re.MULTILINE)[0]


def test_workflows_pin_their_actions_and_tools() -> None:
    """A tag of a major version moves, and an installer without a version takes the latest."""
    text = "".join(path.read_text() for path in (ROOT / ".github").rglob("*.yml"))
    actions = set(re.findall(r"uses: (\w\S+)", text))
    assert actions and [action for action in actions if not re.search(r"@v\d+\.\d+\.\d+$", action)] == []
    assert re.findall(r"uses: \S+/setup-\S+\n(?! +with:\n +[\w-]*version: v?\d)", text) == []


def test_no_cached_path_has_a_parent_directory() -> None:
    """actions/cache ignores such a path."""
    text = "".join(workflow.read_text() for workflow in (ROOT / ".github/workflows").iterdir())
    paths = re.findall(r"uses: actions/cache.*?path:(.*?)key:", text, re.DOTALL)
    assert paths and [path for path in paths if ".." in path] == []


def test_nightly_suites_that_need_docker_install_it() -> None:
    installing = {suite.target for suite in SUITES if "docker.io" in suite.packages}
    needing = re.findall(r"^([a-z-]+):.*## .*needs.* Docker", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert {"test-compose", "test-railway", "test-upgrade"} <= set(needing) == installing


def test_nightly_suites_share_one_build() -> None:
    build, suite = workflow_job("nightly", "build"), workflow_job("nightly", "suite")
    saved, restored = (re.findall(r"path:.*?key: [^\n]*", job, re.DOTALL) for job in (build, suite))
    assert saved and saved == restored and "needs: build" in suite


def test_images_and_packages_are_started_on_both_architectures() -> None:
    for name, start in [("images", "docker compose up"), ("packages", "test-package")]:
        job = workflow_job("ci", name)
        assert (set(re.findall(r"ubuntu-[\d.]+(-arm)?", job)), start in job) == ({"", "-arm"}, True), name


def test_compose_passes_the_allowed_networks_of_imports() -> None:
    assert "OGEL_IMPORT_NETWORKS: ${OGEL_IMPORT_NETWORKS" in (ROOT / "docker-compose.yml").read_text()
