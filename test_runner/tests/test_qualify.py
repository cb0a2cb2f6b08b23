"""`make qualify`, on a small repository whose suites use the real pytest plugin and the real journal of seeds."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import ROOT, wait_until
from qualify import results
from qualify.checkout import Checkout, git
from qualify.plan import Step, after_run, whole_step
from qualify.suites import SUITES, Suite

# Each test and seed appends its name to CONTROL/ran. It fails while CONTROL/fail-NAME exists, and waits for a signal
# if CONTROL/hang-NAME does.
FILES = {
    ".ci/run": '#!/bin/sh\nOGEL_TEST_STRICT_SKIPS=1 exec make "$@"\n',
    ".gitignore": "target\n__pycache__\n.pytest_cache\n",
    "Makefile": f"""
export PYTHONPATH = .:{ROOT}/test_runner
export CARGO_TARGET_DIR = target
postgres-all ext:
build-rust:
\techo build-$(OGEL_PROFILE) >>$$CONTROL/ran
slow again:
\t{sys.executable} -m pytest -p conftest -p no:cacheprovider --confcutdir . test_slow.py $(PYTEST_ARGS)
random: ## (SEED=)
\t{sys.executable} -c 'import work; work.seeds()'
mutate:
\techo 'raise SystemExit(1)' >>work.py; echo mutate >>$$CONTROL/ran
""",
    "work.py": """
import os, pathlib, signal
from harness import journal
CONTROL = pathlib.Path(os.environ["CONTROL"])

def work(name):
    journal.append(CONTROL / "ran", name)
    if (CONTROL / f"hang-{name}").exists():
        signal.pause()
    assert not (CONTROL / f"fail-{name}").exists()

def seeds():
    for seed in journal.chosen_seeds(1):
        done = sum(line.startswith("seed") for line in journal.read(CONTROL / "ran"))
        work(f"seed{done}")
        journal.append(CONTROL / "seeds", str(seed))
        journal.seed_passed(seed)
""",
    "test_slow.py": """
import pytest, work

@pytest.mark.parametrize("name", "abc")
def test_it(name):
    if (work.CONTROL / f"skip-{name}").exists():
        pytest.skip("cannot mount a file system")
    work.work(name)
