"""Measures what a cluster uses, and decides whether that levels off."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from statistics import median, quantiles

from harness.cluster import process_status
from years.site import Site

# By then the first history has expired, and the backups that contain it have been pruned.
WARM_UP_DAYS = 120
LEAST_DAYS = 2 * WARM_UP_DAYS
GROWTH = 1.25
# Differences that do not count as growth, by the last word of a quantity's name.
NOISE = {"MB": 16, "kB": 16, "files": 10, "descriptors": 10, "ms": 100}
# The catalog's copy keeps two logs of at most 1,000 pages. Their cycle lasts months, too long to compare medians.
MAX_CATALOG_FILES = 2000

Sample = dict[str, float]


def file_sizes(directory: Path, pattern: str = "**/*") -> list[int]:
    """The allocated bytes of each file. Services delete files meanwhile."""
    sizes = []
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            with suppress(FileNotFoundError):
                sizes += [path.lstat().st_blocks * 512] if path.match(pattern) else []
    return sizes


def measure(site: Site) -> Sample:
    root = site.cluster.dir
    sample: Sample = {}
    services = ("safekeeper-1", "pageserver", "control-plane", "host")
    directories = {"store": root / "remote", "backups": site.repository} | {name: root / name for name in services}
    for name, directory in directories.items():
        sizes = file_sizes(directory)
        sample |= {f"{name} disk MB": sum(sizes) / 2**20, f"{name} files": len(sizes)}
    catalog_files = len(file_sizes(root / "remote/control"))
    assert catalog_files <= MAX_CATALOG_FILES, f"the catalog's copy has {catalog_files} objects"
    sample["store files"] -= catalog_files
    for node in site.cluster.ogel("status")["nodes"]:
        if (pid := node["process"]["pid"]) and not node["branch"]:
            sample[f"{node['name']} memory MB"] = int(process_status(pid)["RssAnon"].split()[0]) / 1024
            sample[f"{node['name']} descriptors"] = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    return sample


def log_bytes(site: Site) -> int:
    """Rotation bounds these logs at a size that this test does not reach, so their daily growth must level off."""
    return sum(file_sizes(site.cluster.dir / "logs"))


def check_no_crash(logs: Path) -> None:
    """The daemon restarts a service at once, so its clients may not notice a crash."""
    for log in logs.glob("*.log"):
        crash = re.search(r"(panicked at|fatal runtime error).*", log.read_text(errors="replace"))
        assert not crash, f"{log.stem} has crashed: {crash[0]}"


def growing(samples: dict[int, Sample]) -> list[str]:
    """Compares the medians of the two halves of the days after the warm-up."""
    middle, found = (WARM_UP_DAYS + max(samples)) / 2, []
    for name in sorted({name for sample in samples.values() for name in sample}):
        values = {day: sample[name] for day, sample in samples.items() if day >= WARM_UP_DAYS and name in sample}
        earlier = [value for day, value in values.items() if day < middle]
        # Restarts empty the caches, and one half may have more of them.
        before = quantiles(earlier)[-1] if name.endswith("memory MB") else median(earlier)
        after = median(value for day, value in values.items() if day >= middle)
        if after > GROWTH * before + NOISE[name.split()[-1]]:
            found.append(f"{name}: {before:.0f}, later {after:.0f}")
    return found
