"""What a cluster was made with stays in force, whatever the shell says in which it is started the next time."""

import json
import os
import signal
from pathlib import Path

import pytest

from harness.cluster import Cluster, wait_until


def parent(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_a_variable_of_the_shell_does_not_move_the_data(cluster: Cluster, monkeypatch, tmp_path: Path):
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    cluster.ogel("down")
    elsewhere = tmp_path / "elsewhere"
    for name, value in (("OGEL_REMOTE", f"file://{elsewhere}"), ("OGEL_RETENTION_S", "0")):
        monkeypatch.setenv(name, value)
        done = cluster.run("up")
        assert done.returncode == 1 and name in done.stderr and f"unset {name}" in done.stderr, done.stderr
        assert cluster.run("status").returncode == 3, "nothing was started"
        monkeypatch.delenv(name)
    monkeypatch.setenv("OGEL_REMOTE", f"file://{elsewhere}")
    done = cluster.run("up", "--accept-environment")
    assert done.returncode == 1 and str(elsewhere) in done.stderr and "WAL is in the object store" in done.stderr, done.stderr
    assert not list(elsewhere.glob("tenants/*/timelines/*")), "nothing was written there"
    monkeypatch.delenv("OGEL_REMOTE")
    cluster.up()
    assert cluster.sql("SELECT a FROM t") == [(1,)]


@pytest.mark.slow
def test_a_store_is_remembered_and_can_be_moved(make_cluster, monkeypatch, tmp_path: Path):
    """Also for a cluster of a version that did not write it down."""
    store = tmp_path / "store"
    monkeypatch.setenv("OGEL_REMOTE", f"file://{store}\r")
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    cluster.ogel("down")
    assert store.exists() and not (cluster.dir / "remote").exists()
    monkeypatch.delenv("OGEL_REMOTE")
    cluster.up()
    assert cluster.sql("SELECT a FROM t") == [(1,)]
    cluster.ogel("down")

    config = cluster.config_file()
    del config["environment"]
    (cluster.dir / "ogel.json").write_text(json.dumps(config))
    (cluster.dir / "ogel.json.copy").unlink()  # the releases that did not record the environment kept no copy
    done = cluster.run("up")
    assert done.returncode == 1 and "OGEL_REMOTE" in done.stderr, done.stderr
    monkeypatch.setenv("OGEL_REMOTE", f"file://{store}")
    cluster.up().ogel("down")

    moved = store.rename(tmp_path / "moved")
    monkeypatch.setenv("OGEL_REMOTE", f"file://{moved}")
    assert cluster.run("up").returncode == 1
    cluster.ogel("up", "--accept-environment")
    cluster.ogel("down")
    monkeypatch.delenv("OGEL_REMOTE")
    cluster.up()
    assert cluster.sql("SELECT a FROM t") == [(1,)] and not store.exists()


@pytest.mark.slow
def test_the_sql_port_is_kept(cluster: Cluster):
    """A free port is chosen once; a running cluster takes no other, and says so."""
    port = cluster.config()["branches"][0]["sql_port"]
    cluster.ogel("down")
    cluster.ogel("up", "--port", "0")
    assert cluster.config()["branches"][0]["sql_port"] == port and cluster.sql("SELECT 1") == [(1,)]
    done = cluster.run("up", "--port", str(port + 1))
    assert done.returncode == 1 and f"SQL port {port}" in done.stderr and "ogel down" in done.stderr, done.stderr
    assert cluster.sql("SELECT 1") == [(1,)]


def test_postgres_settings_are_kept(make_cluster):
    cluster = make_cluster().up("--pg-setting", "max_connections=57", "--pg-setting", "work_mem=5MB")
    show = "SELECT string_agg(setting, ' ' ORDER BY name) FROM pg_settings WHERE name IN ('max_connections', 'work_mem')"
    assert cluster.sql(show) == [("57 5120",)]
    cluster.ogel("branch", "create", "dev")
    for setting in ("work_mem=lots", "port=5"):
        done = cluster.run("compute", "start", "dev", "--pg-setting", setting)
        assert done.returncode == 1 and "nothing was changed" in done.stderr, done.stderr
    cluster.ogel("compute", "start", "dev", "--pg-setting", "work_mem=7MB")
    assert cluster.sql(show, branch="dev") == [("57 7168",)]
    done = cluster.run("compute", "start", "dev", "--pg-setting", "work_mem=8MB")
    assert done.returncode == 1 and "compute stop dev" in done.stderr, done.stderr
    assert "ogel down" in cluster.run("up", "--pg-setting", "work_mem=8MB").stderr
    cluster.ogel("down")
    cluster.ogel("up", "--pg-setting", "max_connections")
    assert cluster.sql(show) == [("100 5120",)]
    # It ran before, so it runs again, as it was.
    wait_until(lambda: cluster.sql(show, branch="dev") == [("100 7168",)], "the branch is as before")


@pytest.mark.slow
def test_to_change_a_setting_ends_nobody(cluster: Cluster):
    """The kernel tells nodes that their parent has gone when the thread ends that started them."""

    def pids() -> dict[str, int]:
        return {node["name"]: node["process"]["pid"] for node in cluster.ogel("status")["nodes"]}

    daemon = parent(pids()["pageserver"])
    cluster.ogel("branch", "create", "x")
    cluster.ogel("compute", "start", "x", "--pg-setting", "work_mem=8MB")
    before = pids()
    # One that waits, one that starts nodes, two that work. Those that have done something slow end after ten idle seconds.
    wait_until(lambda: len(list(Path(f"/proc/{daemon}/task").iterdir())) <= 4, "the daemon's other threads have ended")
    assert pids() == before and cluster.sql("SHOW work_mem", branch="x") == [("8MB",)]


@pytest.mark.slow
def test_a_node_that_somebody_ended_is_started_again(cluster: Cluster):
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    before = cluster.node("pageserver")["process"]["pid"]
    os.kill(before, signal.SIGTERM)
    wait_until(lambda: cluster.node("pageserver")["process"]["pid"] not in (None, before), "there is another one")
    assert cluster.sql("SELECT a FROM t") == [(1,)]


def test_a_restart_with_credentials_of_another_provider_stops_nothing(cluster: Cluster, monkeypatch):
    before = cluster.node("pageserver")["process"]["pid"]
    with monkeypatch.context() as shell:
        shell.setenv("OGEL_S3_ACCESS_KEY_ID", "id")
        done = cluster.run("restart")
    assert done.returncode == 1 and "OGEL_S3_ACCESS_KEY_ID" in done.stderr, done.stderr
    assert cluster.node("pageserver")["process"]["pid"] == before


@pytest.mark.slow
def test_a_restart_with_wrong_settings_leaves_the_database_there(make_cluster):
    cluster = make_cluster().up()
    cluster.sql("CREATE TABLE t AS SELECT 1 AS a")
    before = cluster.node("compute-main")["process"]["pid"]
    done = cluster.run("restart", "--pg-setting", "max_connection=200")
    assert done.returncode == 1 and "max_connection" in done.stderr and "nothing was changed" in done.stderr, done.stderr
    assert cluster.node("compute-main")["process"]["pid"] == before, "nothing was stopped"
    # PostgreSQL takes the value, and finds only at its start that the machine does not have so much.
    done = cluster.run("restart", "--pg-setting", "shared_buffers=900GB")
    assert done.returncode == 1 and "restoring the previous settings" in done.stderr, done.stderr
    assert cluster.sql("SELECT a FROM t") == [(1,)]
