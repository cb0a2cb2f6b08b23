"""LISTEN through the proxy: idle listeners hold no server, their database sleeps, and none misses anything unawares."""

from __future__ import annotations

import os
import random
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from harness.cluster import Cluster, freeze, wait_until
from harness.listening import Listener, Shop, notify
from harness.raw_login import Refused, log_in

ODD = 'Odd "name" \x01 ü'


@pytest.fixture(scope="module")
def shop(cluster_environment: dict[str, str]) -> Iterator[Shop]:
    """One for all tests of this file."""
    with ExitStack() as stack:
        cluster = Cluster(environment=cluster_environment)
        stack.callback(cluster.remove)
        shop = Shop(cluster.up("--sleep-after", "1"))
        stack.callback(shop.close)
        yield shop


Listen = Callable[..., Listener]


@pytest.fixture
def listen(shop: Shop) -> Iterator[Listen]:
    """Makes clients that listen to `news`, and to further channels."""
    with ExitStack() as stack:

        def make(*channels: str, **options: Any) -> Listener:
            connection = shop.connect(**options)
            stack.callback(connection.close)
            return Listener(connection, "news", *channels)

        yield make
    wait_until(lambda: shop.metric("listeners") == shop.metric("feeds") == 0, "nothing is kept for who has gone")


def test_it_sleeps_under_its_listeners_whoever_wakes_it(shop: Shop, listen: Listen) -> None:
    with shop.short_nights():
        first, second = listen(ODD), listen(sslmode="disable")
        wait_until(shop.is_asleep, "it sleeps")
    sent: list[str] = []
    for wake in [shop.connect, shop.connect_beside, shop.connect_directly]:
        with wake() as other:
            sent.append(wake.__name__)
            notify(other, sent[-1])
            notify(other, "for nobody", channel="other")
        first.expect(sent)
        second.expect(sent)
        assert (shop.metric("listeners"), shop.metric("feeds")) == (2, 1)
        shop.suspend()
    # It wakes the database itself, and hears itself before the answer has ended.
    senders: list[int] = []
    first.connection.add_notify_handler(lambda notification: senders.append(notification.pid))
    notify(first.connection, "own", channel=ODD)
    assert first.heard == [*sent, "own"] and senders == [first.connection.info.backend_pid]
    assert first.connection.execute("SELECT pg_listening_channels()").fetchall() == [("news",), (ODD,)]
    first.connection.execute("UNLISTEN news")
    second.connection.execute("DISCARD ALL")
    shop.until_shared(1)
    with shop.connect(user="ogel", password=shop.key, dbname="ogel_proxy", options="") as console:
        assert [row[3] for row in console.execute("SHOW CLIENTS")].count("listening") == 1
        assert [row[0] for row in console.execute("SHOW SERVERS") if row[3] == "listening"] == ["shop"]
    with shop.connect() as other:
        notify(other, "too late")
        notify(other, "ünd", channel=ODD)
    first.expect([*sent, "own", "ünd"])
    second.connection.execute("SELECT 1")
    assert second.heard == sent


@pytest.mark.slow
def test_listeners_that_share_one_server_hear_what_a_direct_one_hears(shop: Shop, listen: Listen) -> None:
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    listeners, is_over = [listen() for _ in range(3)], threading.Event()
    shop.until_shared(3)

    def send(name: str) -> None:
        with shop.connect_directly() as connection:
            for number in range(1 << 30):
                with connection.transaction(force_rollback=number % 5 == 0):
                    notify(connection, f"{name} {number}", f"{name} {number} {'x' * (number % 700)}")
                if is_over.is_set():
                    return

    def work(index: int) -> None:
        chance, connection = random.Random(seed + index), listeners[index].connection
        for number in range(60):
            with connection.transaction(force_rollback=chance.random() < 0.2):
                connection.execute(chance.choice(["SELECT 1", "LISTEN news", f"NOTIFY news, '{index} {number}'"]))

    with shop.connect_directly() as direct, ThreadPoolExecutor(5) as threads:
        oracle = Listener(direct, "news")
        senders = [threads.submit(send, name) for name in "ab"]
        try:
            list(threads.map(work, range(3)))
        finally:
            is_over.set()
        for sender in senders:
            sender.result()
        notify(direct, "last")
        for listener in listeners:
            listener.expect(oracle.heard)
    # The statement without a name outlasts the proxy's own queries.
    raw = listeners[0].connection.pgconn
    raw.prepare(b"", b"SELECT 42")
    shop.until_shared(3)
    assert raw.exec_prepared(b"", []).get_value(0, 0) == b"42"


