"""Makes the empty packets in a pair of unix sockets visible to a peek.  The processes that hold it must be stopped.

The kernel shows an empty packet only to the first peek, and none that comes last in a pair that is shut down.  A move
cannot always get around that, so a pair for packets stays at home.  A checkpoint can hold one.
"""

import contextlib
import fcntl
import os
import select
import socket
from collections.abc import Mapping

from migrated.linux.procfs import fdinfo_field
from migrated.linux.queues import send_unread, unsent_bytes
from migrated.probe.sockets.peek import PACKET_BYTES, PEEK_OFFSET
from migrated.probe.sockets.state import copy_socket, polled
from migrated.probe.sockets.unix_diag import ENDS_SENDING, UnixSocket


def renew_packets(sock: socket.socket, pid: int, peer_fd: int, known: Mapping[int, UnixSocket]) -> bool:
    """Read the packets that wait in `sock`, and send them again through its peer.  Raises OSError.

    Returns False, and does nothing, if they could not be sent again or the processes could notice it.
    """
    if sock.type == socket.SOCK_STREAM or not polled(sock, select.POLLIN) & select.POLLIN:
        return True
    with copy_socket(pid, peer_fd) as peer:
        sender = known[os.fstat(peer.fileno()).st_ino]
        if (
            sender.shutdown & ENDS_SENDING
            or polled(sock, select.POLLRDHUP)
            or sender.peer != os.fstat(sock.fileno()).st_ino
            or int(fdinfo_field("self", sock.fileno(), "scm_fds") or 0)
            or sock.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED)
            or sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET) >= 0
            or (fcntl.fcntl(sock, fcntl.F_GETFL) | fcntl.fcntl(peer, fcntl.F_GETFL)) & os.O_ASYNC
        ):
            return not unsent_bytes(peer.fileno())
        packets = []
        with contextlib.suppress(BlockingIOError):
            while True:
                packets.append(sock.recv(PACKET_BYTES, socket.MSG_DONTWAIT))
        send_unread(peer, packets, {})
    return True
