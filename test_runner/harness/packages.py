"""Debian packages of a small extension, built against stock PostgreSQL, in a signed repository."""

import hashlib
import subprocess
from email.utils import formatdate
from pathlib import Path

from harness.cluster import PG_MAJOR, pg_manifest

MODULE = """
#include "postgres.h"
#include "fmgr.h"
#include "miscadmin.h"
{prelude}
PG_MODULE_MAGIC;
extern int library_answer(void);
static bool preloaded;
void _PG_init(void) {{ preloaded = process_shared_preload_libraries_in_progress; }}
PG_FUNCTION_INFO_V1(answer);
Datum answer(PG_FUNCTION_ARGS) {{ PG_RETURN_INT32(preloaded ? {result} : 0); }}
"""


def run(*command: str | Path, text: str = "") -> str:
    return subprocess.run(command, input=text, text=True, check=True, stdout=subprocess.PIPE).stdout


class Repository:
    """Has the extension `answer`. If it is preloaded, its function returns 42 from the library of another package."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.sources = directory, directory / "test.list"
        self.library = directory / "library/usr/lib/libanswer.so.1"
        self._compile(self.library, "int library_answer(void) { return 42; }", "-Wl,-soname,libanswer.so.1")
        packages = [self._package(directory / "library", "libanswer1", {}), self.extension("answer")]
        index = "\n".join(
            f"{run('dpkg-deb', '-f', one)}Filename: ./{one.name}\n{self._digest(one)}" for one in packages
        )
        (directory / "Packages").write_text(index)
        checksum = hashlib.sha256(index.encode()).hexdigest()
        self._sign(f"Date: {formatdate(usegmt=True)}\nSHA256:\n {checksum} {len(index)} Packages\n")
        self.sources.write_text(f"deb [signed-by={directory}/key.asc] copy:{directory} ./\n")

    def extension(self, name: str, result: str = "library_answer()", prelude: str = "", **fields: str) -> Path:
        """A package file. `fields` override those of its control file."""
        root = self.directory / name
        headers = run(f"{pg_manifest()['stock']}/bin/pg_config", "--includedir-server").strip()
        module = root / f"usr/lib/postgresql/{PG_MAJOR}/lib/{name}.so"
        self._compile(module, MODULE.format(result=result, prelude=prelude), f"-I{headers}", self.library)
        share = root / f"usr/share/postgresql/{PG_MAJOR}/extension"
        share.mkdir(parents=True, exist_ok=True)
        (share / f"{name}.control").write_text("default_version = '1'\ntrusted = true\n")
        (share / f"{name}--1.sql").write_text(f"CREATE FUNCTION answer() RETURNS int LANGUAGE c AS '$libdir/{name}';")
        fields = {"Depends": f"postgresql-{PG_MAJOR}, libanswer1"} | fields
        return self._package(root, f"postgresql-{PG_MAJOR}-{name}", fields)

    @staticmethod
    def _compile(target: Path, source: str, *options: str | Path) -> None:
        target.parent.mkdir(parents=True, exist_ok=True)
        run("cc", "-shared", "-fPIC", "-o", target, "-xc", "-", "-xnone", *options, text=source)

    @staticmethod
    def _digest(file: Path) -> str:
        return f"Size: {file.stat().st_size}\nSHA256: {hashlib.sha256(file.read_bytes()).hexdigest()}\n"

    def _package(self, root: Path, name: str, fields: dict[str, str]) -> Path:
        control = {"Package": name, "Version": "1", "Architecture": "all", "Maintainer": "tests", "Description": "test"}
        (root / "DEBIAN").mkdir(mode=0o755, exist_ok=True)
        (root / "DEBIAN/control").write_text("".join(f"{key}: {value}\n" for key, value in (control | fields).items()))
        run("dpkg-deb", "--root-owner-group", "-Zgzip", "-b", root, file := self.directory / f"{name}_1_all.deb")
        return file

    def _sign(self, release: str) -> None:
        (home := self.directory / "gpg").mkdir(mode=0o700)
        gpg = ["gpg", "--homedir", str(home), "--batch", "--quiet", "--armor"]
        try:
            run(*gpg, "--passphrase", "", "--quick-generate-key", "tests", "ed25519", "sign", "never")
            (self.directory / "key.asc").write_text(run(*gpg, "--export"))
            (self.directory / "InRelease").write_text(run(*gpg, "--clearsign", text=release))
        finally:
            run("gpgconf", "--homedir", home, "--kill", "all")
