"""A fresh clone in CI compiles no external crate that an earlier run has compiled."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from harness.cluster import ROOT

FILES = {
    "Cargo.toml": '[package]\nname = "own"\nedition = "2024"\n[dependencies]\ncfg-if = "1"\n'
    '[profile.checked]\ninherits = "dev"\n',
    "src/lib.rs": "",
    ".cargo/config.toml": "",
    "kubernetes/controller/Cargo.lock": "",
}


def test_another_clone_compiles_only_its_own_crates(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "CARGO_TARGET_DIR"}
    environment["OGEL_CACHE_DIR"] = str(tmp_path / "cache")

    def run(clone: Path, *command: str | Path) -> str:
        return subprocess.check_output(command, cwd=clone, env=environment, text=True)

    def compiled(clone: Path) -> set[str]:
        run(clone, sys.executable, ROOT / "test_runner/dependency_cache.py", "restore")
        messages = run(clone, "cargo", "build", "--offline", "--profile=checked", "--message-format=json")
        run(clone, sys.executable, ROOT / "test_runner/dependency_cache.py", "save")
        return {one["target"]["name"] for one in map(json.loads, messages.splitlines()) if one.get("fresh") is False}

    first, second = tmp_path / "first", tmp_path / "second"
    for name, content in FILES.items():
        (first / name).parent.mkdir(parents=True, exist_ok=True)
        (first / name).write_text(content)
    # The copy keeps the modification times, so Cargo would take a cached build of these sources for current.
    shutil.copytree(first, second)
    assert compiled(first) == {"cfg_if", "own"}
    assert compiled(second) == {"own"}
