"""Clients that wait in the proxy while an application holds all connections."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import pytest

from harness.cluster import row
from harness.incidents import History, findings
from harness.project import MakeProject

WAITING_CLIENTS = 4
LONG_QUEUE = 30
LIMIT = """SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
               - current_setting('reserved_connections')::int"""


def waited_s(report: Any) -> float:
    return float(sum(one["seconds"] for one in report["waits"] if one["class"] in ("pool", "wake")))


@pytest.mark.slow
def test_waiting_clients_do_not_repeat_their_logins_without_a_pause(make_project: MakeProject) -> None:
    project = make_project(max_connections="9")
    history = History(project)
    with ThreadPoolExecutor(WAITING_CLIENTS) as threads, ExitStack() as stack:
        waiting = [stack.enter_context(closing(project.connect())) for _ in range(WAITING_CLIENTS)]
        (limit,) = row(waiting[0], LIMIT)
        with ExitStack() as leak:
            for _ in range(limit):
                leak.enter_context(closing(project.connect())).execute("BEGIN")
            before = waited_s(history.read())
            results = [threads.submit(row, client, "SELECT 1") for client in waiting]
            # The proxy tries a full compute again after five seconds.
            history.wait_until(lambda report: waited_s(report) > before + 12 * WAITING_CLIENTS, "the clients wait")
        assert [result.result(60) for result in results] == [(1,)] * WAITING_CLIENTS
    entries = project.ogel("server-log", "--errors", "-n", "1000")["entries"]
    assert 0 < sum(entry["severity"] == "FATAL" for entry in entries) <= 50
    assert "connections" in findings(history.read())


def test_g11_a_superuser_session_passes_the_waiting_clients(make_project: MakeProject) -> None:
    """In the queue, each session would win one retry in 31, so the other clients would time out first."""
    project = make_project(max_connections="9")
    history = History(project)
    with ThreadPoolExecutor(LONG_QUEUE) as threads, ExitStack() as stack:
        waiting = [stack.enter_context(closing(project.connect())) for _ in range(LONG_QUEUE)]
        (limit,) = row(waiting[0], LIMIT)
        with ExitStack() as leak:
            for _ in range(limit):
                leak.enter_context(closing(project.connect())).execute("BEGIN")
            before = waited_s(history.read())
            results = [threads.submit(row, client, "SELECT 1") for client in waiting]
            history.wait_until(lambda report: waited_s(report) > before + LONG_QUEUE, "the clients wait")
            assert [project.superuser_sql("SELECT 1") for _ in range(3)] == ["1"] * 3
        assert [result.result(60) for result in results] == [(1,)] * LONG_QUEUE
