"""What commands report about branches, and what they leave in the audit log."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
from datetime import datetime
from pathlib import Path

from harness.cluster import RELEASE
from harness.project import Project
from test_resets import two_rows


def test_the_last_commit_precedes_the_target(project: Project) -> None:
    first, second = two_rows(project)
    # The new passwords are a commit on the new branch.
    created = project.ogel("branch", "create", "then", "--at", second, "--own-passwords")
    last_commit = created["newest_commit"]
    assert datetime.fromisoformat(first) < datetime.fromisoformat(last_commit) < datetime.fromisoformat(second)
    reported = project.run("branch", "reset", "main", "--to", second).stdout
    assert f"was reset to {second[:19]}" in reported and f"(last commit at {last_commit})" in reported, reported


def test_a_deletion_can_be_repeated(project: Project) -> None:
    project.api.ask("POST", f"/projects/{project.id}/branches", {"branch": {"name": "dev"}})
    assert project.ogel("branch", "delete", "dev", "--if-exists")["deleted"]
    assert project.ogel("branch", "delete", "dev", "--if-exists") == {"branch": "dev", "exists": False}
    assert project.run("branch", "delete", "dev").returncode == 1
    assert project.run("branch", "delete", "main", "--if-exists").returncode == 1, "other failures remain"


def test_status_leaves_no_refusal_in_the_audit_log(project: Project) -> None:
    project.cluster.ogel("status")
    refused = project.cluster.ogel("audit", "--refused", "--limit", "9999")["entries"]
    assert [entry for entry in refused if entry["key"] == "proxy"] == []


def test_a_remote_export_names_the_command_for_the_server(project: Project, tmp_path: Path) -> None:
    env = os.environ | {"OGEL_API": project.api.url.removesuffix("/api/v2"), "OGEL_API_KEY": project.api.key}
    command = [str(RELEASE / "ogel"), "--json", "export", "-p", project.name, "main", "my copy", "--jobs=2"]
    done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True)
    advised = shlex.split(json.loads(done.stderr)["message"].splitlines()[-1])
    assert advised == ["ogel", "--dir", "DIRECTORY", "export", "-p", project.id, "main", "my copy", "--jobs=2"]
