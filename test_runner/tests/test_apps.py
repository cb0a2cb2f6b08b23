"""Applications from Debian 13 on a project (`make test-apps`).

Each file in `test_runner/apps` names the `packages` and the project's `options`, and defines three functions: `setup`
follows the application's instructions, `add NAME` stores something through it, and `list` prints what is stored.

An application with `masks` (`TABLE.COLUMN=RULE`, or a `TABLE` without rows) also runs on a masked project. Its function
`personal` enters a name, an address and a message.
"""

import json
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


def create_masked(debian: Debian, source: str, name: str, masks: list[str]) -> None:
    """Keeps the columns that `masks` does not name."""
    rules, chosen = [], dict(mask.split("=") for mask in masks if "=" in mask)
    for table in debian.ogel("mask", "init", "-p", source)["tables"]:
        short = table["name"].split(".")[1]
        rules += [f"[tables.{json.dumps(table['name'])}]", 'rows = "none"' if short in masks else ""]
        for column in (one["name"] for one in table["columns"]):
            rules.append(f"mask.{column} = {json.dumps(chosen.get(f'{short}.{column}', 'keep'))}")
    debian.shell(f'ogel mask create {name} --from {source} --rules - <<<"$RULES"', RULES="\n".join(rules))


def markers(debian: Debian, project: str) -> dict[str, str]:
    """Each marker, with a table that contains it."""
    tables = debian.shell(f"ogel exec -p {project} main pg_dump").lower().split("\ncopy ")
    return {found: table.split()[0] for table in tables for found in re.findall(r"marker([a-z]+)x9", table)}


@pytest.mark.parametrize("app", sorted((ROOT / "test_runner/apps").glob("*.sh")), ids=lambda path: path.stem)
def test_an_application_is_suspended_and_branched(debian: Debian, app: Path) -> None:
    project, script = app.stem, app.read_text()

    def run(command: str, branch: str = "main", on: str = project) -> str:
        url = urlsplit(debian.ogel("url", branch, "-p", on)["connection_string"])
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

    if masks := debian.shell(script + "echo ${masks:-}").split():
        run("personal")
        create_masked(debian, project, masked := f"{project}-masked", masks)
        assert markers(debian, project).keys() >= {"name", "address", "message"} and not markers(debian, masked)
        constraints = "SELECT conname, contype FROM pg_constraint WHERE convalidated AND contype <> 'n' ORDER BY 1, 2"
        assert debian.sql(masked, constraints) == debian.sql(project, constraints)
        debian.ogel("branch", "create", "dev", "-p", masked)
        run("add item5", "dev", masked)
        assert "item5" in run("list", "dev", masked)
