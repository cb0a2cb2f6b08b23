"""Miniflux, Trac and MediaWiki as processes of this host, used through their web pages.

Each class installs its application, enters data as a user, and reads it on a branch of a masked project. All personal
data contains `marker`.
"""

from __future__ import annotations

import base64
import hashlib
import html
import os
import re
import socket
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import ClassVar
from urllib.parse import quote, urlencode, urlsplit

from harness.cluster import ROOT, free_port, wait_until
from harness.imports import sql

PASSWORD = "the-original-password"
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
FEED = b"""<rss version="2.0"><channel><title>markerfeedx9</title><link>https://markersitex9.invalid/</link>
    <item><title>markertitlex9</title><link>https://markersitex9.invalid/1</link><author>markerauthorx9</author>
    <description>markermessagex9 is the text of this entry</description></item></channel></rss>"""
MEDIAWIKI_SETTINGS = """
["user" => $wgDBuser, "pass" => $wgDBpassword] = parse_url(getenv("DATABASE_URL"));
$wgServer = "http://" . ($_SERVER["HTTP_HOST"] ?? "127.0.0.1");
$wgPingback = false;
$wgShowExceptionDetails = true;
"""
MEDIAWIKI_VALUES = """SELECT user_name, page_title, old_text, comment_text
    FROM mediawiki.user, mediawiki.page, mediawiki.text, mediawiki.comment
    WHERE (user_id, page_id, old_id, comment_id) = (1, 2, 2, 2)"""
UNDO_MINIFLUX_MIGRATION = """
    ALTER TABLE feeds DROP pushover_enabled, DROP pushover_priority;
    ALTER TABLE integrations
        DROP pushover_enabled, DROP pushover_user, DROP pushover_token, DROP pushover_device, DROP pushover_prefix;
    UPDATE schema_version SET version = version::int - 1"""

# One line of the rules for each of these tables.
Decisions = dict[str, str]


def require(page: str, *texts: str) -> None:
    assert [text for text in texts if text not in page] == [], re.sub(
        r"\s+", " ", re.sub(r"(?s)<script.*?</script>|<[^>]*>", " ", page)
    )


def run(*command: str | Path, text: str = "", directory: Path | None = None, **variables: str) -> str:
    done = subprocess.run(
        command, input=text, cwd=directory, env=os.environ | variables, text=True, capture_output=True, check=False
    )
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
    return done.stdout


def unpack_debian_13(directory: Path, *packages: str) -> Path:
    """Extracts packages without their dependencies, and returns the root. The host's package lists do not change."""
    mirror = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()[0]
    (directory / "lists/partial").mkdir(parents=True)
    (directory / "sources.list").write_text(f"deb [signed-by={KEYRING}] {mirror} trixie main\n")
    places = {"Etc::SourceList": "sources.list", "Etc::SourceParts": "none", "State::Lists": "lists", "Cache": "."}
    options = [f"-oDir::{name}={directory / place}" for name, place in places.items()]
    for arguments in (["update"], ["download", *packages]):
        run("apt-get", *options, *arguments, directory=directory)
    for package in directory.glob("*.deb"):
        run("dpkg", "--extract", package, directory / "root")
    return directory / "root"


class Browser:
    """Keeps cookies, and raises an exception for a status of 400 or more."""

    def __init__(self, port: int) -> None:
        self.root = f"http://127.0.0.1:{port}"
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
        self.headers: dict[str, str] = {}

    def authorize(self, user: str, password: str) -> None:
        self.headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()

    def send(self, path: str, body: str | None = None) -> str:
        request = urllib.request.Request(self.root + path, body.encode() if body else None, self.headers)
        with self.opener.open(request, timeout=300) as response:
            return html.unescape(response.read().decode())

    def submit(self, page: str, action: str, fields: dict[str, str]) -> str:
        """Adds the hidden fields of the form on `page` that has the first of `fields`."""
        forms = self.send(page).replace("'", '"').split("<form")
        form = next(form for form in forms if f'name="{next(iter(fields))}"' in form)
        tags = [dict(re.findall(r'(\w+)="([^"]*)"', tag)) for tag in re.findall(r"<input[^>]*>", form)]
        hidden = {tag["name"]: tag.get("value", "") for tag in tags if tag.get("type") == "hidden" and "name" in tag}
        return self.send(action, urlencode(hidden | fields))


