"""Stages incidents, each until the activity history shows its cause."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import psycopg

from harness.cluster import wait_until
from harness.project import Project


class History:
    """The activity history of a project's default branch."""

    def __init__(self, project: Project) -> None:
        (branch,) = project.api.ask("GET", f"/projects/{project.id}/branches")["branches"]
        self.project, self.path = project, f"/ogel/v1/projects/{project.id}/branches/{branch['id']}/activity"

    def read(self) -> Any:
        return self.project.api.ask("GET", self.path)

    def wait_until(self, condition: Callable[[Any], Any], what: str) -> Any:
        """Polls twice a second, because the history changes only once a second."""
        pause = threading.Event()
        return wait_until(lambda: condition(self.read()) or pause.wait(0.5), what)

    def wait_for(self, cause: str, statement: str = "") -> None:
        self.wait_until(lambda report: is_found(report, cause, statement), f"the history shows {cause}")


def findings(report: Any) -> dict[str, Any]:
    """The largest finding of each cause."""
    return {finding["cause"]: finding for finding in reversed(report["findings"])}


def is_found(report: Any, cause: str, statement: str) -> bool:
    """Whether the report has this finding, and its main statement contains this text."""
    finding = findings(report).get(cause)
    return finding is not None and statement in finding.get("statement", {"text": ""})["text"]


@contextmanager
def running(connection: psycopg.Connection, statement: str) -> Iterator[None]:
    """Runs a statement in the background. The block must end whatever blocks it."""
    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(connection.execute, statement.encode())
        yield
        done.result(120)


@contextmanager
def repeating(connection: psycopg.Connection, statement: str) -> Iterator[None]:
    """Repeats a statement in the background until the block ends."""
    stop = threading.Event()

    def repeat() -> None:
        while not stop.is_set():
            connection.execute(statement.encode(), prepare=False)

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        done.result(120)
