"""The file of results, which has a line for the latest run of each suite, after one for an earlier pass, if any."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

PATH = "test_runner/qualification.tsv"
PASSED, FAILED, PARTIAL, NOT_RUN = "passed", "failed", "partial", "not run"
HEADER = "suite\tresult\tcommit\ttree\tparameters\tseeds\tseconds\tfailed_runs\tlast_passed"


@dataclass(frozen=True)
class Result:
    suite: str
    result: str = NOT_RUN
    commit: str = ""
    # A hash of the commit's files, without the file of results. The last two fields outlast a change of it.
    tree: str = ""
    parameters: str = ""
    # Those that have passed.
    seeds: frozenset[int] = frozenset()
    # Of all runs together if the suite resumes, and otherwise of the last one. Excludes the shared build.
    seconds: int = 0
    # A suite that passes after a failed run is flaky.
    failed_runs: int = 0
    # When the whole suite last passed on any commit, in UTC.
    last_passed: str = ""
    # That pass, unless it is this result. It has a line of its own.
    earlier_pass: Result | None = None


def ranges(numbers: Iterable[int]) -> list[range]:
    """Groups consecutive numbers."""
    found: list[range] = []
    for number in sorted(numbers):
        start = found.pop().start if found and found[-1].stop == number else number
        found.append(range(start, number + 1))
    return found


def format_seeds(seeds: Iterable[int]) -> str:
    return ",".join(f"{part[0]}-{part[-1]}" if len(part) > 1 else str(part[0]) for part in ranges(seeds))


def parse_seeds(text: str) -> frozenset[int]:
    bounds = (part.split("-") for part in text.split(",") if part)
    return frozenset(seed for ends in bounds for seed in range(int(ends[0]), int(ends[-1]) + 1))


def parse(text: str) -> dict[str, Result]:
    """Raises ValueError for a damaged file, such as one with merge conflicts."""
    results: dict[str, Result] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if line in (HEADER, ""):
            continue
        try:
            fields = ["" if field == "-" else field for field in line.split("\t")]
            suite, result, commit, tree, parameters, seeds, seconds, failed_runs, last_passed = fields
            earlier = results.get(suite)
            is_repeated = earlier is not None and (earlier.result != PASSED or result == PASSED)
            if result not in (PASSED, FAILED, PARTIAL, NOT_RUN) or is_repeated:
                raise ValueError("unknown result or repeated suite")
            numbers = parse_seeds(seeds), int(seconds), int(failed_runs)
        except ValueError as error:
            hint = "hint: resolve any merge conflict, or delete the line to run its suite again"
            raise ValueError(f"invalid line {number} in {PATH}: {error}\n{hint}") from error
        results[suite] = Result(suite, result, commit, tree, parameters, *numbers, last_passed, earlier)
    return results


def format_all(results: Iterable[Result]) -> str:
    def line(one: Result) -> str:
        fields = [one.suite, one.result, one.commit, one.tree, one.parameters, format_seeds(one.seeds)]
        return "\t".join(field or "-" for field in [*fields, str(one.seconds), str(one.failed_runs), one.last_passed])

    lines = [line(one) for result in results for one in (result.earlier_pass, result) if one]
    return "\n".join([HEADER, *lines, ""])
