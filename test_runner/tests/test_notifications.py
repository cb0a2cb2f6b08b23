"""Findings of the health model reach a webhook, a chat and a mailbox, and nothing else learns their addresses."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest

from harness import metrics, runbooks
from harness.api import Api, Refused
from harness.cluster import RELEASE, Cluster, free_port, freeze, wait_until
from harness.project import AS_DEPLOYED, Project
from harness.receivers import SMTP_PASSWORD, HttpReceiver, Receivers, start_receivers
from harness.second_compute import SecondCompute
from harness.servers import Servers
from test_health import expired_tls_variables
from test_rollback import SAFEKEEPERS, assert_refused, copy, copy_safekeepers
from test_standby import paired, until_agreed

PATH = "/ogel/v1/notifications/destinations"
# The control plane then assesses the cluster once a second.
SHORT_MINUTES = {"OGEL_MINUTE_S": "6"}
BOTH = ["open", "resolved"]


@pytest.fixture(scope="module")
def receivers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Receivers]:
    with start_receivers(tmp_path_factory.mktemp("receivers")) as started:
        yield started


@pytest.fixture(scope="module")
def running(receivers: Receivers, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    environment = {"SSL_CERT_FILE": str(receivers.certificate), "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    environment["OGEL_SECOND_REMOTE"] = f"file://{tmp_path_factory.mktemp('backups')}"
    cluster = Cluster(environment=AS_DEPLOYED | SHORT_MINUTES | environment)
    try:
        yield cluster.up("--no-compute")
    finally:
        cluster.remove()


@pytest.fixture
def watched(running: Cluster) -> Iterator[Cluster]:
    """The module's cluster, without the destinations of other tests."""
    yield running
    api = Api(running)
    for destination in api.ask("GET", PATH)["destinations"]:
        api.ask("DELETE", f"{PATH}/{destination['id']}")


def subjects(api: Api, check: str) -> list[str]:
    return [one["subject"] for one in api.ask("GET", "/ogel/v1/health")["findings"] if one["check"] == check]


def await_states(webhook: HttpReceiver, states: list[str], check: str, subject: str = "") -> None:
    wait_until(lambda: len(webhook.states(check, subject)) >= len(states), f"{check} of {subject!r} is {states[-1]}")
    assert webhook.states(check, subject) == states


def test_a_failure_reaches_each_type_of_destination(watched: Cluster, receivers: Receivers, tmp_path: Path) -> None:
    webhook, chat, heartbeat, smtp = receivers.http(tls=True), receivers.http(), receivers.http(), receivers.smtp()
    for name, text in {"webhook.url": webhook.url, "chat.url": chat.url, "smtp.password": SMTP_PASSWORD}.items():
        (tmp_path / name).write_text(f"{text}\n")
    env = os.environ | watched.environment | {"PATH": f"{RELEASE}:{os.environ['PATH']}", "OGEL_DIR": str(watched.dir)}
    env |= {"HEARTBEAT_URL": heartbeat.url, "SMTP_SERVER": f"127.0.0.1:{smtp.port}"}
    (webhook.secret,) = re.findall(r"whsec_\S+", runbooks.execute("notify-add", env, tmp_path))
    assert "test" in [message["type"] for message in webhook.messages()]
    assert smtp.recipients[0] == ["oncall@example.com", "dba@example.com"]

    watched.chaos("kill", "safekeeper-2")
    await_states(webhook, ["open"], "service", "safekeeper")
    beats = len(heartbeat.requests)
    began = webhook.findings("service", "safekeeper")[0]
    assert (began["status"], began["project"]) == ("failed", None)
    wait_until(lambda: smtp.count(began["hint"]) and began["hint"] in "".join(chat.chat_texts()), "all are notified")
    metrics.wait_for_round(watched, "notification_watch", count=7)
    assert len(heartbeat.requests) == beats > 0

    watched.chaos("resume", "safekeeper-2")
    await_states(webhook, BOTH, "service", "safekeeper")
    assert {one["id"] for one in webhook.findings("service", "safekeeper")} == {began["id"]}
    title = f": {began['subject']} (service)"
    wait_until(lambda: (smtp.count(title), "".join(chat.chat_texts()).count(title)) == (2, 2), "all learn of the end")
    wait_until(lambda: len(heartbeat.requests) > beats, "the heartbeat resumes")


