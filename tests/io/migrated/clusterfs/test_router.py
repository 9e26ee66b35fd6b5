"""A lookup in /mfs gets a reply, whenever its node leaves."""

import asyncio
import errno
import socket
from pathlib import Path

from migrated.clusterfs.router import Router
from migrated.mfs.protocol.fuse_constants import KERNEL_MAJOR, KERNEL_MINOR, ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_init import INIT_IN
from migrated.mfs.protocol.fuse_wire import error_reply, request
from omprotocol.certificates import Identity, client_context

NODES = {2: "127.0.0.1"}


async def test_a_node_leaves_before_its_connection_is_begun_and_returns(tmp_path: Path) -> None:
    def look_up(unique: int) -> None:
        """Not through the device, so that the loop does not run before the next statement."""
        router._route(request(Opcode.LOOKUP, unique, ROOT_ID, b"2\0"))

    async def until_refused(unique: int, error: int) -> None:
        async with asyncio.timeout(30):
            while await asyncio.get_running_loop().sock_recv(kernel, 256) != error_reply(unique, error):
                pass

    kernel, device = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    with kernel, device, socket.socket() as not_listening:
        not_listening.bind((NODES[2], 0))
        context = client_context(Identity.create(bytes(32), 1))
        router = Router(device.fileno(), 1, not_listening.getsockname()[1], context, tmp_path)
        serving = asyncio.create_task(router.run())
        try:
            kernel.send(request(Opcode.INIT, 1, 0, INIT_IN.pack(KERNEL_MAJOR, KERNEL_MINOR, 1 << 17, 0xFFFF_FFFF, 0)))
            await asyncio.get_running_loop().sock_recv(kernel, 256)
            router.set_nodes(NODES)
            look_up(2)
            router.set_nodes({})
            await until_refused(2, errno.EHOSTDOWN)
            router.set_nodes(NODES)
            look_up(3)
            await until_refused(3, errno.EACCES)
        finally:
            serving.cancel()
            await asyncio.wait([serving])
