"""What is typed at home while a job of the foreground is away: it may be for that, for its pager, or for the shell.

A guest that waits for keys gets them at once.  One that does not may be looking for them now and then: it gets what
nobody has taken in a moment, unless there is a pager.  What it has not read when it ends is put back.
"""

from __future__ import annotations

import contextlib
import termios
from collections.abc import Callable, Collection

from migrated.relay.ends import WINDOW_BYTES, Post, hung_up
from migrated.relay.messages import InputAnswer, KeysFlushed, KeysLeft
from migrated.relay.read_on_demand import OnDemand
from migrated.relay.termios import type_in_front
from migrated.resources.tty.other_readers import has_pager

_LYING_S, _PAGER_S = 0.03, 1.0
_KEPT_BYTES = 2 * WINDOW_BYTES
"""More than can be unread: the window, and what a pseudo terminal holds."""


class HomeTerminalSource(OnDemand):
    """The home terminal, paused at first: an empty read of a line is a Ctrl-D, after which the terminal goes on.

    `in_foreground` is asked before every read; it pauses itself when the answer is no.  `family`: the originals.
    """

    def __init__(
        self, relay: int, fd: int, post: Post, in_foreground: Callable[[], bool], family: Collection[int]
    ) -> None:
        self._in_foreground = in_foreground
        self._family = family
        self._given = bytearray()
        super().__init__(relay, fd, post, terminal=True, paused=True)

    def hear(self, answer: InputAnswer) -> None:
        """As in OnDemand.  The guest's node says only how much is left: it must not be able to type."""
        super().hear(answer)
        with contextlib.suppress(OSError, termios.error):  # it is hung up
            if isinstance(answer, KeysFlushed) and not self.ended and self._in_foreground():
                termios.tcflush(self.fd, termios.TCIFLUSH)
                self._tell_anew()
            elif isinstance(answer, KeysLeft) and not self.ended:
                with contextlib.closing(self):
                    if (count := answer.count + self._in_flight) > 0 and self._given and self._in_foreground():
                        type_in_front(self.fd, bytes(self._given[-count:]))

    def interrupted(self) -> None:
        """A key has sent a signal, which takes back what was typed ahead (NOFLSH in termios(3))."""
        with contextlib.suppress(termios.error):  # it is hung up
            if not self.ended and not termios.tcgetattr(self.fd)[3] & termios.NOFLSH:
                self._given.clear()

    def _readable(self) -> None:
        if not self._in_foreground():
            self.pause()
        elif self._wanted_bytes:
            self._give_all()
        else:
            super()._readable()

    def _has_input(self) -> bool:
        return not hung_up(self.fd)  # a Ctrl-D has no bytes

    def _tell(self) -> None:
        super()._tell()
        self._later(_LYING_S, self._give_unasked)

    def _give_unasked(self) -> None:
        if not self._is_told:
            return
        if self._paused or not self._in_foreground():
            self._tell_anew()
        elif has_pager(self.fd, self._family):
            self._later(_PAGER_S, self._tell_anew)
        else:
            self._give_all()

    def _give_all(self) -> None:
        """Also to who asks for less: the bytes of one key belong together."""
        self._take_wanted()
        while self._in_flight < WINDOW_BYTES and self._read_once():
            pass
        self._update()

    def _deliver(self, data: bytes) -> None:
        self._given += data
        del self._given[:-_KEPT_BYTES]
        super()._deliver(data)

    def _at_end(self) -> None:
        if hung_up(self.fd):
            super()._at_end()
            return
        modes = termios.tcgetattr(self.fd)
        if not modes[3] & termios.ICANON:
            return  # with VMIN 0 that is how a terminal says that there is nothing
        end_of_file = modes[6][termios.VEOF]
        self._deliver(end_of_file if isinstance(end_of_file, bytes) else bytes([end_of_file]))
