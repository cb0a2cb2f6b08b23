"""A busy backend reads pages through the pageserver's Unix socket."""

import os
from pathlib import Path

from harness.cluster import backend_pid, row
from harness.project import MakeProject

PAGE_BY_PAGE = "SELECT sum((SELECT n FROM t WHERE ctid = (b, 1)::text::tid)) FROM generate_series(0, 1499) b"


def test_a_busy_backend_uses_the_socket_of_each_pageserver_process(make_isolated_project: MakeProject):
    settings = {"ogel.file_cache_size": "0", "ogel.readahead": "0"}
    project = make_isolated_project(shared_buffers="1MB", enable_seqscan="off", **settings)
    project.sql("CREATE TABLE t WITH (fillfactor = 10) AS SELECT n, repeat('x', 900) FROM generate_series(1, 1500) n")
    with project.connect() as connection:
        pid = backend_pid(connection)

        def unix_sockets() -> int:
            known = {f"socket:[{line.split()[6]}]" for line in Path("/proc/net/unix").read_text().splitlines()}
            return sum(os.readlink(file) in known for file in Path(f"/proc/{pid}/fd").iterdir())

        before = unix_sockets()
        assert row(connection, PAGE_BY_PAGE) == (1125750,)
        assert unix_sockets() == before + 1
        project.cluster.chaos("kill", "pageserver")
        project.cluster.chaos("resume", "pageserver")
        assert row(connection, PAGE_BY_PAGE) == (1125750,)
        assert unix_sockets() == before + 1
