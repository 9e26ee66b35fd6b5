"""What the two shims do at a job's sync point (see migrated.mfs.protocol.sync_points).

The guest shim sends the job's output and changed offsets, and then a SyncRequest.  Home answers with the offsets that
have changed there.  A job that shares no offset, and whose output has all been acknowledged, needs no exchange.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from migrated.mfs.protocol.sync_points import SyncScope
from migrated.resources.files.messages import OffsetMoved, SyncAnswer, SyncRequest
from migrated.resources.interface.guest_side import Guest
from migrated.resources.interface.home import Home
from migrated.wire.message_link import MessageLink
from omprotocol.timeouts import scaled

_READERS_TIMEOUT_S: Final = scaled(1.0)
"""How long a sync point waits for room in a full pipe.  Its reader may be waiting for the very lock."""


class GuestExchange:
    """The host's side, for one job."""

    def __init__(self, guest: Guest) -> None:
        self._guest = guest
        self._shares_offsets = False
        self._number = 0
        self._waiting: dict[int, Callable[[], None]] = {}

    @contextlib.contextmanager
    def serving(self, *, shares_offsets: bool) -> Iterator[None]:
        """Meanwhile, the job's locks are sync points, and if it `shares_offsets` also its changes of names."""
        self._shares_offsets = shares_offsets
        scope = SyncScope.LOCKS_AND_NAMES if shares_offsets else SyncScope.NONE
        try:
            with self._guest.link.serving_sync_points(scope, self._synchronize):
                yield
        finally:
            while self._waiting:
                self._waiting.popitem()[1]()

    def answered(self, answer: SyncAnswer) -> None:
        """Let the operation go on."""
        if (go_on := self._waiting.pop(answer.number, None)) is not None:
            go_on()

    def _synchronize(self, go_on: Callable[[], None]) -> None:
        if self._guest.link.is_closed or not self._shares_offsets:
            go_on()
            return
        self._number += 1
        self._waiting[self._number] = go_on
        self._guest.link.post(SyncRequest(self._number))


def answer_sync(
    home: Home, link: MessageLink, request: SyncRequest, offsets: Callable[[], Iterable[OffsetMoved]]
) -> None:
    """At home: answer once the job's output is written.

    The answer overtakes the messages that wait for invalidations.  These may need a directory that the job has locked.
    """

    def answer() -> None:
        for message in (*offsets(), SyncAnswer(request.number)):
            link.post(message, overtakes=True)

    if home.relays.is_written:
        answer()
    else:
        home.defer(partial(_when_written, home, answer))


async def _when_written(home: Home, answer: Callable[[], None]) -> None:
    await home.relays.written(_READERS_TIMEOUT_S)
    answer()