def test_no_recipient_message_or_destination_delays_another(receivers: Receivers) -> None:
    """It has its own cluster, because a finding that returns in the shared one ends much later."""
    cluster = Cluster(environment=AS_DEPLOYED | SHORT_MINUTES | {"RAILWAY_ENVIRONMENT_ID": "production"})
    try:
        check_independent_deliveries(cluster.up("--no-compute"), receivers)
    finally:
        cluster.remove()


def check_independent_deliveries(cluster: Cluster, receivers: Receivers) -> None:
    team, slow, title = receivers.smtp("off"), receivers.smtp("off"), "(service)"
    present, closed, full = (f"{name}@example.com" for name in ("present", "closed", "full"))
    team.refused, slow.confirms = {closed: "550 no such mailbox", full: "452 mailbox full"}, False
    team_options = [*team.options(), "--name", "team", "--failures-only"]
    cluster.ogel("notify", "add", f"mailto:{closed},{present},{full}", *team_options)
    cluster.ogel("notify", "add", f"mailto:{present}", *slow.options(), "--failures-only")
    unreachable = ["--smtp", f"127.0.0.1:{free_port()}", "--from", present, "--name", "blocked"]
    cluster.ogel("notify", "add", f"mailto:{present}", *unreachable, "--smtp-tls", "off")
    picky, throttled, gone = (receivers.webhook(cluster, "--failures-only") for _ in range(3))
    picky.refuse = lambda body: 413 if b'"state":"open"' in body else None
    throttled.status, throttled.retry_after, gone.status = 429, "600", 410

    def errors() -> dict[str, str]:
        return {one["name"]: one["error"] or "" for one in Api(cluster).ask("GET", PATH)["destinations"]}

    cluster.chaos("kill", "safekeeper-2")
    wait_until(lambda: team.count(title, present) and slow.count(title), "the failure arrives", 60)
    queued_at = time.monotonic()
    wait_until(lambda: "recipient 1 of 3" in errors()["team"], "the closed mailbox is reported")
    wait_until(lambda: "Railway" in errors()["blocked"], "the unreachable server is reported")
    assert "example.com" not in errors()["team"]
    del team.refused[full]
    wait_until(lambda: team.count(title, full), "the deferred recipient gets the failure")
    cluster.chaos("resume", "safekeeper-2")
    await_states(picky, ["resolved"], "service", "safekeeper")
    wait_until(lambda: time.monotonic() > queued_at + 12, "the slow server has taken 12 seconds")
    slow.confirms = True

    def counts() -> list[int]:
        return [team.count(title, present), team.count(title, full), slow.count(title), team.count(title, closed)]

    wait_until(lambda: min(counts()[:3]) >= 2, "the end arrives")
    assert (counts(), len(throttled.requests), len(gone.requests)) == ([2, 2, 2, 0], 1, 1)
    assert cluster.run("notify", "test", "team").returncode == 1
    team.refused.clear()
    cluster.ogel("notify", "test", "team")
    wait_until(lambda: team.count(title, closed) == 2 and not errors()["team"], "the reopened mailbox catches up")
    assert counts() == [2, 2, 2, 2]


