"""The tests' own Docker engine restores the machine's network settings. All commands and settings are mocks."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from harness.cluster import ROOT, wait_until

MOCKS = {
    "docker": "[ -e running ]",
    "dockerd": "echo 1 >net/ipv4/ip_forward; echo '*nat' >>iptables; trap 'rm running; exit' TERM; touch running\n"
    "while :; do sleep 0.05; done",
    "iptables": 'echo "$@" >>iptables',
    **{f"{family}-save": f"cat {family}" for family in ("iptables", "ip6tables")},
    **{f"{family}-restore": f"cat >{family}" for family in ("iptables", "ip6tables")},
}
RUN = """
import os, pathlib, signal
from harness import engine
engine.SYSCTL, engine.SYSTEM_PROGRAMS, os.geteuid = pathlib.Path.cwd(), os.path.abspath("bin"), lambda: 0
own = engine.Engine.__new__(engine.Engine)
own.docker, own.env, own.folder = "bin/docker", dict(os.environ), pathlib.Path("cache")
own._start()
assert "-P FORWARD ACCEPT" in open("iptables").read() and open("net/bridge/bridge-nf-call-iptables").read() == "0"
print("started", flush=True)
"""


@pytest.mark.parametrize("end", ["own.stop()", "os.kill(os.getpid(), signal.SIGKILL)"])
def test_the_network_settings_are_restored(tmp_path: Path, end: str) -> None:
    before = {"iptables": "*filter\n:FORWARD DROP [0:0]\nCOMMIT\n", "ip6tables": "", "net/ipv4/ip_forward": "0\n"}
    before |= {f"net/bridge/bridge-nf-call-{family}": "1\n" for family in ("iptables", "ip6tables")}
    for name, text in (before | {f"bin/{name}": f"#!/bin/sh\n{script}\n" for name, script in MOCKS.items()}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    env = {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}", "PYTHONPATH": str(ROOT / "test_runner")}
    done = subprocess.run([sys.executable, "-c", RUN + end], cwd=tmp_path, env=env, capture_output=True, text=True)
    assert (done.stdout, done.stderr) == ("started\n", "")
    expected = before | {"iptables": before["iptables"] + "*nat\nCOMMIT\n"}
    wait_until(lambda: {name: (tmp_path / name).read_text() for name in before} == expected, "all is restored", 20)
    assert not (tmp_path / "running").exists()
