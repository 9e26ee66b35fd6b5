"""Pipes in the home shim.  One with an end outside the tree is relayed; the others go along in the images."""

import asyncio
import contextlib
import os
from collections.abc import Iterator, Mapping
from functools import partial

from migrated.core.reasons.staying import Why
from migrated.ptrace.process_state import BodyState
from migrated.relay.messages import PipeResized
from migrated.relay.packet_ends import PacketSink
from migrated.relay.packet_pipes import packet_pipes_at_home, without_packet_mode
from migrated.relay.reopen import reopen_nonblocking, resize
from migrated.resources.interface.errors import CannotMove
from migrated.resources.interface.home import Home, Session
from migrated.resources.interface.home_side import HomeSide, Move
from migrated.resources.interface.return_side import Return, ReturnSide
from migrated.resources.pipes.internal import filled_pipes, read_pipes
from migrated.resources.pipes.messages import InternalPipes, PacketPipes
from migrated.resources.pipes.return_side import ReturningPipes
from migrated.resources.pipes.unread_input import Feed
from migrated.wire.messages import Captured, Message, Prepare


class HomePipes(HomeSide):
    handles = (PipeResized,)

    def __init__(self, home: Home) -> None:
        super().__init__(home)
        self._packet_pipes = PacketPipes()
        self._return: ReturningPipes | None = None

    @contextlib.contextmanager
    def holding(self) -> Iterator[None]:
        relays = self.home.relays
        for relay in relays.of("pipe"):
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
    def switching(self, session: Session, move: Move | None) -> Iterator[None]:
        home, post = self.home, session.link.post
        for relay in home.relays.of("pipe"):
            if relay.outward:
                relay.attach_sink(PacketSink(relay.number, reopen_nonblocking(relay.fd, os.O_WRONLY), post))
            if relay.inward:
                relay.source = relay.pipe_source(post)
                relay.source.join(home.relays.inputs)
        yield

    def save_originals(self, captured: Captured, states: Mapping[int, BodyState]) -> str:
        files = {pid: state.files for pid, state in states.items()}
        filled = {link for pid, entries in files.items() for link in filled_pipes(pid, entries)}
        captured.add(InternalPipes(read_pipes(files, captured.links.values()), sorted(filled)))
        captured.unread |= {relay.number: relay.copied for relay in self.home.relays.of("pipe") if relay.copied}
        return ""

    def handle(self, message: Message, session: Session) -> None:
        assert isinstance(message, PipeResized)
        relay = self.home.relays.find(message.relay)
        if relay is not None and relay.descriptor.kind == "pipe" and relay.fd >= 0:
            resize(relay.fd, message.size_bytes)

    @contextlib.contextmanager
    def returning(self, back: Return) -> Iterator[ReturnSide]:
        with contextlib.closing(ReturningPipes(self.home, back)) as self._return:
            yield self._return

    def _release(self) -> None:
        back, self._return = self._return, None
        if back is not None and back.back.is_home:
            self.home.linger(partial(_feed_all, back.feeds))


async def _feed_all(feeds: list[Feed]) -> None:
    await asyncio.gather(*(feed.run() for feed in feeds))
