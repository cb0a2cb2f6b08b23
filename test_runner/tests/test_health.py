"""A remote `ogel status` names what puts durability or availability at risk, and agrees with the other readers."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import metrics
from harness.cluster import RELEASE, ROOT, Cluster, freeze, wait_until
from harness.servers import Servers
from test_release_identity import BackupService

DAY_S = 86_400


def status(servers: Servers) -> dict[str, Any]:
    done = servers.run("--json", "status")
    assert done.stdout, done.stderr
    found: dict[str, Any] = json.loads(done.stdout)
    assert done.returncode == (0 if found["healthy"] else 3)
    return found


def named(findings: list[dict[str, Any]], level: str) -> set[tuple[str, str]]:
    """The findings of one level, each as its check and the first word of its subject."""
    return {(one["check"], one["subject"].split()[0]) for one in findings if one["status"] == level}


def failures(servers: Servers) -> set[tuple[str, str]]:
    return named(status(servers)["findings"], "failed")


def start(make_servers: Callable[..., Servers]) -> Servers:
    servers = make_servers(pageservers=1)
    servers.env["control-plane"] = {"OGEL_PROXY_HTTP": servers.http_address("proxy-1")}
    servers.start()
    servers.sql("CREATE TABLE t AS SELECT 1 AS a")
    wait_until(lambda: status(servers)["healthy"], "the cluster is healthy")
    return servers


def token(servers: Servers, *options: str) -> Any:
    return servers.ogel("token", "--key", str(servers.keys / "control-plane/key"), *options)


@pytest.mark.usefixtures("manual_rejoin")
def test_all_readers_report_an_empty_safekeeper_and_a_lost_quorum(make_servers: Callable[..., Servers]) -> None:
    servers = start(make_servers)
    assert named(status(servers)["findings"], "warning") == {("backup", "cluster")}
    reader = servers.ogel("key", "create", "reader", "--right", "read")["key"]

    servers.kill("safekeeper-1")
    shutil.rmtree(servers.dir / "safekeeper-1")
    servers.start("safekeeper-1")
    assert failures(servers) == {("membership", "safekeeper")}

    servers.kill("safekeeper-2")
    expected = {("membership", "safekeeper"), ("service", "safekeeper"), ("quorum", "cluster")}
    assert failures(servers) >= expected
    assert named(servers.ogel("doctor")["checks"], "failed") >= expected

    def alerted() -> float:
        return metrics.read(servers.http("control-plane-1", "/metrics"))["ogel_health_failures"].values[
            "ogel_health_failures"
        ]

    wait_until(lambda: alerted() >= len(expected), "the metric counts the failures")

    env = os.environ | {"OGEL_API": servers.http_address("control-plane-1"), "OGEL_API_KEY": reader}
    limited = subprocess.run([RELEASE / "ogel", "--json", "status"], env=env, cwd=servers.dir, capture_output=True)
    assert (limited.returncode, json.loads(limited.stdout)["jobs"]) == (3, [])
    assert servers.ip("safekeeper-2").encode() not in limited.stdout


def test_a_cluster_without_a_host_is_not_healthy(make_servers: Callable[..., Servers]) -> None:
    servers = start(make_servers)
    servers.stop("host-1")
    assert failures(servers) == {("service", "host")}
    servers.start("host-1")
    wait_until(lambda: status(servers)["healthy"], "the host has registered")


def test_a_local_cluster_whose_health_cannot_be_read_is_not_healthy(cluster: Cluster) -> None:
    (cluster.dir / "control-plane/api.key").rename(cluster.dir / "api.key")
    done = cluster.run("--json", "status")
    assert (done.returncode, named(json.loads(done.stdout)["findings"], "failed")) == (3, {("health", "control-plane")})


def test_a_backup_service_whose_status_cannot_be_read_is_a_failure(make_servers: Callable[..., Servers]) -> None:
    with BackupService() as service:
        servers = make_servers(pageservers=1)
        servers.env["control-plane"] = {"OGEL_BACKUP_HTTP": f"127.0.0.1:{service.server_port}"}
        servers.start()
        wait_until(lambda: status(servers)["healthy"], "the cluster is healthy")
        # Its `/v1/health` still succeeds. `/v1/status` has an invalid response, and then the status 404.
        for service.status in ({"jobs": []}, {}):
            wait_until(lambda: failures(servers) == {("service", "copier")}, "only the backup service fails")
        service.shutdown()


def test_a_daemon_whose_health_cannot_be_read_is_a_failure(cluster: Cluster) -> None:
    file = cluster.dir / "logs/daemon-health.json"
    file.unlink()
    file.mkdir()
    assert named(cluster.ogel("status")["findings"], "failed") == {("service", "daemon")}


def test_a_token_is_announced_while_the_control_plane_still_uses_it(make_servers: Callable[..., Servers]) -> None:
    servers = make_servers(pageservers=1)
    file = servers.dir / "admin.token"
    file.write_text(token(servers, "--scope", "admin", "--days", "20")["token"])
    servers.env["control-plane"] = {"OGEL_AUTH_TOKEN_FILE": str(file)}
    servers.start()
    assert ("expiry", "control-plane") in named(status(servers)["findings"], "warning")
    file.write_text(token(servers, "--scope", "admin")["token"])
    wait_until(
        lambda: ("expiry", "control-plane") not in named(status(servers)["findings"], "warning"),
        "the control plane uses the new token",
    )


def expired_tls_variables(directory: Path) -> dict[str, str]:
    """Only `openssl x509` accepts an expiry in the past."""
    key, request = directory / "key.pem", directory / "request.pem"
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=db"]
    subprocess.run(["openssl", "req", "-new", *curve, "-keyout", key, "-out", request], check=True, capture_output=True)
    (directory / "extensions").write_text("subjectAltName=DNS:db\n")
    signing = ["-req", "-in", str(request), "-signkey", str(key), "-extfile", str(directory / "extensions")]
    expired = subprocess.run(["openssl", "x509", *signing, "-days", "0"], check=True, capture_output=True)
    (directory / "certificate.pem").write_bytes(expired.stdout)
    return {"OGEL_TLS_CERT": str(directory / "certificate.pem"), "OGEL_TLS_KEY": str(key)}


def test_tokens_and_certificates_are_announced_before_they_expire(
    make_servers: Callable[..., Servers], tmp_path: Path
) -> None:
    servers = start(make_servers)
    # The manual's rotation passes no lifetime.
    assert token(servers, "--scope", "pageserver")["exp"] > time.time() + 3600 * DAY_S

    def expiring(level: str) -> set[str]:
        return {kind for check, kind in named(status(servers)["findings"], level) if check == "expiry"}

    file = servers.keys / "storage/pageserver.token"
    lasting = file.read_text()
    file.write_text(token(servers, "--scope", "pageserver", "--days", "20")["token"])
    assert (expiring("warning"), status(servers)["healthy"]) == ({"pageserver"}, True)
    file.write_text(lasting)
    assert expiring("warning") == set()

    (timeline,) = servers.ogel("api", "/ogel/v1/timelines")["timelines"]
    password = token(servers, "--scope", "reader", "--tenant", timeline["tenant"], "--days", "20")["token"]
    host, port = servers.wire_address("safekeeper-1").split(":")
    options = f"-c tenant={timeline['tenant']} -c timeline={timeline['timeline']}"
    conninfo = f"host={host} port={port} password={password} replication=true options='{options}'"
    connection = psycopg.pq.PGconn.connect(conninfo.encode())
    assert connection.status == psycopg.pq.ConnStatus.OK, connection.error_message
    wait_until(lambda: expiring("warning") == {"safekeeper"}, "the reader's token is announced")
    connection.finish()
    wait_until(lambda: expiring("warning") == set(), "the reader is forgotten")

    servers.env["proxy"] = expired_tls_variables(tmp_path)
    servers.stop("proxy-1")
    servers.start("proxy-1")
    assert expiring("failed") == {"proxy"}


@pytest.mark.slow
def test_jobs_that_fail_in_a_store_outage_are_named_until_it_ends(make_servers: Callable[..., Servers]) -> None:
    servers = make_servers(pageservers=1, env={"pageserver": {"OGEL_FREEZE_AGE_S": "1"}}).start()
    servers.sql("CREATE TABLE t (a text)")
    store = servers.dir / "remote"
    store.rename(servers.dir / "unmounted")
    store.write_text("not a directory")
    servers.sql("INSERT INTO t SELECT md5(i::text) FROM generate_series(1, 1000) i; SELECT pg_switch_wal()")
    servers.sql("INSERT INTO t VALUES ('')")
    servers.run("key", "create", "unsaved")
    expected = {("job", "upload"), ("job", "archive"), ("job", "catalog_upload")}
    wait_until(lambda: failures(servers) >= expected, "the jobs are named", 120)
    store.unlink()
    (servers.dir / "unmounted").rename(store)
    wait_until(lambda: status(servers)["healthy"], "the jobs recover", 120)


@pytest.mark.slow
def test_a_failing_flush_is_named_with_its_branch(make_servers: Callable[..., Servers]) -> None:
    servers = make_servers(pageservers=1, env={"pageserver": {"OGEL_FREEZE_AGE_S": "1"}}).start()
    servers.sql("CREATE TABLE t (a int)")
    (timeline,) = servers.ogel("api", "/ogel/v1/timelines")["timelines"]
    directory = servers.dir / "pageserver-1/tenants" / timeline["tenant"] / "timelines" / timeline["timeline"]
    directory.rename(servers.dir / "moved")
    directory.write_text("not a directory")
    servers.sql("INSERT INTO t VALUES (1)")
    wait_until(lambda: re.search("ERROR.*Not a directory", servers.log("pageserver-1")), "the cause is logged", 40)
    wait_until(lambda: ("job", "flush") in failures(servers), "the job is named", 120)
    assert any(f"{timeline['project']}/{timeline['name']}" in line for line in status(servers)["problems"])


@pytest.mark.slow
def test_each_periodic_job_reports_a_success(cluster: Cluster) -> None:
    # These wait for an event that does not occur here.
    on_demand = {"archive", "failover_copy", "follower", "layer_deletion", "restore_test", "flush", "wal_trim"}
    on_demand |= {"compaction", "absorption", "encryption", "scrub", "pageserver_census", "pageserver_chores"}
    on_demand |= {"journal", "pageserver_secondaries"}

    def silent() -> set[str]:
        services = cluster.ogel("status")["jobs"]
        kinds = {service["service"].split()[0] for service in services if service["jobs"]}
        assert kinds == {"control-plane", "daemon", "host", "pageserver", "proxy", "safekeeper"}
        return {job["name"] for service in services for job in service["jobs"] if job["last_success_s"] is None}

    wait_until(lambda: silent() <= on_demand, "all periodic jobs have succeeded", 120)


def test_the_age_of_transaction_ids_is_exported(cluster: Cluster) -> None:
    loop = "FOR i IN 1..5000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP"
    cluster.sql(f"DO 'BEGIN SET synchronous_commit = off; {loop}; END'")
    scraped = metrics.of(cluster.node("compute-main")["http_port"], "/metrics?fresh=true")
    oldest = max(scraped["pg_database_wraparound_age_datfrozenxid_seconds"].values.values())
    assert 5000 <= oldest <= cluster.sql("SELECT max(age(datfrozenxid)) FROM pg_database")[0][0]


@pytest.mark.slow
def test_old_transaction_ids_are_a_finding(make_cluster: Callable[..., Cluster]) -> None:
    """VACUUM would repair this entry of the catalog, but the status cannot tell it from 1.1 billion transactions."""
    cluster = make_cluster(autovacuum="off").up()
    old = "((pg_current_xact_id()::text::int8 + 4294967296 - 1100000000) % 4294967296)::text::xid"
    cluster.sql(f"UPDATE pg_database SET datfrozenxid = {old} WHERE datname = 'template0'")
    wait_until(lambda: any(one["check"] == "wraparound" for one in cluster.ogel("status")["findings"]), "the finding")


def test_no_service_starts_an_unreported_task() -> None:
    """A new background job must start with `Job::spawn` or `Shutdown::spawn_lasting`, which add it to the model."""
    services = ["backup/src", "compute/host", "control-plane", "ogel/src/daemon", "pageserver/src"]
    services += ["pageserver/cli/src", "proxy/src", "safekeeper/src"]
    found = {}
    for path in (path for service in services for path in (ROOT / service).rglob("*.rs")):
        if not re.search(r"/(tests?|testing|store_model)[/.]", str(path.relative_to(ROOT))):
            product = re.split(r"#\[cfg\(test\)\]\nmod \w+ \{", path.read_text())[0]
            if count := len(re.findall(r"\b(tokio|task|runtime|thread)(::|\.|\(\)\.)spawn\(", product)):
                found[str(path.relative_to(ROOT))] = count
    lines = (ROOT / "test_runner/tasks-without-a-job.txt").read_text().splitlines()
    assert found == {line.split()[0]: int(line.split()[1]) for line in lines if not line.startswith("#")}


def test_a_compute_that_hangs_is_a_failure(make_servers: Callable[..., Servers]) -> None:
    servers = start(make_servers)
    (pid_file,) = servers.dir.glob("host-1/computes/**/postmaster.pid")
    postmaster = int(pid_file.read_text().split()[0])
    freeze(postmaster)
    try:
        wait_until(lambda: ("compute", "main/main") in failures(servers), "the compute is reported", 200)
    finally:
        os.kill(postmaster, signal.SIGCONT)
    wait_until(lambda: status(servers)["healthy"], "the cluster is healthy again")
