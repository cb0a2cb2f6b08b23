"""Updates of extensions: earlier libraries stay available, and versions with advisories lose their trust."""

import io
import json
import platform
import shutil
import struct
import subprocess
import tarfile
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from harness.cluster import PG_MAJOR, Cluster, pg_manifest, wait_until
from harness.project import Project, project_cluster

ADD = ("extension", "add", "--pg-version", str(PG_MAJOR))
MODULE = """
#include "postgres.h"
#include "fmgr.h"
PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(gauge);
Datum gauge(PG_FUNCTION_ARGS) { PG_RETURN_INT32(NUMBER); }
"""
MAKEFILE = """
EXTENSION = $(basename $(wildcard *.control))
MODULES := $(basename $(wildcard *.c))
DATA = $(wildcard *.sql)
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)
"""
CMAKE_LISTS = """
cmake_minimum_required(VERSION 3.15)
project(gauge LANGUAGES C)
find_program(PG_CONFIG pg_config)
foreach(name includedir-server pkglibdir sharedir)
  execute_process(COMMAND ${PG_CONFIG} --${name} OUTPUT_VARIABLE ${name} OUTPUT_STRIP_TRAILING_WHITESPACE)
endforeach()
add_library(gauge-NUMBER MODULE gauge-NUMBER.c)
set_target_properties(gauge-NUMBER PROPERTIES PREFIX "" INCLUDE_DIRECTORIES ${includedir-server})
install(TARGETS gauge-NUMBER DESTINATION ${pkglibdir})
install(FILES gauge.control gauge--NUMBER.sql DESTINATION ${sharedir}/extension)
"""


@pytest.fixture(scope="module")
def own_cluster() -> Iterator[Cluster]:
    with project_cluster() as cluster:
        yield cluster


def write(directory: Path, files: dict[str, str]) -> str:
    directory.mkdir()
    for name, text in files.items():
        (directory / name).write_text(text)
    return str(directory)


def gauge(directory: Path, version: int, uses_cmake: bool = False) -> str:
    """The source of an extension that has its version in the name of its library, as TimescaleDB has."""
    files = {
        f"gauge-{version}.c": MODULE,
        "gauge.control": "default_version = 'NUMBER'",
        f"gauge--{version}.sql": "CREATE FUNCTION gauge() RETURNS int LANGUAGE c AS '$libdir/gauge-NUMBER';",
    } | ({"CMakeLists.txt": CMAKE_LISTS} if uses_cmake else {"Makefile": MAKEFILE})
    texts = {name: text.replace("NUMBER", str(version)) for name, text in files.items()}
    return write(directory / f"gauge-{version}", texts)


def vector_files(version: str) -> dict[str, str]:
    return {
        "vector.control": f"default_version = '{version}'\ntrusted = true\n",
        f"vector--{version}.sql": f"CREATE FUNCTION vector_version() RETURNS text RETURN '{version}';",
    }


