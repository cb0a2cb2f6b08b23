"""Packs and unpacks the sample clusters in `test_runner/released/`, which released versions have written.

To add the stopped cluster in DIRECTORY, with its backup repository if it has one:

    PYTHONPATH=test_runner $(test_runner/venv path) -m harness.released_clusters DIRECTORY COMMIT [REPOSITORY]

Ciphertext does not compress, so an archive holds each encrypted layer and WAL tail with its AES keystream removed,
and unpacking applies the keystream again. Headers, tags and checksums remain those of the release, and packing verifies
that every file is restored exactly. An encrypted sample must use `OPERATOR_KEY`.
"""

from __future__ import annotations

import base64
import functools
import hmac
import json
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness.cluster import ROOT, Cluster

SAMPLES = ROOT / "test_runner/released"
OPERATOR_KEY = b"sample cluster, not a secret key"
# Where a sample has its backup repository, within the directory of the cluster.
REPOSITORY = "sample-backup"
# A digest of the table that every sample has in its local branches.
KEPT = "SELECT count(*), md5(string_agg(i || t, ',' ORDER BY i)), count(*) FILTER (WHERE j @> '{\"g\": 5}') FROM kept"

# See "Encryption" in docs/formats.md.
MAGIC = b"OGELCRYP"
HEADER_BYTES, FRAME_BYTES, TAG_BYTES, CHECKSUM_BYTES = 40, 2048, 16, 4
KEY_DIGEST = slice(16, 24)
# AES-GCM encrypts the blocks of a frame with these counters.
COUNTERS = [(2 + block).to_bytes(4) for block in range(FRAME_BYTES // 16)]


@functools.lru_cache(maxsize=1024)  # The pageserver's disk and the object store hold the same layers.
def xor_keystream(stored: bytes, data_key: bytes, name: str) -> bytes:
    """Decrypts or encrypts the frames of an object, and leaves the rest of its envelope unchanged."""
    key = hmac.digest(hmac.digest(stored[:HEADER_BYTES], data_key, "sha256"), name.encode() + b"\1", "sha256")
    starts = range(HEADER_BYTES, len(stored) - CHECKSUM_BYTES, FRAME_BYTES + TAG_BYTES)
    nonces = [frame.to_bytes(8) + (frame == len(starts) - 1).to_bytes(4) for frame in range(len(starts))]
    blocks = b"".join(nonce + nonce.join(COUNTERS) for nonce in nonces)
    stream = subprocess.check_output(["openssl", "enc", "-aes-256-ecb", "-nopad", "-K", key.hex()], input=blocks)
    frames = [stream[at : at + FRAME_BYTES] for at in range(0, len(stream), FRAME_BYTES)]
    mask = (bytes(HEADER_BYTES) + bytes(TAG_BYTES).join(frames))[: len(stored) - TAG_BYTES - CHECKSUM_BYTES]
    return (int.from_bytes(stored, "little") ^ int.from_bytes(mask, "little")).to_bytes(len(stored), "little")


def toggle_encryption(cluster: Path, commit: str) -> None:
    """Applies `xor_keystream` to every encrypted layer and tail. A second call undoes the first."""
    # The archive of e36cc6d6 holds its tails unchanged.
    patterns = ["layers/*.layer"] if commit == "e36cc6d6" else ["layers/*.layer", "tails/*"]
    data_keys = {}
    for path in cluster.glob("remote/tenants/*/keys/*"):
        wrapped = base64.b64decode(json.loads(path.read_text())["wrapped"])
        unwrapped = xor_keystream(wrapped, OPERATOR_KEY, str(path.relative_to(cluster / "remote")))
        data_keys[path.name.split("-")[1]] = unwrapped[HEADER_BYTES : -TAG_BYTES - CHECKSUM_BYTES]
    for store in (cluster / "remote", cluster / "pageserver", cluster / REPOSITORY):
        for path in (path for pattern in patterns for path in store.glob(f"tenants/*/timelines/*/{pattern}")):
            if (stored := path.read_bytes()).startswith(MAGIC):
                data_key = data_keys[stored[KEY_DIGEST].hex()]
                path.write_bytes(xor_keystream(stored, data_key, str(path.relative_to(store))))


def unpack(commit: str, directory: Path) -> None:
    archive = SAMPLES / f"cluster-{commit}.tar.zst"
    subprocess.run(["tar", "-I", "zstd --long=27", "--strip-components=1", "-C", directory, "-xf", archive], check=True)
    toggle_encryption(directory, commit)


def start_sample(cluster: Cluster, commit: str) -> Cluster:
    """Starts the sample in the empty `cluster`, with its local branches `main` and `dev`."""
    unpack(commit, cluster.dir)
    config = cluster.config_file()
    with ExitStack() as held:  # The old ports may be in use.
        for branch in config.get("branches", []):
            listener = held.enter_context(socket.create_server(("127.0.0.1", 0)))
            branch["sql_port"] = listener.getsockname()[1]
    (cluster.dir / "ogel.json").write_text(json.dumps(config))
    cluster.up().ogel("compute", "start", "dev")
    return cluster


def pack(directory: str, commit: str, repository: str | None = None) -> None:
    with tempfile.TemporaryDirectory() as work, tempfile.TemporaryDirectory() as restored:
        cluster, archive = Path(work, "cluster"), SAMPLES / f"cluster-{commit}.tar.zst"
        subprocess.run(["cp", "-a", f"{directory}/.", cluster], check=True)
        if repository:
            subprocess.run(["cp", "-a", f"{repository}/.", cluster / REPOSITORY], check=True)
        toggle_encryption(cluster, commit)
        subprocess.run(
            ["tar", "-I", "zstd -15 --long=27", "--sort=name", "-C", work, "-cf", archive, "cluster"], check=True
        )
        unpack(commit, Path(restored))
        subprocess.run(["diff", "-r", "--no-dereference", "--exclude", REPOSITORY, directory, restored], check=True)
        if repository:
            subprocess.run(["diff", "-r", "--no-dereference", repository, Path(restored, REPOSITORY)], check=True)


if __name__ == "__main__":
    pack(*sys.argv[1:])
