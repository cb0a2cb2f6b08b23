"""Google Cloud Storage and Azure Blob Storage as the cluster's object store and as its backup repository.

Every process gets credentials or a token server on loopback, so none contacts a cloud's metadata service.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from harness import cloud_stores
from harness.cloud_stores import ACCOUNT_KEY, CloudStore, Request, Response, http_server, sas_token
from harness.cluster import NO_CACHES, RELEASE, ROOT, Cluster
from harness.project import Project

GCS = {"OGEL_REMOTE": "gs://bucket/prefix", "OGEL_GCS_ENDPOINT": "http://{server}"}
AZURE = {"OGEL_REMOTE": "az://account/container/prefix", "OGEL_AZURE_ENDPOINT": "http://{server}"}
TOKEN_SERVERS = {
    "GCE_METADATA_HOST": "{server}",
    "GCE_METADATA_IP": "{server}",
    "IDENTITY_ENDPOINT": "http://{server}/managed/token",
    "AZURE_AUTHORITY_HOST": "http://{server}/",
}
FEDERATED = {"AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant", "AZURE_FEDERATED_TOKEN_FILE": "assertion"}


def start_safekeeper(
    directory: Path, variables: dict[str, str], token_failures: tuple[int, ...] = ()
) -> tuple[str, list[Request]]:
    """The store denies every request, so the safekeeper exits. Returns its message and the store's requests."""
    requests, failures = [], list(token_failures)

    def respond(request: Request) -> Response:
        path = request.path.partition("?")[0]
        token = {
            "/computeMetadata/v1/instance/service-accounts/default/token": "google",
            "/managed/token": "managed",
            "/tenant/oauth2/v2.0/token": "federated" if b"client_assertion=projected" in request.body else None,
        }.get(path)
        if token and failures:
            return failures.pop(0), {}, b""
        if token:
            expiry = {"expires_in": 3600, "expires_on": str(int(time.time()) + 3600)}
            return 200, {}, json.dumps({"access_token": token} | expiry).encode()
        requests.append(request)
        return 403, {}, b""

    (directory / "assertion").write_text("projected")
    (directory / "azure.key").write_text(f"{ACCOUNT_KEY}\n")
    options = "--node-id 1 --data-dir data --listen-pg 127.0.0.1:0 --listen-http 127.0.0.1:0"
    with http_server(respond) as server:
        environment = {name: value.replace("{server}", server) for name, value in (TOKEN_SERVERS | variables).items()}
        command = [str(RELEASE / "safekeeper"), *options.split()]
        done = subprocess.run(command, env=environment, cwd=directory, capture_output=True, text=True, timeout=60)
    assert done.returncode in (1, 2), done.stderr
    return done.stderr, requests


@pytest.mark.parametrize(
    ("variables", "authorization"),
    [
        (GCS, "Bearer google"),
        (AZURE, "Bearer managed"),
        (AZURE | FEDERATED, "Bearer federated"),
        (AZURE | FEDERATED | {"OGEL_AZURE_KEY_FILE": "azure.key"}, "SharedKey account:"),
        # Docker Compose passes unset variables as empty.
        (GCS | {"OGEL_GCS_KEY": "", "OGEL_AZURE_KEY": "", "OGEL_S3_REGION": ""}, "Bearer google"),
    ],
)
def test_a_request_has_the_configured_identity(tmp_path: Path, variables: dict[str, str], authorization: str) -> None:
    message, requests = start_safekeeper(tmp_path, variables)
    assert all(request.headers["authorization"].startswith(authorization) for request in requests)
    [request] = [request for request in requests if request.method == "PUT"]
    is_google = "OGEL_GCS_ENDPOINT" in variables
    name, value = ("x-goog-if-generation-match", "0") if is_google else ("if-none-match", "*")
    assert request.headers[name] == value
    assert request.path.startswith("/bucket/prefix%2F" if is_google else "/container/prefix/")
    assert ("OGEL_GCS_KEY" if is_google else "OGEL_AZURE_KEY") in message and "OGEL_S3_" not in message


def test_azure_identity_endpoint_is_retried_while_it_is_unavailable(tmp_path: Path) -> None:
    _, requests = start_safekeeper(tmp_path, AZURE, token_failures=(404, 410, 404))
    assert "PUT" in [request.method for request in requests]


