"""The one place at which the FUSE proxy holds requests and replies back, to keep the rule of order.

A request waits for one of two things:

* one for a directory's attributes, until the directory's invalidated names have expired (see expiring_names);
* an unlock or a change, at a sync point (see protocol/sync_points).

A request never passes because it has waited too long. It goes on waiting, or its job is recalled and repeats the call.

A reply from home passes these steps, in this order:

1. In a compiler jail, a reply with attributes queues in the compilers' dropper while that is busy, and skips the rest.
2. It is written in the first of these ways that applied when it arrived:
   a. by the notifier, if it is the first reply after an INVAL_INODE of pages;
   b. by the dropper, if that is busy, and the reply tells of a name, or has attributes that a drop has crossed
      or that are of a file that others change;
   c. at once.

The notifier and the droppers are threads, since the kernel expires a name only under the lock of its directory, and
drops a page only under the lock of that page. Each writes its messages in order.

* The dropper drops pages. It never waits for the notifier, since its replies may be what unlocks a directory.
* The notifier expires names, repeats invalidations (see new_inodes) and answers echoes. Each of its messages first
  waits for the dropper's earlier ones.
* The compilers' dropper drops the pages of DROP_PAGES. It is apart because it also delays writes, for whose pages the
  dropper may wait.

/mfs has only step 2a, and its notifier drops the pages too. `now` is in monotonic seconds.
"""

import logging
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

from migrated.core.file_locks import NONE
from migrated.mfs.client.blocking_notifications import BlockingNotifier
from migrated.mfs.client.expiring_names import ExpiringNames
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.new_inodes import NewInodes
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import HEADER, LOCK_IN
from migrated.mfs.protocol.fuse_wire import (
    ASKS_ATTRIBUTES,
    HEADER_BYTES,
    MAKES_OR_REMOVES_NAMES,
    changes_something,
    invalidate_name,
    invalidated_name,
)
from migrated.mfs.protocol.invalidation_order import number_in
from migrated.mfs.protocol.local_close import LocalClose
from migrated.mfs.protocol.sync_points import SyncPoints
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_PATIENCE_S: Final = scaled(10.0)
_LOCKS: Final = frozenset({Opcode.SETLK, Opcode.SETLKW})
_CHANGES: Final = frozenset(
    {
        Opcode.WRITE,
        Opcode.SETATTR,
        Opcode.OPEN,
        Opcode.FALLOCATE,
        Opcode.COPY_FILE_RANGE,
        Opcode.COPY_FILE_RANGE_64,
        Opcode.SETXATTR,
        Opcode.REMOVEXATTR,
    }
)
_TELL_OF_NAMES: Final = frozenset(
    {*MAKES_OR_REMOVES_NAMES, Opcode.LOOKUP, Opcode.OPENDIR, Opcode.READDIR, Opcode.READDIRPLUS}
)
GATED: Final = frozenset({*ASKS_ATTRIBUTES, *_LOCKS, *MAKES_OR_REMOVES_NAMES, *_CHANGES, Opcode.FLUSH, Opcode.LOOKUP})
"""The opcodes of the requests that `holds_request` must see."""
_Write = Callable[[memoryview], None]


class _Held(NamedTuple):
    """`release` passes it on. `directory`: whose names it waits for, or 0 at a sync point of `job`.

    `thread`: the caller, if its call can be repeated at home. `is_name`: it changes a name or a lock.
    """

    release: Callable[[], None]
    until_s: float
    directory: int = 0
    job: int = 0
    thread: int = 0
    is_name: bool = False
    find_thread: Callable[[], int | None] = lambda: None


