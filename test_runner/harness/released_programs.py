"""The programs of a released version, built once into the tests' cache from this repository's history."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from harness.cluster import ROOT
from harness.engine import cache_folder

RELEASED = "8e4254d"
LAST_RELEASE = "7b067bba"
# Its PostgreSQL is compiled without the profile, which changes its speed and takes most of the time.
PROFILE, WITHOUT = "can_profile() {", "can_profile() {\n\treturn 1"
# 0.1 prefers the distribution's newest PostgreSQL 17, to which its patches do not apply. Its fallback is 17.11.
NEWEST_SOURCE = 'fetch_source_package "$dir" "$uri" "$suite" && return'
# By default, the last release optimizes its Rust code less than its packages do, which would favor us in benchmarks.
AS_PACKAGED = "OPTIMISED=--config package/optimised.toml"
UNOPTIMIZED = "-Copt-level=0 -Cdebuginfo=0 -Cdebug-assertions=off"


def build(commit: str = RELEASED, *, is_optimized: bool = True) -> Path:
    """A checkout, with `out` beside it as `docker/collect` makes it. An optimized build takes half an hour."""
    checkout = cache_folder() / "released" / commit
    if not is_optimized and not (checkout / "out").exists():
        checkout = checkout.with_name(f"{commit}-unoptimized")
    if not (checkout / "out").exists():
        shutil.rmtree(checkout, ignore_errors=True)
        subprocess.run(["git", "clone", "-q", ROOT, checkout], check=True)
        subprocess.run(["git", "checkout", "-q", commit], cwd=checkout, check=True)
        script = checkout / "pgxn" / "lib" / "profile.sh"
        script.write_text(script.read_text().replace(PROFILE, WITHOUT))
        if commit == RELEASED:
            script = script.with_name("source.sh")
            script.write_text(script.read_text().replace(NEWEST_SOURCE, ":"))
        # MAKEFLAGS would pass on the variables of our own make's command line.
        ours = ("OGEL_PROFILE", "CARGO_TARGET_DIR", "MAKEFLAGS", "MAKELEVEL", "MFLAGS")
        env = {name: value for name, value in os.environ.items() if name not in ours}
        if not is_optimized:
            env["RUSTFLAGS"] = UNOPTIMIZED
            script = script.with_name("build.sh")
            script.write_text(re.sub("-O2( -g)?", "-O0", script.read_text()))
        subprocess.run(["make", "build", AS_PACKAGED], cwd=checkout, env=env, check=True)
        subprocess.run(["docker/collect", "unfinished"], cwd=checkout, env=env, check=True)
        (checkout / "unfinished").rename(checkout / "out")
        shutil.rmtree(checkout / "target")
    return checkout


def programs(commit: str = LAST_RELEASE, *, is_optimized: bool = True) -> Path:
    """The folder of its programs, whose `ogel` finds the PostgreSQL of the same release."""
    out = build(commit, is_optimized=is_optimized) / "out"
    (out / "pg-install.json").write_text(json.dumps({"patched": "pgsql", "template": "template.tar.zst"}))
    if (out / "pgsql-18").exists():
        version = subprocess.check_output([out / "pgsql-18/bin/pg_config", "--version"], text=True).split()[1]
        manifest = {"pg_version": version, "patched": "pgsql-18", "template": "template-18.tar.zst", "ext": "ext/18"}
        (out / "pg-install-18.json").write_text(json.dumps(manifest))
    return out / "bin"
