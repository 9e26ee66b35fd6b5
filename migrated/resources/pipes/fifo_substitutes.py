"""FIFOs of a body that is home behind its deputy: it gets others, so that there are relays between as elsewhere.

A FIFO is opened by its path, and the path leads to the one that the deputy holds: a body that had it too would get the
bytes that its relay reads, and what it had in the FIFO when it left.  Keeps the names for when the body goes on.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable
from pathlib import Path

from migrated.images.image import FILES, decode, encode, files_of_type


class PrivateFifos:
    """Those of one process.  `directory` is made when it has one, and is for others to remove."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._names: dict[bytes, bytes] = {}

    def conceal(self, images: dict[str, bytes]) -> dict[str, bytes]:
        """The images, with FIFOs of our own instead of those that home has.  Raises OSError, ValueError."""
        twins: dict[bytes, bytes] = {}

        def twin(name: bytes) -> bytes:
            if name not in twins:  # each end has an entry of its own
                twins[name] = self._twin(name)
            return twins[name]

        return _renamed(images, twin)

    def reveal(self, images: dict[str, bytes]) -> dict[str, bytes]:
        """The images, with home's FIFOs again.  Raises ValueError."""
        return _renamed(images, lambda name: self._names.get(name, name))

    def real_name(self, path: str) -> str | None:
        """That of home's FIFO, if `path` is one of ours."""
        name = self._names.get(os.fsencode(path))
        return os.fsdecode(name) if name is not None else None

    def _twin(self, name: bytes) -> bytes:
        with contextlib.suppress(OSError):  # it has no name any more: CRIU makes a new one
            status = os.lstat(name)
            if stat.S_ISFIFO(status.st_mode):
                return self._made(name, status)
        return name

    def _made(self, name: bytes, status: os.stat_result) -> bytes:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        twin = self._directory / str(len(self._names))
        os.mkfifo(twin)
        os.chown(twin, status.st_uid, status.st_gid)
        os.chmod(twin, stat.S_IMODE(status.st_mode))  # CRIU wants it to be what it was
        self._names[os.fsencode(twin)] = name
        return os.fsencode(twin)


def _renamed(images: dict[str, bytes], change: Callable[[bytes], bytes]) -> dict[str, bytes]:
    """The images with the names of all FIFOs changed."""
    if FILES not in images:
        return images
    entries = list(decode(FILES, images[FILES]))
    for file in files_of_type(entries, "reg"):
        if stat.S_ISFIFO(file.mode):
            file.name = change(file.name)
    return images | {FILES: encode(FILES, images[FILES], entries)}
