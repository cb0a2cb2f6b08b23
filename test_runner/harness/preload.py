"""PostgreSQL with a library of a test's own in front of the system's: another clock, another name server."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

from harness.cluster import pg_manifest


def compile_library(folder: Path, source: str) -> Path:
    (folder / "preload.c").write_text(source)
    subprocess.run(["cc", "-shared", "-fPIC", "-o", folder / "preload.so", folder / "preload.c", "-ldl"], check=True)
    return folder / "preload.so"


def preloaded(folder: Path, source: str) -> str:
    """Compiles the C source in `folder`, and returns the manifest (OGEL_PG_MANIFEST) of a PostgreSQL that runs with it."""
    for path in [folder, *folder.parents][:-2]:  # its own user must get there
        path.chmod(path.stat().st_mode | 0o055)
    library = compile_library(folder, source)
    manifest = pg_manifest()
    real, changed = Path(manifest["patched"]), folder / "changed"
    shutil.copytree(real / "bin", changed / "bin", copy_function=lambda source, target: os.symlink(source, target))
    for path in real.iterdir():
        if path.name != "bin":
            (changed / path.name).symlink_to(path)
    postgres = changed / "bin" / "postgres"
    postgres.unlink()
    postgres.write_text(f'#!/bin/sh\nexec env LD_PRELOAD={library} {real}/bin/postgres "$@"\n')
    postgres.chmod(0o755)
    (folder / "pg-install.json").write_text(json.dumps(manifest | {"patched": str(changed)}))
    return str(folder / "pg-install.json")
