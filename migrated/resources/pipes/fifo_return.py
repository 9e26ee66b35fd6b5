"""For a restore in place: opens the ends of home's FIFOs that the body has and its deputies lack."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable

from migrated.linux.credentials import acting_as
from migrated.ptrace.process_state import OpenFile
from migrated.relay.home_end import HomeRelay
from migrated.relay.reopen import reopen_nonblocking
from migrated.resources.interface.home import Home
from migrated.resources.pipes.fifo_substitutes import FifoSubstitutes
from migrated.resources.pipes.messages import InternalPipes
from migrated.wire.messages import Captured

_AT_ONCE = os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC


class FifoEnds:
    """The FIFO descriptors to inject.  `files`: the tree's open files.  Close it once the tree has them."""

    def __init__(self, home: Home, captured: Captured, files: Iterable[OpenFile], substitutes: FifoSubstitutes) -> None:
        self._user = home.user
        self._substitutes = substitutes
        self._captured = captured
        fifos = [file for file in files if file.kind == "pipe" and file.link.startswith("/")]
        read = {file.link for file in fifos if _access(file) != os.O_WRONLY}
        self._internal = read & {file.link for file in fifos if _access(file) != os.O_RDONLY}
        self._internal -= {
            *captured.section(InternalPipes).filled_pipes,
            *(file.link for file in fifos if file.flags & (os.O_DIRECT | os.O_ASYNC)),
        }
        self._relays = {
            captured.links.get(one.number): one
            for one in home.relays.relays
            if one.descriptor.kind == "fifo" and one.fd >= 0
        }
        self._made: dict[tuple[str, int], int] = {}

    def is_other_end(self, file: OpenFile) -> bool:
        """Whether the FIFO of `file` has a relay, but for another kind of access."""
        return file.link in self._relays and self._relays[file.link].descriptor.access != _access(file)

    def end_of(self, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for the FIFO end `file`.

        None if the deputy has that end already, if it cannot be opened here, or if it has data that home's FIFO lacks.
        """
        relay = self._relays.get(file.link)
        if relay is not None and not relay.numbers and self._holds_more(relay):
            return None
        if relay is not None and not self.is_other_end(file):
            return relay.fd if not relay.numbers else None
        key = file.link, file.flags & (os.O_ACCMODE | os.O_NONBLOCK)
        if key not in self._made:
            fd = reopen_nonblocking(relay.fd, _access(file)) if relay is not None else self._opened(file)
            if fd is None:
                return None
            self._made[key] = fd
        return self._made[key]

    def close(self) -> None:
        """Drop our own descriptors."""
        while self._made:
            os.close(self._made.popitem()[1])

    def _holds_more(self, relay: HomeRelay) -> bool:
        return bool(relay.front or relay.rest or self._captured.unread.get(relay.number))

    def _opened(self, file: OpenFile) -> int | None:
        """Open a FIFO by path, if it is empty and the tree has both ends, so that it has no other state."""
        if file.link not in self._internal or self._substitutes.real_name(file.link) is not None:
            return None
        # It may have been renamed or deleted.
        with contextlib.suppress(OSError), contextlib.ExitStack() as held, acting_as(self._user):
            # A reader first, or it could not be opened for writing.
            held.callback(os.close, reader := os.open(file.link, os.O_RDONLY | _AT_ONCE))
            status = os.fstat(reader)
            if stat.S_ISFIFO(status.st_mode) and status.st_ino == file.inode:
                return os.open(file.link, _access(file) | _AT_ONCE)
        return None


def _access(file: OpenFile) -> int:
    return file.flags & os.O_ACCMODE
