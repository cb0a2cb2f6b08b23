"""After a clean stop, a compute's file cache serves its next start, but only while the branch is unchanged."""

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.api import Api
from harness.cluster import Cluster, freeze, wait_until
from harness.kept_caches import restart_host
from harness.project import MakeProject, Project, project_cluster
from test_cache_resize import SETTINGS, TABLE, pages_fetched, wait_for_size

PAGES = 1000
# For counts of the whole server, which include the catalog pages of background sessions.
MORE_PAGES = 4000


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


def test_a_default_project_wakes_and_restarts_with_its_cache(project: Project) -> None:
    loaded(project, MORE_PAGES).sql("CREATE SEQUENCE s; CREATE UNLOGGED TABLE u AS SELECT nextval('s')")
    project.api.ask("PATCH", endpoint_path(project), {"endpoint": {"suspend_timeout_seconds": 1}})
    cache = project.cluster.dir / "host/caches" / project.endpoint()
    wait_until((cache / "marker.json").exists, "the idle compute is suspended")
    project.api.ask("PATCH", endpoint_path(project), {"endpoint": {"suspend_timeout_seconds": 0}})
    assert project.sql("SELECT nextval('s'), (SELECT count(*) FROM u)") == [(2, 1)]
    # This run has not read the table's part of the cache, but must pass it on.
    suspend(project)
    all_fetched = "SELECT sum(pages) FROM ogel.request_counts()"
    assert fetched(project) == 0 and project.sql(all_fetched)[0][0] < MORE_PAGES / 10
    project.api.ask("POST", f"{endpoint_path(project)}/restart")
    assert fetched(project) == 0 and project.sql(all_fetched)[0][0] < MORE_PAGES / 10
    # This maximum has another layout than the default.
    settings = ("shared_buffers=2MB", "ogel.file_cache_size=700MB", "ogel.file_cache_max_size=1500MB")
    project.ogel("compute", "restart", "main", *(f"--pg-setting={setting}" for setting in settings))
    assert project.sql("SHOW shared_buffers") == [("2MB",)]
    assert fetched(project) == 0 and project.sql(all_fetched)[0][0] < MORE_PAGES / 10


def test_changes_after_a_save_of_the_table_are_saved_too(make_project: MakeProject) -> None:
    shop = loaded(make_project(**SETTINGS, **{"ogel.hot_pages": "0", "ogel.state_save_interval": "1s"}))
    shop.sql("CREATE TABLE secrets AS SELECT repeat('ab', 99) FROM generate_series(1, 9000)")
    fetched(shop)
    wait_until(
        lambda: any(file.stat().st_size for file in shop.compute_dir().rglob("ogel_file_cache_table")),
        "the idle compute saves its table",
    )
    shop.sql("UPDATE t SET v = 1; DROP TABLE secrets")
    assert b"ab" * 99 not in (suspend(shop) / "ogel_file_cache").read_bytes()
    assert fetched(shop, PAGES) == 0
    shop.sql("UPDATE t SET v = 2 WHERE i = 500")
    suspend(shop)
    assert fetched(shop, PAGES + 1) == 0
    assert shop.sql("SELECT io_errors + bad_checksums FROM ogel.file_cache") == [(0,)]


def test_a_cache_from_before_a_write_is_not_adopted(shop: Project, tmp_path: Path) -> None:
    shutil.copytree(suspend(shop), tmp_path / "old")
    shop.sql("UPDATE t SET v = 1")
    cache = shutil.copytree(tmp_path / "old", suspend(shop), dirs_exist_ok=True)
    assert fetched(shop, PAGES) == PAGES
    assert not cache.exists()


def test_the_same_lsn_in_another_history_is_not_enough(shop: Project) -> None:
    for field, value in {
        "restore": "1" * 32,
        "timeline": "1" * 32,
        "term": 99,
        "checkpoint_time_s": 1,
        "boot_id": "1",
    }.items():
        marker = suspend(shop) / "marker.json"
        marker.write_text(json.dumps(json.loads(marker.read_text()) | {field: value}))
        assert fetched(shop) == PAGES, field


def test_a_crash_leaves_nothing_to_adopt(shop: Project) -> None:
    cache = suspend(shop)
    assert fetched(shop) == 0
    assert not cache.exists() and not list(shop.compute_dir().rglob("ogel_file_cache_checksum"))
    shop.sql("UPDATE t SET v = 1")
    shop.restart_compute("kill")
    assert fetched(shop, PAGES) == PAGES


