"""The Helm chart renders consistent manifests, and refuses unsafe values. `test_kubernetes.py` installs it."""

from __future__ import annotations

import shutil
import subprocess
from typing import Any

import pytest
import yaml

from harness.cluster import ROOT

pytestmark = pytest.mark.skipif(not shutil.which("helm"), reason="needs Helm")

BUCKET = "bucket.url=s3://data/first"
BACKUP = f"{BUCKET},backup.url=s3://backup/first"


def render(values: str) -> subprocess.CompletedProcess[str]:
    command = ["helm", "template", "ogel", str(ROOT / "kubernetes/chart"), "--kube-version=1.34.0", "--set", values]
    return subprocess.run(command, capture_output=True, text=True)


def manifests(values: str) -> list[dict[str, Any]]:
    done = render(values)
    assert done.returncode == 0, done.stderr
    return [manifest for manifest in yaml.safe_load_all(done.stdout) if manifest]


@pytest.mark.parametrize(
    "values",
    [
        "trial=true",
        BUCKET,
        f"{BACKUP},restore=true",
        f"{BACKUP},controller.enabled=true,monitoring.enabled=true,tls.mode=accept",
        f"{BUCKET},host.runAsRoot=false,host.acceptSharedUser=true",
    ],
)
def test_names_are_unique_and_every_mount_has_a_volume(values: str) -> None:
    rendered = manifests(values)
    names = [(manifest["kind"], manifest["metadata"]["name"]) for manifest in rendered]
    assert len(names) == len(set(names))
    workloads = [manifest["spec"] for manifest in rendered if manifest["kind"] in ("Deployment", "StatefulSet")]
    assert workloads
    for workload in workloads:
        pod = workload["template"]
        assert workload["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
        volumes = {volume["name"] for volume in pod["spec"].get("volumes") or []}
        volumes |= {claim["metadata"]["name"] for claim in workload.get("volumeClaimTemplates") or []}
        for container in [*pod["spec"]["containers"], *(pod["spec"].get("initContainers") or [])]:
            assert {mount["name"] for mount in container.get("volumeMounts") or []} <= volumes


def test_the_default_has_a_quorum_and_a_standby_of_each_service() -> None:
    replicas = {
        manifest["metadata"]["name"].removeprefix("ogel-"): manifest["spec"]["replicas"]
        for manifest in manifests(BUCKET)
        if manifest["kind"] in ("Deployment", "StatefulSet")
    }
    assert replicas == {"safekeeper": 3, "pageserver": 2, "control-plane": 2, "host": 2, "proxy": 3}


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("trial=false", "bucket.url"),
        (f"{BUCKET},trial=true", "bucket.url"),
        (f"{BUCKET},safekeeper.replicas=5", "replicas"),
        (f"{BUCKET},host.runAsRoot=false", "host.acceptSharedUser"),
        (f"{BUCKET},hosts=3", "hosts"),
        (f"{BUCKET},catalog=", "catalog"),
        (f"{BUCKET},networkPolicy.enabled=null", "enabled"),
        (f"{BUCKET},restore=true", "backup.url"),
        (f"{BUCKET},backup.url=s3://data/first", "backup.url"),
    ],
)
def test_unsafe_values_are_refused(values: str, named: str) -> None:
    done = render(values)
    assert (done.returncode, done.stdout) == (1, "") and named in done.stderr, done.stderr
