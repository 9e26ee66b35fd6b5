"""The terminal in the home shim: its modes, its size, and whether the tree is in the foreground.

It is read only while the tree is in the foreground; otherwise what is typed is the shell's.
"""

import asyncio
import contextlib
import os
import termios
from collections.abc import Iterator
from contextlib import AbstractContextManager
from functools import partial

from migrated.core.reasons.staying import Why
from migrated.jail.devpts import INDEX_LIMIT
from migrated.probe.fds import kernel_device
from migrated.probe.relatives import is_forked_worker
from migrated.relay.ends import Sink, hung_up
from migrated.relay.messages import EndOfInput
from migrated.relay.reopen import reopen_nonblocking
from migrated.relay.termios import TerminalState, are_alike, pseudo_terminal_index, read_state, write_modes
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.tty.home_input import HomeTerminalSource
from migrated.resources.tty.internal_ptys import emptied_terminals
from migrated.resources.tty.job_control import TerminalJobControl
from migrated.resources.tty.messages import (
    CONTENTS_KIND,
    InputLeft,
    ModesChanged,
    RelayedTerminal,
    TerminalContents,
    TerminalFlags,
    TerminalSet,
)
from migrated.resources.tty.other_readers import reader_elsewhere
from migrated.resources.tty.return_side import ReturningTerminals
from migrated.resources.tty.status_flags import unusual_flags
from migrated.wire.messages import BodyEnded, Message, Prepare
from migrated.wire.relay_spec import LAST_NEW, RelaySpec
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_OUTPUT_TIMEOUT_S = scaled(2.0)
_STDERR = 2


