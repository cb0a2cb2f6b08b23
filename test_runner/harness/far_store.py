"""A store in a folder that answers as late as a bucket does. An S3 server would take the processors of a benchmark."""

from __future__ import annotations

from pathlib import Path

from harness.preload import compile_library

# A read or a question for an object opens one file. A write also opens its folder, so it waits twice.
SOURCE = """
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

static void travel(const char *path) {
    if (strncmp(path, STORE, strlen(STORE)) == 0) usleep(1000 * DELAY_MS);
}
int open64(const char *path, int flags, unsigned mode) {
    travel(path);
    return ((int (*)(const char *, int, ...)) dlsym(RTLD_NEXT, "open64"))(path, flags, mode);
}
void *opendir(const char *path) {
    travel(path);
    return ((void *(*)(const char *)) dlsym(RTLD_NEXT, "opendir"))(path);
}
"""


def far_store(store: Path, delay_ms: int) -> dict[str, str]:
    """Variables of a program for which each request to the store takes so much longer."""
    head = f'#define _GNU_SOURCE\n#define STORE "{store.resolve()}/"\n#define DELAY_MS {delay_ms}\n'
    return {"LD_PRELOAD": str(compile_library(store.parent, head + SOURCE))}
