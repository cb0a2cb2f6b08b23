"""Operator keys, and a search for known text in stored files."""

from __future__ import annotations

import base64
import ctypes
import mmap
import os
import re
from collections.abc import Iterator
from pathlib import Path

ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
MAX_FRAME_BYTES = 32 << 20


def new_key(path: Path) -> str:
    """Writes a random operator key, and returns the value of OGEL_KEY."""
    path.write_bytes(base64.b64encode(os.urandom(32)) + b"\n")
    return f"file:{path}"


def views(stored: bytes) -> Iterator[bytes]:
    """The bytes themselves, and the content of every zstd frame that begins anywhere in them."""
    yield stored
    zstd, size = ctypes.CDLL("libzstd.so.1"), ctypes.c_size_t
    zstd.ZSTD_findFrameCompressedSize.restype = zstd.ZSTD_decompress.restype = size
    source = ctypes.create_string_buffer(stored)
    # Unlike a new buffer, a mapping is zeroed only where it is used.
    content = (ctypes.c_char * MAX_FRAME_BYTES).from_buffer(mmap.mmap(-1, MAX_FRAME_BYTES))
    for found in re.finditer(re.escape(ZSTD_MAGIC), stored):
        frame = ctypes.byref(source, found.start())
        # An error is a size close to the maximum.
        length = zstd.ZSTD_findFrameCompressedSize(frame, size(len(stored) - found.start()))
        if length <= len(stored):
            length = zstd.ZSTD_decompress(content, size(MAX_FRAME_BYTES), frame, size(length))
            if length <= MAX_FRAME_BYTES:
                yield ctypes.string_at(content, length)


def files_with(text: str, directory: Path) -> list[str]:
    """The files below `directory` that contain `text`, compressed or not.

    Services replace files during the search. If one has vanished, another pass searches the files that are new.
    """
    found, searched, has_vanished = [], set[Path](), True
    while has_vanished:
        has_vanished = False
        for path in [Path(parent) / name for parent, _, names in os.walk(directory) for name in names]:
            if path in searched:
                continue
            searched.add(path)
            try:
                stored = path.read_bytes()
            except FileNotFoundError:
                has_vanished = True
                continue
            if any(text.encode() in view for view in views(stored)):
                found.append(str(path.relative_to(directory)))
    return found
