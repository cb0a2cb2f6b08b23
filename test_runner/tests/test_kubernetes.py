"""The Helm chart under load, by the commands of docs/kubernetes.md (`make test-kubernetes`).

The tests share one cluster, and depend on their order. They are also the benchmark of the pauses.
"""

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import psycopg
import pytest

from harness import kubernetes as k8s
from harness import steady_load
from harness.cluster import wait_until
from harness.kubernetes import Kubernetes, follow, from_outside, get, ogel, secret, settle, shell
from harness.steady_load import Failure

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(3600), pytest.mark.usefixtures("kubernetes")]

Measure = Callable[..., list[Failure]]
CONTENTS = "SELECT count(*), sum(hashtext(steady::text)) FROM steady"


def sql(url: str, query: str) -> list[Any]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(query)
        return cursor.fetchall() if cursor.description else []


@pytest.fixture(scope="module")
def kubernetes() -> Iterator[Kubernetes]:
    kubernetes = Kubernetes()
    kubernetes.prepare()
    k8s.build_images()
    try:
        kubernetes.up()
        sql(from_outside(follow("kubernetes-install").splitlines()[-1]), steady_load.TABLES)
        yield kubernetes
    finally:
        kubernetes.down()


@pytest.fixture(scope="module")
def url(kubernetes: Kubernetes) -> str:
    return from_outside(secret("ogel-connection")["uri"])


@pytest.fixture(scope="module")
def measure(url: str) -> Measure:
    usual_s = steady_load.usual_pause_s(url)

    def run(*events: Callable[[], object], limit_s: float) -> list[Failure]:
        def in_turn() -> None:
            for event in events:
                event()
                settle()

        outcome = steady_load.during(url, in_turn)
        assert outcome.pause_s - usual_s <= limit_s
        return outcome.errors

    return run


def unexpected(errors: list[Failure]) -> list[Failure]:
    """A connection that outlives its proxy's drain period ends between transactions."""
    return [error for error in errors if (error.sqlstate, error.step, error.is_pooled) != ("57P01", "begin", False)]


@pytest.mark.parametrize("name", ["safekeeper", "pageserver", "control-plane", "host"])
def test_rollout(measure: Measure, name: str) -> None:
    kind, limit_s = ("deployment", 2) if name == "host" else ("statefulset", 1)
    assert not measure(lambda: shell(f"kubectl rollout restart {kind}/ogel-{name}"), limit_s=limit_s)


def test_upgrade_of_all_images(measure: Measure) -> None:
    k8s.publish_chart("next")
    assert not unexpected(measure(lambda: follow("kubernetes-upgrade"), limit_s=3))
    assert {pod["spec"]["containers"][0]["image"].split(":")[1] for pod in get("pods")["items"]} == {"next"}
    assert [host["state"] for host in ogel("api /ogel/v1/hosts")["hosts"]] == ["answers"] * 2


@pytest.mark.parametrize("node", k8s.NODES)
def test_drain(measure: Measure, node: str) -> None:
    drain = f"kubectl drain {node} --delete-emptydir-data --timeout 5m; kubectl uncordon {node}"
    assert not unexpected(measure(lambda: shell(drain), limit_s=3))


def delete_volumes(*pods: str) -> None:
    claims = " ".join(f"data-ogel-{pod}" for pod in pods)
    shell(f"kubectl delete pvc --wait=false {claims}; kubectl delete pod {claims.replace('data-', '')}")


@pytest.mark.parametrize(("name", "count"), [("safekeeper", 3), ("pageserver", 2), ("control-plane", 2)])
def test_each_volume_is_deleted(measure: Measure, name: str, count: int) -> None:
    assert not measure(*[partial(delete_volumes, f"{name}-{n + 1}") for n in range(count)], limit_s=10)


def test_the_volume_of_each_host_is_deleted(measure: Measure) -> None:
    names = [pod["metadata"]["name"] for pod in k8s.pods("host")]
    delete = "kubectl delete pvc --wait=false {0}-data; kubectl delete pod {0}"
    assert not measure(*[partial(shell, delete.format(name)) for name in names], limit_s=10)


def concentrate(url: str, node: str) -> None:
    """Gives the node the compute, and if it has such pods, the project's pageserver and the active control plane."""
    shell("kubectl rollout restart deployment/ogel-proxy")  # After the drains, a node may have none.
    k8s.upgrade("host.replicas=3")
    while True:
        [(address,)] = sql(url, "SELECT host(inet_server_addr())")
        if address.split(".")[2] == node[-1]:
            break
        shell(f"kubectl delete pod -l app.kubernetes.io/component=host --field-selector spec.nodeName!={node}")
        settle()
    for component in ("pageserver", "control-plane"):
        names = {pod["spec"]["nodeName"]: pod["metadata"]["name"] for pod in k8s.pods(component)}
        if names.pop(node, None):
            print(f" with the {component}", end=",")
            shell(f"kubectl delete pod {' '.join(names.values())}")
            settle()


