"""The server log across restarts: its budget, time ranges, downloads, and its deletion."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.cluster import wait_until
from harness.keys import create_key
from harness.project import MakeProject, Project


def fail(project: Project, statement: str) -> None:
    with pytest.raises(psycopg.ProgrammingError):
        project.sql(statement)


def fill_log(project: Project, kilobytes: int) -> None:
    with project.connect() as connection:
        connection.execute("SET log_min_duration_statement = 0")
        for _ in range(kilobytes // 10):
            connection.execute(f"SELECT '{'x' * 10_000}'", prepare=False)


def errors(project: Project, *options: str) -> list[str]:
    """Leaves out other roles: on a busy machine, the supervisor's queries for metrics can time out."""
    logged = project.ogel("server-log", "--errors", *options)["entries"]
    entries = [entry for entry in logged if f" {project.name}@" in entry["prefix"]]
    return [entry["details"][-1].removeprefix("STATEMENT:  ") for entry in entries if entry["severity"] == "ERROR"]


def now(project: Project) -> str:
    return str(project.sql("SELECT clock_timestamp()")[0][0].isoformat())


def retained(project: Project) -> Path:
    return project.cluster.dir / "host/server-logs" / project.endpoint()


def test_g3_the_log_survives_a_restart_and_is_downloaded_redacted(make_project: MakeProject, tmp_path: Path) -> None:
    project = make_project(log_timezone="Europe/Berlin")
    fail(project, "TABLE first")
    since = now(project)
    fail(project, "ALTER ROLE missing\nPASSWORD 'hunter2'")
    fill_log(project, 600)
    until = now(project)
    project.ogel("compute", "restart")
    fail(project, "TABLE last")
    redacted = "ALTER ROLE missing\nPASSWORD [redacted]"
    assert errors(project) == ["TABLE first", redacted, "TABLE last"]
    assert errors(project, "--since", since, "--until", until) == [redacted]
    assert project.run("server-log", "--since", until, "--until", since).returncode == 1

    file = tmp_path / "postgres.log"
    assert project.run("server-log", "--since", since, "--download", str(file)).returncode == 0
    text = file.read_text()
    assert [part in text for part in ("TABLE first", "hunter2", "\n\tPASSWORD", "TABLE last")] == [False] * 2 + [
        True
    ] * 2
    assert (text.count("x" * 10_000), file.stat().st_mode & 0o777) == (60, 0o600)
    assert project.run("server-log", "--download", str(file)).returncode == 1 and file.read_text() == text

    key = create_key(project.api, f"reader-{project.name}", "--permission", "branches")
    assert key.send("GET", f"/ogel/v1{project.endpoint_path()}/server-log/download")[0] == 403
    audited = project.cluster.ogel("audit", "-p", project.name)["entries"]
    assert {entry["status"] for entry in audited if entry["action"].endswith("/download")} == {200, 403}


def test_g4_a_purge_deletes_the_log_but_a_deletion_does_not(make_project: MakeProject) -> None:
    project = make_project()
    directories = {}
    for branch in ("deleted", "purged"):
        project.ogel("branch", "create", branch)
        project.sql("SELECT", branch=branch)
        directories[branch] = retained(project).with_name(project.endpoint(branch))
        project.ogel("branch", "delete", branch, "--yes")
    assert directories["purged"].exists()
    project.ogel("branch", "delete", "purged", "--permanent", "--yes")
    wait_until(lambda: not directories["purged"].exists(), "the log of the purged branch is deleted")
    assert directories["deleted"].exists()


@pytest.mark.slow
def test_the_budget_applies_and_a_killed_host_keeps_the_log(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_SERVER_LOG_MB", "1")
    project = make_isolated_project()
    fail(project, "TABLE first")
    fill_log(project, 1500)
    fail(project, "TABLE second")
    project.api.ask("POST", f"{project.endpoint_path()}/suspend")
    wait_until(lambda: errors(project) == ["TABLE second"], "the oldest entries are deleted")
    assert project.is_suspended()
    assert 1 << 19 < sum(file.stat().st_size for file in retained(project).iterdir()) <= 1 << 20

    fail(project, "TABLE third")
    os.kill(project.cluster.node("host")["process"]["pid"], signal.SIGKILL)
    # The host may at once join the file with an earlier one, so its name proves nothing.
    search = ["grep", "-rqs", "TABLE third", str(retained(project))]
    wait_until(lambda: subprocess.run(search).returncode == 0, "the next host takes the log", timeout_s=90)
    wait_until(lambda: project.run("server-log").returncode == 0, "the host responds")
    assert errors(project) == ["TABLE second", "TABLE third"]


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("pgbadger"), reason="needs pgBadger (Debian package pgbadger)")
def test_pgbadger_reads_a_download(project: Project, tmp_path: Path) -> None:
    with project.connect() as connection:
        connection.execute("SET log_min_duration_statement = 0")
        for number in range(3):
            connection.execute(f"SELECT {number}\nFROM pg_sleep(0.01)")
    project.ogel("compute", "restart")
    fail(project, "ALTER ROLE missing PASSWORD 'hunter2'")
    cluster = project.cluster
    variables = {"PATH": f"{cluster.programs}:{os.environ['PATH']}", "OGEL_DIR": str(cluster.dir)}
    runbooks.execute("pgbadger", os.environ | variables | {"OGEL_PROJECT": project.name}, tmp_path)
    text = (tmp_path / "report.json").read_text()
    report: Any = json.loads(text)
    counts = {query: one["count"] for query, one in report["normalyzed_info"]["postgres"].items()}
    assert [count for query, count in counts.items() if "from pg_sleep" in query] == [3]
    assert report["database_info"]["postgres"][project.name]["count"] >= 3
    assert "ALTER ROLE missing" in text and "hunter2" not in text
