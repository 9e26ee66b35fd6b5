"""Preserve empty packets in unix sockets within the dumped tree.  CRIU takes the first one for the end of the queue.

Once they have been peeked at here, the kernel shows CRIU only the other packets, and the empty ones are inserted into
the image afterwards.  If a queue of datagrams begins with an empty one, CRIU dumps none of it.
Source: dump_sk_queue in CRIU's criu/sk-queue.c.
"""

import contextlib
import os
import socket
from collections import defaultdict
from collections.abc import Container, Iterable
from pathlib import Path

from migrated.images.external_unix import ids_by_inode
from migrated.images.image import empty_image, frame, records
from migrated.images.messages import SkPacketEntry
from migrated.probe.fds import socket_links
from migrated.probe.sockets.peek import peek_queue
from migrated.probe.sockets.state import copy_socket

EmptyPackets = dict[int, list[bytes]]
"""The whole receive queue of each socket that holds an empty packet, by inode."""
_IMAGE = "sk-queues.img"


def find_empty_packets(pids: Iterable[int], outer: Container[int]) -> EmptyPackets:
    """Before the dump, return the queues that hold an empty packet, by the inode of their unix socket.

    `pids`: the PIDs of the frozen processes.  `outer`: the inodes of sockets to skip.
    """
    found = {}
    holders = {link: (pid, fd) for pid in pids for link, fd in socket_links(pid).items()}
    for pid, fd in holders.values():
        with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:  # it listens, or is not connected
            inode = os.fstat(sock.fileno()).st_ino
            if sock.family == socket.AF_UNIX and sock.type != socket.SOCK_STREAM and inode not in outer:
                found[inode] = peek_queue(sock).parts
    return {inode: queue for inode, queue in found.items() if b"" in queue}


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
