"""Files without an access list and without capabilities, which are nearly all of them.

A kernel asks for the list of every directory it steps through and every file it opens, each time that it has looked
them up; for the root directory's it asks at every step.  For capabilities it asks before a program is executed, and
before a file is first written.  So home says with a name that there is no list, and when a file is opened for one of
these that it has no capabilities.  The guest's end answers its kernel itself for as long as that may believe the rest.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
from typing import Final

from migrated.mfs.fuse_wire import error_reply, notification
from migrated.mfs.nodes import Node

NO_LIST: Final = 1 << 16
"""Code of the message, which is not for the kernel."""
ACCESS_LISTS: Final = b"system.posix_acl_"
_CAPABILITY: Final = b"security.capability"
_MESSAGE: Final = struct.Struct("=16xQId")
_BODY: Final = struct.Struct("=QId")
_HAS_NO_LIST, _HAS_NO_CAPABILITY = 0, 1
_REMEMBERED_MAX: Final = 1 << 16
_KINDS: Final = (stat.S_IFDIR, stat.S_IFREG)


def no_list(node: Node, believed_s: float) -> bytes:
    """The message that `node` has no access list; empty when it has, or may have, one."""
    if node.kind not in _KINDS:
        return b""
    if node.fd >= 0:
        path = b"%d" % node.fd
    elif node.parent is not None and node.parent.fd >= 0:
        path = b"%d/%s" % (node.parent.fd, node.name)
    else:
        return b""
    if _has(path, ACCESS_LISTS, node.fd >= 0):
        return b""
    return notification(NO_LIST, _BODY.pack(node.id, _HAS_NO_LIST, believed_s))


def no_capability(node: Node, fd: int, believed_s: float) -> bytes:
    """The message that `node`, a file open as `fd`, has no capabilities; empty when it has, or may have, some."""
    if _has(fd, _CAPABILITY, True):
        return b""
    return notification(NO_LIST, _BODY.pack(node.id, _HAS_NO_CAPABILITY, believed_s))


def _has(path: bytes | int, beginning: bytes, is_link: bool) -> bool:
    """Whether it may have an attribute whose name begins so."""
    try:
        names = os.listxattr(path, follow_symlinks=is_link)
    except OSError as error:
        return error.errno != errno.EOPNOTSUPP
    return bool(names) and any(os.fsencode(name).startswith(beginning) for name in names)


class PlainFiles:
    """What the guest's end has been told.  `now`: monotonic seconds."""

    def __init__(self) -> None:
        self._until: dict[tuple[int, int], float] = {}

    def told(self, message: memoryview, now: float) -> None:
        """Take in a message of home's."""
        if len(message) == _MESSAGE.size:
            node_id, what, believed_s = _MESSAGE.unpack(message)
            if len(self._until) >= _REMEMBERED_MAX:
                self._until.clear()
            self._until[node_id, what] = now + believed_s

    def forget(self, node_id: int) -> None:
        """It may have got one."""
        self._until.pop((node_id, _HAS_NO_LIST), None)
        self._until.pop((node_id, _HAS_NO_CAPABILITY), None)

    def answer(self, unique: int, node_id: int, name: bytes, now: float) -> bytes:
        """The reply to who asks for the attribute `name` of a file; empty when home must be asked."""
        if name.startswith(ACCESS_LISTS):
            slot = node_id, _HAS_NO_LIST
        elif name.startswith(_CAPABILITY):
            slot = node_id, _HAS_NO_CAPABILITY
        else:
            return b""
        return error_reply(unique, errno.ENODATA) if self._until.get(slot, 0.0) > now else b""
