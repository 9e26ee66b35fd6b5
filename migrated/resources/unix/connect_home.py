"""Makes the real connection for a connect(2) of the body.

The caller's deputy makes it, so that the server finds the caller's PID and rights in SO_PEERCRED.  A name service does
not ask who its client is.  The shim connects to it itself, which works for a process without a deputy too.
"""

import contextlib
import errno
import fcntl
import os
import socket
import struct
from functools import partial
from typing import Final

from migrated.core.name_services import LOOKUP_SOCKET
from migrated.core.x86 import Call
from migrated.deputy.remote_calls import hurried, run_in_deputy
from migrated.linux.credentials import acting_as, peer_ids
from migrated.probe.maps import read_status
from migrated.probe.sockets.state import copy_socket
from migrated.probe.sockets.unix_diag import OPEN_FILE
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import Tracee
from migrated.relay.home_end import HomeRelay, socket_of
from migrated.resources.interface.home import Home
from migrated.resources.unix.home_sockets import HomeSockets
from migrated.resources.unix.messages import ConnectReply, ConnectRequest
from omprotocol.errors import MosixError

_RELAYS_MAX: Final = 1000
"""A job with so many open relays comes home for a further connection."""
_NAME_BYTES: Final = 108
_FINAL_ERRORS: Final = (errno.ECONNREFUSED, errno.EPROTOTYPE)
"""These do not depend on who connects.  After any other error, such as a full backlog, the process tries for itself."""


def connect_for_body(home: Home, sockets: HomeSockets, request: ConnectRequest, *, has_deputies: bool) -> None:
    """Answer the request, and start the relay of its connection.  Blocks for about a millisecond."""
    sock, own, reply = None, None, ConnectReply(request.relay, None)
    try:
        if request.type in (socket.SOCK_STREAM, socket.SOCK_SEQPACKET) and len(home.relays.relays) < _RELAYS_MAX:
            if LOOKUP_SOCKET.fullmatch(os.fsdecode(request.name)):
                sock = _connect_as_user(home, request)
            elif has_deputies and _can_act_for(home, request):
                own = _own_listener(home, request)
                if own is None or not (own.is_shared or own.source is None or home.relays.is_paused):
                    with hurried(request.pid):
                        sock = run_in_deputy(request.pid, home.deputies[request.pid], partial(_connect, request))
    except (OSError, MosixError, ValueError) as error:
        if isinstance(error, OSError) and error.errno in _FINAL_ERRORS:
            reply.error = error.errno
    if sock is not None:
        reply.error, reply.name, reply.peer = 0, os.fsencode(sock.getpeername()), peer_ids(sock)[1:]
        reply.waiting = [] if own is None else sockets.accept_all(own)
    home.relays.post(reply)
    if sock is not None:
        sockets.add(request.relay, sock)


def _connect_as_user(home: Home, request: ConnectRequest) -> socket.socket:
    with acting_as(home.user), socket.socket(socket.AF_UNIX, request.type | socket.SOCK_NONBLOCK) as sock:
        sock.connect(request.name)
        return socket_of(sock.fileno())


def _can_act_for(home: Home, request: ConnectRequest) -> bool:
    """Whether the caller has a deputy that is free, has no more rights, and finds the same socket."""
    if request.pid not in home.deputies or len(request.name) > _NAME_BYTES:
        return False
    status = read_status(request.pid)
    if status["TracerPid"] != "0" or (status["Uid"].split()[1] == "0" and not request.is_root):
        return False
    if request.name.startswith(b"\0"):
        return True
    with acting_as(home.user):
        return os.stat(request.name).st_ino == request.inode


def _own_listener(home: Home, request: ConnectRequest) -> HomeRelay | None:
    """The tree's listener at this name, if any.  The connection must arrive there before the call returns."""
    if request.name.startswith(b"\0"):  # such a listener never leaves home
        return None
    with acting_as(home.user):
        found = os.stat(request.name)
    listeners = (relay for relay in home.relays.of("unix") if relay.is_listener)
    return next((relay for relay in listeners if os.path.samestat(found, _file_of(relay.fd))), None)


def _file_of(listener: int) -> os.stat_result:
    with contextlib.ExitStack() as held:
        held.callback(os.close, file := fcntl.ioctl(listener, OPEN_FILE))
        return os.fstat(file)


def _connect(request: ConnectRequest, deputy: Tracee) -> socket.socket:
    address = struct.pack("=H", socket.AF_UNIX) + request.name
    with scratch_in(deputy) as scratch, contextlib.ExitStack() as held:
        fd = deputy.call(Call.SOCKET, socket.AF_UNIX, request.type | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC, 0)
        held.callback(deputy.call, Call.CLOSE, fd)
        deputy.write(scratch, address)
        deputy.call(Call.CONNECT, fd, scratch, len(address))
        return copy_socket(request.pid, fd)