def test_g6_a_failing_destination_is_reported_without_its_secrets(watched: Cluster, receivers: Receivers) -> None:
    api, elsewhere, refusing, smtp = Api(watched), receivers.http(), receivers.http(), receivers.smtp()
    refusing.status, refusing.location = 307, elsewhere.url
    added = api.ask("POST", PATH, {"url": refusing.url})
    number, refusing.secret = added["destination"]["id"], added["signing_secret"]
    login = {"server": f"127.0.0.1:{smtp.port}", "from": "a@example.com", "user": "mailer", "password": "wrong-7d2e"}
    api.ask("POST", PATH, {"url": "mailto:b@example.com", "smtp": login})
    untrusted = receivers.http(tls=True)  # its certificate does not have this name
    api.ask("POST", PATH, {"url": untrusted.url.replace("127.0.0.1", "localhost"), "type": "heartbeat"})
    chat = receivers.http()
    chat.response = json.dumps({"ok": False, "error": refusing.token})  # with the status 200
    api.ask("POST", PATH, {"url": chat.url, "type": "slack"})
    tested = watched.run("--json", "notify", "test")
    assert (tested.returncode, [one["delivered"] for one in json.loads(tested.stdout)["tests"]]) == (1, [False] * 4)

    watched.chaos("kill", "safekeeper-3")
    wait_until(lambda: f"destination {number}" in subjects(api, "notification"), "the destination is reported")
    shown = [tested.stdout, tested.stderr, watched.run("status").stdout, watched.run("notify", "list").stdout]
    assert f"destination {number}" in shown[2]
    failed = next(one for one in refusing.requests if json.loads(one.body)["type"] != "test").headers["webhook-id"]
    refusing.status = 200
    # The refused message can be about another finding. The end of this one would then replace its queued beginning.
    await_states(refusing, ["open"], "service", "safekeeper")
    watched.chaos("resume", "safekeeper-3")
    await_states(refusing, BOTH, "service", "safekeeper")
    assert refusing.accepted()[0].headers["webhook-id"] == failed
    assert f"destination {number}" not in subjects(api, "notification")
    assert (elsewhere.requests, untrusted.requests, smtp.mails) == ([], [], [])

    invalid: list[dict[str, Any]] = [{"url": f"ftp://127.0.0.1/{refusing.token}"}, {"url": "mailto:b@example.com"}]
    invalid += [{"url": refusing.url, "name": refusing.url}, {"url": refusing.url, "smtp": login}]
    invalid += [{"url": "mailto:b@example.com?bcc=c@example.com", "smtp": login}]
    changes: list[dict[str, Any]] = [
        {"tls": "off"},
        {"from": "a@example.com\r\nBcc: c@example.com"},
        {"server": "127.0.0.1"},
        {"user": None},
    ]
    invalid += [{"url": "mailto:b@example.com", "smtp": login | change} for change in changes]
    for body in invalid:
        with pytest.raises(Refused) as refused:
            api.ask("POST", PATH, body)
        assert refused.value.status == 400, body
        shown.append(refused.value.message)
    shown += [json.dumps(api.ask("GET", path)) for path in (PATH, "/ogel/v1/audit", "/ogel/v1/health")]
    files = [*watched.dir.glob("logs/*.log"), *watched.dir.glob("control-plane/catalog.sqlite*")]
    everything = "".join(shown).encode() + b"".join(file.read_bytes() for file in files)
    hidden = [refusing.token, untrusted.token, refusing.secret, login["password"]]
    assert [secret for secret in hidden if secret.encode() in everything] == []

    restricted = Api(watched)
    restricted.key = api.ask("POST", "/api_keys", {"key_name": "writer", "right": "write"})["key"]
    for method, path in [("GET", ""), ("POST", ""), ("DELETE", f"/{number}"), ("POST", f"/{number}/test")]:
        with pytest.raises(Refused) as refused:
            restricted.ask(method, PATH + path)
        assert refused.value.status == 403


