"""`ogel status` says whether all is well, and what to do; `ogel psql` finds its own cluster or none."""

import json
import socket
import subprocess

import pytest

from harness.cluster import RELEASE, Cluster, wait_until


def test_psql_opens_no_other_cluster(make_cluster):
    first, second = make_cluster().up(), make_cluster()
    port = first.config()["branches"][0]["sql_port"]
    first.ogel("down")
    second.ogel("up", "--port", str(port))
    done = first.run("psql", "main", "--", "-Atc", "SELECT 1")
    assert done.returncode == 1 and done.stdout == "" and f"`ogel up --dir {first.dir}`" in done.stderr, done
    url = first.run("url")
    assert url.stdout.strip().endswith(f":{port}/postgres") and "not running" in url.stderr, url
    assert "--port" in first.run("up").stderr


@pytest.mark.slow
def test_a_stopped_branch_is_started_by_psql_and_with_the_cluster(cluster: Cluster):
    cluster.ogel("branch", "create", "dev")
    assert cluster.run("url", "dev").stderr == "", "who connects there starts it"
    done = cluster.run("psql", "dev", "-Atc", "SELECT 1")
    assert done.stdout == "1\n", done.stderr
    assert cluster.run("url", "dev").stderr == ""
    cluster.ogel("down")
    cluster.up()
    assert cluster.sql("SELECT 1", branch="dev") == [(1,)]
    cluster.ogel("compute", "stop", "dev")
    port = next(branch["sql_port"] for branch in cluster.config()["branches"] if branch["name"] == "dev")
    with pytest.raises(OSError):
        socket.create_server(("127.0.0.1", port))  # nobody else gets it meanwhile
    cluster.ogel("down")
    cluster.up()
    assert cluster.node("compute-dev")["process"]["phase"] == "stopped", "it was stopped on purpose"


@pytest.mark.usefixtures("manual_rejoin")
def test_status_tells_what_is_wrong(cluster: Cluster):
    def says(*words: str) -> bool:
        done = cluster.run("status")
        return done.returncode == (0 if "is healthy" in done.stdout else 3) and all(word in done.stdout for word in words)

    assert says("is healthy", "main", "postgresql://")
    cluster.ogel("compute", "stop", "main")
    assert says("is unhealthy", "`ogel compute start main --dir")
    cluster.ogel("compute", "start", "main")
    cluster.chaos("stop", "safekeeper-3")
    assert says("safekeeper-3 is frozen", "commits continue")
    cluster.chaos("resume", "safekeeper-3")
    cluster.chaos("wipe", "safekeeper-2")
    assert says("safekeeper-2 has lost its data", "safekeeper replace 2")
    second = cluster.run("chaos", "wipe", "safekeeper-1")
    assert second.returncode == 1 and "safekeeper replace 2" in second.stderr and "--force" in second.stderr, second.stderr
    cluster.ogel("safekeeper", "replace", "2")
    wait_until(lambda: says("is healthy"), "it is well again")
    cluster.ogel("chaos", "wipe", "safekeeper-1")


def test_the_shared_rules_apply_while_the_control_plane_is_down(cluster: Cluster) -> None:
    def failed_checks() -> list[tuple[str, str]]:
        done = cluster.run("--json", "status")
        status = json.loads(done.stdout)
        failed = [(one["check"], one["subject"].split()[0]) for one in status["findings"] if one["status"] == "failed"]
        assert (done.returncode, len(status["problems"])) == (3, len(failed))
        assert {"daemon", "pageserver", "safekeeper"} <= {one["service"].split()[0] for one in status["jobs"]}
        return sorted(one for one in failed if one[0] in ("service", "quorum", "health"))

    cluster.chaos("kill", "safekeeper-1")
    cluster.chaos("kill", "safekeeper-2")
    storage = [("quorum", "cluster"), ("service", "safekeeper"), ("service", "safekeeper")]
    assert failed_checks() == storage
    cluster.chaos("kill", "control-plane")
    assert failed_checks() == sorted([*storage, ("health", "control-plane"), ("service", "control-plane")])


def test_a_reader_that_goes_away_is_no_error(cluster: Cluster):
    for command in (["status", "-v"], ["logs"], ["--json", "status"]):
        ogel = subprocess.Popen([RELEASE / "ogel", "--dir", cluster.dir, *command], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        ogel.stdout.close()
        assert (ogel.stderr.read(), ogel.wait(30)) == ("", 0), command


@pytest.mark.slow
def test_a_proxy_that_the_control_plane_has_forgotten_is_named(make_cluster):
    cluster = make_cluster().up()
    cluster.ogel("project", "create", "shop")
    assert cluster.run("status").returncode == 0
    (cluster.dir / "control-plane" / "proxy.key").write_text("not the one that it knows")
    done = cluster.run("status")
    assert done.returncode == 3 and "proxy: the control plane rejects the proxy's API key" in done.stdout and "`ogel restart" in done.stdout, done.stdout
