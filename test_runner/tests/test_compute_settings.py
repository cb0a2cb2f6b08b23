"""Which PostgreSQL settings each kind of compute gets, and how they are changed."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from harness.api import Refused
from harness.cluster import row
from harness.masking import Masked
from harness.project import MakeProject, Project

NAMES = ("max_locks_per_transaction", "max_connections", "work_mem", "app.secret", "shared_buffers")
SHOW = "SELECT concat_ws(' ', " + ", ".join(f"current_setting('{name}', true)" for name in NAMES) + ")"


def test_copies_get_the_settings_of_their_source(make_project: MakeProject) -> None:
    project = make_project(max_connections="77")
    ((default_buffers,),) = project.sql("SHOW shared_buffers")
    settings = ["max_locks_per_transaction=200", "work_mem=9MB", "app.secret=s", "shared_buffers=33MB"]
    project.ogel("compute", "restart", *(f"--pg-setting={setting}" for setting in settings))
    assert project.sql(SHOW) == [("200 77 9MB s 33MB",)]
    copied = f"200 77 9MB s {default_buffers}"
    assert project.run("psql", "--at", "now", "--", "-XAtc", SHOW).stdout.strip() == copied
    project.ogel("branch", "create", "dev")
    project.ogel("snapshot", "create", "saved")
    project.ogel("snapshot", "restore", "saved", "restored")
    assert project.sql(SHOW, branch="dev") == project.sql(SHOW, branch="restored") == [(copied,)]
    with ExitStack() as cleanup:
        masked = Masked(project, f"{project.name}_masked", None)
        cleanup.callback(masked.remove)
        assert masked.sql(SHOW) == [(f"200 77 4MB {default_buffers}",)]


@pytest.mark.slow
def test_a_branch_keeps_its_own_copy_of_the_settings(project: Project) -> None:
    project.ogel("compute", "restart", "--pg-setting", "work_mem=9MB", "--pg-setting", "jit=off")
    show = "SELECT current_setting('work_mem'), current_setting('jit')"
    primary = {"type": "read_write", "settings": {"pg_settings": {"Work_Mem": "5MB"}}}
    project.api.ask("POST", f"/projects/{project.id}/branches", {"branch": {"name": "dev"}, "endpoints": [primary]})
    project.api.ask("POST", f"/projects/{project.id}/branches", {"branch": {"name": "bare", "parent_id": "dev"}})
    kept = project.ogel("branch", "reset", "dev")["kept_as"]
    project.ogel("compute", "restart", "--pg-setting", "jit=on")
    for branch in ("dev", "bare", kept):
        project.ogel("compute", "start", branch)
        assert project.sql(show, branch=branch) == [("5MB", "off")], branch


def test_concurrent_changes_of_different_settings_all_apply(make_project: MakeProject) -> None:
    project = make_project(Lock_Timeout="1min")
    wanted = {f"app.setting{number}": str(number) for number in range(6)}
    paths = {"endpoint": project.endpoint_path(), "project": f"/projects/{project.id}"}

    def change(kind: str, changes: object, **fields: object) -> None:
        project.api.ask("PATCH", paths[kind], {kind: {"pg_settings_changes": changes, **fields}})

    with ThreadPoolExecutor(13) as pool:
        requests = [pool.submit(change, kind, {name: value}) for kind in paths for name, value in wanted.items()]
        for request in [*requests, pool.submit(change, "project", {"lock_timeout": None})]:
            request.result()
    for kind, whole in {"endpoint": "settings", "project": "default_endpoint_settings"}.items():
        invalid: list[tuple[object, dict[str, object]]] = [({"fsync": "off"}, {}), ({"jit": "off"}, {whole: {}})]
        for changes, fields in invalid:
            with pytest.raises(Refused) as refused:
                change(kind, changes, **fields)
            assert refused.value.status == 400
        assert project.api.ask("GET", paths[kind])[kind][whole]["pg_settings"] == wanted

    # The open transaction delays a restart, which holds the project's lock while both commands read the settings.
    with project.connect(autocommit=False) as blocker, ThreadPoolExecutor(3) as pool:
        blocker.execute("SELECT txid_current()")
        options = [[], ["--pg-setting", "work_mem=9MB"], ["--pg-setting", "maintenance_work_mem=99MB"]]
        assert [done.returncode for done in pool.map(lambda one: project.run("compute", "restart", *one), options)] == [
            0
        ] * 3
        blocker.close()
    show = "SELECT current_setting('work_mem'), current_setting('maintenance_work_mem')"
    assert project.sql(show) == [("9MB", "99MB")]


def test_an_owner_sets_auto_explain_and_io_timing(project: Project) -> None:
    project.sql(f"ALTER DATABASE {project.name} SET track_io_timing = on")
    project.ogel("extension", "enable", "auto_explain")
    project.sql(f"ALTER DATABASE {project.name} SET auto_explain.log_min_duration = '1h'")
    with project.connect(application_name="new") as connection:
        shown = "SELECT current_setting('track_io_timing'), current_setting('auto_explain.log_min_duration')"
        names = "SELECT count(set_config(name, setting, false)) FROM pg_settings WHERE name ^@ 'auto_explain.'"
        assert row(connection, names)[0] >= 13
        assert row(connection, shown) == ("on", "1h")
        connection.execute("SET auto_explain.log_min_duration = 0; SELECT 'explained'")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            connection.execute("SET log_statement = 'none'")
    assert "Query Text" in json.dumps(project.ogel("server-log"))
