"""Keeps the compiled external crates of `make test` outside the checkout, so that a fresh clone reuses them.

`restore` fills a missing target directory, and `save` records one. Cargo decides what it can reuse, so an outdated
entry only costs time.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

# Each directory of compiled crates below the target directory, with the lock file of its workspace.
PROFILES = {"checked": "Cargo.lock", "kubernetes/debug": "kubernetes/controller/Cargo.lock"}
SETTINGS = ["Cargo.toml", ".cargo/config.toml"]


def cache_directory() -> Path:
    own = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ogelbase"
    return Path(os.environ.get("OGEL_CACHE_DIR") or ("/var/cache/ogelbase" if os.getuid() == 0 else own)) / "crates"


def key() -> str:
    digest = hashlib.sha256(subprocess.run(["rustc", "-vV"], capture_output=True, check=True).stdout)
    for name in [*PROFILES.values(), *SETTINGS]:
        digest.update(Path(name).read_bytes())
    return digest.hexdigest()[:16]


def external_crates(profile: Path, lock_file: Path) -> list[Path]:
    """The build directories of the crates that come from a registry."""
    external = set(re.findall(r'^name = "(.+)"\nversion = .*\nsource = ', lock_file.read_text(), re.MULTILINE))
    return [path for path in profile.glob("build/*") if path.name in external]


def copy(source: Path, destination: Path) -> None:
    """Keeps the modification times, which Cargo compares."""
    shutil.copytree(source, destination, symlinks=True)


def save(target: Path) -> None:
    cache = cache_directory()
    entry = cache / key()
    if entry.exists():
        return
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache, prefix=".") as staging:
        for profile, lock_file in PROFILES.items():
            for path in external_crates(target / profile, Path(lock_file)):
                copy(path, Path(staging, "new") / path.relative_to(target))
        for earlier in cache.glob("[!.]*"):
            earlier.rename(Path(staging, earlier.name))
        Path(staging, "new").rename(entry)


def restore(target: Path) -> None:
    # The entry of another lock file still has most of the crates.
    entry = next(cache_directory().glob("[!.]*"), None)
    if entry is None or target.exists():
        return
    with tempfile.TemporaryDirectory(dir=target.parent, prefix=".crates-") as staging:
        copy(entry, Path(staging, "new"))
        Path(staging, "new").rename(target)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["restore", "save"])
    action = {"restore": restore, "save": save}[parser.parse_args().action]
    action(Path(os.environ.get("CARGO_TARGET_DIR") or "target").absolute())
