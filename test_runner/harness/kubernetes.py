"""A three-node Kubernetes with this checkout's images, and MinIO. The test's process joins the nodes' network."""

import base64
import ctypes
import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import yaml
from psycopg.conninfo import make_conninfo

from harness import runbooks
from harness.cluster import ROOT, wait_until
from harness.engine import IMAGES, TARGETS, Engine, cache_folder

DIRECTORY = cache_folder() / "kube"
WORK = DIRECTORY / "work"
STORE = "10.77.0.1:9000"
NODES = {f"node{n}": f"10.77.0.1{n}" for n in (1, 2, 3)}
SQL_PORT = 30432
ENV = os.environ | {
    "KUBE_DIR": str(DIRECTORY),
    "KUBECONFIG": f"{DIRECTORY}/state/kubeconfig",
    "PATH": f"{os.environ['PATH']}:{DIRECTORY}/tools/bin",
    "CHART": f"{WORK}/chart",
    "BUCKET": "s3://data/first",
    "BACKUP": "s3://backup/first",
    "ENDPOINT": f"http://{STORE}",
    "BACKUP_ENDPOINT": f"http://{STORE}",
}


def shell(script: str, stdin: str = "") -> str:
    bash = ["bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(bash, env=ENV, cwd=WORK, input=stdin, capture_output=True, text=True, timeout=1200)
    if done.returncode != 0:
        raise RuntimeError(f"{script}: {done.stdout[-3000:]}{done.stderr[-3000:]}")
    return done.stdout.strip()


def cluster(command: str) -> str:
    return shell(f"{ROOT}/test_runner/kube-cluster {command}")


def follow(name: str, **variables: str) -> str:
    return runbooks.execute(name, ENV | variables, WORK, 1200)


def get(what: str) -> Any:
    return json.loads(shell(f"kubectl get -o json {what}"))


def pods(component: str) -> list[Any]:
    return list(get(f"pods -l app.kubernetes.io/component={component}")["items"])


def ogel(arguments: str) -> Any:
    return json.loads(shell(f"kubectl exec ogel-control-plane-1 -- ogel --json {arguments} || [ $? = 3 ]"))


def secret(name: str) -> dict[str, str]:
    return {key: base64.b64decode(value).decode("latin1") for key, value in get(f"secret {name}")["data"].items()}


def from_outside(uri: str) -> str:
    """The clients notice a lost node within seconds."""
    hosts = ",".join(NODES.values())
    return make_conninfo(
        uri,
        host=hosts,
        port=SQL_PORT,
        load_balance_hosts="random",
        connect_timeout=2,
        tcp_user_timeout=5000,
        keepalives_idle=2,
        keepalives_interval=1,
    )


def settle() -> None:
    """Returns when all pods are ready, and the replaced ones have exited."""
    shell("""
        kubectl rollout status statefulset,deployment --timeout 5m
        leaving=$(kubectl get pods -o 'jsonpath={.items[?(@.metadata.deletionTimestamp)].metadata.name}')
        [ -z "$leaving" ] || kubectl wait --for delete --timeout 3m pod $leaving""")


def upgrade(values: str) -> None:
    shell(f"helm upgrade ogel $CHART --reset-then-reuse-values --set {values}")
    settle()


def build_images() -> None:
    """Each image also has the tag `next`."""
    engine, names = Engine(), [f"{IMAGES}/{target}" for target in [*TARGETS, "ogel", "controller"]]
    try:
        engine.build([*TARGETS, "ogel"])
        with tempfile.TemporaryDirectory() as out:
            Path(out).chmod(0o755)
            subprocess.run([ROOT / "kubernetes/controller/collect", out], check=True)
            engine.import_artifacts(artifacts := f"{IMAGES}/controller-artifacts", Path(out))
            file = f"{ROOT}/kubernetes/controller/Dockerfile"
            engine.run("build", "--build-arg", f"ARTIFACTS={artifacts}", "-f", file, "-t", names[-1], out)
        for name in names:
            engine.run("tag", name, f"{name}:next")
        engine.run(
            "save", "-o", f"{DIRECTORY}/images.tar", *(f"{name}:{tag}" for name in names for tag in ("latest", "next"))
        )
    finally:
        engine.stop()


def publish_chart(tag: str) -> None:
    """As the release workflow does, and with defaults for this cluster. Only the probes pace its rollouts."""
    shutil.copytree(ROOT / "kubernetes/chart", WORK / "chart", dirs_exist_ok=True)
    values = yaml.safe_load((WORK / "chart/values.yaml").read_text())
    values["image"] |= {"repository": IMAGES, "tag": tag, "pullPolicy": "Never"}
    values["defaults"]["minReadySeconds"] = 0
    values["proxy"]["drainSeconds"] = 15
    # No load balancer keeps the clients away from a node without a proxy.
    values["proxy"]["service"] |= {"type": "NodePort", "nodePort": SQL_PORT, "externalTrafficPolicy": "Cluster"}
    values["host"]["resources"] = {"requests": {"cpu": "500m"}, "limits": {"memory": "1Gi"}}
    (WORK / "chart/values.yaml").write_text(yaml.safe_dump(values))


def join_network(namespace: int) -> None:
    """Threads and processes that the caller starts inherit it."""
    assert ctypes.CDLL(None).setns(namespace, 0) == 0


class Kubernetes:
    def __init__(self) -> None:
        self.outside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.store: subprocess.Popen[bytes] | None = None

    def prepare(self) -> None:
        shutil.rmtree(WORK, ignore_errors=True)
        for bucket in ("data", "backup"):
            (WORK / "objects" / bucket).mkdir(parents=True)
        for name, prefix in {"bucket": "OGEL_S3", "backup": "OGEL_SECOND_S3"}.items():
            (WORK / f"{name}.env").write_text(f"{prefix}_ACCESS_KEY_ID=test\n{prefix}_SECRET_ACCESS_KEY=test-secret\n")
        shell("echo OGEL_SECOND_ALLOW_UNLOCKED=true >>backup.env")
        if not (DIRECTORY / "tools/deb").exists():
            cluster("install")
        publish_chart("latest")

    def up(self) -> None:
        cluster("up")
        cluster(f"load {DIRECTORY}/images.tar")
        self.join()
        login = {
            "MINIO_ROOT_USER": "test",
            "MINIO_ROOT_PASSWORD": "test-secret",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        with (WORK / "minio.log").open("w") as log:
            command = ["minio", "server", "--address", STORE, "objects"]
            self.store = subprocess.Popen(
                command, env=ENV | login | {"HOME": str(WORK)}, cwd=WORK, stdout=log, stderr=log
            )
        wait_until(lambda: shell(f"curl -sf {STORE}/minio/health/cluster && echo up || true"), "MinIO serves")
        shell("kubectl label namespace default pod-security.kubernetes.io/enforce=baseline")

    def join(self) -> None:
        with open(f"/proc/{(DIRECTORY / 'state/hub.pid').read_text().split()[0]}/ns/net") as namespace:
            join_network(namespace.fileno())

    def down(self) -> None:
        """The buckets remain."""
        if self.store:
            self.store.terminate()
            self.store.wait()
        join_network(self.outside)
        cluster("down")
