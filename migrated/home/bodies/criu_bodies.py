"""The bodies that CRIU restores: from a dump of the frozen original, or of the body on its previous host."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass

from migrated.criu.prefork import PreforkedHelper
from migrated.home.bodies.dump import dump_request, dump_tree
from migrated.home.bodies.new_body import until_at_barrier
from migrated.home.bodies.send_memory import PAGES_TIMEOUT_S, ToPageServer, ToPageStream
from migrated.home.dispatch import HomeDispatcher
from migrated.home.jail_request import preparation
from migrated.home.kind_contexts import KindContexts
from migrated.home.state import HomeState, HostSession
from migrated.memory.last_pass import LastPass
from migrated.memory.rounds import Precopy
from migrated.memory.stream import StreamBroken
from migrated.ptrace.freezer import Freezer
from migrated.resources.interface.home_side import HomeDump, Move
from migrated.wire.image_transfer import send_images
from migrated.wire.messages import Dumped, ImageFiles, SendOn
from migrated.wire.requests import MoveProgress, ReportProgress
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_REASON_TIMEOUT_S = scaled(0.2)


@dataclass
class FromOriginal:
    """A BodySource that dumps the tree in `freezer` at home, while the host builds the jail."""

    home: HomeState
    freezer: Freezer
    helper: PreforkedHelper
    precopy: Precopy
    progress: ReportProgress

    async def make(self, move: Move, session: HostSession, dispatcher: HomeDispatcher) -> int:
        home = self.home
        move.dump = HomeDump(dump_request(home, self.freezer))
        prepare = preparation(home, move)
        await self.progress(MoveProgress("copy"))
        session.link.post(prepare)
        last_pass = LastPass({one.facts.pid: one.facts.pid for one in home.tree.all_processes}, self.precopy)
        sink = ToPageStream(home, session, last_pass) if session.streamed else ToPageServer(home, session)
        async with contextlib.AsyncExitStack() as held:
            restoring = held.enter_context(KindContexts())
            if session.streamed:
                last_pass.start_early()
                there = session.destination.address, session.pages_port, session.token
                await held.enter_async_context(last_pass.sending(*there, may_compress=session.may_compress))
            move.images = await dump_tree(home, move.dump, self.helper, sink)
            restoring.enter(kind.restoring(prepare, move) for kind in home.kinds)
            await home.at("home-dumped")
            await send_images(session.link, move.images)
            await self.progress(MoveProgress("restore"))
            await home.at("home-prepared")
            if session.streamed:
                await home.request.cancellation.during(self._until_connected(last_pass, session, dispatcher))
            streamed_bytes = await until_at_barrier(home, session, dispatcher, last_pass.planned_bytes)
        memory_bytes = sum(one.facts.memory_bytes for one in home.tree.all_processes)
        return session.link.bytes_sent + (streamed_bytes or memory_bytes)

    async def _until_connected(self, last_pass: LastPass, session: HostSession, dispatcher: HomeDispatcher) -> None:
        try:
            await last_pass.connected()
        except StreamBroken as error:
            with contextlib.suppress(TimeoutError):  # raises the host's own reason, if the host has given up
                await dispatcher.next_answer(_REASON_TIMEOUT_S)
            where = f"node {session.node}, TCP port {session.pages_port}"
            message = f"Process {self.home.pid} could not be sent to {where}: {error}. It goes on at home."
            raise MosixError("pages-lost", message, 255) from None


@dataclass
class FromHost:
    """A BodySource that has the previous host, which `old` reads, dump the body.  Its memory does not pass home."""

    home: HomeState
    old: HomeDispatcher
    progress: ReportProgress

    async def make(self, move: Move, session: HostSession, dispatcher: HomeDispatcher) -> int:
        assert move.source is not None
        home, target = self.home, session.destination
        await self.progress(MoveProgress("copy"))
        await home.before_freeze(move.source, is_dumped=True)
        move.source.link.post(
            SendOn(
                address=target.address,
                port=session.pages_port,
                node=target.node,
                migration_id=session.migration_id,
                token=session.token,
                streamed=session.streamed,
                may_compress=session.may_compress,
            )
        )
        dumped, move.images = await home.request.cancellation.during(receive_dumped(self.old, PAGES_TIMEOUT_S))
        move.dumped = dumped
        prepare = preparation(home, move)
        with KindContexts() as restoring:
            restoring.enter(kind.restoring(prepare, move) for kind in home.kinds)
            await self.progress(MoveProgress("restore"))
            await session.link.send(prepare)
            await send_images(session.link, move.images)
            streamed_bytes = await until_at_barrier(home, session, dispatcher, dumped.memory_bytes)
        return sum(map(len, move.images.values())) + (streamed_bytes or home.description.usage.memory_bytes)


async def receive_dumped(dispatcher: HomeDispatcher, timeout_s: float) -> tuple[Dumped, dict[str, bytes]]:
    """Receive the guest's answer to SendOn, and the images that precede it.

    `timeout_s` applies to each message.  Raises what `HomeDispatcher.next_answer` raises.
    """
    images: dict[str, list[bytes]] = {}
    while not isinstance(answer := await dispatcher.next_answer(timeout_s), Dumped):
        if isinstance(answer, ImageFiles):
            for name, data in answer.images.items():
                images.setdefault(name, []).append(data)
    return answer, {name: b"".join(parts) for name, parts in images.items()}
