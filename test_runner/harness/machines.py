"""The three servers of docs/three-servers.md as network namespaces, set up by the blocks of that page.

A server's files lie in a folder of its own, so the blocks run with other paths. `systemctl` and `scp` are stand-ins:
the first one starts what a unit file says, the second one copies between those folders.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

from harness import runbooks
from harness.cluster import ALIVE, RELEASE, ROOT, ext_dir, has_ended, pg_manifest, wait_until
from harness.ministack import Ministack
from harness.namespaces import SERVERS, Network

PAGE = ROOT / "docs/three-servers.md"
PLANES = ["server-1", "server-3"]
PROGRAMS = ["safekeeper", "pageserver", "control-plane", "compute", "proxy", "ogel"]

SYSTEMCTL = r"""#!/bin/bash
set -eu
name=${*: -1} && unit=$SERVER/etc/systemd/system/$name.service pid=$SERVER/$name.pid
value() { sed -n "s/^$1=//p" "$unit"; }
runs() { [ -e "$pid" ] && grep -qs '^State:.[^ZX]' "/proc/$(cat "$pid")/status"; }
if [ "$1" = stop ] || [ "$1" = restart ]; then
    kill "$(cat "$pid")" && while runs; do sleep 0.05; done && rm "$pid"
fi
if [ "$1" != stop ] && [ "$1" != daemon-reload ] && ! runs; then
    mapfile -t variables <"$(value EnvironmentFile)"
    setsid setpriv --reuid "$(value User)" --regid "$(value User)" --clear-groups \
        env -i -C / PATH=/usr/bin:/bin "${variables[@]}" $(value ExecStart) </dev/null >>"$SERVER/$name.log" 2>&1 &
    echo $! >"$pid"
