"""The Helm chart renders consistent manifests, and refuses unsafe values. `test_kubernetes.py` installs it."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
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


def of_kind(values: str, *kinds: str) -> dict[str, Any]:
    """The specifications, by name without the release's prefix."""
    rendered = [manifest for manifest in manifests(values) if manifest["kind"] in kinds]
    return {manifest["metadata"]["name"].removeprefix("ogel-"): manifest["spec"] for manifest in rendered}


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
        ("bucket.url=az://account", "url"),
        ("bucket.url=gs://data,bucket.region=auto", "bucket.region"),
        (f"{BUCKET},proxy.service.loadBalancerSourceRanges={{192.0.2.0/24}}", "LoadBalancer"),
        (f"{BUCKET},proxy.service.externalTrafficPolicy=Local", "LoadBalancer"),
        ("trial=true,safekeeper.requireZones=true", "requireZones"),
    ],
)
def test_unsafe_values_are_refused(values: str, named: str) -> None:
    done = render(values)
    assert (done.returncode, done.stdout) == (1, "") and named in done.stderr, done.stderr


@pytest.mark.parametrize("kind", ["LoadBalancer", "NodePort"])
def test_the_proxy_sees_the_addresses_of_external_clients(kind: str) -> None:
    ranges = ",proxy.service.loadBalancerSourceRanges={192.0.2.0/24}" if kind == "LoadBalancer" else ""
    service = of_kind(f"{BUCKET},proxy.service.type={kind}{ranges}", "Service")["ogel"]
    assert service["externalTrafficPolicy"] == "Local"
    assert service.get("loadBalancerSourceRanges") == (["192.0.2.0/24"] if ranges else None)


def test_manifests_that_are_rendered_without_a_cluster_suit_every_supported_version() -> None:
    def distribution(*options: str) -> str:
        command = ["helm", "template", str(ROOT / "kubernetes/chart"), "--set", BUCKET, "-s", "templates/services.yaml"]
        rendered = subprocess.run([*command, *options], capture_output=True, text=True, check=True).stdout
        return str(next(yaml.safe_load_all(rendered))["spec"]["trafficDistribution"])

    assert distribution() == "PreferClose"
    assert distribution("--kube-version=1.33.0", "--api-versions=apps/v1/Deployment") == "PreferClose"
    assert distribution("--kube-version=1.34.0", "--api-versions=apps/v1/Deployment") == "PreferSameNode"


def test_the_definitions_remain_separate_when_helm_3_concatenates_them() -> None:
    files = sorted((ROOT / "kubernetes/chart/crds").iterdir())
    assert len(list(yaml.safe_load_all("\n".join(file.read_text() for file in files)))) == len(files) > 1


def test_each_store_gets_its_own_endpoint_and_identity() -> None:
    values = "bucket.url=gs://data/a,bucket.endpoint=https://g.example,bucket.serviceAccountName=data,"
    values += "backup.url=az://account/backup,backup.endpoint=https://a.example,backup.serviceAccountName=backup"
    pods = {name: spec["template"] for name, spec in of_kind(values, "Deployment", "StatefulSet").items()}
    accounts = {name: pod["spec"].get("serviceAccountName") for name, pod in pods.items()}
    expected = dict.fromkeys(["safekeeper", "pageserver", "control-plane"], "data")
    assert accounts == expected | {"backup": "backup", "host": None, "proxy": None}
    assert [name for name, pod in pods.items() if "azure.workload.identity/use" in pod["metadata"]["labels"]] == [
        "backup"
    ]
    variables = pods["backup"]["spec"]["containers"][0]["env"]
    assert {one["name"]: one["value"] for one in variables if one["name"].endswith("_ENDPOINT")} == {
        "OGEL_GCS_ENDPOINT": "https://g.example",
        "OGEL_SECOND_AZURE_ENDPOINT": "https://a.example",
    }


