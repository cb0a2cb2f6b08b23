"""What is counted: as docs/metrics.md says, under the names that dashboards expect, and without waking anybody."""

from __future__ import annotations

import json
import re
import urllib.request

import psycopg
import pytest

from harness import metrics, reference
from harness.api import Api, Refused
from harness.cluster import Cluster, wait_until

# They have no value before the first error, without an extension, or without a standby.
RARE = re.compile(r"(pageserver_)?object_store_errors_total|pg_stat_statements_\w+|ogel_control_plane_\w+")


@pytest.fixture
def shop(cluster: Cluster) -> dict:
    """A project whose database somebody has used."""
    made = cluster.ogel("project", "create", "shop")
    with psycopg.connect(made["connection_string"], autocommit=True) as client:
        client.execute("CREATE TABLE t AS SELECT generate_series(1, 1000) AS a")
    return made


def ports(cluster: Cluster) -> dict[str, int]:
    return {node["name"]: node["http_port"] for node in cluster.ogel("status")["nodes"]}


def targets(cluster: Cluster) -> list[dict]:
    with urllib.request.urlopen(
        f"http://127.0.0.1:{ports(cluster)['control-plane']}/metrics/targets", timeout=30
    ) as response:
        return json.load(response)


def databases(cluster: Cluster, name: str) -> list[dict]:
    return [one for one in targets(cluster) if one["labels"]["job"] == "postgres" and one["labels"]["name"] == name]


def test_a_healthy_pageserver_counts_no_request_errors(cluster: Cluster, shop: dict):
    errors = metrics.of(ports(cluster)["pageserver"])["pageserver_request_errors_total"]
    assert sum(errors.values.values()) == 0


def test_the_page_names_every_metric_and_no_other(cluster: Cluster, shop: dict):
    at = ports(cluster)
    (database,) = databases(cluster, "shop/main")
    path, port = database["labels"]["__metrics_path__"], int(database["targets"][0].rpartition(":")[2])
    assert port == at["host"]
    cluster.sql("SELECT")
    (local,) = wait_until(lambda: databases(cluster, "main/main"), "the local project is a target", 20)
    local_path = local["labels"]["__metrics_path__"]
    wait_until(lambda: metrics.of(port, local_path)["pg_up"].values == {"pg_up": 1}, "the local project responds")
    # The compute is asked how it started a moment after that.
    wait_until(
        lambda: (
            'ogel_wake_seconds_count{phase="election"}' in metrics.of(at["control-plane"])["ogel_wake_seconds"].values
        ),
        "the start is known",
        20,
    )
    # The sizes are read last. After a query that exceeds its timeout, the remaining metrics are omitted.
    of_database = wait_until(
        lambda: "pg_database_size_bytes" in (read := metrics.of(port, path)) and read, "all statistics are read"
    )
    found = {
        "Control plane": metrics.of(at["control-plane"]),
        "Proxy": metrics.of(at["proxy"]),
        "Host": metrics.of(at["host"]),
        "Databases": of_database,
        "Safekeeper": metrics.of(at["safekeeper-1"]),
        "Pageserver": metrics.of(at["pageserver"]),
    }
    if reference.WRITE:
        metrics.write_page(found, RARE)
    told = metrics.documented()
    assert told.keys() == found.keys()
    for service, there in found.items():
        page = told[service]
        assert there.keys() - page.keys() == set(), f"{service}: run `make docs-reference`"
        missing = {name for name in page.keys() - there.keys() if not RARE.fullmatch(name)}
        assert missing == set(), f"{service}: not there"
        for name, metric in there.items():
            assert metric.type == page[name].type, f"{service}: {name}"
            assert metric.labels <= page[name].labels, f"{service}: {name}"


