"""Reads the home terminal for a foreground job that is away.  Input may be for the job, its pager or the shell.

A body that is blocked reading gets input at once.  Any other body may be polling, so it gets what no other process has
read after a moment, unless that may be meant for another process, or the job is a worker of a process at home.  Input
that is unread when the job ends or leaves the foreground is put back.
"""

import contextlib
import termios
from collections.abc import Callable, Collection

from migrated.relay.ends import WINDOW_BYTES, Post, hung_up
from migrated.relay.messages import InputAnswer, TerminalInputFlushed, TerminalInputUnread
from migrated.relay.read_on_demand import OnDemand
from migrated.relay.termios import type_in_front
from migrated.resources.tty.other_readers import is_only_reader

_UNREAD_S, _SHARED_S = 0.03, 1.0
_KEPT_BYTES = 2 * WINDOW_BYTES
"""How much sent input is remembered.  More than can be unread: the window plus a pseudo terminal's buffer."""


class HomeTerminalSource(OnDemand):
    """Reads the home terminal; paused at first.  An empty read in canonical mode is a Ctrl-D, not the end.

    `in_foreground` is checked before every read, and the source pauses if it is false.  `pids`: the deputies.
    `is_worker`: whether the job works for a process at home, for which the input is meant.
    """

    _keeps_requests = True

    def __init__(
        self,
        relay: int,
        fd: int,
        post: Post,
        in_foreground: Callable[[], bool],
        pids: Collection[int],
        is_worker: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_worker = is_worker
        self._in_foreground = in_foreground
        self._pids = pids
        self._sent = bytearray()
        self.left_bytes = 0
        """How much of the acknowledged input the body has not read, as the host has last said."""
        super().__init__(relay, fd, post, terminal=True, paused=True)

    def handle_reply(self, answer: InputAnswer) -> None:
        """Handle the host's reply, which may also ask to flush the terminal's input or to put unread input back.

        For unread input the host sends only a count, so that it cannot inject keystrokes.
        """
        super().handle_reply(answer)
        with contextlib.suppress(OSError, termios.error):  # it is hung up
            if isinstance(answer, TerminalInputFlushed) and not self.ended and self._in_foreground():
                termios.tcflush(self.fd, termios.TCIFLUSH)
                self._announce_again()
            elif isinstance(answer, TerminalInputUnread) and not self.ended:
                self.left_bytes = answer.count
                self.finish()

    def finish(self) -> None:
        """The body has ended: put back the unread input, and read no more.  Its deputy still has the foreground."""
        with contextlib.closing(self):
            self.put_back()

    def put_back(self) -> None:
        """Return the unread input to the terminal, for its next reader.  The body must not get it any more."""
        sent, self._sent = self._sent, bytearray()
        with contextlib.suppress(OSError, termios.error):  # it is hung up
            if (count := self.left_bytes + self._in_flight) > 0 and sent and not self.ended:
                type_in_front(self.fd, bytes(sent[-count:]))

    def interrupted(self) -> None:
        """Forget the input sent so far, as a key has generated a signal.  Does nothing with NOFLSH (termios(3))."""
        with contextlib.suppress(termios.error):  # it is hung up
            if not self.ended and not termios.tcgetattr(self.fd)[3] & termios.NOFLSH:
                self._sent.clear()

    def _readable(self) -> None:
        if not self._in_foreground():
            self.pause()
        elif self._wanted_bytes:
            self._send_all()
        else:
            super()._readable()

    def _has_input(self) -> bool:
        return not hung_up(self.fd)  # a Ctrl-D has no bytes

    def _tell(self) -> None:
        super()._tell()
        self._later(_UNREAD_S, self._send_unrequested)

    def _send_unrequested(self) -> None:
        if not self._is_announced:
            return
        if self._paused or not self._in_foreground():
            self._announce_again()
        elif self._is_worker() or not is_only_reader(self.fd, self._pids):
            self._later(_SHARED_S, self._announce_again)
        elif self._in_foreground():  # the search for other readers takes milliseconds
            self._send_all()
        else:
            self._announce_again()

    def _send_all(self) -> None:
        """Send all input, even if less was requested: the bytes of one key must stay together."""
        self._take_wanted()
        while self._in_flight < WINDOW_BYTES and self._read_once():
            pass
        self._update()

    def _deliver(self, data: bytes) -> None:
        self._sent += data
        del self._sent[:-_KEPT_BYTES]
        super()._deliver(data)

    def _at_end(self) -> None:
        if hung_up(self.fd):
            super()._at_end()
            return
        modes = termios.tcgetattr(self.fd)
        if not modes[3] & termios.ICANON:
            return  # with VMIN 0, an empty read only means that there is no input
        end_of_file = modes[6][termios.VEOF]
        self._deliver(end_of_file if isinstance(end_of_file, bytes) else bytes([end_of_file]))
