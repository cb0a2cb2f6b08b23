"""The manual's links resolve, and its table of contents is complete."""

import re
import subprocess
from pathlib import Path

from harness.cluster import ROOT

DOCS = ROOT / "docs"


def prose(page: Path) -> str:
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)


def links(page: Path) -> list[str]:
    """The targets of the page's relative links and images."""
    return re.findall(r"\]\((?!\w+:)([^)\s]+)\)", prose(page))


def resolves(target: str, source: Path, within: Path) -> bool:
    """Whether a link in `source` leads to a file under `within`, and to a heading if it has an anchor."""
    path, _, anchor = target.partition("#")
    file = (source.parent / path if path else source).resolve()
    if not file.exists() or not file.is_relative_to(within.resolve()):
        return False
    if not anchor:
        return True
    headings = re.findall(r"^#+ (.*)$", prose(file), re.MULTILINE)
    return anchor in {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def git(*args: str) -> list[str]:
    return subprocess.run(["git", *args], cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()


def test_broken_links_are_detected(tmp_path: Path):
    page = tmp_path / "page.md"
    page.write_text(
        "# A `title`\n```\n# comment\n```\n"
        "[a](#a-title) [b](page.md) [c](https://example.com) [d](gone.md) [e](page.md#comment) [f](..)"
    )
    assert [link for link in links(page) if not resolves(link, page, tmp_path)] == ["gone.md", "page.md#comment", ".."]


def test_links_resolve():
    """The site contains only the manual, so the manual's links must stay inside it."""
    pages = [ROOT / name for name in git("ls-files", "--cached", "--others", "--exclude-standard", "*.md")]
    broken = [
        f"{page.relative_to(ROOT)}: {link}"
        for page in pages
        for link in links(page)
        if not resolves(link, page, DOCS if page.parent == DOCS else ROOT)
    ]
    assert broken == []


def test_sources_name_existing_pages():
    mentions = git("grep", "-IoE", r"docs/[A-Za-z-]+\.md(#[a-z0-9_-]+)?")
    assert [line for line in mentions if not resolves(line.partition(":")[2], ROOT / "README.md", DOCS)] == []


def test_every_page_is_in_the_table_of_contents():
    assert {"SUMMARY.md", *links(DOCS / "SUMMARY.md")} == {page.name for page in DOCS.glob("*.md")}


def test_each_page_of_the_user_manual_stays_short():
    """Counts the README and all pages before the internals, except the generated references."""
    contents = (DOCS / "SUMMARY.md").read_text().partition("# Internals")[0]
    names = set(re.findall(r"\]\((\S+\.md)\)", contents)) - {"commands.md", "configuration.md", "metrics.md"}
    pages = [ROOT / "README.md", *(DOCS / name for name in names)]
    words = {page.name: sum(bool(re.search(r"\w", word)) for word in page.read_text().split()) for page in pages}
    assert len(words) > 30 and {name: count for name, count in words.items() if count > 2000} == {}