def test_lost_writes_and_damage_cause_only_misses(shop: Project, tmp_path: Path) -> None:
    old = shutil.copytree(suspend(shop), tmp_path / "old")
    shop.sql("UPDATE t SET v = 1")
    shutil.copy(old / "ogel_file_cache", suspend(shop))
    assert fetched(shop, PAGES) == PAGES
    # All writes but the marker's are lost, so the older table matches its pages.
    shutil.copytree(old, suspend(shop), dirs_exist_ok=True, ignore=shutil.ignore_patterns("marker.json"))
    assert fetched(shop, PAGES) == PAGES
    # The table has a header of 16 kB, groups of 8 kB, and a directory of at most 4 kB.
    table = "ogel_file_cache_table"
    for name, begin, end in (("marker.json", 0, 9), (table, 8, 16), (table, 16384, -4096), (table, -8, None)):
        path = suspend(shop) / name
        data = bytearray(path.read_bytes())
        data[begin:end] = b"\3" * len(data[begin:end])
        path.write_bytes(data)
        assert fetched(shop, PAGES) == PAGES, (name, begin)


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
    cluster.sql(f"CREATE EXTENSION ogel; {TABLE.format(MORE_PAGES)}", branch="dev")
    (path,) = api.catalog(
        "SELECT '/projects/' || branch.project || '/endpoints/' || endpoint.id"
        " FROM endpoint JOIN branch ON branch.id = endpoint.branch WHERE branch.name = 'dev'"
    )
    cache = cluster.dir / "host/caches/compute-dev"
    for action in ("suspend", "restart"):
        api.ask("POST", f"{path}/{action}")
        assert cluster.sql("SELECT count(v) FROM t", branch="dev") == [(MORE_PAGES,)]
        ((pages,),) = cluster.sql("SELECT sum(pages) FROM ogel.request_counts()", branch="dev")
        assert pages < MORE_PAGES / 10, action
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


def test_caches_survive_a_restart_of_the_host_but_no_reboot(
    make_isolated_project: MakeProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_KEEP_CACHE_S", "3600")
    shop = loaded(make_isolated_project(**{"ogel.hot_pages": "0"}))
    cluster, cache = shop.cluster, shop.cluster.dir / "host/caches" / shop.endpoint()
    cluster.up().sql(f"CREATE EXTENSION ogel; {TABLE.format(PAGES)}")
    for updates, restart in enumerate((lambda: restart_host(cluster), lambda: cluster.ogel("restart")), 1):
        for database in (shop, cluster):
            database.sql("UPDATE t SET v = v + 1")
        restart()
        with cluster.connect() as connection:
            assert pages_fetched(connection, updates * PAGES) < PAGES / 10
        assert fetched(shop, updates * PAGES) == 0
    cluster.ogel("down")
    marker = cache / "marker.json"
    marker.write_text(json.dumps(json.loads(marker.read_text()) | {"boot_id": "another"}))
    foreign = cluster.dir / "host/caches/other/notes.txt"
    foreign.parent.mkdir()
    foreign.write_text("not ours")
    cluster.up("--no-compute")
    assert fetched(shop, 2 * PAGES) == PAGES
    monkeypatch.setenv("OGEL_KEEP_CACHE_S", "0")
    cluster.ogel("restart")
    assert list(cluster.dir.glob("host/caches/*/*")) == [foreign]
    assert fetched(shop, 2 * PAGES) == PAGES and not suspend(shop).exists()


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
    files = sorted(suspend(project).glob("ogel_file_cache*"))
    assert [file.name for file in files[:2]] == ["ogel_file_cache", "ogel_file_cache.1"]
    assert files[0].stat().st_size <= 1 << 30
    assert fetched(project) == 0
    project.sql("DROP TABLE t")
    assert sum(file.stat().st_blocks for file in suspend(project).iterdir()) * 512 < 50 << 20


@pytest.mark.slow
def test_a_prefetch_makes_the_kernel_read_cached_pages(shop: Project) -> None:
    shop.superuser_sql("CREATE EXTENSION pg_prewarm")
    with (suspend(shop) / "ogel_file_cache").open() as file:
        os.fsync(file)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    read_bytes = r"SELECT substring(pg_read_file('/proc/self/io') FROM 'read_bytes: (\d+)')"
    before, _, after = shop.superuser_sql(f"{read_bytes}; SELECT pg_prewarm('t', 'prefetch'); {read_bytes}").split()
    assert int(after) - int(before) > PAGES * 8192 / 2


@pytest.mark.slow
def test_a_stop_waits_for_a_slow_checkpoint(make_project: MakeProject) -> None:
    """It takes longer than the supervisor's 10 seconds without WAL, and than the host's 20 seconds in all."""
    settings = {"shared_buffers": "512MB", "bgwriter_lru_maxpages": "0", "ogel.hot_pages": "0"}
    shop = loaded(make_project(**SETTINGS | settings), 1)
    shop.sql("INSERT INTO t SELECT i, 0, repeat('x', 400) FROM generate_series(2, 40000) i")
    pid = int(shop.superuser_sql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"))

    def written_bytes() -> int:
        return int(Path(f"/proc/{pid}/io").read_text().split()[3])

    freeze(pid)
    with ThreadPoolExecutor() as threads:
        began, stop = time.monotonic(), threads.submit(suspend, shop)
        for seconds in (6, 12, 18, 24):
            wait_until(lambda: time.monotonic() > began + seconds, "time passes")  # noqa: B023
            before = written_bytes()
            os.kill(pid, signal.SIGCONT)
            while written_bytes() < before + (1 << 20):
                assert not stop.done()
            freeze(pid)
        os.kill(pid, signal.SIGCONT)
        assert (stop.result() / "marker.json").exists()
    assert fetched(shop) == 0