def test_a_project_has_its_own_destinations_until_it_is_purged(watched: Cluster, receivers: Receivers) -> None:
    api, name = Api(watched), 'a"} <!here> é'
    ids = [api.ask("POST", "/projects", {"project": {"name": one}})["project"]["id"] for one in (name, "other")]
    own, everything, smtp = receivers.webhook(watched, "-p", ids[0]), receivers.webhook(watched), receivers.smtp("off")
    watched.ogel("notify", "add", "mailto:team@example.com", *smtp.options(), "-p", ids[0])
    for project in ids:
        watched.ogel("project", "limits", project, "--hours", "0")
    await_states(everything, ["open", "open"], "budget_exhausted")
    await_states(own, ["open"], "budget_exhausted")
    assert [(one["subject"], one["project"]) for one in own.findings("budget")] == [(name, ids[0])]
    wait_until(lambda: smtp.count(f"{name} (budget)"), "the e-mail arrives")

    def alerts() -> list[str]:
        scraped = metrics.of(watched.config()["platform"]["control_plane_port"])["ogel_health_finding"].values
        return [series for series in scraped if 'check="budget"' in series and ids[0] in series]

    (series,) = wait_until(alerts, "the finding has its own series")
    assert f"subject={json.dumps(name, ensure_ascii=False)}" in series

    api.ask("DELETE", f"/projects/{ids[0]}")
    assert len(api.ask("GET", PATH)["destinations"]) == 3
    for project in ids:
        watched.ogel("project", "delete", project, "--permanent", "--yes")
    assert api.catalog("SELECT project FROM destination") == {None}
    await_states(everything, ["open", "open", "resolved", "resolved"], "budget_exhausted")
    assert own.states("budget_exhausted") == ["open"]


@contextmanager
def second_cluster(original: Cluster) -> Iterator[Cluster]:
    """With the original's keys, but without its backup repository."""
    cluster = Cluster(environment={name: one for name, one in original.environment.items() if "SECOND" not in name})
    try:
        yield cluster
    finally:
        cluster.remove()


def back_up(cluster: Cluster) -> list[str]:
    """Returns the arguments that restore the backup."""
    cluster.ogel("store", "copy")
    return [cluster.environment["OGEL_SECOND_REMOTE"], "--passwords-key", str(cluster.dir / "passwords.key")]


def assert_silent(cluster: Cluster, receiver: HttpReceiver) -> None:
    metrics.wait_for_round(cluster, "notification_watch", "notification_delivery")
    assert (subjects(Api(cluster), "notification"), receiver.requests) == (["cluster"], [])
    assert cluster.run("notify", "test").returncode == 1 and receiver.requests == []


def back_up_a_heartbeat(cluster: Cluster, receivers: Receivers) -> tuple[HttpReceiver, list[str]]:
    """Only the backup still has the destination, so any further request comes from a copy."""
    heartbeat = receivers.webhook(cluster, "--type", "heartbeat")
    source = back_up(cluster)
    cluster.ogel("notify", "remove", "heartbeat")
    metrics.wait_for_round(cluster, "notification_delivery")
    heartbeat.requests.clear()
    return heartbeat, source


def test_g6_a_restored_cluster_sends_nothing_until_it_is_enabled(watched: Cluster, receivers: Receivers) -> None:
    heartbeat, source = back_up_a_heartbeat(watched, receivers)
    with second_cluster(watched) as restored:
        assert restored.ogel("restore", *source, "--port", "0")["disabled_destinations"] == 1
        assert_silent(restored, heartbeat)
        restored.ogel("notify", "enable")
        wait_until(lambda: heartbeat.requests, "the heartbeat resumes")
        assert subjects(Api(restored), "notification") == []


