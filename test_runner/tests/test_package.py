"""The packages on a bare Debian without network and compiler, as root and as an ordinary user (`make test-package`)."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import ROOT
from harness.runbooks import execute

PACKAGES = ROOT / "target" / "package"
# What a user does first, from nothing to a branch that has slept.
FIRST_HOUR = """
set -eu
cd "$(mktemp -d /srv/shop-XXXX)" && chmod 755 .
ogel up --port 0 --sleep-after 1 >/dev/null
ogel psql -- -Atc 'CREATE TABLE t AS SELECT 41 AS answer; CREATE EXTENSION pg_trgm'
ogel branch create dev >/dev/null
url=$(ogel url dev)
ogel exec dev psql -Atc 'UPDATE t SET answer = answer + 1'
n=0
while ! ogel why dev | grep -q 'has been suspended'; do n=$((n + 1)); [ $n -lt 600 ]; sleep 0.1; done
echo "answer: $(/usr/lib/ogelbase/pgsql/bin/psql "$url" -Atc 'SELECT answer FROM t')"
ogel project create old --pg-version 17 >/dev/null
version="SELECT current_setting('server_version_num')::int / 10000"
echo "versions: $(ogel psql -- -Atc "$version") $(ogel psql -p old -- -Atc "$version")"
ogel upgrade main -p old --yes >/dev/null
echo "upgraded: $(ogel psql -p old -- -Atc "$version")"
test -s /usr/lib/ogelbase/monitoring/ogelbase.yml
ogel status
ogel down
"""


@pytest.fixture(scope="module")
def debian() -> Iterator[Path]:
    """The root of a Debian 12 with nothing but what every Debian has."""
    if os.geteuid() != 0 or shutil.which("debootstrap") is None:
        pytest.skip("needs root and debootstrap")
    # PostgreSQL's own user goes through it.
    with tempfile.TemporaryDirectory(prefix="ogel-debian-") as folder:
        root = Path(folder) / "root"
        Path(folder).chmod(0o755)
        subprocess.run(["debootstrap", "--variant=minbase", "bookworm", str(root)], check=True, stdout=subprocess.DEVNULL)
        yield root


def within(root: Path, script: str, user: str = "root") -> str:
    """Runs a script there, with a loopback and no other network, and ends what it leaves behind."""
    inside = f"mount -t proc proc {root}/proc && mount -t tmpfs tmpfs {root}/dev/shm && ip link set lo up && exec chroot {root} runuser -u {user} -- sh -c \"$1\""
    devices = "".join(f"[ -e {root}/dev/{name} ] || mknod -m 666 {root}/dev/{name} c 1 {minor}; " for name, minor in [("null", 3), ("zero", 5), ("urandom", 9)])
    command = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c", f"{devices} mkdir -p {root}/dev/shm; {inside}", "sh", script]
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/"}
    done = subprocess.run(command, env=environment, text=True, capture_output=True, timeout=300)
    assert done.returncode == 0, done.stderr + done.stdout
    return done.stdout


@pytest.mark.heavy
def test_everything_works_from_the_first_minute(debian: Path):
    (package,) = PACKAGES.glob("*.deb")
    shutil.copy(package, debian / "tmp" / "ogelbase.deb")
    within(debian, "dpkg -i /tmp/ogelbase.deb && useradd --create-home alice && chmod 1777 /srv && ! command -v cc && ! command -v make")
    for user in ["alice", "root"]:
        said = within(debian, FIRST_HOUR, user)
        assert "answer: 42" in said and "versions: 18 17\nupgraded: 18" in said and "The cluster is healthy." in said, said
    # Data stays when the package goes, and is there when it comes back.
    within(debian, "dpkg -r ogelbase && ls /srv/shop-*/.ogel/ogel.json && dpkg -i /tmp/ogelbase.deb")
    found = within(debian, "cd $(find /srv -maxdepth 1 -name 'shop-*' -user alice) && ogel up >/dev/null && ogel psql -- -Atc 'SELECT answer FROM t' && ogel down", "alice")
    assert found.split()[0] == "41"


@pytest.mark.heavy
def test_the_archive_runs_from_any_folder(debian: Path):
    (archive,) = PACKAGES.glob("*.tar.gz")
    subprocess.run(["tar", "-xf", str(archive), "-C", str(debian / "opt")], check=True)
    (folder,) = (debian / "opt").iterdir()
    folder.rename(debian / "opt" / "a folder")
    script = "useradd --create-home bob 2>/dev/null; cd /home/bob && runuser -u bob -- sh -c '\"/opt/a folder/bin/ogel\" up --port 0 && \"/opt/a folder/bin/ogel\" psql -- -Atc \"SELECT 6 * 7\" && \"/opt/a folder/bin/ogel\" down'"
    assert "\n42\n" in within(debian, script)


@pytest.mark.heavy
@pytest.mark.timeout(3600)
def test_cargo_install_from_git_starts_a_cluster():
    """Installs the last commit, without uncommitted changes."""
    (archive,) = PACKAGES.glob("*.tar.gz")
    with tempfile.TemporaryDirectory(prefix="ogel-cargo-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        env = {key: value for key, value in os.environ.items() if not key.startswith("OGEL_")}
        env |= {"REPOSITORY": ROOT.as_uri(), "TARBALL": str(archive), "PATH": f"{directory}/bin:{env['PATH']}"}
        env |= {"CARGO_INSTALL_ROOT": name, "XDG_DATA_HOME": f"{name}/share"}

        def ogel(*args: str) -> str:
            return subprocess.run([directory / "bin" / "ogel", *args], env=env, cwd=directory, capture_output=True, text=True).stdout

        try:
            execute("cargo-install", env, directory, timeout_s=3500)
            assert ogel("psql", "--", "-Atc", "SELECT 6 * 7") == "42\n"
            (installed,) = json.loads((directory / ".crates2.json").read_text())["installs"].values()
            assert installed["profile"] == "release"
        finally:
            if (directory / ".ogel").exists():
                ogel("destroy", "--yes")
