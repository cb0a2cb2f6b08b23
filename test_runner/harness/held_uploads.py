"""Makes uploads to an object store in a directory hang for as long as a test wants."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.preload import compile_library

SOURCE = """
#include <dlfcn.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

static int is_held(const char *path) {
    char part[256] = {0};
    return readlink(RULE, part, sizeof part - 1) > 0 && strstr(path, part);
}
int open64(const char *path, int flags, ...) {
    __builtin_va_list rest;
    __builtin_va_start(rest, flags);
    unsigned mode = __builtin_va_arg(rest, unsigned);
    __builtin_va_end(rest);
    while ((HOLDS_READS || (flags & O_CREAT)) && is_held(path)) usleep(20000);
    return ((int (*)(const char *, int, ...)) dlsym(RTLD_NEXT, "open64"))(path, flags, mode);
}
"""


class HeldUploads:
    """Affects the services that start with `environment`. Every user must be able to read `directory`.

    With `holds_reads`, opening such a file for reading hangs too, as on a slow disk.
    """

    def __init__(self, directory: Path, holds_reads: bool = False) -> None:
        self.rule = directory / "held"
        head = f'#define _GNU_SOURCE\n#undef _FORTIFY_SOURCE\n#define RULE "{self.rule}"\n'
        head += f"#define HOLDS_READS {holds_reads:d}\n"
        self.environment = {"LD_PRELOAD": str(compile_library(directory, head + SOURCE))}

    def hold(self, part: str) -> None:
        """From now on, holds only the uploads whose path contains `part`."""
        new = self.rule.with_suffix(".new")
        new.symlink_to(part)
        new.replace(self.rule)

    def release(self) -> None:
        self.rule.unlink(missing_ok=True)


@contextmanager
def held_uploads(holds_reads: bool = False) -> Iterator[HeldUploads]:
    with tempfile.TemporaryDirectory(prefix="ogel-test-") as directory:
        Path(directory).chmod(0o755)
        yield HeldUploads(Path(directory), holds_reads)
