"""A stored setting with which PostgreSQL cannot start is ignored and reported, unless it is required."""

import shutil
import tempfile
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.project import MakeProject, Project

VALID = {"statement_timeout": "7min", "max_connections": "57"}
SHOW_VALID = "SELECT current_setting('statement_timeout'), current_setting('max_connections')"
HAS_HUGE_PAGES = int(Path("/proc/sys/vm/nr_hugepages").read_text()) > 0


def setting_warnings(cluster: Cluster) -> list[str]:
    status = cluster.ogel("status")
    others = tuple(f"{one['subject']}: {one['detail']}" for one in status["findings"] if one["check"] != "setting")
    return [warning for warning in status["warnings"] if not warning.startswith(others)]


def store_in_local_branch(cluster: Cluster, settings: dict[str, str]) -> None:
    """Stores settings without a check, as an earlier release or another host may have accepted them."""
    api = Api(cluster)
    (project,) = api.catalog("SELECT project FROM branch WHERE name = 'dev'")
    (endpoint,) = api.catalog("SELECT endpoint.id FROM endpoint JOIN branch ON branch.id = branch WHERE name = 'dev'")
    body = {"endpoint": {"settings": {"pg_settings": settings}}}
    api.ask("PATCH", f"/projects/{project}/endpoints/{endpoint}?unchecked=true", body)


def test_a_branch_starts_without_exactly_the_settings_that_fail(cluster: Cluster) -> None:
    failing = {
        "work_mem": "much",
        "removed_in_this_version": "1",
        "synchronous_standby_names": "",
        "reserved_connections": "500",
        "include": "/no/such/file",  # PostgreSQL's error does not name this one.
    } | ({} if HAS_HUGE_PAGES else {"huge_pages": "on"})
    cluster.ogel("branch", "create", "dev")
    store_in_local_branch(cluster, VALID | failing)
    cluster.ogel("compute", "start", "dev")

    assert cluster.sql(SHOW_VALID, branch="dev") == [("7min", "57")]
    assert cluster.sql("SHOW synchronous_standby_names", branch="dev") == [("FIRST 1 (ogel)",)]
    ignored = cluster.node("compute-dev")["detail"]["ignored_settings"]
    assert sorted(setting["name"] for setting in ignored) == sorted(failing)
    assert (cluster.run("status").returncode, len(setting_warnings(cluster))) == (0, len(failing))
    warnings = cluster.run("server-log", "dev").stdout
    assert [name for name in failing if f"setting {name}" not in warnings] == []

    cluster.ogel("compute", "stop", "dev")
    store_in_local_branch(cluster, VALID)
    cluster.ogel("compute", "start", "dev")
    assert setting_warnings(cluster) == []

    cluster.ogel("compute", "stop", "dev")
    assert cluster.run("compute", "start", "dev", "--pg-setting", "min_dynamic_shared_memory=900GB").returncode == 1
    assert cluster.sql(SHOW_VALID, branch="dev") == [("7min", "57")]


def test_the_computes_of_a_project_start_and_keep_their_safety_settings(cluster: Cluster) -> None:
    api = Api(cluster)
    made = api.create("shop")
    project, primary = made["project"]["id"], made["endpoints"][0]["id"]
    cluster.ogel("project", "publish", "shop")
    api.ask("POST", f"/projects/{project}/endpoints/{primary}/suspend")
    failing = {"shared_buffers": "900GB", "max_slot_wal_keep_size": "much"}
    cluster.chaos("kill", "host")  # Only a host can check settings.
    defaults = {"default_endpoint_settings": {"pg_settings": VALID | failing}}
    api.ask("PATCH", f"/projects/{project}", {"project": defaults})
    cluster.chaos("resume", "host")
    wait_until(lambda: api.ask("GET", "/ogel/v1/hosts")["hosts"][0]["state"] == "answers", "the host responds")

    def show(url: str, *names: str) -> list[str]:
        with psycopg.connect(url) as connection:
            assert connection.execute(SHOW_VALID).fetchall() == [("7min", "57")]
            return [connection.execute(f"SHOW {name}").fetchall()[0][0] for name in names]

    url = made["connection_uris"][0]["connection_uri"]
    assert show(url, "wal_level", "ogel.owners_publish", "ogel.slot_wal_keep_size") == ["logical", "on", "4GB"]
    standby = cluster.ogel("replica", "create", "main", "-p", "shop")
    assert show(standby["connection_string"], "in_hot_standby") == ["on"]
    copy = cluster.ogel("replica", "create", "main", "-p", "shop", "--moment")
    isolation = ["ogel.disposable", "default_transaction_read_only", "max_logical_replication_workers"]
    assert show(copy["connection_string"], *isolation) == ["on", "on", "0"]

    def reported() -> set[tuple[str, str]]:
        return {(one["endpoint"], one["setting"]["name"]) for one in api.ask("GET", "/ogel/v1/troubles")["settings"]}

    expected = {(compute, name) for compute in (primary, standby["replica"], copy["replica"]) for name in failing}
    wait_until(lambda: reported() == expected, "each compute reports both settings")
    assert (cluster.run("status").returncode, len(setting_warnings(cluster))) == (0, len(expected))


