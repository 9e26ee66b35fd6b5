"""A process outlives a CRIU that gives up in the middle of its dump.

A SIGCONT or SIGSTOP makes a traced thread stop.  When that runs CRIU's code, CRIU takes it for a crash and exits at
once.  Its code in the process cleans up by itself then; but it answers the last order first, and with nobody to hear
that, the process would die of SIGPIPE.  So CRIU's sockets and pipes are kept until that code has let go of them.
Source: sigchld_handler in CRIU's compel/src/lib/infect.c, parasite_daemon in compel/plugins/std/infect.c.
"""

from __future__ import annotations

import contextlib
import os
import select
import socket
import stat
import time
from collections.abc import Iterator

from migrated.linux.syscalls import copy_descriptor
from omprotocol.timeouts import scaled

_CLEANING_S = scaled(2.0)


@contextlib.contextmanager
def heard_out(criu: int) -> Iterator[None]:
    """The process `criu`, which is about to exit with an error, is to be let do so meanwhile.  The end blocks until its
    code has left the dumped processes, for two seconds at most.
    """
    with contextlib.ExitStack() as kept:
        orders = []
        for fd in _channels(criu):
            kept.callback(os.close, fd)
            if stat.S_ISSOCK(os.fstat(fd).st_mode):
                sock = kept.enter_context(socket.socket(fileno=os.dup(fd)))
                if sock.type == socket.SOCK_SEQPACKET and _is_for_orders(sock):
                    orders.append(sock)
        yield
        deadline = time.monotonic() + _CLEANING_S
        for sock in orders:
            sock.shutdown(socket.SHUT_WR)
            hangup = select.poll()
            hangup.register(sock, select.POLLHUP)
            hangup.poll(max(0.0, deadline - time.monotonic()) * 1000)


def _channels(criu: int) -> Iterator[int]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed
        for name in os.listdir(f"/proc/{criu}/fd"):
            if os.readlink(f"/proc/{criu}/fd/{name}").startswith(("socket:", "pipe:")):
                yield copy_descriptor(criu, int(name))


def _is_for_orders(sock: socket.socket) -> bool:
    """Not one of the process's own, of which CRIU has copies, nor the one at which it listens."""
    name = sock.getsockname()
    is_crius = isinstance(name, bytes) and name.startswith(b"\0/crtools-pr-")
    return is_crius and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
