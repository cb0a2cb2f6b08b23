"""What `make up` builds side by side: a failure is told at once and last, and nothing goes on behind one's back."""

from __future__ import annotations

import os
import signal
import subprocess
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import ROOT, has_ended, wait_until

# Without the first line, a make that is ended between its recipe and its own end deletes what it has made.
MAKEFILE = """
.PRECIOUS: quick
quick:
	@echo done > quick
refused:
	@until [ -s pid ] && [ -e quick ]; do sleep 0.05; done; echo 'the reason' >&2; exit 3
endless:
	@echo $$$$ > pid; exec sleep 600
"""


@pytest.fixture
def started(tmp_path: Path) -> Iterator[list[subprocess.Popen[str]]]:
    (tmp_path / "Makefile").write_text(MAKEFILE)
    programs: list[subprocess.Popen[str]] = []
    yield programs
    for program in programs:
        program.kill()


def make(folder: Path, *targets: str) -> subprocess.Popen[str]:
    command = [str(ROOT / "pgxn" / "side-by-side"), "make", *targets]
    return subprocess.Popen(
        command,
        cwd=folder,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        # A shell ignores SIGINT in background jobs; a person's terminal does not.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )


def test_a_failure_ends_the_others(tmp_path: Path, started: list[subprocess.Popen[str]]) -> None:
    began = time.monotonic()
    started.append(make(tmp_path, "endless", "refused", "quick"))
    _, said = started[0].communicate(timeout=60)
    assert started[0].returncode == 2
    assert time.monotonic() - began < 60 and has_ended(int((tmp_path / "pid").read_text()))
    # What make says of its end stands behind it: up to four lines, by the moment at which it hears of the signal.
    assert "the reason" in "".join(said.splitlines(keepends=True)[-5:])
    assert (tmp_path / "quick").exists()


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_ends_all(tmp_path: Path, started: list[subprocess.Popen[str]], how: signal.Signals) -> None:
    started.append(make(tmp_path, "endless", "quick"))
    pid = int(wait_until(lambda: (tmp_path / "pid").exists() and (tmp_path / "pid").read_text(), "it runs"))
    os.kill(started[0].pid, how)
    assert started[0].wait(60) == 128 + how
    assert has_ended(pid)


@pytest.mark.parametrize(
    ("there", "version", "built"),
    [
        ([], None, ["18"]),
        ([], "17", ["17"]),
        ([], "sixteen", ["18"]),
        (["release/pg-install.json", "release/pg-install-18.json", "cluster/ogel.json"], None, ["18"]),
        (["release/pg-install-17.json"], None, ["18", "17"]),
        (["release/pg-install.json"], None, ["18", "17"]),
        (["cluster/ogel.json"], None, ["18", "17"]),
    ],
)
def test_make_up_builds_no_version_that_nobody_needs(
    tmp_path: Path, there: list[str], version: str | None, built: list[str]
):
    for name in there:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    env = {"PATH": os.environ["PATH"], "CARGO_TARGET_DIR": str(tmp_path), "OGEL_DIR": str(tmp_path / "cluster")}
    env |= {"OGEL_PG_VERSION": version} if version else {}
    dry_run = ["make", "--dry-run", "--old-file=build", "up"]
    planned = subprocess.run(dry_run, cwd=ROOT, env=env, capture_output=True, text=True, check=True).stdout
    assert f"for major in {' '.join(sorted(built))}; do" in planned


def test_the_release_profile_optimizes_every_crate() -> None:
    profile = tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]["release"]
    assert profile.get("opt-level", 3) == 3
    assert [name for name, crate in profile["package"].items() if crate["opt-level"] not in (1, 2, 3, "s")] == []
