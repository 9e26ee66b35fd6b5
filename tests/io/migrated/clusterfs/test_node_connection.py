"""The connection for /mfs/N times out when that node accepts it but never answers."""

import asyncio
import errno
import socket
import ssl

import pytest

from migrated.clusterfs import node_connection
from migrated.mfs.client.device import FuseDevice
from migrated.mfs.protocol.fuse_constants import Opcode
from migrated.mfs.protocol.fuse_wire import error_reply, request
from omprotocol.certificates import Identity, client_context, server_context

KEY = bytes(range(32))
WRITES = range(1, 41)
"""The IDs of 40 write requests of 1 MiB each: more than the connection's buffer and the sockets hold."""


@pytest.mark.parametrize("limit", ["CONNECT_S", "STALL_S"])
async def test_requests_to_a_silent_node_fail(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    for name in ("CONNECT_S", "STALL_S"):
        monkeypatch.setattr(node_connection, name, 0.01 if name == limit else 600.0)

    def accept() -> socket.socket | ssl.SSLSocket:
        plain, _ = server.accept()
        context = server_context(Identity.create(KEY, 2))
        return context.wrap_socket(plain, server_side=True) if limit == "STALL_S" else plain

    kernel, device = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with kernel, device, socket.create_server(("127.0.0.1", 0)) as server:
        silent = node_connection.Branch(1, 2, FuseDevice(device.fileno(), 1, lambda _: None), lambda _: None)
        for unique in WRITES:
            silent.forward(request(Opcode.WRITE, unique, 1, bytes(1 << 20)))
        running = silent.run(*server.getsockname(), client_context(Identity.create(KEY, 1)))
        connection, _ = await asyncio.wait_for(asyncio.gather(asyncio.to_thread(accept), running), 30)
        connection.close()
        replies = {kernel.recv(64, socket.MSG_DONTWAIT) for _ in WRITES}
    assert replies == {error_reply(unique, errno.EHOSTDOWN) for unique in WRITES}
