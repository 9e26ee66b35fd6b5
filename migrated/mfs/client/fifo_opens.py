"""Finds the opens of FIFOs, for which a job must come home.  The host's kernel would give it a pipe of its own.

FUSE has no request for such an open.  But home lets no attributes of a FIFO be cached, so the kernel asks for them
when it checks the permissions.  Source: fuse_permission in fs/fuse/dir.c.
"""

import stat
from typing import Final

from migrated.core.syscall_table import numbers_of
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.protocol.fuse_structs import ATTR, ATTR_HEAD, HEADER
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES
from migrated.probe.status import read_syscall

_ATTRIBUTES_AT: Final = REPLY_HEADER_BYTES + ATTR_HEAD.size
_OPENS: Final = frozenset(numbers_of("open creat openat openat2"))


def holds_fifo_open(jail: JailParts, header: bytes, reply: memoryview) -> bool:
    """Leave a GETATTR to the shim if it is for the open of a FIFO.  Returns whether it is.

    `header`: the request's, as the kernel has sent it.
    """
    if jail.held is None or len(reply) < _ATTRIBUTES_AT + ATTR.size:
        return False
    if not stat.S_ISFIFO(ATTR.unpack(reply, _ATTRIBUTES_AT).mode):
        return False
    asked = HEADER.unpack(header)
    if is_held := asked.pid != 0 and _may_be_opening(jail, memoryview(header)):  # 0 is the shim
        jail.held.hold(asked.unique, asked.pid, b"open a FIFO")
    return is_held


def _may_be_opening(jail: JailParts, header: memoryview) -> bool:
    job = 0 if jail.jobs is None else jail.jobs.job_of(header)
    if jail.roots is None or (tid := jail.roots.find_thread(HEADER.unpack(header).pid, job)) is None:
        return True
    try:
        call = read_syscall(tid)
    except OSError:  # it has been killed
        return False
    return call.is_running or call.number in _OPENS
