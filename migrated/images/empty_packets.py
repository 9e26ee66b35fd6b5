"""Preserve empty packets in unix sockets within the dumped tree.  CRIU takes the first one for the end of the queue.

Once they have been peeked at here, the kernel shows CRIU only the other packets, and the empty ones are inserted into
the image afterwards.  If a queue of datagrams begins with an empty one, CRIU dumps none of it.
Source: dump_sk_queue in CRIU's criu/sk-queue.c.
"""

import contextlib
import fcntl
import functools
import os
import select
import socket
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from pathlib import Path

from migrated.images.external_unix import ids_by_inode
from migrated.images.image import empty_image, frame, records
from migrated.images.messages import SkPacketEntry
from migrated.linux.procfs import fdinfo_field
from migrated.linux.queues import send_unread
from migrated.probe.fds import socket_links
from migrated.probe.sockets.peek import PACKET_BYTES, PEEK_OFFSET, peek_queue
from migrated.probe.sockets.state import copy_socket, polled
from migrated.probe.sockets.unix_diag import ENDS_SENDING, UnixSocket, unix_sockets

EmptyPackets = dict[int, list[bytes]]
"""The whole receive queue of each socket that holds an empty packet, by inode."""
_IMAGE = "sk-queues.img"


def find_empty_packets(pids: Iterable[int], outer: Container[int], dormant: Mapping[int, list[int]]) -> EmptyPackets:
    """Before the dump, return the queues that hold an empty packet, by the inode of their unix socket.

    `pids`: the PIDs of the frozen processes.  `outer`: the inodes of sockets to skip.  `dormant`: by PID,
    the descriptors to skip.
    """
    found, known = {}, functools.cache(unix_sockets)
    holders = {
        link: (pid, fd) for pid in pids for link, fd in socket_links(pid).items() if fd not in dormant.get(pid, ())
    }
    for pid, fd in holders.values():
        with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:  # it listens, or is not connected
            inode = os.fstat(sock.fileno()).st_ino
            if sock.family == socket.AF_UNIX and sock.type != socket.SOCK_STREAM and inode not in outer:
                if inode in known() and (peer := holders.get(f"socket:[{known()[inode].peer}]")):
                    renew_packets(sock, *peer, known())
                found[inode] = peek_queue(sock).parts
    return {inode: queue for inode, queue in found.items() if b"" in queue}


def renew_packets(sock: socket.socket, pid: int, peer_fd: int, known: Mapping[int, UnixSocket]) -> None:
    """Read the packets that wait in a pair of stopped processes, and send them again.  Raises OSError.

    A peek then sees the empty ones that an earlier peek has hidden.  Does nothing if they could not be sent again, or
    if the processes could notice it.
    """
    if sock.type == socket.SOCK_STREAM or polled(sock, select.POLLIN | select.POLLRDHUP) != select.POLLIN:
        return
    with copy_socket(pid, peer_fd) as peer:
        sender = known[os.fstat(peer.fileno()).st_ino]
        if (
            sender.shutdown & ENDS_SENDING
            or sender.peer != os.fstat(sock.fileno()).st_ino
            or int(fdinfo_field("self", sock.fileno(), "scm_fds") or 0)
            or sock.getsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED)
            or sock.getsockopt(socket.SOL_SOCKET, PEEK_OFFSET) >= 0
            or (fcntl.fcntl(sock, fcntl.F_GETFL) | fcntl.fcntl(peer, fcntl.F_GETFL)) & os.O_ASYNC
        ):
            return
        packets = []
        with contextlib.suppress(BlockingIOError):
            while True:
                packets.append(sock.recv(PACKET_BYTES, socket.MSG_DONTWAIT))
        send_unread(peer, packets, {})


def add_empty_packets(images_dir: str, empty: EmptyPackets) -> None:
    """Insert the packets that CRIU has missed, after the dump.  Raises ValueError, OSError."""
    if not empty:
        return
    path = Path(images_dir, _IMAGE)
    queues: defaultdict[int, list[bytes]] = defaultdict(list)
    for packet, data in records(_IMAGE, path.read_bytes() if path.exists() else b""):
        queues[packet.id_for].append(frame(packet) + data)
    for inode, socket_id in ids_by_inode(images_dir).items():
        if inode in empty:
            dumped = queues[socket_id]  # preferred, because only these list the descriptors in flight
            queues[socket_id] = [
                dumped.pop(0) if data and dumped else frame(SkPacketEntry(id_for=socket_id, length=len(data))) + data
                for data in empty[inode]
            ]
    path.write_bytes(empty_image(_IMAGE) + b"".join(packet for queue in queues.values() for packet in queue))
