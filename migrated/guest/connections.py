"""The host's ends of the connections with home: its ports, the link, and the FUSE proxy's stream.

When a connection breaks, the host waits for home to reconnect, unless home has given the guest up.  Only home's daemon
can confirm that.  While it does not answer, the guest waits for up to its grace time.
"""

import asyncio
import contextlib
import errno
import json
import logging
import os
import signal
import socket
import ssl
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from migrated.guest.root import GuestRoot
from migrated.jail.guest_records import GuestSpec
from migrated.linux.fork_child import fork_child
from migrated.linux.poll import readable, until_readable
from migrated.linux.private_uid import swap_of
from migrated.linux.resumable_stream import ResumableStream, StreamLost
from migrated.linux.spawn import answer_daemon
from migrated.linux.syscalls import set_parent_death_signal
from migrated.mfs.client.cached_reads import CachedReads
from migrated.mfs.client.connection import ProxyEndReason
from migrated.mfs.client.file_cache import FileCache
from migrated.mfs.client.held_requests import HeldRequests
from migrated.mfs.client.host_copies import HostCopies
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.job_numbers import JobNumbers
from migrated.mfs.client.job_roots import JobRoots
from migrated.mfs.client.proxy import run_proxy
from migrated.mfs.client.uid_swap import swapping_uids
from migrated.mfs.protocol.content_digests import DigestTable
from migrated.mfs.protocol.request_order import RequestOrder
from migrated.mfs.protocol.sequence import Order
from migrated.wire.connection import Connection, serve
from migrated.wire.link import Link, has_expected_hello, peers_count
from migrated.wire.messages import Hello
from migrated.wire.screened_listener import ADMIT_S, BACKLOG, RECHECK_S, ScreenedListener, screened
from migrated.wire.tls_streams import answer, notice_outages, pauses, tune
from omprotocol.errors import MosixError, PeerUnreachable
from omprotocol.paths import Paths
from omprotocol.peer import call
from omprotocol.timeouts import scaled
from omprotocol.whereabouts import Whereabouts, locate

_log = logging.getLogger(__name__)
_ASK_TIMEOUT_S = scaled(1.5)
"""The timeout of a request to home's daemon.  Shorter than the shim's wait for its FUSE proxy to stop."""
_PROXY_PAUSE_S = 0.5
"""The delay before the FUSE proxy first asks home.  When a guest ends normally, the proxy is stopped sooner."""
GIVEN_UP = "home has given the guest up"
CONNECT_TIMEOUT_S = scaled(30.0)


class Listeners(NamedTuple):
    """The ports of one shim."""

    control: ScreenedListener
    pages: ScreenedListener
    files: ScreenedListener


def open_ports(spec: GuestSpec) -> Listeners:
    """Listen on three free ports, and tell the daemon which.  Raises MosixError when all are taken."""
    listeners = Listeners(*(_listen(spec.address, spec.ports) for _ in Listeners._fields))
    answer_daemon(json.dumps({name: one.getsockname()[1] for name, one in listeners._asdict().items()}))
    return listeners


def hello_of(spec: GuestSpec) -> Hello:
    """The first message of every connection of this guest."""
    return Hello(migration_id=spec.migration_id, token=spec.token, protocol=spec.protocol)


def fork_fuse_proxy(
    spec: GuestSpec, listener: ScreenedListener, jobs: JobNumbers | None = None
) -> tuple[GuestRoot, Order]:
    """Fork the process that accepts home's file server and serves the root.  Returns that, and its progress."""
    device = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    mounted, tell_mounted = os.pipe()
    order = RequestOrder()
    held, roots = HeldRequests(), JobRoots()
    keep = {listener.fileno(), device, mounted, *order.for_proxy, held.proxys_end.fileno()}
    run = partial(_run_fuse_proxy, spec, listener, device, mounted, order, jobs, held, roots)
    proxy = fork_child("files", keep, run)
    os.close(mounted)
    os.close(order.tell)
    return GuestRoot(device, proxy, tell_mounted, jobs=jobs, held=held, roots=roots), order


