"""Unlogged tables survive a clean stop, as on stock PostgreSQL, and never revert to an earlier state."""

import os
import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest

from harness.cluster import Cluster, process_status, wait_until
from harness.project import MakeProject, Project
from harness.servers import Servers
from test_kept_cache import endpoint_path, suspend
from test_kept_cache_hosts import suspend as suspend_on_host
from test_kept_cache_hosts import unreachable

TABLE = """
    CREATE UNLOGGED TABLE u (id serial PRIMARY KEY, place point, tags int[], body text);
    CREATE INDEX ON u USING gist (place); CREATE INDEX ON u USING gin (tags); CREATE INDEX ON u USING hash (id)"""
INSERT = """
    INSERT INTO u (place, tags, body) SELECT point(random(), random()), ARRAY[0, i], (
        SELECT string_agg(gen_random_uuid()::text, '') FROM generate_series(0, i % {1}))
    FROM generate_series(1, {0}) i"""
CONTENTS = "SELECT count(*), sum(hashtext(u::text)) FROM u"
EMPTY = [(0, None)]


@pytest.mark.parametrize("rows", [1000, pytest.param(22_000, marks=pytest.mark.slow, id="64MB")])
def test_rows_survive_clean_stops_but_no_crash(project: Project, rows: int) -> None:
    project.sql(f"{TABLE}; {INSERT.format(rows, 170)}")
    expected = project.sql(CONTENTS)
    suspend(project)
    project.ogel("branch", "create", "while-suspended")
    assert project.sql(CONTENTS) == expected
    # The second restart follows a run without clients.
    project.restart_compute()
    project.restart_compute()
    assert project.sql(CONTENTS) == expected
    project.sql("DELETE FROM u WHERE id > 10")
    project.restart_compute("kill")
    project.ogel("branch", "create", "later")
    for branch in ("main", "while-suspended", "later"):
        assert project.sql(CONTENTS, branch=branch) == EMPTY, branch
    project.sql("INSERT INTO u DEFAULT VALUES", branch="while-suspended")
    suspend(project, "while-suspended")
    assert project.sql("SELECT id FROM u", branch="while-suspended") == [(rows + 1,)]


def test_a_crash_without_any_write_empties_the_tables(project: Project) -> None:
    """Otherwise a write whose asynchronous commit is lost would be undone."""
    project.sql(f"{TABLE}; {INSERT.format(10, 1)}")
    suspend(project)
    project.restart_compute("kill")
    assert project.sql(CONTENTS) == EMPTY


def test_rows_survive_a_stop_during_a_start(make_project: MakeProject) -> None:
    project = make_project(wal_level="logical")
    project.sql(f"{TABLE}; {INSERT.format(10, 1)}")
    expected, path, directory = project.sql(CONTENTS), endpoint_path(project), project.compute_dir()
    suspend(project)
    # This delays the sessions with which the supervisor completes the start.
    project.api.ask("PATCH", path, {"endpoint": {"pg_settings_changes": {"post_auth_delay": "1"}}})

    def use_tables() -> int | None:
        """Acts as a background worker, which makes PostgreSQL delete the archive. Returns the supervisor's ID."""
        for socket in directory.glob("lives/*/*/.s.PGSQL.*[0-9]"):
            conninfo = f"host={socket.parent} port={socket.suffix[1:]} dbname={project.name} user={project.name}"
            with suppress(psycopg.OperationalError), psycopg.connect(conninfo, options="-c post_auth_delay=0") as early:
                return int(process_status(int(process_status(early.info.backend_pid)["PPid"]))["PPid"])
        return None

    with ThreadPoolExecutor() as pool:
        started = pool.submit(project.api.ask, "POST", f"{path}/start")
        os.kill(wait_until(use_tables, "PostgreSQL accepts connections"), signal.SIGTERM)
        # The host starts the supervisor again. If the signal came late, it ends a running compute.
        started.exception()
    project.api.ask("POST", f"{path}/start")
    assert project.sql(CONTENTS) == expected


def test_indexes_stay_correct_across_suspensions(project: Project) -> None:
    project.sql(TABLE)
    for total in (3000, 6000, 9000):
        project.sql(INSERT.format(3000, 1))
        project.sql("VACUUM u")
        suspend(project)
        with project.connect(options="-c enable_seqscan=off -c statement_timeout=60s") as connection:
            for condition in ("place <@ box '0,0,1,1'", "tags @> '{0}'", "id > 0"):
                assert connection.execute(f"SELECT count(*) FROM u WHERE {condition}").fetchall() == [(total,)]
    project.sql("TRUNCATE u")
    suspend(project)
    assert project.sql(CONTENTS) == EMPTY