@pytest.mark.slow
def test_a_restore_test_a_follower_and_a_takeover_send_nothing(
    make_cluster: Callable[..., Cluster], receivers: Receivers, tmp_path: Path
) -> None:
    original = make_cluster()
    backups = {"OGEL_SECOND_REMOTE": f"file://{tmp_path}/backups", "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    original.environment = original.environment | SHORT_MINUTES | backups
    heartbeat, source = back_up_a_heartbeat(original.up(), receivers)
    assert original.ogel("backup", "test", timeout_s=300)["good"]
    original.chaos("kill", "copier")
    with second_cluster(original) as follower:
        follower.up("--follow", *source)
        assert_silent(follower, heartbeat)
        assert follower.run("notify", "enable").returncode == 1
        done = follower.run("takeover", "--yes", timeout_s=300)
        assert "ogel notify enable" in done.stdout, done.stdout + done.stderr
        assert_silent(follower, heartbeat)


@pytest.mark.slow
def test_implicit_tls_and_a_server_without_starttls(watched: Cluster, receivers: Receivers) -> None:
    implicit, plain = receivers.smtp("implicit"), receivers.smtp("off")
    watched.prefix = ["env", f"OGEL_SMTP_PASSWORD={SMTP_PASSWORD}"]
    watched.ogel("notify", "add", "mailto:a@example.com", *implicit.options())
    watched.prefix = []
    watched.ogel(
        "notify", "add", "mailto:a@example.com", "--smtp", f"127.0.0.1:{plain.port}", "--from", "b@example.com"
    )
    tests = json.loads(watched.run("--json", "notify", "test").stdout)["tests"]
    assert ([one["delivered"] for one in tests], bool(implicit.mails), plain.mails) == ([True, False], True, [])


@pytest.mark.slow
def test_a_failing_cron_job_is_reported_while_its_compute_is_suspended(watched: Cluster, receivers: Receivers) -> None:
    watched.ogel("extension", "add", "pg_cron", "--from-source", timeout_s=600)
    project = Project(watched, "scheduled")
    webhook = receivers.webhook(watched, "-p", project.name)
    project.ogel("extension", "enable", "pg_cron")
    ((job,),) = project.sql("SELECT cron.schedule('1 seconds', 'TABLE missing')")
    await_states(webhook, ["open"], "cron", "scheduled/main")
    project.sql(f"SELECT cron.alter_job({job}, schedule => '0 0 1 1 *')")
    project.api.ask("PATCH", project.endpoint_path(), {"endpoint": {"suspend_timeout_seconds": 15}})
    wait_until(project.is_suspended, "the checks do not keep the compute running")
    metrics.wait_for_round(watched, "cron_watch")
    assert (subjects(project.api, "cron"), project.is_suspended()) == (["scheduled/main"], True)
    project.sql(f"CREATE TABLE missing (); SELECT cron.alter_job({job}, schedule => '1 seconds')")
    await_states(webhook, BOTH, "cron", "scheduled/main")
    project.remove()


@contextmanager
def killed(servers: Servers, *names: str) -> Iterator[None]:
    servers.kill(*names)
    yield
    servers.start(*names)


@contextmanager
def frozen(servers: Servers, name: str) -> Iterator[None]:
    servers.freeze(name)
    yield
    servers.thaw(name)


@contextmanager
def store_outage(servers: Servers) -> Iterator[None]:
    with unmounted(servers.dir / "remote"):
        servers.run("key", "create", "unsaved")
        yield


@contextmanager
def emptied_safekeeper(servers: Servers) -> Iterator[None]:
    directory = servers.dir / "safekeeper-3"
    with killed(servers, "safekeeper-3"):
        directory.rename(servers.dir / "saved")
    yield
    with killed(servers, "safekeeper-3"):
        shutil.rmtree(directory)
        (servers.dir / "saved").rename(directory)


@contextmanager
def full_disk(directory: Path) -> Iterator[None]:
    with (ballast := directory / "ballast").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(directory).free - (200 << 20))
    yield
    ballast.unlink()


@contextmanager
def expired_certificate(servers: Servers) -> Iterator[None]:
    with killed(servers, "proxy-1"):
        servers.env["proxy"] = expired_tls_variables(servers.dir)
    yield
    with killed(servers, "proxy-1"):
        del servers.env["proxy"]


@contextmanager
def hung_compute(servers: Servers) -> Iterator[None]:
    servers.sql("SELECT 1")
    (pid_file,) = servers.dir.glob("host-1/computes/**/postmaster.pid")
    freeze(postmaster := int(pid_file.read_text().split()[0]))
    try:
        yield
    finally:
        os.kill(postmaster, signal.SIGCONT)


