"""Empty packets in unix sockets that a family has with itself: CRIU takes the first for the end of the queue.

Once we have looked at them the kernel shows CRIU only the others, and they are put between those in the image.  Of
datagrams that begin with an empty one it takes none at all.
Sources: dump_sk_queue in criu/sk-queue.c; images/sk-packet.proto, include/magic.h.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections import defaultdict
from collections.abc import Container, Iterable
from pathlib import Path

from migrated.images.codec import numbers_of, write_varint
from migrated.images.external_unix import ids_by_inode
from migrated.probe.fds import socket_links
from migrated.probe.socket_peek import look_into
from migrated.probe.socket_state import copy_socket

EmptyPackets = dict[int, list[bytes]]
"""By the inode of each socket that has some, its whole queue."""
_HEADER = struct.pack("<II", 0x54564319, 0x56264026)
_SIZE = struct.Struct("<I")
_SOCKET, _LENGTH = 1, 2


def find_empty_packets(family: Iterable[int], outer: Container[int]) -> EmptyPackets:
    """Those of a frozen family, before the dump, but not in the sockets with the inodes `outer`."""
    found = {}
    holders = {link: (pid, fd) for pid in family for link, fd in socket_links(pid).items()}
    for pid, fd in holders.values():
        with contextlib.suppress(OSError), copy_socket(pid, fd) as sock:  # it listens, or is not connected
            inode = os.fstat(sock.fileno()).st_ino
            if sock.family == socket.AF_UNIX and sock.type != socket.SOCK_STREAM and inode not in outer:
                found[inode] = look_into(sock).parts
    return {inode: queue for inode, queue in found.items() if b"" in queue}


def add_empty_packets(images_dir: str, empty: EmptyPackets) -> None:
    """After the dump.  Raises ValueError, OSError."""
    if not empty:
        return
    image = Path(images_dir, "sk-queues.img")
    queues = _queues(image.read_bytes() if image.exists() else _HEADER)
    for inode, number in ids_by_inode(images_dir).items():
        if inode in empty:
            dumped = queues[number]  # these have the descriptors that are passed
            queues[number] = [dumped.pop(0) if data and dumped else _packet(number, data) for data in empty[inode]]
    image.write_bytes(_HEADER + b"".join(packet for queue in queues.values() for packet in queue))


def _packet(number: int, data: bytes) -> bytes:
    entry = b"".join(map(write_varint, (_SOCKET << 3, number, _LENGTH << 3, len(data))))
    return _SIZE.pack(len(entry)) + entry + data


def _queues(raw: bytes) -> defaultdict[int, list[bytes]]:
    """By the id of a socket, each entry with its size before it and its data behind."""
    queues = defaultdict(list)
    at = len(_HEADER)
    while at < len(raw):
        data_at = at + _SIZE.size + _SIZE.unpack_from(raw, at)[0]
        numbers = numbers_of(raw[at + _SIZE.size : data_at])
        queues[numbers[_SOCKET]].append(raw[at : data_at + numbers[_LENGTH]])
        at = data_at + numbers[_LENGTH]
    return queues
