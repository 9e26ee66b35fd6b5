"""Keep a process alive when CRIU aborts in the middle of its dump.

A SIGCONT or SIGSTOP stops a traced thread.  If that thread runs CRIU's parasite code, CRIU assumes a crash and exits at
once.  The parasite then cleans up by itself, but first it replies to the last command, and without a reader the process
would die of SIGPIPE.  So CRIU's sockets and pipes are kept open until the parasite has closed its ends.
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

_CLEANUP_TIMEOUT_S = scaled(2.0)


@contextlib.contextmanager
def channels_kept_open(criu: int) -> Iterator[None]:
    """Keep the sockets and pipes of the CRIU process `criu` open during a block in which it may abort.

    Leaving the block waits until CRIU's parasite code has left the dumped processes, for two seconds at most.
    """
    with contextlib.ExitStack() as kept:
        command_sockets = []
        for fd in _channels(criu):
            kept.callback(os.close, fd)
            if stat.S_ISSOCK(os.fstat(fd).st_mode):
                sock = kept.enter_context(socket.socket(fileno=os.dup(fd)))
                if sock.type == socket.SOCK_SEQPACKET and _is_command_socket(sock):
                    command_sockets.append(sock)
        yield
        deadline = time.monotonic() + _CLEANUP_TIMEOUT_S
        for sock in command_sockets:
            sock.shutdown(socket.SHUT_WR)
            hangup = select.poll()
            hangup.register(sock, select.POLLHUP)
            hangup.poll(max(0.0, deadline - time.monotonic()) * 1000)


def _channels(criu: int) -> Iterator[int]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed
        for name in os.listdir(f"/proc/{criu}/fd"):
            if os.readlink(f"/proc/{criu}/fd/{name}").startswith(("socket:", "pipe:")):
                yield copy_descriptor(criu, int(name))


def _is_command_socket(sock: socket.socket) -> bool:
    """Whether `sock` connects CRIU to its parasite code, unlike CRIU's listener or a dumped process's socket."""
    name = sock.getsockname()
    is_parasite = isinstance(name, bytes) and name.startswith(b"\0/crtools-pr-")
    return is_parasite and not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
