"""How many bytes a process is waiting to read from a pipe, judged by the system calls that its threads are in.

Read-only; uses /proc/PID/task/TID/syscall.  System call numbers and arguments are those of x86-64.
"""

import contextlib
import os
import struct
from collections.abc import Iterator

from migrated.core.syscall_table import numbers_of
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import fdinfo_lines
from migrated.probe.fdinfo import epoll_targets
from migrated.probe.status import syscalls_of_threads

_READ, _READV, _SENDFILE, _SPLICE = 0, 19, 40, 275
_ACCEPTS = numbers_of("accept accept4")
_RECVFROM, _RECVMSG, _RECVMMSG = 45, 47, 299
_POLLS = numbers_of("poll ppoll restart_syscall")
_SELECTS = numbers_of("select pselect6")
_EPOLLS = numbers_of("epoll_wait epoll_pwait epoll_pwait2")
_POLLIN, _MSG_PEEK = 0x41, 0x2
_POLLFD = struct.Struct("=ihh")
_IOVEC = struct.Struct("=QQ")
_MAX_BYTES = 64 << 10
ONCE_READABLE_BYTES = 4096
"""The read size assumed for a thread that only waits for a pipe to become readable."""
_LIMIT = 1024
OWN_TERMINAL = os.makedev(5, 0)
"""The device number of /dev/tty."""


def wanted_bytes(pid: int, pipe: tuple[int, int], *, or_own_terminal: bool = False, with_polls: bool = True) -> int:
    """The largest read for which a thread of `pid` waits on `pipe` (device, inode); 0 if none waits.

    With `or_own_terminal`, reads from /dev/tty count too.  Without `with_polls`, only calls that take all that they
    ask for do.
    """
    most = 0
    for _, call in syscalls_of_threads(pid):
        if not call.is_in_call or (not with_polls and _may_leave_input(call.number, call.arguments)):
            continue
        with contextlib.suppress(OSError, ValueError, struct.error):  # it has left the call meanwhile
            for descriptor, count in _awaited_reads(pid, call.number, call.arguments):
                status = stat_cached(f"/proc/{pid}/fd/{descriptor}")
                if (status.st_dev, status.st_ino) == pipe or (or_own_terminal and status.st_rdev == OWN_TERMINAL):
                    most = max(most, min(count, _MAX_BYTES))
    return most


def _may_leave_input(number: int, arguments: list[int]) -> bool:
    if number in (_RECVFROM, _RECVMSG):
        return bool(arguments[3 if number == _RECVFROM else 2] & _MSG_PEEK)
    return number in (*_POLLS, *_SELECTS, *_EPOLLS, _RECVMMSG)


def awaited_files(tid: int, number: int, arguments: list[int]) -> set[tuple[int, int]]:
    """Device and inode of each file from which this system call of a blocked thread waits to read."""
    found = set()
    with contextlib.suppress(OSError, ValueError, OverflowError, struct.error):  # the kernel reports bad arguments
        for descriptor, _ in _awaited_reads(tid, number, arguments):
            with contextlib.suppress(FileNotFoundError):
                status = stat_cached(f"/proc/{tid}/fd/{descriptor}")
                found.add((status.st_dev, status.st_ino))
    return found


def _awaited_reads(pid: int, number: int, arguments: list[int]) -> Iterator[tuple[int, int]]:
    """The descriptors from which a system call waits to read, each with the number of bytes."""
    first, second, third, fourth, fifth, _ = arguments
    if number in (_READ, _RECVFROM):
        yield first, third
    elif number == _RECVMMSG:
        yield first, _MAX_BYTES
    elif number in _ACCEPTS:
        yield first, 1
    elif number in (_READV, _RECVMSG):
        if number == _RECVMSG:  # msg_iov and msg_iovlen follow the name and its length
            second, third = _IOVEC.unpack(_memory(pid, second + _IOVEC.size, _IOVEC.size))
        vector = _memory(pid, second, min(third, _LIMIT) * _IOVEC.size)
        yield first, sum(length for _, length in _IOVEC.iter_unpack(vector)) or 1  # recvmsg waits even for no bytes
    elif number == _SPLICE:
        yield first, fifth
    elif number == _SENDFILE:
        yield second, fourth
    elif number in _POLLS:
        for descriptor, events, _ in _POLLFD.iter_unpack(_memory(pid, first, min(second, _LIMIT) * _POLLFD.size)):
            if descriptor >= 0 and events & _POLLIN:
                yield descriptor, ONCE_READABLE_BYTES
    elif number in _SELECTS and second:
        bits = int.from_bytes(_memory(pid, second, (min(first, _LIMIT) + 7) // 8), "little")
        yield from ((descriptor, ONCE_READABLE_BYTES) for descriptor in range(first) if bits >> descriptor & 1)
    elif number in _EPOLLS:
        for descriptor, events, _ in epoll_targets(fdinfo_lines(pid, first)):
            if events & _POLLIN:
                yield descriptor, ONCE_READABLE_BYTES


def _memory(pid: int, address: int, count: int) -> bytes:
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        memory.seek(address)
        return memory.read(count)
