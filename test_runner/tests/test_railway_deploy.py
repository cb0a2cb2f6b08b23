"""`.railway/deploy` and the commands of docs/railway.md, against a mock of Railway."""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import runbooks
from harness.cluster import RELEASE, ROOT, free_port, pgbench_invariants, wait_until
from harness.engine import Engine
from harness.ministack import Ministack
from harness.railway_cli import RailwayCli
from harness.railway_containers import DockerContainers, local_command
from harness.railway_mock import Containers, Railway
from harness.recorder import Recorder
from harness.released_programs import LAST_RELEASE
from test_upgrade import Load

SAFEKEEPERS = ["safekeeper-1", "safekeeper-2", "safekeeper-3"]
SERVICES = [*SAFEKEEPERS, "pageserver", "control-plane", "computes", "proxy"]
BUCKET = {
    "OGEL_REMOTE": "s3://bucket/ogelbase",
    "OGEL_S3_ENDPOINT": "http://127.0.0.1:1",
    "OGEL_S3_ACCESS_KEY_ID": "id",
    "OGEL_S3_SECRET_ACCESS_KEY": "secret",
}
BACKUPS = BUCKET | {"OGEL_REMOTE": "s3://backups"}
V1, V2 = "example/ogel:v1", "example/ogel:v2"
Running = tuple[RailwayCli, DockerContainers, Ministack]


def as_backup_repository(bucket: dict[str, str]) -> dict[str, str]:
    return {name.replace("OGEL_", "OGEL_SECOND_"): value for name, value in bucket.items()}


@pytest.fixture
def cli(tmp_path: Path) -> Iterator[RailwayCli]:
    platform = Railway(Containers())
    yield RailwayCli(platform, tmp_path)
    platform.close()


def deploy(cli: RailwayCli, *args: str, script: str = "deploy", **env: str) -> subprocess.CompletedProcess[str]:
    command = [str(cli.project / script), *args]
    # A shell sets `_` to the command that it runs.
    env = cli.env | {"_": command[0]} | env
    return subprocess.run(command, env=env, capture_output=True, text=True, stdin=subprocess.DEVNULL)


def deployed(cli: RailwayCli, *args: str, status: Any = 0, script: str = "deploy", **env: str) -> list[str]:
    """Runs the script, and returns the services that Railway has deployed as a result."""
    before = len(cli.platform.deployments)
    done = deploy(cli, *args, script=script, **env)
    assert done.returncode == status and (status == 0 or "error: " in done.stderr), done.stderr
    return [deployment.service for deployment in cli.platform.deployments[before:]]


def create(cli: RailwayCli) -> None:
    assert deployed(cli, OGEL_IMAGE=V1, **BUCKET) == SERVICES
    cli.platform.most_safekeepers_down = 0


def test_one_command_deploys_each_service_once_with_valid_settings(cli: RailwayCli, tmp_path: Path):
    """An application of another repository shares the project."""
    shop = cli.platform.resources["shop"] = {"name": "shop", "type": "service", "variables": {}}
    cli.owners["shop"], cli.rate_limited = "shop", {"config apply"}
    done = deploy(cli, OGEL_IMAGE=V1, **BUCKET)
    assert done.returncode == 0, done.stderr
    assert [one.service for one in cli.platform.deployments] == SERVICES and cli.platform.resources["shop"] is shop
    printed = dict(line.split(": ") for line in done.stdout.splitlines())
    private = printed["connection string"].replace("proxy.example:15432", "proxy.railway.internal:5432")
    assert printed["private connection string"] == private != printed["connection string"]
    for name in SERVICES:
        command = local_command(cli.platform.resources[name]["deploy"]["startCommand"], tmp_path)
        done = subprocess.run(
            [*command, "--check-config"], env=cli.platform.variables(name), capture_output=True, text=True
        )
        assert done.returncode == 0, (name, done.stderr)


