"""The entries of an epoll set whose descriptor numbers have been closed or reused.

An entry lasts for as long as its file is open anywhere: under another number, in another process, or in flight.  The
host finds that holder.  At home the set is created anew, and a temporary child of the deputy adds each such entry.  The
child has a descriptor table of its own, so it can put the file at the old number without closing another.
Source: epoll(7); KCMP_EPOLL_TFD in kcmp(2).
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import struct
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Final

from migrated.core.x86 import Call
from migrated.deputy.create import Deputy
from migrated.deputy.inject_fd import inject_descriptor
from migrated.inplace.restore_event_fds import add_watch
from migrated.linux.procfs import fdinfo_lines
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fdinfo import epoll_targets
from migrated.probe.fds import SET
from migrated.probe.maps import as_process_gone
from migrated.ptrace.process_state import DisplacedWatch, OpenFile
from migrated.ptrace.tracee import Tracee, raw_syscall

_KCMP_EPOLL_TFD: Final = 7
_CLONE_VM_AND_SIGHAND: Final = 0x900
"""A watched signalfd reports the signals of the tasks that share their handlers with the one that has added it."""
_Holder = tuple[int, int]
TERMINAL: Final = -1
"""Stands for the relayed terminal among the files in flight."""


def find_displaced(files: Mapping[int, list[OpenFile]], own_pids: Mapping[int, int], terminal: int = -1) -> None:
    """Set `displaced` for each epoll set of a stopped tree.  Raises ProcessGone.

    `files`: by PID on this machine.  `own_pids`: that PID -> the one in the tree, except for the files in flight.
    `terminal`: this process's descriptor for the tree's relayed terminal, or -1.
    """
    by_inode: dict[int, dict[_Holder, OpenFile]] = defaultdict(dict)
    for pid, own in files.items():
        for file in own:
            by_inode[file.inode][pid, file.fd] = file
    terminal_inode = os.fstat(terminal).st_ino if terminal >= 0 else None
    for pid, own in files.items():
        for file in (one for one in own if one.link == SET and one.details):
            file.displaced = []
            for (fd, events, data), inode, holder in _entries(pid, file.fd, by_inode):
                if holder != (pid, fd):
                    in_tree = None if holder is None else (own_pids.get(holder[0], 0), holder[1])
                    if holder is None and inode == terminal_inode:  # the jail keeps it open
                        in_tree = 0, TERMINAL
                    file.displaced.append(DisplacedWatch(fd, events, data, in_tree))


def displaced_numbers(pid: int, epoll: int) -> list[int]:
    """The numbers of the displaced entries of one set, whose process may be running.  Raises OSError."""
    found = {(entry[0], inode) for entry, inode, slot in _slots(pid, epoll) if not _is_own(pid, entry[0], inode, slot)}
    return sorted(entry[0] for entry, inode, _ in (_slots(pid, epoll) if found else ()) if (entry[0], inode) in found)


def add_displaced(
    main: Tracee, deputy: Deputy, files: Iterable[OpenFile], tree: Container[int], in_flight: Mapping[int, int]
) -> None:
    """Add their displaced entries to the new epoll sets among `files`.  Raises OSError, ProcessGone.

    `tree`: the returning PIDs.  `in_flight`: the shim's descriptors for the files in flight, by `OpenFile.fd`.
    """
    for file in (one for one in files if one.twin == one.fd):
        for watch in file.displaced:
            if watch.holder is None:
                continue
            pid, fd = watch.holder
            if not (pid in tree if pid else fd in in_flight):
                raise OSError(errno.EBADF, "an epoll set watches a file that is not the tree's")
            with contextlib.ExitStack() as held:
                held.callback(os.close, ours := copy_descriptor(pid, fd) if pid else os.dup(in_flight[fd]))
                child = held.enter_context(main.temporary_child(_CLONE_VM_AND_SIGHAND))
                target = inject_descriptor(child, deputy.pid, deputy, ours)
                epoll = child.call(Call.FCNTL, file.fd, fcntl.F_DUPFD, 0) if file.fd == watch.fd else file.fd
                child.call(Call.DUP2, target, watch.fd)
                add_watch(child, epoll, watch.fd, (watch.events, watch.data), deputy.stack)


def _slots(pid: int, epoll: int) -> list[tuple[tuple[int, int, int], int, bytes]]:
    """Each entry of a set, the inode number of its file, and what names it for kcmp(2).  Raises OSError."""
    lines = [line for line in fdinfo_lines(pid, epoll) if line.startswith("tfd:")]
    earlier: Counter[int] = Counter()
    slots = []
    for line, entry in zip(lines, epoll_targets(lines), strict=True):
        inode = int(line.partition("ino:")[2].split()[0], 16)
        slots.append((entry, inode, struct.pack("3I", epoll, entry[0], earlier[entry[0]])))
        earlier[entry[0]] += 1
    return slots


def _is_own(pid: int, fd: int, inode: int, slot: bytes) -> bool:
    try:
        return os.readlink(f"/proc/{pid}/fd/{fd}") == f"socket:[{inode}]" or _is_watched((pid, fd), pid, slot)
    except OSError:  # the descriptor is closed
        return False


def _entries(
    pid: int, epoll: int, by_inode: Mapping[int, Mapping[_Holder, OpenFile]]
) -> Iterator[tuple[tuple[int, int, int], int, _Holder | None]]:
    """Each entry of a set, with the inode and a descriptor of its file.  One with the entry's number is preferred."""
    with as_process_gone(pid):
        slots = _slots(pid, epoll)
    for entry, inode, slot in slots:
        fd, same_inode = entry[0], by_inode.get(inode, {})
        own = same_inode.get((pid, fd))
        if own is not None and (own.kind == "socket" or _is_watched((pid, fd), pid, slot)):  # kcmp searches the set
            yield entry, inode, (pid, fd)
        else:
            candidates = sorted(same_inode, key=lambda holder: holder[1] != fd)
            yield entry, inode, next((holder for holder in candidates if _is_watched(holder, pid, slot)), None)


def _is_watched(holder: _Holder, pid: int, slot: bytes) -> bool:
    buffer = ctypes.create_string_buffer(slot)
    return raw_syscall(Call.KCMP, holder[0], pid, _KCMP_EPOLL_TFD, holder[1], ctypes.addressof(buffer)) == 0
