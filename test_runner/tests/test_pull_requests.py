"""The workflow for pull requests is taken from its page, and run as GitHub does."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from harness.cluster import ROOT, Cluster, pg_bin

PAGE = ROOT / "docs" / "branches.md"


class Runner:
    """Carries out the steps of a job, each in a shell of its own."""

    def __init__(self, workflow: dict[str, Any], folder: Path, **known: str):
        self.workflow, self.folder, self.known = workflow, folder, known

    def fill(self, text: str) -> str:
        """Puts in what GitHub knows: `${{ vars.OGEL_API }}`."""
        return re.sub(r"\$\{\{ (.*?) \}\}", lambda found: self.known[found[1].replace(".", "_")], text)

    def run(self, job: str) -> str:
        told = self.folder / "env"
        told.write_text("")
        given = {name: self.fill(value) for name, value in self.workflow["env"].items()}
        path = f"{Path(pg_bin('psql')).parent}:{os.environ['PATH']}"
        said = ""
        for step in self.workflow["jobs"][job]["steps"]:
            if "run" not in step:
                continue
            later = dict(line.split("=", 1) for line in told.read_text().splitlines())
            env = os.environ | given | later | {"GITHUB_ENV": str(told), "PATH": path}
            command = ["bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", step["run"]]
            done = subprocess.run(command, cwd=self.folder, env=env, capture_output=True, text=True, timeout=120)
            assert done.returncode == 0, (step, done.stdout, done.stderr)
            said += done.stdout + done.stderr
        return said


def test_a_pull_request_has_a_database_as_long_as_it_is_open(cluster: Cluster, tmp_path: Path):
    project = cluster.ogel("project", "create", "shop")
    main = project["connection_string"]
    with psycopg.connect(main) as client:
        client.execute("CREATE TABLE goods AS SELECT 1 AS a")
    api = cluster.ogel("env")
    (block,) = re.findall(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)
    runner = Runner(
        yaml.safe_load(block),
        tmp_path,
        vars_OGEL_API=api["NEON_API_HOST"],
        vars_OGEL_PROJECT=project["project"]["id"],
        secrets_OGEL_API_KEY=cluster.ogel("key", "create", "github", "--right", "branches", "-p", "shop")["key"],
        github_event_number="42",
    )

    def branches() -> set[str]:
        return {branch["name"] for branch in cluster.ogel("branch", "list", "-p", "shop")["branches"]}

    (tmp_path / "migrations.sql").write_text("ALTER TABLE goods ADD COLUMN IF NOT EXISTS b int DEFAULT 2")
    said = runner.run("migrate")
    assert branches() == {"main", "pr-42"}
    url = (tmp_path / "env").read_text().strip().removeprefix("DATABASE_URL=")
    assert f"::add-mask::{url}" in said
    with psycopg.connect(url) as client:
        assert client.execute("SELECT * FROM goods").fetchall() == [(1, 2)]
    with psycopg.connect(main) as client:
        assert client.execute("SELECT * FROM goods").fetchall() == [(1,)], "the migration ran in main"
    # A push, then the end, which GitHub may tell twice.
    runner.run("migrate")
    for wrong in ({"secrets_OGEL_API_KEY": "wrong"}, {"vars_OGEL_PROJECT": "wrong"}):
        with pytest.raises(AssertionError, match=r"returned error: 40[134]"):
            Runner(runner.workflow, tmp_path, **runner.known | wrong).run("delete")
    assert branches() == {"main", "pr-42"}
    for _ in range(2):
        runner.run("delete")
        assert branches() == {"main"}
