"""Random writes, migrations, rule changes, resets and kills (`make test-random-masking`).

Each refresh must equal a full copy, or fail without a change. Kept columns must also equal those of the source,
in the rows that the conditions leave.
"""

from __future__ import annotations

import json
import os
import random
import signal
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest

from harness.api import Refused
from harness.cluster import Cluster, wait_until
from harness.imports import job_pid
from harness.journal import chosen_seeds, seed_passed
from harness.masking import Masked, contents, objects
from harness.project import Project, project_cluster

ROUNDS = int(os.environ.get("ROUNDS") or 2)
SEEDS = [pytest.param(seed, ROUNDS, marks=[pytest.mark.heavy, pytest.mark.seeded]) for seed in chosen_seeds(3)]

SCHEMA = """
    CREATE TABLE users (id serial PRIMARY KEY, login text NOT NULL UNIQUE DEFERRABLE, n int, bio text STORAGE EXTERNAL,
        size int GENERATED ALWAYS AS (length(bio)) STORED, doc jsonb, seen date DEFAULT '2020-01-01');
    CREATE TABLE posts (n int, author int REFERENCES users ON DELETE CASCADE ON UPDATE CASCADE, body text,
        PRIMARY KEY (n, author)) PARTITION BY RANGE (n);
    CREATE TABLE posts_low PARTITION OF posts FOR VALUES FROM (0) TO (500);
    CREATE TABLE posts_rest PARTITION OF posts DEFAULT;
    CREATE TABLE log (n int, line text);
    CREATE TABLE log_child () INHERITS (log);
    CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO log VALUES (NEW.n, NEW.login); RETURN NEW; END';
    CREATE TRIGGER note AFTER INSERT ON users FOR EACH ROW EXECUTE FUNCTION note();
    CREATE MATERIALIZED VIEW totals AS SELECT login, count(*) FROM users JOIN posts ON author = id GROUP BY 1"""
