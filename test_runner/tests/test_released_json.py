"""No field of `ogel --json` that a release printed disappears or changes its type, and unknown fields are kept."""

from __future__ import annotations

import json
import os
import subprocess
import threading
import urllib.request
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.cluster import PG_MAJORS, RELEASE, Cluster, wait_until

# A line has a command, a tab, and its fields as PATH:TYPE. Never change or remove a field. Those whose presence depends
# on timing are omitted, and so are the contents of `nodes[].detail`, which each service defines.
RECORD = Path(__file__).with_name("released_json_fields.txt")
# With this variable, the test writes the fields that it has seen to the named file, in the same format.
OUTPUT = os.environ.get("OGEL_WRITE_JSON_FIELDS")
TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}

OF_EACH_PROJECT = """
branch create dev --expires 7d
branch create dev --if-not-exists
branch protect dev
branch unprotect dev
branch expire dev never
compute start dev
compute status dev
compute restart dev
url dev
why dev
branch start-workers dev
compute stop dev
branch reset dev
branch rename dev test
branch list
branch delete test --yes
branch list --deleted
branch undelete test
branch delete test --yes --permanent
snapshot create first
snapshot list
snapshot restore first restored
snapshot delete first --yes
snapshot list --deleted
snapshot undelete first
role create reader
role list
role password reader
role password reader --new
role password reader --new --all-branches
database create second --owner reader
database list
database delete second --yes
role delete reader
tier show
tier explain
project why
project limits --branches 9 --cost 5
"""
OF_THE_CLUSTER = """
project list
project url shop
project set shop --bare-names default
project publish shop
project test-restore shop --at now
slot list -p shop
replica create -p shop
replica list -p shop
replica url main -p shop
replica delete main --yes -p shop
server-log -p shop -n 1
upgrade main -p shop
mask init -p shop
key create reader --permission read --project shop --expires 7d
key list
key passwords reader
key revoke reader
audit -n 3
notify add http://127.0.0.1:9 --name hook --failures-only
notify list
notify enable
notify remove hook
diagnose -p shop
advise -p shop
session list -p shop
recover --dry-run
usage
env
use main
pageserver list
extension list
doctor
store
store check
backup create
backup list
backup prune --dry-run
project delete shop --yes
project list --deleted
project undelete shop
project delete shop --yes --permanent
"""


def fields(value: Any, path: str = "") -> set[str]:
    """The elements of an array share the path `[]`."""
    found = {f"{path}:{TYPES.get(type(value), 'null')}"}
    if isinstance(value, dict):
        found.update(*(fields(item, f"{path}.{name}") for name, item in value.items()))
    elif isinstance(value, list):
        found.update(*(fields(item, f"{path}[]") for item in value))
    return found


def missing(recorded: set[str], seen: set[str]) -> set[str]:
    """A field that is recorded as null must exist, but may have any type."""
    return recorded - seen - {f"{field.rpartition(':')[0]}:null" for field in seen}


def released() -> dict[str, set[str]]:
    lines = (line.split("\t") for line in RECORD.read_text().splitlines())
    return {command: set(found.split()) for command, found in lines}


def when_complete(name: str, read: Callable[[], Any]) -> tuple[str, Any]:
    """A listing omits the data of a service that is slow to respond."""
    wanted = released().get(name, set())

    def attempt() -> tuple[str, Any] | None:
        output = read()
        if lost := missing(wanted, fields(output)):
            print(name, "lacks", *sorted(lost))
            return None
        return name, output

    return name, wait_until(attempt, f"`{name}` prints its released fields")[1]


def run_remotely(directory: Path, address: str, key: str, *words: str) -> Any:
    env = {"OGEL_API": address, "OGEL_API_KEY": key}
    done = subprocess.run([RELEASE / "ogel", "--json", *words], env=env, cwd=directory, capture_output=True, timeout=60)
    assert done.returncode in (0, 3), done.stderr
    return json.loads(done.stdout)


def api_of(cluster: Cluster) -> tuple[str, str]:
    port = cluster.config()["platform"]["control_plane_port"]
    return f"127.0.0.1:{port}", (cluster.dir / "control-plane/api.key").read_text().strip()


def outputs(cluster: Cluster, directory: Path) -> Iterator[tuple[str, Any]]:
    def run(line: str, situation: str = "") -> tuple[str, Any]:
        name, words = f"{line} {situation}".strip(), line.split()
        if "list" in words or "status" in words:
            return when_complete(name, lambda: cluster.ogel(*words))
        return name, cluster.ogel(*words)

    yield run("up --port 0")
    # The recorded fields of `upgrade` are those of a project that already has the newest major version.
    shop = cluster.ogel("project", "create", "shop", "--pg-version", str(max(PG_MAJORS)))
    yield "project create shop", shop
    for url in (cluster.url(), shop["connection_string"]):
        with psycopg.connect(url) as connection:
            connection.execute("CREATE TABLE t AS SELECT 1 AS a")
    for option in ("", " -p shop"):
        yield from (run(line + option) for line in OF_EACH_PROJECT.strip().splitlines())
    (directory / "t.csv").write_text("a,b\n1,x\n")
    yield "import t.csv", cluster.ogel("import", str(directory / "t.csv"), "--table", "csv", "-p", "shop")
    wait_until(lambda: cluster.ogel("status")["healthy"], "the first backup is complete")
    yield run("status")
    yield when_complete("status (remote)", lambda: run_remotely(directory, *api_of(cluster), "status"))
    yield from map(run, OF_THE_CLUSTER.strip().splitlines())
    for node in ("control-plane", "safekeeper-1", "safekeeper-2"):
        yield run(f"chaos kill {node}")
        yield run("status", f"(without {node})")
    yield run("down --immediate")
    yield run("status", "(stopped)")


def test_no_released_field_disappears(make_cluster: Callable[..., Cluster], tmp_path: Path) -> None:
    cluster = make_cluster()
    backups = {"OGEL_SECOND_REMOTE": f"file://{tmp_path}/backups", "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    cluster.environment = cluster.environment | backups
    seen = {line: fields(output) for line, output in outputs(cluster, tmp_path)}
    if OUTPUT:
        Path(OUTPUT).write_text("".join(f"{line}\t{' '.join(sorted(found))}\n" for line, found in seen.items()))
    recorded = released()
    assert recorded.keys() == seen.keys()
    lost = {line: missing(wanted, seen[line]) for line, wanted in recorded.items()}
    assert {line: found for line, found in lost.items() if found} == {}


@pytest.fixture
def later_release(cluster: Cluster) -> Iterator[str]:
    """The address of a relay to the control plane, which adds a field to each object that has an ID."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            headers = {"Authorization": self.headers["Authorization"]}
            request = urllib.request.Request(f"http://{api_of(cluster)[0]}{self.path}", headers=headers)
            with urllib.request.urlopen(request, timeout=30) as response:
                body = json.load(response, object_hook=lambda one: one | ({"added_later": 1} if "id" in one else {}))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_the_fields_of_a_later_server_are_printed(cluster: Cluster, later_release: str, tmp_path: Path) -> None:
    cluster.ogel("snapshot", "create", "first")
    lists = {
        "project list": "projects",
        "branch list": "branches",
        "snapshot list": "snapshots",
        "audit": "entries",
        "status": "projects",
    }
    for line, field in lists.items():
        output = run_remotely(tmp_path, later_release, api_of(cluster)[1], *line.split())
        assert output[field][0].get("added_later") == 1, line