@contextmanager
def unmounted(directory: Path) -> Iterator[None]:
    away = directory.rename(directory.with_name("unmounted"))
    directory.write_text("not a directory")
    yield
    directory.unlink()
    away.rename(directory)


@contextmanager
def old_transaction_ids(cluster: Cluster) -> Iterator[None]:
    """The health model cannot tell this entry of the catalog from 1.9 billion transactions."""
    old = "((pg_current_xact_id()::text::int8 + 4294967296 - {}) % 4294967296)::text::xid"
    update = f"UPDATE pg_database SET datfrozenxid = {old} WHERE datname = 'template0'"
    cluster.sql(update.format(1_900_000_000))
    yield
    cluster.sql(update.format(0))


@contextmanager
def fenced_compute(cluster: Cluster) -> Iterator[None]:
    second = SecondCompute(cluster)
    try:
        second.connect_when_ready().close()
        yield
    finally:
        second.stop()
    cluster.ogel("compute", "start", "main")


@contextmanager
def rolled_back_safekeepers(shop: Project, snapshot: Path) -> Iterator[None]:
    cluster = shop.cluster
    shop.sql("CREATE TABLE t ()")
    copy_safekeepers(cluster, SAFEKEEPERS, cluster.dir, snapshot)
    shop.sql("DROP TABLE t")
    cluster.ogel("down")
    for name in SAFEKEEPERS:
        copy(snapshot / name, cluster.dir / name)
    cluster.up("--no-compute")
    assert_refused(shop)
    yield
    cluster.ogel("recover")


def start_watched(servers: Servers, receivers: Receivers, **variables: str) -> Watch:
    servers.env["control-plane"] = {"OGEL_PROXY_HTTP": servers.http_address("proxy-1"), **variables}
    servers.start().sql("SELECT 1")
    wait_until(lambda: servers.ogel("status")["healthy"], "the cluster is healthy")
    return Watch(servers, receivers)


class Watch:
    """A cluster with a webhook and a mailbox as destinations."""

    def __init__(self, cluster: Servers | Cluster, receivers: Receivers) -> None:
        self.cluster, self.smtp = cluster, receivers.smtp("off")
        self.webhook = receivers.webhook(cluster, "--failures-only")
        cluster.ogel("notify", "add", "mailto:ops@example.com", *self.smtp.options(), "--failures-only")

    def failures(self) -> list[dict[str, Any]]:
        if isinstance(self.cluster, Servers):
            health = self.cluster.http("control-plane-1", "/ogel/v1/health")
        else:
            health = json.loads(self.cluster.run("--json", "status").stdout)
        return [finding for finding in health["findings"] if finding["status"] == "failed"]

    @contextmanager
    def expecting(self, fault: AbstractContextManager[None], check: str, subject: str) -> Iterator[None]:
        """Both get one message within a minute of the finding, and one when it ends."""

        def found() -> list[str]:
            subjects = [one["subject"] for one in self.failures() if one["check"] == check]
            return [one for one in subjects if one.startswith(subject)]

        with fault:
            # A hung compute takes longest: two samples a minute apart, each of which waits for its timeout.
            name, since = wait_until(found, f"the check {check} fails", 180)[0], time.monotonic()
            await_states(self.webhook, ["open"], check, name)
            wait_until(lambda: self.smtp.count(f"failure: {name} ({check})") == 1, "the e-mail arrives")
            print(f"{check} of {name}: delivered after {time.monotonic() - since:.0f} s")
            assert time.monotonic() - since < 60
            yield
        await_states(self.webhook, BOTH, check, name)
        wait_until(lambda: self.smtp.count(f"resolved: {name} ({check})") == 1, "the second e-mail arrives")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_notifications_take_less_than_a_minute_also_in_a_store_outage(
    make_servers: Callable[..., Servers], receivers: Receivers
) -> None:
    watch = start_watched(servers := make_servers(pageservers=1), receivers)
    with (
        watch.expecting(store_outage(servers), "job", "catalog_upload"),
        watch.expecting(frozen(servers, "safekeeper-1"), "service", "safekeeper"),
    ):
        pass


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("manual_rejoin")
def test_each_kind_of_failure(make_servers: Callable[..., Servers], receivers: Receivers) -> None:
    watch = start_watched(servers := make_servers(pageservers=1), receivers, **SHORT_MINUTES)
    faults = [(killed(servers, f"{kind}-1"), "service", kind) for kind in ("proxy", "pageserver", "host")]
    faults += [(killed(servers, "safekeeper-1", "safekeeper-2"), "quorum", "cluster")]
    for fault, check, subject in [*faults, (emptied_safekeeper(servers), "membership", "safekeeper")]:
        with watch.expecting(fault, check, subject):
            pass


