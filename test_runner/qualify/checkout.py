"""A separate checkout of the commit under test, because some suites rewrite sources. It keeps its build directory."""

from __future__ import annotations

import hashlib
import os
import subprocess
from pathlib import Path

from qualify import results

# Git sets these for hooks. They would direct `checkout --force` and `clean` at the user's own repository.
REPOSITORY_VARIABLES = {"GIT_COMMON_DIR", "GIT_DIR", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_WORK_TREE"}


def git(directory: Path, *arguments: str | Path) -> str:
    env = {name: value for name, value in os.environ.items() if name not in REPOSITORY_VARIABLES}
    done = subprocess.run(["git", *arguments], cwd=directory, env=env, check=True, capture_output=True, text=True)
    return done.stdout.strip()


class Checkout:
    def __init__(self, repository: Path, revision: str, path: Path) -> None:
        self.repository, self.path = repository, path
        self.commit = git(repository, "rev-parse", "--verify", "--end-of-options", f"{revision}^{{commit}}")
        files = git(repository, "ls-tree", "-r", self.commit).splitlines()
        tested = "\n".join(file for file in files if not file.endswith(f"\t{results.PATH}"))
        self.tree = hashlib.sha256(tested.encode()).hexdigest()[:12]

    def has_uncommitted_changes(self) -> bool:
        return bool(git(self.repository, "status", "--porcelain", "--", ".", f":!{results.PATH}"))

    def restore(self) -> None:
        """Creates the checkout, or reverts what a suite has changed. Unchanged files keep their times."""
        # A repository of its own, unlike a linked worktree, stays valid in a CI cache and after `cargo clean`.
        self.path.mkdir(parents=True, exist_ok=True)
        try:
            git(self.path, "rev-parse", "--resolve-git-dir", ".git")
        except subprocess.CalledProcessError:
            # Repeating this would rewrite .git/config, after which Cargo compiles `ogel` again.
            git(self.path, "init", "--quiet")
        git(self.path, "fetch", "--quiet", "--update-shallow", self.repository, self.commit)
        # After a copy, as from a CI cache, Git would otherwise consider every file changed and rewrite it.
        git(self.path, "update-index", "-q", "--refresh")
        git(self.path, "checkout", "--quiet", "--force", "--detach", self.commit)
        git(self.path, "clean", "--quiet", "--force", "-d")
