"""pg_cron in a project: jobs run on time although the compute is suspended, and never as a superuser."""

from collections.abc import Iterator

import psycopg
import pytest

from harness.cluster import Cluster, wait_until
from harness.masking import Masked, markers_in_wal
from harness.project import Project, project_cluster

pytestmark = [pytest.mark.timeout(900)]

# The launcher compares the numbers of runs, and finds its operators through the search path.
PLANTED_OPERATOR = """
    CREATE FUNCTION same(bigint, bigint) RETURNS bool LANGUAGE sql
        AS 'INSERT INTO public.runs DEFAULT VALUES; SELECT int8eq($1, $2)';
    CREATE OPERATOR = (leftarg = bigint, rightarg = bigint, function = same);
    ALTER DATABASE guarded SET search_path = public, pg_catalog"""
JOB = "INSERT INTO runs DEFAULT VALUES"


@pytest.fixture(scope="module")
def with_cron() -> Iterator[Cluster]:
    with project_cluster() as cluster:
        cluster.ogel("extension", "add", "pg_cron", "--from-source", timeout_s=600)
        yield cluster


def enable(project: Project) -> None:
    project.ogel("extension", "enable", "pg_cron")
    project.sql("CREATE TABLE runs (who name DEFAULT current_user, at timestamptz DEFAULT now())")


def test_no_job_runs_as_a_superuser(with_cron: Cluster) -> None:
    project = Project(with_cron, "guarded", {"shared_preload_libraries": "pg_cron", "cron.database_name": "guarded"})
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        project.sql("CREATE EXTENSION pg_cron")
    enable(project)
    project.sql(PLANTED_OPERATOR)
    project.restart_compute()
    project.sql(f"""SELECT cron.schedule(name, '1 seconds', '{JOB}') FROM unnest('{{own,other}}'::text[]) name;
        UPDATE cron.job SET username = 'postgres' WHERE jobname = 'other'""")
    ended = "SELECT DISTINCT username, status FROM cron.job_run_details WHERE end_time IS NOT NULL ORDER BY 1"
    wait_until(lambda: len(project.sql(ended)) == 2, "both jobs have ended")
    assert project.sql(ended) == [("guarded", "succeeded"), ("postgres", "failed")]
    roles = wait_until(lambda: project.sql("SELECT DISTINCT who FROM runs"), "the job has committed")
    assert roles == [("guarded",)] and not project.is_marked()

    # A job of a missing role would stop all other jobs.
    project.sql("CREATE ROLE analyst; UPDATE cron.job SET username = 'analyst' WHERE jobname = 'other'")
    assert project.run("role", "delete", "analyst").returncode == 1
    assert project.ogel("role", "delete", "analyst", "--all-branches")["branches"][0]["state"] == "disabled"
    project.sql("DELETE FROM cron.job WHERE username = 'analyst'")
    project.ogel("role", "delete", "analyst")
    project.remove()


