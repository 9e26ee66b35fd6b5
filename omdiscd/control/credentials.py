"""The credentials of a Unix socket's peer (SO_PEERCRED, SO_PEERGROUPS), and whether it is an administrator.

Only `admin_group_id` uses the name service, which may block; it is called at start and on reload.
"""

import array
import grp
import socket
import struct

from omdiscd.control.pid_namespace import is_nested
from omdiscd.control.registry import Caller

ADMIN_GROUP = "openmosix"
_SO_PEERGROUPS = 59  # asm-generic/socket.h; the socket module has no name for it
_GROUPS_MAX = 65536  # NGROUPS_MAX of Linux
_UCRED = struct.Struct("3i")


def admin_group_id() -> int | None:
    """Return the gid of the group `openmosix`, None when there is no such group. May block on the name service."""
    try:
        return grp.getgrnam(ADMIN_GROUP).gr_gid
    except KeyError:
        return None


def caller_of(connection: socket.socket, admin_gid: int | None) -> Caller:
    """Return the peer's credentials as of its connect(). Raises OSError."""
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    pid, uid, gid = _UCRED.unpack(raw)
    groups = _supplementary_groups(connection) | {gid}
    is_admin = uid == 0 or admin_gid in groups
    return Caller(uid=uid, gid=gid, pid=pid, groups=groups, is_admin=is_admin, has_other_pids=is_nested(pid))


def _supplementary_groups(connection: socket.socket) -> frozenset[int]:
    size = 64 * 4
    while size <= _GROUPS_MAX * 4:
        try:
            raw = connection.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, size)
        except OSError as error:
            if error.errno != 34:  # ERANGE: the list is longer than the buffer
                return frozenset()
            size *= 8
            continue
        return frozenset(array.array("I", raw))
    return frozenset()
