"""Fixtures: a project or a cluster, removed afterwards. A failed test shows the logs of the clusters."""

from __future__ import annotations

import itertools
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parent))

# Test the same binaries as `make test`. A checkout that has only run `make up` has only `release`.
if Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parents[1] / "target"), "checked/ogel").exists():
    os.environ.setdefault("OGEL_PROFILE", "checked")

from harness import skips  # noqa: E402
from harness.cluster import ALIVE, NO_CACHES, RELEASE, Cluster  # noqa: E402
from harness.cost_report import CostReport  # noqa: E402
from harness.local_project import FILES_WITHOUT_AUTH, PLAIN_FILES  # noqa: E402
from harness.project import AS_DEPLOYED, MakeProject, Project, project_cluster  # noqa: E402
from harness.resume import Resume  # noqa: E402
from harness.servers import Servers  # noqa: E402

# Tests run side by side (`-n`): each worker's clusters have ports of their own, below those that the system hands out.
if worker := os.environ.get("PYTEST_XDIST_WORKER", "").removeprefix("gw"):
    first = 12000 + int(worker) * 1500
    os.environ["OGEL_PORT_RANGE"] = f"{first}-{first + 1499}"

# Many tests suspend a compute to make it read from the pageserver. Set the variable to run them with kept caches.
os.environ.setdefault("OGEL_KEEP_CACHE_S", "3600" if os.environ.get("KEPT_CACHES") == "1" else "0")

PROJECT_NAMES = (f"project{number}" for number in itertools.count(1))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--journal", type=Path, metavar="FILE", help="record passed tests there, and omit those it lists")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(CostReport())
    if journal := config.getoption("journal"):
        config.pluginmanager.register(Resume(config, journal))
    if os.environ.get("OGEL_TEST_STRICT_SKIPS") == "1":
        config.pluginmanager.register(skips)


def pytest_report_header() -> str:
    return f"binaries: {RELEASE}"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = (yield).get_result()
    if report.failed and report.when != "teardown":
        report.sections += [
            (f"Logs of {cluster.dir.name}", cluster.logs_tail()) for cluster in ALIVE if cluster.dir.exists()
        ]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> object | None:
    """Ends all fixtures before an earlier test of the same file, which must not find what later ones have left.

    A worker that is done takes over the last tests of another one, and then those before them.
    """
    place = item.session.items.index
    if nextitem is not None and nextitem.path == item.path and place(nextitem) < place(item):
        return item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
    return None


@pytest.fixture(scope="session")
def shared_cluster() -> Iterator[Cluster]:
    """The cluster of a worker's projects. Tests must not stop or reconfigure its services."""
    with project_cluster() as cluster:
        yield cluster


@pytest.fixture
def make_project(shared_cluster: Cluster) -> Iterator[MakeProject]:
    """Creates projects with the given PostgreSQL settings."""
    with ExitStack() as cleanup:

        def make(**settings: str) -> Project:
            project = Project(shared_cluster, next(PROJECT_NAMES), settings)
            cleanup.callback(project.remove)
            return project

        yield make


@pytest.fixture
def project(make_project: MakeProject) -> Project:
    """The default fixture: a new project with default settings."""
    return make_project()


@pytest.fixture
def make_isolated_project() -> Iterator[MakeProject]:
    """Creates each project in a new cluster, for tests that stop services or set their environment variables."""
    with ExitStack() as cleanup:
        yield lambda **settings: Project(cleanup.enter_context(project_cluster()), "shop", settings)


@pytest.fixture(scope="module")
def cluster_environment(request: pytest.FixtureRequest) -> dict[str, str]:
    if request.path.name in FILES_WITHOUT_AUTH:
        return AS_DEPLOYED | {"OGEL_UP_AUTH": "false"}
    return {} if request.path.name in PLAIN_FILES else AS_DEPLOYED


@pytest.fixture
def make_cluster(cluster_environment: dict[str, str]) -> Iterator[Callable[..., Cluster]]:
    """Makes clusters that are not started yet."""
    made: list[Cluster] = []

    def make(**settings: str) -> Cluster:
        made.append(Cluster(settings, cluster_environment))
        return made[-1]

    yield make
    for cluster in made:
        cluster.remove()


@pytest.fixture
def make_servers() -> Iterator[Callable[..., Servers]]:
    """Makes clusters of plain programs that are not started yet."""
    made: list[Servers] = []

    def make(**options: Any) -> Servers:
        made.append(Servers(**options))
        return made[-1]

    yield make
    for servers in made:
        servers.remove()


@pytest.fixture
def short_minutes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A minute of the control plane's metering, budgets and tiers lasts two seconds."""
    monkeypatch.setenv("OGEL_MINUTE_S", "2")


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    """A running cluster whose compute keeps next to nothing in memory, so that pages really travel."""
    return make_cluster(**NO_CACHES).up()


@pytest.fixture(scope="module")
def module_cluster(cluster_environment: dict[str, str]) -> Iterator[Cluster]:
    """One cluster for all tests of a file. It is not started: the file's own fixture says how."""
    cluster = Cluster(environment=cluster_environment)
    yield cluster
    cluster.remove()


@pytest.fixture
def manual_rejoin(monkeypatch: pytest.MonkeyPatch) -> None:
    """In the clusters that the test starts, an empty safekeeper stays empty."""
    monkeypatch.setenv("OGEL_MANUAL_REJOIN", "true")
