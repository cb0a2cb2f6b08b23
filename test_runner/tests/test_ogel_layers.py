"""The dependency rules inside the `ogel` crate: docs/architecture.md#dependency-rules."""

from __future__ import annotations

import re
from pathlib import Path

from harness.cluster import ROOT

SOURCE = ROOT / "ogel/src"
# lib.rs declares it as a module of the crate's root.
NOT_A_COMMAND = SOURCE / "commands/claim.rs"


def module_of(file: Path) -> tuple[str, ...]:
    parts = file.relative_to(SOURCE).with_suffix("").parts
    return ("claim",) if file == NOT_A_COMMAND else tuple(part for part in parts if part != "mod")


def imported_modules(text: str, depth: int) -> set[str]:
    """The top-level modules that a file names, with `crate::` or with `depth` times `super::`."""
    code = re.sub(r"//.*", "", text)
    found = set()
    for root in re.finditer(rf"(?<![\w:])(?:crate::|(?:super::){{{depth}}})", code):
        nesting = 0
        for token in re.finditer(r"[{}]|(?:::)?\w+", code[root.end() :]):
            nesting += {"{": 1, "}": -1}.get(token[0], 0)
            if nesting <= 1 and token[0].isidentifier():
                found.add(token[0])
            if nesting == 0:
                break
    return found


def imports() -> set[tuple[str, str]]:
    """Pairs of different top-level modules, of which the first uses the second."""
    modules = {file: module_of(file) for file in SOURCE.rglob("*.rs") if file.name != "lib.rs"}
    return {
        (module[0], imported)
        for file, module in modules.items()
        for imported in imported_modules(file.read_text(), len(module)) - {module[0]}
    }


def test_nested_imports_and_paths_in_expressions_are_found() -> None:
    text = "use crate::{a::{b, c::d}, e, f::g};\n// crate::h\nfn i() { crate::j::k(super::l, super::super::m::n) }"
    assert imported_modules(text, 2) == {"a", "e", "f", "j", "m"}


def test_only_commands_import_commands() -> None:
    assert {user for user, used in imports() if used == "commands"} == set()


def test_the_client_and_the_daemon_are_separate() -> None:
    found = imports()
    assert {("commands", "client"), ("client", "protocol"), ("daemon", "protocol")} <= found
    assert {used for user, used in found if user == "daemon"} & {"client", "platform", "target"} == set()
    assert {user for user, used in found if used == "daemon"} == set()
