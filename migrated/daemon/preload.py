"""What every shim would do for the first time, done once before they are forked.

That is loading (CRIU's library, what a handshake of OpenSSL needs), what msgspec learns of a type when it first sees
it, and what the interpreter learns of code that runs often: a shim that only reads it also shares its memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket

import msgspec

from migrated.core.compatibility import PROTOCOL
from migrated.criu import libcriu
from migrated.criu.kdat import ensure_kdat
from migrated.criu.locate import find_criu
from migrated.deputy.create import Hollow
from migrated.home.journal import Record
from migrated.home.state import Destination, HomeSpec
from migrated.jail.guest_records import GuestSpec
from migrated.jail.spec import JailSpec
from migrated.resources.cputime import hooks
from migrated.survey.check import survey
from migrated.wire.link import Connection, Link
from migrated.wire.messages import Hello, LeaseAsked
from omprotocol.certificates import Identity, client_context, node_name, server_context
from omprotocol.errors import MosixError

_TIMES = 20
"""The interpreter looks closer at code that has run eight times."""


def warm_up() -> None:
    """Blocks for some 100 ms; touches nothing of the machine but CRIU's cache."""
    with contextlib.suppress(MosixError, OSError):  # a node without CRIU: the shim that needs it says so
        place = find_criu()
        libcriu.load(place.library)
        ensure_kdat(place)
        hooks.own_library()
        hooks.clock_offset()
    for kind in (HomeSpec, GuestSpec, Destination, Record, JailSpec, Hollow):
        msgspec.json.Decoder(kind)
    for _ in range(_TIMES):
        survey(os.getpid())
    asyncio.run(_talk())


async def _talk() -> None:
    """Have two ends of a link say something to each other."""
    nobody = Identity.create(bytes(32), 1)
    ours, theirs = socket.socketpair()
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    serving = loop.connect_accepted_socket(lambda: protocol, theirs, ssl=server_context(nobody))
    calling = asyncio.open_connection(sock=ours, ssl=client_context(nobody), server_hostname=node_name(1))
    (transport, _), (near, writer) = await asyncio.gather(serving, calling)
    hello = Hello("", "", PROTOCOL)
    home = Link(Connection(near, writer), hello)
    guest = Link(Connection(reader, asyncio.StreamWriter(transport, protocol, reader, loop)), hello)
    for number in range(_TIMES):
        await home.send(LeaseAsked(number=number))
        await guest.send(await guest.receive())
        await home.receive()
    home.close()
    guest.close()
