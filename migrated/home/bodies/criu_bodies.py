"""The bodies that CRIU restores: from a dump of the frozen original, or of the body on its previous host."""

import asyncio
import contextlib
from dataclasses import dataclass

from migrated.criu.prefork import PreforkedHelper
from migrated.home.bodies.dump import dump_request, dump_tree
from migrated.home.bodies.new_body import until_at_barrier
from migrated.home.bodies.send_memory import ToPageServer, ToPageStream
from migrated.home.dispatch import HomeDispatcher
from migrated.home.jail_request import preparation
from migrated.home.kind_contexts import KindContexts
from migrated.home.state import HomeState, HostSession
from migrated.memory.last_pass import LastPass
from migrated.memory.rounds import Precopy
from migrated.memory.stream import StreamBroken
from migrated.probe.progress import Gauge, unless_stalled
from migrated.ptrace.freezer import Freezer
from migrated.resources.interface.home_side import HomeDump, Images, Move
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
            move.images = await dump_tree(home, move.dump, self.helper, sink, dispatcher.heartbeats)
            restoring.enter(kind.restoring(prepare, move) for kind in home.kinds)
            await home.at("home-dumped")
            await _send_images(session, dispatcher, move.images)
            await self.progress(MoveProgress("restore"))
            await home.at("home-prepared")
            if session.streamed:
                await home.request.cancellation.during(self._until_connected(last_pass, session, dispatcher))
            streamed_bytes = await until_at_barrier(home, session, dispatcher)
        memory_bytes = sum(one.facts.memory_bytes for one in home.tree.all_processes)
        return session.link.bytes_sent + (streamed_bytes or memory_bytes)

    async def _until_connected(self, last_pass: LastPass, session: HostSession, dispatcher: HomeDispatcher) -> None:
        try:
            await last_pass.connected()
        except StreamBroken as error:
            with contextlib.suppress(TimeoutError):  # raises the host's own reason, if the host has given up
                await asyncio.wait_for(dispatcher.next_answer(), _REASON_TIMEOUT_S)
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
        home, target = self.home, session.destination
        assert move.source is not None
        assert home.session is not None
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
                converts_registers=target.has_other_registers(home.session.destination.processor),
            )
        )
        dumped, move.images = await home.request.cancellation.during(receive_dumped(self.old, dispatcher.heartbeats))
        move.dumped = dumped
        prepare = preparation(home, move)
        with KindContexts() as restoring:
            restoring.enter(kind.restoring(prepare, move) for kind in home.kinds)
            await self.progress(MoveProgress("restore"))
            session.link.post(prepare)
            await _send_images(session, dispatcher, move.images)
            streamed_bytes = await until_at_barrier(home, session, dispatcher)
        return sum(map(len, move.images.values())) + (streamed_bytes or home.description.usage.memory_bytes)


async def _send_images(session: HostSession, dispatcher: HomeDispatcher, images: Images) -> None:
    async with unless_stalled(dispatcher.heartbeats):
        await send_images(session.link, images)


async def receive_dumped(old: HomeDispatcher, taking: Gauge) -> tuple[Dumped, dict[str, bytes]]:
    """Receive the old host's answer to SendOn, and the images that precede it.

    `taking`: the progress of the new host.  Raises like `HomeDispatcher.next_answer`.
    """
    images: dict[str, list[bytes]] = {}
    while not isinstance(answer := await old.next_answer(also=[taking]), Dumped):
        if isinstance(answer, ImageFiles):
            for name, data in answer.images.items():
                images.setdefault(name, []).append(data)
    return answer, {name: b"".join(parts) for name, parts in images.items()}
