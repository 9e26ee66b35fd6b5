"""The client of the peer protocol: calls a verb on another node, one request and one answer over TLS.

One timeout covers the whole call, from connecting to the last byte. There are no retries, because only the caller knows
whether a verb is idempotent.
"""

import asyncio
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from omprotocol.certificates import Identity, client_context, node_name
from omprotocol.errors import (
    EXIT_NOT_FOUND,
    EXIT_REFUSED,
    EXIT_TIMEOUT,
    MosixError,
    PeerRefused,
    PeerUnreachable,
)
from omprotocol.frames import FRAME_LIMIT_BYTES, encode_frame, read_frame
from omprotocol.reason import Reason
from omprotocol.timeouts import scaled

PROTOCOL_VERSION = 1
Progress = Callable[[dict[str, Any]], Awaitable[None]]
OnConnect = Callable[[socket.socket], None]

OTHER_NODE, OTHER_KEY = Reason("is another node", "other-node"), Reason("has another cluster key", "other-key")
"""The causes of the error "peer-stranger"."""
_HOSTNAME_MISMATCH = 62  # OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH


async def no_progress(_report: object) -> None:
    """Take the progress reports of work that nobody follows."""


async def call(
    address: str,
    port: int,
    identity: Identity,
    node: int,
    verb: str,
    args: Mapping[str, Any] | None = None,
    timeout_s: float = scaled(10.0),
    context: ssl.SSLContext | None = None,
    on_progress: Progress | None = None,
    on_connect: OnConnect | None = None,
) -> dict[str, Any]:
    """Call `verb` on `node` at `address`:`port` and return its result.

    `context` avoids creating a TLS context per call; `on_progress` receives progress reports, and `on_connect` the
    socket. Raises PeerUnreachable if there is no answer within `timeout_s`, PeerRefused if the other end is not that
    node of this cluster, or the peer's MosixError.
    """
    where = f"node {node} ({address}:{port})"
    asked = {"v": PROTOCOL_VERSION, "verb": verb, "args": dict(args or {}), "progress": on_progress is not None}
    body = encode_frame(asked)
    try:
        async with asyncio.timeout(timeout_s):
            context = context or client_context(identity)
            answer = await _exchange(address, port, context, node, body, on_progress, on_connect)
    except TimeoutError:
        raise PeerUnreachable(
            "peer-timeout", f"{where} did not answer '{verb}' within {timeout_s:g} s.", EXIT_TIMEOUT
        ) from None
    except ssl.SSLCertVerificationError as error:
        cause = OTHER_NODE if error.verify_code == _HOSTNAME_MISMATCH else OTHER_KEY
        text = f"The machine at the address of {where} {cause}."
        raise PeerRefused("peer-stranger", text, EXIT_REFUSED).because(cause) from None
    except ssl.SSLError as error:
        raise PeerRefused("peer-refused", f"{where} refused the connection: {error.reason}.", EXIT_REFUSED) from None
    except OSError as error:
        why = os.strerror(error.errno) if error.errno else "the connection was lost"
        raise PeerUnreachable("peer-unreachable", f"{where} cannot be reached: {why}.", EXIT_NOT_FOUND) from error
    if answer is None:
        raise PeerUnreachable("peer-lost", f"{where} ended the connection without an answer.", EXIT_NOT_FOUND)
    result = answer.get("result")
    if answer.get("ok") is True and isinstance(result, dict):
        return result
    raise MosixError.from_wire(answer.get("error"))


async def _exchange(
    address: str,
    port: int,
    context: ssl.SSLContext,
    node: int,
    body: bytes,
    on_progress: Progress | None,
    on_connect: OnConnect | None,
) -> dict[str, Any] | None:
    reader, writer = await asyncio.open_connection(
        address, port, ssl=context, server_hostname=node_name(node), limit=FRAME_LIMIT_BYTES
    )
    try:
        if on_connect is not None:
            on_connect(writer.get_extra_info("socket"))
        writer.write(body)
        await writer.drain()
        while (answer := await read_frame(reader)) is not None and isinstance(answer.get("progress"), dict):
            if on_progress is not None:
                await on_progress(answer["progress"])
        return answer
    finally:
        writer.transport.abort()
