"""The pseudo terminal that replaces home's on the host: its modes, and the two ends of its relay."""

import asyncio
import contextlib
import os
import re
import select
import termios
from collections.abc import Callable

from migrated.linux.poll import readable
from migrated.linux.queues import unread_bytes
from migrated.relay.ends import Post, Sink, Source
from migrated.relay.messages import TerminalInputFlushed
from migrated.relay.termios import (
    TerminalState,
    adds_returns,
    are_alike,
    as_relay,
    home_state,
    read_state,
    take_input,
    without_returns,
    write_modes,
)
from migrated.resources.tty.messages import InputLeft, ModesChanged

_NEWLINE_WAIT_S = 0.02


class RelayTerminal:
    """The relay terminal.  `source` owns `master`, which is in packet mode; the caller keeps `slave`."""

    def __init__(self, relay: int, master: int, slave: int, post: Post) -> None:
        self._slave = slave
        self._post = post
        self._home_state: TerminalState | None = None
        self.source = GuestTerminalSource(relay, master, post, self._changed)
        self.sink = GuestTerminalSink(relay, os.dup(master), slave, post)

    def set_modes(self, state: TerminalState) -> None:
        """Set the modes that correspond to `state` at home."""
        write_modes(self._slave, as_relay(state))
        self._home_state, self.source.adds_returns = state, adds_returns(state.modes)

    def hang_up(self) -> None:
        """Hang up, because home's terminal has hung up.  Idempotent."""
        self.source.close()
        self.sink.close()

    def _changed(self, status: int) -> None:
        """The body has set modes or flushed input: keep the modes that the relay needs, and tell home."""
        if self._home_state is None:
            return
        if status & termios.TIOCPKT_FLUSHREAD:
            self.sink.unwritten()
            self._post(TerminalInputFlushed(self.sink.relay))
        state = read_state(self._slave)
        self.source.adds_returns = adds_returns(state.modes)
        before, self._home_state = self._home_state, home_state(state, self._home_state.modes)
        if state.modes != as_relay(self._home_state).modes:
            self.set_modes(self._home_state)
        if not are_alike(before, self._home_state):
            self._post(ModesChanged(terminal=self._home_state))
        self.sink.resume()


class GuestTerminalSink(Sink):
    """Writes input to the master, in canonical mode one line at a time.

    Under EXTPROC a read returns everything queued, and only a lone end-of-file character means end of file.  So the
    next line is written only when the body has read the previous one.

    Home is told how much is unread, since it cannot ask once the job has been killed.
    """

    def __init__(self, relay: int, fd: int, slave: int, post: Post) -> None:
        super().__init__(relay, fd, post)
        self._slave = slave
        self._left_bytes = 0
        self._reads = select.epoll()  # every read of the slave wakes the master's writers (n_tty_check_unthrottle)
        self._reads.register(fd, select.EPOLLOUT | select.EPOLLET)

    def resume(self) -> None:
        """Continue writing: the body has read input or changed the modes."""
        if self.fd >= 0:
            self._reads.poll(0)
            self._writable()

    def discard(self) -> None:
        """Drop all unread input, which home has given to the job's successor in the foreground."""
        self.unwritten()
        if self._left_bytes:
            with contextlib.suppress(OSError, termios.error):  # it is hung up
                take_input(self._slave)
        self.resume()

    def close(self) -> None:
        """Forget what is queued and close the description."""
        super().close()
        self._reads.close()

    def _write(self, data: bytes) -> int:
        with contextlib.suppress(termios.error):  # it is hung up
            modes = termios.tcgetattr(self._slave)
            if modes[3] & termios.ICANON:
                # A pending status byte goes first: the body may have flushed its input, including this data.
                if readable([self._slave], 0) or _has_status(self.fd):
                    raise BlockingIOError
                line = re.match(rb"[^\n%s]*\n?" % re.escape(modes[6][termios.VEOF]), data)
                data = line[0] if line and line[0] else data[:1]
        return os.write(self.fd, data)

    def _writable(self) -> None:
        super()._writable()
        before, self._left_bytes = self._left_bytes, 0
        with contextlib.suppress(OSError):  # it is hung up
            self._left_bytes = unread_bytes(self._slave) if self.fd >= 0 and readable([self._slave], 0) else 0
        if self._left_bytes != before:
            self._post(InputLeft(self._left_bytes))
        self._watch(bool(self._buffer or self._left_bytes))

    def _watch(self, wanted: bool) -> None:
        if wanted and not self._watched:
            self._loop.add_reader(self._reads.fileno(), self.resume)
        elif self._watched and not wanted:
            self._loop.remove_reader(self._reads.fileno())
        self._watched = wanted


def _has_status(master: int) -> bool:
    poll = select.poll()
    poll.register(master, select.POLLPRI)
    return any(event & select.POLLPRI for _, event in poll.poll(0))


class GuestTerminalSource(Source):
    """Reads the master in packet mode: strips the status byte, and passes a non-zero one to `changed`.

    `adds_returns`: the terminal translates NL to CR NL, which is undone here.  A trailing CR is held back briefly in
    case its NL follows.
    """

    def __init__(self, relay: int, fd: int, post: Post, changed: Callable[[int], None]) -> None:
        self._changed = changed
        self._return = b""
        self._timer: asyncio.TimerHandle | None = None
        self.adds_returns = False
        super().__init__(relay, fd, post, terminal=True)

    def drain(self) -> None:
        """Read and post everything that is there now."""
        super().drain()
        self._flush_return()

    def close(self) -> None:
        """Stop and close the description."""
        if self._timer is not None:
            self._timer.cancel()
        super().close()

    def _deliver(self, data: bytes) -> None:
        if data[0]:
            self._flush_return()
            self._changed(data[0])
            return
        written = self._return + data[1:]
        self._return = b""
        if self.adds_returns:
            written, self._return = without_returns(written)
        if written:
            super()._deliver(written)
        if self._return:
            self._timer = self._loop.call_later(_NEWLINE_WAIT_S, self._flush_return)

    def _flush_return(self) -> None:
        waiting, self._return = self._return, b""
        if waiting:
            super()._deliver(waiting)