def test_tables_above_the_limit_prevent_an_idle_suspension_and_survive_other_stops(make_project: MakeProject) -> None:
    large, small = (make_project(**{"ogel.unlogged_save_limit": limit}) for limit in ("1MB", "64MB"))

    def is_suspended(project: Project) -> bool:
        return bool(project.api.ask("GET", endpoint_path(project))["endpoint"]["current_state"] == "idle")

    for project, seconds in ((large, 1), (small, 4)):
        project.sql(f"{TABLE}; {INSERT.format(1000, 170)}")
        project.api.ask("PATCH", endpoint_path(project), {"endpoint": {"suspend_timeout_seconds": seconds}})
    wait_until(lambda: is_suspended(small), "the project with the longer timeout is suspended")
    assert not is_suspended(large)
    wait_until(lambda: "ogel.unlogged_save_limit" in large.run("why").stdout, "the reason is shown")
    assert large.sql(CONTENTS)[0][0] == small.sql(CONTENTS)[0][0] == 1000
    expected = large.sql(CONTENTS)
    large.ogel("compute", "restart", "--pg-setting", "work_mem=16MB")
    large.cluster.ogel("project", "publish", large.name)
    suspend(large)
    assert large.sql(CONTENTS) == expected


@pytest.mark.parametrize("restarts", [1, pytest.param(2, marks=pytest.mark.slow)])
def test_the_saved_tables_do_not_invalidate_a_slot(make_project: MakeProject, restarts: int) -> None:
    settings = {"wal_level": "logical", "max_slot_wal_keep_size": "16MB", "ogel.state_save_interval": "1"}
    project = make_project(**settings, **{"ogel.unlogged_save_limit": "64MB"})
    project.sql("""
        CREATE TABLE t (id int); CREATE UNLOGGED TABLE u (body bytea); ALTER TABLE u ALTER body SET STORAGE PLAIN;
        INSERT INTO u SELECT string_agg(sha512(int4send(i)), '') FROM generate_series(1, 600000) i GROUP BY i / 60""")
    project.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
    project.sql("INSERT INTO t VALUES (1)")
    for _ in range(restarts):
        project.ogel("compute", "restart")
    if restarts > 1:
        # Each further suspension would add to the WAL that a wake downloads.
        assessment = project.cluster.http("host", f"/v1/computes/{project.endpoint()}/suspension")
        assert (assessment["obstacle"]["kind"], assessment.get("stop_obstacle")) == ("unlogged_tables", None)
        project.restart_compute("kill")

    def insert_and_await_save() -> None:
        ((written,),) = project.sql("INSERT INTO t VALUES (2) RETURNING pg_current_wal_insert_lsn()::text")
        saved = f"SELECT pg_current_wal_insert_lsn() - '{written}' > 1000"
        wait_until(lambda: project.sql(saved) == [(True,)], "the state is saved")

    # The state keeper checks the slots, and then logs the statistics.
    insert_and_await_save()
    insert_and_await_save()
    inserts = "SELECT count(*) FROM pg_logical_slot_get_changes('feed', NULL, NULL) WHERE data ~ 'INSERT'"
    assert project.sql(inserts) == [(3,)]


@pytest.mark.slow
def test_a_start_does_not_assemble_the_large_messages_of_a_slot(make_project: MakeProject) -> None:
    project = make_project(wal_level="logical")
    project.sql("SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
    project.sql("SELECT pg_logical_emit_message(true, 'large', repeat('x', 100 << 20))")
    project.ogel("compute", "restart")
    (pid_file,) = project.compute_dir().glob("lives/*/pgdata/postmaster.pid")
    supervisor = int(process_status(int(pid_file.read_text().split()[0]))["PPid"])
    assert int(process_status(supervisor)["VmHWM"].split()[0]) < 100 << 10


@pytest.mark.slow
def test_a_table_of_several_segments_survives_a_restart(project: Project) -> None:
    project.sql("""
        CREATE UNLOGGED TABLE u (id int, body text) WITH (fillfactor = 10);
        INSERT INTO u SELECT i, repeat('x', 500) FROM generate_series(1, 140000) i""")
    assert project.sql("SELECT pg_relation_size('u') > 2 ^ 30") == [(True,)]
    expected = project.sql(CONTENTS)
    project.ogel("compute", "restart")
    assert project.sql(CONTENTS) == expected


@pytest.mark.slow
def test_a_local_branch_above_the_limit_keeps_running_and_survives_a_shutdown(
    make_cluster: Callable[..., Cluster],
) -> None:
    cluster = make_cluster(**{"ogel.unlogged_save_limit": "1MB"}).up()
    cluster.ogel("branch", "create", "dev")
    cluster.sql(f"{TABLE}; {INSERT.format(1000, 170)}", branch="dev")
    wait_until(lambda: "ogel.unlogged_save_limit" in cluster.run("why", "dev").stdout, "the reason is shown", 30)
    assert "warning" not in cluster.run("down").stderr
    assert cluster.up().sql(CONTENTS, branch="dev")[0][0] == 1000


@pytest.mark.slow
def test_rows_survive_a_move_to_another_host(make_servers: Callable[..., Servers]) -> None:
    servers = make_servers(pageservers=1, hosts=2)
    servers.start().sql(f"{TABLE}; {INSERT.format(1000, 170)}")
    expected, url = servers.sql(CONTENTS), servers.ogel("url")["connection_string"]
    with unreachable(servers, suspend_on_host(servers, url)):
        assert servers.sql(CONTENTS, url) == expected
