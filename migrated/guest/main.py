"""Entry point of a guest shim: `python -m migrated.guest.main`, with a GuestSpec as JSON on standard input.

Opens three listeners on this node's cluster address (control, pages, files) and prints their ports as one JSON line.
Then it receives any rounds of pre-copy, forks the jail's init, the page receiver and the FUSE proxy, and serves the
guest until that is gone.  The outcome stays in the run directory, where the daemon reads it for home's `guest-fate`.
"""

from __future__ import annotations

import asyncio
import errno
import json
import logging
import os
import shutil
import signal
import socket
import sys
import time
from functools import partial
from pathlib import Path

import msgspec

from migrated.core.compatibility import FIRST_PROTOCOL
from migrated.criu.page_server import start_page_server
from migrated.guest.reconnect import accept_reconnection
from migrated.guest.restore import CriuBodyMaker
from migrated.guest.root import GuestRoot
from migrated.guest.shim import GuestShim
from migrated.guest.state import GuestState
from migrated.jail.guest_records import GuestSpec, write_guest
from migrated.jail.init_process import InitProcess
from migrated.linux.fork_child import Child, fork_child
from migrated.linux.poll import readable, until_readable
from migrated.linux.process_title import set_title
from migrated.linux.resumable_stream import ResumableStream, Stream
from migrated.linux.spawn import answer_daemon
from migrated.linux.syscalls import set_parent_death_signal
from migrated.linux.syslog import log_to_syslog
from migrated.memory.receive import Memory, MemoryFromImages, StreamedMemory
from migrated.memory.rounds import ROUNDS
from migrated.memory.stream import PageStream
from migrated.mfs.client.connection import ProxyEndReason
from migrated.mfs.client.proxy import run_proxy
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Order
from migrated.wire.connection import Connection, serve
from migrated.wire.link import Link, has_expected_hello, peers_count
from migrated.wire.messages import Hello
from migrated.wire.screened_listener import BACKLOG, RECHECK_S, ScreenedListener
from migrated.wire.tls_streams import answer, is_handshake_with, join, notice_outages, tune
from omprotocol.certificates import Identity, server_context
from omprotocol.errors import MosixError
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
CONNECT_TIMEOUT_S = scaled(30.0)
PAGES_TIMEOUT_S = scaled(120.0)
NEVER_RAN, RAN = "never-ran", "ran"


def main() -> int:
    """Run one guest shim to its end."""
    spec = msgspec.json.decode(sys.stdin.buffer.read(), type=GuestSpec)
    set_title("guest", f"for PID {spec.pid} of node {spec.home}")
    for signo in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(signo, _ignore_signal)  # not SIG_IGN: CRIU would inherit it, and it needs SIGTERM
    os.umask(0o077)
    log_to_syslog("omdiscd-guest")
    directory = Path(spec.run_dir) / "guests" / spec.migration_id
    (directory / "images").mkdir(mode=0o700, parents=True)
    listeners = {name: _listen(spec.address, spec.ports) for name in ("control", "pages", "files")}
    answer_daemon(json.dumps({name: listener.getsockname()[1] for name, listener in listeners.items()}))
    init = _fork_init()
    hello = Hello(migration_id=spec.migration_id, token=spec.token, protocol=spec.protocol)
    try:
        write_guest(directory, spec, os.getpid(), 0)
        _host(spec, hello, listeners, directory, init)
    finally:
        fate = RAN if (directory / "ran").exists() else NEVER_RAN
        directory.with_suffix(".fate").write_text(fate)
        shutil.rmtree(directory, ignore_errors=True)
    return 0


def _host(
    spec: GuestSpec, hello: Hello, listeners: dict[str, ScreenedListener], directory: Path, init: InitProcess | None
) -> None:
    """Receive the rounds of pre-copy, fork the helpers, and serve the guest."""
    identity, pages = spec.identity, listeners["pages"]
    server_context(identity)  # cached before the forks, so that the children inherit it
    memory: Memory
    if spec.streamed:
        memory = StreamedMemory(pages, spec.token)
        if spec.may_precopy and not _receive_rounds(spec, memory, listeners["control"], pages):
            if init is not None:
                init.dismiss()
            return
    else:
        receive = partial(_receive_pages, spec, identity, hello, pages, directory)
        memory = MemoryFromImages(fork_child("pages", {pages.fileno()}, receive))
    fuse_fd = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC) if spec.root == "mfs" else None
    proxy: Child | None = None
    tell_mounted = -1
    order: Order | None = None
    if fuse_fd is not None:
        files, fuse = listeners["files"], fuse_fd
        mounted, tell_mounted = os.pipe()
        order = writes = RequestOrder()
        keep = {files.fileno(), fuse, mounted, *writes.for_proxy}
        proxy = fork_child("files", keep, lambda: _run_fuse_proxy(spec, identity, hello, files, fuse, mounted, writes))
        os.close(mounted)
        os.close(writes.tell)
    listeners["files"].close()
    files_of_home = GuestRoot(fuse_fd, proxy, tell_mounted, init=init)
    asyncio.run(_serve(spec, identity, hello, listeners, directory, files_of_home, memory, order))


