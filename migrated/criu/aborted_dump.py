"""Keep a process alive when CRIU aborts in the middle of its dump.

A SIGCONT or SIGSTOP stops a traced thread.  If that thread runs CRIU's parasite code, CRIU assumes a crash and exits at
once.  The parasite then cleans up by itself, but first it replies to the last command, and without a reader the process
would die of SIGPIPE.  So CRIU's sockets and pipes are kept open until the parasite has closed its ends.

CRIU does not pass such a SIGSTOP on, so it is sent again.  For what else can be left, see ptrace/parasite_pages.py.
Source: sigchld_handler in CRIU's criu/parasite-syscall.c, parasite_trap and task_is_trapped in compel/src/lib/infect.c,
parasite_daemon in compel/plugins/std/infect.c.
"""

import contextlib
import os
import re
import select
import signal
import socket
import stat
import time
from collections.abc import Iterator, Sequence

from migrated.core.stop_state import STOPS
from migrated.criu.error import log_tail
from migrated.linux.poll import readable
from migrated.linux.procfs import status_field
from migrated.linux.syscalls import copy_descriptor
from migrated.ptrace.parasite_pages import remove_parasites
from omprotocol import linux_calls
from omprotocol.timeouts import scaled

_CLEANUP_TIMEOUT_S = scaled(2.0)
_INTERRUPTED = re.compile(r"(\d+) (?:task interruption|was stopped by|is in unexpected state: \w+7f)")
_JOB_CONTROL = sum(1 << signo - 1 for signo in (*STOPS, signal.SIGCONT))
WITHOUT_BREAKPOINTS = {"CRIU_FAULT": "130"}
"""CRIU's only switch for that (FI_NO_BREAKPOINTS).  An abort would leave the breakpoint set, and the process would die
of SIGTRAP."""


def interrupted_threads(log_path: str) -> set[int]:
    """The threads that a signal has stopped in CRIU's code.  Such a dump is not to be used, even if CRIU went on."""
    return {int(found[1]) for found in map(_INTERRUPTED.search, log_tail(log_path)) if found}


def repeat_lost_stops(log_path: str) -> list[int]:
    """Send again each SIGSTOP that CRIU has taken.  It must still trace the threads, so that a SIGCONT is pending.

    Returns the threads that had got one.
    """
    stopped = []
    for tid in interrupted_threads(log_path):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed
            if not (int(status_field(tid, "ShdPnd"), 16) | int(status_field(tid, "SigPnd"), 16)) & _JOB_CONTROL:
                os.kill(tid, signal.SIGSTOP)
                stopped.append(tid)
    return stopped


@contextlib.contextmanager
def channels_kept_open(criu: int, stopped: Sequence[int] = ()) -> Iterator[None]:
    """Keep the sockets and pipes of the CRIU process `criu` open during a block in which it may abort.

    Leaving the block waits until CRIU's parasite code has left the dumped processes, for two seconds at most.
    `stopped`: those of them that will not run it by themselves.
    """
    with contextlib.ExitStack() as kept:
        command_sockets = []
        kept.callback(os.close, pidfd := linux_calls.pidfd_open(criu))
        for fd in _channels(criu):
            if not stat.S_ISSOCK(os.fstat(fd).st_mode):
                kept.callback(os.close, fd)
                continue
            sock = kept.enter_context(socket.socket(fileno=fd))
            if sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                sock.close()  # a parasite that has not been accepted would wait for as long as the listener is open
            elif sock.type == socket.SOCK_SEQPACKET and _is_command_socket(sock):
                command_sockets.append(sock)
        yield
        deadline = time.monotonic() + _CLEANUP_TIMEOUT_S
        for sock in command_sockets:
            sock.shutdown(socket.SHUT_WR)
        if stopped and readable([pidfd], _CLEANUP_TIMEOUT_S):
            remove_parasites(stopped)
        for sock in command_sockets:
            hangup = select.poll()
            hangup.register(sock, select.POLLHUP)
            hangup.poll(max(0.0, deadline - time.monotonic()) * 1000)


def _channels(criu: int) -> Iterator[int]:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed
        for name in os.listdir(f"/proc/{criu}/fd"):
            if os.readlink(f"/proc/{criu}/fd/{name}").startswith(("socket:", "pipe:")):
                yield copy_descriptor(criu, int(name))


def _is_command_socket(sock: socket.socket) -> bool:
    """Whether `sock` connects CRIU to its parasite code, unlike a dumped process's socket."""
    name = sock.getsockname()
    return isinstance(name, bytes) and name.startswith(b"\0/crtools-pr-")
