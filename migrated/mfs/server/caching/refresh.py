"""Makes the host's kernel drop what it has cached of an open file, at most once for each change of that file.

A repeated invalidation is not harmless. The kernel ignores the reply to a GETATTR if an invalidation arrives between
the request and the moment at which the caller runs again (fuse_change_attributes in fs/fuse/inode.c). The caller then
goes on with the old size: lseek(2) finds the wrong end, and read(2) stops early.

So `Inode.emptied_at` has the version of the file at which the kernel dropped its pages and attributes, until it gets
pages again. By then it knows the size, since it asks for the attributes before it reads. An open that drops the pages
counts too: an invalidation may have crossed the GETATTR before that open, and the next GETATTR must then get through.

While others append to a file, each reply would be followed by an invalidation. So the kernel may not cache the reply
that has a new size, nor the next one, in case an earlier invalidation has crossed the first. Until it gets attributes
that it may cache, it needs no invalidation, and it drops the pages by itself when it takes the new size.

Nothing but such a reply changes the mode and owners by which the kernel checks permissions. Only a short READ also
lowers its size, and a read beyond the true end finds zeros. So after such a change a file gets one invalidation, and no
more until the kernel has attributes that it may cache.
"""

import contextlib
import os
from collections.abc import Callable
from typing import Final

from migrated.mfs.protocol.fuse_init import PAGE_BYTES
from migrated.mfs.protocol.fuse_wire import extend_file, invalidate_attributes
from migrated.mfs.protocol.inode import UNKNOWN_CTIME, Inode
from migrated.mfs.server.caching.attr_leases import Facts, version_of

_UNSURE_REPLIES: Final = 2


def refresh(node: Inode, drop_pages: Callable[[int], bytes], *, will_ask: bool = False) -> bytes:
    """The messages after which the host sees the file as it is now; empty if it does already. Blocks like stat(2).

    `will_ask`: the kernel asks for the size before the next read. A mapping does not, so the pages are left to a
    new size only if the job follows the file with read(2).
    """
    status, node.has_old_pages = _status(node), False
    if status is not None and node.emptied_at == version_of(status):
        return b""
    has_grown = node.has_grown or (status is not None and 0 <= node.size_bytes < status.st_size)
    needs_no_drop, node.emptied_at = has_grown if node.is_followed else bool(node.emptied_at), _version(status)
    if will_ask and needs_no_drop:
        return b""
    messages = invalidate_attributes(node.id) + drop_pages(node.id)
    if status is not None and status.st_size and not node.may_use_pages:
        # An append sets the offset from the kernel's size, without asking. A later reader must not get the page.
        messages, node.pages = extend_file(node.id, status.st_size) + messages, (UNKNOWN_CTIME, 0.0)
    return messages


def note_contents(node: Inode, size_bytes: int, mtime_ns: int, thread: int) -> None:
    """A reply to `thread` has this mtime, and this size of a regular file, or 0 for any other."""
    is_overwritten = size_bytes == node.size_bytes and node.mtime_ns not in (None, mtime_ns)
    if node.handles and (is_overwritten or size_bytes < node.size_bytes):
        node.is_overwritten = True
        if not (node.has_old_pages or node.emptied_at):
            node.has_old_pages, node.dropping_thread = True, thread
    if node.size_bytes in (-1, size_bytes):
        node.unsure_replies = max(0, node.unsure_replies - 1)
    else:
        node.unsure_replies, node.has_grown = _UNSURE_REPLIES, size_bytes > node.size_bytes
        node.growths, node.has_shrunk = node.growths + node.has_grown, not node.has_grown
    node.size_bytes, node.mtime_ns = size_bytes, mtime_ns


def note_rights(node: Inode, rights: tuple[int, ...]) -> None:
    """A reply has this mode, uid and gid. Call this after `note_contents`."""
    node.unsure_rights = max(0, node.unsure_rights - 1)
    if node.rights not in ((), rights):
        node.unsure_replies = node.unsure_rights = _UNSURE_REPLIES
    node.rights = rights


def needs_reply(node: Inode, status: os.stat_result) -> bool:
    """Whether the kernel may lack a change of a file, which is now as in `status`, that only a reply can give it."""
    is_unsure = node.unsure_rights > 0 or is_just_cut(node)
    return is_unsure or _has_other_rights(node, status) or status.st_size < node.size_bytes


def differs_from_reply(node: Inode, status: os.stat_result, *, with_ctime: bool) -> bool:
    """Whether a file, which is now as in `status`, has been written or given new rights since the last reply.

    `with_ctime`: any other change counts too.
    """
    if with_ctime and node.ctime_and_links != (status.st_ctime_ns, status.st_nlink):
        return True
    return node.mtime_ns not in (None, status.st_mtime_ns) or _has_other_rights(node, status)


def _has_other_rights(node: Inode, status: os.stat_result) -> bool:
    return node.rights not in ((), (status.st_mode, status.st_uid, status.st_gid))


def is_just_cut(node: Inode) -> bool:
    """Whether the kernel may yet have to take a smaller size that it has been told."""
    return node.has_shrunk and node.unsure_replies > 0


def note_resize(node: Inode, size_bytes: int) -> None:
    """The job has changed the file without a write, and its kernel knows this size."""
    node.size_bytes, node.mtime_ns = size_bytes, None


def note_creation(node: Inode, status: os.stat_result) -> None:
    """The reply to a CREATE has `status`. If the kernel has not known the file before, it has nothing to drop."""
    if node.refs == 1 and not status.st_size:
        node.emptied_at = version_of(status)


def note_write(node: Inode, offset: int, size_bytes: int) -> None:
    """The job has written to the file. Its kernel drops the attributes by itself, and keeps only whole pages."""
    node.size_bytes, node.has_grown, node.mtime_ns = max(node.size_bytes, offset + size_bytes), False, None
    if node.emptied_at:
        node.emptied_at = _version(_status(node)) if size_bytes < PAGE_BYTES or not node.may_use_pages else ()


def _status(node: Inode) -> os.stat_result | None:
    with contextlib.suppress(OSError):  # it is not open, or the job's own call will get the error
        return os.fstat(node.used_fd)
    return None


def _version(status: os.stat_result | None) -> Facts:
    return () if status is None else version_of(status)
