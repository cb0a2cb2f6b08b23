"""What the mutation suites share: the description of a mutation, the command line, and temporary source edits."""

from __future__ import annotations

import argparse
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from harness.cluster import ROOT


@dataclass(frozen=True)
class Mutation:
    """In `file`, `instead` replaces `rule`. `test` is part of the name of the test that must then fail."""

    hazard: str
    name: str
    file: str
    rule: str
    instead: str
    test: str


def choose(mutations: list[Mutation], description: str | None) -> list[Mutation]:
    """Returns the mutations that the command line selects."""
    parser = argparse.ArgumentParser(description=description)
    example = mutations[0].hazard
    parser.add_argument("rules", nargs="*", help=f"hazards such as {example}, or parts of test names [default: all]")
    rules = parser.parse_args().rules
    if unknown := set(rules) - {word for one in mutations for word in (one.hazard, one.test)}:
        parser.error(f"no mutation matches {' '.join(sorted(unknown))}")
    return [one for one in mutations if not rules or one.hazard in rules or one.test in rules]


def locate(mutation: Mutation, source: str) -> tuple[int, int]:
    """Returns the span of the rule's expression. Whitespace is ignored, so reformatting does not affect it."""
    parts = re.split(r"\[\[|\]\]", mutation.rule) if "[[" in mutation.rule else ["", mutation.rule, ""]
    before, rule, after = (r"\s*".join(map(re.escape, "".join(part.split()))) for part in parts)
    found = list(re.finditer(rf"{before}\s*({rule})\s*{after}", source))
    if len(found) != 1:
        sys.exit(f"{mutation.file} contains {mutation.rule!r} {len(found)} times: update the mutation")
    return found[0].span(1)


def with_switches(mutations: list[Mutation], selected: str) -> dict[Path, str]:
    """`selected` is Rust code that ends with a `Result` of the name of the active mutation."""
    sources = {}
    for file in {one.file for one in mutations}:
        source = (ROOT / file).read_text()
        spans = {locate(one, source): one for one in mutations if one.file == file}
        for (start, end), mutation in sorted(spans.items(), reverse=True):
            rule = source[start:end]
            is_on = f'{selected}.is_ok_and(|name| name == "{mutation.name}")'
            switch = f"(if {is_on} {{ {mutation.instead.replace('$', rule)} }} else {{ {rule} }})"
            source = source[:start] + switch + source[end:]
        sources[ROOT / file] = "#![allow(unused_parens)] " + source
    return sources


@contextmanager
def rewritten(sources: dict[Path, str]) -> Iterator[None]:
    """Replaces the contents of files, and restores them even if the process is told to terminate."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    originals = {path: path.read_text() for path in sources}
    try:
        for path, text in sources.items():
            path.write_text(text)
        yield
    finally:
        for path, text in originals.items():
            path.write_text(text)


def report(results: Iterator[tuple[Mutation, bool]]) -> int:
    """Prints whether each mutation was caught, and returns the exit status."""
    outcomes = []
    for mutation, caught in results:
        outcomes.append(caught)
        print(f"{'caught' if caught else 'MISSED'} {mutation.hazard}: {mutation.name}", flush=True)
    print(f"{sum(outcomes)} of {len(outcomes)} are caught")
    return 0 if all(outcomes) else 1
