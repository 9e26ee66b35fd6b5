"""Reads the paths in /proc/PID/maps, fd and cwd as the process itself sees them.

The kernel resolves these paths relative to the reader's root.  Read from outside a jail, a file on one of the jail's
mounts would get its path within that file system, which is correct only if the machine has a single file system.  So a
forked child reads them from the process's own root, which blocks for a few milliseconds.  No child is needed for a
process in the caller's mount namespace.  Read-only.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

import msgspec

from migrated.core.errors import ProcessGone

_READ_BYTES = 1 << 16


def read_own_text(pid: int, name: str) -> str:
    """Read a text file of /proc/PID, with paths as the process sees them.  Raises ProcessGone."""
    return os.fsdecode(_read_as_process(pid, [], [name])[0])


def read_own_links(pid: int, names: Sequence[str]) -> list[str]:
    """Read links of /proc/PID ("cwd", "fd/3") as the process sees them.  Raises ProcessGone if one is missing."""
    return [os.fsdecode(target) for target in _read_as_process(pid, names, [])]


def _read_as_process(pid: int, links: Sequence[str], texts: Sequence[str]) -> list[bytes]:
    try:
        directory = os.open(f"/proc/{pid}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise ProcessGone(pid) from error
    try:
        if os.stat(f"/proc/{pid}/ns/mnt").st_ino == os.stat("/proc/self/ns/mnt").st_ino:
            return _read(directory, links, texts)
        return _read_in_its_root(pid, directory, links, texts)
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    finally:
        os.close(directory)


def _read(directory: int, links: Sequence[str], texts: Sequence[str]) -> list[bytes]:
    found = [os.fsencode(os.readlink(name, dir_fd=directory)) for name in links]
    for name in texts:
        descriptor = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=directory)
        try:
            found.append(_read_all(descriptor))
        finally:
            os.close(descriptor)
    return found


def _read_in_its_root(pid: int, directory: int, links: Sequence[str], texts: Sequence[str]) -> list[bytes]:
    reader, writer = os.pipe2(os.O_CLOEXEC)
    child = os.fork()
    if child == 0:
        status = 1
        try:
            os.chroot(f"/proc/{pid}/root")
            rest = msgspec.msgpack.encode(_read(directory, links, texts))
            while rest:
                rest = rest[os.write(writer, rest) :]
            status = 0
        finally:
            os._exit(status)
    os.close(writer)
    try:
        answer = _read_all(reader)
    finally:
        os.close(reader)
        _, status = os.waitpid(child, 0)
    if status != 0:
        raise ProcessGone(pid)
    return msgspec.msgpack.decode(answer, type=list[bytes])


def _read_all(descriptor: int) -> bytes:
    parts = []
    while part := os.read(descriptor, _READ_BYTES):
        parts.append(part)
    return b"".join(parts)