@pytest.mark.parametrize("node", k8s.NODES)
def test_loss_of_a_node(measure: Measure, url: str, node: str) -> None:
    def lose() -> None:
        k8s.cluster(f"kill-node {node[-1]}")
        shell(f"kubectl wait --for condition=Ready=Unknown --timeout 2m node/{node}")
        k8s.cluster(f"start-node {node[-1]}")
        shell(f"kubectl wait --for condition=Ready --timeout 2m node/{node}")

    concentrate(url, node)
    measure(lose, limit_s=20)


def test_resources() -> None:
    def reason(resource: str) -> str:
        return str(get(resource).get("status", {}).get("conditions", [{}])[0].get("reason"))

    def apply(name: str, namespace: str = "default", **spec: str) -> str:
        branch = {"apiVersion": "ogelbase.io/v1alpha1", "kind": "Branch", "metadata": {"name": name}}
        shell(f"kubectl apply -n {namespace} -f -", json.dumps(branch | {"spec": {"projectRef": "shop"} | spec}))
        wait_until(lambda: reason(f"-n {namespace} branch/{name}") != "None", f"{name} is reconciled")
        return reason(f"-n {namespace} branch/{name}")

    follow("kubernetes-resources")
    shop, preview = secret("shop-db"), secret("pr-42-db")
    (k8s.WORK / "ca.crt").write_text(preview["ca.crt"])
    verified = f" hostaddr=10.77.0.11 host={preview['host']} sslmode=verify-full sslrootcert={k8s.WORK}/ca.crt"
    sql(from_outside(preview["uri"]) + verified, "CREATE TABLE t ()")
    sql(from_outside(shop["uri"]), "CREATE TABLE t AS SELECT 42")
    with pytest.raises(psycopg.OperationalError, match="password"):
        sql(f"{from_outside(shop['uri'])} password={preview['password']}", "SELECT")
    with pytest.raises(RuntimeError, match="immutable"):
        apply("pr-42", parent="other")
    assert apply("collision", connectionSecret="shop-db", deletionPolicy="Delete") == "Failed"
    assert secret("shop-db") == shop
    ogel("branch create k8s.default.shared -p k8s.default.shop")
    assert apply("shared", deletionPolicy="Delete") == "Failed"
    assert apply("brief", ttl="10s") == "Available"

    shell("kubectl create namespace preview-1")
    k8s.upgrade("'controller.namespaces={*}'")
    assert apply("far", "preview-1", projectNamespace="default") == "Failed"
    shell("""kubectl patch project shop --type merge -p '{"spec": {"branchNamespaces": ["preview-*"]}}'
        kubectl wait -n preview-1 --for condition=Ready branch/far""")
    assert sql(from_outside(secret("-n preview-1 far-db")["uri"]), "TABLE t") == [(42,)]

    project = "/projects/" + get("project shop")["status"]["projectId"]
    wait_until(lambda: reason("branch/brief") == "Gone", "the branch has expired")
    shell("kubectl delete branch --all -A; kubectl get project shop -o yaml >shop.yaml; kubectl delete project shop")
    assert {branch["name"] for branch in ogel(f"api {project}/branches")["branches"]} == {"main", "k8s.preview-1.far"}
    for endpoint in ogel(f"api {project}/endpoints")["endpoints"]:
        ogel(f"api -X POST {project}/endpoints/{endpoint['id']}/suspend")
    shell("kubectl create -f shop.yaml; kubectl wait --for condition=Ready project/shop")
    assert secret("shop-db") == shop
    assert {endpoint["current_state"] for endpoint in ogel(f"api {project}/endpoints")["endpoints"]} == {"idle"}


def test_a_namespace_with_a_branch_can_be_deleted() -> None:
    shell("kubectl create namespace preview-2")
    k8s.upgrade("'controller.namespaces={default,preview-2}'")
    spec = {"projectRef": "shop", "projectNamespace": "default", "deletionPolicy": "Delete"}
    branch = {"apiVersion": "ogelbase.io/v1alpha1", "kind": "Branch", "metadata": {"name": "pr"}, "spec": spec}
    shell("kubectl apply -n preview-2 -f -", json.dumps(branch))
    shell("""kubectl wait -n preview-2 --for condition=Ready --timeout 3m branch/pr
        kubectl delete namespace preview-2 --timeout 3m""")
    k8s.upgrade("'controller.namespaces={*}'")
    branches = ogel(f"api /projects/{get('project shop')['status']['projectId']}/branches")["branches"]
    assert "k8s.preview-2.pr" not in {branch["name"] for branch in branches}


