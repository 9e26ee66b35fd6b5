"""Lets the proxy answer requests for extended attributes that a file does not have. Most files have none.

After each lookup, the kernel asks for the ACL of every directory it traverses and every file it opens. It asks for
capabilities before an exec and before the first write. `ls -l`, `cp -a` and `tar` ask for labels and for the full list.
When such a request is likely, home reports in advance what the file lacks. The proxy then answers for as long as the
file's other attributes may be cached.

A home without SELinux labels reports them as unsupported, as NFS does, rather than as absent. The kernel caches neither
reply, but only "unsupported" stops `ls -l` from asking for every file.
"""

import errno
import functools
import os
import stat
import struct
from collections.abc import Iterable
from typing import Final

from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import GETXATTR_IN, GETXATTR_OUT, Buffer
from migrated.mfs.protocol.fuse_wire import HEADER_BYTES, REPLY_HEADER_BYTES, error_reply, notification, reply
from migrated.mfs.protocol.inode import Inode

ACL_PREFIX: Final = b"system.posix_acl_"
SELINUX: Final = b"security.selinux"
LACKS_ACL, LACKS_CAPABILITY, LACKS_ALL, LABELS_UNSUPPORTED = 1, 2, 4, 8
_LACKS_EVERYTHING: Final = LACKS_ACL | LACKS_CAPABILITY | LACKS_ALL
_PREFIXES: Final = {ACL_PREFIX: LACKS_ACL, b"security.capability": LACKS_CAPABILITY}
_LABELS: Final = b"security."
"""Outside this namespace, a file system may have attributes that it does not list, or may reject the request."""
_RECORD: Final = struct.Struct("=QId")
_NAME_AT: Final = HEADER_BYTES + GETXATTR_IN.size
_REMEMBERED_MAX: Final = 1 << 16
_KINDS: Final = (stat.S_IFDIR, stat.S_IFREG)


def keeps_labels(root: Inode) -> bool:
    """Whether SELinux is, or once was, in use on the files below `root`."""
    try:
        return bool(os.getxattr(b"%d" % root.fd, SELINUX))
    except OSError:
        return False


def lacking(files: Iterable[tuple[Inode, float]], *, has_labels: bool) -> bytes:
    """Build the message of which extended attributes the nodes lack, where that is known.

    `files` pairs each node with the seconds for which this may be cached. `has_labels` is the result of `keeps_labels`.
    """
    labels = 0 if has_labels else LABELS_UNSUPPORTED
    records = [
        _RECORD.pack(node.id, what | labels, for_s) for node, for_s in files if (what := _lacked(node)) is not None
    ]
    return notification(Extension.NO_XATTRS, b"".join(records)) if records else b""


def may_have_acl(node: Inode) -> bool:
    """False if the node is known to have no ACL."""
    return not (_lacked(node) or 0) & LACKS_ACL


def _lacked(node: Inode) -> int | None:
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
        return LACKS_ACL | LACKS_CAPABILITY if error.errno == errno.EOPNOTSUPP else None
    what = _LACKS_EVERYTHING
    for name in names:
        what &= ~(LACKS_ALL | _kind_of(os.fsencode(name)))
    return what


def lacks(node_id: int, what: int, believed_s: float) -> bytes:
    """Build the message that a file lacks `what` (LACKS_*). It replaces earlier messages about the file."""
    return notification(Extension.NO_XATTRS, _RECORD.pack(node_id, what, believed_s))


@functools.lru_cache(maxsize=16)
def _kind_of(name: bytes) -> int:
    """The LACKS_* bit that rules this attribute out, or 0 if only home can answer."""
    for prefix, kind in _PREFIXES.items():
        if name.startswith(prefix):
            return kind
    return LACKS_ALL if name.startswith(_LABELS) else 0


class XattrCache:
    """The proxy's cache of which extended attributes each file lacks. `now` is in monotonic seconds."""

    def __init__(self) -> None:
        self._known: dict[int, tuple[int, float]] = {}

    def record(self, message: memoryview, now: float) -> None:
        """Store the records in a NO_XATTRS message."""
        records = message[REPLY_HEADER_BYTES:]
        if len(records) % _RECORD.size == 0:
            if len(self._known) >= _REMEMBERED_MAX:
                self._known.clear()
            for node_id, what, believed_s in _RECORD.iter_unpack(records):
                self._known[node_id] = what, now + believed_s

    def forget(self, node_id: int) -> None:
        """Drop the record of a file, which may have gained an attribute."""
        self._known.pop(node_id, None)

    def answer(self, opcode: int, unique: int, node_id: int, request: Buffer, now: float) -> bytes:
        """The reply to a GETXATTR or LISTXATTR, or empty if the request must go to home."""
        what, until_s = self._known.get(node_id, (0, now))
        if now >= until_s:
            return b""
        if opcode == Opcode.GETXATTR:
            name = bytes(request[_NAME_AT:-1])
            if not what & _kind_of(name):
                return b""
            is_unknown = name == SELINUX and what & LABELS_UNSUPPORTED
            return error_reply(unique, errno.EOPNOTSUPP if is_unknown else errno.ENODATA)
        if not what & LACKS_ALL:
            return b""
        asks_for_size = not GETXATTR_IN.unpack(request, HEADER_BYTES).value
        return reply(unique, GETXATTR_OUT.pack(0) if asks_for_size else b"")
