"""However a compute ends, its shared memory is removed, and that of other computes is not."""

import os
import re
import signal
from collections.abc import Callable
from pathlib import Path

import psycopg

from harness.cluster import Cluster, process_status, wait_until


def server(url: str) -> tuple[int, set[str]]:
    """The postmaster's process id, the System V segment's id, and the names of the dynamic segments."""
    with psycopg.connect(url) as connection:
        ((pid,),) = connection.execute("SELECT pg_backend_pid()")
        maps = Path(f"/proc/{pid}/maps").read_text()
        segments = {*re.findall(r"/dev/shm/(PostgreSQL\.\d+)", maps), *re.findall(r"(\d+) +/SYSV", maps)}
        assert segments and segments <= existing()
        return int(process_status(pid)["PPid"]), segments


def existing() -> set[str]:
    system_v = Path("/proc/sysvipc/shm").read_text().splitlines()[1:]
    return {*os.listdir("/dev/shm"), *(line.split()[1] for line in system_v)}


def test_only_an_ended_compute_loses_its_shared_memory(make_cluster: Callable[..., Cluster]):
    cluster = make_cluster(dynamic_shared_memory_type="posix").up()
    # The branch runs as the same user as main, and the project as another.
    cluster.ogel("branch", "create", "other")
    project = cluster.ogel("project", "create", "shop")["connection_string"]
    others = server(cluster.url("other"))[1] | server(project)[1]

    for verb in ("stop", "kill"):
        _, segments = server(cluster.url())
        cluster.ogel("compute", verb, "main")
        assert (segments | others) & existing() == others, verb
        cluster.ogel("compute", "start", "main")

    postmaster, segments = server(cluster.url())
    os.kill(postmaster, signal.SIGKILL)
    wait_until(lambda: not segments & existing(), "the supervisor has removed the segments")
    assert others <= existing()

    cluster.ogel("destroy", "--yes")
    assert not others & existing()
