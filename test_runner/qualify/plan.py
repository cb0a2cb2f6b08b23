"""Decides what runs next and what a run means, without I/O."""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, replace

from qualify.results import FAILED, PARTIAL, PASSED, Result, ranges
from qualify.suites import Suite

MAX_GROWTH = 8
# A variant runs for this share of the time of its suite.
VARIANT_SHARE = 1 / 3


@dataclass(frozen=True)
class Step:
    """A whole suite, or only the seeds of a random suite that belong to the required set."""

    suite: Suite
    is_sample: bool = False
    # If set, a random suite runs new seeds for this long, whatever their number.
    duration_s: float = 0

    @property
    def name(self) -> str:
        return f"{self.suite.name} ({self.suite.required_seeds} seeds)" if self.is_sample else self.suite.name

    def seeds(self, tree: str) -> range:
        """Each tree has its own seeds, which are the same on every machine."""
        first = int(hashlib.sha256(f"{tree} {self.suite.name}".encode()).hexdigest()[:7], 16)
        return range(first, first + (self.suite.required_seeds if self.is_sample else self.suite.seeds))

    def pending_seeds(self, result: Result) -> list[range]:
        seeds = self.seeds(result.tree)
        if self.duration_s:
            seeds = range(seeds.start, max(result.seeds, default=seeds.start - 1) + 1 + self.further_seeds(result))
        return ranges(set(seeds) - result.seeds)

    def further_seeds(self, result: Result) -> int:
        """How many seeds should fill the remaining time. A few seeds predict it poorly, so batches grow gradually."""
        if not result.seeds:
            return max(self.suite.required_seeds, 2)
        fitting = math.ceil((self.duration_s - result.seconds) * len(result.seeds) / max(result.seconds, 1))
        # The seed after the last one that passed may be the one that failed.
        return max(min(fitting, MAX_GROWTH * len(result.seeds)), int(result.result == FAILED))

    def has_passed(self, result: Result) -> bool:
        if not self.is_sample or self.pending_seeds(result):
            return result.result == PASSED
        # The final check of a run can fail although all of its seeds have passed. With further seeds, the failure is
        # that of a later run.
        return result.result != FAILED or len(result.seeds) > self.suite.required_seeds


def required_steps(suites: list[Suite]) -> list[Step]:
    return [Step(suite, not suite.is_required) for suite in suites if suite.is_required or suite.required_seeds]


def whole_step(suite: Suite, random_s: float) -> Step:
    share = 0 if not suite.seeds else VARIANT_SHARE if suite.is_variant else 1
    return Step(suite, duration_s=random_s * share)


def other_steps(suites: list[Suite], recorded: dict[str, Result], random_s: float) -> list[Step]:
    """Those that passed least recently come first."""
    steps = [whole_step(suite, random_s) for suite in suites if not suite.is_required]
    return sorted(steps, key=lambda step: recorded[step.suite.name].last_passed)


def on_tree(recorded: Result, tree: str) -> Result:
    """What a recorded result says about this tree."""
    if recorded.tree == tree:
        return recorded
    earlier_pass = recorded if recorded.result == PASSED else recorded.earlier_pass
    if earlier_pass and earlier_pass.tree == tree:
        return earlier_pass
    return Result(recorded.suite, tree=tree, last_passed=recorded.last_passed, earlier_pass=earlier_pass)


def fits(suite: Suite, recorded: Result, remaining_s: float) -> bool:
    """A suite that cannot resume does not start if its last run took longer than the remaining time."""
    return remaining_s > (0 if suite.resumes else recorded.seconds)


def after_run(step: Step, before: Result, succeeded: bool | None, seconds: float, now: str) -> Result:
    """`succeeded` is None after an interruption. `before` already includes the seeds that the run has passed."""
    result = replace(before, seconds=round(seconds) + (before.seconds if step.suite.resumes else 0))
    if succeeded is False:
        return replace(result, result=FAILED, failed_runs=before.failed_runs + 1)
    if succeeded and not step.is_sample and not step.pending_seeds(replace(result, result=PARTIAL)):
        return replace(result, result=PASSED, last_passed=now, earlier_pass=None)
    # Neither an interrupted run nor a sample that omits seeds of the failed run shows that the failure is gone.
    is_inconclusive = succeeded is None or len(before.seeds) > step.suite.required_seeds
    return replace(result, result=FAILED if is_inconclusive and before.result == FAILED else PARTIAL)
