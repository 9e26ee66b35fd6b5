"""The one place at which the FUSE proxy holds requests and replies back, to keep the rule of order.

A request waits for names that are about to expire (see expiring_names), or at a sync point. A reply waits only at a
sync point (see protocol/sync_points). `now` is in monotonic seconds.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from migrated.core.file_locks import NONE
from migrated.mfs.client.expiring_names import ExpiringNames
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.job_roots import JobRoots
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_structs import HEADER, LOCK_IN, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import ASKS_ATTRIBUTES, HEADER_BYTES, MAKES_OR_REMOVES_NAMES, REPLY_HEADER_BYTES
from migrated.mfs.protocol.local_close import LocalClose
from migrated.mfs.protocol.sync_points import SyncPoints, SyncScope
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_PATIENCE_S: Final = scaled(10.0)
_LOCKS: Final = frozenset({Opcode.SETLK, Opcode.SETLKW})
GATED: Final = frozenset({*ASKS_ATTRIBUTES, *_LOCKS, *MAKES_OR_REMOVES_NAMES, Opcode.FLUSH})
"""The opcodes of the requests that `holds_request` must see."""


class _Held(NamedTuple):
    """`release` passes it on. `directory`: whose names it waits for, or 0 at a sync point of `job`."""

    release: Callable[[], None]
    until_s: float
    directory: int = 0
    job: int = 0
    find_thread: Callable[[], int | None] = lambda: None


class OrderGate:
    """True while it holds something. Then call `poll` often, and whenever the proxy's end of `points` is readable."""

    def __init__(
        self, names: ExpiringNames, points: SyncPoints | None, jobs: JobNumbers | None, roots: JobRoots | None
    ) -> None:
        self.names = names
        self.passed: deque[bytes] = deque()
        """The requests that wait no longer, for the connection to take."""
        self._points, self._jobs, self._roots = points, jobs, roots
        self._held: dict[int, _Held] = {}
        self._acquiring: dict[int, int] = {}
        """The requests whose replies are sync points, each with its job."""

    def holds_request(self, opcode: int, node_id: int, request: memoryview, now: float, closes: LocalClose) -> bool:
        """Whether the request is kept for `passed`."""
        if opcode in ASKS_ATTRIBUTES:
            return node_id in self.names and self._holds_for_names(node_id, request, now)
        if self._points is None or (opcode == Opcode.FLUSH and not closes.may_be_locked(request)):
            return False
        if not (header := HEADER.unpack(request)).pid:  # the caller is outside the jail, and may be the shim's loop
            return False
        scope = self._points.scope_of(job := self._job_of(request))
        is_unlock = opcode == Opcode.FLUSH or (opcode in _LOCKS and LOCK_IN.unpack(request, HEADER_BYTES).type == NONE)
        if not is_unlock and scope == SyncScope.LOCKS_AND_NAMES:
            self._acquiring[header.unique] = job
        if scope == SyncScope.NONE or not (is_unlock or (scope == SyncScope.LOCKS_AND_NAMES and opcode not in _LOCKS)):
            return False
        return self._synchronizes(header.unique, job, partial(self.passed.append, bytes(request)), now)

    def holds_reply(self, opcode: int, reply: memoryview, write: Callable[[memoryview], None], now: float) -> bool:
        """Whether the reply is kept, to be given to `write` later."""
        if opcode == Opcode.LOOKUP:
            if (found := int.from_bytes(reply[REPLY_HEADER_BYTES:][:8], "little")) in self.names:
                self.names.distrust(found)
            return False
        if not self._acquiring:
            return False
        _, error, unique = REPLY_HEADER.unpack(reply)
        if (job := self._acquiring.pop(unique, None)) is None or error:
            return False
        return self._synchronizes(unique, job, partial(write, memoryview(bytes(reply))), now)

    def __bool__(self) -> bool:
        return bool(self._held or self.passed)

    def poll(self, now: float) -> None:
        """Pass on what waits no longer."""
        answered = set() if self._points is None else set(self._points.answers())
        for unique, held in list(self._held.items()):
            if held.directory:
                is_due = self._are_names_out_of_the_way(held)
            else:
                is_due = unique in answered or (self._points is not None and not self._points.scope_of(held.job))
            if not is_due and now >= held.until_s:
                _log.warning("mfs.order_timed_out", extra={"waited_for": "names" if held.directory else "the link"})
            elif not is_due:
                continue
            self._held.pop(unique).release()

    def abandon(self) -> list[int]:
        """Forget all that is held. Returns the requests, which the caller must fail."""
        uniques = [*self._held, *(HEADER.unpack(request).unique for request in self.passed)]
        self._held.clear()
        self.passed.clear()
        return uniques

    def _holds_for_names(self, directory: int, request: memoryview, now: float) -> bool:
        header = HEADER.unpack(request)
        held = _Held(partial(self.passed.append, bytes(request)), now + _PATIENCE_S, directory)
        if self._roots is not None and header.pid:
            held = held._replace(find_thread=partial(self._roots.find_thread, header.pid, self._job_of(request)))
        self._held[header.unique] = held
        return True

    def _are_names_out_of_the_way(self, held: _Held) -> bool:
        if held.directory not in self.names:
            return True
        if must_pass := self.names.may_be_in_the_way(held.find_thread):
            self.names.distrust(held.directory)  # so that the next walk asks again
        return must_pass

    def _synchronizes(self, unique: int, job: int, release: Callable[[], None], now: float) -> bool:
        if is_asked := self._points is not None and self._points.ask(unique, job):
            self._held[unique] = _Held(release, now + _PATIENCE_S, job=job)
        return is_asked

    def _job_of(self, request: memoryview) -> int:
        return 0 if self._jobs is None else self._jobs.job_of(request)