@contextmanager
def serve(port: int, *command: str | Path, **variables: str) -> Iterator[Browser]:
    def listens() -> bool:
        assert server.poll() is None
        with suppress(ConnectionError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    with subprocess.Popen(command, env=os.environ | variables) as server:
        try:
            wait_until(listens, "the application listens", timeout_s=120)
            yield Browser(port)
        finally:
            server.kill()


class Feed(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200 if self.path == "/feed" else 404)
        self.end_headers()
        self.wfile.write(FEED)


class Miniflux:
    """The source is one migration before the program."""

    decisions: ClassVar[Decisions] = {"public.feeds": 'mask.disabled = "keep"'}

    def __init__(self, directory: Path) -> None:
        self.program = unpack_debian_13(directory, "miniflux") / "usr/bin/miniflux"

    def serve(self, url: str, **variables: str) -> AbstractContextManager[Browser]:
        variables |= {"LISTEN_ADDR": f"127.0.0.1:{(port := free_port())}", "DISABLE_SCHEDULER_SERVICE": "1"}
        return serve(port, self.program, DATABASE_URL=url, **variables)

    def fill(self, url: str) -> None:
        self.migrate(url)
        admin = {"CREATE_ADMIN": "1", "ADMIN_USERNAME": "markerloginx9", "ADMIN_PASSWORD": PASSWORD}
        with HTTPServer(("127.0.0.1", 0), Feed) as site, self.serve(url, **admin) as browser:
            threading.Thread(target=site.serve_forever, daemon=True).start()
            browser.submit("/", "/login", {"username": "markerloginx9", "password": PASSWORD})
            browser.submit("/category/create", "/category/save", {"title": "markernamex9"})
            feed = {"url": f"http://127.0.0.1:{site.server_port}/feed", "category_id": "2"}
            browser.submit("/subscribe", "/subscribe", feed)
            site.shutdown()
        sql(url, UNDO_MINIFLUX_MIGRATION)

    def migrate(self, url: str) -> None:
        run(self.program, "-migrate", DATABASE_URL=url)
        assert sql(url, "SELECT count(pushover_enabled) = count(*) FROM feeds") == [(True,)]

    def visit(self, url: str, password: str) -> None:
        ((user,),) = sql(url, "SELECT username FROM users")
        texts = "SELECT c.title, f.title, e.title, content FROM categories c, feeds f, entries e WHERE c.id = 2"
        with self.serve(url) as browser:
            browser.submit("/", "/login", {"username": user, "password": password})
            require(browser.send("/unread/entry/1"), "/logout", *sql(url, texts)[0])


class Trac:
    """The source is one migration before the program. Accounts are in a password file outside the database."""

    decisions: ClassVar[Decisions] = {
        "public.permission": "keep_where = \"username IN ('anonymous', 'authenticated')\"",
        "public.session_attribute": 'references.sid = "public.session.sid"',
    }

    def __init__(self, directory: Path) -> None:
        self.programs = Path(run(ROOT / "test_runner/venv", "path", "trac").strip()).parent
        self.home = directory / "trac"

    @staticmethod
    def address(url: str) -> str:
        return urlsplit(url)._replace(scheme="postgres", query="").geturl()

    def admin(self, *arguments: str) -> str:
        return run(self.programs / "trac-admin", self.home, *arguments)

    def use(self, url: str) -> None:
        settings = self.home / "conf/trac.ini"
        settings.write_text(re.sub(r"(?m)^database = .*", f"database = {self.address(url)}", settings.read_text()))

    @contextmanager
    def login(self, url: str, user: str, password: str) -> Iterator[Browser]:
        self.use(url)
        accounts = self.home / "accounts"
        accounts.write_text(f"{user}:{{SHA}}{base64.b64encode(hashlib.sha1(password.encode()).digest()).decode()}\n")
        options = ["-s", "-b127.0.0.1", f"-p{(port := free_port())}", f"--basic-auth=*,{accounts},Trac"]
        with serve(port, self.programs / "tracd", *options, self.home) as browser:
            browser.authorize(user, password)
            browser.send("/login?referer=/prefs")
            yield browser

    def fill(self, url: str) -> None:
        self.admin("initenv", "Test", self.address(url))
        self.admin("permission", "add", "markerloginx9", "MILESTONE_ADMIN")
        with self.login(url, "markerloginx9", PASSWORD) as browser:
            browser.submit("/prefs", "/prefs", {"name": "markernamex9", "email": "markeraddressx9@example.org"})
            ticket = {"field_summary": "markertitlex9", "field_description": "markermessagex9 is the text"}
            browser.submit("/newticket", "/newticket", ticket | {"action": "create", "submit": "1"})
            browser.submit("/ticket/1", "/ticket/1", {"comment": "markercommentx9", "action": "accept", "submit": "1"})
        sql(url, "UPDATE system SET value = '44' WHERE name = 'database_version'")

    def migrate(self, url: str) -> None:
        self.use(url)
        self.admin("upgrade", "--no-backup")
        assert sql(url, "SELECT value FROM system WHERE name = 'database_version'") == [("45",)]

    def visit(self, url: str, password: str) -> None:
        ((user,),) = sql(url, "SELECT sid FROM session")
        ((name,),) = sql(url, "SELECT value FROM session_attribute WHERE name = 'name'")
        texts = "SELECT summary, description, newvalue FROM ticket, ticket_change WHERE field = 'comment'"
        with self.login(url, user, password) as browser:
            require(browser.send("/ticket/1"), "/logout", name, *sql(url, texts)[0])


class MediaWiki:
    """The next migration installs an extension."""

    decisions: ClassVar[Decisions] = {
        "mediawiki.page": 'mask.page_latest = "keep"',
        "mediawiki.content": 'mask.content_address = "keep"',
    }

    def __init__(self, directory: Path) -> None:
        self.home = unpack_debian_13(directory, "mediawiki", "mediawiki-classes") / "usr/share/mediawiki"
        # These links lead to the directories of an installed package.
        for link in ("LocalSettings.php", "extensions", "images"):
            (self.home / link).unlink()

    def maintain(self, url: str, *arguments: str) -> str:
        return run("php", self.home / "maintenance/run.php", *arguments, DATABASE_URL=url)

    def configure(self, lines: str) -> None:
        with (self.home / "LocalSettings.php").open("a") as settings:
            settings.write(lines)

    @contextmanager
    def login(self, url: str, user: str, password: str) -> Iterator[Browser]:
        address = f"127.0.0.1:{(port := free_port())}"
        with serve(port, "php", "-q", "-S", address, "-t", self.home, DATABASE_URL=url) as browser:
            page = "/index.php?title=Special:UserLogin&returnto=Special:BlankPage"
            require(browser.submit(page, page, {"wpName": user, "wpPassword": password}), "Special:UserLogout")
            yield browser

    @staticmethod
    def edit(browser: Browser, title: str, text: str) -> str:
        page = f"/index.php?title={quote(title)}&action="
        return browser.submit(page + "edit", page + "submit", {"wpTextbox1": text, "wpSummary": text, "wpSave": "1"})

    def fill(self, url: str) -> None:
        parts = urlsplit(url)
        options = {"dbtype": "postgres", "dbserver": parts.hostname, "dbport": parts.port, "dbname": parts.path[1:]}
        # The installer uses the user name as a role name, so the name must have no endpoint.
        options |= {"dbuser": parts.path[1:], "dbpass": parts.password, "pass": PASSWORD, "scriptpath": ""}
        self.maintain(url, "install", *(f"--{key}={value}" for key, value in options.items()), "Wiki", "Markerloginx9")
        self.configure(MEDIAWIKI_SETTINGS)
        self.maintain(url, "resetUserEmail", "--no-reset-password", "Markerloginx9", "markeraddressx9@example.org")
        with self.login(url, "Markerloginx9", PASSWORD) as browser:
            self.edit(browser, "Markertitlex9", "markermessagex9 is the text")

    def migrate(self, url: str) -> None:
        self.configure('wfLoadExtension("OATHAuth", "$IP/extensions-core/OATHAuth/extension.json");')
        self.maintain(url, "update", "--quick")
        assert sql(url, "TABLE mediawiki.oathauth_devices") == []

    def visit(self, url: str, password: str) -> None:
        ((user, title, text, summary),) = sql(url, MEDIAWIKI_VALUES)
        with self.login(url, user, password) as browser:
            require(browser.send(f"/index.php?title={quote(title)}"), text)
            require(self.edit(browser, title, "written on the branch"), "<p>written on the branch")
            require(browser.send(f"/index.php?title={quote(title)}&action=history"), f"<bdi>{user}</bdi>", summary)


def decide(rules: str, decisions: Decisions) -> str:
    """Adds each line to its table, in place of any line with the same key."""
    sections = rules.split("\n[tables.")
    for table, line in decisions.items():
        (at,) = (at for at, section in enumerate(sections) if section.startswith(f'"{table}"]'))
        kept = [one for one in sections[at].splitlines() if not one.startswith(line.split("=")[0])]
        sections[at] = "\n".join([*kept, line, ""])
    return "\n[tables.".join(sections)
