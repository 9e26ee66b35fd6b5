"""Answers that home gives before it is asked.

To restore a process some thirty names are looked up one after the other, each a round trip to a home that may be busy:
mostly that is why the process leaves.  Home knows these names.  So it sends what it would say of them with its very
first answer, and the guest's end gives each answer to its kernel once.  They end when home says that something has
changed, at the first request that changes anything here, and after ten seconds.

Linux 6, when it has made or removed a name, asks for the attributes of the directory before it does anything else
there.  They come with the answer, too, as long as the kernel is seen to ask.  And with the last names of a directory
comes the word that there are no more, with a symbolic link where it leads.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from migrated.core.inner_root import INNER_ROOT
from migrated.mfs.access_lists import NO_LIST
from migrated.mfs.doors import SOCKET
from migrated.mfs.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.fuse_wire import (
    HEADER_BYTES,
    REPLY_HEADER_BYTES,
    changes_something,
    error_reply,
    name_at,
    notification,
    reply,
)

if TYPE_CHECKING:
    from migrated.mfs.node import Node
    from migrated.mfs.session import Session

FORETOLD: Final = NO_LIST << 1
"""Code of the message, which is not for the kernel."""
NAMES_OF_A_JAIL: Final = (
    "/proc", "/sys", "/dev/shm", "/usr", "/mfs", "/run/criu.kdat", "/selinux", "/etc/ld.so.preload",
    "/run/openmosix/hpc",
)  # fmt: skip
"""What is looked up to build a jail, and by CRIU as it starts there."""
HELD_S: Final = 10.0
"""Longer than any restore takes before it has looked everything up, also on a node that is full."""
_PATHS_MAX: Final = 256
TOUCHED_S: Final = 0.25
"""The same for a directory that was just changed, which home may be unable to watch."""
DIRECTORIES_TOLD: Final = 32
"""After so many, the kernel has to show again that it wants them."""
_HEAD: Final = struct.Struct("=Qid")
_NODE_ID: Final = struct.Struct("=Q")
_ITSELF: Final = b""
"""In place of a name: the attributes of the node."""
_END: Final = b"/"
"""In place of a name: where an open directory ends."""
_TARGET: Final = b"//"
"""In place of a name: what a symbolic link says."""
_PLACE: Final = struct.Struct("=QQ")
"""Handle and offset, with which a READDIR begins."""


def foretell(session: Session, paths: Iterable[str]) -> None:
    """Tell the guest's end of the root, and of each step of these absolute paths."""
    nodes, root = session.nodes, session.nodes.root

    def tell(node_id: int, name: bytes, error: int, answer: bytes) -> None:
        session.asides += _message(node_id, name, error, answer, HELD_S)

    tell(ROOT_ID, _ITSELF, 0, session.attr_out(os.stat(root.fd)))
    tell(ROOT_ID, INNER_ROOT.encode(), 0, session.entry(*nodes.again(root)))
    told: dict[tuple[int, bytes], Node | None] = {}
    for path in list(paths)[:_PATHS_MAX]:
        node: Node | None = root
        for name in os.fsencode(path).split(b"/")[1:]:
            if node is None or not name:
                break
            slot = node.id, name
            if slot not in told:
                told[slot] = None
                try:
                    found, status = nodes.lookup(node, name)
                except OSError as error:
                    if error.errno == errno.ENOENT:
                        tell(node.id, name, errno.ENOENT, b"")
                    break
                if found.kind == SOCKET:  # whether somebody has bound it is to be asked each time
                    nodes.forget(found.id, 1)
                    break
                tell(node.id, name, 0, session.entry(found, status))
                if session.watch is not None:
                    session.watch.foretold(found, HELD_S)
                told[slot] = found
            node = told[slot]


def tell_directory(session: Session, node_id: int) -> None:
    """Tell the guest's end, before the answer, what the directory is like in which it has changed a name."""
    node = session.nodes.known(node_id)
    if node is not None and node.fd >= 0:
        session.directories_to_tell -= 1
        session.ahead += _message(node_id, _ITSELF, 0, session.attr_out(os.stat(node.fd)), TOUCHED_S)


def tell_end(session: Session, node_id: int, handle: int, offset: int) -> None:
    """Tell the guest's end, before the answer, that an open directory has no names behind `offset`."""
    session.ahead += _message(node_id, _END, 0, _PLACE.pack(handle, offset), TOUCHED_S)


def tell_target(session: Session, link: Node) -> None:
    """Tell the guest's end, before the answer, where a symbolic link leads.  That never changes."""
    with contextlib.suppress(OSError):  # the kernel will ask, and hear why
        session.ahead += _message(
            link.id, _TARGET, 0, os.readlink(b"", dir_fd=session.nodes.get(link.id).fd), TOUCHED_S
        )


def _message(node_id: int, name: bytes, error: int, answer: bytes, held_s: float) -> bytes:
    return notification(FORETOLD, _HEAD.pack(node_id, error, held_s) + name + b"\0" + answer)


class Foretold:
    """What the guest's end has been told, and has not given to its kernel yet.  `now`: monotonic seconds."""

    def __init__(self) -> None:
        self._names: dict[tuple[int, bytes], tuple[float, int, bytes]] = {}
        self._attributes: dict[int, tuple[float, int, bytes]] = {}
        self._end: tuple[float, int, bytes] | None = None
        self._target: dict[int, tuple[float, int, bytes]] = {}  # of the last link

    def told(self, message: memoryview, now: float) -> None:
        """Take in a message of home's."""
        if len(message) > REPLY_HEADER_BYTES + _HEAD.size:
            node_id, error, held_s = _HEAD.unpack_from(message, REPLY_HEADER_BYTES)
            name, _, body = bytes(message[REPLY_HEADER_BYTES + _HEAD.size :]).partition(b"\0")
            answer = now + min(held_s, HELD_S), error, body
            if name == _ITSELF:
                self._attributes[node_id] = answer
            elif name == _END:
                self._end = answer
            elif name == _TARGET:
                self._target = {node_id: answer}
            else:
                self._names[node_id, name] = answer

    def __bool__(self) -> bool:
        return bool(self._names or self._attributes or self._end or self._target)

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a request of the kernel, empty when home must be asked."""
        if opcode == Opcode.LOOKUP:
            told = self._names.pop((node_id, name_at(request, HEADER_BYTES)[0]), None)
        elif opcode == Opcode.GETATTR:
            told = self._attributes.pop(node_id, None)
        elif opcode == Opcode.READLINK:
            told = self._target.pop(node_id, None)
        elif opcode in (Opcode.READDIR, Opcode.READDIRPLUS):
            end, self._end = self._end, None
            told = (end[0], 0, b"") if end and request[HEADER_BYTES:][: _PLACE.size] == end[2] else None
        else:
            if opcode == Opcode.WRITE:
                self._names.clear()
                self._attributes.pop(node_id, None)
            elif changes_something(opcode, request[HEADER_BYTES:]):
                self._names.clear()
                self._attributes.clear()
                self._end = None
            return b""
        if told is None or now >= told[0]:
            return b""
        _, error, body = told
        return error_reply(unique, error) if error else reply(unique, body)

    def forget(self, node_id: int) -> None:
        """Home has changed a file, or what is in a directory."""
        self._attributes.pop(node_id, None)
        self._end = None
        about = _NODE_ID.pack(node_id)
        for slot, (_, error, body) in list(self._names.items()):
            if body.startswith(about) or (slot[0] == node_id and error):
                del self._names[slot]
