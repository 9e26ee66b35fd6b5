"""Socket state that CRIU does not save, or not for all sockets.  Read at the dump, applied before the copy runs."""

import fcntl
import os
import socket
from collections.abc import Container, Iterable, Mapping

import msgspec

from migrated.linux.socket_options import Option, read_options, set_options
from migrated.probe.fds import socket_links
from migrated.probe.sockets.state import copy_socket
from migrated.resources.inet.refused_connects import is_refused, provoke_refusal


class SocketState(msgspec.Struct, array_like=True):
    """The extra state of descriptor `fd` of process `pid`.

    `is_refused`: see refused_connects.py.  `signals`: with O_ASYNC, the PID in the tree that is signalled and the
    signal (0 for SIGIO).
    """

    pid: int
    fd: int
    is_refused: bool
    options: list[Option]
    signals: tuple[int, int] | None


def socket_states(pids: Mapping[int, int], dormant: Container[int] = ()) -> list[SocketState]:
    """Read the sockets that have extra state.  `pids`: PID in the tree -> PID on this machine.  Raises OSError."""
    holders = {
        link: (pid, fd) for pid, host_pid in pids.items() for link, fd in socket_links(host_pid, dormant).items()
    }
    states = []
    for pid, fd in holders.values():
        with copy_socket(pids[pid], fd) as sock:
            states.append(SocketState(pid, fd, is_refused(sock), read_options(sock), _signals_of(sock, pids)))
    return [one for one in states if one.is_refused or one.options or one.signals]


def apply_socket_states(states: Iterable[SocketState], pids: Mapping[int, int]) -> None:
    """Apply the states to a restored tree that has not run yet.  Raises OSError or KeyError."""
    for state in states:
        with copy_socket(pids[state.pid], state.fd) as sock:
            set_options(sock, state.options, before=())
            if state.is_refused:
                provoke_refusal(sock)
            flags = fcntl.fcntl(sock, fcntl.F_GETFL)
            if state.signals is not None and not flags & os.O_ASYNC:
                fcntl.fcntl(sock, fcntl.F_SETOWN, pids[state.signals[0]])
                fcntl.fcntl(sock, fcntl.F_SETSIG, state.signals[1])
                fcntl.fcntl(sock, fcntl.F_SETFL, flags | os.O_ASYNC)


def _signals_of(sock: socket.socket, pids: Mapping[int, int]) -> tuple[int, int] | None:
    if not fcntl.fcntl(sock, fcntl.F_GETFL) & os.O_ASYNC:
        return None
    owner, signo = fcntl.fcntl(sock, fcntl.F_GETOWN), fcntl.fcntl(sock, fcntl.F_GETSIG)
    return next(((pid, signo) for pid, host_pid in pids.items() if host_pid == owner), None)
