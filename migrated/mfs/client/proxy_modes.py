"""What the FUSE proxy does differently on the connections of a moved job and of a standing jail.

A connection begins in `ProxyMode`, and home announces any other with its first reply.  The third is in
compiler_mode.  The methods take whole messages, and `now` is in monotonic seconds.
"""

from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.protocol.extensions import Extension
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_wire import reply
from migrated.mfs.protocol.local_close import LocalClose
from migrated.mfs.protocol.locked_files import LockedFiles
from migrated.mfs.protocol.new_files import NewFiles
from migrated.mfs.protocol.open_leases import OpenLeaseCache, open_report
from migrated.mfs.protocol.write_behind import LATE_WRITE_S


class ProxyMode:
    """For a moved job, and for /mfs."""

    may_be_late = False
    """Whether acknowledged writes and closes may wait for the next request longer than LAZY_S."""
    late_write_s = LATE_WRITE_S
    numbers_jobs = False
    """Whether `complete` puts the number of its job into a request that changes something."""

    def __init__(self) -> None:
        self.closes = LocalClose()

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        """The reply to a kernel request, or empty if the mode has none."""
        return reply(unique) if opcode == Opcode.FLUSH and self.closes.answers(request) else b""

    def answered(self, opcode: int, node_id: int, request: memoryview, now: float) -> tuple[bytes, bytes]:
        """The proxy has the reply to this request.  Returns pages to store before it, and a late report for home."""
        return b"", b""

    def is_locked(self, node_id: int) -> bool:
        """Whether a job holds a write lock on all of this file."""
        return False

    def complete(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """Add to a request what home needs to know."""

    def acknowledged(self, node_id: int, write: memoryview) -> None:
        """The proxy has acknowledged a write."""
        self.closes.acknowledged(write)

    def forwarded(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        """Any other request goes to home."""

    def has_unused(self) -> bool:
        """Whether `give_back` has requests."""
        return False

    def give_back(self) -> bytes:
        """The requests, of under 64 KiB, that release what home keeps for the proxy in vain."""
        return b""

    def sent(self, now: float) -> None:
        """The queued requests are leaving."""

    def takes_reply(self, unique: int, message: memoryview, now: float) -> bool:
        """See a reply from home.  Returns True if the caller must not pass it to the kernel."""
        return False

    def notified(self, code: int, message: memoryview, now: float) -> None:
        """See any unsolicited message from home."""

    def invalidated(self, node_id: int) -> None:
        """The attributes of this file may have changed."""


class StandingMode(ProxyMode):
    """Adds open leases, new files and locked files.  `jobs` tells home which job has made a request."""

    may_be_late = numbers_jobs = True

    def __init__(self, jobs: JobNumbers | None = None) -> None:
        super().__init__()
        self._jobs = jobs
        self._open_leases, self._new_files, self._locked_files = OpenLeaseCache(), NewFiles(), LockedFiles()

    def answer(self, opcode: int, unique: int, node_id: int, request: memoryview, now: float) -> bytes:
        if opcode == Opcode.OPEN:
            return self._open_leases.answer(unique, node_id, request)
        if opcode == Opcode.RELEASE:
            return reply(unique) if self._open_leases.released(request) and not self.closes.is_noticed(request) else b""
        if opcode == Opcode.GETATTR and (answer := self._locked_files.answer(unique, node_id, request)):
            return answer
        answer = self._new_files.answer(opcode, unique, node_id, request, now)
        return answer or super().answer(opcode, unique, node_id, request, now)

    def answered(self, opcode: int, node_id: int, request: memoryview, now: float) -> tuple[bytes, bytes]:
        if opcode == Opcode.OPEN and self._jobs is not None:
            return b"", open_report(node_id, self._jobs.job_of(request))
        return b"", b""

    def is_locked(self, node_id: int) -> bool:
        return node_id in self._locked_files

    def complete(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        if self._jobs is not None:
            self._jobs.number(opcode, request)

    def acknowledged(self, node_id: int, write: memoryview) -> None:
        super().acknowledged(node_id, write)
        self._new_files.acknowledged(node_id, write)
        self._locked_files.acknowledged(node_id, write)

    def forwarded(self, opcode: int, unique: int, node_id: int, request: memoryview) -> None:
        self._new_files.forwarded(opcode, unique, node_id, request)
        self._locked_files.forwarded(opcode, unique, node_id, request)
        if opcode == Opcode.FORGET:
            self._open_leases.end(node_id)

    def has_unused(self) -> bool:
        return self._open_leases.has_unused()

    def give_back(self) -> bytes:
        return self._open_leases.give_back()

    def sent(self, now: float) -> None:
        if self._new_files:
            self._new_files.sent(now)

    def takes_reply(self, unique: int, message: memoryview, now: float) -> bool:
        self._new_files.replied(unique, message, now)
        if self._locked_files:
            self._locked_files.replied(unique, message)
        return False

    def notified(self, code: int, message: memoryview, now: float) -> None:
        if code == Extension.OPEN_LEASE:
            self._open_leases.record(message)

    def invalidated(self, node_id: int) -> None:
        self._open_leases.end(node_id)
        self._new_files.forget(node_id)
        self._locked_files.forget(node_id)