@contextlib.asynccontextmanager
async def accepting_home(
    spec: GuestSpec, listener: ScreenedListener, order: Order | None
) -> AsyncIterator[Link | None]:
    """Yield the link once home has connected, or None if it does not come.  Later connections resume that link."""
    first: asyncio.Future[Link] = asyncio.get_running_loop().create_future()
    hello = hello_of(spec)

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

    server = await serve(listener, spec.identity, accepted)
    try:
        if (await asyncio.wait({first}, timeout=CONNECT_TIMEOUT_S))[0]:
            yield first.result()
        else:
            _log.warning("guest.home_never_came", extra={"home": spec.home, "pid": spec.pid})
            first.cancel()
            yield None
    finally:
        server.close()


async def admit_strays(pages: ScreenedListener, may_admit: Callable[[], bool] = lambda: True) -> None:
    """Keep the queue of the pages port empty between transfers, so that home can always connect to it."""
    while True:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ADMIT_S):
                await until_readable(pages.fileno())
        if may_admit():
            pages.admit()
        await asyncio.sleep(RECHECK_S)


async def until_given_up(spec: GuestSpec) -> str:
    """Return when home says that it no longer wants the guest.  Cancelled when home has connected again."""
    waits = pauses()
    while True:
        await asyncio.sleep(next(waits))
        if await _is_given_up(spec):
            return GIVEN_UP


def _accept_reconnection(spec: GuestSpec, hello: Hello, listener: socket.socket, stop_fd: int) -> ssl.SSLSocket:
    """In the FUSE proxy: block until the file server reconnects.  Raises StreamLost, also if `stop_fd` is readable."""
    end_s = time.monotonic() + spec.silence_s
    waits = pauses(_PROXY_PAUSE_S)
    ask_at_s = time.monotonic() + next(waits)
    with screened(listener) as port, port.alone():
        while not readable([stop_fd], 0) and time.monotonic() <= end_s:
            with contextlib.suppress(PeerUnreachable):  # not yet
                return notice_outages(answer(port, spec.identity, spec.home, hello, 0.0))
            if time.monotonic() >= ask_at_s:
                if asyncio.run(_is_given_up(spec)):
                    break
                ask_at_s = time.monotonic() + next(waits)
            readable([stop_fd, *(one.fileno() for one in port.watched)], RECHECK_S)
    raise StreamLost("home did not connect again")


async def _is_given_up(spec: GuestSpec) -> bool:
    args = {"pid": spec.pid, "migration_id": spec.migration_id, "node_id": spec.home_id}
    home, address = locate(spec.home_id, Whereabouts(spec.home, spec.home_address))
    try:
        said = await call(address, spec.home_port, spec.identity, home, "guest-wanted", args, _ASK_TIMEOUT_S)
    except MosixError as error:
        _log.debug("guest.home_unreachable", extra={"pid": spec.pid, "why": error.message})
        return False
    return said.get("wanted") is False


def _run_fuse_proxy(
    spec: GuestSpec,
    listener: ScreenedListener,
    fuse_fd: int,
    mounted: int,
    order: Order,
    jobs: JobNumbers | None,
    held: HeldRequests,
    roots: JobRoots,
) -> int:
    hello = hello_of(spec)
    connection = answer(listener, spec.identity, spec.home, hello, CONNECT_TIMEOUT_S)
    stream = ResumableStream(
        notice_outages(connection), partial(_accept_reconnection, spec, hello, listener, mounted), leads=False
    )
    if not os.read(mounted, 1):
        return 0
    set_parent_death_signal(signal.SIGCONT)  # not SIGKILL: on EOF of the pipe it frees blocked callers and exits
    listener.admit_in_background()
    paths = Paths(run_dir=Path(spec.run_dir), state_dir=Path(spec.state_dir))
    copies = HostCopies(DigestTable(paths.run_dir))
    cached = CachedReads(FileCache(paths, f"{spec.home_id or spec.home} {spec.uid}"))
    jail = JailParts(copies, cached, jobs, roots, held)
    with swapping_uids(fuse_fd, swap_of(spec.uid, spec.private_uid)):
        end = run_proxy(fuse_fd, stream, mounted, stall_s=spec.silence_s, order=order, jail=jail)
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
