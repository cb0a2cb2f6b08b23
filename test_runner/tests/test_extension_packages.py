"""Extensions from Debian packages: verified, kept in backups, and enabled per project."""

import shutil
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest

from harness.cluster import PG_MAJOR, Cluster
from harness.masking import Masked
from harness.packages import Repository
from harness.project import Project

ADD = ("extension", "add", "--pg-version", str(PG_MAJOR))


@pytest.fixture
def repository(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Repository:
    repository = Repository(tmp_path_factory.mktemp("apt"))
    monkeypatch.setenv("OGEL_EXTENSION_APT_SOURCES", str(repository.sources))
    return repository


def test_a_package_serves_branches_and_restores(
    make_cluster: Callable[..., Cluster], repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OGEL_SECOND_REMOTE", backups := f"file://{tmp_path}/backups")
    cluster = make_cluster().up()
    shop = Project(cluster, "shop")
    with cluster.connect() as earlier_session:
        assert cluster.ogel(*ADD, "answer")["provides"] == {"answer": "1"}
        earlier_session.execute("CREATE EXTENSION answer")
    shutil.rmtree(repository.directory)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        shop.sql("CREATE EXTENSION answer")
    assert not shop.is_marked()
    for project in (shop, cluster):
        project.ogel("extension", "enable", "answer")
    assert shop.is_marked()
    shop.ogel("branch", "create", "dev")
    assert shop.sql("SELECT answer()", branch="dev") == cluster.sql("SELECT answer()") == [(42,)]
    assert "pg_stat_statements" in shop.sql("SHOW shared_preload_libraries")[0][0]
    assert cluster.run("extension", "remove", "answer").returncode == 1

    cluster.ogel("backup", "create", "--verify")
    monkeypatch.delenv("OGEL_SECOND_REMOTE")
    restore = ("restore", backups, "--port=0", f"--passwords-key={cluster.dir}/passwords.key")
    restored = make_cluster()
    assert restored.ogel(*restore)["problems"] == []
    assert restored.sql("SELECT answer()") == [(42,)]
    assert restored.run("psql", "-p", "shop", "-Atc", "SELECT answer()").stdout == "42\n"
    restored.remove()
    (bundle,) = (tmp_path / "backups").glob("**/extensions/*/*")
    bundle.write_bytes(bundle.read_bytes()[:-4] + b"oops")
    damaged = make_cluster().run(*restore, "--no-compute")
    assert damaged.returncode != 0 and "answer" in damaged.stdout + damaged.stderr

    shop.ogel("extension", "disable", "answer")
    assert shop.sql("SELECT answer()") == [(0,)] and shop.is_marked()
    cluster.ogel("extension", "remove", "answer", "--force")
    assert not [*cluster.dir.glob("remote/extensions/*/*"), *cluster.dir.glob("**/*answer.so*")]


@pytest.mark.slow
def test_unusable_packages_change_nothing(make_cluster: Callable[..., Cluster], repository: Repository) -> None:
    cluster = make_cluster().up("--no-compute")
    release = repository.directory / "InRelease"
    signed = release.read_text()
    release.write_text(signed.replace("Date:", "Origin: other\nDate:"))
    assert cluster.run(*ADD, "answer").returncode == 1
    release.write_text(signed)
    for reason, package in {
        "no_such_symbol": repository.extension("a", "no_such_symbol()", "int no_such_symbol(void);"),
        "PostgreSQL 16": repository.extension("b", prelude="#undef PG_VERSION_NUM\n#define PG_VERSION_NUM 160000"),
        "resource manager": repository.extension("c", "RegisterCustomRmgr()", "int RegisterCustomRmgr(void);"),
        "s390x": repository.extension("d", Architecture="s390x"),
        "libc6": repository.extension("e", Depends="libc6 (>= 9)"),
        "libanswer.so.1": repository.extension("f", Depends="libc6"),
        f"postgresql-{PG_MAJOR}-unknown": "unknown",
    }.items():
        refused = cluster.run(*ADD, str(package))
        assert refused.returncode == 1 and reason in refused.stderr, refused.stderr
    assert cluster.ogel("extension", "list")["extensions"] == []
    assert not [*cluster.dir.glob("remote/extensions/*/*"), *cluster.dir.glob("ogel-postgresql*")]
    cluster.ogel(*ADD, "answer")
    assert cluster.ogel("destroy", "--yes")["left"] == []


@pytest.mark.slow
@pytest.mark.usefixtures("repository")
def test_a_masked_project_inherits_an_unreviewed_extension(make_cluster: Callable[..., Cluster]) -> None:
    shop = Project(make_cluster().up("--no-compute"), "shop")
    shop.cluster.ogel(*ADD, "answer")
    shop.ogel("extension", "enable", "answer")
    shop.sql("CREATE TABLE t (n int DEFAULT answer())")
    masked = Masked(shop, "masked", 'tables."public.t".keep = ["n"]')
    shop.sql("INSERT INTO t DEFAULT VALUES")
    assert not masked.refresh()["is_full"]
    assert masked.sql("SELECT n, answer() FROM t") == [(42, 42)] and masked.is_marked()
