"""Our patches keep PostgreSQL's ABI, so extensions that were compiled for a stock server load unchanged."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import ROOT, ext_dir, pg_manifest

HEADERS = "include/postgresql/server"
# Patterns and replacements for the two intended differences.
ALLOWED = {
    # The rest of this struct is private to the storage managers, which also allocate it.
    r"(smgr_cached_nblocks\[.*?;).*?(\} SMgrRelationData)": r"\1\2",
    # The stock form of the inline RelationGetSmgr() still works.
    r"rd_smgr = smgropen.*?;": "",
}


def declarations(header: str) -> Iterator[str]:
    """Each preprocessor directive and top-level declaration, without comments and white space."""
    for pattern, replacement in {r"/\*.*?\*/|\\\n": "", **ALLOWED}.items():
        header = re.sub(pattern, replacement, header, flags=re.DOTALL)
    pending = ""
    for line in header.splitlines():
        pending += "".join(line.split())
        if pending.startswith("#") or (pending.count("{") == pending.count("}") and pending.endswith((";", "}"))):
            yield pending
            pending = ""
    assert not pending


def changed(stock: str, patched: str) -> set[str]:
    return set(declarations(stock)) - set(declarations(patched))


@pytest.mark.parametrize(
    ("stock", "patched"),
    [
        ("struct s {\nint a;\n};", "struct s {\nint a;\nint b;\n};"),
        ("enum e {\nA,\nC\n};", "enum e {\nA,\nB,\nC\n};"),
        ("extern void f(int a,\nint c);", "extern void f(int a,\nint b,\nint c);"),
        ("#define SIZE 1", "#define SIZE 2"),
    ],
)
def test_a_break_is_detected_but_no_addition(stock: str, patched: str) -> None:
    assert changed(stock, patched)
    assert not changed(stock, f"extern int added;\n{stock}")


@pytest.mark.parametrize("major", [17, 18])
def test_patches_only_add_declarations(major: int, tmp_path: Path) -> None:
    """Reverses the patches in a copy of the installed headers, because CI builds only one stock version."""
    installed, patches = (
        Path(pg_manifest(major)["patched"]) / HEADERS,
        sorted(ROOT.glob(f"pgxn/patches/{major}/*.patch")),
    )
    touched = set(re.findall(r"^--- a/(\S+)", "".join(patch.read_text() for patch in patches), re.MULTILINE))
    # Headers are generated from these.
    assert not [name for name in touched if name.endswith((".dat", ".y", ".txt", ".in"))]
    headers = [name.removeprefix("src/include/") for name in touched if name.endswith(".h")]
    assert headers
    stock = shutil.copytree(installed, tmp_path / "src/include")
    for patch in reversed(patches):
        subprocess.run(["git", "apply", "--reverse", "-C1", "--include=src/include/*", patch], cwd=tmp_path, check=True)
    for name in headers:
        before, after = (stock / name).read_text(), (installed / name).read_text()
        assert before != after and changed(before, after) == set(), name


def symbols(*arguments: str) -> set[str]:
    output = subprocess.check_output(["nm", "--defined-only", "--format=just-symbols", *arguments], text=True)
    return {name for name in output.split() if "@" not in name}


def exported(build: str) -> set[str]:
    return symbols("--dynamic", f"{pg_manifest()[build]}/bin/postgres")


def test_the_server_exports_every_stock_symbol() -> None:
    assert "smgropen" in exported("stock") and exported("stock") - exported("patched") == set()


def test_the_extension_redefines_no_symbol_of_the_server() -> None:
    """The linker would silently bind the extension's calls of PostgreSQL's function to our own."""
    ours = symbols("--extern-only", *map(str, ext_dir().glob("obj/*.o")))
    assert "_PG_init" in ours and ours & exported("patched") == set()
