"""Each background job fails persistently, and a remote `ogel status` names it.

The failpoint `jobs` turns every result that a job reports into a failure. A job that never runs, never reports, or
belongs to a service that the control plane does not ask is therefore not named. Jobs that report their errors and their
successes in different places also get a real fault, here or in `test_health.py`.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from harness.api import Api
from harness.cluster import RELEASE, ROOT, Cluster, free_port, wait_until
from harness.imports import sql
from harness.servers import Servers
from test_restore import store_pages

MakeCluster = Callable[..., Cluster]
MakeServers = Callable[..., Servers]

pytestmark = [
    pytest.mark.skipif(RELEASE.name == "release", reason="failpoints need OGEL_PROFILE=checked"),
]

FAILPOINT = {"OGEL_FAILPOINT": "jobs"}
# The jobs that a local cluster with its own data does not run.
OF_FOLLOWER = {"follower"}
OF_TAKEOVER = {"failover_copy"}
OF_SERVERS = {"pageserver_watch", "pageserver_chores", "pageserver_census", "main_database", "host_power"}
OF_SERVERS |= {"registration", "certificates", "pageserver_secondaries"}
OF_TLS = {"cluster_certificates", "compute_certificates"}
# Its failures are forgotten when nothing is left to do. The store outage in `test_health.py` makes it fail.
ONLY_REAL_FAULTS = {"archive"}
# It runs only when a project leaves a pageserver. `test_secondary.py` makes it fail.
ONLY_REAL_FAULTS |= {"key_removal"}


def all_jobs() -> set[str]:
    """From the source, so that a new job is expected without being listed."""
    names = set()
    for file in subprocess.check_output(["git", "ls-files", "*.rs"], cwd=ROOT, text=True).split():
        source = (ROOT / file).read_text()
        names.update(re.findall(r'Job::(?:critical|routine)\(\s*"(\w+)"', source))
        names.update(re.findall(r"""const NAME: &'static str = "(\w+)";\s+const FAILURE""", source))
    assert {"compaction", "purge"} <= names
    return names


def named_jobs(api: str, key: str) -> set[str]:
    """The jobs in the findings of `ogel status`, which runs without access to the cluster's directory."""
    env = {"PATH": os.environ["PATH"], "HOME": "/nonexistent", "OGEL_API": api, "OGEL_API_KEY": key}
    done = subprocess.run([RELEASE / "ogel", "--json", "status"], env=env, cwd="/", capture_output=True, text=True)
    findings = json.loads(done.stdout)["findings"] if done.stdout else []
    return {finding["subject"].split()[0] for finding in findings if finding["check"] == "job"}


def await_named(target: Cluster | Servers, jobs: set[str], meanwhile: Callable[[], object] = lambda: None) -> None:
    if isinstance(target, Servers):
        api, key = target.http_address("control-plane-1"), (target.keys / "control-plane/api.key").read_text().strip()
    else:
        local = Api(target)
        api, key = local.url.removesuffix("/api/v2"), local.key
    missing = set(jobs)

    def are_named() -> bool:
        meanwhile()
        missing.difference_update(named_jobs(api, key))
        return not missing

    try:
        wait_until(are_named, "all jobs are named", 240)
    finally:
        print("not named:", sorted(missing))


def with_variables(cluster: Cluster, variables: dict[str, str]) -> Cluster:
    cluster.prefix = ["env", *(f"{name}={value}" for name, value in variables.items())]
    return cluster


