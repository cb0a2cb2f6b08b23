"""The sample clusters of the releases with projects, from 0.2 on, open whole. `test_released.py` opens that of 0.1."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable
from typing import Any

import psycopg
import pytest

from harness.cluster import ROOT, Cluster
from harness.released_clusters import KEPT, OPERATOR_KEY, REPOSITORY, SAMPLES, start_sample

ORDERS = "SELECT count(*), sum(total)::text, md5(string_agg(id || note, ',' ORDER BY id)) FROM orders"
MAJOR = "SELECT current_setting('server_version_num')::int / 10000"


def shop(cluster: Cluster, branch: str, *queries: str, project: str = "shop") -> list[tuple[Any, ...]]:
    """The rows of the queries on a branch of a project."""
    with psycopg.connect(cluster.ogel("url", "-p", project, branch)["connection_string"]) as connection:
        return [row for query in queries for row in connection.execute(query)]


def check_snapshot_and_key(cluster: Cluster, key: str = "reports") -> None:
    assert '"name": "before"' in json.dumps(cluster.ogel("snapshot", "list", "-p", "shop"))
    assert f'"name": "{key}"' in json.dumps(cluster.ogel("key", "list"))


def check_backup(cluster: Cluster, orders: tuple[Any, ...]) -> None:
    restored, key = Cluster(), str(cluster.dir / "passwords.key")
    try:
        restored.ogel("restore", f"file://{cluster.dir / REPOSITORY}", "--passwords-key", key, "--port", "0")
        assert shop(restored, "main", ORDERS) == [orders]
    finally:
        restored.remove()


def check_55b4b53(cluster: Cluster) -> None:
    """0.2: a project with a second branch, a snapshot, roles and a budget."""
    assert cluster.sql(KEPT) == [(1334, "177490665914ac3102efade78a181009", 1)]
    assert cluster.sql("SELECT last_value, (SELECT sum(n) FROM up) FROM s") == [(76, 100)]
    assert cluster.sql("SELECT count(*) FROM kept", branch="dev") == [(1434,)]
    rest = "SELECT count(*), has_table_privilege('app_ro', 'orders', 'select') FROM big"
    assert shop(cluster, "main", ORDERS, rest) == [(4000, "10002500.00", "8b03f2de6aab9bb8d1128d6176e84e69"), (0, True)]
    preview = shop(cluster, "preview", ORDERS, rest)
    assert preview == [(5001, "15628126.00", "041a9eb54a666ce57125fa5cd3b7a272"), (200, True)]
    assert "hours awake: 100, cost: 5.00" in cluster.run("project", "limits", "shop").stdout
    snapshots = cluster.ogel("api", "/projects/early-flower-71096436/snapshots")["snapshots"]
    assert [snapshot["name"] for snapshot in snapshots] == ["before"]


def check_7b067bba(cluster: Cluster) -> None:
    """0.3: a project that was upgraded to PostgreSQL 18, with a branch on 17, a replica and a logical slot."""
    kept = KEPT.replace("i || t", "i || t || v")
    assert cluster.sql(kept) == [(1334, "7756ddbb7d6e22f25d0b9ba653b72329", 1)]
    assert cluster.sql("SELECT last_value, length(b) FROM s, big") == [(76, 96000)]
    assert cluster.sql("SELECT count(*) FROM kept", branch="dev") == [(1434,)]
    assert shop(cluster, "main", ORDERS, MAJOR) == [(4501, "12659513.50", "a7e61280e05775249257501da3ee635d"), (18,)]
    replica = cluster.run("psql", "-p", "shop", "--replica", "main", "--", "-XAt", "-c", ORDERS, "-c", MAJOR)
    assert replica.stdout.split() == ["4501|12659513.50|a7e61280e05775249257501da3ee635d", "18"], replica.stderr
    assert shop(cluster, "on17", ORDERS, MAJOR) == [(4000, "10002500.00", "a6e39d8cb9fc194e843daf8c6eef1f85"), (17,)]
    changes = "pg_logical_slot_peek_binary_changes('kept', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
    assert shop(cluster, "main", f"SELECT count(*) FROM {changes} WHERE get_byte(data, 0) = ascii('I')") == [(1,)]
    check_snapshot_and_key(cluster)


def check_e36cc6d6(cluster: Cluster) -> None:
    """0.4: encrypted, with a rotated key, leveled layers, an undo, a reset, and a branch of the discarded state."""
    assert cluster.sql(KEPT)[0][:2] == (1334, "3f322d13a9d56a285bd9ce23d50c36b1")
    assert cluster.sql("SELECT last_value FROM s") == [(76,)]
    assert cluster.sql("SELECT count(*) FROM kept", branch="dev") == [(1434,)]
    assert cluster.run("undo", "756", "-p", "shop", "--yes").returncode != 0, "a transaction was undone twice"
    assert shop(cluster, "main", ORDERS) == [(4000, "10002500.00", "a6e39d8cb9fc194e843daf8c6eef1f85")]
    assert shop(cluster, "preview", ORDERS) == [(1, "1", "0e2166e7802985eca153f4f9f5072b0e")]
    check_snapshot_and_key(cluster)


def check_ae18d556(cluster: Cluster) -> None:
    """Encrypted, with an added extension, saved unlogged rows, a masked project, an audit log and a backup."""
    orders = (4000, "10002500.00", "a6e39d8cb9fc194e843daf8c6eef1f85")
    assert cluster.sql(KEPT)[0][:2] == (1334, "e3557ce407431cce51dd5642a160a44e")
    assert cluster.sql("SELECT greeting()") == [("hello",)]
    assert cluster.sql("SELECT count(*) FROM kept", branch="dev") == [(1434,)]
    roles = "SELECT rolname FROM pg_roles WHERE rolname IN ('migrator', 'leaver')"
    assert shop(cluster, "main", ORDERS, "SELECT count(*) FROM scratch", roles) == [orders, (700,), ("migrator",)]
    masked = "SELECT count(*), md5(string_agg(email || born, ',' ORDER BY id)) FROM customers"
    assert shop(cluster, "pr-1", masked, project="shop-dev") == [(500, "0ba7218fa95d2f15706d03ed6e05679d")]
    shop(cluster, "main", "INSERT INTO customers VALUES (501, 'c501@example.org', '1990-01-01') RETURNING id")
    cluster.ogel("mask", "refresh", "shop-dev")
    originals = "SELECT count(*), count(*) FILTER (WHERE email = 'c' || id || '@example.org') FROM customers"
    assert shop(cluster, "main", originals, project="shop-dev") == [(501, 0)]
    check_snapshot_and_key(cluster, "agent")
    assert "leaver" in json.dumps(cluster.ogel("audit"))
    revoked = cluster.run("--json", "key", "revoke", "agent", "--replace-passwords")
    assert (revoked.returncode, json.loads(revoked.stdout).get("is_incomplete")) == (1, True), "no read was recorded"
    check_backup(cluster, orders)


def check_0_5_0(cluster: Cluster) -> None:
    """Encrypted, with kept caches, masking rules of version 2, an on-call key, a webhook and a backup."""
    orders = (4000, "10002500.00", "a6e39d8cb9fc194e843daf8c6eef1f85")
    assert cluster.sql(KEPT) == [(1334, "5be9183b6c6be203f66cd0e0699a1fc4", 1)]
    assert cluster.sql("SELECT count(*) FROM kept", branch="dev") == [(1434,)]
    assert shop(cluster, "main", ORDERS, "SELECT count(*) FROM scratch") == [orders, (700,)]
    # A full copy must mask each value as the release did.
    cluster.ogel("mask", "refresh", "shop-dev", "--full")
    masked = "SELECT count(*), md5(string_agg(email || born, ',' ORDER BY id)) FROM customers"
    assert shop(cluster, "main", masked, project="shop-dev") == [(500, "d8a7bc31aa007e21fafa1ba311185d20")]
    check_snapshot_and_key(cluster, "pager")
    assert '"on_call": true' in json.dumps(cluster.ogel("key", "list"))
    (webhook,) = cluster.ogel("notify", "list")["destinations"]
    assert (webhook["name"], webhook["enabled"], webhook["failures_only"]) == ("production", True, True)
    check_backup(cluster, orders)


CHECKS = {
    "55b4b53": check_55b4b53,
    "7b067bba": check_7b067bba,
    "e36cc6d6": check_e36cc6d6,
    "ae18d556": check_ae18d556,
    "0.5.0": check_0_5_0,
}
ENCRYPTED = {"e36cc6d6", "ae18d556", "0.5.0"}


def test_every_release_has_a_sample_and_a_check() -> None:
    checked = {"8e4254d", *CHECKS}
    assert {path.name for path in SAMPLES.iterdir()} == {f"cluster-{commit}.tar.zst" for commit in checked}
    assert set(re.findall(r"^## \S+ \((\w+)\)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)) <= checked


@pytest.mark.parametrize("commit", CHECKS)
def test_a_released_cluster_opens_whole(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, commit: str
) -> None:
    if commit in ENCRYPTED:
        monkeypatch.setenv("OGEL_KEY", base64.b64encode(OPERATOR_KEY).decode())
    cluster = start_sample(make_cluster(), commit)
    CHECKS[commit](cluster)
    cluster.sql("INSERT INTO kept VALUES (60001, 'new', NULL)")
    cluster.ogel("branch", "create", "newest", "--from", "dev")
