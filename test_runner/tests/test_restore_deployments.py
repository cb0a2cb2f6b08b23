"""The manual's procedures restore a backup into Docker Compose and into three servers."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from harness import runbooks
from harness.cluster import PG_MAJOR, ROOT, Cluster, wait_until
from harness.composed import ComposeProject
from harness.engine import TARGETS, Engine
from harness.machines import Machines
from harness.ministack import Ministack
from harness.packages import Repository
from scenarios.deployments import sql

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(1800)]
OPERATOR_KEY = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def back_up_and_destroy(cluster: Cluster, repository: dict[str, str], directory: Path) -> str | None:
    """Leaves `passwords.key` in `directory`. Returns the password of the project `shop`."""
    variables = repository | {"OGEL_SECOND_ALLOW_UNLOCKED": "true", "OGEL_KEY": OPERATOR_KEY}
    cluster.prefix = ["env", *(f"{name}={value}" for name, value in variables.items())]
    shop = cluster.up().ogel("project", "create", "shop")["connection_string"]
    for url in (cluster.url(), shop):
        sql(url, "CREATE TABLE t AS SELECT 1 AS n")
    cluster.ogel("backup", "create")
    shutil.copy(cluster.dir / "passwords.key", directory)
    cluster.remove()
    return urlsplit(shop).password


def check_and_increment(ogel: Callable[..., str], password: str | None, value: int) -> None:
    """Both projects have `value`, accept writes and new branches, and refuse a wrong password."""
    assert urlsplit(ogel("url", "-p", "shop")).password == password
    for project in ("main", "shop"):
        url = ogel("url", "-p", project)
        assert sql(url, "UPDATE t SET n = n + 1 RETURNING n") == [(value + 1,)]
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(url, password="wrong")
        ogel("branch", "create", f"dev-{value}", "-p", project)
        for earlier in range(1, value + 1):
            assert sql(ogel("url", f"dev-{earlier}", "-p", project), "TABLE t") == [(earlier + 1,)]
    assert json.loads(ogel("--json", "status"))["problems"] == []


def test_a_backup_is_restored_into_three_servers(
    make_cluster: Callable[..., Cluster], tmp_path: Path, cleanup: ExitStack
) -> None:
    machines, repository = Machines(), f"file://{tmp_path}/backups"
    cleanup.callback(machines.remove)
    password = back_up_and_destroy(make_cluster(), {"OGEL_SECOND_REMOTE": repository}, machines.dir)
    machines.configure()
    machines.shell("server-1", f"echo OGEL_KEY={OPERATOR_KEY} >>/etc/ogelbase/store.env")
    machines.restore(repository)
    machines.shell("server-2", runbooks.blocks()["servers-first-project"].replace("shop", "blog"))
    check_and_increment(lambda *words: machines.ogel("server-2", *words), password, 1)
    machines.check_all_run()


def restore_volumes(project: ComposeProject, repository: dict[str, str]) -> None:
    settings = "\n".join(f"{name}={value}" for name, value in (repository | {"OGEL_KEY": OPERATOR_KEY}).items())
    (project.folder / ".env").write_text((ROOT / ".env.example").read_text() + settings)
    runbooks.execute("compose-restore", project.env | {"COMPOSE_PROJECT_NAME": project.name}, project.folder)
    query = ["exec", project.compose_id("control-plane"), "ogel", "psql", "--", "-wc", "SELECT"]
    wait_until(lambda: project.engine.run(*query, check=False).returncode == 0, "main accepts connections")


def add_extensions(project: ComposeProject, ogel: Callable[..., str], packages: Repository) -> None:
    """The signed repository exists only in the present container of the host."""
    host = project.compose_id("computes")
    project.engine.run("exec", host, "mkdir", "-p", str(packages.directory))
    project.engine.run("cp", f"{packages.directory}/.", f"{host}:{packages.directory}")
    project.engine.run("cp", str(packages.sources), f"{host}:/etc/apt/sources.list.d/")
    with psycopg.connect(ogel("url", "-p", "main")) as other:
        transaction = other.execute("SELECT pg_current_xact_id()").fetchone()
        ogel("extension", "add", "answer", "--pg-version", str(PG_MAJOR))
        for name in ("answer", "vector", "pg_cron"):
            ogel("extension", "enable", name, "-p", "shop")
        assert other.execute("SELECT pg_current_xact_id()").fetchone() == transaction
    ogel("psql", "-p", "shop", "-c", "CREATE COLLATION english (locale = 'en_US.UTF-8')")


def check_extensions(project: ComposeProject) -> None:
    query = "SELECT answer(), vector_norm('[3,4]'), cron.schedule('@yearly', '') > 0, 'a' < 'B' COLLATE english"
    psql = ["exec", project.compose_id("control-plane"), "ogel", "psql", "-p", "shop", "-wAtc"]
    wait_until(lambda: project.engine.run(*psql, "SELECT", check=False).returncode == 0, "shop accepts connections")
    assert project.engine.run(*psql, query).stdout == "42|5|t|t\n"


def test_backups_of_a_local_cluster_and_of_compose_are_restored_into_compose(
    make_cluster: Callable[..., Cluster], tmp_path: Path, cleanup: ExitStack
) -> None:
    engine = Engine()
    cleanup.callback(engine.stop)
    engine.build([*TARGETS, "ogel"])
    store, project = Ministack(engine.host_address()), ComposeProject(engine)
    cleanup.callback(store.stop)
    project.folder = tmp_path
    shutil.copy(ROOT / "docker-compose.yml", tmp_path)
    cleanup.callback(project.remove)
    first, second = (
        {name.replace("OGEL_", "OGEL_SECOND_"): value for name, value in store.environment(prefix).items()}
        for prefix in ("first", "second")
    )

    def ogel(*words: str) -> str:
        return project.compose("exec", "-T", "control-plane", "ogel", *words).strip()

    password = back_up_and_destroy(make_cluster(), first, tmp_path)
    restore_volumes(project, first)
    repeated = [*engine.compose, "-p", project.name, "--profile", "restore", "run", "--rm", "-T", "restore"]
    refused = subprocess.run(repeated, env=project.env, cwd=tmp_path, input=b"", capture_output=True)
    assert (refused.returncode, refused.stdout) == (1, b"")
    check_and_increment(ogel, password, 1)
    add_extensions(project, ogel, Repository(tmp_path / "apt"))
    project.compose("down")
    project.compose("up", "-d", "--no-build")
    check_extensions(project)

    project.env |= second
    copier = ["--profile", "second-store", "run", "--rm", "-T", "--no-deps", "--entrypoint", "pageserver", "copier"]
    project.compose(*copier, "store", "copy")
    project.remove()
    restore_volumes(project, second)
    check_and_increment(ogel, password, 2)
    check_extensions(project)