def create_certificate(directory: Path) -> dict[str, str]:
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "365"]
    names = ["-subj", "/CN=db", "-addext", "subjectAltName=DNS:db"]
    subprocess.run(["openssl", *request, *names, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    return {"OGEL_TLS_CERT": str(certificate), "OGEL_TLS_KEY": str(key)}


def unreachable_platform() -> dict[str, str]:
    api = {"OGEL_RAILWAY_API": f"http://127.0.0.1:{free_port()}", "OGEL_RAILWAY_TOKEN": "token"}
    return api | {"OGEL_RAILWAY_SERVICE": "computes", "RAILWAY_ENVIRONMENT_ID": "production"}


@pytest.mark.timeout(900)
def test_the_jobs_of_a_local_cluster(make_cluster: MakeCluster, tmp_path: Path) -> None:
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text("A" * 43 + "=")
    variables = {"OGEL_KEY": f"file:{tmp_path}/key", "OGEL_SECOND_REMOTE": f"file://{tmp_path}/backups"}
    variables |= {"OGEL_SECOND_ALLOW_UNLOCKED": "true", "OGEL_RETENTION_BYTES": "0"}
    variables |= dict.fromkeys(["OGEL_FREEZE_AGE_S", "OGEL_RETENTION_S", "OGEL_WAL_MARGIN_S"], "1")
    variables |= {"OGEL_SECOND_DRILL_EVERY_S": "3600"}
    periods = ["OGEL_SECOND_EVERY_S", "OGEL_SECOND_PRUNE_EVERY_S", "OGEL_SCRUB_EVERY_S"]
    cluster = with_variables(make_cluster(), FAILPOINT | variables | dict.fromkeys(periods, "5")).up("--auth")
    url = cluster.ogel("project", "create", "shop", "--pg-version", "17")["connection_string"]
    sql(url, "CREATE TABLE t AS SELECT 1 AS a")
    cluster.ogel("branch", "create", "dev", "-p", "shop")
    cluster.ogel("upgrade", "main", "-p", "shop", "--yes", timeout_s=300)
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")

    def write() -> None:
        cluster.sql("UPDATE t SET a = a + 1; SELECT pg_sleep(1)")

    await_named(cluster, all_jobs() - OF_FOLLOWER - OF_TAKEOVER - OF_SERVERS - OF_TLS - ONLY_REAL_FAULTS, write)


@pytest.mark.slow
def test_the_jobs_of_a_follower_and_of_a_takeover(make_cluster: MakeCluster, tmp_path: Path) -> None:
    backups = f"file://{tmp_path}/backups"
    original = with_variables(make_cluster(), {"OGEL_SECOND_REMOTE": backups}).up()
    original.sql("CREATE TABLE t (a int)")
    for _ in range(2):
        original.sql("SELECT pg_switch_wal(); INSERT INTO t VALUES (0)")
    store_pages(original)
    original.ogel("store", "copy")
    original.ogel("down")
    follower = with_variables(make_cluster(), FAILPOINT)
    follower.up("--follow", backups, "--passwords-key", str(original.dir / "passwords.key"))
    await_named(follower, OF_FOLLOWER)
    follower.remove()
    # No database needs this segment, but the copy of all data does.
    min(tmp_path.glob("backups/tenants/*/timelines/*/wal/*")).unlink()
    successor = make_cluster()
    successor.ogel("takeover", backups, "--yes", "--port", "0")
    await_named(successor, OF_TAKEOVER)


@pytest.mark.slow
def test_the_jobs_of_separate_servers(make_servers: MakeServers, tmp_path: Path) -> None:
    servers = make_servers(env={"": FAILPOINT, "proxy": create_certificate(tmp_path)})
    servers.env["control-plane"] = unreachable_platform()
    servers.env["control-plane"]["OGEL_PROXY_HTTP"] = servers.http_address("proxy-1")
    await_named(servers.start(), OF_SERVERS)


@pytest.mark.slow
def test_the_jobs_of_tls_between_services(make_servers: MakeServers) -> None:
    servers = make_servers(pageservers=1, env={"": dict(FAILPOINT)}).require_tls().start()

    def named() -> set[str]:
        findings = servers.ogel("status")["findings"]
        return {finding["subject"].split()[0] for finding in findings if finding["check"] == "job"}

    wait_until(lambda: OF_TLS <= named(), "the jobs are named")


@pytest.mark.slow
def test_real_faults_of_connections_and_files(make_servers: MakeServers, tmp_path: Path) -> None:
    servers = make_servers(pageservers=1, env={"proxy": create_certificate(tmp_path)})
    servers.env["control-plane"] = {"OGEL_PROXY_HTTP": servers.http_address("proxy-1")}
    servers.start().sql("CREATE TABLE t AS SELECT 1 AS a")
    servers.kill("safekeeper-3")
    (tmp_path / "certificate.pem").write_text("not a certificate")
    await_named(servers, {"peers", "activity", "certificates"})

    shutil.copy(servers.keys / "proxy/api.key", tmp_path / "api.key")
    (tmp_path / "api.key").write_text((tmp_path / "api.key").read_text().strip()[:-4] + "0000")
    servers.env["proxy"] = {"OGEL_API_KEY_FILE": str(tmp_path / "api.key")}
    servers.stop("proxy-1")
    servers.start("proxy-1")
    with pytest.raises(psycopg.OperationalError):
        servers.connect()
    (servers.keys / "storage/keys.pub").write_text("revoked but malformed\n")
    await_named(servers, {"api_key", "revocations"})


def test_a_proxy_that_cannot_reach_the_control_plane(make_servers: MakeServers) -> None:
    servers = make_servers(pageservers=1, env={"proxy": {"OGEL_CONTROL_PLANE": f"127.0.0.1:{free_port()}"}})
    servers.env["control-plane"] = {"OGEL_PROXY_HTTP": servers.http_address("proxy-1")}
    await_named(servers.start(), {"control_plane"})


def test_a_platform_that_does_not_start_the_hosts(make_servers: MakeServers) -> None:
    """The pauses between the attempts must not count as successes."""
    servers = make_servers(pageservers=1, hosts=0, env={"control-plane": unreachable_platform()}).start()

    def is_failure() -> bool:
        findings = servers.ogel("status")["findings"]
        return any(one["subject"].startswith("host_power") and one["status"] == "failed" for one in findings)

    wait_until(is_failure, "the job has failed persistently")
    assert all(is_failure() for _ in range(10))


def test_known_damage_of_the_store_is_named_after_a_restart(make_servers: MakeServers) -> None:
    servers = make_servers(pageservers=1)
    (servers.dir / "remote/scrub").mkdir(parents=True)
    (servers.dir / "remote/scrub/identity.json").write_text("the checksum does not match")
    await_named(servers.start(), {"scrub"})