def upload_vector(project: Project, version: str) -> None:
    """Stores a bundle that trusts pgvector, as a release does that knows of no advisory for the version."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, text in vector_files(version).items():
            member = tarfile.TarInfo(f"share/extension/{name}")
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
    system = platform.freedesktop_os_release()
    bundle = {"name": "pgvector", "pg_version": PG_MAJOR, "source": "", "provides": {"vector": version}, "modules": []}
    bundle |= {"platform": f"{system['ID']}-{system['VERSION_ID']}-{platform.machine()}"}
    header = json.dumps(bundle | {"created_at": "2026-01-01T00:00:00Z"}).encode()
    compressed = subprocess.run(["zstd"], input=archive.getvalue(), capture_output=True, check=True).stdout
    request = urllib.request.Request(
        f"{project.api.url.removesuffix('/api/v2')}/ogel/v1/extensions/pgvector?pg_version={PG_MAJOR}",
        data=struct.pack("<II", 0x184D2A51, len(header)) + header + compressed,
        headers={"authorization": f"Bearer {project.api.key}"},
        method="PUT",
    )
    urllib.request.urlopen(request, timeout=120).close()


def test_a_host_with_a_new_disk_has_the_libraries_of_earlier_versions(own_cluster: Cluster, tmp_path: Path) -> None:
    shop = Project(own_cluster, "shop")
    own_cluster.ogel(*ADD, gauge(tmp_path, 1))
    shop.ogel("extension", "enable", "gauge")
    own_cluster.ogel(*ADD, gauge(tmp_path, 2))
    own_cluster.ogel(*ADD, gauge(tmp_path, 3))
    own_cluster.ogel("down")
    for pattern in ("host/bundles", "ogel-postgresql*", "ogel-extensions"):
        for directory in list(own_cluster.dir.glob(pattern)):
            shutil.rmtree(directory)
    own_cluster.up("--no-compute")
    with psycopg.connect(shop.ogel("url")["connection_string"]) as session:
        assert session.execute("SELECT gauge()").fetchone() == (1,)

    (bundle,) = own_cluster.dir.glob("remote/extensions/*/*")
    content = bundle.read_bytes()
    own_cluster.chaos("kill", "control-plane")
    bundle.unlink()
    own_cluster.chaos("resume", "control-plane")
    wait_until(lambda: bundle.exists() and bundle.read_bytes() == content, "the lost bundle is uploaded again")

    # The update must not succeed without the libraries that the lost bundle had.
    (spare,) = own_cluster.dir.glob("control-plane/bundles/*")
    spare.unlink()
    bundle.unlink()
    assert own_cluster.run(*ADD, gauge(tmp_path, 4)).returncode == 1
    own_cluster.ogel("extension", "remove", "gauge", "--force")
    assert not list(own_cluster.dir.glob("ogel-postgresql*/**/gauge*"))
    shop.remove()


def test_no_backup_succeeds_without_a_bundle(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("OGEL_SECOND_REMOTE", f"file://{tmp_path}/backups")
    monkeypatch.setenv("OGEL_SECOND_ALLOW_UNLOCKED", "true")
    cluster = make_cluster().up("--no-compute")
    cluster.ogel(*ADD, gauge(tmp_path, 1))
    cluster.chaos("kill", "control-plane")
    cluster.ogel("backup", "create")
    (bundle,), (reference,) = cluster.dir.glob("remote/extensions/*/*"), cluster.dir.glob("remote/control/*/bundle-*")
    content = bundle.read_bytes()

    def assert_backup_reports(damaged: Path) -> None:
        incomplete = cluster.run("--json", "backup", "create")
        (problem,) = json.loads(incomplete.stdout)["problems"]
        assert incomplete.returncode == 1 and damaged.name in problem

    for damage in (bundle.unlink, lambda: bundle.write_bytes(content[:-9])):
        damage()
        assert_backup_reports(bundle)
        assert cluster.run("backup", "prune", "--keep-days", "0", "--trust-clock").returncode == 1
        cluster.run("store", "scrub")
        assert bundle.read_bytes() == content
        cluster.ogel("backup", "create")

    for lost in ([bundle, reference], [max(reference.parent.glob("*.wal"))]):
        contents = {path: path.read_bytes() for path in lost}
        for path in lost:
            path.unlink()
        for _ in range(2):
            assert_backup_reports(lost[0])
        for path in lost:
            path.write_bytes(contents[path])

    bundle.write_bytes(content[:-9])
    cluster.chaos("resume", "control-plane")
    wait_until(lambda: "uploading a bundle" in cluster.log("control-plane"), "the control plane notices the damage")
    wait_until(lambda: cluster.run("backup", "create").returncode == 0, "the bundle is uploaded again")
    cluster.ogel("extension", "remove", "gauge", "--force")
    assert cluster.ogel("backup", "create")["problems"] == []


def test_a_cmake_source_is_built(own_cluster: Cluster, tmp_path: Path) -> None:
    project = Project(own_cluster, "measured")
    assert own_cluster.ogel(*ADD, gauge(tmp_path, 7, uses_cmake=True))["provides"] == {"gauge": "7"}
    project.ogel("extension", "enable", "gauge")
    assert project.sql("SELECT gauge()") == [(7,)]
    project.remove()
    own_cluster.ogel("extension", "remove", "gauge", "--force")


def test_an_advisory_reaches_stored_and_installed_bundles(own_cluster: Cluster) -> None:
    project = Project(own_cluster, "search")

    def outdated() -> list[str]:
        return [one for one in own_cluster.ogel("status")["warnings"] if "pgvector" in one]

    project.sql("CREATE DATABASE other")
    upload_vector(project, "0.8.6")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        project.sql("CREATE EXTENSION vector")

    # This is how an earlier release has installed it.
    (control,) = own_cluster.dir.glob("ogel-postgresql*/**/vector.control")
    control.write_text(vector_files("0.8.6")["vector.control"])
    project.sql("CREATE EXTENSION vector")
    own_cluster.ogel("restart", "--no-compute")
    assert project.sql("SELECT vector_version()") == [("0.8.6",)]
    wait_until(outdated, "the status reports the advisory")
    with project.connect(dbname="other") as other:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            other.execute("CREATE EXTENSION vector")
        upload_vector(project, "0.8.7")
        with pytest.raises(psycopg.errors.InvalidParameterValue):
            other.execute("CREATE EXTENSION vector VERSION '0.8.6'")
        other.execute("CREATE EXTENSION vector")
    wait_until(lambda: not outdated(), "the warning ends")
    assert not project.is_marked()
    project.remove()


@pytest.mark.slow
def test_a_release_build_refuses_an_outdated_extension(own_cluster: Cluster, tmp_path: Path) -> None:
    prefix = tmp_path / "postgresql"
    subprocess.run(["cp", "-rs", pg_manifest()["patched"], prefix], check=True)
    (prefix / "bin/pg_config").unlink()
    shutil.copy(Path(pg_manifest()["patched"], "bin/pg_config"), prefix / "bin")
    for version, status in [("0.8.6", 1), ("0.8.7", 0)]:
        source = write(tmp_path / f"pgvector-{version}", vector_files(version) | {"Makefile": MAKEFILE})
        done = own_cluster.run("extension", "add", source, "--into", str(prefix), "--refuse-outdated")
        assert done.returncode == status, done.stderr
        assert list(prefix.glob(f"share/**/vector--{version}.sql"))
