"""The codes of the messages that MFS adds to FUSE.  Pure.

Home sends them like the kernel's notifications (`Notify`), and the proxy consumes them.  A proxy ignores a code that it
does not know.  /mfs can have the previous release at the other end, so its values must not change.
"""

import enum


@enum.unique
class Extension(enum.IntEnum):
    """Each comment names the module that has the format of the messages below it."""

    # empty_xattrs
    NO_XATTRS = 0x10000
    """Lists which extended attributes files lack."""

    # no_opens
    NO_OPENS = 0x10001
    """This is the connection of a compiler jail."""
    CONTENTS = 0x10002
    """A file's contents or a link's target, before the reply to its first lookup."""
    DROP_PAGES = 0x10003
    """The kernel must drop a file's pages before it gets any further attributes."""
    PUSHED_ENTRY = 0x10004
    """A name, a NUL, and the reply to a LOOKUP that the kernel has not sent."""
    PUSHED_ATTRIBUTES = 0x10005
    """The reply to a GETATTR of a directory that the kernel has not sent."""

    # invalidation_order
    STALE_PAGES = 0x10008
    """The kernel is to drop a file's pages.  An echo waits for that, and so does the reply that grants a lock or makes
    a name.  Any other reply could be the one to a READ that has such a page locked."""
    FORGET_WANTED = 0x10009
    """Home waits for the FORGET of a node, which must therefore not be delayed."""
    ECHO = 0x100000
    """The proxy echoes this once its kernel has received all earlier messages."""

    # input_doubts
    INPUT_IN_DOUBT = 0x1000A
    """The messages that follow may tell a job of input that has not reached its host."""

    # prefetched_replies
    PREFETCH = 0x20000
    """A reply for which the kernel is expected to ask."""

    # write_behind
    CREDIT = 0x40000
    """Grants write-behind credit for a file."""
    DONE = 0x80000
    """The total of write-behind bytes that home has carried out."""
    LATE_WRITES = 0x4000000
    """Writes and closes may wait for the next request, within LATE_S and LATE_BYTES."""

    # dir_leases
    DIR_LEASE = 0x200000
    """Replaces a directory's lease."""
    AMENDMENT = 0x400000
    """Takes one name out of a lease, so that its lookups go to home."""
    ABSENCE = 0x8000000
    """A name that the lease lists is missing, until the next amendment for it."""
    CACHE_MISSING = 0x10000000
    """The kernel may cache the names that a lease does not list, until that lease ends."""

    # local_close
    LOCAL_CLOSE = 0x800000
    """Closing a file at home reports no error."""

    # open_leases
    OPEN_LEASE = 0x1000000
    """Grants an open lease, before the reply to the first open."""

    # content_digests
    CONTENT = 0x2000000
    """States or withdraws the digest of a file."""