def test_a_listen_counts_whose_transaction_begins_behind_another_in_one_query(shop: Shop) -> None:
    with shop.connect() as connection, shop.connect() as other:
        listener = Listener(connection)
        connection.execute("SET work_mem = '5MB'; COMMIT; BEGIN; LISTEN news")
        connection.execute("COMMIT")
        stranger = Listener(other)
        for payload in ["one", "two"]:
            notify(other, payload)
        assert stranger.heard == [], "it has got a server that still listens"
        listener.expect(["one", "two"])


def test_a_client_that_asks_for_its_position_itself_goes_on(listen: Listen) -> None:
    listener = listen()
    raw = listener.connection.pgconn
    raw.send_query(b"SET ogel.tells_position = on; NOTIFY news, 'own'")
    wait_until(lambda: listener.read() and not raw.is_busy() and raw.get_result() is None, "it is answered", 30)
    listener.connection.execute("SELECT 1")
    assert listener.heard == ["own"]


def test_the_last_commit_before_a_stop_is_heard(shop: Shop, listen: Listen) -> None:
    listener = listen()
    with shop.connect_directly() as connection, ThreadPoolExecutor(1) as threads:
        shop.until_shared(1)
        # A commit that has begun goes on when the server is told to stop.
        frozen = [shop.cluster.node(f"safekeeper-{number}")["process"]["pid"] for number in (1, 2, 3)]
        connection.execute("CREATE TABLE last (a int)")
        waits = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
        with shop.connect_directly() as watcher:
            for pid in frozen:
                freeze(pid)
            try:
                threads.submit(connection.execute, "INSERT INTO last VALUES (1); NOTIFY news, 'last'")
                wait_until(lambda: watcher.execute(waits).fetchone(), "the commit waits")
                stopping = threading.Thread(target=shop.suspend)
                stopping.start()
                wait_until(lambda: not Listener(watcher).read(), "sessions are told to end")
            finally:
                for pid in frozen:
                    os.kill(pid, signal.SIGCONT)
        stopping.join()
    with shop.connect() as connection:
        assert connection.execute("SELECT a FROM last").fetchall() == [(1,)]
        notify(connection, "next")
    listener.expect(["last", "next"])


def test_a_late_proxy_misses_nothing_or_says_so(shop: Shop, listen: Listen) -> None:
    listener, sent = listen(), [f"{number} {'x' * 7000}" for number in range(100)]
    shop.until_shared(1)
    shop.suspend()
    wait_until(lambda: shop.metric("feeds") == 0, "the proxy has heard of the stop")
    with shop.frozen_proxy(), shop.connect_beside() as other:
        for payload in sent:
            notify(other, payload)
    listener.expect(sent)
    shop.suspend()
    wait_until(lambda: shop.metric("feeds") == 0, "the proxy has heard of the stop")
    with shop.frozen_proxy():
        with shop.connect_beside() as other:
            notify(other, "unheard")
        shop.suspend()
        shop.compute_port()
    assert "may have run while the proxy was not listening" in listener.expect_end()


def process_ids(shop: Shop) -> tuple[int, int]:
    """Of the compute's postmaster, and of its one feed."""
    (path,) = shop.cluster.dir.glob("host/computes/*/lives/*/*/postmaster.pid")
    postmaster = int(path.read_text().split()[0])
    feeds = []
    with open(f"/proc/{postmaster}/task/{postmaster}/children") as children:
        for pid in children.read().split():
            with suppress(OSError), open(f"/proc/{pid}/cmdline") as title:
                feeds += [int(pid)] if "sending notifications" in title.read() else []
    return postmaster, max(feeds)