@pytest.mark.slow
def test_only_a_change_restarts_a_service(cli: RailwayCli):
    create(cli)
    assert deployed(cli) == []
    cli.platform.resources["pageserver-data"]["config"]["sizeMB"] = 50_000
    assert deployed(cli, "--yes") == ["pageserver"]
    assert cli.platform.variables("pageserver")["OGEL_DISK_BUDGET_MB"] == "35000"


@pytest.mark.slow
def test_an_update_stops_at_a_failed_safekeeper_and_resumes_with_it(cli: RailwayCli):
    create(cli)
    platform = cli.platform
    variables = {name: platform.variables(name) for name in SERVICES}
    # A new release can change the start commands as well as the image.
    source = cli.project / "railway.ts"
    source.write_text(source.read_text().replace("?? 30", "?? 45"))
    assert deployed(cli, OGEL_IMAGE=V2, status=1) == [], "an update needs confirmation"
    platform.containers.crashing = {"safekeeper-2"}
    assert deployed(cli, "--yes", OGEL_IMAGE=V2, status=1) == SAFEKEEPERS[:2]
    assert deployed(cli, "--yes", OGEL_IMAGE="example/ogel:v3", status=1) == ["safekeeper-2"]
    platform.containers.crashing = set()
    assert deployed(cli, "--yes", OGEL_IMAGE="example/ogel:v3") == ["safekeeper-2", "safekeeper-1", *SERVICES[2:]]
    assert platform.most_safekeepers_down == 1
    assert {name: platform.variables(name) for name in SERVICES} == variables


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changed", "victim"),
    [
        ("OGEL_IMAGE", "safekeeper-2"),
        ("OGEL_S3_SECRET_ACCESS_KEY", "pageserver"),
        ("keys", "pageserver"),
        ("keys", "computes"),
    ],
)
def test_an_unfinished_update_needs_its_settings_again(cli: RailwayCli, tmp_path: Path, changed: str, victim: str):
    create(cli)

    def update(status: int) -> list[str]:
        if changed == "keys":
            return deployed(cli, str(tmp_path / "keys"), script="secrets", status=status)
        return deployed(cli, "--yes", status=status, **{changed: V2})

    cli.platform.containers.crashing = {victim}
    assert update(status=1)[-1] == victim
    cli.platform.containers.crashing = set()
    assert deployed(cli, "--yes", status=1) == []
    assert update(status=0)[0] == victim
    assert deployed(cli, "--yes") == []


def test_additions_survive_later_runs(cli: RailwayCli):
    assert deployed(cli, OGEL_IMAGE=V1, OGEL_REGION="europe-west4", **BUCKET) == SERVICES
    platform = cli.platform
    certificate = platform.variables("proxy")["OGEL_TLS_PEM"]
    added = deployed(cli, "--yes", OGEL_IMAGE=V1, OGEL_PAGESERVERS="2", **as_backup_repository(BACKUPS))
    assert added == ["pageserver-2", "copier", "control-plane"]
    for name in ("OGEL_AUTH_TOKEN", "OGEL_REMOTE", "OGEL_S3_SECRET_ACCESS_KEY"):
        assert len({platform.variables(service)[name] for service in ("pageserver", "pageserver-2", "copier")}) == 1
    cli.run(["variable", "set", "--service", "proxy", "OGEL_POOL_SIZE=7"])
    platform.resources["safekeeper-1-data"]["config"]["sizeMB"] = 50_000
    assert deployed(cli, OGEL_IMAGE=V1) == []
    assert [platform.variables("proxy")[name] for name in ("OGEL_POOL_SIZE", "OGEL_TLS_PEM")] == ["7", certificate]