@pytest.fixture
def small_disk(make_servers: Callable[..., Servers]) -> Iterator[Servers]:
    """Servers with two pageservers. The third safekeeper has a file system of its own."""
    servers = make_servers()
    (directory := servers.dir / "safekeeper-3").mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "tmpfs", directory], check=False)
    if mounted.returncode != 0:
        pytest.skip("a small disk cannot be made here")
    yield servers
    subprocess.run(["umount", "--lazy", directory], check=True)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_failures_of_resources(small_disk: Servers, receivers: Receivers) -> None:
    watch = start_watched(servers := small_disk, receivers, **SHORT_MINUTES)
    for fault, check, subject in [
        (full_disk(servers.dir / "safekeeper-3"), "disk", "safekeeper"),
        (hung_compute(servers), "compute", "main/main"),
        (expired_certificate(servers), "expiry", "proxy"),
        (killed(servers, "pageserver-2"), "pageserver", "pageserver"),
    ]:
        with watch.expecting(fault, check, subject):
            pass


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_failures_of_backups(make_cluster: Callable[..., Cluster], receivers: Receivers, tmp_path: Path) -> None:
    cluster, repository = make_cluster(), tmp_path / "backups"
    backups = {"OGEL_SECOND_REMOTE": f"file://{repository}", "OGEL_SECOND_ALLOW_UNLOCKED": "true"}
    backups |= {"OGEL_SECOND_EVERY_S": "5", "OGEL_STOP_WITHOUT_COPY_S": "30"}
    cluster.environment = cluster.environment | SHORT_MINUTES | backups
    cluster.up()
    wait_until(lambda: cluster.run("status").returncode == 0, "the first backup is complete")
    watch = Watch(cluster, receivers)
    with ExitStack() as outage:
        outage.enter_context(unmounted(repository))
        with watch.expecting(nullcontext(), "backup", "file://"), watch.expecting(nullcontext(), "writes", "cluster"):
            outage.close()


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_failures_of_data(receivers: Receivers, tmp_path: Path) -> None:
    cluster = Cluster({"autovacuum": "off"}, SHORT_MINUTES)
    try:
        watch = Watch(cluster.up(), receivers)
        for fault, check, subject in [
            (old_transaction_ids(cluster), "wraparound", "main/main"),
            (rolled_back_safekeepers(Project(cluster, "shop"), tmp_path), "rollback", "shop/main"),
        ]:
            with watch.expecting(fault, check, subject):
                pass
    finally:
        cluster.remove()


@pytest.mark.slow
def test_a_failed_assessment_is_notified(watched: Cluster, receivers: Receivers) -> None:
    watch, title = Watch(watched, receivers), "control-plane (health)"
    with closing(sqlite3.connect(watched.dir / "control-plane/catalog.sqlite", timeout=30)) as catalog:
        catalog.execute("ALTER TABLE trouble RENAME TO unreadable")
        try:
            await_states(watch.webhook, ["open"], "health", "control-plane")
            wait_until(lambda: watch.smtp.count(f"failure: {title}") == 1, "the e-mail arrives")
        finally:
            catalog.execute("ALTER TABLE unreadable RENAME TO trouble")
    await_states(watch.webhook, BOTH, "health", "control-plane")
    wait_until(lambda: watch.smtp.count(f"resolved: {title}") == 1, "the second e-mail arrives")


