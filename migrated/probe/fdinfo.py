"""The records in /proc/PID/fdinfo/FD that take one line each: epoll targets, inotify watches and file locks.

Every reader raises OSError.  Source: proc_pid_fdinfo(5).
"""

from collections.abc import Iterable, Iterator
from typing import Final

from migrated.core.file_locks import FLOCK, OPEN_FILE, POSIX, READ, TO_THE_END, WRITE, FileLock
from migrated.linux.procfs import fdinfo_lines

_LOCK_TYPES: Final = {"READ": READ, "WRITE": WRITE}
EPOLL_CTL_ADD = 1


def epoll_targets(lines: Iterable[str]) -> Iterator[tuple[int, int, int]]:
    """Descriptor, event mask and user data of each target in these lines of an epoll set's fdinfo."""
    for line in lines:
        if line.startswith("tfd:"):
            words = line.split()
            yield int(words[1]), int(words[3], 16), int(words[5], 16)


def inotify_watch(line: str) -> dict[str, str]:
    """The fields of a line that starts with "inotify", by name; numbers are hexadecimal."""
    return dict(word.split(":", 1) for word in line.split()[1:])


def descriptor_locks(pid: int, fd: int) -> Iterator[FileLock]:
    """The record locks and flock(2) locks held through a descriptor; leases are left out."""
    for line in fdinfo_lines(pid, fd):
        if line.startswith("lock:") and (words := line.split())[2] in (POSIX, OPEN_FILE, FLOCK):
            end = TO_THE_END if words[8] == "EOF" else int(words[8])
            yield FileLock(pid, fd, words[2], _LOCK_TYPES[words[4]], int(words[7]), end)
