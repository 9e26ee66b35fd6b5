"""The sinks that send a dump's memory to a host, by the page stream (`migrated.memory`) or CRIU's page server.

The page stream reads directly from the originals.  A dump cannot leave shared or locked memory in a process, so a tree
with much of it uses the page server; otherwise home would have to store a copy.
"""

import asyncio
import socket
from dataclasses import dataclass
from pathlib import Path

from migrated.core.compatibility import PROTOCOL
from migrated.criu.dump import DumpRequest
from migrated.home.bodies.dump import RunDump
from migrated.home.state import HomeState, HostSession
from migrated.images.image import images_of
from migrated.linux.fork_child import Child, fork_child
from migrated.memory.last_pass import LastPass
from migrated.probe.progress import STALL_S, unless_stalled
from migrated.wire.fault_points import fault_point_blocking
from migrated.wire.messages import Hello, ImageFiles
from migrated.wire.tls_streams import dial, join
from omprotocol.errors import MosixError

_PART_BYTES = 64 << 10


@dataclass
class ToPageStream:
    """A DumpSink that sends the few pages that are in the images, and leaves the others to `last_pass`."""

    home: HomeState
    session: HostSession
    last_pass: LastPass

    async def receive(self, request: DumpRequest, run: RunDump) -> None:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            request.page_server_fd, request.leave_memory = ours.fileno(), True
            request.unscanned = self.last_pass.unscanned()
            dumping = asyncio.create_task(run())
            await self.home.at("home-pages")
            theirs.close()
            await dumping
        self.last_pass.plan(Path(request.images_dir))
        for path in images_of(request.images_dir, "pages-"):
            with path.open("rb") as image:
                while data := image.read(_PART_BYTES):
                    async with unless_stalled():
                        await self.session.link.send(ImageFiles({path.name: data}, are_complete=False))
            path.write_bytes(b"")  # sent with the other images: the file must exist even if it is empty


@dataclass
class ToPageServer:
    """A DumpSink that has CRIU send all of the memory to the host's page server."""

    home: HomeState
    session: HostSession

    async def receive(self, request: DumpRequest, run: RunDump) -> None:
        ours, theirs = socket.socketpair()
        pages = _stream_pages(self.home, self.session, theirs)
        try:
            request.page_server_fd = ours.fileno()
            await run()
            ours.close()
            if await pages.wait(STALL_S) != 0:
                raise MosixError(
                    "pages-lost",
                    f"The memory of process {self.home.pid} did not reach the other node; it goes on at home.",
                )
        finally:
            ours.close()
            pages.kill()


def _stream_pages(home: HomeState, session: HostSession, local: socket.socket) -> Child:
    """Fork the process that forwards CRIU's page server traffic from `local` to the host.  Closes `local` here."""
    destination = session.destination
    hello = Hello(migration_id=session.migration_id, token=session.token, protocol=PROTOCOL)

    def carry() -> int:
        fault_point_blocking(home.spec.run_dir, "home-pages")
        remote = dial(destination.address, session.pages_port, home.identity, destination.node, hello)
        join(local, remote)
        remote.close()
        return 0

    child = fork_child("pages", {local.fileno()}, carry)
    local.close()
    return child