def test_safekeepers_can_require_three_zones() -> None:
    zones = {
        name: (constraint["whenUnsatisfiable"], constraint.get("minDomains"))
        for name, spec in of_kind(f"{BUCKET},safekeeper.requireZones=true", "StatefulSet").items()
        for constraint in spec["template"]["spec"]["topologySpreadConstraints"]
        if constraint["topologyKey"].endswith("/zone")
    }
    preferred = ("ScheduleAnyway", None)
    assert zones == {"safekeeper": ("DoNotSchedule", 3), "pageserver": preferred, "control-plane": preferred}


@pytest.mark.parametrize(
    ("namespaces", "expected"),
    [
        ("default", {("default", "branches"), ("default", "secrets")}),
        ("default,preview", {("", "branches"), ("default", "secrets"), ("preview", "secrets")}),
        ("*", {("", "branches"), ("", "secrets")}),
    ],
)
def test_the_controller_can_finalize_resources_in_a_deleted_namespace(
    namespaces: str, expected: set[tuple[str, str]]
) -> None:
    rendered = manifests(f"{BUCKET},controller.enabled=true,controller.namespaces={{{namespaces}}}")
    roles = [one for one in rendered if one["kind"].endswith("Role") and "controller" in one["metadata"]["name"]]
    granted = {
        (role["metadata"]["namespace"], resource)
        for role in roles
        for rule in role["rules"]
        for resource in {"branches", "secrets"} & set(rule["resources"])
    }
    assert granted == expected


def test_no_hook_can_replace_a_secret() -> None:
    """Argo CD runs the hooks of an installation after every sync."""
    [role] = [manifest for manifest in manifests(BUCKET) if manifest["kind"] == "Role"]
    assert {verb for rule in role["rules"] if "secrets" in rule["resources"] for verb in rule["verbs"]} == {
        "create",
        "get",
    }


def test_hosts_reach_public_ipv6_addresses_once_the_internal_ones_are_known() -> None:
    def blocks(values: str) -> dict[str, list[str]]:
        peers = [peer for rule in of_kind(values, "NetworkPolicy")["host"]["egress"] for peer in rule.get("to", [])]
        return {peer["ipBlock"]["cidr"]: peer["ipBlock"]["except"] for peer in peers if "ipBlock" in peer}

    assert "::/0" not in blocks(BUCKET)
    excepted = blocks(f"{BUCKET},networkPolicy.internalIPv6Ranges={{2001:db8::/56}}")["::/0"]
    assert {"2001:db8::/56", "fc00::/7", "64:ff9b::a9fe:0/112"} <= set(excepted)


@pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")
def test_pods_that_never_start_raise_alerts(tmp_path: Path) -> None:
    rules = of_kind(f"{BUCKET},monitoring.enabled=true", "PrometheusRule").values()
    (tmp_path / "rules.yml").write_text(yaml.safe_dump({"groups": [one for spec in rules for one in spec["groups"]]}))

    def case(pods: dict[str, int], *alerts: tuple[str, str]) -> dict[str, Any]:
        series = 'up{{job="{0}",namespace="default",pod="ogel-{0}-{1}"}}'
        running = [series.format(job, n + 1) for job, count in pods.items() for n in range(count)]
        firing = [{"labels": f'{{alertname="{name}",job="{job}"}}', "value": 1} for name, job in alerts]
        query = 'count by (alertname, job) (ALERTS{alertstate="firing"})'
        return {
            "interval": "1m",
            "input_series": [{"series": one, "values": "1x10"} for one in running],
            "promql_expr_test": [{"expr": query, "eval_time": "8m", "exp_samples": firing}],
        }

    complete = {"safekeeper": 3, "pageserver": 2, "control-plane": 2, "host": 2, "proxy": 3}
    cases = [
        case(complete),
        case(complete | {"safekeeper": 2}, ("SafekeeperAway", "safekeeper")),
        case(complete | {"safekeeper": 1}, ("SafekeeperAway", "safekeeper"), ("QuorumGone", "safekeeper")),
        case(complete | {"control-plane": 0}, ("ServiceAway", "control-plane")),
    ]
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "tests": cases}))
    done = subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
