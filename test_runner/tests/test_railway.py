"""The Railway project: its description type-checks, describes what the snapshot says, and sets only variables that our programs read."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest
import tomllib

from harness import railway_cli
from harness.cluster import RELEASE, ROOT

SNAPSHOT = railway_cli.PROJECT / "resources.json"
SETTINGS = {"image": "example/ogel:v1", "region": "us-west2", "pageservers": 1, "backups": False, "values": {}, "live": []}
# What the platform itself reads.
PLATFORM = {"PORT", "RAILWAY_RUN_UID"}
# The services read these, but have no flag for them.
ENCRYPTION = {"OGEL_KEY", "OGEL_OLD_KEY", "OGEL_ENCRYPTION"}


@pytest.fixture(scope="module")
def workspace(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return railway_cli.copy_project(tmp_path_factory.mktemp("checkout"))


@pytest.fixture(scope="module")
def resources(workspace: Path) -> dict[str, dict]:
    return {resource["address"]: resource for resource in evaluate(workspace, pageservers=2, backups=True)["resources"]}


@pytest.fixture(scope="module")
def configured(workspace: Path) -> list[dict]:
    """The services, with a value for every setting and key that the file names."""
    names = re.findall(r'"([\w./-]+)"', (workspace / "railway.ts").read_text())
    values = {prefix + name: "given" for name in names for prefix in ("", "OGEL_", "OGEL_SECOND_")}
    return [resource for resource in evaluate(workspace, backups=True, values=values)["resources"] if resource["type"] == "service"]


def evaluate(workspace: Path, **choices: object) -> dict:
    return railway_cli.evaluate(workspace, json.dumps(SETTINGS | choices))


@pytest.mark.slow
def test_it_type_checks(workspace: Path):
    tsc = workspace / "node_modules" / ".bin" / "tsc"
    done = subprocess.run([tsc, "-p", "."], cwd=workspace, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout

    source = (workspace / "railway.ts").read_text()
    (workspace / "railway.ts").write_text(source.replace("drainingSeconds: 60", "drainingSeconds: 'long'"))
    done = subprocess.run([tsc, "-p", "."], cwd=workspace, capture_output=True, text=True, timeout=120)
    (workspace / "railway.ts").write_text(source)
    assert done.returncode != 0 and "not assignable" in done.stdout, "the check can fail"


def test_it_describes_what_the_snapshot_says(workspace: Path):
    """What is missing in a plan is destroyed with its data, so a change must be seen. OGEL_UPDATE_SNAPSHOT=1 writes it."""
    evaluated = evaluate(workspace)
    if os.environ.get("OGEL_UPDATE_SNAPSHOT"):
        SNAPSHOT.write_text(json.dumps(evaluated, indent=2) + "\n")
    assert evaluated == json.loads(SNAPSHOT.read_text())


def test_a_second_pageserver_destroys_nothing_and_is_found(resources: dict[str, dict]):
    alone = {resource["address"]: resource for resource in json.loads(SNAPSHOT.read_text())["resources"]}
    assert {address for address in alone if resources.get(address) != alone[address]} == {"service.control-plane"}
    found = resources["service.control-plane"]["variables"]["OGEL_PAGESERVER_HTTP"]["value"]
    assert found == "pageserver.railway.internal:9898,pageserver-2.railway.internal:9898"
    assert resources["service.pageserver-2"]["variables"]["OGEL_NODE_ID"]["value"] == "2"


def test_whatever_holds_data_has_a_volume_and_time_to_stop(resources: dict[str, dict]):
    for name in ("safekeeper-1", "safekeeper-2", "safekeeper-3", "pageserver", "pageserver-2", "control-plane"):
        service = resources[f"service.{name}"]
        assert [attached["mountPath"] for attached in service["volumeAttachments"].values()] == ["/data"]
        assert service["deploy"]["requiredMountPath"] == "/data" and service["deploy"]["drainingSeconds"] >= 30
    for resource in resources.values():
        if resource["type"] == "service":
            assert not resource["deploy"].get("sleepApplication"), "a sleeping acceptor votes for nobody"
    reached = {name for name, resource in resources.items() if resource.get("networking", {}).get("tcpProxies")}
    assert reached == {"service.proxy"}, "nothing else is served to the outside"


def test_secrets_are_not_in_the_file(configured: list[dict]):
    words = re.compile(r"PASSWORD|SECRET|TOKEN|API_KEY|AUTH_|ACCESS_KEY|TLS_PEM")
    secrets = {(service["name"], name): value["value"] for service in configured for name, value in service["variables"].items() if words.search(name)}
    assert len(secrets) > 15 and set(secrets.values()) == {"given"}, secrets


def test_our_programs_read_its_variables(configured: list[dict]):
    for service in configured:
        program, *verbs = service["deploy"]["startCommand"].partition(" --")[0].split()
        text = subprocess.run([RELEASE / program, *verbs, "--help"], capture_output=True, text=True).stdout
        assert set(service["variables"]) - PLATFORM - ENCRYPTION - set(re.findall(r"OGEL_\w+", text)) == set(), service["name"]


def test_the_legacy_file_still_parses():
    legacy = tomllib.loads((ROOT / "railway.toml").read_text())
    assert legacy["build"]["dockerfilePath"] == "Dockerfile" and set(legacy) == {"build", "deploy"}