def test_a_sas_token_is_sent_but_not_logged(tmp_path: Path) -> None:
    message, requests = start_safekeeper(tmp_path, AZURE | {"OGEL_AZURE_SAS_TOKEN": "?sv=1&sig=topsecret"})
    assert requests and all("sig=topsecret" in request.path for request in requests)
    assert "topsecret" not in message


@pytest.mark.parametrize(
    ("variables", "named"),
    [
        (GCS | {"OGEL_GCS_KEY": '"topsecret"'}, "OGEL_GCS_KEY"),
        (GCS | {"OGEL_GCS_KEY_FILE": "missing"}, "OGEL_GCS_KEY_FILE"),
        (GCS | {"OGEL_S3_ACCESS_KEY_ID": "id"}, "OGEL_S3_ACCESS_KEY_ID"),
        ({"OGEL_AZURE_KEY": "topsecret"}, "OGEL_AZURE_KEY"),
        (AZURE | {"OGEL_AZURE_KEY": "topsecret!"}, "OGEL_AZURE_KEY"),
        (AZURE | {"OGEL_AZURE_KEY": ACCOUNT_KEY, "OGEL_AZURE_SAS_TOKEN": "sig=topsecret"}, "OGEL_AZURE_SAS_TOKEN"),
        (AZURE | {"OGEL_AZURE_ENDPOINT": "http://{server}/?sig=topsecret"}, "OGEL_AZURE_ENDPOINT"),
        (AZURE | {"OGEL_REMOTE": "az://account"}, "az://account/container/prefix"),
    ],
)
def test_invalid_settings_are_refused_before_any_request(tmp_path: Path, variables: dict[str, str], named: str) -> None:
    message, requests = start_safekeeper(tmp_path, variables)
    assert requests == [] and named in message and "topsecret" not in message, message


@pytest.fixture(scope="module")
def stores() -> Iterator[dict[str, CloudStore]]:
    with cloud_stores.google_storage() as google, cloud_stores.azurite() as azure:
        yield {"google": google, "azure": azure}


@pytest.mark.heavy
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", ["google", "azure"])
def test_the_store_conforms(stores: dict[str, CloudStore], name: str) -> None:
    command = "cargo test --profile checked -p ogel-object-store --test all -- --ignored configured_bucket"
    environment = os.environ | stores[name].environment("OGEL_", "conformance")
    done = subprocess.run(command.split(), cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.heavy
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("first", "second"), [("google", "azure"), ("azure", "google")])
def test_a_cluster_is_backed_up_to_the_other_cloud_and_restored(
    stores: dict[str, CloudStore],
    make_cluster: Callable[..., Cluster],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    first: str,
    second: str,
) -> None:
    repository = stores[second].environment("OGEL_SECOND_", "backup")
    if second == "azure":
        del repository["OGEL_SECOND_AZURE_KEY"]
        repository["OGEL_SECOND_AZURE_SAS_TOKEN"] = sas_token("rwlc")
    for name, value in (stores[first].environment("OGEL_", "cluster") | repository).items():
        monkeypatch.setenv(name, value)
    old = make_cluster().up("--no-compute")
    project = Project(old, "shop", NO_CACHES)
    project.sql("CREATE TABLE orders AS SELECT generate_series(1, 10000) AS id")
    old.http("pageserver", f"{project.timeline_path()}/checkpoint", "POST")
    old.chaos("wipe", "pageserver")
    assert project.sql("SELECT sum(id) FROM orders") == [(50_005_000,)]
    assert old.ogel("backup", "create")["problems"] == []
    assert old.ogel("store", "check", "--deep")["good"]
    passwords = shutil.copy(old.dir / "passwords.key", tmp_path)
    old.ogel("down", "--immediate")

    monkeypatch.setenv("OGEL_REMOTE", f"{stores[first].url}/restored")
    new = make_cluster()
    options = ["--port", "0", "--passwords-key", str(passwords)]
    assert new.ogel("restore", repository["OGEL_SECOND_REMOTE"], *options, timeout_s=600)["problems"] == []
    with psycopg.connect(new.ogel("url", "-p", "shop")["connection_string"]) as connection:
        assert connection.execute("SELECT sum(id) FROM orders").fetchall() == [(50_005_000,)]
