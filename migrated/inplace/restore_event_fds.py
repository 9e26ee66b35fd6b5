"""Descriptors for events that a body has made or changed while away: the original's are made or set like them.

An epoll set knows what it watches by open file and number, so whatever is put in the place of an old descriptor must
leave the set before and join it afterwards.  Source: epoll(7), eventfd(2), signalfd(2), and their lines in
proc_pid_fdinfo(5).
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import struct
from collections.abc import Collection, Iterable

from migrated.core.x86 import Call
from migrated.inplace.event_fd_diff import is_semaphore, value_of, watches
from migrated.linux.poll import readable
from migrated.linux.procfs import fdinfo_field, fdinfo_lines
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import COUNTER, SET, SIGNALS
from migrated.probe.maps import as_process_gone
from migrated.ptrace.process_state import OpenFile
from migrated.ptrace.tracee import Tracee, raw_syscall

_ADD, _REMOVE, _CHANGE = 1, 2, 3
_EVENT = struct.Struct("=IQ")
_SYS_TIMERFD_CREATE, _SYS_SIGNALFD4 = 283, 289
_MASK_BYTES = 8
_STATUS = os.O_NONBLOCK


def made(file: OpenFile) -> int:
    """A new one like that of the body, but for what an epoll set watches and the time of a timer.  Raises OSError."""
    flags = file.flags & _STATUS | os.O_CLOEXEC
    if file.link == SET:
        with select.epoll() as new:
            return os.dup(new.fileno())
    if file.link == COUNTER:
        counter = os.eventfd(0, flags | (os.EFD_SEMAPHORE if is_semaphore(file) else 0))
        os.eventfd_write(counter, value_of(file))  # a first value has 32 bits only
        return counter
    if file.link == SIGNALS:
        return _signals(-1, file, flags)
    return raw_syscall(_SYS_TIMERFD_CREATE, int(file.details[0].split()[1]), flags)


def set_like(pid: int, file: OpenFile) -> None:
    """Give the counter or the signals of `file` to the descriptor that `pid` has for it.  Raises OSError."""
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
    """Take these descriptors of a prepared thread's process out of its epoll sets, before others take their places."""
    for one in sets:
        for number in watches(one.details).keys() & set(numbers):
            with contextlib.suppress(OSError):  # it has left through another process
                main.call(Call.EPOLL_CTL, one.fd, _REMOVE, number, 0)


def join_sets(main: Tracee, pid: int, files: Iterable[OpenFile], scratch: int) -> None:
    """Have the epoll sets of `pid` watch what those among the body's `files` do.  Raises OSError."""
    for file in files:
        if file.link != SET or file.twin != file.fd:
            continue
        wanted = watches(file.details)
        with as_process_gone(pid):
            present = watches(fdinfo_lines(pid, file.fd))
        for number in present.keys() - wanted.keys():
            main.call(Call.EPOLL_CTL, file.fd, _REMOVE, number, 0)
        for number, watch in wanted.items():
            if present.get(number) != watch:
                main.write(scratch, _EVENT.pack(*watch))
                main.call(Call.EPOLL_CTL, file.fd, _CHANGE if number in present else _ADD, number, scratch)


def _count(counter: int, value: int, *, is_semaphore: bool) -> None:
    """Have our descriptor for a counter, which nobody uses meanwhile, show this value."""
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
