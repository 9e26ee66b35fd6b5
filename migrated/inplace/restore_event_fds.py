"""Restores in place the eventfd, signalfd, timerfd and epoll descriptors that a body created or changed while away.

An epoll set identifies an entry by open file and descriptor number, so a descriptor must be removed from the set before
it is replaced, and added again afterwards.  See epoll(7), eventfd(2), signalfd(2) and proc_pid_fdinfo(5).
"""

import contextlib
import ctypes
import os
import select
import struct
import subprocess
from collections.abc import Collection, Iterable

from migrated.core.x86 import Call
from migrated.inplace.event_fd_diff import Watch, is_semaphore, own_watches, process_of, value_of, watches
from migrated.linux.poll import readable
from migrated.linux.procfs import fdinfo_field, fdinfo_lines
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import COUNTER, SET, SIGNALS
from migrated.probe.maps import as_process_gone
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.tracee import Tracee, raw_syscall
from omprotocol import linux_calls

_ADD, _REMOVE, _CHANGE = 1, 2, 3
_EVENT = struct.Struct("=IQ")
_SYS_TIMERFD_CREATE, _SYS_SIGNALFD4 = 283, 289
_MASK_BYTES = 8
_STATUS, _PIDFD_THREAD = os.O_NONBLOCK, os.O_EXCL


def create_like(file: OpenFile) -> int:
    """Create a descriptor like `file`, except that an epoll set is empty and a timer is not armed.  Raises OSError."""
    flags = file.flags & _STATUS | os.O_CLOEXEC
    if file.link == SET:
        with select.epoll() as new:
            return os.dup(new.fileno())
    if file.link == COUNTER:
        counter = os.eventfd(0, flags | (os.EFD_SEMAPHORE if is_semaphore(file) else 0))
        os.eventfd_write(counter, value_of(file))  # the initial value is limited to 32 bits
        return counter
    if file.link == SIGNALS:
        return _signals(-1, file, flags)
    if (pid := process_of(file)) > 0:
        return linux_calls.pidfd_open(pid, file.flags & (_STATUS | _PIDFD_THREAD))
    if pid:
        return _pidfd_of_reaped(file.flags & _STATUS)
    return raw_syscall(_SYS_TIMERFD_CREATE, int(file.details[0].split()[1]), flags)


def _pidfd_of_reaped(flags: int) -> int:
    with subprocess.Popen(["/bin/sh"], stdin=subprocess.PIPE, env={}) as child:  # it ends with its input
        return linux_calls.pidfd_open(child.pid, flags)


def set_like(pid: int, file: OpenFile) -> None:
    """Set the eventfd count or signalfd mask of `file` on the same descriptor of `pid`.  Raises OSError."""
    if file.link == SET:
        return
    ours = copy_descriptor(pid, file.fd)
    try:
        if file.link == SIGNALS:
            _signals(ours, file, 0)
            return
        _count(ours, value_of(file), is_semaphore=is_semaphore(file))
    finally:
        os.close(ours)


def leave_sets(main: Tracee, sets: Iterable[OpenFile], numbers: Collection[int]) -> None:
    """Remove the descriptors `numbers` from the epoll `sets` before they are replaced.  `main` must be prepared."""
    for one in sets:
        for number in watches(one.details).keys() & set(numbers):
            with contextlib.suppress(OSError):  # already removed through another process
                main.call(Call.EPOLL_CTL, one.fd, _REMOVE, number, 0)


def join_sets(main: Tracee, pid: int, files: Iterable[OpenFile], scratch: int) -> None:
    """Make the epoll sets of `pid` watch the same descriptors as those among the body's `files`.  Raises OSError."""
    for file in files:
        if file.link != SET or file.twin != file.fd:
            continue
        wanted = own_watches(file)
        with as_process_gone(pid):
            present = {} if file.displaced else watches(fdinfo_lines(pid, file.fd))  # then the set is new
        for number in present.keys() - wanted.keys():
            main.call(Call.EPOLL_CTL, file.fd, _REMOVE, number, 0)
        for number, watch in wanted.items():
            if present.get(number) != watch:
                add_watch(main, file.fd, number, watch, scratch, is_present=number in present)


def add_watch(main: Tracee, epoll: int, number: int, watch: Watch, scratch: int, *, is_present: bool = False) -> None:
    """Have the set `epoll` watch the descriptor `number`, or change its entry.  Raises OSError."""
    main.write(scratch, _EVENT.pack(*watch))
    main.call(Call.EPOLL_CTL, epoll, _CHANGE if is_present else _ADD, number, scratch)


def _count(counter: int, value: int, *, is_semaphore: bool) -> None:
    """Set the count of the eventfd `counter`.  No other process may use it meanwhile."""
    if not is_semaphore:
        if readable([counter], 0):
            os.eventfd_read(counter)
        os.eventfd_write(counter, value)
        return
    present = int(fdinfo_field("self", counter, "eventfd-count"), 16)
    for _ in range(present - value):
        os.eventfd_read(counter)  # one at a time
    os.eventfd_write(counter, max(value - present, 0))


def _signals(fd: int, file: OpenFile, flags: int) -> int:
    mask = ctypes.c_uint64(value_of(file))
    return raw_syscall(_SYS_SIGNALFD4, fd, ctypes.addressof(mask), _MASK_BYTES, flags)
