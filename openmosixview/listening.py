"""The listening port of the view and of the metrics server: its socket, TLS, and the limits for strangers.

A connection is a stranger's until it has made a request with a session. A stranger gets one request per connection, and
a deadline for it. Beyond the limits the oldest stranger is dropped, not the newest: on loopback all users share one
address, and silent connections must not lock out the owner.
"""

import asyncio
import contextlib
import logging
import signal
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path

from aiohttp import web
from aiohttp.http import HttpProcessingError

from omprotocol.errors import EXIT_FAILED, EXIT_USAGE, MosixError
from omprotocol.timeouts import scaled
from openmosixview.guard import Handler

log = logging.getLogger(__name__)

STRANGERS_IN_ALL = 256
STRANGERS_PER_ADDRESS = 64
REQUEST_S = scaled(10.0)
"""The time for a stranger's TLS handshake and request headers."""
ANSWER_S = scaled(60.0)
"""The time in which a stranger's request must then be answered, and the answer read."""
NO_DESCRIPTOR_PAUSE_S = 0.2


def is_loopback(address: str) -> bool:
    """Whether only this machine can reach `address`. Raises MosixError `usage` if it is not an address."""
    try:
        return ip_address(address).is_loopback
    except ValueError:
        raise MosixError("usage", f"--listen: {address!r} is not an address", EXIT_USAGE) from None


def tls_context(certificate: Path | None, private_key: Path | None) -> ssl.SSLContext | None:
    """The server's context, or None without a certificate. Raises MosixError `tls`."""
    if certificate is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(certificate, private_key)
    except (OSError, ssl.SSLError) as error:
        raise MosixError("tls", f"The certificate cannot be used: {error}.", EXIT_FAILED) from None
    return context


def listen(address: str, ports: Sequence[int]) -> socket.socket:
    """Listen on the first of `ports` that is free. Raises MosixError `listen`."""
    failure = OSError("no port")
    for port in ports:
        listener = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((address, port))
            listener.listen(STRANGERS_IN_ALL)
            listener.setblocking(False)
            return listener
        except (OSError, OverflowError) as error:
            listener.close()
            failure = error if isinstance(error, OSError) else OSError(str(error))
    raise MosixError("listen", f"Cannot listen on {address}: {failure.strerror or failure}.", EXIT_FAILED)


def base_address(listener: socket.socket, tls: ssl.SSLContext | None, name: str = "") -> str:
    """The URL of the server, with the host name `name` or else with its address."""
    host, port = listener.getsockname()[:2]
    host = name or (f"[{host}]" if ":" in host else host)
    return f"{'https' if tls else 'http'}://{host}:{port}"


def set_by_signals() -> asyncio.Event:
    """An event that SIGTERM, SIGINT and SIGHUP set."""
    ended = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, ended.set)
    return ended


@contextlib.asynccontextmanager
async def serving(
    app: web.Application,
    listener: socket.socket,
    tls: ssl.SSLContext | None,
    close_s: float,
    is_known: Callable[[web.Request], bool] = lambda _request: False,
) -> AsyncIterator[None]:
    """Serve `app` on `listener`. `is_known` says whether a request has a session.

    At the end the listener is closed at once, and requests in progress get `close_s` to finish.
    """
    strangers = _Strangers(is_known)
    app.middlewares.insert(0, strangers.middleware)
    log.addFilter(_is_not_about_bad_http)
    runner = web.AppRunner(app, access_log=None, logger=log, shutdown_timeout=close_s)
    await runner.setup()
    assert runner.server is not None
    accepting = asyncio.create_task(_accept_forever(listener, tls, runner.server, strangers), name="accept")
    try:
        yield
    finally:
        accepting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await accepting
        listener.close()
        await runner.cleanup()


async def _accept_forever(
    listener: socket.socket, tls: ssl.SSLContext | None, server: web.Server, strangers: _Strangers
) -> None:
    loop = asyncio.get_running_loop()

    async def hand_over(connection: socket.socket) -> None:
        with contextlib.suppress(OSError):  # the handshake has failed, and the transport has closed the socket
            await loop.connect_accepted_socket(server, connection, ssl=tls)

    async with asyncio.TaskGroup() as handshakes:
        while True:
            try:
                connection, (address, *_) = await loop.sock_accept(listener)
            except OSError as error:
                log.warning("cannot accept a connection: %s", error.strerror)
                await asyncio.sleep(NO_DESCRIPTOR_PAUSE_S)
                continue
            strangers.add(connection, address)
            handshakes.create_task(hand_over(connection))
            await asyncio.sleep(0)  # under a flood `sock_accept` never waits, and nothing else would run


def _is_not_about_bad_http(record: logging.LogRecord) -> bool:
    """The client gets status 400. A traceback for each such request would let a stranger fill the terminal."""
    return not (record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | web.RequestPayloadError))


@dataclass
class _Stranger:
    connection: socket.socket
    address: str
    deadline: asyncio.TimerHandle


class _Strangers:
    """The connections that have shown no session, by descriptor, oldest first."""

    def __init__(self, is_known: Callable[[web.Request], bool]) -> None:
        self._is_known = is_known
        self._open: dict[int, _Stranger] = {}

    def add(self, connection: socket.socket, address: str) -> None:
        for closed in [fd for fd, one in self._open.items() if one.connection.fileno() < 0]:
            self._forget(closed)
        alike = [fd for fd, one in self._open.items() if one.address == address]
        if len(alike) >= STRANGERS_PER_ADDRESS:
            self._drop(alike[0])
        elif len(self._open) >= STRANGERS_IN_ALL:
            self._drop(next(iter(self._open)))
        fd = connection.fileno()
        self._open[fd] = _Stranger(connection, address, self._drop_after(REQUEST_S, fd))

    @web.middleware
    async def middleware(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        connection = request.get_extra_info("socket")
        fd = connection.fileno() if connection is not None else -1
        if fd in self._open and self._is_known(request):
            self._forget(fd)
        if fd not in self._open:
            return await handler(request)
        self._open[fd].deadline.cancel()
        self._open[fd].deadline = self._drop_after(ANSWER_S, fd)
        try:
            response = await handler(request)
        except web.HTTPException as error:
            error.force_close()
            raise
        response.force_close()
        return response

    def _drop_after(self, delay_s: float, fd: int) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(delay_s, self._drop, fd)

    def _drop(self, fd: int) -> None:
        """The transport owns the socket. It sees the end of the stream, in whatever state it is, and closes it."""
        with contextlib.suppress(OSError):  # it has ended already
            self._forget(fd).shutdown(socket.SHUT_RDWR)

    def _forget(self, fd: int) -> socket.socket:
        stranger = self._open.pop(fd)
        stranger.deadline.cancel()
        return stranger.connection
