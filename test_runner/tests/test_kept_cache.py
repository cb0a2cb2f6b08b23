"""A suspended compute's file cache serves its next start, but only while the branch is unchanged."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.api import Api
from harness.cluster import Cluster, wait_until
from harness.project import MakeProject, Project, project_cluster
from test_cache_resize import SETTINGS, TABLE, pages_fetched, wait_for_size

PAGES = 1000


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[Cluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("OGEL_KEEP_CACHE_S")
        with project_cluster() as cluster:
            yield cluster


def loaded(project: Project, pages: int = PAGES) -> Project:
    project.sql(f"CREATE EXTENSION ogel; {TABLE.format(pages)}")
    return project


@pytest.fixture
def shop(make_project: MakeProject) -> Project:
    return loaded(make_project(**SETTINGS, **{"ogel.hot_pages": "0"}))


def endpoint_path(project: Project, branch: str = "main") -> str:
    return f"/projects/{project.id}/endpoints/{project.endpoint(branch)}"


def suspend(project: Project, branch: str = "main") -> Path:
    """Returns the directory of the kept cache."""
    project.api.ask("POST", f"{endpoint_path(project, branch)}/suspend")
    return project.cluster.dir / "host/caches" / project.endpoint(branch)


def fetched(project: Project, expected_sum: int = 0, branch: str = "main") -> int:
    """By a scan, rounded so that catalog pages do not count."""
    with project.connect(branch) as connection:
        return round(pages_fetched(connection, expected_sum), -2)


def test_a_default_project_wakes_with_its_cache_and_restarts_without(project: Project) -> None:
    loaded(project).sql("CREATE SEQUENCE s; CREATE UNLOGGED TABLE u AS SELECT nextval('s')")
    project.api.ask("PATCH", endpoint_path(project), {"endpoint": {"suspend_timeout_seconds": 1}})
    cache = project.cluster.dir / "host/caches" / project.endpoint()
    wait_until((cache / "marker.json").exists, "the idle compute is suspended")
    project.api.ask("PATCH", endpoint_path(project), {"endpoint": {"suspend_timeout_seconds": 0}})
    assert project.sql("SELECT nextval('s'), (SELECT count(*) FROM u)") == [(2, 1)]
    # This run has not read the table's part of the cache, but must pass it on.
    suspend(project)
    all_fetched = "SELECT sum(pages) FROM ogel.request_counts()"
    assert fetched(project) == 0 and project.sql(all_fetched)[0][0] < PAGES / 10
    project.api.ask("POST", f"{endpoint_path(project)}/restart")
    fetched(project)
    assert project.sql(all_fetched)[0][0] > PAGES


def test_a_cache_from_before_a_write_is_not_adopted(shop: Project, tmp_path: Path) -> None:
    shutil.copytree(suspend(shop), tmp_path / "old")
    shop.sql("UPDATE t SET v = 1")
    cache = shutil.copytree(tmp_path / "old", suspend(shop), dirs_exist_ok=True)
    assert fetched(shop, PAGES) == PAGES
    assert not cache.exists()


def test_the_same_lsn_in_another_history_is_not_enough(shop: Project) -> None:
    for field, value in {"restore": "1" * 32, "timeline": "1" * 32, "term": 99, "checkpoint_time_s": 1}.items():
        marker = suspend(shop) / "marker.json"
        marker.write_text(json.dumps(json.loads(marker.read_text()) | {field: value}))
        assert fetched(shop) == PAGES, field


def test_a_crash_leaves_nothing_to_adopt(shop: Project) -> None:
    cache = suspend(shop)
    assert fetched(shop) == 0
    assert not cache.exists() and not list(shop.compute_dir().rglob("ogel_file_cache_table"))
    shop.sql("UPDATE t SET v = 1")
    shop.restart_compute("kill")
    assert fetched(shop, PAGES) == PAGES


def test_lost_writes_and_damage_cause_only_misses(shop: Project, tmp_path: Path) -> None:
    old = shutil.copytree(suspend(shop), tmp_path / "old")
    shop.sql("UPDATE t SET v = 1")
    shutil.copy(old / "ogel_file_cache", suspend(shop))
    assert fetched(shop, PAGES) == PAGES
    # The table has a header of 20 bytes, and a directory of 512 groups.
    for name, offset in (("marker.json", 0), *(("ogel_file_cache_table", at) for at in (4, 16, 20, 20 + 512 * 12))):
        path = suspend(shop) / name
        data = path.read_bytes()
        path.write_bytes(data[:offset].ljust(len(data), b"\3"))
        assert fetched(shop, PAGES) == PAGES, (name, offset)


@pytest.mark.parametrize("size_mb", [0, 4])
def test_adoption_at_a_smaller_size_revives_no_page(make_project: MakeProject, size_mb: int) -> None:
    settings = SETTINGS | {"ogel.file_cache_size": "16MB", "ogel.file_cache_max_size": "16MB", "ogel.hot_pages": "0"}
    shop = loaded(make_project(**settings))
    assert suspend(shop).exists()
    settings["ogel.file_cache_size"] = f"{size_mb}MB"
    shop.api.ask("PATCH", endpoint_path(shop), {"endpoint": {"settings": {"pg_settings": settings}}})
    with shop.connect() as connection:
        assert (pages_fetched(connection, 0) < PAGES) == (size_mb > 0)
        wait_for_size(connection, size_mb)
        connection.execute("UPDATE t SET v = 1")
        shop.cluster.http("host", f"/v1/computes/{shop.endpoint()}/file_cache", "PUT", b'{"size_mb": 16}')
        wait_for_size(connection, 16)
        pages_fetched(connection, PAGES)
        assert connection.execute("SELECT io_errors + bad_checksums FROM ogel.file_cache").fetchall() == [(0,)]


def test_a_cache_belongs_to_one_branch_and_is_deleted_with_it(shop: Project) -> None:
    of_main = suspend(shop)
    for name, *command in (
        ("a", "compute", "stop", "a"),
        ("b", "branch", "reset", "b", "--from", "main"),
        ("c", "branch", "delete", "c"),
    ):
        shop.ogel("branch", "create", name)
        assert fetched(shop, branch=name) == PAGES
        cache = suspend(shop, name)
        assert cache.exists()
        shop.ogel(*command)
        assert not cache.exists(), command
    if os.geteuid() == 0:
        file = of_main / "ogel_file_cache"
        uid = file.stat().st_uid
        assert subprocess.run(["test", "-r", file], user=uid, group=uid, extra_groups=[]).returncode == 1


def test_a_branch_of_the_local_project_keeps_its_cache(shared_cluster: Cluster) -> None:
    cluster, api = shared_cluster, Api(shared_cluster)
    cluster.ogel("branch", "create", "dev")
    cluster.sql(f"CREATE EXTENSION ogel; {TABLE.format(PAGES)}", branch="dev")
    (path,) = api.catalog(
        "SELECT '/projects/' || branch.project || '/endpoints/' || endpoint.id"
        " FROM endpoint JOIN branch ON branch.id = endpoint.branch WHERE branch.name = 'dev'"
    )
    cache = cluster.dir / "host/caches/compute-dev"
    for action in ("suspend", "restart"):
        api.ask("POST", f"{path}/{action}")
        assert cluster.sql("SELECT count(v) FROM t", branch="dev") == [(PAGES,)]
        ((pages,),) = cluster.sql("SELECT sum(pages) FROM ogel.request_counts()", branch="dev")
        assert (pages < PAGES) == (action == "suspend")
        assert not (cache / "marker.json").exists()
    for command in ("compute stop dev", "branch reset dev --from main", "branch delete dev"):
        cluster.ogel("compute", "start", "dev")
        api.ask("POST", f"{path}/suspend")
        assert cache.exists()
        cluster.ogel(*command.split())
        assert not cache.exists(), command


def test_a_cache_keeps_no_rows_of_a_dropped_table(shop: Project) -> None:
    shop.sql("CREATE TABLE secrets AS SELECT repeat('ab', 99) FROM generate_series(1, 9000)")
    assert b"ab" * 99 in (suspend(shop) / "ogel_file_cache").read_bytes()
    shop.sql("DROP TABLE secrets")
    assert (suspend(shop) / "ogel_file_cache").read_bytes().find(b"ab" * 99) == -1
    assert fetched(shop) == 0


def test_an_invalid_age_does_not_stop_the_cluster(shop: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    with shop.connect() as connection, monkeypatch.context() as patch:
        patch.setenv("OGEL_KEEP_CACHE_S", "1d")
        assert shop.cluster.run("restart").returncode == 1
        pages_fetched(connection, 0)


def test_a_restarted_host_has_no_caches(make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OGEL_KEEP_CACHE_S", "3600")
    shop = loaded(make_isolated_project(**{"ogel.hot_pages": "0"}))
    assert suspend(shop).exists()
    shop.cluster.chaos("kill", "host")
    foreign = shop.cluster.dir / "host/caches/other/notes.txt"
    foreign.parent.mkdir()
    foreign.write_text("not ours")
    shop.cluster.up("--no-compute")
    assert fetched(shop) == PAGES
    assert suspend(shop).exists()
    shop.cluster.ogel("down")
    assert list(shop.cluster.dir.glob("host/caches/*/*")) == [foreign]
    monkeypatch.setenv("OGEL_KEEP_CACHE_S", "0")
    shop.cluster.up("--no-compute")
    assert fetched(shop) == PAGES and not suspend(shop).exists()


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["OGEL_KEEP_CACHE_S", "OGEL_FILE_CACHE_BUDGET_MB"])
def test_age_and_budget_limit_kept_caches(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setenv("OGEL_KEEP_CACHE_S", "3600")
    monkeypatch.setenv(limit, "2")
    shop = loaded(make_isolated_project())
    cache, ended = suspend(shop), shop.cluster.dir / "host/ended"
    wait_until(lambda: not cache.exists() and not any(ended.iterdir()), "the cache is deleted", 60)


@pytest.mark.slow
def test_a_cache_beyond_its_tier_is_adopted_whole(project: Project) -> None:
    loaded(project, 150_000).sql(f"ALTER DATABASE {project.name} SET max_parallel_workers_per_gather = 0")
    suspend(project)
    wait_until(lambda: fetched(project) == 0, "the table is cached")
    suspend(project)
    assert fetched(project) == 0