""",
    "test_runner/README": "",
}
PROGRAM = """
import pathlib, sys
from qualify.cli import main
from qualify.suites import Suite, whole
suites = [whole("mutate"), Suite("slow", is_required=True), Suite("random", seeds=4, required_seeds=2), Suite("again")]
sys.exit(main(pathlib.Path.cwd(), suites))
"""


class Repository:
    def __init__(self, path: Path, control: Path) -> None:
        self.path, self.control = path, control

    def commit(self) -> None:
        git(self.path, "add", "--all")
        git(self.path, "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "--message=test")

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        env = os.environ | {"PYTHONPATH": str(ROOT / "test_runner"), "CONTROL": str(self.control), "SEED": "7"}
        env |= {"CARGO_TARGET_DIR": "target", "PYTEST_ARGS": "-k nothing"}
        command = [sys.executable, "-c", PROGRAM, "--json", *arguments]
        return subprocess.Popen(command, cwd=self.path, env=env, stdout=subprocess.PIPE, text=True)

    def qualify(self, *arguments: str) -> tuple[int, Any]:
        process = self.start(*arguments)
        return finish(process)

    def ran(self, file: str = "ran") -> list[str]:
        return (self.control / file).read_text().split() if (self.control / file).exists() else []

    def results(self) -> dict[str, results.Result]:
        return results.parse((self.path / results.PATH).read_text())


def finish(process: subprocess.Popen[str]) -> tuple[int, Any]:
    printed, _ = process.communicate(timeout=200)
    return process.returncode, printed and json.loads(printed)


@pytest.fixture
def repository(tmp_path: Path) -> Repository:
    repository = Repository(tmp_path / "repository", tmp_path)
    for name, text in FILES.items():
        (repository.path / name).parent.mkdir(parents=True, exist_ok=True)
        (repository.path / name).write_text(text)
    (repository.path / ".ci/run").chmod(0o755)
    git(repository.path, "init")
    repository.commit()
    return repository


def test_everything_runs_once_and_another_machine_continues(repository: Repository, tmp_path: Path) -> None:
    (repository.path / "work.py").write_text("an uncommitted change")
    status, summary = repository.qualify("--required")
    assert (status, summary["results"]["random"], summary["results"]["again"]) == (0, "partial", "not run")
    assert repository.ran() == ["build-checked", "a", "b", "c", "seed0", "seed1"]
    assert repository.qualify("--only", "again")[0] == 0
    assert repository.ran()[6:] == ["build-checked"]

    git(repository.path, "checkout", "work.py")
    repository.commit()
    git(tmp_path, "clone", repository.path, "other")
    other = Repository(tmp_path / "other", tmp_path)
    assert other.qualify()[0] == 0
    assert other.ran()[7:] == ["build-release", "mutate", "build-checked", "seed2", "seed3"]
    assert {result.result for result in other.results().values()} == {"passed"}
    assert other.results()["random"].seeds == set(map(int, other.ran("seeds"))) and len(set(other.ran("seeds"))) == 4
    assert git(other.path, "diff", "--name-only") == results.PATH

    (other.path / "README").write_text("another tree")
    other.commit()
    assert {one["result"] for one in other.qualify("--list")[1]} == {"not run"}
    assert other.qualify("--only", "random")[0] == 0
    assert len(set(other.ran("seeds"))) == 8


def test_the_required_set_keeps_the_line_of_a_full_run(repository: Repository) -> None:
    def lines() -> list[list[str]]:
        text = (repository.path / results.PATH).read_text()
        return [line.split("\t") for line in text.splitlines() if line.startswith("random\t")]

    assert repository.qualify("--only", "random")[0] == 0
    (full_run,) = lines()
    for fix in ("first", "second"):
        (repository.path / fix).touch()
        repository.commit()
        assert repository.qualify("--required")[0] == 0
        kept, sample = lines()
        assert (kept, sample[1:3]) == (full_run, ["partial", git(repository.path, "rev-parse", "HEAD")[:8]])
    listed = repository.qualify("--list", "--commit", full_run[2])[1]
    assert [one["result"] for one in listed if one["suite"] == "random"] == ["passed"]
    assert repository.qualify("--only", "random")[0] == 0
    assert [line[1:3] for line in lines()] == [["passed", sample[2]]]


@pytest.mark.parametrize("states", [["passed", "passed"], ["failed", "passed"], ["passed", "failed", "partial"]])
def test_conflicting_lines_of_a_suite_are_refused(states: list[str]) -> None:
    with pytest.raises(ValueError, match=f"line {len(states) + 1} "):
        results.parse(results.format_all(results.Result("random", state) for state in states))


@pytest.mark.parametrize("fault", ["fail-b", "skip-b"])
def test_a_broken_or_skipped_test_fails_and_only_it_is_repeated(repository: Repository, fault: str) -> None:
    (repository.control / fault).touch()
    status, summary = repository.qualify("--required")
    assert (status, summary["results"]["slow"], summary["results"]["random (2 seeds)"]) == (1, "failed", "passed")
    assert repository.results()["slow"].result == "failed"
    (repository.control / fault).unlink()
    before = len(repository.ran())
    status, summary = repository.qualify("--required")
    assert (status, summary["flaky"], repository.ran()[before:]) == (0, ["slow"], ["build-checked", "b"])


@pytest.mark.parametrize("scope", ["module", "session"])
def test_a_failed_teardown_of_a_shared_fixture_stays_a_failure(repository: Repository, scope: str) -> None:
    (repository.path / "test_slow.py").write_text(f"""
import pytest

@pytest.fixture(scope="{scope}")
def shared():
    yield
    raise RuntimeError

