"""Files without an access list, capabilities or any other extended attribute, which are nearly all of them.

A kernel asks for the list of every directory it steps through and every file it opens, each time that it has looked
them up.  For capabilities it asks before a program is executed, and before a file is first written.  `ls -l`, `cp -a`
and `tar` ask for labels and for all there is.  So home says what a file lacks when such a question is to be expected,
and the guest's end answers its kernel itself for as long as that may believe the rest.

A home that keeps no SELinux labels says that they are not supported, as NFS does, and not that one file has none:
no kernel remembers the answer, and `ls -l` would ask for each file.
"""

from __future__ import annotations

import errno
import functools
import os
import stat
import struct
from collections.abc import Iterable
from typing import Final

from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import GETXATTR_IN, GETXATTR_OUT, Buffer
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, error_reply, notification, reply
from migrated.mfs.protocol.inode import Node

NO_LIST: Final = 1 << 16
"""Code of the message, which is not for the kernel."""
ACCESS_LISTS: Final = b"system.posix_acl_"
SELINUX: Final = b"security.selinux"
LACKS_LIST, LACKS_CAPABILITY, LACKS_ALL, KNOWS_NO_LABELS = 1, 2, 4, 8
_BARE: Final = LACKS_LIST | LACKS_CAPABILITY | LACKS_ALL
_BEGINNINGS: Final = {ACCESS_LISTS: LACKS_LIST, b"security.capability": LACKS_CAPABILITY}
_LABELS: Final = b"security."
"""Of other names, a file system may know some that it does not list, or refuse the question."""
_RECORD: Final = struct.Struct("=QId")
_NAME_AT: Final = HEADER_BYTES + GETXATTR_IN.size
_REMEMBERED_MAX: Final = 1 << 16
_KINDS: Final = (stat.S_IFDIR, stat.S_IFREG)


def keeps_labels(root: Node) -> bool:
    """Whether SELinux is, or once was, in use on the files below `root`."""
    try:
        return bool(os.getxattr(b"%d" % root.fd, SELINUX))
    except OSError:
        return False


def lacking(files: Iterable[tuple[Node, float]], *, has_labels: bool) -> bytes:
    """The message of what these nodes lack, as far as that is known, each to be believed for so many seconds.

    `has_labels`: see `keeps_labels`.
    """
    labels = 0 if has_labels else KNOWS_NO_LABELS
    records = [
        _RECORD.pack(node.id, what | labels, for_s) for node, for_s in files if (what := _lacked(node)) is not None
    ]
    return notification(NO_LIST, b"".join(records)) if records else b""


def may_have_list(node: Node) -> bool:
    """False when it is known to have no access list."""
    return not (_lacked(node) or 0) & LACKS_LIST


def _lacked(node: Node) -> int | None:
    if node.kind not in _KINDS:
        return None
    try:
        if node.used_fd >= 0:
            names = os.listxattr(node.used_fd)
        elif node.fd >= 0:
            names = os.listxattr(b"%d" % node.fd)
        elif node.parent is not None and node.parent.fd >= 0:
            names = os.listxattr(b"%d/%s" % (node.parent.fd, node.name), follow_symlinks=False)
        else:
            return None
    except OSError as error:
        return LACKS_LIST | LACKS_CAPABILITY if error.errno == errno.EOPNOTSUPP else None
    what = _BARE
    for name in names:
        what &= ~(LACKS_ALL | _kind_of(os.fsencode(name)))
    return what


def lacks(node_id: int, what: int, believed_s: float) -> bytes:
    """The message that a file lacks `what` (LACKS_*), in place of what was said of it before."""
    return notification(NO_LIST, _RECORD.pack(node_id, what, believed_s))


@functools.lru_cache(maxsize=16)
def _kind_of(name: bytes) -> int:
    """What a file must lack so as not to have this attribute; 0 when only home can tell."""
    for beginning, kind in _BEGINNINGS.items():
        if name.startswith(beginning):
            return kind
    return LACKS_ALL if name.startswith(_LABELS) else 0


class PlainFiles:
    """What the guest's end has been told.  `now`: monotonic seconds."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[int, float]] = {}

    def told(self, message: memoryview, now: float) -> None:
        """Take in a message of home's."""
        records = message[REPLY_HEADER_BYTES:]
        if len(records) % _RECORD.size == 0:
            if len(self._known) >= _REMEMBERED_MAX:
                self._known.clear()
            for node_id, what, believed_s in _RECORD.iter_unpack(records):
                self._known[node_id] = what, now + believed_s

    def forget(self, node_id: int) -> None:
        """It may have got an attribute."""
        self._known.pop(node_id, None)

    def answer(self, opcode: int, unique: int, node_id: int, request: Buffer, now: float) -> bytes:
        """The reply to a GETXATTR or a LISTXATTR; empty when home must be asked."""
        what, until_s = self._known.get(node_id, (0, now))
        if now >= until_s:
            return b""
        if opcode == Opcode.GETXATTR:
            name = bytes(request[_NAME_AT:-1])
            if not what & _kind_of(name):
                return b""
            is_unknown = name == SELINUX and what & KNOWS_NO_LABELS
            return error_reply(unique, errno.EOPNOTSUPP if is_unknown else errno.ENODATA)
        if not what & LACKS_ALL:
            return b""
        asks_for_size = not GETXATTR_IN.unpack(request, HEADER_BYTES).value
        return reply(unique, GETXATTR_OUT.pack(0) if asks_for_size else b"")