def test_a_project_that_exhausts_its_host_interrupts_no_other(url: str) -> None:
    k8s.upgrade("host.replicas=1,host.storage.className=small")
    greedy = []
    for name in ("one", "two", "three"):
        ogel(f"project create {name}")
        greedy.append(from_outside(ogel(f"url -p {name}")["connection_string"]))

    def failures(urls: list[str], query: str) -> set[str | None]:
        with ThreadPoolExecutor(len(urls)) as pool:
            errors = [future.exception() for future in [pool.submit(sql, one, query) for one in urls]]
        return {error.sqlstate for error in errors if isinstance(error, psycopg.Error)}

    def exhaust() -> None:
        rows = "SELECT repeat('x', 1000) || generate_series(1, {}) AS x"
        hold = f"SET work_mem = '2GB'; SELECT pg_sleep(5) FROM ({rows.format(330_000)} ORDER BY 1 OFFSET 1) t LIMIT 1"
        assert failures(greedy[:1], hold) == set()
        assert failures(greedy, hold) == {"53200"}
        assert failures(greedy[:1] * 6, hold) == {"53200"}
        assert failures(greedy[:1] * 6, "SELECT length(repeat(repeat('x', 1000), 400000)), pg_sleep(2)")
        assert failures(greedy[1:2], f"CREATE TEMP TABLE t AS {rows.format(3_000_000)}") == {"53100"}

    assert not steady_load.during(url, exhaust).errors
    assert k8s.pods("host")[0]["status"]["containerStatuses"][0]["restartCount"] == 0
    assert "oom_kill 0" in shell("kubectl exec deploy/ogel-host -- cat /sys/fs/cgroup/memory/memory.oom_control")
    k8s.upgrade("host.replicas=2,host.storage.className=")


def test_scaling(measure: Measure) -> None:
    assert not measure(lambda: follow("kubernetes-scale"), limit_s=3)
    assert [one["projects"] > 0 for one in ogel("pageserver list")["pageservers"]] == [True] * 3


@pytest.mark.parametrize(
    "value",
    [
        "safekeeper.replicas=5",
        "host.runAsRoot=false",
        "hosts=3",
        "trial=true",
        "catalog=",
        "networkPolicy.enabled=null",
    ],
)
def test_unsafe_values_are_refused(value: str) -> None:
    with pytest.raises(RuntimeError):
        k8s.upgrade(value)


def test_a_backup_cannot_share_the_location_of_the_data() -> None:
    with pytest.raises(RuntimeError, match=r"backup.url .* bucket.url"):
        k8s.upgrade(f"backup.url={k8s.ENV['BUCKET']},backup.endpoint=$ENDPOINT")


def test_a_downgrade_is_refused() -> None:
    shell("""kubectl patch configmap ogel-version -p '{"data": {"version": "99.0.0"}}'""")
    with pytest.raises(RuntimeError):
        shell("helm rollback ogel")
    assert len(k8s.pods("pageserver")) == 3
    shell("kubectl delete configmap/ogel-version job/ogel-setup; helm rollback ogel")
    k8s.upgrade("host.replicas=2")


@pytest.mark.parametrize("value", ["tls.mode=accept", "bucket.url=s3://data/other", "catalog=other"])
def test_values_that_conflict_with_running_pods_are_refused(value: str) -> None:
    with pytest.raises(RuntimeError, match="ogel-setup"):
        k8s.upgrade(value)
    assert value.partition("=")[2] in shell("kubectl logs job/ogel-setup -c pods")


def test_a_restore_does_not_replace_a_cluster() -> None:
    with pytest.raises(RuntimeError, match="ogel-setup"):
        k8s.upgrade("restore=true,backup.url=s3://data/other")
    assert "restore=true" in shell("kubectl logs job/ogel-setup -c pods")
    assert len(k8s.pods("control-plane")) == 2


