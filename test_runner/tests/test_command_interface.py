"""The grammar of `ogel`: released commands, `--project` and `--branch`, help, and errors for scripts."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import reference
from harness.cluster import RELEASE, Cluster
from test_login import Person


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    """With a project `shop`, whose table `t` contains the name of its branch: main or dev."""
    cluster = module_cluster.up()
    for command, branch in (
        (["project", "create", "shop"], "main"),
        (["branch", "create", "dev", "-p", "shop"], "dev"),
    ):
        with psycopg.connect(cluster.ogel(*command)["connection_string"]) as connection:
            connection.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT '{branch}' AS name".encode())
    return cluster


def without_cluster(directory: Path, *words: str) -> subprocess.CompletedProcess[str]:
    command: list[str | Path] = [RELEASE / "ogel", *words]
    return subprocess.run(command, env={}, cwd=directory, input="", capture_output=True, text=True, timeout=60)


def error_of(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    assert done.stdout == ""
    error: dict[str, Any] = json.loads(done.stderr.splitlines()[-1])
    assert error.keys() == {"code", "message", "hints"} and error["message"]
    return error


def test_every_released_command_and_option_is_accepted(tmp_path: Path) -> None:
    """`--help` takes effect only after the words before it have been parsed."""
    assert without_cluster(tmp_path, "branch", "delete", "x", "--no-such-option", "--help").returncode == 2
    lines = Path(__file__).with_name("released_commands.txt").read_text().splitlines()
    results = {line: without_cluster(tmp_path, *line.split(), "--help") for line in lines if not line.startswith("#")}
    assert len(results) > 250
    assert {line: done.stderr for line, done in results.items() if done.returncode != 0} == {}


def test_help_lists_commands_by_task_without_those_for_tests(tmp_path: Path) -> None:
    text = without_cluster(tmp_path, "--help").stdout
    groups = {
        name: re.findall(r"^  (\w\S*)", body, re.M) for name, body in re.findall(r"^(.+):\n((?: .*\n)+)", text, re.M)
    }
    assert {"backup", "restore"} <= set(groups["Backup and migration"]) and groups["Cluster"][0] == "up"
    assert max(map(len, groups.values())) <= 10
    assert not {"chaos", "create-timeline"} & set(reference.read_help("ogel").subcommands)


def test_project_and_branch_are_options_everywhere(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    for line, expected in {
        "psql -p shop --branch dev -Atc": "dev",
        "-p shop -b dev psql -Atc": "dev",
        "psql -X --branch=dev --project shop -Atc": "dev",
        "psql -p shop -b shop -Atc": "main",
        "exec -p shop -b dev psql -b -Atc": "dev",
        "exec dev -p shop psql -Atc": "dev",
    }.items():
        done = cluster.run(*line.split(), "TABLE t")
        assert done.stdout == f"{expected}\n", done
    assert cluster.run("-p", "shop", "branch", "-p", "main", "list").returncode == 2
    url = cluster.ogel("url", "dev", "-p", "shop")
    assert cluster.ogel("url", "-b", "dev", "-p", "shop") == cluster.ogel("--project=shop", "-bdev", "url") == url
    assert cluster.ogel("compute", "-p", "shop", "--branch", "dev", "status")["branch"] == "dev"
    assert cluster.ogel("branch", "unprotect", "--branch", "dev", "-p", "shop")["branch"] == "dev"
    assert cluster.ogel("-p", "shop", "project", "limits", "--computes", "7")["computes_awake"] == 7
    for line in ("url main --branch dev", "diff -b dev @now", "status -p shop", "project delete --yes"):
        assert cluster.run(*line.split()).returncode == 2, line
    assert cluster.run("psql", "main", "--branch", "dev").returncode == 1

    monkeypatch.setenv("OGEL_PROJECT", "shop")
    assert cluster.ogel("project", "limits")["computes_awake"] == 7
    assert "computes_awake" not in cluster.ogel("project", "limits", "main")
    for line, level in (("set shop --branch dev hot", "hot"), ("set warm -b dev", "warm"), ("show", "warm")):
        tiers = cluster.ogel("tier", *line.split())
        assert [(one["branch"], one["awake_level"]) for one in tiers if one["is_set"]] == [("dev", level)]


def test_errors_are_json_with_a_code(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for line, status, code in [
        ("brnch", 2, "USAGE"),
        ("branch", 2, "USAGE"),
        ("up --port x", 2, "USAGE"),
        ("url -p nowhere", 1, "NOT_FOUND"),
        ("url nowhere", 1, "NOT_FOUND"),
        ("branch create dev -p shop", 1, "ALREADY_EXISTS"),
        ("branch delete main -p shop", 1, "NOT_ALLOWED"),
        ("project delete shop", 1, "CONFIRMATION_REQUIRED"),
        ("backup create", 1, "FAILED"),
    ]:
        done = cluster.run(*line.split(), "--json")
        assert (done.returncode, error_of(done)["code"]) == (status, code), line
        assert cluster.run(*line.split()).returncode == status
    error = error_of(without_cluster(tmp_path, "--json", "branch", "list"))
    assert error["code"] == "NO_CLUSTER" and "`ogel up`" in error["hints"][0]
    # The error of a service's tool.
    (tmp_path / "file").touch()
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/file")
    done = cluster.run("--json", "backup", "list")
    assert (done.returncode, error_of(done)["code"]) == (2, "FAILED")


@pytest.mark.slow
def test_a_restricted_key_gets_advice_that_works(cluster: Cluster, tmp_path: Path) -> None:
    def run(level: str, *words: str) -> subprocess.CompletedProcess[str]:
        return Person(tmp_path).run(*words, OGEL_API=cluster.ogel("env")["NEON_API_HOST"], OGEL_API_KEY=keys[level])

    keys = {level: cluster.ogel("key", "create", level, "--permission", level)["key"] for level in ("read", "branches")}
    error = error_of(run("read", "--json", "psql", "dev", "-p", "shop"))
    (advice,) = re.findall(r"`ogel (.*?)`", error["hints"][0])
    assert error["code"] == "FORBIDDEN" and run("read", *advice.split(), "-Atc", "TABLE t").stdout == "dev\n"
    assert "warning" in run("branches", "branch", "create", "shared", "-p", "shop", "--parent-passwords").stderr
    assert "warning" not in run("branches", "branch", "create", "own", "-p", "shop").stderr


@pytest.mark.slow
@pytest.mark.parametrize("project", ["main", "shop"])
def test_the_preserved_state_of_a_deleted_branch_stays_below_its_parent(cluster: Cluster, project: str) -> None:
    for verb in ("create", "reset", "delete"):
        cluster.ogel("branch", verb, "pr-1", "-p", project)
    assert "\n  pr-1-before-1 " in cluster.run("branch", "list", "-p", project).stdout


def test_backups_have_their_own_command(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/backups")
    cluster.ogel("backup", "create", "--verify")
    assert cluster.ogel("backup", "list") == cluster.ogel("store", "copies") != []
    assert cluster.ogel("backup", "prune", "--dry-run") == cluster.ogel("store", "prune", "--dry-run")
    assert {project["name"] for project in cluster.ogel("backup", "test")["projects"]} == {"main", "shop"}
