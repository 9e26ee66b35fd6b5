"""What home tells a host of the directories in which its sockets may lie."""

import asyncio
import contextlib
import socket
from unittest.mock import Mock

from migrated.linux.credentials import Credentials
from migrated.linux.poll import readable
from migrated.mfs.server.socket_files import REMOVED, REQUEST
from migrated.resources.unix.connect_home import HomeProxies
from migrated.resources.unix.messages import DirectoryRenamed


async def test_a_removal_during_the_restore_is_told_only_once_the_body_runs() -> None:
    """The guest shim would take the message for the end of the move."""
    posted = []
    ours, server = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with server, contextlib.closing(HomeProxies(ours, posted.append)) as proxies:
        server.send(REQUEST.pack(0, REMOVED) + b"/tmp/gone")
        while readable([ours], 0):
            await asyncio.sleep(0)
        assert posted == []
        proxies.open(Mock(), Credentials(0, 0))
        assert posted == [DirectoryRenamed(path=b"/tmp/gone")]