def test_the_control_plane_starts_again_once_the_public_address_exists(cli: RailwayCli, tmp_path: Path):
    containers = cli.platform.containers
    containers.proxy_address = ("", "")

    def start(name: str, command: str, variables: dict[str, str]) -> None:
        if name == "control-plane":
            containers.proxy_address = Containers.proxy_address
            check = [*local_command(command, tmp_path), "--check-config"]
            if subprocess.run(check, env=variables, capture_output=True).returncode != 0:
                raise ChildProcessError(name)

    containers.start = start  # type: ignore[method-assign]
    assert deployed(cli, OGEL_IMAGE=V1, **BUCKET) == [*SERVICES, "control-plane"]
    assert [one.status for one in cli.platform.history("control-plane")] == ["SUCCESS", "FAILED"]


def test_the_certificate_survives_a_deployment(cli: RailwayCli, tmp_path: Path):
    create(cli)
    variables, shown = cli.platform.variables("proxy"), []
    variables |= {"OGEL_CONTROL_PLANE": f"127.0.0.1:{free_port()}"}
    del variables["OGEL_RUN_AS"]
    for container in ("first", "second"):
        port = free_port()
        listen = ["--sql-listen", f"127.0.0.1:{port}", "--http-listen", "127.0.0.1:0"]
        command = [str(RELEASE / "proxy"), "--data-dir", str(tmp_path / container), *listen]
        with subprocess.Popen(command, env=variables, stderr=subprocess.DEVNULL) as proxy:
            try:
                shown.append(wait_until(partial(served_certificate, port), "the proxy listens").strip())
                trusting = ssl.create_default_context(cadata=shown[0])
                with socket.create_connection(("127.0.0.1", port)) as connection:
                    trusting.wrap_socket(connection, server_hostname="proxy.railway.internal").close()
            finally:
                proxy.kill()
    assert shown[0] == shown[1] and shown[0] in variables["OGEL_TLS_PEM"]


def served_certificate(port: int) -> str:
    with suppress(ConnectionError):
        return ssl.get_server_certificate(("127.0.0.1", port))
    return ""


@pytest.mark.slow
def test_sealed_variables_are_unknown(cli: RailwayCli):
    key, other = (letter * 43 + "=" for letter in "AE")
    assert deployed(cli, OGEL_IMAGE=V1, OGEL_KEY=key, **BUCKET) == SERVICES
    cli.sealed = {"OGEL_KEY", "OGEL_PASSWORD", "OGEL_TLS_PEM"}
    assert deployed(cli, "--yes", status=1, OGEL_KEY=other) == []
    assert deployed(cli, "--yes", status=1, OGEL_PAGESERVERS="2") == []
    assert deployed(cli, "--yes", OGEL_PAGESERVERS="2", OGEL_KEY=key) == ["pageserver-2", "control-plane"]
    assert cli.platform.variables("pageserver-2")["OGEL_KEY"] == key
    assert deployed(cli, "--yes", status=1, OGEL_PAGESERVERS="1") == []
    assert "postgres:PASSWORD@" in deploy(cli).stdout


@pytest.mark.slow
def test_a_project_of_release_0_5_is_updated_with_few_commands(cli: RailwayCli):
    create(cli)
    cli.owners, cli.commands = dict.fromkeys(cli.owners, "*"), []
    del cli.platform.resources["proxy"]["variables"]["OGEL_TLS_PEM"]
    cli.rate_limited = {"deployment list", "variable list"}
    assert deployed(cli, "--yes", OGEL_IMAGE=V2) == SERVICES
    assert "OGEL_TLS_PEM" in cli.platform.variables("proxy") and len(cli.commands) < 60


@pytest.mark.slow
def test_keys_are_replaced_without_changing_the_image(cli: RailwayCli, tmp_path: Path):
    create(cli)
    assert deployed(cli, str(tmp_path / "keys"), script="secrets") == SERVICES
    assert cli.platform.variables("proxy")["OGEL_API_KEY"] == (tmp_path / "keys/proxy/api.key").read_text().strip()
    assert {cli.platform.resources[name]["source"]["image"] for name in SERVICES} == {V1}


