"""What a placed job has taken out of its pipes since its exec, so that a new start of its program finds it again."""

import os
from typing import Final

from migrated.relay.home_end import HomeRelay
from migrated.relay.home_table import HomeRelays
from migrated.relay.messages import Data
from migrated.relay.reopen import reopen_nonblocking
from migrated.resources.pipes.unread_input import Feed

KEPT_BYTES_MAX: Final = 4 << 20


class ConsumedInput:
    """Keeps the input from pipes that have no other reader, and the tokens of a jobserver.

    Create it before the relays are resumed.
    """

    def __init__(self, relays: HomeRelays) -> None:
        self._relays = relays
        self._input = {relay.number: bytearray(relay.copied) for relay in relays.of("pipe") if relay.copied}
        self._tokens: dict[int, bytearray] = {}
        """By the pipe's inode, since its two ends are two relays."""

    def keeps(self, sent: Data) -> bool:
        """Record input that is sent to the job.  False if it could not be supplied again."""
        if (relay := self._pipe(sent)) is None:
            return False
        if relay.descriptor.has_tokens:
            self._tokens.setdefault(relay.descriptor.inode, bytearray()).extend(sent.data)
            return True
        if relay.is_shared or relay.packets:
            return False
        self._input.setdefault(relay.number, bytearray()).extend(sent.data)
        return sum(map(len, self._input.values())) <= KEPT_BYTES_MAX

    def returns_tokens(self, output: Data) -> bool:
        """Record output of the job.  True if it only gives back tokens that the job has taken."""
        if (relay := self._pipe(output)) is None or not relay.descriptor.has_tokens:
            return False
        taken = self._tokens.get(relay.descriptor.inode, bytearray())
        for token in output.data:
            if token not in taken:
                return False
            taken.remove(token)
        return True

    def put_back(self) -> list[tuple[Feed, list[int]]]:
        """Return the tokens to their jobservers.  For other input, make new pipes to take the place of these numbers.

        Raises OSError.
        """
        feeds = []
        for relay in self._relays.of("pipe"):
            if relay.inward and (tokens := self._tokens.pop(relay.descriptor.inode, None)):
                _write_tokens(relay, tokens)
            if relay.number in self._input:
                relay.drop_copied()
                (numbers,) = relay.numbers.values()
                feeds.append((Feed(relay, bytes(self._input.pop(relay.number))), numbers))
        return feeds

    def _pipe(self, message: Data) -> HomeRelay | None:
        relay = self._relays.find(message.relay)
        return relay if relay is not None and relay.descriptor.kind == "pipe" else None


def _write_tokens(relay: HomeRelay, tokens: bytearray) -> None:
    writer = reopen_nonblocking(relay.fd, os.O_WRONLY)
    try:
        os.write(writer, tokens)
    finally:
        os.close(writer)
