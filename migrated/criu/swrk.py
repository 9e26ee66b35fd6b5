"""Start a `criu swrk` process, the worker that serves one libcriu request.

CRIU always runs as a worker on a socketpair: never as a service, never found through PATH, never with the node's
configuration files.  Options for which libcriu has no setter go on its command line.  Since 4.1, CRIU keeps those
unless the request overrides them (setup_opts_from_req in criu/cr-service.c).
"""

import contextlib
import os
import socket
from collections.abc import Mapping, Sequence
from functools import partial

from migrated.criu.locate import CriuInstallation
from migrated.linux import syscalls

_STDIO = (0, 1, 2)


def worker_socketpair() -> tuple[socket.socket, socket.socket]:
    """Return the caller's end and the worker's end.

    CRIU opens /proc/<creator of the pair>/fd/<images_dir_fd>.  So call this in the process that has the images
    directory open, and keep that process alive until the operation has begun.
    """
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def start_worker(
    place: CriuInstallation,
    worker_end: socket.socket,
    inherit: Sequence[int],
    options: Sequence[str],
    *,
    process_group: int | None = None,
    personality: int = 0,
    variables: Mapping[str, str] | None = None,
) -> int:
    """Start the worker as a direct child, with `options` on its command line, and return its PID.

    It inherits only its socket and `inherit`, under the same numbers; its standard streams are /dev/null.  It joins
    `process_group`, which must be in this session.  The restored processes inherit `personality`.  `variables` are
    added to its environment.
    """
    argv = place.command(*options, "swrk", str(worker_end.fileno()))
    keep = {worker_end.fileno(), *inherit}
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # the descriptor of the listing itself
            os.set_inheritable(int(name), int(name) <= _STDIO[-1])
    actions = [(os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in _STDIO if fd not in keep]
    kept = [(os.POSIX_SPAWN_DUP2, fd, fd) for fd in keep]  # dup2 onto itself clears close-on-exec
    # Not fork(), which would needlessly copy the interpreter's page tables.
    spawn = os.posix_spawn if process_group is None else partial(os.posix_spawn, setpgroup=process_group)
    own = syscalls.set_personality(personality) if personality else 0
    try:
        return spawn(argv[0], argv, {**place.environment(), **(variables or {})}, file_actions=[*actions, *kept])
    finally:
        if personality:
            syscalls.set_personality(own)
