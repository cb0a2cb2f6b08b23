"""Checks formatting and usual mistakes in Python, TypeScript, C, shell scripts and Markdown; `--fix` formats.

The lists `lint-later*.txt` name older files that do not pass yet: take a file out when you work on it. A file that is
newer than a list cannot join it. Rust has `cargo fmt` and clippy; only the width of its comments is checked
here. `--list-long-comments` writes the list for that anew.
"""

from __future__ import annotations

import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).parents[1]
TOOLS = Path(sys.executable).parent
BIOME = ROOT / "console/node_modules/.bin/biome"
LATER = [ROOT / "test_runner/lint-later.txt", ROOT / "test_runner/lint-later-console.txt"]
LATER_COMMENTS = ROOT / "test_runner/lint-later-comments.txt"
COMMENT_COLUMNS = 120  # as for code; rustfmt leaves comments alone
NO_SOURCE = 3  # of PostgreSQL, which has the formatter of C

Command = list[str | Path]


def git(*args: str | Path) -> list[str]:
    return subprocess.run(["git", *args], cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()


def files() -> set[str]:
    """All that git knows or would add, as paths from the root."""
    listed = git("ls-files", "--cached", "--others", "--exclude-standard", "--deduplicate")
    return {name for name in listed if (ROOT / name).is_file()}


def newer_than(path: Path) -> set[str]:
    """The files that were added after this one. A file that was moved is not new."""
    made = git("log", "-1", "--diff-filter=A", "--format=%H", "--", path)
    if not made:
        return set()
    added = ["--find-renames", "--diff-filter=A", "--name-only"]
    committed = git("log", *added, "--format=", f"{made[0]}..")
    return {*committed, *git("diff", *added, "HEAD"), *git("ls-files", "--others", "--exclude-standard")}


def wrongly_excused(later: Path, present: set[str]) -> list[str]:
    names = set(later.read_text().split())
    gone = [f"{later.name} names {name}, which is gone: take it out" for name in sorted(names - present)]
    new = sorted(names & present & newer_than(later))
    return gone + [f"{later.name} is for older files: take {name} out, and make it pass" for name in new]


def is_shell(name: str) -> bool:
    if Path(name).suffix:
        return name.endswith(".sh")
    with (ROOT / name).open("rb") as file:
        return re.match(rb"#!.*\b(ba)?sh\b", file.readline(80)) is not None


def missing_places(names: list[str]) -> list[str]:
    """Files of ours that a document names and that are not there."""
    # Not what git ignores, such as the cluster that `make up` leaves.
    folders = "|".join({re.escape(name.partition("/")[0]) for name in files() if "/" in name})
    place = re.compile(rf"`((?:{folders})/[\w./-]+)`")
    found = ((name, path) for name in names for path in place.findall((ROOT / name).read_text()))
    return [f"{name}: there is no {path}" for name, path in found if not (ROOT / path).exists()]


def long_comments(names: set[str]) -> dict[str, list[int]]:
    """The numbers of the lines of comment that are too long, for each Rust file that has some."""
    found: dict[str, list[int]] = {}
    for name in sorted(name for name in names if name.endswith(".rs")):
        for number, line in enumerate((ROOT / name).read_text().split("\n"), 1):
            if len(line) > COMMENT_COLUMNS and line.lstrip().startswith("//"):
                found.setdefault(name, []).append(number)
    return found


def wrong_comments(present: set[str]) -> list[str]:
    long, later = long_comments(present), set(LATER_COMMENTS.read_text().split())
    lines = (f"{name}:{number}" for name in long if name not in later for number in long[name])
    mended = sorted(later & present - long.keys())
    return [
        *(f"{line}: the comment has more than {COMMENT_COLUMNS} columns" for line in lines),
        *(f"{LATER_COMMENTS.name} names {name}, whose comments fit now: take it out" for name in mended),
        *wrongly_excused(LATER_COMMENTS, present),
    ]


def commands(names: list[str], fix: bool) -> list[Command]:
    """What checks these files, or formats them."""
    python = [name for name in names if name.endswith(".py")]
    c = [name for name in names if re.search(r"\.[ch]$", name)]
    shell = [name for name in names if is_shell(name)]
    markdown = [name for name in names if name.endswith(".md")]
    console = [
        str(ROOT / name) for name in names if re.fullmatch(r"console/(?!dist/|web/schemas\.ts).*\.(tsx?|mjs)", name)
    ]
    if not BIOME.exists():
        print("lint: TypeScript is not checked, because its packages are not here (`make console`)", file=sys.stderr)
        console = []
    biome: Command = ["env", "-C", "console", BIOME, "check", "--error-on-warnings", "--colors=off"]
    found: list[tuple[list[str], Command]]
    if fix:
        found = [
            (python, [TOOLS / "ruff", "check", "--fix", "--quiet"]),
            (python, [TOOLS / "ruff", "format", "--quiet"]),
            (console, [*biome, "--write"]),
            (c, ["test_runner/pgindent"]),
            (shell, [TOOLS / "shfmt", "-w"]),
            (markdown, [TOOLS / "rumdl", "fmt", "--quiet"]),
        ]
    else:
        types = subprocess.run(["test_runner/venv", "path"], cwd=ROOT, capture_output=True, text=True)
        found = [
            (python, [TOOLS / "ruff", "check", "--quiet"]),
            (python, [TOOLS / "ruff", "format", "--check", "--quiet", "--diff"]),
            (python, [TOOLS / "mypy", "--no-error-summary", "--python-executable", types.stdout.strip()]),
            (console, biome),
            (c, ["test_runner/pgindent", "--check", "--diff"]),
            (shell, [TOOLS / "shfmt", "-d"]),
            (shell, [TOOLS / "shellcheck", "--format=gcc"]),
            (markdown, [TOOLS / "rumdl", "check", "--quiet"]),
        ]
    return [[*command, *concerned] for concerned, command in found if concerned]


def run(command: Command) -> str | None:
    """What is wrong, if anything is."""
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode == NO_SOURCE and command[0] == "test_runner/pgindent":
        print("lint: C is not checked, because PostgreSQL's source is not here yet (`make postgres`)", file=sys.stderr)
        return None
    return done.stdout or str(command[0]) if done.returncode else None


def main() -> int:
    fix = "--fix" in sys.argv[1:]
    present = files()
    if "--list-long-comments" in sys.argv[1:]:
        LATER_COMMENTS.write_text("".join(f"{name}\n" for name in long_comments(present)))
        return 0
    later = {name for path in LATER for name in path.read_text().split()}
    names = sorted(present - later)
    if fix:
        for command in commands(names, fix):
            run(command)
        return 0
    wrong = [line for path in LATER for line in wrongly_excused(path, present)]
    wrong += wrong_comments(present)
    wrong += missing_places([name for name in names if name.endswith(".md")])
    with ThreadPoolExecutor() as threads:
        wrong += filter(None, threads.map(run, commands(names, fix)))
    if wrong:
        print(*wrong, "`make fix` formats; the rest is to be corrected by hand", sep="\n")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
