"""`pgxn/pg newer` reports a minor release that the distribution does not have yet."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from harness.cluster import ROOT


@pytest.mark.parametrize(
    ("listed", "upstream", "status"), [("18.1", "18.1", 0), ("18.2", "18.1", 3), ("18.1", "18.2", 3)]
)
def test_a_lagging_distribution_hides_no_release(tmp_path: Path, listed: str, upstream: str, status: int) -> None:
    pgxn = Path(shutil.copytree(ROOT / "pgxn", tmp_path / "pgxn"))
    (pgxn / "patches/18/version").write_text("18.1\n")
    (pgxn / "versions").write_text(f"{listed} 2026-01-01 1\n")
    (pgxn / "source-package").write_text("#!/bin/sh\necho 18.1\n")
    (tmp_path / "curl").write_text(f'#!/bin/sh\necho "$*" | grep -qF /v{upstream}/\n')
    (tmp_path / "curl").chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "OGEL_CACHE_DIR": str(tmp_path / "cache")}
    assert subprocess.run([pgxn / "pg", "newer"], env=env).returncode == status


def test_the_readme_names_each_missing_security_release() -> None:
    releases = [line.split() for line in (ROOT / "pgxn/versions").read_text().splitlines() if not line.startswith("#")]
    for file in ROOT.glob("pgxn/patches/*/version"):
        newest, _, fixes, *_ = next(one for one in releases if one[0].startswith(f"{file.parent.name}."))
        if newest != file.read_text().strip() and int(fixes):
            assert newest in (ROOT / "README.md").read_text()
