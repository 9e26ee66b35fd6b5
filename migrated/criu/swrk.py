"""One `criu swrk` process and its configuration.

CRIU is always a worker on a socketpair of ours: never a service, never found through PATH, never with a
configuration file of the machine. Options that libcriu has no setter for stand on its command line, which every
CRIU from 4.1 on keeps beneath what a request sets (setup_opts_from_req in criu/cr-service.c).
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Sequence
from functools import partial

from migrated.criu.locate import CriuPlace
from migrated.linux import syscalls

_STDIO = (0, 1, 2)


def worker_socketpair() -> tuple[socket.socket, socket.socket]:
    """(ours, the worker's). CRIU opens /proc/<creator of the pair>/fd/<images_dir_fd>: make the pair in the
    process that has the images directory open, and keep that process until the operation has begun.
    """
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def start_worker(
    place: CriuPlace,
    worker_end: socket.socket,
    inherit: Sequence[int],
    options: Sequence[str],
    *,
    process_group: int | None = None,
    personality: int = 0,
) -> int:
    """Start the worker, with `options` on its command line, as a direct child; returns its PID. It has its socket,
    `inherit` and null stdio open, under the very same numbers, and nothing else. `process_group` is joined first (it
    must be of this session); `personality` is what the restored processes inherit.
    """
    argv = place.command(*options, "swrk", str(worker_end.fileno()))
    keep = {worker_end.fileno(), *inherit}
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # that of the directory itself
            os.set_inheritable(int(name), int(name) <= _STDIO[-1])
    actions = [(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in _STDIO if fd not in keep]
    kept = [(os.POSIX_SPAWN_DUP2, fd, fd) for fd in keep]  # a copy onto itself is inherited
    # Not by a fork: that would copy the tables of all of the interpreter's memory for nothing.
    spawn = os.posix_spawn if process_group is None else partial(os.posix_spawn, setpgroup=process_group)
    own = syscalls.set_personality(personality) if personality else 0
    try:
        return spawn(argv[0], argv, place.environment(), file_actions=[*actions, *kept])
    finally:
        if personality:
            syscalls.set_personality(own)
