"""The README has `make test` follow `make up`, so the lints must pass beside a cluster's folder."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import lint


def test_a_document_may_name_a_clusters_files_but_no_missing_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lint, "ROOT", tmp_path)
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    for folder in (".ogel", ".ci"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "there").touch()
    (tmp_path / ".gitignore").write_text(".ogel\n")
    (tmp_path / "page.md").write_text("`.ogel/proxy.key`, `/ogel/v1`, `/ci/v1`, `.ci/there` and `.ci/gone`")
    assert lint.missing_places(["page.md"]) == ["page.md: there is no .ci/gone"]
