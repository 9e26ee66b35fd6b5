"""A link is measured on a real connection, also to a peer of a release that does not know the verb."""

import asyncio
import contextlib
from functools import partial
from types import SimpleNamespace
from typing import cast

import pytest

from omdiscd.balancing.link_probe import VERB, answer_probe, probe_link
from omdiscd.cluster.node import ThisNode
from omdiscd.io.peer_server import PeerRegistry, PeerServer
from omprotocol import peer
from omprotocol.certificates import Identity, server_context

KEY = bytes(range(32))


@pytest.mark.parametrize("knows_the_verb", [True, False])
async def test_the_kernel_tells_the_delay_and_the_rate(knows_the_verb: bool) -> None:
    registry, ready = PeerRegistry(), asyncio.Event()
    if knows_the_verb:
        registry.add(VERB, answer_probe)
    server = PeerServer("127.0.0.1", 0, server_context(Identity.create(KEY, 2)), registry)
    serving = asyncio.create_task(server.run(ready))
    try:
        await asyncio.wait_for(ready.wait(), 30)
        node = SimpleNamespace(call_peer=partial(peer.call, "127.0.0.1", server.port, Identity.create(KEY, 1)))
        speed = (await probe_link(cast(ThisNode, node), 2)).speed
    finally:
        serving.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await serving
    assert 0 < speed.delay_s < 0.1
    assert speed.bytes_per_s is not None
    assert 1e3 < speed.bytes_per_s < 1e12
