"""Replaces a file in one step, so that a reader finds either the old or the new content."""

import os
from pathlib import Path


def replace_file(path: Path, content: bytes, mode: int = 0o644, *, sync: bool = True) -> None:
    """Create or replace `path`, with exactly the permissions `mode`.  Blocks; raises OSError.

    With `sync`, the new file survives a power cut once this returns. That waits for the disk, so code in the daemon's
    event loop must use a thread or pass False.
    """
    draft = path.with_name(f".{path.name}.{os.urandom(6).hex()}")
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            file.flush()
            os.fchmod(descriptor, mode)
            if sync:
                os.fsync(descriptor)
        draft.replace(path)
    except BaseException:
        draft.unlink(missing_ok=True)
        raise
    if sync:
        sync_path(path.parent)


def sync_path(path: str | Path) -> None:
    """fsync(2) a file or a directory.  Blocks; raises OSError."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
