"""Pipes and FIFOs in the home shim.  One with an end outside the tree is relayed; the others go along in the images."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator, Mapping
from functools import partial

from migrated.core.reasons.staying import Why
from migrated.probe.tree import PIPES
from migrated.ptrace.process_state import BodyState
from migrated.relay.messages import Broken, PipeResized
from migrated.relay.packet_ends import PacketSink
from migrated.relay.packet_pipes import packet_pipes_at_home, without_packet_mode
from migrated.relay.reopen import reopen_nonblocking
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.pipes.fifo_home import HomeFifos
from migrated.resources.pipes.internal import copied_fifos, discard_contents, filled_pipes, read_pipes
from migrated.resources.pipes.messages import (
    FifoFound,
    FifoOpened,
    FifoWaitEnded,
    FifoWanted,
    InternalPipes,
    PacketPipes,
)
from migrated.resources.pipes.return_side import ReturningPipes
from migrated.resources.pipes.unread_input import Feed
from migrated.wire.messages import Captured, Message, Prepare


class HomePipes(HomeSide):
    handles = (FifoWanted, FifoFound, FifoOpened, FifoWaitEnded, PipeResized, Broken)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._packet_pipes = PacketPipes()
        self._copied_fifos: list[tuple[int, int, int]] = []
        self._fifos: HomeFifos | None = None
        self._return: ReturningPipes | None = None

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relays = self.home.relays
        for relay in relays.of(*PIPES):
            relay.inspect_pipe(relays.other_ends.get(relay.descriptor.key, []))
            if relay.would_take_others_input:
                raise CannotMove(self.home.pid, [Why.POLLED_PIPE(fd=relay.descriptor.fd)])
        self._packet_pipes = PacketPipes(packet_pipes_at_home(self.home.tree))
        yield
        self._release()

    def describe(self, prepare: Prepare, move: Move) -> None:
        prepare.add(self._packet_pipes if move.dumped is None else move.dumped.section(PacketPipes))
        if move.dump is not None:
            move.dump.request.parted_pipes = self.home.tree.parted_pipes
            pids = {pid: pid for pid in self.home.pids}
            move.dump.conditions.append(without_packet_mode(self._packet_pipes.packet_pipes, pids))

    @contextlib.contextmanager
    def restoring(self, prepare: Prepare, move: Move) -> Iterator[None]:
        if move.source is None:
            self._copied_fifos = copied_fifos(self.home.tree, move.images)
        yield

    @contextlib.contextmanager
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        home, post = self.home, session.link.post
        for relay in home.relays.of(*PIPES):
            if relay.outward:
                relay.attach_sink(PacketSink(relay.number, reopen_nonblocking(relay.fd, os.O_WRONLY), post))
            if relay.inward:
                relay.source = relay.pipe_source(post, home.relays.call_home)
        self._fifos = self._fifos or HomeFifos(home.relays, home.user, lambda: home.deputies)
        self._fifos.attach(post)
        yield
        if move is not None:
            self._discard_copied()

    def save_originals(self, captured: Captured, states: Mapping[int, BodyState]) -> str:
        files = {pid: state.files for pid, state in states.items()}
        filled = {link for pid, entries in files.items() for link in filled_pipes(pid, entries)}
        captured.add(InternalPipes(read_pipes(files, captured.links.values()), sorted(filled)))
        captured.unread |= {relay.number: relay.copied for relay in self.home.relays.of(*PIPES) if relay.copied}
        return ""

    def _discard_copied(self) -> None:
        """Remove from home's FIFOs the data that moved in the images.  What other processes wrote later stays."""
        while self._copied_fifos:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it was killed just now
                discard_contents(*self._copied_fifos.pop())

    def handle(self, message: Message, session: Session) -> None:
        if self._fifos is not None:
            self._fifos.handle(message)

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        with contextlib.closing(ReturningPipes(self.home, back)) as self._return:
            yield self._return

    def _release(self) -> None:
        fifos, self._fifos = self._fifos, None
        if fifos is not None and self._return is not None and self._return.back.is_home:
            fifos.came_home(self.home.pids)
            self.home.linger(partial(_serve_returned, self._return.feeds, fifos))
        elif fifos is not None:
            fifos.close()


async def _serve_returned(feeds: list[Feed], fifos: HomeFifos) -> None:
    await asyncio.gather(*(feed.run() for feed in feeds))
    await fifos.lingered()