@pytest.mark.slow
def test_a_database_counts_for_prometheus_and_for_the_console(cluster: Cluster, shop: dict):
    api, project, branch = Api(cluster), shop["project"]["id"], shop["branch"]["id"]
    assert api.ask("GET", "/ogel/v1/prometheus/targets") == targets(cluster)

    def awake() -> list[dict]:
        return databases(cluster, "shop/main")

    (database,) = awake()
    labels, port = database["labels"], int(database["targets"][0].rpartition(":")[2])
    assert (labels["project"], labels["branch"], labels["name"]) == (project, branch, "shop/main")
    path = labels["__metrics_path__"]
    assert metrics.of(port, path)["pg_up"].values == {"pg_up": 1}

    def inserted() -> float:
        values = metrics.of(port, path)["pg_stat_database_tup_inserted"].values
        return sum(value for series, value in values.items() if 'datname="shop"' in series)

    # PostgreSQL counts a moment later.
    wait_until(lambda: inserted() >= 1000, "the rows are counted", 20)

    def series(minutes: int | str = 5) -> dict:
        return api.ask("GET", f"/ogel/v1/projects/{project}/branches/main/series?minutes={minutes}")

    def seen() -> dict | None:
        known = series()
        # A minute that has just begun has only some of them.
        is_whole = all(known["values"][name][-1] for name in ("size_bytes", "memory_bytes", "clients_max", "awake"))
        return known if is_whole and known["marks"] else None

    known = wait_until(seen, "the chart has a point", 20)
    assert known["step_s"] == 60 and {len(values) for values in known["values"].values()} == {5}
    assert known["values"]["size_bytes"][-1] > 5_000_000 and known["values"]["memory_bytes"][-1] > 5_000_000
    assert known["values"]["clients_max"][-1] >= 10 and known["values"]["awake"][-1] > 0
    assert series(20160)["step_s"] == 3600 and len(series(20160)["values"]["awake"]) == 336
    for wrong in (0, 20161, -1, "x"):
        with pytest.raises(Refused) as refused:
            series(wrong)
        assert refused.value.status == 400

    with psycopg.connect(shop["connection_string"], autocommit=True) as client:
        client.execute("DELETE FROM t")

    def lost() -> list[dict]:
        series()  # has it looked at
        return api.ask("GET", f"/ogel/v1/projects/{project}/branches/{branch}/wal?points=1")["losses"]

    (loss,) = wait_until(lost, "what was deleted is marked", 30)
    assert loss["text"] == "1,000 rows were deleted"

    # It sleeps: no target, no line of PostgreSQL, and looking at it changes nothing.
    api.ask("POST", f"/projects/{project}/endpoints/{labels['instance']}/suspend")
    assert awake() == []
    asleep = wait_until(
        lambda: [mark for mark in series()["marks"] if mark["text"].startswith("Asleep")], "the sleep is marked", 20
    )
    assert "suspended" in asleep[0]["text"]
    assert series()["values"]["size_bytes"][-1] == known["values"]["size_bytes"][-1], (
        "a sleeping database keeps its size"
    )
    plane = ports(cluster)["control-plane"]
    state = wait_until(
        lambda: [
            one
            for one in metrics.of(plane)["ogel_database_state"].values
            if 'name="shop/main"' in one and "asleep" in one
        ],
        "it counts as asleep",
        20,
    )
    assert len(state) == 1 and awake() == []

    # The charts outlive the control plane.
    cluster.chaos("kill", "control-plane")
    cluster.chaos("resume", "control-plane")
    again = series()
    assert again["marks"][0] == known["marks"][0]
    assert again["values"]["size_bytes"][-1] == known["values"]["size_bytes"][-1]


def test_statements_are_counted_where_owners_can_make_nothing(cluster: Cluster, shop: dict):
    """The function that tells of them runs with the supervisor's rights: one of an owner's is not asked."""
    (database,) = databases(cluster, "shop/main")
    path, port = database["labels"]["__metrics_path__"], int(database["targets"][0].rpartition(":")[2])
    with psycopg.connect(shop["connection_string"], autocommit=True) as owner:
        owner.execute("CREATE EXTENSION pg_stat_statements")
        with psycopg.connect(shop["connection_string"], dbname="postgres", autocommit=True) as elsewhere:
            for made in ("SCHEMA own", "TABLE t ()", "FUNCTION public.f() RETURNS int RETURN 1"):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    elsewhere.execute(f"CREATE {made}")
        owner.execute("DROP EXTENSION pg_stat_statements")
        wait_until(lambda: metrics.of(port, path).get("pg_stat_statements_calls_total"), "statements are counted", 30)
        found = "SELECT count(*) FROM pg_extension WHERE extname = 'pg_stat_statements'"
        assert owner.execute(found).fetchone() == (0,), "nothing was made in the owner's database"


@pytest.mark.slow
def test_who_asks_for_it_hears_how_it_is_now(cluster: Cluster, shop: dict):
    """Others may hear what was read some seconds ago."""
    (database,) = databases(cluster, "shop/main")
    path, port = database["labels"]["__metrics_path__"], int(database["targets"][0].rpartition(":")[2])
    metrics.of(port, path)
    with psycopg.connect(shop["connection_string"], application_name="newcomer") as client:
        client.execute("SELECT 1")
        assert "newcomer" in str(metrics.of(port, f"{path}?fresh=true")["pg_stat_activity_count"].values)


def test_who_shows_no_token_learns_no_names_of_people(make_cluster):
    """With tokens: metrics are open, but for roles and applications."""
    cluster = make_cluster().up("--auth")
    made = cluster.ogel("project", "create", "shop")
    (database,) = databases(cluster, "shop/main")
    path, port = database["labels"]["__metrics_path__"], int(database["targets"][0].rpartition(":")[2])
    token = (cluster.dir / "auth" / "admin.token").read_text().strip()
    with psycopg.connect(made["connection_string"], application_name="the-till"):
        known = wait_until(
            lambda: (
                (there := metrics.of(port, path, token))
                and 'application_name="the-till"' in str(there["pg_stat_activity_count"].values)
                and there
            ),
            "the session is seen",
            20,
        )
        stranger = metrics.of(port, path)
    assert stranger["pg_up"].values == {"pg_up": 1}
    hidden = {name for name in known.keys() - stranger.keys() if not name.startswith("pg_stat_statements_")}
    assert hidden == {"pg_stat_activity_count", "pg_stat_activity_max_tx_duration", "pg_maintenance_seconds"}
