"""Each entry of `docs/hazards.md` cites a test that CI runs."""

from __future__ import annotations

import importlib
import re
from pathlib import Path
from typing import Any

from harness.cluster import ROOT
from test_hazard_list import ENTRIES

# Its test needs a major upgrade, which takes too long for CI.
NIGHTLY_ONLY = ["R8"]


def is_excluded(marks: Any) -> bool:
    """Whether `make test-cluster` omits a test with these marks, or all of its parameter sets."""
    return any(
        mark.name in ("heavy", "slow")
        or (mark.name == "parametrize" and all(is_excluded(getattr(one, "marks", [])) for one in mark.args[1]))
        for mark in (marks if isinstance(marks, list | tuple) else [marks])
    )


def runs_in_ci(test: str) -> bool:
    path, _, name = test.partition("::")
    if path.endswith(".rs"):
        return not re.search(rf"#\[ignore.*\n(\s*#.*\n)*.*\bfn {name}\b", (ROOT / path).read_text())
    if not path.startswith("test_runner/tests/"):
        return False
    module = importlib.import_module(Path(path).stem)
    return not any(is_excluded(getattr(marked, "pytestmark", [])) for marked in (module, getattr(module, name)))


def test_every_hazard_has_a_test_in_ci() -> None:
    cited = {number: re.findall(r"`(.*?)`", text.partition("- Proven by:")[2]) for number, text in ENTRIES.items()}
    assert len(cited) > 100
    assert [number for number, tests in cited.items() if not any(map(runs_in_ci, tests))] == NIGHTLY_ONLY
