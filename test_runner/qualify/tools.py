"""Installs what a suite needs in addition to the packages of .ci/run."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from qualify.suites import Suite


class MissingTool(Exception):
    pass


def is_installed(package: str) -> bool:
    query = ["dpkg-query", "--show", "--showformat=${db:Status-Status}", package]
    return subprocess.run(query, capture_output=True, text=True).stdout == "installed"


def installation_commands(suite: Suite, tools: Path) -> list[list[str]]:
    """Programs that Debian lacks are installed into `tools`, whose `bin` must be in the suite's PATH."""
    commands = []
    if suite.packages and not shutil.which("dpkg-query"):
        raise MissingTool(f"could not install {', '.join(suite.packages)}: the suite needs Debian or Ubuntu")
    if missing := [package for package in suite.packages if not is_installed(package)]:
        apt = [*([] if os.geteuid() == 0 else ["sudo"]), "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q"]
        commands += [[*apt, "update"], [*apt, "install", "-y", "--no-install-recommends", *missing]]
    if suite.needs_helm and not shutil.which("helm") and not (tools / "bin/helm").exists():
        if not shutil.which("micromamba"):
            raise MissingTool("could not install Helm\nhint: install helm, or micromamba to fetch it")
        commands.append(["micromamba", "create", "-qy", "-p", str(tools), "-c", "conda-forge", "kubernetes-helm"])
    if suite.needs_console:
        commands.append(["make", "console/node_modules/.package-lock.json"])
    return commands
