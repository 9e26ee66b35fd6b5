"""The host's side of a broken connection: wait for home to reconnect, unless home has given the guest up.

Only home's daemon can confirm that.  While it does not answer, the guest waits for up to its grace time.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
import time

from migrated.jail.guest_records import GuestSpec
from migrated.linux.poll import readable
from migrated.linux.resumable_stream import StreamLost
from migrated.wire.messages import Hello
from migrated.wire.screened_listener import RECHECK_S, screened
from migrated.wire.tls_streams import answer, notice_outages, pauses
from omprotocol.errors import MosixError, PeerUnreachable
from omprotocol.peer import call
from omprotocol.timeouts import scaled

_log = logging.getLogger(__name__)
_ASK_TIMEOUT_S = scaled(1.5)
"""The timeout of a request to home's daemon.  Shorter than the shim's wait for its FUSE proxy to stop."""
_PROXY_PAUSE_S = 0.5
"""The delay before the FUSE proxy first asks home.  When a guest ends normally, the proxy is stopped sooner."""
GIVEN_UP = "home has given the guest up"


async def until_given_up(spec: GuestSpec) -> str:
    """Return when home says that it no longer wants the guest.  Cancelled when home has connected again."""
    waits = pauses()
    while True:
        await asyncio.sleep(next(waits))
        if await _is_given_up(spec):
            return GIVEN_UP


def accept_reconnection(spec: GuestSpec, hello: Hello, listener: socket.socket, stop_fd: int) -> ssl.SSLSocket:
    """In the FUSE proxy: block until the file server reconnects.  Raises StreamLost, also if `stop_fd` is readable."""
    end_s = time.monotonic() + spec.silence_s
    waits = pauses(_PROXY_PAUSE_S)
    ask_at_s = time.monotonic() + next(waits)
    with screened(listener) as port:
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
    args = {"pid": spec.pid, "migration_id": spec.migration_id}
    try:
        said = await call(
            spec.home_address, spec.home_port, spec.identity, spec.home, "guest-wanted", args, _ASK_TIMEOUT_S
        )
    except MosixError as error:
        _log.debug("guest.home_unreachable", extra={"pid": spec.pid, "why": error.message})
        return False
    return said.get("wanted") is False
