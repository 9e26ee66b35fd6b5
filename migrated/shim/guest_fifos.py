"""FIFOs that the body opens while it is away: the guest's side.

The kernel knows nobody at the other end and lets the body wait.  Home is asked, and when somebody is there, we take the
other end of what the body waits for.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
from dataclasses import dataclass

from migrated.jail.jail import Jail
from migrated.shim.fifo_messages import FifoLeft, FifoTaken, FifoWanted
from migrated.shim.guest_relay import GuestRelay
from migrated.shim.opening import FifoOpening, fifo_openings, fifos_read_alone
from migrated.shim.packet_ends import PacketSource
from migrated.shim.relay_ends import Post, Sink
from migrated.shim.relay_spec import RelaySpec
from migrated.survey.activity import Activity
from omprotocol.rhythm import next_beat

_WHOLE_LOOK_BEATS = 10
"""Who has not run since the last look is looked at now and then all the same: that look may have failed."""
_FIRST, _LAST = 1 << 32, 1 << 62


@dataclass
class _Waiting:
    relay: int
    opening: FifoOpening


def _look(pids: list[int], carried: set[int], known: set[tuple[int, str]]) -> dict[tuple[int, str], FifoOpening | None]:
    return fifo_openings(pids, known) | fifos_read_alone(pids, carried, known)


class _FifoSink(Sink):
    """Notices at once that the body has closed its end, not when there is something to write."""

    def __init__(self, relay: int, fd: int, post: Post) -> None:
        super().__init__(relay, fd, post)
        self._loop.add_reader(fd, self.break_off)

    def break_off(self) -> None:
        """Nobody reads any more."""
        self._loop.remove_reader(self.fd)
        super().break_off()

    def close(self) -> None:
        """Forget what is queued and close the description."""
        if self.fd >= 0:
            self._loop.remove_reader(self.fd)
        super().close()


class GuestFifos:
    """Those of one guest; `relays`: all of its relays by number."""

    def __init__(self, relays: dict[int, GuestRelay]) -> None:
        self._relays = relays
        self._waiting: dict[tuple[int, str], _Waiting] = {}
        self._ready: set[int] = set()
        self._taken: set[int] = set()

    async def run(self, jail: Jail, post: Post) -> None:
        """Look who waits, and ask, until cancelled.  Behind its deputy the body opens home's own: nothing is to do."""
        if jail.spec.root == "local":
            return
        activity, beats = Activity(), itertools.count()
        try:
            while True:
                pids, found = jail.family(), {}
                is_whole_look = next(beats) % _WHOLE_LOOK_BEATS == 0
                if activity.has_come_to_rest(pids) or self._waiting or is_whole_look:
                    found = await asyncio.to_thread(_look, pids, self._carried(), set(self._waiting))
                for call in set(self._waiting) - set(found):
                    self._forget(call, post)
                for call, opening in found.items():
                    if opening is not None:
                        self._waiting[call] = _Waiting(random.randrange(_FIRST, _LAST), opening)
                for call, waiting in list(self._waiting.items()):
                    if waiting.relay in self._ready:
                        await self._take(call, waiting, post)
                    else:
                        opening = waiting.opening
                        post(FifoWanted(waiting.relay, opening.path, opening.inode, opening.access))
                self._drop_finished()
                await next_beat()
        finally:
            for waiting in self._waiting.values():
                os.close(waiting.opening.fd)
            self._waiting.clear()

    def ready(self, relay: int) -> None:
        """Somebody is there at home."""
        self._ready.add(relay)

    def _carried(self) -> set[int]:
        """Inodes of the FIFOs that we write to."""
        return {one.inode for one in self._relays.values() if one.sink is not None and one.sink.fd >= 0}

    def _drop_finished(self) -> None:
        """A program may open and close one very often."""
        for number in list(self._taken):
            relay = self._relays[number]
            if (relay.sink is not None and relay.sink.broken) or (relay.source is not None and relay.source.ended):
                for end in (relay.sink, relay.source):
                    if end is not None:
                        end.close()
                del self._relays[number]
                self._taken.remove(number)

    def _forget(self, call: tuple[int, str], post: Post) -> None:
        waiting = self._waiting.pop(call)
        self._ready.discard(waiting.relay)
        os.close(waiting.opening.fd)
        post(FifoLeft(waiting.relay))

    async def _take(self, call: tuple[int, str], waiting: _Waiting, post: Post) -> None:
        path, is_read = f"/proc/self/fd/{waiting.opening.fd}", waiting.opening.access == os.O_RDONLY
        await asyncio.to_thread(os.stat, path)  # or the kernel would ask home below, and we could not be held up
        try:
            ours = os.open(path, (os.O_WRONLY if is_read else os.O_RDONLY) | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError:
            self._forget(call, post)  # it has just given up
            return
        number = waiting.relay
        spec = RelaySpec(number, "", "fifo", inward=is_read, outward=not is_read)
        self._relays[number] = relay = GuestRelay(spec, -1, "", waiting.opening.inode)
        post(FifoTaken(number))
        if is_read:
            relay.sink = _FifoSink(number, ours, post)
        else:
            relay.source = PacketSource(number, ours, post)
        self._taken.add(number)
        del self._waiting[call]
        self._ready.discard(number)
        os.close(waiting.opening.fd)
