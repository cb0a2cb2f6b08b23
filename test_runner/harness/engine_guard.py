"""Runs dockerd, and restores the machine's network settings when it ends: `engine_guard.py /proc/sys dockerd …`.

The end of standard input stops dockerd, so the settings are restored even if the test run is killed.
"""

from __future__ import annotations

import re
import select
import shutil
import signal
import subprocess
import sys
from pathlib import Path

FAMILIES = ["iptables", "ip6tables"]
# dockerd and `Engine` change these. Changing `ip_forward` resets other settings, so it is restored first.
SETTINGS = ["net/ipv4/ip_forward", *(f"net/bridge/bridge-nf-call-{family}" for family in FAMILIES)]
STOP_TIMEOUT_S = 50


def rules(family: str) -> str:
    return subprocess.run([f"{family}-save"], capture_output=True, text=True, check=True).stdout


def restore_rules(family: str, before: str) -> None:
    """`iptables-restore` leaves the tables alone that its input omits, so those that are new are emptied."""
    for table in re.findall(r"^\*(\w+)$", rules(family), re.MULTILINE):
        if f"*{table}" not in before.splitlines():
            before += f"*{table}\n" + (":FORWARD ACCEPT [0:0]\n" if table == "filter" else "") + "COMMIT\n"
    subprocess.run([f"{family}-restore"], input=before, text=True, check=True)


def run(command: list[str]) -> None:
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as daemon:
        try:
            while daemon.poll() is None and not select.select([sys.stdin], [], [], 0.1)[0]:
                pass
        finally:
            daemon.terminate()
            try:
                daemon.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                daemon.kill()


def main(sysctl: str, *command: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # If dockerd loads the module that provides a setting, `Engine` sets it to 0, which acts as without the module.
    settings = {path: path.read_text() for name in SETTINGS if (path := Path(sysctl, name)).exists()}
    firewall = {}
    for family in filter(lambda family: shutil.which(f"{family}-save"), FAMILIES):
        try:
            firewall[family] = rules(family)
        except subprocess.CalledProcessError as error:
            print(f"{family} is unusable: {error.stderr}", file=sys.stderr)
    try:
        run(list(command))
    finally:
        for path, value in settings.items():
            if path.read_text() != value:
                path.write_text(value)
        for family, before in firewall.items():
            restore_rules(family, before)


if __name__ == "__main__":
    main(*sys.argv[1:])
