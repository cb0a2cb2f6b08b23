"""The extension's files include each other in the order that `compute-ext/README.md` states."""

from __future__ import annotations

import re
from collections import defaultdict
from graphlib import TopologicalSorter
from pathlib import Path

from harness.cluster import ROOT

EXTENSION = ROOT / "compute-ext"

# From the lowest to the highest. A name is a directory, or a top-level source file with its header.
LAYERS = [
    ["compat", "relfork", "guc", "aux_file", "shutdown_checkpoint"],
    ["monitoring/"],
    ["page_client/", "page_stream"],
    ["host/"],
    ["cache/", "relsize", "local_pages"],
    ["prefetch/", "index_position", "index_prefetch"],
    ["smgr/", "init_fork"],
    ["branching/"],
    ["owners/"],
    ["publishing/"],
    ["replica/"],
    ["restrictions/"],
    ["state/"],
    ["listen/", "session/"],
    ["ogel", "views"],
]
RANKS = {name: rank for rank, names in enumerate(LAYERS) for name in names}

# `preload/` is a separate library.
FILES = [path.relative_to(EXTENSION) for path in sorted(EXTENSION.rglob("*.[ch]")) if path.parent.name != "preload"]


def part_of(file: Path) -> str:
    return f"{file.parts[0]}/" if len(file.parts) > 1 else file.stem


def module_of(file: Path) -> str:
    """A source file and its header form one module. Only the header of `smgr.c` has another name."""
    return "smgr" if file.name == "ogel_smgr.h" else file.stem


def includes() -> list[tuple[Path, Path]]:
    """Each file with each header of the extension that it includes. All directories are on the include path."""
    headers = {spelling: file for file in FILES for spelling in (file.name, str(file))}
    pattern = re.compile(r'^\s*#\s*include\s*["<](?:\.\./)*(.+?)[">]', re.MULTILINE)
    named = ((file, name) for file in FILES for name in pattern.findall((EXTENSION / file).read_text()))
    found = [(file, headers[name]) for file, name in named if name in headers]
    assert len(found) > len(FILES)
    return found


def test_every_file_belongs_to_a_layer() -> None:
    assert {part_of(file) for file in FILES} == set(RANKS)


def test_no_file_includes_a_header_of_a_higher_layer() -> None:
    upward = [f"{file}: {header}" for file, header in includes() if RANKS[part_of(header)] > RANKS[part_of(file)]]
    assert upward == []


def test_the_storage_manager_and_the_layers_below_it_have_no_include_cycles() -> None:
    graph: dict[str, set[str]] = defaultdict(set)
    for file, header in includes():
        if RANKS[part_of(file)] <= RANKS["smgr/"] and module_of(file) != module_of(header):
            graph[module_of(file)].add(module_of(header))
    # Raises CycleError, which lists the modules of a cycle.
    TopologicalSorter(graph).prepare()
