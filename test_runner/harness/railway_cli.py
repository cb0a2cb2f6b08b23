"""A mock of Railway's CLI, which evaluates the real .railway/railway.ts and applies it to the mock platform.

As with the real CLI, a plan deletes undeclared services and variables but no volumes, `apply --yes` refuses a
destructive plan, a changed service or variable causes a deployment, and the plan's JSON omits volume attachments.
The SDK checks the CLI's version, and the platform does not store default values. A named partial deletes only the
services that it has claimed, and cannot take over those of another owner. Sealed variables are listed as null. As
reported of Railway, `preserve()` fails for a variable that does not exist.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from harness.cluster import RELEASE, ROOT
from harness.engine import cache_folder
from harness.railway_mock import Railway, Response

PROJECT = ROOT / ".railway"
FIELDS = ("source", "build", "deploy", "networking", "config")
DEPLOY_DEFAULTS = {"sleepApplication": False, "overlapSeconds": 0}
CLIENT = """#!{python} -IS
import json, os, sys, urllib.request
request = json.dumps([sys.argv[1:], os.environ.get("OGEL_RAILWAY_SETTINGS"), os.environ.get("_", "")]).encode()
status, output = json.load(urllib.request.build_opener(urllib.request.ProxyHandler({{}})).open("{url}", request))
print(output, file=sys.stderr if status else sys.stdout)
sys.exit(status)
"""

Resources = dict[str, dict[str, Any]]


@cache
def packages() -> Path:
    """The pinned packages, fetched once into the tests' cache."""
    if not shutil.which("node") or not shutil.which("npm"):
        pytest.skip("node and npm are not installed")
    folder = cache_folder() / f"railway-{sha256((PROJECT / 'package.json').read_bytes()).hexdigest()[:16]}"
    folder.mkdir(parents=True, exist_ok=True)
    # Tests run in parallel, and only one of them may install.
    with (folder / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / ".complete").exists():
            shutil.rmtree(folder / "node_modules", ignore_errors=True)
            shutil.copy(PROJECT / "package.json", folder)
            command = ["npm", "install", "--no-audit", "--no-fund", "--no-package-lock"]
            done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=200)
            assert done.returncode == 0, f"could not install the packages of .railway: {done.stderr[-2000:]}"
            (folder / ".complete").touch()
    return folder


def copy_project(checkout: Path) -> Path:
    """Copies .railway into `checkout`, with its packages installed."""
    project = checkout / ".railway"
    shutil.copytree(PROJECT, project, ignore=shutil.ignore_patterns("node_modules"))
    (project / "node_modules").symlink_to(packages() / "node_modules")
    return project


@cache
def _evaluate(project: Path, _source: str, settings: str, cli_path: str, program: str) -> str:
    env = {"PATH": cli_path or os.environ["PATH"], "OGEL_RAILWAY_SETTINGS": settings, "_": program}
    command = ["node", "evaluate.mjs", *(["--as-cli"] if cli_path else [])]
    done = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, timeout=60)
    if done.returncode != 0:
        raise ValueError(done.stderr)
    return done.stdout


def evaluate(project: Path, settings: str, cli_path: str = "", program: str = "") -> dict[str, Any]:
    """With the CLI's PATH and its variable `_`, evaluates the file as the CLI does."""
    return json.loads(_evaluate(project, (project / "railway.ts").read_text(), settings, cli_path, program))


def without_defaults(resource: dict[str, Any]) -> dict[str, Any]:
    if "deploy" not in resource:
        return resource
    return resource | {
        "deploy": dict(item for item in resource["deploy"].items() if item not in DEPLOY_DEFAULTS.items())
    }


