"""The connection behind /mfs/N ends by itself when that node is up and says nothing."""

import asyncio
import errno
import socket
import ssl

import pytest

from migrated.cluster_files import branch
from migrated.mfs.fuse_wire import error_reply


async def test_who_waits_for_a_silent_node_gets_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(branch, "STALL_S", 0.01)
    monkeypatch.setattr(branch, "CONNECT_S", 600.0)
    replies: list[bytes] = []
    silent = branch.Branch(1, 2, lambda reply: replies.append(bytes(reply)))
    silent.ask(b"request", 7)
    with socket.create_server(("127.0.0.1", 0)) as server:
        await asyncio.wait_for(silent.run(*server.getsockname(), ssl.create_default_context()), 30)
    assert replies == [error_reply(7, errno.EHOSTDOWN)]
