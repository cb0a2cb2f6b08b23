"""A secondary pageserver keeps a project's live layers on its disk, and gets the project in a failover or a drain."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from harness import metrics
from harness.cluster import lsn, wait_until
from harness.encryption import new_key
from harness.levels import SHALLOW_TREE
from harness.project import Project
from harness.secondary import PLANE, Counters, await_pageservers, remote_reads, total
from harness.servers import Servers

MakeServers = Callable[..., Servers]


def switch(servers: Servers, *args: str) -> dict[str, Any]:
    return dict(servers.ogel("pageserver", "secondary", "shop", *args))


def warnings(servers: Servers) -> list[str]:
    return [one["subject"] for one in servers.ogel("status")["findings"] if one["check"] == "secondary"]


def invert_a_byte(paths: list[Path]) -> None:
    for path in paths:
        # Compaction may have replaced the layer.
        with suppress(FileNotFoundError), path.open("r+b") as file:
            middle = os.fstat(file.fileno()).st_size // 2
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, middle)[0] ^ 0xFF]), middle)


def store_layers(shop: Counters) -> None:
    """A flush waits neither for ingest nor for the upload."""
    written = lsn(shop.servers.sql("SELECT pg_current_wal_flush_lsn()::text", shop.url)[0][0])

    def is_stored() -> bool:
        shop.flush()
        return lsn(shop.servers.http("pageserver-1", shop.timeline_path)["remote_consistent_lsn"]) >= written

    wait_until(is_stored, "the object store has the table")


def check_corrupt_objects_are_refused(shop: Counters) -> None:
    # A former owner has the older layers, and would download none of them.
    store_layers(shop)
    servers, objects = shop.servers, list(shop.layer_directory("remote").glob("*.layer"))
    invert_a_byte(objects)
    number = switch(servers, "on", "--no-wait")["secondary"]["pageserver"]
    had = shop.layers(f"pageserver-{number}")
    secondary = wait_until(lambda: "error" in (now := shop.served()["secondary"]) and now, "the download fails")
    assert secondary["state"] != "warm" and secondary["missing_bytes"] > 0
    assert shop.layers(f"pageserver-{number}") & {path.name for path in objects} <= had
    assert "secondary" not in switch(servers, "off")
    invert_a_byte(objects)


def check_only_replaced_layers_are_removed(shop: Counters, number: int) -> None:
    before = shop.layers(f"pageserver-{number}")
    # After a rollback of the store, such a file is the only copy of its layer.
    later = shop.layer_directory(f"pageserver-{number}") / "00000000FF000000-000000ff-00000001.layer"
    later.write_text("of a later manifest")
    with shop.writes():
        wait_until(lambda: before - shop.layers(f"pageserver-{number}"), "a replaced layer is removed")
    assert later.exists()


def test_a_failover_finds_the_layers_on_the_secondary(make_servers: MakeServers, tmp_path: Path) -> None:
    servers = make_servers(pageservers=3, env={"": {"OGEL_KEY": new_key(tmp_path / "key")}, "pageserver": SHALLOW_TREE})
    shop = Counters(servers.start(), size_mb=2)
    shop.flush()
    check_corrupt_objects_are_refused(shop)
    owner = servers.http("pageserver-1", f"/v1/tenant/{shop.tenant}/owner")
    secondary = switch(servers, "on")["secondary"]
    number = secondary["pageserver"]
    assert secondary["state"] == "warm" and secondary["present_bytes"] > 1 << 20 and number != 1
    check_only_replaced_layers_are_removed(shop, number)
    assert servers.http("pageserver-1", f"/v1/tenant/{shop.tenant}/owner") == owner
    assert servers.http(f"pageserver-{number}", "/v1/node")["secondaries"][0]["timelines"] == [shop.timeline]

    def is_shown_warm() -> bool:
        secondaries = servers.ogel("status").get("secondaries", [])
        shown = [(one["project"], one["state"]) for one in secondaries]
        return shown == [("shop", "warm")] and secondaries[0]["lag_s"] < 60 and warnings(servers) == []

    # A secondary counts as unavailable after one late response.
    wait_until(is_shown_warm, "the status shows a warm secondary")
    warm = {f'ogel_secondary_warm{{tenant="{shop.tenant}"}}': 1}
    wait_until(
        lambda: metrics.read(servers.http(PLANE, "/metrics"))["ogel_secondary_warm"].values == warm, "the gauge is set"
    )

    assert shop.fail_over(updates=5) == (number, 0)
    third = shop.await_secondary(besides=number)
    assert {number, third} == {2, 3}
    switch(servers, "off")
    wait_until(lambda: not shop.layers(f"pageserver-{third}"), "the secondary's files are removed")

    # A former owner never learns of an erasure, so it must keep no key.
    copies = shop.layer_directory(f"pageserver-{number}").with_name("objects")
    wait_until(lambda: list(copies.glob("*")), "the owner has copied the wrapped keys")
    servers.ogel("pageserver", "move", "shop", str(third))
    wait_until(lambda: not copies.exists(), "the former owner has removed them")

    def removal_fails() -> bool:
        jobs = [job for service in servers.ogel("status")["jobs"] for job in service["jobs"]]
        return any(job["name"] == "key_removal" and job["failure"] for job in jobs)

    # A file in place of the directory makes the removal fail.
    copies = shop.layer_directory(f"pageserver-{third}").with_name("objects")
    shop.check()
    wait_until(lambda: list(copies.glob("*")), "the new owner has copied the wrapped keys")
    moved = copies.rename(copies.with_name("moved"))
    copies.touch()
    servers.ogel("pageserver", "move", "shop", str(number))
    wait_until(removal_fails, "the failure is reported")
    copies.unlink()
    moved.rename(copies)
    wait_until(lambda: not copies.exists() and not removal_fails(), "a retry has removed them")


def test_a_cluster_with_one_pageserver_refuses_the_option(project: Project) -> None:
    path = f"/ogel/v1/projects/{project.id}/secondary"
    assert project.cluster.run("pageserver", "secondary", project.name, "on").returncode == 1
    assert project.cluster.ogel("api", "-X", "DELETE", path)["project_id"] == project.id
    assert "secondary" not in project.cluster.ogel("pageserver", "secondary", project.name)


@pytest.mark.slow
def test_a_secondary_outlasts_restarts_a_drain_and_a_deletion(make_servers: MakeServers) -> None:
    servers = make_servers(env={"pageserver": SHALLOW_TREE})
    shop = Counters(servers.start(), size_mb=2)
    shop.flush()
    check_corrupt_objects_are_refused(shop)
    present_bytes = switch(servers, "on")["secondary"]["present_bytes"]
    servers.kill("pageserver-2")
    wait_until(lambda: warnings(servers) == ["shop"], "the status reports the missing secondary")
    servers.kill(PLANE)
    servers.start(PLANE, "pageserver-2")
    assert shop.await_secondary() == 2
    assert total(servers, 2, "pageserver_layers_warmed_bytes_total") < present_bytes / 2
    servers.kill("pageserver-1")
    servers.start("pageserver-1")
    await_pageservers(servers, 2)
    shop.check()
    if shop.served()["pageserver"] == 1:
        check_only_replaced_layers_are_removed(shop, 2)
        servers.ogel("pageserver", "move", "shop", "2")
    assert shop.await_secondary(besides=2) == 1

    servers.ogel("pageserver", "drain", "1")
    wait_until(lambda: not servers.http("pageserver-1", "/v1/node")["secondaries"], "the drained one stops following")
    assert warnings(servers) == ["shop"] and shop.layers("pageserver-1")
    assert servers.run("pageserver", "secondary", "shop", "on").returncode == 1
    servers.ogel("pageserver", "move", "shop", "2")
    servers.ogel("pageserver", "fill", "1")
    assert shop.await_secondary() == 1

    servers.http(PLANE, f"/api/v2/projects/{shop.id}", "DELETE")
    wait_until(lambda: not shop.layers("pageserver-1"), "the files of the deleted project are removed")
    assert "secondaries" not in servers.ogel("status")
    servers.http(PLANE, f"/api/v2/projects/{shop.id}/recover", "POST")
    assert shop.await_secondary() == 1


@pytest.mark.slow
def test_a_secondary_has_the_history_that_a_running_branch_reads(make_servers: MakeServers) -> None:
    servers = make_servers(env={"pageserver": SHALLOW_TREE})
    shop = Counters(servers.start(), size_mb=4)
    url = servers.ogel("branch", "create", "old", "-p", "shop")["connection_string"]
    with servers.connect(url) as branch:
        for _ in range(3):
            servers.sql("UPDATE counter SET filler = reverse(filler)", shop.url)
        shop.flush()
        wait_until(lambda: servers.http("pageserver-1", shop.timeline_path)["layers"]["epochs"], "history is sealed")
        switch(servers, "on")
        assert shop.fail_over(updates=1) == (2, 0)
        assert branch.execute("SELECT count(filler), sum(n) FROM counter").fetchone() == (shop.rows, 0)
    assert remote_reads(servers, 2, shop.tenant) == 0


@pytest.mark.slow
def test_a_secondary_stays_within_the_disk_limit_and_yields_to_an_owned_project(make_servers: MakeServers) -> None:
    servers = make_servers(env={"pageserver": SHALLOW_TREE, "pageserver-2": {"OGEL_DISK_BUDGET_MB": "8"}})
    shop = Counters(servers.start(), size_mb=16)
    shop.flush()
    # The project main can be placed on either pageserver, and would use part of the disk limit.
    servers.ogel("pageserver", "move", "main", "1")
    assert servers.run("pageserver", "secondary", "shop", "on").returncode == 1
    assert shop.await_secondary("behind") == 2 and warnings(servers) == ["shop"]

    def held_bytes() -> int:
        with suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in shop.layer_directory("pageserver-2").glob("*.layer"))
        return held_bytes()

    wait_until(lambda: 6 << 20 < held_bytes() <= 8 << 20, "the secondary fills its share of the disk")
    servers.ogel("pageserver", "move", "main", "2")
    servers.sql("CREATE TABLE t AS SELECT md5(n::text) FROM generate_series(1, 100000) n")
    wait_until(lambda: held_bytes() < 5 << 20, "the secondary removes files")
    writes = [f'operation="{operation}"' for operation in ("put", "part", "delete")]
    servers.ogel("pageserver", "move", "main", "1")
    servers.kill("pageserver-2")
    servers.start("pageserver-2")
    before = [total(servers, 2, "pageserver_object_store_requests_total", label) for label in writes]
    with shop.writes():
        wait_until(lambda: total(servers, 2, "pageserver_layers_warmed_bytes_total") > 1 << 20, "it downloads")
    assert [total(servers, 2, "pageserver_object_store_requests_total", label) for label in writes] == before


@pytest.mark.slow
def test_a_move_accepts_more_layers_than_earlier_releases(make_servers: MakeServers) -> None:
    servers = make_servers().start("pageserver-1")
    tenant = timeline = "1" * 32
    directory = servers.dir / "pageserver-1/tenants" / tenant / "timelines" / timeline / "layers"
    directory.mkdir(parents=True)
    for number in range(25_000):
        (directory / f"0000000000001000-00000001-{number:08x}.layer").write_text("x")
    path = f"/v1/tenant/{tenant}/cache"
    assert len(servers.http("pageserver-1", path)["layers"]) == 10_000
    warmth = servers.http("pageserver-1", path, "PUT", servers.http("pageserver-1", f"{path}?all=true"))
    assert warmth["present_bytes"] == 25_000
