"""The proxy's default pool size follows the compute's `max_connections`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

import pytest

from harness.cluster import backend_pid
from harness.project import Project

CLIENTS = 54


@pytest.mark.parametrize(
    ("max_connections", "is_shared"), [("120", False), pytest.param("100", True, marks=pytest.mark.slow)]
)
def test_clients_share_from_half_of_max_connections(
    make_project: Callable[..., Project], max_connections: str, is_shared: bool
) -> None:
    project = make_project(max_connections=max_connections)
    with ExitStack() as stack:
        clients = [stack.enter_context(project.connect()) for _ in range(CLIENTS)]
        backends = {backend_pid(client) for client in clients}
        assert (len(backends) < CLIENTS) == is_shared
        assert clients[0].info.parameter_status("max_connections") is None
