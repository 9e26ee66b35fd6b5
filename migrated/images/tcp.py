"""TCP connections of a process whose live sockets CRIU must not touch: they stay at home, and the copy gets new ones.

A dump that leaves connections alone writes them as closed.  Here they become open again in the images, at sequence
numbers that whoever is to be their other end knows, too (`FIRST_SEQUENCE` both ways), with nothing in their queues.
An end that a peer has said comes again, after what it had said before.
Field numbers are those of criu 4.2.1, images/{inventory,fdinfo,sk-inet,tcp-stream}.proto.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path

from migrated.core.ip_packets import ENDED_PORTS
from migrated.images.codec import (
    fields,
    images_of,
    numbers_of,
    read_entries,
    replace_bytes,
    rewrite,
    set_varints,
    without_field,
    write_varint,
)
from migrated.probe.inet_diag import inet_sockets, open_diag
from migrated.probe.socket_state import CLOSED

FIRST_SEQUENCE = 1 << 20
WINDOW_SCALE = 10
SEGMENT_BYTES = 65000
_SELECTIVE_ACKS, _SCALED_WINDOWS = 2, 4
_INVENTORY_CLOSED = 10
_FILE_INET = 4
_FILES_OF_THE_NETWORK = (_FILE_INET, 6, 7)  # with packet and netlink sockets
_INET_INODE, _INET_PROTOCOL, _INET_STATE, _INET_FAR_PORT, _INET_SHUTDOWN = 2, 5, 6, 8, 19
_INET_HOST, _INET_FAR_HOST = 11, 12
_SHUT_READ, _SHUT_WRITE = 1, 2
_PEER_HAS_ENDED = {8, 9, 11}
"""CLOSE_WAIT, LAST_ACK, CLOSING (include/net/tcp_states.h)."""
_TCP, _ESTABLISHED = 6, 1
_RECEIVED, _UNSENT, _WINDOW_TOLD_AT, _WINDOW = 2, 12, 13, 16
_WINDOW_BYTES = 65535
_STREAM_HEADER = struct.pack("<II", 0x54564319, 0x51465506)
_SIZE = struct.Struct("<I")
_STREAM_AT = len(_STREAM_HEADER) + _SIZE.size
_SEQUENCES = (1 << 32) - 1


def uses_network(images_dir: str) -> bool:
    """Whether the restore makes a socket that needs interfaces, or hears of them.  Raises ValueError, OSError."""
    files = read_entries(str(Path(images_dir, "files.img")))
    return any(number in _FILES_OF_THE_NETWORK for entry in files for number, _, _ in fields(entry))


def open_connections(images_dir: str) -> None:
    """Make the connections in the images open; the process that they are of must still be there.  Raises ValueError,
    OSError.
    """
    directory = Path(images_dir)
    rewrite(directory / "inventory.img", lambda entry: set_varints(entry, {_INVENTORY_CLOSED: 0}))
    inodes = [
        numbers_of(value)[_INET_INODE]
        for entry in read_entries(str(directory / "files.img"))
        for number, _, value in fields(entry)
        if number == _FILE_INET and isinstance(value, bytes) and _is_connected(value)
    ]
    if not inodes:
        return
    with open_diag() as asking:
        states = {found.inode: found.state for found in inet_sockets(asking, connections=True)}
    for inode in inodes:
        if states.get(inode) != CLOSED:
            (directory / f"tcp-stream-{inode:x}.img").write_bytes(_stream())
    rewrite(directory / "files.img", lambda entry: replace_bytes(entry, _FILE_INET, partial(_opened, states)))


def end_connections(images_dir: str, words: Mapping[int, bytes]) -> None:
    """Have connections end once more that had ended on both sides: `words` are what the process has not read, by inode.

    Each gets a peer from ENDED_PORTS, who agrees when it says again that it has said all.  Raises ValueError, OSError.
    """
    ports = dict(zip(words, ENDED_PORTS, strict=False))
    for inode in ports:
        Path(images_dir, f"tcp-stream-{inode:x}.img").write_bytes(_stream(words[inode], window=_WINDOW_BYTES))

    def ended(entry: bytes) -> bytes:
        inode = numbers_of(entry)[_INET_INODE]
        if inode not in ports:
            return entry
        entry = set_varints(entry, {_INET_STATE: _ESTABLISHED, _INET_FAR_PORT: ports[inode]})
        hosts = [value for number, _, value in fields(entry) if number == _INET_HOST and isinstance(value, int)]
        added = [(_INET_FAR_HOST, value) for value in hosts] + [(_INET_SHUTDOWN, _SHUT_WRITE)]
        kept = without_field(without_field(entry, _INET_FAR_HOST), _INET_SHUTDOWN)
        return kept + b"".join(write_varint(number << 3) + write_varint(value) for number, value in added)

    if ports:
        rewrite(Path(images_dir, "files.img"), lambda entry: replace_bytes(entry, _FILE_INET, ended))


def close_refused(images_dir: str, inodes: Collection[int]) -> None:
    """Have these sockets be closed, whose calls were refused: their far ports are still known, and CRIU would take them
    for open.  Raises ValueError, OSError.
    """

    def closed(entry: bytes) -> bytes:
        return set_varints(entry, {_INET_FAR_PORT: 0}) if numbers_of(entry)[_INET_INODE] in inodes else entry

    if inodes:
        rewrite(Path(images_dir, "files.img"), lambda entry: replace_bytes(entry, _FILE_INET, closed))


def correct_windows(images_dir: str) -> None:
    """Make every connection of the images one that a kernel takes back.  Raises ValueError, OSError.

    Linux 7.3, unlike 6.18, hears what a segment says of the peer's window also when that segment is beyond its own,
    which it had to close.  The number of such a segment is refused on restore.
    """
    for path in images_of(images_dir, "tcp-stream-"):
        raw = path.read_bytes()
        (size,) = _SIZE.unpack_from(raw, _STREAM_AT - _SIZE.size)
        entry = raw[_STREAM_AT : _STREAM_AT + size]
        numbers = numbers_of(entry)
        received = numbers[_RECEIVED]
        beyond = numbers.get(_WINDOW_TOLD_AT, received) - received - numbers.get(_WINDOW, 0)
        if 0 < beyond & _SEQUENCES < _SEQUENCES >> 1:
            entry = set_varints(entry, {_WINDOW_TOLD_AT: received})
            path.write_bytes(_STREAM_HEADER + _SIZE.pack(len(entry)) + entry + raw[_STREAM_AT + size :])


def _is_connected(entry: bytes) -> bool:
    numbers = numbers_of(entry)
    return numbers.get(_INET_PROTOCOL) == _TCP and bool(numbers.get(_INET_FAR_PORT))


def _opened(states: Mapping[int, int], entry: bytes) -> bytes:
    """`states`: of the sockets, by inode."""
    if not _is_connected(entry):
        return entry
    numbers = numbers_of(entry)
    state = states.get(numbers[_INET_INODE])
    if state == CLOSED:
        return set_varints(entry, {_INET_FAR_PORT: 0})  # a call that was refused: the port is still known
    if state in _PEER_HAS_ENDED:
        left = numbers.get(_INET_SHUTDOWN, 0) & ~_SHUT_READ
        entry = set_varints(entry, {_INET_SHUTDOWN: left}) if left else without_field(entry, _INET_SHUTDOWN)
    return set_varints(entry, {_INET_STATE: _ESTABLISHED})


def _stream(unread: bytes = b"", *, window: int = 0) -> bytes:
    """A tcp_stream_entry, its fields in their order, and what waits to be read; `window`: how much the peer takes, when
    it is not to be asked.
    """
    options = _SELECTIVE_ACKS | _SCALED_WINDOWS
    values = [len(unread), FIRST_SEQUENCE, 0, FIRST_SEQUENCE, options, WINDOW_SCALE, SEGMENT_BYTES, WINDOW_SCALE]
    numbered = [*enumerate(values, 1), (_UNSENT, 0)]
    if window:
        numbered += enumerate([FIRST_SEQUENCE, window, window, window, FIRST_SEQUENCE], _WINDOW_TOLD_AT)
    entry = b"".join(write_varint(number << 3) + write_varint(value) for number, value in numbered)
    return _STREAM_HEADER + _SIZE.pack(len(entry)) + entry + unread
