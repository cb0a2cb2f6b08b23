"""A local cluster keeps its certificate and its other service variables when it is started from another shell."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from harness.api import Api
from harness.cluster import Cluster


def issue_certificate(directory: Path) -> dict[str, str]:
    """Creates the authority `ca.pem`, and returns the variables for a certificate of it, with relative paths."""
    for name, options in [("ca", ""), ("db", "-CA ca.pem -CAkey ca.key")]:
        request = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -subj /CN={name} {options}"
        files = ["-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run(["openssl", *request.split(), *files], cwd=directory, check=True, capture_output=True)
    return {"OGEL_TLS_CERT": "db.pem", "OGEL_TLS_KEY": "db.key"}


def test_a_restart_keeps_the_variables(
    make_cluster: Callable[..., Cluster], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster()

    def start(*words: str, **variables: str) -> None:
        with monkeypatch.context() as shell:
            shell.chdir(tmp_path if variables else "/")
            for name, value in variables.items():
                shell.setenv(name, value)
            cluster.ogel(*words, "--no-compute")

    def of_proxy(*names: str) -> list[str | None]:
        environment = Path(f"/proc/{cluster.node('proxy')['process']['pid']}/environ").read_text()
        return list(map(dict(entry.split("=", 1) for entry in environment.split("\0") if entry).get, names))

    def doctor() -> list[str]:
        return [check["status"] for check in cluster.ogel("doctor")["checks"] if check["check"] == "tls"]

    files = issue_certificate(tmp_path)
    others = {"OGEL_POOL_SIZE": "7", "OGEL_DRAIN_S": "1", "OGEL_SMTP_PASSWORD": "s3cret", "OGEL_DOMAIN": "db.test"}
    start("up", "--port", "0", **files, **others)
    login = Api(cluster).create("shop")["connection_uris"][0]["connection_uri"]

    cluster.ogel("down")
    (cluster.dir / "service.env").write_text('# Comment\nOGEL_DRAIN_S="2"\nOGEL_POOL_WAIT_S=9\n')
    start("up")
    root = str(tmp_path / "ca.pem")
    psycopg.connect(login, connect_timeout=60, hostaddr="127.0.0.1", sslmode="verify-ca", sslrootcert=root).close()
    assert (of_proxy("OGEL_POOL_SIZE", "OGEL_DRAIN_S", "OGEL_POOL_WAIT_S"), doctor()) == (["7", "2", "9"], ["ok"])
    assert of_proxy("OGEL_SMTP_PASSWORD") == [None], "secrets are not saved"

    pem = "".join((tmp_path / name).read_text() for name in files.values())
    (tmp_path / "db.pem").unlink()
    refused = cluster.run("restart")
    assert refused.returncode == 1 and "OGEL_TLS_CERT" in refused.stderr and of_proxy("OGEL_POOL_SIZE") == ["7"]
    (cluster.dir / "service.env").unlink()
    start("restart", OGEL_TLS_PEM=pem)
    start("restart")
    assert doctor() == ["ok"]
    start("restart", OGEL_TLS_CERT="", OGEL_TLS_KEY="")
    assert of_proxy("OGEL_POOL_SIZE", "OGEL_POOL_WAIT_S", "OGEL_TLS_KEY") == ["7", None, None]
    assert doctor() == ["warning"] and "OGEL_TLS_CERT" not in (cluster.dir / "variables.json").read_text()