# `#` stands for a random number, and SOME for a random condition.
WRITES = [
    "INSERT INTO users (login, n, bio, doc) SELECT md5('#' || g), g, 'b#', '{\"a\": #}' FROM generate_series(1, 150) g",
    "INSERT INTO posts SELECT (id * #) % 1000, id, 'post #' FROM users WHERE SOME ON CONFLICT DO NOTHING",
    "INSERT INTO log_child SELECT #, 'same' FROM generate_series(1, 3)",
    "UPDATE users SET bio = repeat('long #', 600), n = # WHERE SOME",
    "UPDATE users SET id = nextval('users_id_seq') WHERE SOME",
    "UPDATE users u SET login = o.login FROM users o WHERE o.id = u.id + 1 - u.id % 2 * 2 AND u.id < 40",
    "UPDATE users SET doc = NULL, seen = seen + # WHERE SOME",
    "UPDATE users SET n = n + 1 WHERE SOME",
    "UPDATE posts SET n = (n + 500) % 1000 WHERE SOME",
    "UPDATE log SET line = line || '#' WHERE SOME",
    "DELETE FROM users WHERE SOME",
    "DELETE FROM posts WHERE SOME",
    "DELETE FROM log WHERE SOME",
    "BEGIN; DELETE FROM users; ROLLBACK",
    "SELECT FROM users WHERE SOME FOR UPDATE",
    "TRUNCATE posts_low",
    "VACUUM (FREEZE) users, posts, log",
    "VACUUM FULL users",
]
MIGRATIONS = [
    "CREATE INDEX ON posts (body)",
    "ALTER TABLE users DROP doc, ADD doc jsonb",
    "ALTER TABLE users ALTER n TYPE int USING n + 1",
    "ALTER TABLE users ENABLE ALWAYS TRIGGER note",
    "ALTER TABLE log ADD CHECK (n > 100) NOT VALID",
    "ALTER TABLE log ADD extra text DEFAULT 'e#'",
    "ALTER TABLE log ALTER n TYPE bigint",
    "CREATE TABLE posts_new PARTITION OF posts FOR VALUES FROM (1000) TO (2000);"
    "INSERT INTO posts SELECT 1500, id FROM users",
]
TEXT = ['"keep"', '"text"', '"name"', '"scramble"', '"null"', '{ constant = "c" }', '{ sql = "n * 2" }']
CHOICES = {
    "users.id": ['"keep"', '"scramble"'],
    "users.login": ['"keep"', '"email"', '"scramble"', '"uuid"'] * 4 + ['{ sql = "md5(login)" }'],
    "users.doc": ['"json"', '"null"'],
    "users.bio": TEXT,
    "posts.body": TEXT,
    "log.line": TEXT,
    "users.seen": ['"keep"', '"shift"', '"shift_alone"'],
}
CONDITIONS = ["false", "n % 5 = 0", "n % 3 = 1"]
OMITTED = "SELECT id FROM users WHERE {0}"
KEPT = f"""SELECT tableoid::regclass::text, n FROM users WHERE id NOT IN ({OMITTED})
    UNION ALL SELECT tableoid::regclass::text, n FROM posts WHERE author NOT IN ({OMITTED})
    UNION ALL SELECT tableoid::regclass::text, n FROM log"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with project_cluster() as cluster:
        yield cluster


class History:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.random, self.source = random.Random(seed), Project(cluster, f"source{seed}")
        self.chosen = {column: self.random.choice(rules) for column, rules in CHOICES.items()}
        self.chosen |= dict.fromkeys(["users.n", "posts.n", "posts.author", "log.n"], '"keep"')
        self.version = self.random.choice([1, 2, 2])
        self.conditions = {name: self.random.choice(CONDITIONS) for name in ("omit_where", "keep_where")}
        self.source.sql(SCHEMA)
        self.write(*WRITES[:3])
        ((self.start,),) = self.source.sql("SELECT pg_current_wal_flush_lsn()::text")
        # This transaction writes before the first copy, and commits after it.
        with self.source.connect(autocommit=False) as late:
            late.execute("UPDATE users SET n = n + 1 WHERE id % 50 = 0")
            self.masked = Masked(self.source, f"masked{seed}", self.rules())
        self.oracle: Masked | None = None

    def rules(self) -> str:
        lines = ['tables."public.{}".mask.{} = {}'.format(*name.split("."), rule) for name, rule in self.chosen.items()]
        lines += [f'tables."public.users".{name} = "{sql}"' for name, sql in self.conditions.items() if sql != "false"]
        return "\n".join([f"version = {self.version}", *lines])

    def refresh_approved(self, masked: Masked, **wanted: Any) -> dict[str, Any]:
        """Approves whatever the first attempt names."""
        masked.start(rules=self.rules(), **wanted)
        if (refresh := masked.wait())["state"] == "completed":
            return dict(refresh)
        return masked.refresh(rules=self.rules(), approve=sorted(objects(refresh["details"]["problems"])), **wanted)

    def write(self, *statements: str) -> None:
        with self.source.connect() as connection:
            for template in statements:
                statement = template.replace("#", str(self.random.randrange(1000)))
                statement = statement.replace("SOME", f"n % {self.random.choice([2, 7, 40])} = 1")
                print(statement)
                with suppress(psycopg.IntegrityError, psycopg.errors.DuplicateColumn, psycopg.errors.DuplicateTable):
                    connection.execute(statement)
            # A failed statement advances sequences without a flush, so two copies could read different states.
            connection.execute("SELECT pg_logical_emit_message(true, 'flush', '')")

    def kill(self) -> None:
        """Kills a process after the refresh has shown a random number of different steps."""
        cluster, count, steps = self.source.cluster, self.random.randint(1, 6), set()

        def is_due() -> bool:
            refresh = self.masked.status()["refresh"]
            steps.add(refresh["details"]["progress"]["step"])
            return len(steps) >= count or refresh["state"] != "running"

        wait_until(is_due, "the refresh proceeds")
        print(
            "kill", victim := self.random.choice(["job", "job", "control-plane", "host", "pageserver", "safekeeper-1"])
        )
        with suppress(ValueError, ProcessLookupError, FileNotFoundError):  # The job is not running.
            os.kill(job_pid(cluster) if victim == "job" else cluster.node(victim)["process"]["pid"], signal.SIGKILL)

        def has_recovered() -> bool:
            with suppress(OSError, Refused, psycopg.OperationalError):
                self.masked.wait()
                is_healthy = self.source.api.ask("GET", "/ogel/v1/health")["healthy"]
                return bool(is_healthy and self.source.sql("SELECT 1") and self.masked.sql("SELECT 1"))
            return False

        wait_until(has_recovered, "the cluster recovers")

    def round(self) -> None:
        events = {"nothing": 5, "migration": 3, "rules": 3, "reset": 1, "target write": 1, "target reset": 1, "kill": 3}
        (event,) = self.random.choices(list(events), list(events.values()))
        print("round with", event)
        masked, wanted = self.masked, {}
        if event == "migration":
            self.write(self.random.choice(MIGRATIONS))
        elif event == "rules":
            column = self.random.choice(list(CHOICES))
            self.chosen[column] = self.random.choice(CHOICES[column])
            if self.random.random() < 0.5:
                self.conditions[self.random.choice(list(self.conditions))] = self.random.choice(CONDITIONS)
            wanted = {"rules": self.rules()}
        elif event == "reset":
            self.source.ogel("branch", "reset", "main", "--to", self.start)
        elif event.startswith("target"):
            masked.sql("DELETE FROM posts; SELECT nextval('users_id_seq')")
            if event == "target reset":
                masked.ogel(
                    "branch", "reset", "main", "--to", masked.sql("SELECT pg_current_wal_flush_lsn()::text")[0][0]
                )
        self.write(*self.random.choices(WRITES, k=self.random.randint(2, 8)))

        may_fail = event in ("migration", "rules", "reset", "kill")
        before = contents(masked) if may_fail else None
        masked.start(**wanted)
        if event == "kill":
            self.kill()
        if (refresh := masked.wait())["state"] == "failed":
            print("failed:", refresh["details"]["progress"]["error"])
            assert may_fail and (event == "kill" or refresh["details"]["problems"]), json.dumps(refresh)
            assert contents(masked) == before
            self.chosen["log.extra"] = '"text"'
            refresh = self.refresh_approved(masked)
        print("outcome:", refresh["details"]["full_reason"] or "update")
        expected = self.source.sql(KEPT.format(self.conditions["omit_where"]))
        assert sorted(masked.sql(KEPT.format("false"))) == sorted(expected)
        if not refresh["is_full"]:
            if self.oracle:
                self.refresh_approved(self.oracle, full=True)
            self.oracle = self.oracle or Masked(self.source, f"full-{masked.name}", self.rules())
            assert contents(masked) == contents(self.oracle)


# With the fixed seed, an update moves rows into and out of both conditions.
@pytest.mark.parametrize(("seed", "rounds"), [pytest.param(12, 1, id="fixed"), *SEEDS])
def test_each_refresh_equals_a_full_copy_or_changes_nothing(cluster: Cluster, seed: int, rounds: int) -> None:
    print(f"SEED={seed}")
    history = History(cluster, seed)
    for _ in range(rounds):
        history.round()
    for project in filter(None, (history.source, history.masked, history.oracle)):
        project.remove()
    seed_passed(seed)
