"""The default fixture is configured as a production project, and files that do not use it say why."""

import re
import urllib.error
import urllib.request
from pathlib import Path

import psycopg
import pytest

from harness.cluster import NO_CACHES, row
from harness.levels import check_levels
from harness.local_project import MIXED_FILES, PLAIN_FILES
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


def files_that_match(pattern: str) -> set[str]:
    return {path.name for path in Path(__file__).parent.glob("test_*.py") if re.search(pattern, path.read_text())}


def test_each_file_that_uses_the_local_project_has_a_reason() -> None:
    local = files_that_match(r"cluster(\.up\(\))?\.(sql|connect|url)\(|(pgbench|Recorder)\(cluster|\bCluster\(\)")
    assert local - PLAIN_FILES == MIXED_FILES, "use the fixture `project`, or update local-project.txt"
    with_cluster = files_that_match(r"\b(make|module)_cluster\b|\bCluster\(|def test\w+\([^)]*\bcluster\b")
    assert not PLAIN_FILES - with_cluster, "remove the file from local-project.txt"
