"""Measures the link to a peer, by sending it a padded request and asking the kernel how that went.

The kernel times the packets, so the result hardly depends on how busy the two daemons are.
Source of the fields: struct tcp_info in include/uapi/linux/tcp.h.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from typing import Any, Final

from balancer.links import LinkProbe, LinkSpeed
from omdiscd.cluster.node import ThisNode
from omdiscd.io.peer_server import PeerCaller
from omprotocol.errors import MosixError

VERB: Final = "link-probe"
_PADDING_BYTES: Final = 256 << 10
"""More than the burst of a usual rate limit.  TCP's slow start hides any rate above half of this per round trip."""
_TCP_INFO: Final = struct.Struct("=100xI44xI8xQ8xQ")
"""tcpi_total_retrans, tcpi_min_rtt in microseconds, tcpi_delivery_rate and tcpi_rwnd_limited."""


async def answer_probe(_peer: PeerCaller, _args: dict[str, Any]) -> dict[str, Any]:
    """The handler of VERB."""
    return {}


async def probe_link(node: ThisNode, peer: int) -> LinkProbe:
    """Raises what `ThisNode.call_peer` raises, and OSError."""
    with contextlib.ExitStack() as held:
        copies: list[socket.socket] = []

        def keep(connection: socket.socket) -> None:
            copies.append(held.enter_context(connection.dup()))

        try:
            await node.call_peer(peer, VERB, {"padding": bytes(_PADDING_BYTES)}, on_connect=keep)
        except MosixError as error:
            if error.code != "unknown-verb":
                raise
        info = copies[0].getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    resent, delay_us, bytes_per_s, held_up_us = _TCP_INFO.unpack(info)
    return LinkProbe(LinkSpeed(delay_us / 1e6, float(bytes_per_s) or None), is_clean=not (resent or held_up_us))