class HomeTerminal(HomeSide):
    handles = (ModesChanged, InputLeft)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._is_foreground = self._is_controlling = False
        self._state: TerminalState | None = None
        """The terminal's state as the host knows it."""
        self._deferred = 0
        home.job_control = self._job = TerminalJobControl(home, self._synchronize)

    async def before_freeze(self, source: Session | None, *, is_dumped: bool) -> None:
        if source is not None:
            return
        if (reader := await asyncio.to_thread(reader_elsewhere, self.home.tree)) is not None:
            raise CannotMove(self.home.pid, [Why.OTHER_READER(other=reader)])

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relay, facts = self.home.relays.terminal, self.home.tree.facts
        self._is_foreground = relay is not None and facts.foreground_pgid == facts.pgid
        self._is_controlling = relay is not None and facts.tty_device == kernel_device(relay.descriptor.special_device)
        if relay is not None and pseudo_terminal_index(relay.descriptor.target) is not None:
            relay.is_captured = not (self._is_controlling or any(_STDERR in fds for fds in relay.numbers.values()))
        yield

    def describe(self, prepare: Prepare, move: Move) -> None:
        if move.source is not None:
            self._is_foreground = self._job.is_in_foreground()
        prepare.jail |= {
            "ctty": self._is_controlling,
            "lacks_terminal": not self._is_controlling and self.home.tree.facts.tty_device != 0,
            "foreground": self._is_foreground and self._is_controlling,
            "tty_index": self._index(),
        }
        prepare.add(RelayedTerminal(self._read_state()))
        if move.dumped is not None:
            prepare.add(move.dumped.section(TerminalFlags))
        elif (relay := self.home.relays.terminal) is not None:
            prepare.add(TerminalFlags(unusual_flags({pid: pid for pid in relay.numbers}, relay.key)))
        prepare.add(contents := self._contents(move))
        if contents.terminal_contents:
            prepare.relays.append(RelaySpec(LAST_NEW, "", CONTENTS_KIND, inward=False, outward=False))

    def _contents(self, move: Move) -> TerminalContents:
        """The unread bytes of the tree's own pseudo terminals.  The originals keep theirs, except while CRIU runs."""
        if move.dump is None:
            return TerminalContents() if move.dumped is None else move.dumped.section(TerminalContents)
        tree = self.home.tree.all_processes
        if not any(entry.kind == "master" for one in tree for entry in one.descriptors):
            return TerminalContents()
        pids = {one.facts.pid: one.facts.pid for one in tree}
        move.dump.conditions.append(emptied_terminals(pids))
        with emptied_terminals(pids) as contents:
            return contents

    def _index(self) -> int | None:
        """The number of the terminal in /dev/pts, if a jail can give its own the same."""
        index = pseudo_terminal_index(next((one.target for _, one in self.home.tree.relayed if one.kind == "tty"), ""))
        return index if index is not None and index <= INDEX_LIMIT else None

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        post = session.link.post
        for relay in self.home.relays.of("tty"):
            if not hung_up(relay.fd):
                relay.attach_sink(Sink(relay.number, reopen_nonblocking(relay.fd, os.O_WRONLY), post))
                fd = reopen_nonblocking(relay.fd, os.O_RDONLY)
                relay.source = HomeTerminalSource(
                    relay.number, fd, post, self._job.is_in_foreground, relay.numbers, self._is_worker
                )
        yield

    def _is_worker(self) -> bool:
        return self.home.worker.shares_semaphores or is_forked_worker(self.home.pid)

    def resume(self) -> None:
        relay = self.home.relays.terminal
        if relay is not None and relay.source is None:
            self.home.relays.post(EndOfInput(relay=relay.number))
        elif relay is not None and relay.source is not None and self._is_foreground:
            relay.source.resume()

    def handle(self, message: Message, session: Session) -> None:
        """Set the body's new modes on home's terminal, once its earlier output has been written there.

        Modes apply to the output that follows them, such as a password prompt, and not to what came before.
        """
        if isinstance(message, InputLeft):
            if (source := self._source) is not None:
                source.left_bytes = message.count
            return
        assert isinstance(message, ModesChanged)
        relay = self.home.relays.terminal
        if not self._deferred and (relay is None or relay.sink is None or relay.sink.is_written):
            self._set_modes(message.terminal)
        else:
            self._deferred += 1
            self.home.defer(partial(self._set_modes_after_output, message.terminal))

    def needs_polls(self) -> bool:
        return self.home.relays.terminal is not None

    def poll(self) -> None:
        if self.home.is_away:
            self._synchronize()

    def _synchronize(self) -> None:
        """Tell the host of a hang-up, and of changes to the foreground group, the modes and the size."""
        relay, post = self.home.relays.terminal, self.home.relays.post
        if relay is None or relay.source is None:
            return
        if relay.source.fd >= 0 and hung_up(relay.fd):
            relay.source.close()
            post(EndOfInput(relay=relay.number))
        is_foreground = self._job.is_in_foreground()
        change = TerminalSet(foreground=is_foreground if is_foreground != self._is_foreground else None)
        self._is_foreground, known = is_foreground, self._state
        # Another process may have set it, such as the shell while the job was in the background.
        if is_foreground and known is not None and (state := self._read_state()) is not None:
            change.modes = None if are_alike(known, state) else state
            change.size = None if known.size == state.size else state.size
        if change.foreground is False and (source := self._source) is not None:
            source.put_back()  # the host drops its copy
        if change != TerminalSet():
            post(change)
        (relay.source.resume if is_foreground else relay.source.pause)()

    def returning(self, back: Return) -> AbstractContextManager[ReturnSide]:
        return contextlib.closing(ReturningTerminals(self.home, back))

    def ending(self, ended: BodyEnded | None) -> AbstractContextManager[None]:
        if (source := self._source) is not None:  # the host of a killed job may report nothing more
            source.finish()
        return contextlib.nullcontext()

    @property
    def _source(self) -> HomeTerminalSource | None:
        relay = self.home.relays.terminal
        return relay.source if relay is not None and isinstance(relay.source, HomeTerminalSource) else None

    async def _set_modes_after_output(self, state: TerminalState) -> None:
        if self._is_foreground:
            await self.home.relays.written(_OUTPUT_TIMEOUT_S)
        self._deferred -= 1
        self._set_modes(state)

    def _set_modes(self, state: TerminalState) -> None:
        relay = self.home.relays.terminal
        if relay is not None and self._is_foreground:
            with contextlib.suppress(OSError, MosixError, termios.error):
                write_modes(relay.fd, state)
                self._read_state()

    def _read_state(self) -> TerminalState | None:
        """Read home's terminal state, and record it as known to the host; None if the terminal is hung up."""
        self._state = None
        if (relay := self.home.relays.terminal) is not None:
            with contextlib.suppress(OSError, termios.error):
                self._state = read_state(relay.fd)
        return self._state
