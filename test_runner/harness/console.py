"""What the tests of the console in a browser need."""

from __future__ import annotations

import os
import shutil

from harness.cluster import ROOT

CONSOLE = ROOT / "console"
CHROMIUM = os.environ.get("OGEL_CHROMIUM", "/usr/bin/chromium")
MISSING = [
    what
    for what, is_there in {
        "node": shutil.which("node"),
        "console/node_modules (`npm ci` in console/)": (CONSOLE / "node_modules/playwright-core").exists(),
        f"Chromium at {CHROMIUM} (OGEL_CHROMIUM names another place)": shutil.which(CHROMIUM),
    }.items()
    if not is_there
]
