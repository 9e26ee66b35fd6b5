"""For a restore in place: opens the ends of home's FIFOs that the body has and its deputies lack.

What the tree has written into a FIFO on the host, and not read, is written into home's.  A FIFO that no longer has a
name is replaced by an anonymous pipe.
"""

from __future__ import annotations

import contextlib
import os
import stat

import msgspec

from migrated.linux.credentials import acting_as
from migrated.ptrace.process_state import OpenFile
from migrated.relay.reopen import put_in_front, reopen_nonblocking, resize
from migrated.resources.interface.home import Home
from migrated.resources.interface.return_side import Return
from migrated.resources.pipes.internal import RecreatedPipes
from migrated.resources.pipes.messages import InternalPipes


class FifoEnds:
    """The FIFO descriptors to inject.  Close it once the tree has them."""

    def __init__(self, home: Home, back: Return) -> None:
        self._user = home.user
        self._internal = back.captured.section(InternalPipes)
        self._relays = {back.captured.links.get(one.number): one for one in home.relays.of("fifo")}
        self._held = contextlib.ExitStack()
        self._made: dict[tuple[int, int], int] = {}
        self._contents: dict[int, tuple[int, bytes]] = {}
        """By inode: a descriptor of home's FIFO, and the data that it lacks."""
        self._anonymous: dict[int, RecreatedPipes] = {}

    def is_other_end(self, file: OpenFile) -> bool:
        """Whether the FIFO of `file` has a relay, but for another kind of access."""
        return file.link in self._relays and self._relays[file.link].descriptor.access != _access(file)

    def end_of(self, file: OpenFile) -> int | None:
        """The shim's descriptor to inject for the FIFO end `file`.  Raises OSError.

        None if the deputy has that end already, or if it cannot be opened here.
        """
        relay = self._relays.get(file.link)
        if relay is not None and not self.is_other_end(file):
            return relay.fd if not (relay.numbers or relay.rest) else None
        key = file.inode, file.flags & (os.O_ACCMODE | os.O_NONBLOCK)
        if key not in self._made:
            try:
                fd = reopen_nonblocking(relay.fd, _access(file)) if relay is not None else self._opened(file)
            except FileNotFoundError:
                return self._anonymous_end(file)
            if fd is None:
                return None
            self._held.callback(os.close, fd)
            self._made[key] = fd
        return self._made[key]

    def refill(self) -> None:
        """Give home's FIFOs the contents of the host's.  This cannot be undone.  Raises OSError."""
        for fd, data in self._contents.values():
            put_in_front(fd, data)

    def close(self) -> None:
        """Drop our own descriptors."""
        self._held.close()

    def _opened(self, file: OpenFile) -> int | None:
        """Open a FIFO that has no relay.  Raises FileNotFoundError if it has lost its name."""
        pipe = self._internal.fifos.get(file.inode)
        is_unknown = pipe is None and file.link in self._internal.filled_pipes
        if is_unknown or not file.link.startswith("/") or file.flags & (os.O_DIRECT | os.O_ASYNC):
            return None
        try:
            with acting_as(self._user):
                found = os.open(file.link, os.O_PATH | os.O_CLOEXEC)
                self._held.callback(os.close, found)
                status = os.fstat(found)
                if not stat.S_ISFIFO(status.st_mode) or status.st_ino != file.inode:
                    raise FileNotFoundError
                end = reopen_nonblocking(found, _access(file))
        except (PermissionError, NotADirectoryError):
            return None
        if pipe is not None:
            resize(end, pipe.size_bytes)
            if pipe.parts or _access(file) == os.O_RDONLY:  # poll(2) reports a hang-up only after a writer
                self._contents[file.inode] = end, b"".join(pipe.parts)
        return end

    def _anonymous_end(self, file: OpenFile) -> int | None:
        if (pipe := self._internal.fifos.get(file.inode)) is None:
            return None
        if file.inode not in self._anonymous:
            made = RecreatedPipes([pipe], self._user)
            self._anonymous[file.inode] = self._held.enter_context(contextlib.closing(made))
        return self._anonymous[file.inode].end_of(msgspec.structs.replace(file, link=pipe.link))


def _access(file: OpenFile) -> int:
    return file.flags & os.O_ACCMODE
