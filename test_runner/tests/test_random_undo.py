"""Undo and merge with random schemas, migrations, privileges, publications and writers, against stock PostgreSQL."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack

import psycopg
import pytest

from harness.cluster import Cluster, row
from harness.journal import seed_passed
from harness.random_undo import ROLES, Database, Scenario
from harness.row_history import Project
from twin.servers import Stock


def oracle(stock: Stock, name: str, owner: str, stack: ExitStack) -> Database:
    with psycopg.connect(stock.conninfo("postgres"), autocommit=True) as admin:
        admin.execute(f"DROP DATABASE IF EXISTS {name} (FORCE)")
        admin.execute(f"CREATE DATABASE {name} OWNER {owner}")
    url = f"{stock.conninfo(name)} user={owner}"
    return Database(url, stack.enter_context(psycopg.connect(url, autocommit=True, prepare_threshold=None)))


def run_seeds(cluster: Cluster, count: int, first: int) -> None:
    first = int(os.environ.get("SEED") or os.environ.get("FIRST") or first)
    project, outcomes, failed = Project(cluster.up(), "random"), Counter[str](), []
    cluster.ogel("project", "publish", project.name)
    with project.connect() as db:
        db.execute(f"{ROLES}; GRANT app TO CURRENT_USER")
        (owner,) = row(db, "SELECT current_user")
    with ExitStack() as servers:
        stock = Stock({"shared_buffers": "32MB"})
        servers.callback(stock.remove)
        with psycopg.connect(stock.conninfo("postgres"), autocommit=True) as admin:
            # On stock PostgreSQL, only a superuser can publish all tables.
            admin.execute(f"{ROLES}; CREATE ROLE {owner} LOGIN SUPERUSER")
        for seed in range(first, first + count):
            print(f"SEED={seed}", end=" ", flush=True)
            with ExitStack() as stack:
                oracles = oracle(stock, "expected", owner, stack), oracle(stock, "unchanged", owner, stack)
                scenario = Scenario(seed, project, oracles, stack)
                try:
                    outcome = scenario.check()
                except AssertionError as error:
                    outcome = "FAILED"
                    failed.append(seed)
                    print(error, *scenario.log, sep="\n  ")
            outcomes[outcome] += 1
            if seed not in failed:
                seed_passed(seed)
            print(outcome, scenario.refusal[:200], flush=True)
    print(dict(sorted(outcomes.items())))
    assert not failed


def test_a_few_undos_and_merges_match_stock_postgresql(make_cluster: Callable[..., Cluster]) -> None:
    run_seeds(make_cluster(), 2, 1)


@pytest.mark.heavy
@pytest.mark.seeded
@pytest.mark.timeout(6 * 3600)
def test_many_undos_and_merges_match_stock_postgresql(make_cluster: Callable[..., Cluster]) -> None:
    run_seeds(make_cluster(), int(os.environ.get("N") or 200), random.randrange(1 << 30))
