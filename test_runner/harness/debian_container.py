"""A cluster from our Debian package, in a container of Debian 13."""

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from harness.cluster import RELEASE
from harness.engine import Engine


class Debian:
    def __init__(self, engine: Engine, container: str) -> None:
        self.engine, self.container = engine, container

    def shell(self, script: str, **variables: str) -> str:
        """Raises RuntimeError if any command fails."""
        options = [f"-e{name}={value}" for name, value in variables.items()]
        bash = ["bash", "-euo", "pipefail", "-c", script]
        done = self.engine.run("exec", *options, self.container, *bash, check=False, timeout_s=1800)
        if done.returncode != 0:
            raise RuntimeError(f"{done.stdout[-1000:]}{done.stderr[-2000:]}".strip())
        return done.stdout.strip()

    def install(self, packages: str) -> None:
        self.shell(f"apt-get install -qy --no-install-recommends -o Dpkg::Options::=--force-unsafe-io {packages}")

    def ogel(self, *args: str) -> Any:
        return json.loads(self.shell(shlex.join(["ogel", "--json", *args])))

    def sql(self, project: str, statements: str, branch: str = "main") -> str:
        return self.shell(f'ogel psql {branch} -p {project} -XAtq -v ON_ERROR_STOP=1 <<<"$SQL"', SQL=statements)

    def suspend(self, project_id: str) -> None:
        """The next start has empty caches."""
        for endpoint in self.ogel("api", path := f"/projects/{project_id}/endpoints")["endpoints"]:
            self.ogel("api", "-X", "POST", f"{path}/{endpoint['id']}/suspend")


@contextmanager
def debian_cluster() -> Iterator[Debian]:
    engine = Engine()
    engine.provide_debian("trixie")
    variables = ["-eDEBIAN_FRONTEND=noninteractive", "-eLANG=C.UTF-8", "-eOGEL_DIR=/srv/ogel", "-eOGEL_KEEP_CACHE_S=0"]
    options = ["-d", "--init", "-v", f"{RELEASE.parent}/package:/package:ro", *variables]
    debian = Debian(engine, engine.run("run", *options, "debian:trixie-slim", "sleep", "infinity").stdout.strip())
    try:
        debian.shell("mkdir -p /usr/share/man/man1; apt-get update")
        debian.install("/package/ogelbase_*.deb")
        debian.ogel("up", "--pg-version", "17", "--no-compute")
        yield debian
    finally:
        engine.run("rm", "-f", debian.container)
        engine.stop()
