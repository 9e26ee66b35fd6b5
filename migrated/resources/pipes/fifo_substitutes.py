"""Substitute FIFOs for a local guest, so that its FIFOs are relayed as on any other host.

CRIU opens a FIFO by path, and at home that leads to the FIFO that the deputy holds.  A body that opened it too would
compete with its relay for input, and get the data from the time of the dump again.  The real names are kept for the
next move.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Callable
from pathlib import Path

from migrated.images.image import FILES, decode, encode, files_of_type


class FifoSubstitutes:
    """The substitute FIFOs of one tree.  `directory` is created on demand; the caller removes it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._names: dict[bytes, bytes] = {}

    def conceal(self, images: dict[str, bytes]) -> dict[str, bytes]:
        """The images with substitutes in place of home's FIFOs.  Raises OSError, ValueError."""
        substitutes: dict[bytes, bytes] = {}

        def substitute(name: bytes) -> bytes:
            if name not in substitutes:  # each end has an entry of its own
                substitutes[name] = self._substitute_for(name)
            return substitutes[name]

        return _renamed(images, substitute)

    def reveal(self, images: dict[str, bytes]) -> dict[str, bytes]:
        """The images, with home's FIFOs again.  Raises ValueError."""
        return _renamed(images, lambda name: self._names.get(name, name))

    def real_name(self, path: str) -> str | None:
        """The path of home's FIFO, if `path` is a substitute."""
        name = self._names.get(os.fsencode(path))
        return os.fsdecode(name) if name is not None else None

    def _substitute_for(self, name: bytes) -> bytes:
        with contextlib.suppress(OSError):  # deleted: CRIU creates a new one
            status = os.lstat(name)
            if stat.S_ISFIFO(status.st_mode):
                return self._create(name, status)
        return name

    def _create(self, name: bytes, status: os.stat_result) -> bytes:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        substitute = self._directory / str(len(self._names))
        os.mkfifo(substitute)
        os.chown(substitute, status.st_uid, status.st_gid)
        os.chmod(substitute, stat.S_IMODE(status.st_mode))  # CRIU checks that the mode is unchanged
        self._names[os.fsencode(substitute)] = name
        return os.fsencode(substitute)


def _renamed(images: dict[str, bytes], change: Callable[[bytes], bytes]) -> dict[str, bytes]:
    """The images with the names of all FIFOs changed."""
    if FILES not in images:
        return images
    entries = list(decode(FILES, images[FILES]))
    for file in files_of_type(entries, "reg"):
        if stat.S_ISFIFO(file.mode):
            file.name = change(file.name)
    return images | {FILES: encode(FILES, images[FILES], entries)}
