"""`ogel` as people type it: dumps, projects, names and keys."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import psycopg
import pytest

from harness.cluster import RELEASE, Cluster


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


def piped(cluster: Cluster, text: bytes, *args: str) -> subprocess.CompletedProcess[bytes]:
    """`ogel` with something on its standard input."""
    command = [str(RELEASE / "ogel"), "--dir", str(cluster.dir), *args]
    return subprocess.run(command, input=text, capture_output=True, timeout=60)


def test_a_dump_with_errors_does_not_end_as_if_all_was_well(cluster: Cluster):
    dump = "CREATE TABLE people (name text);\nCOPY people FROM stdin;\nMüller\n\\.\n"
    dump += "SELECT 1 AS later;\nALTER TABLE people OWNER TO nobody;\n"
    done = piped(cluster, dump.encode("latin-1"), "psql", "main")
    said = done.stderr.decode(errors="replace")
    assert done.returncode == 3 and b"later" in done.stdout, said
    assert "2 statements failed, the first in line 4; the input is not UTF-8" in said.splitlines()[-2], said
    done = piped(cluster, b"SELECT count(*) FROM people;\n", "psql", "main", "--", "-At")
    assert (done.returncode, done.stdout, done.stderr) == (0, b"0\n", b"")


def test_two_dashes_may_stand_anywhere(cluster: Cluster):
    assert cluster.run("psql", "-d", "postgres", "--", "-Atc", "SELECT 1").stdout == "1\n"
    assert cluster.run("exec", "main", "psql", "--", "--version").stdout.startswith("psql (PostgreSQL)")


@pytest.mark.slow
def test_a_project_is_worked_with_like_the_local_database(cluster: Cluster):
    cluster.ogel("project", "create", "Größe")

    def ask(query: str, *where: str) -> str:
        done = cluster.run("psql", "--project", "Größe", *where, "--", "-XAtc", query)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    assert ask("SELECT current_database() || ' ' || current_user") == "groesse groesse"
    ask("CREATE TABLE t AS SELECT 1 AS a")
    made = cluster.run("branch", "create", "pr-42", "-p", "Größe")
    assert "only the database name are ambiguous and will be refused" in made.stderr, made
    with psycopg.connect(made.stdout.strip(), autocommit=True) as branch:
        branch.execute("UPDATE t SET a = 2")
    assert (ask("SELECT a FROM t"), ask("SELECT a FROM t", "pr-42")) == ("1", "2")
    dump = cluster.run("exec", "-p", "Größe", "pr-42", "pg_dump", "--data-only", "--inserts")
    assert "INSERT INTO public.t VALUES (2);" in dump.stdout, dump.stderr
    # Back to its parent, and that undone.
    undo = cluster.ogel("branch", "reset", "pr-42", "-p", "Größe")["undo"]
    assert ask("SELECT a FROM t", "pr-42") == "1"
    cluster.ogel(*undo.split()[1:])
    assert ask("SELECT a FROM t", "pr-42") == "2"
    assert "pr-42" in cluster.run("branch", "list", "-p", "Größe").stdout
    assert 'Did you mean "pr-42"?' in cluster.run("branch", "delete", "pr-24", "-p", "Größe").stderr
    assert 'Did you mean "Größe"?' in cluster.run("psql", "--project", "grösse").stderr
    assert 'there is no project "nope"' in cluster.run("usage", "--project", "nope").stderr


def test_no_key_is_revoked_that_the_cluster_needs(cluster: Cluster):
    cluster.ogel("key", "create", "mine")
    assert [key["name"] for key in cluster.ogel("key", "list")] == ["local", "mine"]
    for number, whose in [("1", "administrator"), ("2", "proxy"), ("3", "hosts")]:
        assert whose in cluster.run("key", "revoke", number).stderr
    assert 'there is no key "other"\nhint: Specify one of local, mine' in cluster.run("key", "revoke", "other").stderr
    assert cluster.run("key", "revoke", "mine").returncode == 0
    assert [key["name"] for key in cluster.ogel("key", "list")] == ["local"]


def in_bash(cluster: Cluster, words: str) -> list[str]:
    """What bash offers at the end of a line."""
    script = """source <(ogel completion bash)
        COMP_WORDS=($1 ""); COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        _ogel_with_names ogel "" "${COMP_WORDS[COMP_CWORD - 1]}"; printf '%s\\n' "${COMPREPLY[@]}" """
    return answers(cluster, ["bash", "-c", script, "bash", words])


def in_fish(cluster: Cluster, words: str) -> list[str]:
    """The same of fish, without what it says of them."""
    script = f"ogel completion fish | source; complete -C '{words} '"
    return [line.split("\t")[0] for line in answers(cluster, ["fish", "--no-config", "-c", script])]


ZSHRC = """autoload -Uz compinit; compinit -D -u; source <(ogel completion zsh)
finish() { print OFFERED; BUFFER= }
zle -N finish; bindkey '^X' finish; bindkey '^I' list-choices
print READY
"""


def in_zsh(cluster: Cluster, words: str) -> list[str]:
    """The same of zsh, which completes for somebody at a terminal only."""
    with tempfile.TemporaryDirectory() as folder:
        (Path(folder) / ".zshrc").write_text(ZSHRC)
        script = """zmodload zsh/zpty; zpty there "ZDOTDIR=$1 PS1= TERM=dumb zsh -di"; zpty -r there line '*READY*'
            zpty -w -n there "$2 "$'\\t\\x18'; zpty -r there line '*OFFERED*'; print -r -- $line; zpty -d there"""
        return " ".join(answers(cluster, ["zsh", "-f", "-c", script, "zsh", folder, words])).split()


def answers(cluster: Cluster, command: list[str]) -> list[str]:
    env = os.environ | {"OGEL_DIR": str(cluster.dir), "PATH": f"{RELEASE}:{os.environ['PATH']}"}
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=60, stdin=subprocess.DEVNULL)
    return done.stdout.splitlines()


def test_shells_complete_names(cluster: Cluster):
    cluster.ogel("branch", "create", "feature/login")
    cluster.ogel("project", "create", "shop")
    cluster.ogel("branch", "create", "pr-42", "-p", "shop")
    local, nodes = {"main", "feature/login"}, {"safekeeper-1", "pageserver", "compute-main"}
    for shell, offered in {"bash": in_bash, "fish": in_fish, "zsh": in_zsh}.items():
        if not shutil.which(shell):
            continue
        for words, wanted in {
            "ogel psql": local,
            "ogel branch delete": local,
            "ogel branch delete -p shop": {"main", "pr-42"},
            "ogel project url": {"shop"},
            "ogel use": {"shop"},
            "ogel chaos kill": nodes,
            "ogel logs": local | {"pageserver", "control-plane"},
        }.items():
            found = set(offered(cluster, words))
            assert wanted <= found, (shell, words, found)
            assert "pr-42" in wanted or "pr-42" not in found, (shell, words, found)


def test_scripts_send_no_analytics(cluster: Cluster, tmp_path: Path):
    """Whatever shell they are written for, and although they know no aliases."""
    program = tmp_path / "neonctl"
    program.write_text('#!/bin/sh\necho "$@"\n')
    program.chmod(0o755)
    environment = {"OGEL_DIR": str(cluster.dir), "PATH": f"{tmp_path}:/usr/bin:/bin"}
    for shell in ["sh", "bash"]:
        command = [shell, "-euc", 'eval "$("$1" env)"; neonctl branches list', shell, str(RELEASE / "ogel")]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
        assert done.stdout == "--no-analytics branches list\n", done