class RailwayCli:
    """`env` makes the mock the `railway` command for scripts that run in `checkout`."""

    def __init__(self, platform: Railway, checkout: Path) -> None:
        self.platform, self.checkout, self.project = platform, checkout, copy_project(checkout)
        self.version = "5.90.6"
        # The partial that owns each resource; "*" is a file without one.
        self.owners: dict[str, str] = {}
        self.refuses_empty_preserve = True
        self.sealed: set[str] = set()
        self.commands: list[list[str]] = []
        # Each of these subcommands is refused once.
        self.rate_limited: set[str] = set()
        platform.routes["/cli"] = self._respond
        commands = checkout / "bin"
        commands.mkdir()
        # The packages are installed already, and npm must not change the shared cache.
        scripts = {"railway": CLIENT.format(python=sys.executable, url=platform.url("/cli")), "npm": "#!/bin/sh\n"}
        for name, text in scripts.items():
            (commands / name).write_text(text)
            (commands / name).chmod(0o755)
        self.env = {"PATH": f"{commands}:{RELEASE}:{os.environ['PATH']}"}

    def _respond(self, request: Any, _token: str | None) -> Response:
        try:
            output = self.run(*request)
            return 200, {}, [0, output if isinstance(output, str) else json.dumps(output)]
        except (ValueError, KeyError) as error:
            return 200, {}, [1, repr(error)]

    def run(self, args: list[str], settings: str | None = None, program: str = "") -> Any:
        platform = self.platform
        self.commands.append(args)
        if (subcommand := " ".join(args[:2])) in self.rate_limited:
            self.rate_limited.remove(subcommand)
            raise ValueError("You are being ratelimited. Please try again later")
        match args:
            case ["--version"]:
                return f"railway {self.version}"
            case ["login"] | ["init", "--name", _]:
                return ""
            case ["config", "plan", "--json"]:
                wanted, changes = self._plan(settings or "", program)
                return {
                    "changeSet": {"changes": [{"summary": text, "severity": kind} for _, text, kind in changes]},
                    "currentGraph": self._graph(platform.resources),
                    "desiredGraph": self._graph(wanted),
                }
            case ["config", "apply", "--yes"]:
                wanted, changes = self._plan(settings or "", program)
                if any(kind == "destructive" for *_, kind in changes):
                    raise ValueError("destructive changes require --confirm-destructive")
                platform.resources |= {name: without_defaults(resource) for name, resource in wanted.items()}
                self.owners |= dict.fromkeys(wanted, self._partial(settings or "", program))
                changed = {name for name, *_ in changes}
                platform.deploy(name for name in wanted if name in changed and wanted[name]["type"] == "service")
                return ""
            case ["variable", "list", "--service", service, "--json"]:
                variables = platform.variables(service).items()
                return {name: None if name in self.sealed else value for name, value in variables}
            case ["variable", "set", "--service", service, *rest]:
                platform.resources[service]["variables"] |= dict(pair.split("=", 1) for pair in rest if "=" in pair)
                platform.deploy([] if "--skip-deploys" in rest else [service])
                return ""
            case ["deployment", "list", "--service", service, "--limit", limit, "--json"]:
                history = platform.history(platform.resources[service]["name"])
                return [{"id": one.id, "status": one.status} for one in history[: int(limit)]]
            case ["redeploy", "--service", service, "--yes"]:
                platform.deploy([platform.resources[service]["name"]])
                return ""
        raise ValueError(f"the mock has no command {args}")

    @staticmethod
    def _graph(resources: Resources) -> dict[str, Any]:
        def masked(resource: dict[str, Any]) -> dict[str, Any]:
            variables = {name: {"type": "preserve"} for name in resource["variables"]}
            fields = {field: resource.get(field) for field in ("name", "type", *FIELDS)}
            return fields | {"variables": variables or None}

        return {"resources": [masked(resource) for resource in resources.values()]}

    def _partial(self, settings: str, program: str) -> str:
        return evaluate(self.project, settings, self.env["PATH"], program)["partial"] or "*"

    def _plan(self, settings: str, program: str) -> tuple[Resources, list[tuple[str, str, str]]]:
        """The declared resources, and the changes as (resource, summary, severity)."""
        live = self.platform.resources
        graph = evaluate(self.project, settings, self.env["PATH"], program)
        wanted = {resource["name"]: resource for resource in graph["resources"]}
        changes, partial = [], self._partial(settings, program)
        if partial == "*" and set(self.owners.values()) - {"*"}:
            raise ValueError("This environment already has named IaC partials.")
        for name, resource in wanted.items():
            if self.owners.get(name, partial) != partial:
                raise ValueError(f'Cannot manage "{name}": already managed by partial "{self.owners[name]}".')
            before = live.get(name, {}).get("variables", {})
            declared = resource.get("variables", {}).items()
            after = {key: one.get("value", before.get(key)) for key, one in declared}
            if None in after.values() and self.refuses_empty_preserve:
                raise ValueError("Invalid RailwayChangeSet patch")
            resource["variables"] = after = {key: value for key, value in after.items() if value is not None}
            if name not in live:
                changes.append((name, f"Create {resource['type']} {name}", "safe"))
                continue
            changes += [(name, f"Set variable {name}.{key}", "safe") for key in after if after[key] != before.get(key)]
            changes += [(name, f"Delete variable {name}.{key}", "destructive") for key in before.keys() - after.keys()]
            for field in (field for field in FIELDS if resource.get(field) != live[name].get(field)):
                old, new = live[name].get(field, {}), resource.get(field, {})
                loses_data = field == "config" and (old["region"] != new["region"] or old["sizeMB"] > new["sizeMB"])
                changes.append((name, f"Update {name} {field}", "destructive" if loses_data else "safe"))
            if live[name].get("volumeAttachments", {}).keys() - resource.get("volumeAttachments", {}).keys():
                changes.append((name, f"Update {name} volumeAttachments", "destructive"))
        owned = {name for name in live if partial in ("*", self.owners.get(name))}
        undeclared = (name for name in owned - wanted.keys() if live[name]["type"] == "service")
        return wanted, changes + [(name, f"Delete service {name}", "destructive") for name in undeclared]