def test_a_failed_compute_of_the_local_project_is_notified(receivers: Receivers) -> None:
    cluster = Cluster(environment={"OGEL_MINUTE_S": "2"})
    try:
        with Watch(cluster.up(), receivers).expecting(fenced_compute(cluster), "process", "compute-main"):
            pass
    finally:
        cluster.remove()


@pytest.mark.slow
def test_a_failover_continues_an_open_finding(make_servers: Callable[..., Servers], receivers: Receivers) -> None:
    servers = paired(make_servers)
    servers.env["control-plane"] = dict(SHORT_MINUTES)
    active, _ = until_agreed(servers.start())
    servers.sql("SELECT 1")
    webhook = receivers.http()
    webhook.secret = servers.ogel("notify", "add", webhook.url, plane=active)["signing_secret"]
    with killed(servers, "safekeeper-1"):
        await_states(webhook, ["open"], "service", "safekeeper")
        servers.kill(active)
        await_states(webhook, ["open"], "service", "control-plane")
    wait_until(lambda: "resolved" in webhook.states("service", "safekeeper"), "the standby reports the end")
    assert len({one["id"] for one in webhook.findings("service", "safekeeper")}) == 1


def copy_rows(catalog: sqlite3.Connection, table: str, **changed: str) -> None:
    """Copies the table's only row 1,000 times. The expressions in `changed` can use the number `value`."""
    columns = [name for (name,) in catalog.execute("SELECT name FROM pragma_table_info(?)", [table])]
    values = ", ".join(changed.get(column, f"{table}.{column}") for column in columns)
    catalog.execute(f"INSERT INTO {table} SELECT {values} FROM {table}, json_each(?)", [json.dumps([*range(1000)])])


@pytest.mark.slow
def test_a_thousand_failing_projects_cause_at_most_ten_messages(
    make_servers: Callable[..., Servers], receivers: Receivers
) -> None:
    """The projects exist only in the catalog, because 1,000 real ones would take too long to create."""
    watch = start_watched(servers := make_servers(pageservers=1), receivers, **SHORT_MINUTES)
    file, unique = servers.dir / "control-plane-1/catalog.sqlite", "printf('f%031x', value)"
    with killed(servers, "control-plane-1"), closing(sqlite3.connect(file)) as catalog, catalog:
        copy_rows(catalog, "project", id="'p' || value", name="'p' || value", tenant=unique, is_builtin="0")
        copy_rows(catalog, "branch", id="'b' || value", project="'p' || value", timeline=unique)
        copy_rows(catalog, "endpoint", id="'e' || value", branch="'b' || value", is_awake="0")
        catalog.execute(
            "INSERT INTO trouble (endpoint, since, tried_at, reason, next) "
            "SELECT id, 0, 0, 'it failed', 'repair it' FROM endpoint WHERE NOT is_awake"
        )
    await_states(watch.webhook, ["open"] * 1000, "compute")
    with killed(servers, "control-plane-1"), closing(sqlite3.connect(file)) as catalog, catalog:
        catalog.execute("DELETE FROM trouble")
    wait_until(lambda: watch.webhook.states("compute").count("resolved") == 1000, "all findings end")
    # A message that was delivered just before the kill is repeated, with the same ID.
    distinct = {request.headers["webhook-id"]: json.loads(request.body) for request in watch.webhook.accepted()}
    assert sum(one["check"] == "compute" for body in distinct.values() for one in body["data"]["findings"]) == 2000
    wait_until(lambda: watch.smtp.count("resolved: p"), "the e-mail arrives")
    assert max(len(watch.webhook.messages()), len(watch.smtp.mails)) <= 10
