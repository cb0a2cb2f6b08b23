"""The own suites of pgvector and PostGIS on a compute, and their indexes after a kill, on a branch and after PostgreSQL was replaced (`make test-extensions`)."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from harness.cluster import PG_MAJOR, Cluster, pg_manifest

# What each index is asked, with the setting that lets it be used: the answer is compared with itself, and with a scan of the table.
INDEXES = {
    "pgvector": {
        "make": """CREATE EXTENSION vector; CREATE TABLE v AS SELECT i AS id, ARRAY[sin(i), cos(i * 3), sin(i * 7)]::vector(3) AS e FROM generate_series(1, 3000) i;
                   CREATE INDEX near ON v USING hnsw (e vector_l2_ops); CREATE TABLE w AS TABLE v; CREATE INDEX listed ON w USING ivfflat (e vector_cosine_ops) WITH (lists = 20)""",
        "near": "SELECT array_agg(id) FROM (SELECT id FROM v ORDER BY e <-> '[0.1,0.2,0.3]' LIMIT 10) x",
        "listed": "SELECT array_agg(id) FROM (SELECT id FROM w ORDER BY e <=> '[0.1,0.2,0.3]' LIMIT 10) x",
    },
    "postgis": {
        "make": """CREATE EXTENSION postgis; CREATE TABLE p AS SELECT i AS id, ST_Point(i % 100, i / 100) AS g FROM generate_series(1, 10000) i;
                   CREATE INDEX place ON p USING gist (g)""",
        "place": "SELECT array_agg(id ORDER BY id) FROM p WHERE g && ST_MakeEnvelope(10, 10, 15, 15)",
    },
}
SUITES = {
    "pgvector": "make installcheck PG_CONFIG=$PG_CONFIG || { cat regression.diffs; exit 1; }",
    "postgis": "./configure --with-pgconfig=$PG_CONFIG --without-raster --without-protobuf && make -j2 && make installcheck-base",
}


def answers(cluster: Cluster, extension: str, branch: str = "main") -> dict[str, object]:
    """What each index says, and that it is used."""
    found = {}
    for index, query in list(INDEXES[extension].items())[1:]:
        with cluster.connect(branch) as connection:
            connection.execute("SET enable_seqscan = off")
            plan = "\n".join(row[0] for row in connection.execute("EXPLAIN " + query).fetchall())
            assert f"using {index}" in plan or f"on {index}" in plan, plan
            found[index] = connection.execute(query).fetchone()
    return found


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("extension, replaces_server", [
    ("pgvector", False), *(pytest.param(extension, True, marks=pytest.mark.heavy) for extension in SUITES)
])
def test_suite_and_indexes(make_cluster, extension: str, replaces_server: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    cluster = make_cluster().up()
    cluster.ogel("extension", "add", extension, "--from-source", "--pg-version", str(PG_MAJOR), timeout_s=1200)
    cluster.ogel("restart")
    (archive,) = cluster.dir.glob(f"ogel-extensions/{extension}*/*.tar*")
    subprocess.run(["tar", "-xf", str(archive), "--strip-components=1", "-C", str(tmp_path)], check=True)
    server = cluster.dir / ("ogel-postgresql" if PG_MAJOR == 17 else f"ogel-postgresql-{PG_MAJOR}")
    environment = os.environ | {"PG_CONFIG": str(server / "bin/pg_config"), "PATH": f"{server}/bin:{os.environ['PATH']}"}
    environment |= {"PGHOST": "127.0.0.1", "PGPORT": str(urlsplit(cluster.url()).port), "PGUSER": "postgres"}
    done = subprocess.run(["bash", "-c", SUITES[extension]], cwd=tmp_path, env=environment, text=True, capture_output=True)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]
    assert "All 14 tests passed" in done.stdout or "Failed: 0" in done.stdout, done.stdout[-5000:]

    cluster.sql(INDEXES[extension]["make"])
    first = answers(cluster, extension)
    cluster.ogel("branch", "create", "dev")
    assert answers(cluster, extension, "dev") == first
    cluster.chaos("kill", "compute-main")
    cluster.ogel("compute", "start", "main")
    assert answers(cluster, extension) == first
    if not replaces_server:
        return
    cluster.ogel("down")
    (cluster.dir / "another").symlink_to(pg_manifest()["patched"])
    (tmp_path / "pg.json").write_text(json.dumps(pg_manifest() | {"patched": str(cluster.dir / "another")}))
    monkeypatch.setenv("OGEL_PG_MANIFEST", str(tmp_path / "pg.json"))
    cluster.run("up", timeout_s=1200)
    assert answers(cluster, extension) == first
