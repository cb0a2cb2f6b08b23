"""Reads `local-project.txt`, the list of test files that use the local project."""

import re

from harness.cluster import ROOT

_TEXT = re.sub("#.*", "", (ROOT / "test_runner/local-project.txt").read_text())
# File names. The clusters of the first set have no authentication, encryption or levels.
PLAIN_FILES, MIXED_FILES, FILES_WITHOUT_AUTH = (
    {f"test_{name}.py" for name in part.split()} for part in _TEXT.split("---")
)