def _receive_rounds(
    spec: GuestSpec, memory: StreamedMemory, control: ScreenedListener, pages: ScreenedListener
) -> bool:
    """Receive the rounds, unless home connects without any.  Returns False if the move has ended."""
    rounds, end_s = PageStream(spec.token, ROUNDS), time.monotonic() + CONNECT_TIMEOUT_S
    try:
        while control.find(partial(is_handshake_with, spec.node)) is None:
            if pages.find(rounds.is_greeting) is not None:
                memory.receive_rounds()
                break
            if time.monotonic() > end_s:
                raise TimeoutError("nothing came")
            readable([*control.watched, *pages.watched], RECHECK_S)
    except OSError as error:
        _log.info("guest.precopy_ended", extra={"pid": spec.pid, "home": spec.home, "why": str(error)})
        return False
    return True


async def _serve(
    spec: GuestSpec,
    identity: Identity,
    hello: Hello,
    listeners: dict[str, ScreenedListener],
    directory: Path,
    files: GuestRoot,
    memory: Memory,
    order: Order | None,
) -> None:
    first: asyncio.Future[Link] = asyncio.get_running_loop().create_future()

    async def accepted(connection: Connection) -> None:
        try:
            if not await has_expected_hello(connection, spec.home, hello) or first.cancelled():
                connection.abort()
                return
            tune(connection.socket)
            if first.done():
                first.result().resume(connection, await peers_count(connection))
            else:
                first.set_result(Link(connection, hello, order))
        except (MosixError, OSError) as error:
            _log.info("link.not_restored", extra={"pid": spec.pid, "why": str(error)})
            connection.abort()

    server = await serve(listeners["control"], identity, accepted)
    screening = asyncio.create_task(_admit_strays(listeners["pages"], memory), name="pages port")
    try:
        if (await asyncio.wait({first}, timeout=CONNECT_TIMEOUT_S))[0]:
            guest = GuestState(spec, first.result(), directory, files)
            await GuestShim(guest, CriuBodyMaker(guest, memory), listeners["pages"]).run()
        else:
            _log.warning("guest.home_never_came", extra={"home": spec.home, "pid": spec.pid})
            first.cancel()
            files.end()
            memory.end()
    finally:
        server.close()
        screening.cancel()
        await asyncio.wait([screening])


async def _admit_strays(pages: ScreenedListener, memory: Memory) -> None:
    """Keep the queue of the pages port empty between transfers, so that home can always connect to it."""
    while True:
        await until_readable(pages.fileno())
        if not isinstance(memory, MemoryFromImages) or memory.has_ended:  # until then its process accepts them
            pages.admit()
        await asyncio.sleep(RECHECK_S)


def _receive_pages(spec: GuestSpec, identity: Identity, hello: Hello, listener: socket.socket, directory: Path) -> int:
    stream = answer(listener, identity, spec.pages_from, hello, PAGES_TIMEOUT_S)
    ours, theirs = socket.socketpair()
    server = start_page_server(str(directory / "images"), theirs.fileno())
    theirs.close()
    join(ours, stream)
    ours.close()
    stream.close()
    try:
        server.wait(CONNECT_TIMEOUT_S)
    except MosixError as error:
        _log.warning("guest.pages_lost", extra={"pid": spec.pid, "why": str(error)})
        return 1
    return 0


def _run_fuse_proxy(
    spec: GuestSpec,
    identity: Identity,
    hello: Hello,
    listener: socket.socket,
    fuse_fd: int,
    mounted: int,
    order: Order,
) -> int:
    connection = answer(listener, identity, spec.home, hello, CONNECT_TIMEOUT_S)
    stream: Stream = connection
    if spec.protocol != FIRST_PROTOCOL:
        stream = ResumableStream(
            notice_outages(connection), partial(accept_reconnection, spec, hello, listener, mounted), leads=False
        )
    if not os.read(mounted, 1):
        return 0
    set_parent_death_signal(signal.SIGCONT)  # not SIGKILL: on EOF of the pipe it frees blocked callers and exits
    end = run_proxy(fuse_fd, stream, mounted, stall_s=spec.silence_s, order=order)
    is_usual = end.reason not in (
        ProxyEndReason.STALLED,
        ProxyEndReason.BROKEN,
    )  # home also disconnects when the process has left
    _log.log(
        logging.DEBUG if is_usual else logging.WARNING,
        "guest.files_end",
        extra={"pid": spec.pid, "why": end.reason.value, "requests": end.requests},
    )
    return 0


def _fork_init() -> InitProcess | None:
    try:
        return InitProcess()
    except OSError:
        return None  # `Jail.start` tries again, and then home learns the reason


def _listen(address: str, ports: tuple[int, int]) -> ScreenedListener:
    """A listener on a free port of the range.  Raises MosixError when all are taken."""
    first, last = ports
    start = os.getpid() % (last - first + 1)
    for step in range(last - first + 1):
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # connections of earlier guests may linger
        try:
            listener.bind((address, first + (start + step) % (last - first + 1)))
            listener.listen(BACKLOG)
        except OSError as error:
            listener.close()
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            return ScreenedListener(listener.detach())
    raise MosixError("no-port", f"All TCP ports from {first} to {last} are taken by guests.")


def _ignore_signal(_signo: int, _frame: object) -> None:
    """Ignore a termination signal: a shim lives as long as its process needs it."""


if __name__ == "__main__":
    sys.exit(main())
