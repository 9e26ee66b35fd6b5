"""Reads the paths in /proc/PID/maps, fd and cwd as they are in the process's mount namespace.

The kernel resolves these paths relative to the reader's root.  Read from outside a jail, a file on one of the jail's
mounts would get its path within that file system, which is correct only if the machine has a single file system.  So a
short-lived thread reads them in that namespace, while the caller waits.  No thread is needed for a process in the
caller's own.  A process's chroot(2) does not shorten them.  Read-only.
"""

import errno
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.core.errors import ProcessGone

_READ_BYTES = 1 << 16
LONG_PATH: Final = "/(long path)/"
_LONGEST_BYTES: Final = 4096 - 64
"""PATH_MAX, less room for a prefix such as /proc/PID/root."""


def usable_path(path: str, inode: int) -> str:
    """`path`, unless it is too long to be opened.  The file then gets a substitute name, as if it were deleted."""
    return path if len(os.fsencode(path)) <= _LONGEST_BYTES else substitute_name(inode)


def read_path(link: str, directory: int | None = None) -> str:
    """Read a link of /proc/PID, with the result of `usable_path`.  Raises OSError."""
    try:
        if len(os.fsencode(path := os.readlink(link, dir_fd=directory))) <= _LONGEST_BYTES:
            return path
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
    return substitute_name(os.stat(link, dir_fd=directory).st_ino)


def substitute_name(inode: int) -> str:
    """The name of a file whose path is too long."""
    return f"{LONG_PATH}{inode}{DELETED}"


def read_own_text(pid: int, name: str) -> str:
    """Read a text file of /proc/PID, with the paths of its mount namespace.  Raises ProcessGone."""
    return os.fsdecode(_read_as_process(pid, [], [name])[0])


def read_own_links(pid: int, names: Sequence[str]) -> list[str]:
    """Read links of /proc/PID ("cwd", "fd/3") in its mount namespace.  Raises ProcessGone if one is missing."""
    return [os.fsdecode(target) for target in _read_as_process(pid, names, [])]


def _read_as_process(pid: int, links: Sequence[str], texts: Sequence[str]) -> list[bytes]:
    try:
        directory = os.open(f"/proc/{pid}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise ProcessGone(pid) from error
    try:
        if os.stat(f"/proc/{pid}/ns/mnt").st_ino == os.stat("/proc/self/ns/mnt").st_ino:
            return _read(directory, links, texts)
        return _read_in_its_namespace(pid, directory, links, texts)
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    finally:
        os.close(directory)


def _read(directory: int, links: Sequence[str], texts: Sequence[str]) -> list[bytes]:
    found = [os.fsencode(read_path(name, directory)) for name in links]
    for name in texts:
        descriptor = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=directory)
        try:
            found.append(_read_all(descriptor))
        finally:
            os.close(descriptor)
    return found


def _read_in_its_namespace(pid: int, directory: int, links: Sequence[str], texts: Sequence[str]) -> list[bytes]:
    def read() -> list[bytes]:
        os.unshare(os.CLONE_FS)  # the other threads keep their root
        with open(f"/proc/{pid}/ns/mnt", "rb", buffering=0) as namespace:
            os.setns(namespace.fileno(), os.CLONE_NEWNS)
        return _read(directory, links, texts)

    with ThreadPoolExecutor(1) as thread:
        try:
            return thread.submit(read).result()
        except OSError as error:
            raise ProcessGone(pid) from error


def _read_all(descriptor: int) -> bytes:
    parts = []
    while part := os.read(descriptor, _READ_BYTES):
        parts.append(part)
    return b"".join(parts)