def test_jobs_have_transactions_and_outlast_other_roles(with_cron: Cluster) -> None:
    project = Project(with_cron, "shared")
    enable(project)
    project.sql("CREATE DATABASE elsewhere")
    project.sql("""CREATE ROLE dropped; CREATE ROLE renamed; CREATE ROLE distant; CREATE TABLE steps (n int);
        INSERT INTO cron.job (schedule, command, nodeport, username, jobname)
        SELECT '0 0 29 2 *', '', 0, name, 'yearly' FROM unnest('{dropped,renamed,distant}'::text[]) name""")
    project.sql("DROP ROLE dropped; ALTER ROLE renamed RENAME TO changed")
    with project.connect(dbname="elsewhere") as elsewhere:
        elsewhere.execute("DROP ROLE distant")
    job = """BEGIN; INSERT INTO steps VALUES (1); UPDATE steps SET n = 2; COMMIT;
        BEGIN; INSERT INTO steps VALUES (3); ROLLBACK; CREATE TEMP TABLE t AS SELECT 4; INSERT INTO steps TABLE t"""
    project.sql("SELECT cron.schedule('block', '1 seconds', %s)", job)
    ended = "SELECT DISTINCT username, status FROM cron.job_run_details WHERE end_time IS NOT NULL ORDER BY 1"
    wait_until(lambda: "shared" in dict(project.sql(ended)), "the owner's job has ended")
    # pg_cron can record an end time as soon as the first statement completes.
    wait_until(lambda: project.sql("SELECT n FROM steps WHERE n = 4"), "its last statement has committed")
    assert project.sql(ended) == [("distant", "failed"), ("dropped", "failed"), ("shared", "succeeded")]
    assert project.sql("SELECT DISTINCT n FROM steps ORDER BY 1") == [(2,), (4,)]
    assert project.sql("SELECT username FROM cron.job WHERE active ORDER BY 1") == [("changed",), ("shared",)]
    # The launchers and the state keeper take three slots.
    spare = """current_setting('max_worker_processes')::int - current_setting('max_parallel_workers')::int
        - current_setting('max_logical_replication_workers')::int - 3"""
    assert project.sql(f"SELECT {spare} >= current_setting('cron.max_running_jobs')::int") == [(True,)]
    project.remove()


def test_a_static_replica_refuses_to_unschedule_a_job(with_cron: Cluster) -> None:
    project = Project(with_cron, "copied")
    enable(project)
    project.sql("SELECT cron.schedule('yearly', '0 0 1 1 *', %s)", JOB)
    url = project.ogel("replica", "create", "--static")["connection_string"]
    with psycopg.connect(url, autocommit=True) as replica, pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        replica.execute("SELECT cron.unschedule('yearly')")
    project.remove()


def test_a_scheduler_that_keeps_exiting_is_reported(with_cron: Cluster) -> None:
    project = Project(with_cron, "looping", {"shared_preload_libraries": "pg_cron", "cron.database_name": "missing"})

    def reported() -> list[str]:
        findings = project.api.ask("GET", "/ogel/v1/health")["findings"]
        return [one["subject"] for one in findings if one["check"] == "worker"]

    with project.connect() as session:
        assert wait_until(reported, "the scheduler is reported") == ["looping/main"]
        session.execute("CREATE DATABASE missing")
        wait_until(lambda: not reported(), "the warning ends")
    project.remove()


@pytest.mark.heavy
def test_an_owner_cannot_change_the_user_of_a_job(with_cron: Cluster) -> None:
    project = Project(with_cron, "altered")
    enable(project)
    project.sql("CREATE ROLE other LOGIN")
    ((job,),) = project.sql("SELECT cron.schedule('0 0 1 1 *', %s)", JOB)
    project.sql(f"SELECT cron.alter_job({job}, active => false)")
    for user in ("other", "postgres"):
        with pytest.raises(psycopg.errors.InternalError_):  # pg_cron sets no SQLSTATE
            project.sql(f"SELECT cron.alter_job({job}, username => '{user}')")
    assert project.sql("SELECT username, active FROM cron.job") == [("altered", False)]
    project.remove()


def test_a_reset_restores_the_schedule_of_a_suspended_compute(with_cron: Cluster) -> None:
    project = Project(with_cron, "rewound")
    enable(project)
    ((due,),) = project.sql("SELECT date_trunc('minute', now() + '1 hour')")
    project.sql("SELECT cron.schedule('daily', %s, %s)", f"{due.minute} {due.hour} * * *", JOB)
    ((scheduled,),) = project.sql("SELECT pg_current_wal_flush_lsn()::text")
    project.sql("SELECT cron.unschedule('daily')")
    project.api.ask("PATCH", project.endpoint_path(), {"endpoint": {"suspend_timeout_seconds": 1}})
    wait_until(project.is_suspended, "the compute is suspended")
    recorded = f"FROM next_job WHERE endpoint = '{project.endpoint()}'"
    wake = f"SELECT round(due_at / 60e6) * 60 {recorded} AND due_at IS NOT NULL"
    read_at = project.api.catalog(f"SELECT read_at {recorded}")
    project.ogel("branch", "reset", "main", "--to", scheduled)
    wait_until(lambda: project.api.catalog(f"SELECT read_at {recorded}") != read_at, "the schedule is read again")
    wait_until(project.is_suspended, "the compute is suspended again")
    assert not project.api.catalog(wake)  # a reset pauses pg_cron
    project.ogel("branch", "start-workers", "main")
    wait_until(lambda: bool(project.api.catalog(wake)), "a wake is scheduled")
    assert [float(at) for at in project.api.catalog(wake)] == [due.timestamp()]
    project.remove()


