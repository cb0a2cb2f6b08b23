"""Tickets, by which the proxy brings sessions back, lead to the role that they were given to, with a secret only."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest

from harness.api import Api, read_url
from harness.cluster import Cluster
from harness.raw_login import Refused, log_in


class Compute:
    """A project's compute, and a login there as the proxy makes it."""

    def __init__(self, cluster: Cluster):
        api = Api(cluster)
        login, self.id = read_url(cluster.ogel("project", "create", "shop")["connection_string"])
        self.database = login["dbname"]
        self.secret = api.ask("POST", f"/ogel/v1/endpoints/{self.id}/wake")["ticket_secret"]
        (path,) = cluster.dir.glob("host/computes/*/lives/*/socket/.s.PGSQL.*[0-9]")
        self.port, self.folder = int(path.suffix[1:]), path.parent

    def sql(self, *statements: str) -> None:
        """As whoever runs the server."""
        with psycopg.connect(
            host=str(self.folder), port=self.port, user="postgres", dbname="postgres", autocommit=True
        ) as connection:
            for statement in statements:
                connection.execute(statement)

    def log_in(self, password: str, ticket: str = "", user: str = "guest", database: str = "") -> dict[str, str]:
        """What the server tells of the session."""
        parameters = {"user": user, "database": database or self.database, "ogel.reports_session": "on"}
        if ticket:
            parameters["ogel.ticket"] = ticket
        return log_in(self.port, password, parameters)

    def come_back(self, ticket: str, **others: str) -> dict[str, str]:
        """As the proxy does it."""
        return self.log_in(self.secret + ticket, ticket, **others)


@pytest.fixture(scope="module")
def compute(module_cluster: Cluster) -> Compute:
    return Compute(module_cluster.up())


@pytest.fixture
def ticket(compute: Compute) -> Iterator[str]:
    """That of a guest."""
    compute.sql("CREATE ROLE guest LOGIN PASSWORD 'first'")
    yield compute.log_in("first")["ogel.ticket"]
    compute.sql(
        "DROP ROLE IF EXISTS guest, renamed",
        "ALTER DATABASE shop ALLOW_CONNECTIONS true CONNECTION LIMIT -1",
        "GRANT CONNECT ON DATABASE shop TO PUBLIC",
    )


def test_whoever_has_read_a_ticket_cannot_use_it(compute: Compute, ticket: str):
    assert compute.come_back(ticket)["session_authorization"] == "guest"
    for password in ["first", ticket, "0" * len(compute.secret) + ticket]:
        with pytest.raises(Refused, match='password authentication failed for user "guest"'):
            compute.log_in(password, ticket)


def test_g11_the_ticket_for_diagnosis_needs_the_secret(compute: Compute, ticket: str):
    assert compute.come_back("diagnosis")["session_authorization"] == "pg_monitor"
    for password in ["first", "diagnosis", compute.secret + ticket]:
        with pytest.raises(Refused):
            compute.log_in(password, "diagnosis")


def test_a_ticket_outlasts_a_new_name_and_connection_limits(compute: Compute, ticket: str):
    changes = [
        "ALTER ROLE guest RENAME TO renamed",
        "ALTER ROLE renamed CONNECTION LIMIT 0",
        "ALTER DATABASE shop CONNECTION LIMIT 0",
    ]
    for change in changes:
        compute.sql(change)
        told = compute.come_back(ticket)
        assert (told["session_authorization"], told["is_superuser"]) == ("renamed", "off"), change
    compute.sql("ALTER DATABASE shop ALLOW_CONNECTIONS false")
    with pytest.raises(Refused, match="not currently accepting connections"):
        compute.come_back(ticket)


def test_a_ticket_leads_to_its_role_and_database_only(compute: Compute, ticket: str):
    assert compute.come_back(ticket, user="postgres")["session_authorization"] == "guest", "the name does not count"
    with pytest.raises(Refused, match="password authentication failed"):
        compute.come_back(ticket, database="postgres")
    role, is_superuser, tag, signature = ticket.split(".")
    for forged in [
        f"10.{is_superuser}.{tag}.{signature}",
        f"{role}.1.{tag}.{signature}",
        f"10.1.{tag}.{'0' * len(signature)}",
        "10.1",
        ".",
    ]:
        with pytest.raises(Refused, match="password authentication failed"):
            compute.come_back(forged)


def test_nobody_becomes_superuser_by_a_ticket_that_was_given_to_less(compute: Compute, ticket: str):
    compute.sql("ALTER ROLE guest SUPERUSER")
    with pytest.raises(Refused, match="password authentication failed"):
        compute.come_back(ticket)
    own = compute.log_in("first")["ogel.ticket"]
    assert compute.come_back(own)["is_superuser"] == "on"


def test_a_role_that_was_dropped_is_gone(compute: Compute, ticket: str):
    compute.sql("DROP ROLE guest", "CREATE ROLE guest LOGIN PASSWORD 'first'")
    with pytest.raises(Refused, match="role with OID .* does not exist"):
        compute.come_back(ticket)