def exposed(url: str) -> list[bool]:
    """Whether the traffic between pods has a row, a token and an API key, during a write, a wake and a read."""
    marker, between_pods = "a-row-that-nobody-else-may-read", "src net 10.78.0.0/15 and dst net 10.78.0.0/15"
    captures = []
    for node in k8s.NODES:
        pid = (k8s.DIRECTORY / f"state/{node}.pid").read_text().split()[0]
        dump = f"timeout 15 tcpdump -Z root -B 65536 -U -i any -w {k8s.WORK}/{node}.pcap {between_pods}"
        command = [f"{k8s.ROOT}/test_runner/kube-cluster", "run", "nsenter", "-n", "-t", pid, *dump.split()]
        captures.append(capture := subprocess.Popen(command, env=k8s.ENV, stderr=subprocess.PIPE, text=True))
        assert any("listening" in line for line in capture.stderr or ())
    sql(url, f"DROP TABLE IF EXISTS marked; CREATE TABLE marked AS SELECT '{marker}'")
    ogel("compute stop -p app")
    ogel("compute start -p app")
    assert sql(url, "TABLE marked") == [(marker,)]
    assert [capture.poll() for capture in captures] == [None] * 3, "the capture ended too early"
    for capture in captures:
        capture.communicate()
    traffic = b"".join(file.read_bytes() for file in k8s.WORK.glob("*.pcap")).decode("latin1")
    keys = secret("ogel-keys")
    return [
        text in traffic for text in (marker, keys["control-plane.admin.token"].split(".")[0], keys["proxy.api.key"])
    ]


def test_reinstallation_keeps_the_data_and_only_tls_hides_it(url: str) -> None:
    assert exposed(url) == [False] * 3
    sql(url, "CREATE UNLOGGED TABLE scratch AS SELECT 42")
    before = sql(url, CONTENTS)
    follow("kubernetes-uninstall")
    assert k8s.pods("proxy") == []
    with pytest.raises(RuntimeError, match="ogel-setup"):
        shell("helm install ogel $CHART -f values.yaml --set bucket.url=s3://data/other")
    assert k8s.ENV["BUCKET"] in shell("kubectl logs job/ogel-setup -c pods; helm uninstall ogel")
    shell("helm install ogel $CHART -f values.yaml --wait --set tls.mode=off")
    assert sql(url, CONTENTS) == before
    assert sql(url, "TABLE scratch") == [(42,)]
    assert exposed(url) == [True] * 3


def test_tls_is_enabled_under_load(measure: Measure, url: str) -> None:
    for mode in ("accept", "connect", "require"):
        assert not unexpected(measure(partial(k8s.upgrade, f"tls.mode={mode}"), limit_s=3))
    with pytest.raises(RuntimeError, match="ogel-setup"):
        shell("helm rollback ogel 1")
    shell("helm rollback ogel 4")
    assert exposed(url) == [False] * 3


def test_two_lost_safekeepers_stop_commits_and_the_backup_has_all_data(kubernetes: Kubernetes, url: str) -> None:
    before = sql(url, CONTENTS)
    follow("kubernetes-backup")
    wait_until(lambda: ogel("status")["healthy"], "the first backup is complete")
    delete_volumes("safekeeper-1", "safekeeper-2")
    probe = "kubectl exec ogel-control-plane-1 -- sh -c 'ogel status || true'"
    wait_until(lambda: "only 1 of the safekeepers" in shell(probe), "the cluster says why it has stopped")
    ready = [pod["status"]["containerStatuses"][0]["ready"] for pod in k8s.pods("safekeeper")]
    assert ready == [False, False, True]
    with psycopg.connect(url, autocommit=True) as writer:
        writer.pgconn.send_query(b"CREATE TABLE never ()")
        waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND now() - query_start > '5s'"
        wait_until(lambda: sql(url, f"SELECT EXISTS ({waits})")[0][0], "the commit waits")
        writer.close()

    kubernetes.down()
    shutil.rmtree(k8s.WORK / "objects/data/first")
    kubernetes.up()
    follow("kubernetes-restore", BUCKET="s3://data/second")
    follow("kubernetes-distribute")
    assert sql(url, CONTENTS) == before
    assert not steady_load.during(url, lambda: shell("helm test ogel")).errors


def test_the_trial_runs_on_one_node_and_can_be_restricted() -> None:
    follow("kubernetes-uninstall")
    shell("kubectl delete secret ogel-keys")
    with pytest.raises(RuntimeError, match="ogel-setup"):
        shell("helm install ogel $CHART -f values.yaml")
    assert "restore the Secret" in shell("kubectl logs job/ogel-setup -c keys")
    shell("kubectl delete pvc,secret --all; kubectl cordon node2 node3")
    printed = follow("kubernetes-trial").split()[-1]
    url = f"{from_outside(printed)} password={secret('ogel-connection')['password']}"
    sql(url, "CREATE TABLE t AS SELECT 42")
    follow("kubernetes-uninstall")
    shell("""kubectl label --overwrite namespace default pod-security.kubernetes.io/enforce=restricted
        helm install ogel $CHART -f values.yaml --wait --set host.runAsRoot=false,host.acceptSharedUser=true""")
    assert sql(url, "TABLE t") == [(42,)]
