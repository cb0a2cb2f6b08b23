"""The default fixture is configured as a production project, and files that do not use it say why."""

import re
import urllib.error
import urllib.request
from pathlib import Path

import psycopg
import pytest

from harness.cluster import NO_CACHES, ROOT, row
from harness.levels import check_levels
from harness.project import MakeProject


def test_a_project_has_a_proxy_authentication_encryption_and_levels(make_project: MakeProject) -> None:
    project = make_project(**NO_CACHES)
    cluster = project.cluster
    with project.connect() as owner:
        assert owner.info.port == cluster.config()["platform"]["proxy_sql_port"]
        assert row(owner, "SHOW is_superuser") == ("off",)
        assert {name: row(owner, f"SHOW {name}")[0] for name in NO_CACHES} == NO_CACHES
    with pytest.raises(psycopg.OperationalError):
        project.connect(password="wrong")
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(f"http://127.0.0.1:{cluster.http_port('pageserver')}{project.timeline_path()}")
    assert refusal.value.code == 401
    assert cluster.ogel("encryption", "status")["is_enabled"]
    check_levels(cluster, project.timeline())

    # Only a clean shutdown saves the exact value of a sequence.
    project.sql("CREATE SEQUENCE s; SELECT nextval('s')")
    project.restart_compute("kill")
    assert project.sql("SELECT nextval('s')")[0][0] > 2


def test_each_file_with_a_plain_cluster_has_a_reason() -> None:
    plain = re.compile(r"\b(make|module)_cluster\b|\bCluster\(|def test\w+\([^)]*\bcluster\b")
    files = Path(__file__).parent.glob("test_*.py")
    found = {path.stem.removeprefix("test_") for path in files if plain.search(path.read_text())}
    listed = set(re.sub("#.*", "", (ROOT / "test_runner/plain-clusters.txt").read_text()).split())
    assert not found - listed, "use the fixture `project`, or list the file under its reason in plain-clusters.txt"
    assert not listed - found, "remove the file from plain-clusters.txt"
