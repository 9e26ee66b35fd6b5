"""Which writes may be only the first part of a write(2).  Pure.

The host's kernel divides a write that is larger than a request, and one through its cache at a page that it lacks.
Where others write to the end of the same file, their data could land between the parts.  So home refuses such a first
part with NEEDS_HOME, and the job is recalled before it has written anything.
"""

from typing import Final

from migrated.mfs.protocol.fuse_init import PAGE_BYTES

REQUEST_PAGES: Final = 64
"""A request takes data from at most so many pages of the caller.  In writev(2), each buffer counts for itself."""
WHOLE_BYTES: Final = REQUEST_PAGES * PAGE_BYTES // 2
"""A direct write is not divided at or before this size, unless it has 16 buffers or more (see files/long_writes)."""


def may_be_divided(offset: int, size: int, *, is_direct: bool) -> bool:
    """Whether more of the same call may follow this WRITE."""
    return size > WHOLE_BYTES or not (is_direct or (offset + size) % PAGE_BYTES)