@pytest.mark.slow
def test_the_operator_key_reaches_only_the_services_that_need_it(cli: RailwayCli):
    create(cli)
    first, second = (letter * 43 + "=" for letter in "AE")
    needs_key = [*SAFEKEEPERS, "pageserver", "control-plane"]
    assert deployed(cli, "--yes", OGEL_KEY=first) == needs_key
    assert deployed(cli, "--yes", status=1, OGEL_KEY=second) == []
    deployed(cli, "--yes", OGEL_PAGESERVERS="2", **as_backup_repository(BACKUPS))
    keys = {name: cli.platform.variables(name).get("OGEL_KEY") for name in [*SERVICES, "pageserver-2", "copier"]}
    assert {name: key for name, key in keys.items() if key} == dict.fromkeys([*needs_key, "pageserver-2"], first)
    assert set(deployed(cli, "--yes", OGEL_KEY=second, OGEL_OLD_KEY=first)) == {*needs_key, "pageserver-2"}
    assert cli.platform.most_safekeepers_down == 1


@pytest.mark.slow
def test_the_image_is_required_once_and_then_kept(cli: RailwayCli):
    assert deployed(cli, status=1, **BUCKET) == []
    create(cli)
    assert deployed(cli, "--yes") == []
    assert cli.platform.resources["proxy"]["source"]["image"] == V1


@pytest.mark.slow
def test_mistakes_change_nothing(cli: RailwayCli):
    def refuses(named: str, **env: str) -> None:
        before = json.dumps(cli.platform.resources)
        done = deploy(cli, "--yes", **({"OGEL_IMAGE": V2} | env))
        assert done.returncode == 1 and named in done.stderr.partition("error: ")[2], done.stderr
        assert json.dumps(cli.platform.resources) == before

    refuses("OGEL_S3_ACCESS_KEY_ID", OGEL_REMOTE="s3://bucket")
    refuses("OGEL_REMOTE", **(BUCKET | {"OGEL_REMOTE": "file:///data"}))
    refuses("OGEL_IMAGE", OGEL_IMAGE="example/ogel:latest", **BUCKET)
    refuses("OGEL_IMAGE", OGEL_IMAGE="example:5000/ogel", **BUCKET)
    refuses("OGEL_PAGESERVERS", OGEL_PAGESERVERS="two", **BUCKET)
    cli.platform.resources["proxy"] = {"name": "proxy", "type": "service", "variables": {"PORT": "80"}}
    refuses("proxy", **BUCKET)
    cli.platform.resources.clear()
    create(cli)
    refuses("OGEL_REMOTE", OGEL_REMOTE="s3://another")
    refuses("OGEL_SECOND_REMOTE", **as_backup_repository(BUCKET))
    refuses("pageserver-data", OGEL_REGION="europe-west4")
    with pytest.raises(ValueError, match=r"\.railway/deploy"):
        cli.run(["config", "apply", "--yes"])
    cli.version = "5.63.1"
    refuses("5.80.0")


@pytest.mark.slow
def test_the_guide_of_the_last_release_fails(cli: RailwayCli, tmp_path: Path):
    """Shows that the mock detects that guide's faults."""
    platform, cli.refuses_empty_preserve = cli.platform, False
    for name in ("railway.ts", "secrets"):
        (cli.project / name).write_bytes(
            subprocess.check_output(["git", "show", f"{LAST_RELEASE}:.railway/{name}"], cwd=ROOT)
        )
    start = platform.containers.start

    def start_if_configured(name: str, command: str, variables: dict[str, str]) -> None:
        if not variables.keys() & {"OGEL_AUTH_TOKEN", "OGEL_API_KEY"}:
            raise ChildProcessError(name)
        start(name, command, variables)

    platform.containers.start = start_if_configured  # type: ignore[method-assign]
    cli.run(["config", "apply", "--yes"])
    wait_until(lambda: all(one.finished.is_set() for one in platform.deployments), "the deployments end")
    assert [one.status for one in platform.deployments] == ["FAILED"] * len(SERVICES)
    assert deployed(cli, str(tmp_path / "keys"), script="secrets") == SERVICES
    for variable in ("OGEL_PASSWORD", "OGEL_RAILWAY_TOKEN"):
        cli.run(["variable", "set", "--service", "control-plane", f"{variable}=secret"])
    assert [platform.resources[one.service]["source"]["type"] for one in platform.deployments] == ["github"] * 16

    platform.resources["copier"] = {"name": "copier", "type": "service", "variables": {}}
    changes = cli.run(["config", "plan", "--json"])["changeSet"]["changes"]
    assert [one["summary"] for one in changes if one["severity"] == "destructive"] == ["Delete service copier"]


