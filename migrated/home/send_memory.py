"""Sends a process's memory to the host, by the page stream (`migrated.memory.stream`) or through CRIU's page server.

The page stream reads directly from the frozen original.  A dump cannot leave shared or locked memory in the process, so
a process with much of it uses the page server; otherwise home would have to store a copy.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future

from migrated.core.compatibility import PROTOCOL
from migrated.core.deleted_suffix import DELETED
from migrated.criu.dump import DumpRequest, run_dump
from migrated.criu.prefork import PreforkedHelper
from migrated.home.state import HomeState, HostSession
from migrated.images.image import images_of
from migrated.images.pagemap import Run, take_lazy_pages, without
from migrated.linux.fork_child import Child, fork_child
from migrated.memory.stream import STREAMS, StreamBroken, send_memory, stream_keys
from migrated.probe.maps import read_mappings
from migrated.probe.pagemap import own_pages
from migrated.probe.status import ProcessFacts
from migrated.wire.fault_points import fault_point, fault_point_blocking
from migrated.wire.messages import Hello, Images
from migrated.wire.tls_streams import CONNECT_TIMEOUT_S, dial, join
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

PAGES_TIMEOUT_S = scaled(120.0)
_PART_BYTES = 64 << 10
_LARGE_BYTES = 4 << 20


async def dump_leaving_memory(
    shim: HomeState, session: HostSession, request: DumpRequest, helper: PreforkedHelper
) -> list[Run]:
    """Dump the process, send the few pages that are in the images, and return where the others are.

    Raises MosixError, OSError, ValueError.
    """
    ours, theirs = socket.socketpair()
    with ours, theirs:
        request.page_server_fd, request.leave_memory = ours.fileno(), True
        dumping = asyncio.create_task(asyncio.to_thread(run_dump, request, helper))
        await fault_point(shim.spec.run_dir, "home-pages")
        theirs.close()
        await dumping
    changed = [
        (one.start, one.end - one.start)
        for one in read_mappings(request.pid)
        # Mappings that only look like files, such as huge pages, have a different kind of pages.
        if one.is_file and not one.is_shared and one.flags[1] == "w" and not one.name.endswith(DELETED)
    ]
    memory = take_lazy_pages(request.images_dir, request.pid, changed)
    for path in images_of(request.images_dir, "pages-"):
        with path.open("rb") as image:
            while data := image.read(_PART_BYTES):
                await session.link.send(Images({path.name: data}, are_complete=False))
        path.unlink()
    return memory


@contextlib.asynccontextmanager
async def streaming_memory(
    session: HostSession, pid: int, early: list[Run]
) -> AsyncIterator[Callable[[list[Run]], None]]:
    """Stream the memory of the frozen process while the context is open.

    The ranges `early` are sent at once.  Yields a function that takes the ranges found by the dump, and sends the rest.
    """
    remaining: Future[list[Run]] = Future()
    if not session.streamed:
        yield remaining.set_result
        return
    place = (session.destination.address, session.pages_port)
    keys = stream_keys(session.token, session.migration_id)
    streams: list[socket.socket] = []
    over = threading.Event()

    def memory() -> Iterator[Run]:
        yield from early
        yield from without(remaining.result(), early)

    def send(number: int) -> None:
        if not early:
            remaining.result()  # do not connect before there is data to send
        with socket.create_connection(place, CONNECT_TIMEOUT_S) as stream:
            streams.append(stream)
            if over.is_set():
                return
            stream.settimeout(None)
            send_memory(stream, keys, number, pid, memory())

    sending = asyncio.gather(*(asyncio.to_thread(send, number) for number in range(STREAMS)), return_exceptions=True)
    try:
        yield remaining.set_result
    finally:  # the copy is complete or abandoned; the host notices and reports any error of the streams
        over.set()
        if not remaining.done():
            remaining.set_exception(StreamBroken("there is no dump"))
        for stream in streams:
            with contextlib.suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)
        await sending


def early_ranges(facts: ProcessFacts) -> list[Run]:
    """Large anonymous ranges that can be sent during the dump: CRIU temporarily changes only executable memory.

    Mappings far larger than the resident size are skipped, since walking their page tables would prolong the freeze.
    """
    plain, room = [], 2 * facts.rss_bytes
    for one in read_mappings(facts.pid):
        size = one.end - one.start
        if one.flags == "rw-p" and one.name in ("", "[heap]") and not one.is_file and _LARGE_BYTES <= size <= room:
            plain.append(one)
            room -= size
    with open(f"/proc/{facts.pid}/pagemap", "rb", buffering=0) as pagemap:
        return [(start, end - start) for one in plain for start, end in own_pages(pagemap.fileno(), one)]


async def dump_with_memory(
    shim: HomeState, session: HostSession, request: DumpRequest, helper: PreforkedHelper
) -> None:
    """Dump the process with all of its memory going to the guest's node.  Raises MosixError, TimeoutError."""
    ours, theirs = socket.socketpair()
    pages = _stream_pages(shim, session, theirs)
    try:
        request.page_server_fd = ours.fileno()
        await asyncio.to_thread(run_dump, request, helper)
        ours.close()
        if await pages.wait(PAGES_TIMEOUT_S) != 0:
            raise MosixError(
                "pages-lost",
                f"The memory of process {shim.pid} did not reach the other node; it goes on at home.",
            )
    finally:
        ours.close()
        pages.kill()


def _stream_pages(shim: HomeState, session: HostSession, local: socket.socket) -> Child:
    """Fork the process that forwards CRIU's page server traffic from `local` to the host.  Closes `local` here."""
    destination = session.destination
    hello = Hello(migration_id=session.migration_id, token=session.token, protocol=PROTOCOL)

    def carry() -> int:
        fault_point_blocking(shim.spec.run_dir, "home-pages")
        remote = dial(destination.address, session.pages_port, shim.identity, destination.node, hello)
        join(local, remote)
        remote.close()
        return 0

    child = fork_child("pages", {local.fileno()}, carry)
    local.close()
    return child
