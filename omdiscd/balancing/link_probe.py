"""Measures the link to a peer, by sending it a padded request and asking the kernel how that went.

The kernel times the packets, so the result hardly depends on how busy the two daemons are.
"""

import contextlib
import socket
from typing import Any, Final

from balancer.links import LinkProbe, LinkSpeed
from migrated.linux.tcp_info import tcp_info
from omdiscd.cluster.node import ThisNode
from omdiscd.io.peer_server import PeerCaller
from omprotocol.errors import MosixError

VERB: Final = "link-probe"
_PADDING_BYTES: Final = 256 << 10
"""More than the burst of a usual rate limit.  TCP's slow start hides any rate above half of this per round trip."""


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
        info = tcp_info(copies[0])
    speed = LinkSpeed(info.min_rtt_us / 1e6, float(info.delivery_bytes_per_s) or None)
    return LinkProbe(speed, is_clean=not (info.total_retrans or info.rwnd_limited_us))