class PlainGate:
    """The gate of /mfs, which holds no request. `notify` queues a message for the notifier, and never blocks."""

    def __init__(self, notify: _Write) -> None:
        self.notify = notify
        self.passed: deque[bytes] = deque()
        """The requests that wait no longer, for the connection to take."""
        self.inodes: NewInodes | None = None
        """The connection shows it the requests, the replies and the invalidations that fail."""
        self._next_follows_drop = False

    def expire_name(self, message: memoryview) -> bool:
        """Pass on an INVAL_ENTRY. Returns whether the kernel's next request for the directory must go to home."""
        self.notify(message)
        return False

    def drop_pages(self, message: memoryview, pending: Mapping[int, int], *, before_next_reply: bool) -> None:
        """Pass on an invalidation of pages. `pending` has the opcodes of the requests that home has yet to answer."""
        self._next_follows_drop |= before_next_reply
        self._drop(message, pending)

    def holds_request(self, opcode: int, node_id: int, request: memoryview, now: float, closes: LocalClose) -> bool:
        """Whether the request is kept for `passed`."""
        return False

    def pass_reply(self, opcode: int, unique: int, reply: memoryview, write: _Write, now: float) -> None:
        """Step 2 for a reply from home. `write` gives it to the kernel at once."""
        self._writer(write)(reply)

    def precede_reply(self, unique: int, messages: Iterable[bytes]) -> None:
        """Have these messages about pages, and all earlier ones, written before the reply that is passed next."""
        for message in messages:
            self.notify(memoryview(message))
        self._next_follows_drop = True

    def abandon(self) -> list[int]:
        """Forget all that is held. Returns the requests, which the caller must fail."""
        return []

    def _drop(self, message: memoryview, pending: Mapping[int, int]) -> None:
        self.notify(message)

    def _writer(self, otherwise: _Write) -> _Write:
        follows_drop, self._next_follows_drop = self._next_follows_drop, False
        return self.notify if follows_drop else otherwise


