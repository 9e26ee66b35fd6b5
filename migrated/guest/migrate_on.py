"""Migrate on, on the old host: the sinks that send a dump's pages to the next host, and its images to home."""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

from migrated.guest.covers.kernel_mounts import open_cover_reason
from migrated.guest.dump import PageRoute, SaveSink
from migrated.guest.state import GuestState
from migrated.linux.fork_child import fork_child
from migrated.memory.last_pass import LastPass
from migrated.memory.rounds import Precopy
from migrated.probe.progress import STALL_S
from migrated.resources.interface.errors import Stays
from migrated.survey.transient_states import acquired_reason
from migrated.wire.image_transfer import send_images
from migrated.wire.messages import Dumped, Hello, SendOn
from migrated.wire.tls_streams import dial, join
from omprotocol.errors import MosixError


def sink_for(order: SendOn, guest: GuestState, precopy: Precopy) -> SaveSink:
    """The sink that carries out `order`.  `precopy`: what the rounds have sent."""
    return _StreamSink(order, guest, precopy) if order.streamed else _PageServerSink(order, guest)


class _OnwardSink(SaveSink):
    def __init__(self, order: SendOn, guest: GuestState) -> None:
        self._order = order
        self._guest = guest

    def check(self) -> None:
        guest = self._guest
        if why := acquired_reason(guest.jail.pids(), os.getsid(guest.body)):
            raise Stays(why)
        if why := open_cover_reason(guest.jail.pids()):
            raise Stays(why)

    async def write_images(self, images: Mapping[str, bytes]) -> None:
        await send_images(self._guest.link, images)


class _StreamSink(_OnwardSink):
    """Leaves the memory in the tree, and sends it after the dump as the last pass of the page stream."""

    def __init__(self, order: SendOn, guest: GuestState, precopy: Precopy) -> None:
        super().__init__(order, guest)
        self._precopy = precopy
        self._sending: asyncio.Task[None] | None = None

    @contextlib.asynccontextmanager
    async def taking_pages(self, images: Path, dumped: Dumped) -> AsyncIterator[PageRoute]:
        last_pass = LastPass(self._guest.pids_by_name(), self._precopy)
        ours, theirs = socket.socketpair()
        theirs.close()  # CRIU then serves no page requests
        yield PageRoute(ours, last_pass.unscanned())
        last_pass.plan(images)
        self._sending = asyncio.create_task(self._send(last_pass), name="last pass")
        dumped.memory_bytes = last_pass.planned_bytes
        await last_pass.connected()

    async def _send(self, last_pass: LastPass) -> None:
        order = self._order
        async with last_pass.sending(order.address, order.port, order.token, may_compress=order.may_compress):
            await asyncio.Event().wait()

    def close(self) -> None:
        if self._sending is not None:
            self._sending.cancel()


class _PageServerSink(_OnwardSink):
    """Has a child of this shim carry CRIU's pages to the page server of the next host."""

    @contextlib.asynccontextmanager
    async def taking_pages(self, images: Path, dumped: Dumped) -> AsyncIterator[PageRoute]:
        order, spec = self._order, self._guest.spec
        local, remote_end = socket.socketpair()
        hello = Hello(migration_id=order.migration_id, token=order.token, protocol=spec.protocol)

        def carry() -> int:
            remote = dial(order.address, order.port, spec.identity, order.node, hello)
            join(remote_end, remote)
            remote.close()
            return 0

        child = fork_child("pages", {remote_end.fileno()}, carry)
        remote_end.close()
        try:
            yield PageRoute(local)
            if await child.wait(STALL_S) != 0:
                raise MosixError("pages-lost", "its memory did not reach the other node")
        finally:
            child.kill()
