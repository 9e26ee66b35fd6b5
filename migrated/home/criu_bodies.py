"""The bodies that CRIU restores: from a dump of the frozen original, or of the body on its previous host."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass

from migrated.criu.prefork import PreforkedHelper
from migrated.home.dispatch import HomeDispatcher
from migrated.home.dump import dump_request, dump_tree
from migrated.home.jail_request import preparation
from migrated.home.new_body import until_at_barrier
from migrated.home.send_memory import PAGES_TIMEOUT_S, ToPageServer, ToPageStream
from migrated.home.state import HomeState, HostSession
from migrated.memory.last_pass import LastPass
from migrated.memory.rounds import Precopy
from migrated.ptrace.freezer import Freezer
from migrated.resources.interface.home_side import Move
from migrated.wire.image_transfer import send_images
from migrated.wire.messages import Dumped, Images, SendOn
from migrated.wire.requests import MoveProgress, Progress


@dataclass
class FromOriginal:
    """A BodySource that dumps the tree in `freezer` at home, while the host builds the jail."""

    home: HomeState
    freezer: Freezer
    helper: PreforkedHelper
    precopy: Precopy
    progress: Progress

    async def make(self, move: Move, session: HostSession, dispatcher: HomeDispatcher) -> int:
        home, request = self.home, dump_request(self.home, self.freezer)
        prepare = preparation(home, move)
        await self.progress(MoveProgress("copy"))
        session.link.post(prepare)
        last_pass = LastPass({one.facts.pid: one.facts.pid for one in home.tree.all_processes}, self.precopy)
        sink = ToPageStream(home, session, last_pass) if session.streamed else ToPageServer(home, session)
        async with contextlib.AsyncExitStack() as held:
            if session.streamed:
                last_pass.start_early()
                there = session.destination.address, session.pages_port, session.token
                await held.enter_async_context(last_pass.sending(*there))
            images = await dump_tree(home, request, self.helper, sink)
            for kind in home.kinds:
                images = kind.edit_images(images, move)
            await home.at("home-dumped")
            await send_images(session.link, images)
            await self.progress(MoveProgress("restore"))
            await home.at("home-prepared")
            streamed_bytes = await until_at_barrier(home, session, dispatcher, last_pass.planned_bytes)
        for kind in home.kinds:
            kind.verify(move)
        resident_bytes = sum(one.facts.rss_bytes for one in home.tree.all_processes)
        return session.link.bytes_sent + (streamed_bytes or resident_bytes)


@dataclass
class FromHost:
    """A BodySource that has the previous host, which `old` reads, dump the body.  Its memory does not pass home."""

    home: HomeState
    old: HomeDispatcher
    progress: Progress

    async def make(self, move: Move, session: HostSession, dispatcher: HomeDispatcher) -> int:
        assert move.source is not None
        home, target = self.home, session.destination
        await self.progress(MoveProgress("copy"))
        for kind in home.kinds:
            await kind.settle(move)
        move.source.link.post(
            SendOn(
                address=target.address,
                port=session.pages_port,
                node=target.node,
                migration_id=session.migration_id,
                token=session.token,
                streamed=session.streamed,
            )
        )
        dumped, images = await home.cancellation.during(receive_dumped(self.old, PAGES_TIMEOUT_S))
        move.dumped = dumped
        for kind in home.kinds:
            images = kind.edit_images(images, move)
        prepare = preparation(home, move)
        await self.progress(MoveProgress("restore"))
        await session.link.send(prepare)
        await send_images(session.link, images)
        streamed_bytes = await until_at_barrier(home, session, dispatcher, dumped.memory_bytes)
        for kind in home.kinds:
            kind.verify(move)
        return sum(map(len, images.values())) + (streamed_bytes or home.usage.rss_bytes)


async def receive_dumped(dispatcher: HomeDispatcher, timeout_s: float) -> tuple[Dumped, dict[str, bytes]]:
    """Receive the guest's answer to SendOn, and the images that precede it.

    `timeout_s` applies to each message.  Raises what `HomeDispatcher.next_answer` raises.
    """
    images: dict[str, list[bytes]] = {}
    while not isinstance(answer := await dispatcher.next_answer(timeout_s), Dumped):
        if isinstance(answer, Images):
            for name, data in answer.images.items():
                images.setdefault(name, []).append(data)
    return answer, {name: b"".join(parts) for name, parts in images.items()}
