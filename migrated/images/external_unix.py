"""Unix sockets whose other end is no part of the dump: the copy is handed one end of a relay in their place.

CRIU writes them with their peer, their name and what they have not read.  None of that is for the copy, and some of it
would keep CRIU from taking what it is handed, so they become plain sockets in the images.  What the copy's end must be
like is read from there, too.  Field numbers are those of criu 4.2.1, images/{fdinfo,sk-unix,sk-opts}.proto.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import msgspec

from migrated.images.codec import fields, numbers_of, read_entries, replace_bytes, rewrite, set_varints, without_field

_FILE_UNIX, _ID = 16, 1
_INODE, _TYPE, _STATE, _FLAGS, _BACKLOG, _PEER, _OPTIONS, _NAME, _SHUTDOWN, _DELETED = 2, 3, 4, 5, 7, 8, 10, 11, 12, 15
_ESTABLISHED, _CLOSED = 1, 7
_WRITING = 2
_SEND_BYTES, _SEND_S, _SEND_US, _RECEIVE_S, _RECEIVE_US = 1, 3, 4, 5, 6


class OuterSocket(msgspec.Struct, frozen=True):
    """What the end of the copy must be like: `writes` is false once it has said that it has said all,
    `backlog` for one that listens.
    """

    is_blocking: bool
    writes: bool
    backlog: int
    options: dict[int, int]

    def apply(self, sock: socket.socket) -> None:
        """Make `sock` like that.  Raises OSError."""
        numbers = self.options
        # The kernel doubles what it is given, and tells the double.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, numbers.get(_SEND_BYTES, 0) // 2)
        for option, seconds, rest in (
            (socket.SO_SNDTIMEO, _SEND_S, _SEND_US),
            (socket.SO_RCVTIMEO, _RECEIVE_S, _RECEIVE_US),
        ):
            sock.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", numbers.get(seconds, 0), numbers.get(rest, 0)))
        if not self.writes:
            sock.shutdown(socket.SHUT_WR)
        os.set_blocking(sock.fileno(), self.is_blocking)


def forget_peers(images_dir: str, inodes: set[int]) -> None:
    """Make plain sockets of these.  Raises ValueError, OSError.

    What a server has accepted has the name of the socket at which it listens.  CRIU does not bind it again, but removes
    the file for that; so it loses the name here, and with it the fact that the file was gone.
    """

    def nameless(entry: bytes) -> bytes:
        return replace_bytes(without_field(entry, _DELETED), _NAME, lambda _: b"")

    def plain(entry: bytes) -> bytes:
        numbers = numbers_of(entry)
        if numbers.get(_INODE) not in inodes:
            is_accepted = numbers.get(_STATE) == _ESTABLISHED and numbers.get(_TYPE) != socket.SOCK_DGRAM
            return nameless(entry) if is_accepted else entry
        return nameless(set_varints(entry, {_TYPE: 1, _STATE: _CLOSED, _PEER: 0}))

    rewrite(Path(images_dir) / "files.img", lambda entry: replace_bytes(entry, _FILE_UNIX, plain))


def outer_sockets(images_dir: str) -> dict[str, OuterSocket]:
    """What is known of each unix socket in the images, by its name for `--inherit-fd`.  Raises ValueError, OSError."""
    found = {}
    for entry in _unix_entries(images_dir):
        numbers = numbers_of(entry)
        options = next((value for number, _, value in fields(entry) if number == _OPTIONS), b"")
        found[f"socket:[{numbers[_INODE]}]"] = OuterSocket(
            is_blocking=not numbers.get(_FLAGS, 0) & os.O_NONBLOCK,
            writes=not numbers.get(_SHUTDOWN, 0) & _WRITING,
            backlog=numbers.get(_BACKLOG, 0),
            options=numbers_of(options) if isinstance(options, bytes) else {},
        )
    return found


def ids_by_inode(images_dir: str) -> dict[int, int]:
    """What other images call each unix socket.  Raises ValueError, OSError."""
    return {numbers[_INODE]: numbers[_ID] for numbers in map(numbers_of, _unix_entries(images_dir))}


def _unix_entries(images_dir: str) -> Iterator[bytes]:
    for entry in read_entries(str(Path(images_dir) / "files.img")):
        for number, _, value in fields(entry):
            if number == _FILE_UNIX and isinstance(value, bytes):
                yield value
