"""The daemon's event loop."""

import asyncio
import logging
from typing import Any

import uvloop

log = logging.getLogger(__name__)


def new_event_loop() -> asyncio.AbstractEventLoop:
    """A loop of uvloop that does not report an abandoned TLS handshake as an error."""
    loop = uvloop.new_event_loop()
    loop.set_exception_handler(_report)
    return loop


def _report(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    # If a connect is cancelled just as the peer's handshake arrives, uvloop closes the socket and then tries to finish
    # the handshake on it.  The caller has got its timeout by then.
    is_tls = context["message"] == "Fatal error on SSL protocol"
    if is_tls and str(context.get("exception")).endswith("the handler is closed"):
        log.debug("peer.handshake_abandoned")
    else:
        loop.default_exception_handler(context)
