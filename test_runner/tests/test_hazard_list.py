"""`docs/hazards.md`: whoever meets a number in the code finds what it means, where the rule is kept and what shows that it is."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]
ENTRIES = dict(re.findall(r"^### ([FGHMR]\d+)\. .*\n((?:(?!##).*\n)+)", (ROOT / "docs/hazards.md").read_text() + "\n", re.M))


def test_every_number_is_explained():
    found = subprocess.run(["git", "grep", "-hIoP", r"\bH[1-9][0-9]{0,2}\b"], cwd=ROOT, capture_output=True, text=True, check=True)
    assert set(found.stdout.split()) - set(ENTRIES) == set()
    for series in "FGHMR":
        numbers = [int(name[1:]) for name in ENTRIES if name[0] == series]
        assert numbers == list(range(1, len(numbers) + 1))


def test_every_rule_is_kept_and_proven():
    for number, text in ENTRIES.items():
        lines = dict(re.findall(r"^- ([\w ]+): (.*)$", text, re.M))
        assert {"Rule", "Kept in", "Proven by"} <= set(lines), number
        for place in re.findall(r"`(.*?)`", lines["Kept in"]):
            assert (ROOT / place).is_file(), f"{number}: {place}"
        for test in re.findall(r"`(.*?)`", lines["Proven by"]):
            path, _, name = test.partition("::")
            assert re.search(rf"\b(fn|def) {name}\b", (ROOT / path).read_text()), f"{number}: {test}"
