"""A restore through the API destroys no commit."""

from harness.project import Project


def test_a_restore_without_a_name_keeps_the_previous_state_as_a_deleted_branch(project: Project) -> None:
    project.sql("CREATE TABLE t AS SELECT 1 AS id")
    ((before,),) = project.sql("SELECT pg_current_wal_flush_lsn()::text")
    project.sql("INSERT INTO t VALUES (2)")
    branches = f"/projects/{project.id}/branches"
    project.api.ask("POST", f"{branches}/main/restore", {"source_branch_id": "main", "source_lsn": before})
    assert project.sql("TABLE t") == [(1,)]
    assert [branch["name"] for branch in project.api.ask("GET", branches)["branches"]] == ["main"]
    project.ogel("branch", "undelete", "main-before-1")
    assert project.sql("TABLE t", branch="main-before-1") == [(1,), (2,)]
    project.ogel("branch", "reset", "main", "--from", "main-before-1", "--keep", "no")
    assert project.sql("TABLE t") == [(1,), (2,)]
    assert project.api.catalog(f"SELECT id FROM deletion WHERE project = '{project.id}'") == set()
