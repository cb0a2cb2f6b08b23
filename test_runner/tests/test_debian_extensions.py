"""Every extension that Debian 13 packages for PostgreSQL 17 (`make test-extensions`)."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.cluster import ROOT
from harness.debian_container import Debian, debian_cluster

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(5400)]

PREFIX = "postgresql-17-"
# `ogel extension add NAME` refuses these versions, which lack security fixes.
OUTDATED = ("pgvector", "partman", "postgis-3")
STATE = r"""
    SELECT string_agg(extname, ' ' ORDER BY extname), current_setting('shared_preload_libraries') FROM pg_extension;
    SELECT DISTINCT format('LOAD %L', probin) FROM pg_proc WHERE probin IS NOT NULL AND oid >= 16384 \gexec"""
# By package: the value for row number i, an index, and a condition that uses the index.
WORKLOADS = {
    "pgvector": (
        "ARRAY[sin(i), cos(i), i / 999.]::vector(3)",
        "ivfflat (v) WITH (lists = 9)",
        "true ORDER BY v <-> '[0,1,2]' LIMIT 50",
    ),
    "postgis-3": (
        "ST_Transform(ST_Point(i % 90, i % 71, 4326), 3857)",
        "gist (v)",
        "v && ST_MakeEnvelope(0, 0, 2e6, 2e6, 3857)",
    ),
    "rum": ("to_tsvector('simple', 'a' || i % 97 || ' b' || i % 13)", "rum (v)", "v @@ 'a5 | b7'::tsquery"),
    "ip4r": ("ip4r((i * 99)::bigint::ip4, (i * 99 + 5000)::bigint::ip4)", "gist (v)", "v >>= '0.2.0.0'::ip4r"),
    "prefix": ("(i % 3000)::text::prefix_range", "gist (v)", "v @> '123456'::prefix_range"),
    "pgsphere": ("spoint(i % 600 / 100., i % 151 / 100.)", "gist (v)", "v <@ scircle(spoint(1, 1), 0.2)"),
    "jsquery": ("jsonb_build_object('a', i % 97, 'b', i)", "gin (v jsonb_path_value_ops)", "v @@ 'a = 5'::jsquery"),
    "semver": ("(i % 9 || '.' || i % 31 || '.' || i)::semver", "btree (v)", "v > '8.20.0'"),
    "hll": (
        "hll_empty() || hll_hash_integer(i % 7) || hll_hash_integer(i % 5)",
        "btree (hll_cardinality(v))",
        "hll_cardinality(v) < 2",
    ),
    "debversion": ("(i % 40 || '.' || i || '~rc1')::debversion", "btree (v)", "v < '2'"),
}
WORKLOAD = """
    CREATE TABLE t AS SELECT i, {0} AS v FROM generate_series(1, 5000) i;
    CREATE INDEX used ON t USING {1};
    INSERT INTO t SELECT i, {0} FROM generate_series(5001, 10000) i;
    DELETE FROM t WHERE i % 7 = 0;
    VACUUM t;
    UPDATE t SET i = -i WHERE i % 11 = 0;"""
QUERY = """
    SET enable_seqscan = off; SET ivfflat.probes = 9; SET jit = off; BEGIN;
    SELECT count(*) > 0, md5(string_agg(t::text, '' ORDER BY i)) FROM (SELECT * FROM t WHERE {2}) t;
    SELECT pg_stat_get_xact_numscans('used'::regclass) + pg_stat_get_xact_tuples_returned('used'::regclass) > 0;"""


@pytest.fixture(scope="module")
def debian() -> Iterator[Debian]:
    with debian_cluster() as debian:
        yield debian


def enable(debian: Debian, package: str, project: str) -> tuple[str, str]:
    """Returns the ID of a new project, and the extension's name."""
    source = PREFIX + package
    if package in OUTDATED:
        source = debian.shell(f"cd /tmp; apt-get download {source} >&2; ls $PWD/{source}_*")
    name = debian.ogel("extension", "add", source)["enable_as"]
    project_id = debian.ogel("project", "create", project, "--superuser")["project"]["id"]
    debian.ogel("extension", "enable", name, "-p", project)
    return project_id, name


def failure(debian: Debian, package: str) -> str:
    project = "x_" + re.sub(r"\W", "_", package)
    try:
        project_id, name = enable(debian, package, project)
        state = debian.sql(project, STATE)
        debian.suspend(project_id)
        debian.ogel("branch", "create", "dev", "-p", project)
        later = {debian.sql(project, STATE, branch) for branch in ("main", "dev")}
        reason = "" if later == {state} else f"{state} became {later}"
    except RuntimeError as error:
        name, reason = "-", str(error) or "failed"
    print(package, name, reason or "works", flush=True)
    debian.shell(f"ogel project delete {project} --permanent --yes || true")
    return reason


def test_packages_work_after_a_suspension_and_on_a_branch(debian: Debian) -> None:
    """All packages count as working on stock PostgreSQL."""
    names = debian.shell(f"apt-cache pkgnames {PREFIX} | sort").split()
    packages = [name.removeprefix(PREFIX) for name in names if not name.endswith(("-scripts", "-doc"))]
    with ThreadPoolExecutor(3) as pool:
        reasons = pool.map(lambda package: failure(debian, package), packages)
    failed = [package for package, reason in zip(packages, reasons, strict=True) if reason]
    print(f"{len(packages) - len(failed)} of {len(packages)} work")
    assert len(packages) > 90 and len(failed) <= len(packages) / 10, failed
    assert not [package for package in failed if f"`{package}`" not in (ROOT / "docs/extensions.md").read_text()]


def test_stored_data_gives_the_results_of_stock_postgresql(debian: Debian) -> None:
    results = {}
    for number, (package, parts) in enumerate(WORKLOADS.items()):
        project_id, name = enable(debian, package, project := f"data_{number}")
        debian.sql(project, WORKLOAD.format(*parts))
        debian.suspend(project_id)
        results[name, parts] = debian.sql(project, QUERY.format(*parts))
    # Only now, so that the bundles had to bring their own libraries.
    debian.install(" ".join(PREFIX + package for package in WORKLOADS))
    debian.shell("pg_ctlcluster 17 main restart")
    for (name, parts), result in results.items():
        script = f"CREATE DATABASE {name};\n\\c {name}\nCREATE EXTENSION {name}; {(WORKLOAD + QUERY).format(*parts)}"
        assert result == debian.shell('su postgres -c "psql -XAtq -v ON_ERROR_STOP=1" <<<"$SQL"', SQL=script), name
        assert re.fullmatch(r"t\|\w+\nt", result), (name, result)
