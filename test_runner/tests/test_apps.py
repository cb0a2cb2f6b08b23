"""Applications from Debian 13 on a project (`make test-apps`).

Each file in `test_runner/apps` names the `packages` and the project's `options`, and defines three functions: `setup`
follows the application's instructions, `add NAME` stores something through it, and `list` prints what is stored.
"""

import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from harness.cluster import ROOT
from harness.debian_container import Debian, debian_cluster

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def debian() -> Iterator[Debian]:
    with debian_cluster() as debian:
        yield debian


@pytest.mark.parametrize("app", sorted((ROOT / "test_runner/apps").glob("*.sh")), ids=lambda path: path.stem)
def test_an_application_is_suspended_and_branched(debian: Debian, app: Path) -> None:
    project, script = app.stem, app.read_text()

    def run(command: str, branch: str = "main") -> str:
        url = urlsplit(debian.ogel("url", branch, "-p", project)["connection_string"])
        login = {"PGHOST": url.hostname, "PGPORT": url.port, "PGUSER": url.username, "PGPASSWORD": url.password}
        names = {"PGDATABASE": project, "PROJECT": project, "BRANCH": branch, "DATABASE_URL": url.geturl()}
        return debian.shell(script + command, **{name: str(value) for name, value in (login | names).items()})

    debian.install(debian.shell(f"{script}echo $packages"))
    created = debian.ogel("project", "create", project, *debian.shell(script + "echo ${options:-}").split())
    run("setup")
    run("add item1")
    debian.suspend(created["project"]["id"])
    run("add item2")
    debian.ogel("branch", "create", "dev", "-p", project)
    run("add item3")
    run("add item4", "dev")
    for branch, expected in {"main": "123", "dev": "124"}.items():
        assert set(re.findall(r"item(\d)", run("list", branch))) == set(expected)