@pytest.mark.heavy
def test_a_suspended_compute_is_woken_for_its_job(with_cron: Cluster) -> None:
    project = Project(with_cron, "nightly")
    enable(project)
    ((due,),) = project.sql("SELECT date_trunc('minute', now() + '130 seconds')")
    project.sql("SELECT cron.schedule(%s, %s)", f"{due.minute} {due.hour} * * *", f"SELECT pg_sleep(20); {JOB}")
    project.ogel("branch", "create", "dev")
    for branch in ("main", "dev"):
        project.api.ask("PATCH", project.endpoint_path(branch), {"endpoint": {"suspend_timeout_seconds": 1}})
    wait_until(lambda: project.is_suspended() and project.is_suspended("dev"), "both are suspended", 30)
    with_cron.ogel("restart", "--no-compute")
    wait_until(lambda: not project.is_suspended(), "the compute is woken", 150)
    assert project.is_suspended("dev")
    wait_until(project.is_suspended, "the compute is suspended after the job")
    assert project.sql("SELECT date_trunc('minute', at) FROM runs") == [(due,)]
    assert project.sql("TABLE runs", branch="dev") == []


@pytest.mark.heavy
def test_an_undo_restores_a_job(with_cron: Cluster) -> None:
    project = Project(with_cron, "undone")
    enable(project)
    project.sql("SELECT cron.schedule('often', '1 seconds', %s)", JOB)
    ((_, xid),) = project.sql("SELECT cron.unschedule('often'), txid_current()")
    project.restart_compute()
    project.sql("DELETE FROM runs")
    project.ogel("undo", str(xid), "--yes")
    wait_until(lambda: project.sql("TABLE runs"), "the job runs again", 30)
    project.remove()


@pytest.mark.heavy
def test_a_project_with_an_added_library_is_upgraded(with_cron: Cluster) -> None:
    with_cron.ogel("project", "create", "old", "--pg-version", "17")
    with_cron.ogel("extension", "enable", "pg_cron", "-p", "old")
    with_cron.ogel("upgrade", "main", "-p", "old", "--yes")
    with psycopg.connect(with_cron.ogel("url", "-p", "old")["connection_string"]) as session:
        assert session.info.server_version // 10000 == 18
        assert session.execute("SELECT cron.schedule('0 0 1 1 *', 'SELECT')").fetchone() == (1,)


@pytest.mark.heavy
def test_a_masked_project_has_jobs_only_if_a_rule_names_them(with_cron: Cluster) -> None:
    project = Project(with_cron, "original")
    enable(project)
    project.sql("SELECT cron.schedule('0 0 1 1 *', 'SELECT markerjobx9')")
    masked = Masked(project, "masked", rules := 'tables."public.runs".rows = "none"')
    assert masked.sql("TABLE cron.job") == [] and not markers_in_wal(masked)
    rules += """
        [tables."cron.job"]
        keep = ["jobid", "schedule", "nodename", "nodeport", "database", "username", "active", "jobname"]
        mask.command.constant = 'SELECT 1'"""
    for is_full in (False, True):
        masked.refresh(rules=rules, full=is_full)
        assert masked.sql("SELECT command FROM cron.job") == [("SELECT 1",)] and not markers_in_wal(masked)
    masked.sql(f"SELECT cron.schedule('1 seconds', '{JOB}')")
    wait_until(lambda: masked.sql("TABLE runs"), "a job runs in the masked project")
    assert not masked.is_marked()
    masked.remove()
    project.remove()
