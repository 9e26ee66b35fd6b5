"""Tracks the directory leases that home has granted, and produces their amendments and revocations.

inotify watches a leased directory from before it is read until the lease is revoked. The kernel queues an event during
the system call that causes it. So if the server reads the events after preparing its replies, and sends the result of
`take` before them, the guest never learns of a change that a lease contradicts. `now` is in monotonic seconds.
"""

import contextlib
import logging
import os
import select
from typing import Final, NamedTuple

from migrated.linux import fs_syscalls
from migrated.linux.limits.notify_account import inotify_instance
from migrated.mfs.protocol.dir_leases import absence, amendment, revocation
from migrated.mfs.protocol.inode import Inode

_log = logging.getLogger(__name__)
MAX_DIR_LEASES: Final = 256
_OF_NAMES: Final = 0x20000184  # IN_MASK_ADD; IN_ATTRIB, IN_MOVED_TO, IN_CREATE
_OF_FILES: Final = _OF_NAMES | 0x242  # IN_MODIFY, IN_MOVED_FROM, IN_DELETE


def multi_user_table(held_s: float) -> DirLeaseTable | None:
    """Create a table with its own inotify instance. Without one, return None: every lookup then comes to this node."""
    try:
        return DirLeaseTable(inotify_instance(), held_s, owns_fd=True)
    except OSError as error:
        _log.warning("mfs.no_directory_leases", extra={"why": error.strerror})
        return None


class GrantedLease(NamedTuple):
    """A granted lease. `asked_for` holds the listed names whose lookups must go to home."""

    directory: int
    until_s: float
    asked_for: set[bytes]


class DirLeaseTable:
    """The directory leases of one connection, each valid for `held_s`.

    `fd` is an inotify descriptor. Unless `owns_fd` is set, its owner must pass every event to `handle_event`.
    """

    def __init__(self, fd: int, held_s: float, *, owns_fd: bool) -> None:
        self.fd = fd
        self.held_s = held_s
        self.owns_fd = owns_fd
        self.given: dict[int, GrantedLease] = {}
        """The leases by watch descriptor, oldest first."""
        self._messages = bytearray()
        self._poller = select.poll()
        self._poller.register(fd, select.POLLIN)

    def close(self) -> None:
        """Close the inotify descriptor if this table owns it."""
        if self.owns_fd:
            os.close(self.fd)

    def begin(self, directory: Inode, now: float, *, with_files: bool) -> GrantedLease:
        """Start tracking changes for a new lease, and revoke the directory's previous one. Raises OSError."""
        number = fs_syscalls.inotify_add_watch(self.fd, str(directory.fd), _OF_FILES if with_files else _OF_NAMES)
        if (earlier := self.given.pop(number, None)) is not None:
            self._messages += revocation(earlier.directory)
        if len(self.given) >= MAX_DIR_LEASES:
            self._revoke(next(iter(self.given)))
        self.given[number] = given = GrantedLease(directory.id, now + self.held_s, set())
        return given

    def tell(self, message: bytes) -> None:
        """Queue a message for the lease that was begun last. Call this before handling any further event."""
        self._messages += message

    def is_missing(self, directory: Inode, name: bytes) -> None:
        """Let the proxy answer for a listed name that has just been found missing. Call this before handling events."""
        for given in self.given.values():
            if given.directory == directory.id and name in given.asked_for:
                given.asked_for.remove(name)
                self._messages += absence(directory.id, name)

    def has_events(self) -> bool:
        """Whether inotify events are waiting."""
        return bool(self._poller.poll(0))

    def poll(self) -> None:
        """Read and handle the events of an inotify descriptor that this table owns."""
        for event in fs_syscalls.inotify_events(self.fd):
            self.handle_event(*event)

    def handle_event(self, number: int, _mask: int, name: bytes) -> bool:
        """Handle one inotify event. Returns whether it produced a message for the proxy."""
        if number < 0:  # the event queue overflowed
            for one in list(self.given):
                self._revoke(one)
            return True
        given = self.given.get(number)
        if given is None or name in given.asked_for:
            return False
        if name:
            given.asked_for.add(name)
            self._messages += amendment(given.directory, name)
        else:  # the directory itself changed, perhaps its permissions
            self._revoke(number)
        return True

    def take(self, now: float) -> bytes:
        """Take the messages for the proxy.

        Expired leases are revoked explicitly, since the proxy's timer starts later.
        """
        while self.given and now >= self.given[oldest := next(iter(self.given))].until_s:
            self._revoke(oldest)
        if not self._messages:
            return b""
        messages = bytes(self._messages)
        self._messages.clear()
        return messages

    def _revoke(self, number: int) -> None:
        self._messages += revocation(self.given.pop(number).directory)
        if self.owns_fd:
            with contextlib.suppress(OSError):  # the directory is gone, and its watch with it
                fs_syscalls.inotify_rm_watch(self.fd, number)