class OrderGate(PlainGate):
    """The gate of a jail. It owns the three threads, so call `end` before closing the non-blocking `fuse_fd`.

    True while it holds something. Then call `poll` often, and whenever the proxy's end of `points` is readable.
    """

    def __init__(self, fuse_fd: int, points: SyncPoints | None, jail: JailParts) -> None:
        self._dropper, self._compilers_dropper = BlockingNotifier(fuse_fd), BlockingNotifier(fuse_fd)
        self._notifier = BlockingNotifier(fuse_fd, after=self._dropper)
        super().__init__(self._notifier.tell)
        self.echoes = self._notifier.echoes
        """A socket that yields the requests which answer home's echoes."""
        self._names = ExpiringNames(fuse_fd, self._notifier)
        self.inodes: NewInodes = NewInodes(fuse_fd, self._notifier, self._names.add)
        self._points, self._jobs, self._roots, self._recalls = points, jail.jobs, jail.roots, jail.held
        self._crossed: set[int] = set()
        """The requests for attributes that were at home when the last invalidation of pages arrived."""
        self._held: dict[int, _Held] = {}

    def expire_name(self, message: memoryview) -> bool:
        self.notify(message)
        self._names.add(number_in(message))
        # Without FUSE_EXPIRE_ONLY a repetition could do harm, and the kernel needs none.
        if message == invalidate_name(*(slot := invalidated_name(message))):
            self._names.note_expiry(slot, time.monotonic())
            self.inodes.note_expiry(slot)
        return True

    def drop_compilers_pages(self, message: memoryview) -> None:
        """Pass on an invalidation of pages that all later attributes must follow."""
        self._compilers_dropper.tell(message)

    def queues_attributes(self, reply: memoryview) -> bool:
        """Step 1. Returns whether the reply is queued, and so must not be given to `pass_reply`."""
        if is_busy := self._compilers_dropper.is_busy:
            self._compilers_dropper.tell(reply)
        return is_busy

    def holds_request(self, opcode: int, node_id: int, request: memoryview, now: float, closes: LocalClose) -> bool:
        if opcode == Opcode.LOOKUP:
            self._names.note_lookup(node_id, bytes(request[HEADER_BYTES:-1]), HEADER.unpack(request).pid, now)
            return False
        if opcode in ASKS_ATTRIBUTES:
            self._names.repeat(node_id, HEADER.unpack(request).pid, now)
            return node_id in self._names and self._holds_for_names(node_id, request, now)
        if self._points is None or (opcode == Opcode.FLUSH and not closes.may_be_locked(request)):
            return False
        if not (header := HEADER.unpack(request)).pid:  # the caller is outside the jail, and may be the shim's loop
            return False
        if opcode == Opcode.OPEN and not changes_something(opcode, request[HEADER_BYTES:]):
            return False
        if not self._points.is_served(job := self._job_of(request)):
            return False
        is_unlock = opcode == Opcode.FLUSH or (opcode in _LOCKS and LOCK_IN.unpack(request, HEADER_BYTES).type == NONE)
        is_name = opcode not in _CHANGES
        if not self._points.may_have_output(job, is_name=is_name):
            return False
        thread = 0 if is_unlock else header.pid  # a close cannot be repeated
        release = partial(self.passed.append, bytes(request))
        return self._synchronizes(header.unique, _Held(release, now + _PATIENCE_S, 0, job, thread, is_name))

    def pass_reply(self, opcode: int, unique: int, reply: memoryview, write: _Write, now: float) -> None:
        follows_drop = opcode in _TELL_OF_NAMES or unique in self._crossed
        self._crossed.discard(unique)
        write = self._writer(self._dropper.tell if follows_drop and self._dropper.is_busy else write)
        if opcode == Opcode.LOOKUP and self._names.must_be_asked(found := number_in(reply)):
            self._names.distrust(found)
        write(reply)

    def precede_reply(self, unique: int, messages: Iterable[bytes]) -> None:
        for message in messages:
            self._dropper.tell(memoryview(message))
        self._crossed.add(unique)

    def __bool__(self) -> bool:
        return bool(self._held or self.passed)

    def poll(self, now: float) -> None:
        """Pass on what waits no longer."""
        for unique, is_stalled in () if self._points is None else self._points.answers():
            if is_stalled:
                self._recall(unique, b"change a file while its output was not read")
            elif unique in self._held:
                self._held.pop(unique).release()
        for unique, held in list(self._held.items()):
            if self._are_names_out_of_the_way(held) if held.directory else not self._is_served(held.job):
                self._held.pop(unique).release()
            elif now >= held.until_s:
                self._time_out(unique, held, now)

    def _is_served(self, job: int) -> bool:
        return self._points is not None and self._points.is_served(job)

    def _time_out(self, unique: int, held: _Held, now: float) -> None:
        """A wait for the link lasts as long as any other request to home: until the lease ends the job."""
        _log.warning("mfs.order_timed_out", extra={"waited_for": "names" if held.directory else "the link"})
        self._held[unique] = held._replace(until_s=now + _PATIENCE_S)
        if not held.directory:
            is_waiting = self._synchronizes(unique, self._held[unique])
        else:
            is_waiting = self._recall(unique, b"use a directory whose names its host could not bring up to date")
        if not is_waiting:  # the shim has ended, or the caller is no job
            self._held.pop(unique).release()

    def _recall(self, unique: int, action: bytes) -> bool:
        if self._recalls is None or unique not in self._held or not self._held[unique].thread:
            return False
        self._recalls.hold(unique, self._held.pop(unique).thread, action)
        return True

    def abandon(self) -> list[int]:
        uniques = [*self._held, *(HEADER.unpack(request).unique for request in self.passed)]
        self._held.clear()
        self.passed.clear()
        return uniques

    def end(self) -> None:
        """Stop the threads and wait for them. The caller must have answered the requests that it has read."""
        self.inodes.abandon()
        self._compilers_dropper.end()
        self._dropper.end()
        self._notifier.end()

    def _drop(self, message: memoryview, pending: Mapping[int, int]) -> None:
        """The kernel ignores attributes that an invalidation has crossed, and a read then trusts the cached pages.

        So those replies wait for the drop. Later ones must not, or the kernel would ignore them too.
        """
        self._dropper.tell(message)
        self._crossed = {unique for unique, opcode in pending.items() if opcode in ASKS_ATTRIBUTES}

    def _holds_for_names(self, directory: int, request: memoryview, now: float) -> bool:
        header = HEADER.unpack(request)
        held = _Held(partial(self.passed.append, bytes(request)), now + _PATIENCE_S, directory, thread=header.pid)
        if self._roots is not None and header.pid:
            held = held._replace(find_thread=partial(self._roots.find_thread, header.pid, self._job_of(request)))
        self._held[header.unique] = held
        return True

    def _are_names_out_of_the_way(self, held: _Held) -> bool:
        if held.directory not in self._names:
            return True
        if must_pass := self._names.may_be_in_the_way(held.find_thread):
            self._names.distrust(held.directory)  # so that the next walk asks again
        return must_pass

    def _synchronizes(self, unique: int, held: _Held) -> bool:
        if is_asked := self._points is not None and self._points.ask(unique, held.job, is_name=held.is_name):
            self._held[unique] = held
        return is_asked

    def _job_of(self, request: memoryview) -> int:
        return 0 if self._jobs is None else self._jobs.job_of(request)
