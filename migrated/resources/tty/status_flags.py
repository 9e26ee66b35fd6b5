"""Gives the body's descriptors of the relay terminal the access mode and status flags that they had before the move.

CRIU makes them all copies of one open file description.  But libuv, for one, reopens its terminal to make only its own
descriptor non-blocking.
"""

import os
from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from migrated.core.x86 import Call
from migrated.probe.fds import open_flags, read_descriptors
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee

_KEPT: Final = os.O_ACCMODE | os.O_NONBLOCK | os.O_APPEND


def unusual_flags(pids: Mapping[int, int], key: str) -> dict[int, dict[int, int]]:
    """By PID and descriptor, the flags of the terminal `key` where they are not plain O_RDWR.

    `pids`: PID in the tree -> PID on this machine.  Raises ProcessGone.
    """
    found: dict[int, dict[int, int]] = {}
    for pid, host_pid in pids.items():
        for entry in read_descriptors(host_pid):
            if entry.key == key and entry.flags & _KEPT != os.O_RDWR:
                found.setdefault(pid, {})[entry.fd] = entry.flags & _KEPT
    return found


def reopen_terminal(main: Tracee, flags: Mapping[int, int]) -> None:
    """Have a stopped process reopen these descriptors, once for each set of flags.  Raises MosixError, OSError."""
    numbers: dict[int, list[int]] = defaultdict(list)
    for fd, wanted in flags.items():
        numbers[wanted & _KEPT].append(fd)
    main.prepare()
    with scratch_in(main) as scratch:
        for wanted, fds in numbers.items():
            main.write(scratch, b"/proc/self/fd/%d\0" % fds[0])
            opened = main.call(Call.OPEN, scratch, wanted | os.O_NOCTTY)
            for fd in fds:
                main.call(Call.DUP3, opened, fd, open_flags(main.tid, fd) & os.O_CLOEXEC)
            main.call(Call.CLOSE, opened)
    main.put_back()
