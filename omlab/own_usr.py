"""Gives a virtual node a /usr that differs from the machine's, as that of another real machine would.

It is an overlay on the machine's /usr, and its changes are kept in memory. Every file has another inode number. The
programs, libraries and headers that a build uses have other modification times, and a few of them other contents.
"""

import os
import zlib
from collections.abc import Iterator
from pathlib import Path

from omlab import kernel

_BUILD_FILES = {"bin": 0, "include": 2, "lib/gcc": 2, "libexec/gcc": 2, f"lib/{os.uname().machine}-linux-gnu": 0}
"""The directories whose files get other times, each with the number of levels below it that do too."""
_ALTERED_IN = ("bin", "include")
"""A newline at the end of a program, a script or a header does not change what it does."""
_ALTERED_ONE_IN, _ALTERED_BYTES_MAX = 16, 256 << 10


def make_different(usr: Path, node: int) -> None:
    """Cover `usr`, the node's mount of the machine's /usr. Takes about a second; raises OSError."""
    layers = usr.with_name(".usr")
    # The upper bits of an inode number are the position of its file system among the layers.
    empty = [layers / f"empty{number}" for number in range(1, node)]
    for directory in (layers, *empty):
        directory.mkdir()
        kernel.mount("omlab", directory, "tmpfs", options="mode=755")
    for name in ("upper", "work"):
        (layers / name).mkdir()
    lower = ":".join(map(str, (*empty, usr)))
    options = f"lowerdir={lower},upperdir={layers}/upper,workdir={layers}/work,xino=on,metacopy=on"
    kernel.mount("omlab", usr, "overlay", options=options)
    kernel.unmount_detached(str(layers))
    layers.rmdir()
    for name, levels in _BUILD_FILES.items():
        for file in _files(usr / name, levels):
            status = file.stat()
            is_chosen = zlib.crc32(os.fsencode(file.name)) % _ALTERED_ONE_IN == node % _ALTERED_ONE_IN
            if is_chosen and name in _ALTERED_IN and status.st_size <= _ALTERED_BYTES_MAX:
                with open(file, "ab") as altered:
                    altered.write(b"\n")
            os.utime(file, (status.st_atime, status.st_mtime + node))


def _files(directory: Path, levels: int) -> Iterator[os.DirEntry[str]]:
    for entry in list(os.scandir(directory)) if directory.is_dir() else ():
        if entry.is_file(follow_symlinks=False):
            yield entry
        elif levels and entry.is_dir(follow_symlinks=False):
            yield from _files(Path(entry), levels - 1)