class Database:
    """The printed connection string, with the methods of `Cluster` that writers use."""

    def __init__(self, url: str) -> None:
        self.url: Callable[[], str] = lambda: url

    def connect(self) -> psycopg.Connection[Any]:
        return psycopg.connect(self.url(), autocommit=True)

    def sql(self, query: str) -> list[Any]:
        with self.connect() as connection:
            cursor = connection.execute(query)
            return cursor.fetchall() if cursor.description else []


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    """A platform that runs the real image, and an object store."""
    with ExitStack() as stack:
        engine = Engine()
        stack.callback(engine.stop)
        engine.build(["ogel"])
        containers = DockerContainers(engine)
        stack.callback(containers.remove)
        store = Ministack(containers.gateway)
        stack.callback(store.stop)
        platform = Railway(containers)
        stack.callback(platform.close)
        yield RailwayCli(platform, tmp_path), containers, store


@pytest.mark.heavy
@pytest.mark.timeout(1800)
def test_the_guide_reaches_a_query_and_an_update_loses_no_commit(running: Running):
    cli, containers, store = running
    platform = cli.platform

    def others_have_finished() -> bool:
        return all(platform.history(name)[0].finished.is_set() for name in SERVICES[3:])

    # The worst order: the host precedes the control plane, which refers to it, and the safekeepers come last.
    platform.slow_starts = dict.fromkeys(SAFEKEEPERS, others_have_finished)
    env = cli.env | store.environment("data") | {"OGEL_IMAGE": V1}
    printed = dict(
        line.split(": ") for line in runbooks.execute("railway-deploy", env, cli.checkout).splitlines() if line
    )
    assert [(one.service, one.status) for one in platform.deployments] == [(name, "SUCCESS") for name in SERVICES]
    database: Any = Database(printed["connection string"])
    assert database.sql("SELECT 1") == [(1,)]
    with psycopg.connect(printed["private connection string"], hostaddr=containers.ip("proxy")) as application:
        assert application.execute("SELECT 1").fetchall() == [(1,)]

    platform.most_safekeepers_down = 0
    recorder, load = Recorder(database, writers=1).create().start(), Load(database).start()
    try:
        wait_until(lambda: recorder.count() > 20, "commits are acknowledged")
        backups = as_backup_repository(store.environment("backups")) | {"OGEL_SECOND_ALLOW_UNLOCKED": "true"}
        runbooks.execute("railway-update", cli.env | backups | {"OGEL_IMAGE": V2}, cli.checkout)
        before = recorder.count()
        wait_until(lambda: recorder.count() > before + 20, "commits continue after the update")
    finally:
        recorder.stop()
        load.stop()
    recorder.check()
    assert pgbench_invariants(database) > 0
    assert (len(platform.deployments), platform.most_safekeepers_down) == (15, 1)

    def doctor() -> Any:
        access = {"OGEL_API": f"{containers.ip('control-plane')}:8080", "OGEL_API_KEY": printed["API key"]}
        done = subprocess.run([RELEASE / "ogel", "--json", "doctor"], env=access, cwd=cli.checkout, capture_output=True)
        print(done.stdout.decode(), done.stderr.decode())
        return done.returncode == 0 and json.loads(done.stdout)["checks"]

    checks = wait_until(doctor, "all checks pass", timeout_s=30)
    assert sum(check["check"] == "clock" for check in checks) == len(SERVICES)
