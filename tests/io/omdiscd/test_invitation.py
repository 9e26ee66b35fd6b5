"""An invitation gives the cluster key once, in time, and only to the holder of its token."""

import asyncio
import contextlib
import os
import socket
from collections.abc import AsyncIterator
from typing import Any

import pytest

from omdiscd.io.spare_ports import listen_on_first_free
from omdiscd.joining import inviting
from omdiscd.joining.inviting import Invitation
from omdiscd.joining.protocol import INVITER, JOINER, Terms
from omprotocol import peer
from omprotocol.certificates import Identity
from omprotocol.errors import MosixError, PeerRefused, PeerUnreachable

KEY = bytes(range(32))
DEADLINE_S = 30.0


class Served:
    def __init__(self) -> None:
        self.invitation = Invitation(KEY, 600, lambda _address: Terms(1, {}, ""))
        listener = listen_on_first_free("127.0.0.1", [0])
        self.port = listener.getsockname()[1]
        self.task = asyncio.create_task(self.invitation.serve(listener))

    async def ask(self, verb: str, identity: Identity | None = None) -> dict[str, Any]:
        identity = identity or Identity.create(self.invitation.secret, JOINER)
        args = {"address": "10.0.0.2"}
        return await peer.call("127.0.0.1", self.port, identity, INVITER, verb, args, DEADLINE_S)


@pytest.fixture
async def served() -> AsyncIterator[Served]:
    made = Served()
    yield made
    made.task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await made.task


async def test_of_many_at_once_one_gets_the_key(served: Served) -> None:
    assert (await served.ask("terms"))["node"] == 1
    answers = await asyncio.gather(*(served.ask("key") for _ in range(4)), return_exceptions=True)
    assert answers.count({"key": KEY}) == 1
    assert [answer.code for answer in answers if isinstance(answer, MosixError)] == ["token-used"] * 3


async def test_both_sides_must_hold_the_token(served: Served) -> None:
    right, wrong = Identity.create(served.invitation.secret, JOINER), Identity.create(os.urandom(20), JOINER)
    with pytest.raises(PeerRefused):  # the new machine does not accept this inviter
        await served.ask("key", wrong)
    accepts_the_inviter = Identity(JOINER, wrong.certificate_pem, wrong.private_key_pem, right.authority_pem)
    with pytest.raises((PeerRefused, PeerUnreachable)):  # the inviter does not accept this machine
        await served.ask("key", accepts_the_inviter)
    assert served.invitation.is_open


async def test_a_token_opens_no_verb_of_the_cluster(served: Served) -> None:
    with pytest.raises(MosixError) as caught:
        await served.ask("ping")
    assert caught.value.code == "unknown-verb"


async def test_an_expired_token_gives_nothing(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inviting, "_now", lambda: float("inf"))
    for verb in ("terms", "key"):
        with pytest.raises(MosixError, match="has expired"):
            await served.ask(verb)


async def test_the_port_is_given_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inviting, "LINGER_S", 0.01)
    listener = listen_on_first_free("127.0.0.1", [0])
    port = listener.getsockname()[1]
    async with asyncio.timeout(DEADLINE_S):
        await Invitation(KEY, 0.01, lambda _address: Terms(1, {}, "")).serve(listener)
    socket.create_server(("127.0.0.1", port)).close()
