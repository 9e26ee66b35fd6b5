"""The pipes that a placed job inherits.  All stay at home and are relayed.

The search for other readers is slow, so it is skipped for the input pipes of a build: an empty one without a writer,
which make gives to all jobs but one, and a jobserver, which always has other readers.
"""

import contextlib
import os
from collections.abc import Iterator

from migrated.linux.queues import unread_bytes
from migrated.linux.syscalls import copy_descriptor
from migrated.probe.fds import Descriptor
from migrated.probe.tree import internal_pipes
from migrated.relay.ends import hung_up
from migrated.relay.messages import Data
from migrated.resources.interface.home_side import Move
from migrated.resources.interface.placed_home import PlacerSide, refusal_of
from migrated.resources.pipes.consumed_input import ConsumedInput
from migrated.resources.pipes.home_side import HomePipes
from migrated.resources.pipes.shared import with_split_pipes
from migrated.wire.messages import Message, Prepare


class PlacerPipes(PlacerSide, HomePipes):
    _consumed: ConsumedInput

    def classify(self, descriptors: list[Descriptor]) -> list[Descriptor]:
        pid, internal = self.home.pid, internal_pipes(descriptors)
        if internal:
            descriptors = with_split_pipes({pid: descriptors}, internal)[pid]
        for entry in (one for one in descriptors if one.kind == "pipe"):
            if entry.flags & os.O_DIRECT:
                raise refusal_of(entry, "a pipe in packet mode")
            if entry.has_tokens:
                continue
            is_queue = entry.is_parted and self.placement.is_worker
            if (entry.is_parted or entry.key in internal) and not is_queue:
                raise refusal_of(entry, "a pipe of which it has both ends")
            if entry.access == os.O_RDONLY and not _is_at_end(pid, entry):
                self.placement.needs_other_ends = True
        return descriptors

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relays = self.home.relays
        for relay in relays.of("pipe"):
            entry = relay.descriptor
            if not relay.inward or (relay.has_no_writer and not unread_bytes(relay.fd)):
                continue
            others = relays.other_ends.get(entry.key, [])
            relay.inspect_pipe([(self.home.tree.facts.ppid, os.O_RDONLY)] if entry.has_tokens else others)
            has_readers = any(flags & os.O_ACCMODE != os.O_WRONLY for _, flags in others)
            if has_readers and not relay.is_shared:
                raise refusal_of(entry, "a pipe that others may read too, and it does not block")
        self._consumed = ConsumedInput(relays)
        yield
        self._release()

    def describe(self, prepare: Prepare, move: Move) -> None:
        """It has no pipe in packet mode, and is not dumped."""

    def can_take_back(self, message: Message) -> bool:
        return isinstance(message, Data) and self._consumed.returns_tokens(message)

    def can_supply_again(self, message: Message) -> bool:
        return isinstance(message, Data) and self._consumed.keeps(message)

    def prepare_restart(self) -> dict[int, list[int]]:
        feeds = self._consumed.put_back()
        for feed, _ in feeds:
            self.home.linger(feed.run)
        return {feed.reader: numbers for feed, numbers in feeds}


def _is_at_end(pid: int, entry: Descriptor) -> bool:
    fd = copy_descriptor(pid, entry.fd)
    try:
        return hung_up(fd) and not unread_bytes(fd)
    finally:
        os.close(fd)
