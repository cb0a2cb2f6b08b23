"""Applications from Debian 13 on a project (`make test-apps`).

Each file in `test_runner/apps` names the `packages` and the project's `options`, and defines three functions: `setup`
follows the application's instructions, `add NAME` stores something through it, and `list` prints what is stored.

An application with `masks` (`TABLE.COLUMN=RULE`, or a `TABLE` without rows) also runs on a masked project. Its function
`personal` enters a name, an address and a message.

A new Django project and three of the applications are also masked with the proposed rules. These tests need neither a
container nor the package; MediaWiki needs the host's PHP.
"""

import json
import os
import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from psycopg.conninfo import conninfo_to_dict

from harness.applications import MediaWiki, Miniflux, Trac, decide
from harness.cluster import ROOT
from harness.debian_container import Debian, debian_cluster
from harness.masking import Masked, contents
from harness.project import Project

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


@pytest.mark.parametrize("kind", [Miniflux, Trac, MediaWiki])
def test_an_application_runs_on_the_proposed_rules(
    project: Project, tmp_path: Path, kind: type[Miniflux | Trac | MediaWiki]
) -> None:
    application = kind(tmp_path)
    application.fill(project.url())
    assert "markermessagex9" in "".join(contents(project))

    assert len(application.decisions) <= 2
    rules = decide(project.run("mask", "init").stdout, application.decisions)
    masked = Masked(project, f"{project.name}-masked", rules)
    assert not re.search(r"(?i)marker[a-z]+x9", "".join(contents(masked)))
    masked.ogel("branch", "create", "dev")
    application.migrate(masked.url("dev"))
    application.visit(masked.url("dev"), password="".join(re.findall(r'password = "(test-\w+)"', rules)[:1]) or "any")
    masked.remove()


DJANGO_MODELS = """
from django.conf import settings
from django.db import models

class Customer(models.Model):
    user = models.OneToOneField(settings.AUTH_USER_MODEL, models.CASCADE)
    name = models.CharField(max_length=80)
    birth_date = models.DateField()

class Booking(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    status = models.CharField(max_length=10, choices=[("open", "Open")], default="open")
    guests = models.PositiveIntegerField(default=2)
    starts = models.DateField()
    ends = models.DateField()
    note = models.TextField()

    class Meta:
        constraints = [models.CheckConstraint(name="period", condition=models.Q(ends__gt=models.F("starts")))]
"""
DJANGO_SETTINGS = """
import json, os
INSTALLED_APPS += ["hotel"]
ALLOWED_HOSTS = ["testserver"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", **json.loads(os.environ["DATABASE"])}}
"""
DJANGO_ENTER = """
from django.test import Client
user = User.objects.create_superuser("markerloginx9", "markeraddressx9@example.org", "original")
(client := Client()).force_login(user)
customer = {"user": user.id, "name": "markernamex9", "birth_date": "1980-02-03"}
booking = {"customer": 1, "status": "open", "guests": 2, "starts": "2026-01-01", "ends": "2026-01-02", "note": "marker"}
for model, form in {"customer": customer, "booking": booking}.items():
    assert client.post(f"/admin/hotel/{model}/add/", form).status_code == 302
"""
DJANGO_VISIT = """
import sys
from django.test import Client
login = {"username": User.objects.get().username, "password": sys.stdin.read()}
assert (client := Client()).post("/admin/login/", login).status_code == 302
for page in ("", "hotel/customer/1/change/", "hotel/booking/1/change/"):
    print(client.get(f"/admin/{page}").text)
"""


def test_django_runs_on_the_proposed_rules(project: Project, tmp_path: Path) -> None:
    python = subprocess.check_output([ROOT / "test_runner/venv", "path", "django"], text=True).strip()

    def manage(url: str, *arguments: str, text: str = "") -> str:
        options = conninfo_to_dict(url)
        database = json.dumps({"NAME": options.pop("dbname"), "OPTIONS": options})
        variables = os.environ | {"DATABASE": database}
        return subprocess.check_output(
            [python, "manage.py", *arguments], cwd=tmp_path, env=variables, input=text, text=True
        )

    for arguments in (["startproject", "site_", "."], ["startapp", "hotel"]):
        subprocess.run([python, "-m", "django", *arguments], cwd=tmp_path, check=True)
    settings, models = tmp_path / "site_/settings.py", tmp_path / "hotel/models.py"
    settings.write_text(settings.read_text() + DJANGO_SETTINGS)
    models.write_text(DJANGO_MODELS)
    registration = "from django.contrib import admin\nfrom .models import *\nadmin.site.register([Customer, Booking])"
    (tmp_path / "hotel/admin.py").write_text(registration)
    for arguments in (["makemigrations"], ["migrate"], ["shell", "-c", DJANGO_ENTER]):
        manage(project.url(), *arguments)

    rules = project.run("mask", "init").stdout
    masked = Masked(project, f"{project.name}-masked", rules)
    assert "marker" not in "".join(contents(masked))
    masked.ogel("branch", "create", "dev")
    password = tomllib.loads(rules)["tables"]["public.auth_user"]["mask"]["password"]["password"]
    pages = manage(masked.url("dev"), "shell", "-c", DJANGO_VISIT, text=password)
    (row,) = masked.sql("SELECT name, note, ends::text FROM hotel_customer, hotel_booking")
    assert all(value in pages for value in row) and '"open" selected' in pages
    models.write_text(DJANGO_MODELS + "\nclass Room(models.Model):\n    pass\n")
    for command in ("makemigrations", "migrate"):
        manage(masked.url("dev"), command)
    assert masked.sql("SELECT count(*) FROM hotel_room", branch="dev") == [(0,)]
    masked.remove()