def test_with_it(shared): pass
def test_without_it(): pass
""")
    repository.commit()
    assert [repository.qualify("--only", "slow")[0] for _ in range(2)] == [1, 1]


def test_a_failed_seed_after_the_required_ones_stays_a_failure(repository: Repository) -> None:
    (repository.control / "fail-seed3").touch()
    assert repository.qualify("--only", "random")[0] == 1
    status, summary = repository.qualify("--required")
    assert (status, summary["results"]["random (2 seeds)"], summary["results"]["random"]) == (1, "passed", "failed")


def test_a_sample_that_passes_does_not_hide_the_failure_of_a_later_seed() -> None:
    step = Step(Suite("random", seeds=4, required_seeds=2), is_sample=True)
    first = step.seeds("tree")[0]
    for passed, expected in [(2, "partial"), (3, "failed")]:
        before = results.Result("random", "failed", tree="tree", seeds=frozenset(range(first, first + passed)))
        assert after_run(step, before, True, 1, "now").result == expected


def test_a_random_suite_runs_new_seeds_until_its_time_is_over(repository: Repository) -> None:
    assert repository.qualify("--only", "random", "--minutes", "0.03")[0] == 0
    result, seeds = repository.results()["random"], repository.ran("seeds")
    assert (result.result, result.seconds >= 2, len(set(seeds))) == ("passed", True, len(seeds))
    assert result.seeds == set(map(int, seeds))


def test_time_alone_does_not_pass_a_random_suite() -> None:
    step = whole_step(Suite("random", seeds=4, required_seeds=2), 900)
    first = step.seeds("tree")[0]

    def pending(state: str, passed: list[int], seconds: int) -> list[int]:
        result = results.Result("random", state, tree="tree", seeds=frozenset(first + n for n in passed))
        return [seed - first for seeds in step.pending_seeds(replace(result, seconds=seconds)) for seed in seeds]

    assert pending("partial", [0, 1, 2, 3], 600) == [4, 5]
    assert pending("partial", [0, 1, 2, 3], 900) == []
    assert pending("partial", [0, 2], 900) == [1]
    assert pending("failed", [0, 1], 900) == [2]
    assert pending("partial", [], 900) == [0, 1]
    assert whole_step(Suite("random VARIANT=1", seeds=4), 900).duration_s == 300
    assert whole_step(Suite("optional", seeds=4), 900).duration_s == 900


@pytest.mark.parametrize(("unit", "number"), [("b", signal.SIGINT), ("seed1", signal.SIGTERM)])
def test_an_interrupted_run_continues(repository: Repository, unit: str, number: signal.Signals) -> None:
    (repository.control / f"hang-{unit}").touch()
    process = repository.start("--required")
    wait_until(lambda: unit in repository.ran(), "the run hangs")
    assert repository.qualify("--required") == (3, "")
    process.send_signal(number)
    status, summary = finish(process)
    assert status == 3 and summary["results"]["mutate"] == "not run" and "partial" in summary["results"].values()
    (repository.control / f"hang-{unit}").unlink()
    assert repository.qualify("--required")[0] == 0
    counts = Counter(repository.ran())
    assert ([counts[name] for name in "abc"], len(repository.ran("seeds"))) == ([1, 1 + (unit == "b"), 1], 2)


def test_the_variables_of_a_git_hook_do_not_redirect_the_checkout(
    repository: Repository, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("work.py", "untracked"):
        (repository.path / name).write_text("uncommitted")
    monkeypatch.setenv("GIT_DIR", str(repository.path / ".git"))
    monkeypatch.setenv("GIT_WORK_TREE", str(repository.path))
    status, _ = repository.qualify("--only", "mutate")
    assert [(repository.path / name).read_text() for name in ("work.py", "untracked")] == ["uncommitted"] * 2
    assert status == 0


def test_a_further_suite_changes_no_file_that_a_build_depends_on(repository: Repository) -> None:
    checkout = Checkout(repository.path, "HEAD", repository.path / "target/checkout")
    checkout.restore()
    files = [checkout.path / name for name in (".git/config", ".git/HEAD", "work.py")]
    for file in files:
        os.utime(file, (1, 1))
    checkout.restore()
    assert [file.stat().st_mtime for file in files] == [1, 1, 1]


def test_an_incomplete_checkout_does_not_redirect_git_to_the_repository(repository: Repository) -> None:
    (repository.path / "work.py").write_text("uncommitted")
    checkout = Checkout(repository.path, "HEAD", repository.path / "target/checkout")
    (checkout.path / ".git").mkdir(parents=True)
    checkout.restore()
    assert [(root / "work.py").read_text() for root in (repository.path, checkout.path)] == [
        "uncommitted",
        FILES["work.py"],
    ]


def test_the_budget_stops_a_suite(repository: Repository) -> None:
    (repository.control / "hang-a").touch()
    status, summary = repository.qualify("--budget", "0.03")
    assert status == 3 and "passed" not in summary["results"].values()


def test_the_suite_that_passed_least_recently_runs_first(repository: Repository) -> None:
    old = [
        results.Result(name, "passed", "c", "t", last_passed=day) for name, day in [("mutate", "2"), ("random", "1")]
    ]
    (repository.path / results.PATH).write_text(results.format_all(old))
    assert repository.qualify()[0] == 0
    assert repository.ran()[-4:] == ["seed2", "seed3", "build-release", "mutate"]


@pytest.mark.parametrize(
    "arguments", [["--only", "other"], ["--budget", "0"], ["--commit", "none"], ["--required", "--minutes", "1"], []]
)
def test_invalid_input_is_refused(repository: Repository, arguments: list[str]) -> None:
    if not arguments:
        (repository.path / results.PATH).write_text("<<<<<<< HEAD\n")
    assert (repository.qualify(*arguments), repository.ran()) == ((2, ""), [])


def test_the_file_of_results_has_a_line_for_each_suite() -> None:
    assert list(results.parse((ROOT / results.PATH).read_text())) == [suite.name for suite in SUITES]


def test_the_required_set_needs_one_build() -> None:
    required = [suite for suite in SUITES if suite.is_required or suite.required_seeds]
    assert {(suite.profile, "OGEL_PG_MAJOR" in suite.name) for suite in required} == {("checked", False)}
    # The sample of storemodel is among the Rust tests, which CI runs.
    assert {suite.target for suite in SUITES if suite.seeds} - {suite.target for suite in required} == {"storemodel"}