def test_a_broken_feed_goes_on_and_a_killed_compute_takes_its_listeners(shop: Shop, listen: Listen) -> None:
    listener = listen()
    shop.until_shared(1)
    postmaster, feed = process_ids(shop)
    with shop.connect_beside() as other, shop.frozen_proxy():
        os.kill(feed, signal.SIGTERM)
        notify(other, "meanwhile")
    listener.expect(["meanwhile"])
    cut = shop.metric("listeners_cut_total")
    os.kill(postmaster, signal.SIGKILL)
    assert "notifications may have been lost" in listener.expect_end()
    assert shop.metric("listeners_cut_total") == cut + 1


@pytest.mark.slow
def test_the_feed_needs_no_role_and_hinders_no_database(shop: Shop, listen: Listen) -> None:
    with shop.connect_beside() as owner:
        owner.execute("CREATE ROLE guest LOGIN PASSWORD 'guest'")
        owner.execute("CREATE DATABASE side")
        guest, aside = listen(user="guest", password="guest"), listen(dbname="side")
        latin = listen(client_encoding="latin1")
        shop.until_shared(2)
        owner.execute("ALTER ROLE guest CONNECTION LIMIT 0")
        notify(owner, "schön")
        latin.expect(["schön"])
        owner.execute("CREATE DATABASE copied TEMPLATE side")
        assert aside.read() and aside.heard == [], "channels belong to a database"
        owner.execute("DROP DATABASE side")
        assert "the database was dropped" in aside.expect_end()
        shop.suspend()
        notify(owner, "again")
        guest.expect(["schön", "again"])
        assert "administrator command" in latin.expect_end(), "it has kept its server"
        owner.execute("DROP ROLE guest")
        notify(owner, "not for guests")
        assert "role was dropped" in guest.expect_end() and guest.heard == ["schön", "again"]


@pytest.mark.heavy  # the others wait five seconds for it
def test_a_client_that_does_not_read_is_cut_and_others_go_on(shop: Shop, listen: Listen) -> None:
    quick, slow = listen(sslmode="disable"), listen(sslmode="disable")
    shop.until_shared(2)
    sent = [f"{number} {'x' * 7000}" for number in range(3000)]
    with shop.connect_directly() as other:
        notify(other, *sent)
    quick.expect(sent)
    slow.expect_end()
    assert slow.heard == sent[: len(slow.heard)]


def test_only_proxies_get_a_feed(shop: Shop) -> None:
    feed = {"ogel.notifications": "5 0 0"}
    owner = {"user": "shop", "database": "shop"}
    assert log_in(shop.compute_port(), shop.login["password"], owner)
    for port, named in [(shop.compute_port(), {}), (shop.port, {"options": f"endpoint={shop.endpoint}"})]:
        with pytest.raises(Refused, match="password authentication failed"):
            log_in(port, shop.login["password"], owner | named | feed)
    shop.cluster.ogel("role", "password", "postgres", "--new")
    url = urlsplit(shop.cluster.ogel("url", "--pooled")["connection_string"])
    with pytest.raises(Refused, match="password authentication failed"):
        log_in(url.port or 0, url.password or "", {"user": url.username or "", "database": "postgres"} | feed)


@pytest.mark.slow
def test_a_door_sleeps_under_its_listeners_and_a_reset_ends_them(shop: Shop) -> None:
    cluster = shop.cluster
    direct = cluster.ogel("branch", "create", "dev")["connection_string"]
    cluster.ogel("role", "password", "postgres", "--new", "--branch", "dev")
    with psycopg.connect(cluster.ogel("url", "dev", "--pooled")["connection_string"], autocommit=True) as connection:
        listener = Listener(connection, "news")
        for sent in (["one"], ["one", "two"]):
            wait_until(lambda: cluster.node("compute-dev")["process"]["phase"] == "stopped", "it sleeps")
            with psycopg.connect(direct, autocommit=True) as other:
                notify(other, sent[-1])
                listener.expect(sent)
        cluster.ogel("branch", "reset", "dev")
        cluster.sql("SELECT 1", branch="dev")
        assert "the branch's data was replaced" in listener.expect_end()