fi
"""
SCP = r"""#!/bin/bash
set -eu
cp "$1" "$2" "$SERVER/../${3%%:*}/${3#*:}"
"""


class Machines:
    """Servers are named `server-1` to `server-3`. The object store and the test are outside of them."""

    def __init__(self) -> None:
        self.dir = Path(tempfile.mkdtemp(prefix="ogel-test-"))
        self.dir.chmod(0o755)
        self.network = Network(hosts=SERVERS)
        self.store: Ministack | None = None
        ALIVE.add(self)

    def up(self) -> None:
        self.configure()
        for server in SERVERS:
            self.follow("servers-start", server)

    def restore(self, repository: str) -> None:
        """Starts configured servers from a local cluster's backup. Its `passwords.key` must be in `self.dir`."""
        self.shell("server-1", f"export OGEL_SECOND_REMOTE={repository}\n" + block("servers-restore"))
        self.shell("server-1", "ogel --dir /var/lib/ogelbase-restore role password postgres --new")
        self.follow("servers-distribute", "server-1")
        for server in SERVERS:
            self.follow("servers-start", server)

    def configure(self) -> None:
        self.network.create_or_skip()
        self.store = Ministack(self.network.outside)
        self._install_package()
        for server in SERVERS:
            self._make_disk(server)
        store = self.store.environment("cluster")
        values = {f"S{number}": self.network.ip(server) for number, server in enumerate(SERVERS, 1)}
        values |= {"NAME": values["S1"], "BUCKET": store["OGEL_REMOTE"], "ENDPOINT": store["OGEL_S3_ENDPOINT"]}
        values |= {"REGION": store["OGEL_S3_REGION"], "KEY_ID": "test", "SECRET": "test"}
        examples, _, rest = block("servers-keys").partition("\n\n")
        names = [line.partition("=")[0] for line in examples.splitlines()]
        self.shell("server-1", "".join(f"{name}={values[name]}\n" for name in names) + rest)

    def _install_package(self) -> None:
        """The names are those that docker/collect gives."""
        package = self.dir / "package"
        (package / "bin").mkdir(parents=True)
        for program in PROGRAMS:
            shutil.copy(RELEASE / program, package / "bin")
        shutil.copytree(ext_dir(17), package / "ext")
        shutil.copytree(ext_dir(18), package / "ext/18")
        for major, suffix in [(17, ""), (18, "-18")]:
            (package / f"pgsql{suffix}").symlink_to(pg_manifest(major)["patched"])
            (package / f"template{suffix}.tar.zst").symlink_to(pg_manifest(major)["template"])
            (package / f"pg-install{suffix}.json").write_text(json.dumps(pg_manifest(major)))
        for name, text in [("systemctl", SYSTEMCTL), ("scp", SCP)]:
            (package / "bin" / name).write_text(text)
            (package / "bin" / name).chmod(0o755)

    def disk(self, server: str) -> Path:
        return self.dir / self.network.ip(server)

    def _make_disk(self, server: str) -> None:
        (self.disk(server) / "etc/systemd/system").mkdir(parents=True)
        (self.disk(server) / "var/lib").mkdir(parents=True)

    def follow(self, name: str, server: str) -> str:
        """Runs a block of the page; what it printed."""
        return self.shell(server, block(name))

    def shell(self, server: str, commands: str, check: bool = True) -> str:
        commands = re.sub(r"/(etc|var/lib)/(ogelbase|systemd)", rf"{self.disk(server)}\g<0>", commands)
        commands = commands.replace("/usr/lib/ogelbase", f"{self.dir}/package")
        env = {"PATH": f"{self.dir}/package/bin:{os.environ['PATH']}", "SERVER": str(self.disk(server))}
        inside = ["ip", "netns", "exec", self.network.namespace(server), "bash", "-euo", "pipefail", "-c", commands]
        done = subprocess.run(
            inside, env=env, cwd=self.dir, capture_output=True, text=True, timeout=240, stdin=subprocess.DEVNULL
        )
        assert not check or done.returncode == 0, f"{server}: {commands[-300:]}\n{done.stdout}{done.stderr}"
        return done.stdout

    def ogel(self, server: str, *words: str) -> str:
        return self.shell(server, f". /etc/ogelbase/cluster.sh; ogel {shlex.join(words)}").strip()

    def ask(self, server: str, port: int, path: str, token: str = "") -> Any:
        """What a service answers on its own server, which works during a cut; None if it does not."""
        url = f"--insecure https://{self.network.ip(server)}:{port}{path}"
        answer = self.shell(server, f'curl -sf -m 5 -H "Authorization: Bearer {token}" {url}', check=False)
        return json.loads(answer) if answer else None

    def key(self, name: str) -> str:
        return (self.disk("server-2") / "etc/ogelbase/keys/control-plane" / name).read_text().strip()

    def lead(self, server: str) -> dict[str, Any]:
        return dict((self.ask(server, 8080, "/v1/status") or {}).get("lead", {}))

    def server_at(self, address: str) -> str:
        return next(server for server in SERVERS if self.network.ip(server) == address)

    def cut_off(self, server: str, from_servers: bool = True, from_outside: bool = True) -> None:
        for other in SERVERS:
            if from_servers and other != server:
                self.network.cut(server, other)
        if from_outside:
            self.network.cut_from_outside(server)

    def pids(self, server: str) -> dict[str, int]:
        return {file.stem: int(file.read_text()) for file in self.disk(server).glob("*.pid")}

    def check_all_run(self) -> None:
        """Nothing that the network does may end a service: nobody would start it again here."""
        for server in SERVERS:
            for name, pid in self.pids(server).items():
                assert not has_ended(pid), f"{name} on {server} has ended"
                assert "panicked" not in (self.disk(server) / f"{name}.log").read_text(errors="replace")

    def power_off(self, server: str) -> None:
        """Computes end with their host."""
        pids = [pid for pid in self.pids(server).values() if not has_ended(pid)]
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait_until(lambda: all(map(has_ended, pids)), f"the services of {server} have ended")

    def exchange(self, server: str, settings_from: str) -> None:
        """Puts a new server in the place of this one, with nothing but the package and a copy of /etc/ogelbase."""
        self.power_off(server)
        self.disk(server).rename(self.dir / f"old-{server}")
        self._make_disk(server)
        shutil.copytree(self.disk(settings_from) / "etc/ogelbase", self.disk(server) / "etc/ogelbase")

    def logs_tail(self, lines: int = 30) -> str:
        paths = sorted(self.dir.glob("*/ogel-*.log"))
        tails = ("\n".join(path.read_text(errors="replace").splitlines()[-lines:]) for path in paths)
        return "\n".join(f"==> {path.parent.name} {path.name}\n{tail}" for path, tail in zip(paths, tails, strict=True))

    def remove(self) -> None:
        try:
            for server in SERVERS:
                self.power_off(server)
            if self.store:
                self.store.stop()
        finally:
            self.network.remove()
            shutil.rmtree(self.dir, ignore_errors=True)


def block(name: str) -> str:
    return runbooks.blocks(PAGE)[name]
