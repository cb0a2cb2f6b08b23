"""Encryption at rest: known text is not stored in clear, and no key operation loses data."""

from __future__ import annotations

import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import urllib.error
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness import exported, major_upgrade, runbooks
from harness.api import Api
from harness.cluster import PG_MAJORS, RELEASE, Cluster, wait_until
from harness.encryption import files_with, new_key
from harness.recorder import Recorder
from test_restore import burn, content, restore_partly, rows, store_pages

MakeCluster = Callable[..., Cluster]
TEXT = "confidential7f3a"
DIGEST = "SELECT count(*), md5(string_agg(id || note, '' ORDER BY id)) FROM notes"


@pytest.fixture
def repository(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/repository")
    monkeypatch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")
    return tmp_path / "repository"


@pytest.fixture
def key(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> str:
    monkeypatch.setenv("OGEL_KEY", value := new_key(tmp_path / "operator.key"))
    return value


def write(cluster: Cluster, rounds: int = 3) -> Any:
    """Runs random statements with the known text, and returns the digest of the result."""
    seed = int(os.environ.get("SEED") or random.randrange(1 << 30))
    print(f"SEED={seed}")
    dice = random.Random(seed)
    with cluster.connect() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS notes (id serial PRIMARY KEY, note text)")
        connection.execute(f"CREATE INDEX IF NOT EXISTS {TEXT} ON notes (note)")
        for _ in range(rounds):
            connection.execute(f"""
                INSERT INTO notes (note) SELECT '{TEXT}' || md5(n::text)
                    FROM generate_series(1, {dice.randint(500, 2000)}) n;
                UPDATE notes SET note = note || '!' WHERE id % {dice.randint(2, 9)} = 0;
                DELETE FROM notes WHERE id % {dice.randint(10, 30)} = 0""")
            store_pages(cluster)
        connection.execute(f"SELECT pg_switch_wal(); INSERT INTO notes (note) VALUES ('{TEXT}')")
    return cluster.sql(DIGEST)


def kinds_with_text(directory: Path) -> set[str]:
    return {
        "catalog" if name.startswith("control/") else Path(name).parent.name for name in files_with(TEXT, directory)
    }


def encryption_status(cluster: Cluster) -> Any:
    return json.loads(cluster.run("--json", "encryption", "status").stdout)


def follow(runbook: str, cluster: Cluster, directory: Path, **variables: str) -> None:
    shell = {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(cluster.dir)}
    runbooks.execute(runbook, os.environ | shell | variables, directory)


def read_from_store(cluster: Cluster, branch: str = "main") -> Any:
    """The digest, after the compute and the pageserver have lost their caches."""
    cluster.ogel("compute", "stop", branch)
    cluster.chaos("wipe", "pageserver")
    cluster.ogel("compute", "start", branch)
    return cluster.sql(DIGEST, branch=branch)


def remote_status(cluster: Cluster, directory: Path) -> Any:
    """The field `encryption` of `ogel status`, as on another machine."""
    access = {"OGEL_API": f"127.0.0.1:{cluster.config()['platform']['control_plane_port']}", "HOME": str(directory)}
    access["OGEL_API_KEY"] = Api(cluster).key
    done = subprocess.run([RELEASE / "ogel", "--json", "status"], env=access, cwd=directory, stdout=subprocess.PIPE)
    return json.loads(done.stdout)["encryption"]


def doctor(cluster: Cluster, name: str = "encryption") -> list[str]:
    checks = json.loads(cluster.run("--json", "doctor").stdout)["checks"]
    return [check["status"] for check in checks if check["check"] == name]


def test_the_search_finds_text_that_compaction_moves_meanwhile(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (old := tmp_path / "layers/old").parent.mkdir()
    old.write_text(TEXT)
    (tmp_path / "first").touch()

    def compact_during_search(stored: bytes) -> list[bytes]:
        if old.exists():
            old.rename(old.with_name("new"))
        return [stored]

    monkeypatch.setattr("harness.encryption.views", compact_during_search)
    assert files_with(TEXT, tmp_path) == ["layers/new"]


def test_a_cluster_is_encrypted_while_it_serves(make_cluster: MakeCluster, repository: Path, tmp_path: Path):
    cluster = make_cluster().up()
    earlier = write(cluster)
    cluster.ogel("branch", "create", TEXT)
    cluster.ogel("compute", "stop", TEXT)
    digest = write(cluster, rounds=1)
    cluster.ogel("store", "copy")
    places = [cluster.dir / "remote", cluster.dir / "pageserver", repository]
    everywhere = {"layers", "wal", "tails", "catalog"}
    assert [everywhere - kinds_with_text(place) for place in places[::2]] == [set(), set()]
    assert "layers" in kinds_with_text(places[1])

    cluster.prefix = ["env", f"OGEL_KEY={new_key(tmp_path / 'early.key')}", "OGEL_ENCRYPTION=required"]
    assert cluster.run("encryption", "enable").returncode == 1, "older objects would be refused"
    cluster.prefix = []
    assert cluster.ogel("status")["encryption"] == remote_status(cluster, tmp_path) == {"is_enabled": False}

    recorder = Recorder(cluster).create().start()
    with cluster.connect() as session:
        follow("enable-encryption", cluster, tmp_path, KEY_FILE=str(tmp_path / "operator.key"))
        assert session.execute(DIGEST).fetchall() == digest
    recorder.stop().check()
    assert [files_with(TEXT, place) for place in places[:2]] == [[], []]
    cluster.ogel("store", "copy")
    status = encryption_status(cluster)
    assert status["is_complete"] and 0 < status["backups"]["unencrypted"] < status["backups"]["total"]
    assert status["backups"]["unencrypted_until"]
    summary = cluster.ogel("status")["encryption"]
    assert (summary["fingerprint"], summary["is_key_copy_confirmed"]) == (status["fingerprints"][0], False)
    remote = remote_status(cluster, tmp_path)
    assert (remote["is_enabled"], remote["never_encrypted"]) == (True, status["never_encrypted"])
    assert doctor(cluster) in (["ok"], ["warning"]), "the pageserver may still be surveying"
    assert doctor(cluster, "key-copy") == ["warning"]
    cluster.ogel("encryption", "confirm")
    assert doctor(cluster, "key-copy") == []
    right_key = (key_file := tmp_path / "operator.key").read_bytes()
    new_key(tmp_path / "other.key")
    key_file.write_bytes((tmp_path / "other.key").read_bytes())
    assert doctor(cluster) == ["failed"]
    key_file.write_bytes(right_key)
    for node in cluster.ogel("status")["nodes"]:
        needs_key = node["name"].startswith(("safekeeper", "pageserver", "control-plane"))
        if pid := node["process"]["pid"]:
            assert (b"OGEL_KEY=" in Path(f"/proc/{pid}/environ").read_bytes()) == needs_key, node["name"]

    assert (read_from_store(cluster), read_from_store(cluster, TEXT)) == (digest, earlier)
    assert cluster.ogel("store", "check", "--deep")["good"]


def test_a_backup_is_restored_with_the_rotated_key_alone(
    make_cluster: MakeCluster, repository: Path, key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setenv("OGEL_ENCRYPTION", "required")
    cluster = make_cluster().up()
    earlier = write(cluster, rounds=1)
    cluster.ogel("branch", "create", TEXT)
    before_rotation = cluster.ogel("store", "copy")["began_at"]
    follow("rotate-operator-key", cluster, tmp_path, KEY_FILE=key.removeprefix("file:"), NEW_KEY_FILE="new.key")
    digest = write(cluster, rounds=1)
    cluster.ogel("store", "copy")
    assert [files_with(TEXT, place) for place in (cluster.dir / "remote", cluster.dir / "pageserver", repository)] == [
        []
    ] * 3
    assert cluster.run("restart").returncode == 1, "the old key is refused"
    assert cluster.sql(DIGEST) == digest
    burn(cluster)

    stored, new = content(repository), make_cluster()
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "wrong.key"))
    refused = new.run("restore", f"file://{repository}", "--port=0")
    assert refused.returncode == 1 and "fingerprint" in refused.stderr
    monkeypatch.delenv("OGEL_KEY")
    follow("restore-encrypted", new, tmp_path, KEY_FILE="new.key", OGEL_SQL_PORT="0")
    assert (new.sql(DIGEST), content(repository)) == (digest, stored)

    monkeypatch.setenv("OGEL_KEY", f"file:{tmp_path}/new.key")
    past = make_cluster()
    past.ogel("restore", f"file://{repository}", "--port=0", f"--at={before_rotation}")
    assert past.sql(DIGEST) == earlier


@pytest.mark.slow
def test_a_missing_wrong_or_failing_key_changes_nothing(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    kms = tmp_path / "kms"
    working = f'#!/bin/sh\nexec openssl enc -aes-256-cbc -K {"ab" * 32} -iv 00 $([ "$1" = wrap ] || echo -d)\n'
    kms.write_text(working)
    kms.chmod(0o755)
    monkeypatch.setenv("OGEL_KEY", f"command:{kms}")
    cluster = make_cluster().up()
    digest = write(cluster, rounds=1)
    wait_until(lambda: doctor(cluster) == ["ok"], "the doctor finds everything encrypted")
    kms.write_text("#!/bin/sh\nexit 7\n")
    assert doctor(cluster) == ["failed"]
    kms.write_text(working)
    cluster.ogel("down")
    stored = content(cluster.dir / "remote")
    assert files_with(TEXT, cluster.dir / "remote") == []
    for value, script, cause in [
        ("", working, "OGEL_KEY is not set"),
        (new_key(tmp_path / "wrong.key"), working, "fingerprint"),
        (
            f"command:{kms}",
            "#!/bin/sh\necho permission denied by the KMS >&2; exit 7\n",
            "permission denied by the KMS",
        ),
        (f"command:{kms}", "#!/bin/sh\nsleep 600\n", "did not finish"),
    ]:
        (cluster.dir / "encryption.json").unlink(missing_ok=True)
        kms.write_text(script)
        monkeypatch.setenv("OGEL_KEY", value)
        refused = cluster.run("up")
        assert refused.returncode == 1 and cause in refused.stderr, refused.stderr
        cluster.ogel("down")
        assert content(cluster.dir / "remote") == stored
    kms.write_text(working)
    assert cluster.up().sql(DIGEST) == digest


@pytest.mark.slow
def test_tampered_objects_are_detected_and_kept(make_cluster: MakeCluster, key: str):
    cluster = make_cluster().up()
    digest = write(cluster)
    cluster.ogel("down")
    store = cluster.dir / "remote"
    for directory in ("layers", "wal", "tails"):
        path = max(store.glob(f"tenants/*/timelines/*/{directory}/*"), key=lambda path: path.stat().st_size)
        intact = path.read_bytes()
        for changed in [
            intact[:50] + bytes([intact[50] ^ 1]) + intact[51:],
            intact[:40] + intact[2104:4168] + intact[40:2104] + intact[4168:],
            intact[:-20],
        ]:
            path.write_bytes(changed)
            check = cluster.run("store", "check", "--deep")
            assert check.returncode == 1 and path.name in check.stdout, check.stdout + check.stderr
        path.write_bytes(intact)

    shutil.rmtree(cluster.dir / "pageserver/tenants")
    intact_layers = {path: path.read_bytes() for path in store.glob("tenants/*/timelines/*/layers/*")}
    swapped = {path: old[:40] + old[2104:4168] + old[40:2104] + old[4168:] for path, old in intact_layers.items()}
    for path, changed in swapped.items():
        path.write_bytes(changed)
    refused = cluster.run("up")
    assert refused.returncode == 1 and "authentication failed" in refused.stderr + cluster.log("pageserver")
    cluster.ogel("down", "--immediate")
    assert {path: path.read_bytes() for path in swapped} == swapped
    for path, intact in intact_layers.items():
        path.write_bytes(intact)
    assert cluster.up().sql(DIGEST) == digest


@pytest.mark.slow
def test_a_lost_key_is_reported_and_can_be_put_back(make_cluster: MakeCluster, key: str):
    cluster = make_cluster().up()
    write(cluster, rounds=1)
    cluster.ogel("encryption", "rotate", "main")
    cluster.ogel("restart")
    digest = write(cluster, rounds=1)
    cluster.ogel("compute", "stop", "main")
    cluster.chaos("kill", "pageserver")
    (path,) = (cluster.dir / "remote").glob("tenants/*/keys/00000001-*")
    wrapped = path.read_bytes()
    path.unlink()
    status = encryption_status(cluster)
    assert (status["is_complete"], status["projects"][0]["missing_keys"]) == (False, [1])
    cluster.chaos("resume", "pageserver")
    with pytest.raises(urllib.error.HTTPError):
        cluster.http("pageserver", cluster.timeline_path() + "/relations")
    path.write_bytes(wrapped)
    cluster.ogel("compute", "start", "main")
    assert cluster.sql(DIGEST) == digest


def test_a_lost_first_key_or_a_corrupt_key_is_reported_and_deletes_nothing(make_cluster: MakeCluster, key: str):
    """The services create another key with the number 1, which must not hide the loss."""
    cluster = make_cluster().up()
    digest = write(cluster, rounds=1)
    cluster.ogel("down")
    (path,) = (cluster.dir / "remote").glob("tenants/*/keys/00000001-*")
    wrapped, layers = path.read_bytes(), set((cluster.dir / "pageserver").rglob("*.layer"))
    path.write_bytes(wrapped.replace(b'"wrapped":"', b'"wrapped":"AAAA'))
    assert encryption_status(cluster)["projects"][0]["missing_keys"] == [1]

    path.unlink()
    cluster.run("up", "--no-compute")
    with pytest.raises(urllib.error.HTTPError):
        cluster.http("pageserver", cluster.timeline_path() + "/relations")
    (project,) = encryption_status(cluster)["projects"]
    assert (project["key_number"], project["missing_keys"]) == (1, [1])
    wait_until(lambda: doctor(cluster) == ["failed"], "the doctor reports the key")
    assert cluster.run("encryption", "wait").returncode == 2
    check = cluster.run("store", "check")
    assert check.returncode == 1 and "could not decrypt" in check.stdout, check.stdout + check.stderr
    assert layers and layers <= set((cluster.dir / "pageserver").rglob("*.layer"))

    path.write_bytes(wrapped)
    cluster.ogel("down", "--immediate")
    assert cluster.up().sql(DIGEST) == digest
    assert encryption_status(cluster)["is_complete"]


@pytest.mark.slow
def test_the_old_operator_key_stays_until_a_backup_has_the_new_one(
    make_cluster: MakeCluster, repository: Path, key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    cluster = make_cluster().up()
    cluster.ogel("store", "copy")
    monkeypatch.setenv("OGEL_OLD_KEY", key)
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "new.key"))
    cluster.ogel("encryption", "enable")
    assert cluster.run("encryption", "rewrap", "--remove-old").returncode == 2
    assert len(encryption_status(cluster)["fingerprints"]) == 2
    cluster.ogel("store", "copy")
    assert cluster.ogel("encryption", "rewrap", "--remove-old")["removed"] == 2


@pytest.mark.slow
def test_an_interrupted_rewrap_loses_nothing(
    make_cluster: MakeCluster, key: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """The new operator key is a command that kills `rewrap` at its first call, then at its second, and so on."""
    cluster = make_cluster().up()
    cluster.ogel("encryption", "rotate")
    digest = write(cluster, rounds=1)
    kms, calls = tmp_path / "kms", tmp_path / "calls"
    kms.write_text(f"""#!/bin/sh
        if [ -n "$KILL_AT" ] && echo >> {calls} && [ $(wc -l < {calls}) = "$KILL_AT" ]; then
            pid=$$
            until [ "$(cat /proc/$pid/comm)" = pageserver ]; do
                pid=$(awk '/^PPid/ {{print $2}}' /proc/$pid/status)
            done
            kill -KILL $pid
        fi
        exec openssl enc -aes-256-cbc -K {"ab" * 32} -iv 00 $([ "$1" = wrap ] || echo -d)""")
    kms.chmod(0o755)
    monkeypatch.setenv("OGEL_OLD_KEY", key)
    monkeypatch.setenv("OGEL_KEY", f"command:{kms}")
    cluster.ogel("encryption", "enable")
    rewrap = [
        f"{RELEASE}/pageserver",
        "encryption",
        "--remote",
        f"file://{cluster.dir}/remote",
        "rewrap",
        "--remove-old",
    ]
    for number in itertools.count(1):
        calls.write_text("")
        status = subprocess.run(rewrap, env=os.environ | {"KILL_AT": str(number)}).returncode
        assert read_from_store(cluster) == digest
        if status != -signal.SIGKILL:
            break
    assert (status, number > 4, len(encryption_status(cluster)["fingerprints"])) == (0, True, 1)
    monkeypatch.delenv("OGEL_OLD_KEY")
    cluster.ogel("restart")
    assert read_from_store(cluster) == digest


@pytest.mark.slow
def test_destroy_keeps_other_files_beside_the_keys(make_cluster: MakeCluster, key: str):
    cluster = make_cluster().up()
    own = cluster.dir / "remote/keys/operator.key"
    own.write_text("mine")
    cluster.ogel("destroy", "--yes")
    assert [path for path in cluster.dir.rglob("*") if path.is_file()] == [own]


# Each is a step of rewriting a layer or a WAL object.
FAILPOINTS = [
    "layer-half-written",
    "merge-files-done",
    "merge-published",
    "upload-edits-done",
    "layers-before-deletion",
    "wal-reencrypted",
]


@pytest.mark.slow
@pytest.mark.skipif(RELEASE.name == "release", reason="the release build has no failpoints")
def test_a_kill_at_any_step_of_enabling_or_rotating_loses_nothing(
    make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    cluster = make_cluster().up()
    digest = write(cluster)
    for number in range(8):  # each has layers, so that some remain for the later failpoints
        cluster.ogel("branch", "create", f"b{number}")
        cluster.sql("CREATE TABLE own AS TABLE notes", branch=f"b{number}")
        cluster.ogel("compute", "stop", f"b{number}")
    cluster.ogel("down")
    monkeypatch.setenv("OGEL_KEY", new_key(tmp_path / "operator.key"))
    for number in (1, 2):
        for failpoint in FAILPOINTS:
            cluster.ogel("down", "--immediate")
            with monkeypatch.context() as patch:
                patch.setenv("OGEL_FAILPOINT", failpoint)
                if cluster.run("up", "--no-compute").returncode == 0:
                    wait_until(lambda: cluster.node("pageserver")["process"]["restarts"], f"it dies at {failpoint}")
        cluster.ogel("down", "--immediate")
        cluster.up().ogel("encryption", "wait")
        assert [project["key_number"] for project in encryption_status(cluster)["projects"]] == [number]
        assert (read_from_store(cluster), files_with(TEXT, cluster.dir / "remote")) == (digest, [])
        assert cluster.ogel("store", "check", "--deep")["good"]
        if number == 1:
            # The command dies after it has stored the key.
            cluster.chaos("kill", "pageserver")
            cluster.prefix = ["timeout", "--signal=KILL", "5"]
            cluster.run("encryption", "rotate", "--now", "main")
            cluster.prefix = []
            assert encryption_status(cluster)["replaced_key"]["objects"] > 0
    for path in (cluster.dir / "remote").glob("tenants/*/keys/00000001-*"):
        path.unlink()
    assert read_from_store(cluster) == digest, "nothing needs the first key"


def test_erasure_makes_the_backups_of_a_deleted_project_unreadable(
    make_cluster: MakeCluster, repository: Path, key: str
):
    cluster = make_cluster().up()
    digest = write(cluster, rounds=1)
    cluster.ogel("project", "create", "shop")
    rows(cluster.ogel("url", "-p", "shop")["connection_string"], "CREATE TABLE orders AS SELECT 7 AS a")
    before_deletion = cluster.ogel("store", "copy")["began_at"]
    (shop,) = {project["tenant"] for project in encryption_status(cluster)["projects"]} - {cluster.config()["tenant"]}
    assert cluster.run("encryption", "erase", shop, "--yes").returncode == 2, "it is not deleted yet"
    cluster.ogel("project", "delete", "shop", "--for-good", "--yes")
    wait_until(lambda: any(one["is_deleted"] for one in encryption_status(cluster)["projects"]), "it is deleted")
    cluster.ogel("store", "copy")
    assert list(repository.glob(f"tenants/{shop}/keys/*")), "deletion does not erase"

    assert cluster.ogel("encryption", "erase", shop, "--yes")["erased"]
    cluster.ogel("store", "copy")
    assert [list(store.glob(f"tenants/{shop}/keys/*")) for store in (cluster.dir / "remote", repository)] == [[], []]
    past = make_cluster()
    report = restore_partly(past, f"file://{repository}", "--port=0", f"--at={before_deletion}")
    assert any(f"{shop}/keys" in problem for problem in report["problems"])
    assert past.sql(DIGEST) == digest


@pytest.mark.slow
def test_a_follower_takes_over_with_its_saved_key(
    make_cluster: MakeCluster, repository: Path, key: str, monkeypatch: pytest.MonkeyPatch
):
    cluster = make_cluster().up()
    earlier = write(cluster, rounds=1)
    cluster.ogel("store", "copy")
    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    follower = make_cluster().up("--follow", f"file://{repository}")
    assert (follower.sql(DIGEST), doctor(follower)) == (earlier, [])
    monkeypatch.delenv("OGEL_KEY")
    follower.ogel("restart")
    digest = write(cluster, rounds=1)
    cluster.ogel("encryption", "rotate", "--now")
    cluster.ogel("store", "copy")

    def has_new_data() -> bool:
        try:
            return follower.sql(DIGEST) == digest
        except psycopg.Error:  # it is switching to the new backup
            return False

    wait_until(has_new_data, "the follower has the new backup")
    burn(cluster)
    follower.ogel("takeover", "--yes")
    assert follower.sql(DIGEST) == digest
    digest = write(follower, rounds=1)
    assert (read_from_store(follower), files_with(TEXT, follower.dir / "remote")) == (digest, [])


@pytest.mark.slow
def test_upgrade_and_export_work_on_an_encrypted_cluster(make_cluster: MakeCluster, key: str):
    cluster = make_cluster().up("--pg-version", str(PG_MAJORS[-1]))
    digest = write(cluster, rounds=1)
    major_upgrade.upgrade(cluster, "main")
    assert [files_with(TEXT, cluster.dir / place) for place in ("remote", "pageserver/tenants")] == [[], []]
    assert read_from_store(cluster) == digest
    with exported.export(cluster, "copy").running() as stock:
        assert stock.sql(DIGEST) == digest
