"""Records passed tests and seeds as soon as they end, so that `make qualify` can continue after an interruption."""

from __future__ import annotations

import os
from pathlib import Path

SEED_JOURNAL = "OGEL_SEED_JOURNAL"


def append(journal: Path, entry: str) -> None:
    with journal.open("a") as file:
        file.write(f"{entry}\n")


def read(journal: Path) -> list[str]:
    """Omits a last entry that was written only in part."""
    return journal.read_text().split("\n")[:-1] if journal.exists() else []


def remove(journal: Path, prefix: str) -> None:
    """Removes the entries that begin with `prefix`."""
    replacement = journal.with_suffix(".new")
    replacement.write_text("".join(f"{entry}\n" for entry in read(journal) if not entry.startswith(prefix)))
    replacement.replace(journal)


def seed_passed(seed: int) -> None:
    """Each random suite calls this. It has no effect outside `make qualify`."""
    if journal := os.environ.get(SEED_JOURNAL):
        append(Path(journal), str(seed))


def chosen_seeds(count: int, first: int = 1) -> range:
    """The one seed `SEED`, or `N` seeds from `FIRST`. The arguments are the defaults."""
    if seed := os.environ.get("SEED"):
        return range(int(seed), int(seed) + 1)
    first = int(os.environ.get("FIRST") or first)
    return range(first, first + int(os.environ.get("N") or count))