@pytest.mark.parametrize("log_level", ["error", "log"])
def test_an_invalid_setting_of_a_preloaded_library_is_reported(project: Project, log_level: str) -> None:
    def reported() -> set[str]:
        problems = project.api.ask("GET", "/ogel/v1/troubles").get("settings", [])
        return {one["setting"]["name"] for one in problems if one["project"] == project.id}

    failing = {"pg_stat_statements.track": "some", "pg_stat_statements.trakc": "all"}
    valid = {"app.tenant": "64mb", "log_min_messages": log_level}
    changes = [f"--pg-setting={name}={value}" for name, value in (failing | valid).items()]
    assert project.run("compute", "restart", "main", *changes).returncode == 1
    assert reported() == set(failing)
    endpoint = project.api.ask("GET", project.endpoint_path())["endpoint"]
    assert {one["name"] for one in endpoint["ignored_settings"]} == set(failing)
    project.ogel("compute", "restart", "main", *(f"--pg-setting={name}" for name in failing))
    assert reported() == set()
    assert project.sql("SHOW log_min_messages") == [(log_level,)]


def test_the_api_refuses_an_invalid_setting_of_the_extension_and_reports_a_pending_restart(project: Project) -> None:
    def change(name: str, value: str | None) -> dict[str, Any]:
        return {"endpoint": {"pg_settings_changes": {name: value}}}

    def is_pending() -> bool:
        return bool(project.api.ask("GET", path)["endpoint"]["restart_pending"])

    path = project.endpoint_path()
    for name, value in [("ogel.file_cache_size", "abc"), ("ogel.readahead", "-1"), ("ogel.file_cache_sise", "64MB")]:
        assert name in project.api.refusal("PATCH", path, change(name, value))
    assert not is_pending()
    assert project.api.ask("PATCH", path, change("ogel.file_cache_size", "64MB"))["endpoint"]["restart_pending"]
    assert is_pending()
    project.api.ask("POST", f"{path}/restart")
    wait_until(lambda: not is_pending(), "the compute runs with its settings")
    assert project.sql("SHOW ogel.file_cache_size") == [("64MB",)]


def test_a_missing_library_fails_the_start_until_it_is_repaired(make_isolated_project: MakeProject) -> None:
    project, setting = make_isolated_project(), "shared_preload_libraries"
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        libraries = Path(project.superuser_sql("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'"))
        library = Path(shutil.copy(libraries / "passwordcheck.so", directory))
        project.ogel("compute", "restart", "--pg-setting", f"{setting}={library}")
        library.unlink()
        failed = project.run("compute", "restart")
        assert failed.returncode == 1 and str(library) in failed.stderr, failed.stderr
        with pytest.raises(psycopg.OperationalError, match="passwordcheck"):
            project.connect()
        shutil.copy(libraries / "passwordcheck.so", directory)
        project.ogel("compute", "start")
        # The catalog still has this compute as running when its next start fails.
        library.unlink()
        project.cluster.chaos("kill", "host")
        project.cluster.chaos("resume", "host")
        wait_until(lambda: "passwordcheck" in project.run("why").stdout, "the cause is shown")
    project.ogel("compute", "restart", "--pg-setting", f"{setting}=passwordcheck")
    with pytest.raises(psycopg.errors.InvalidParameterValue):
        project.sql("CREATE ROLE weak PASSWORD 'a'")


@pytest.mark.slow
def test_a_setting_from_the_environment_is_not_ignored(cluster: Cluster) -> None:
    cluster.settings = {"work_mem": "much"}
    done = cluster.run("restart")
    assert done.returncode == 1 and "work_mem" in done.stderr, done.stderr
