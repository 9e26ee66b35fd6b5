"""Both ends of an MFS connection in one thread, with the test acting as the kernel.

The server runs only when the test drives it, so the test controls what happens between any two steps. Use this in a
child process (see mfs_lab.in_child), because it changes the working directory.
"""

import contextlib
import os
import socket
from pathlib import Path
from typing import NamedTuple

from migrated.mfs.client.connection import ProxyConnection
from migrated.mfs.client.jail_parts import JailParts
from migrated.mfs.client.order_gate import PlainGate
from migrated.mfs.modes import ServerConfig, ServerMode
from migrated.mfs.protocol.fuse_constants import ROOT_ID, Opcode
from migrated.mfs.protocol.fuse_structs import ATTR, ENTRY_HEAD, REPLY_HEADER
from migrated.mfs.protocol.fuse_wire import REPLY_HEADER_BYTES, message_length, request
from migrated.mfs.server.dispatch import ServedConnection
from migrated.mfs.server.impersonation import AccountRule, Impersonator
from migrated.mfs.server.session import ServerSession

_BYTES = 1 << 20


class Answer(NamedTuple):
    """A FUSE reply. `error` is a positive errno. `is_homes` is true if the request went to the server at home."""

    error: int
    body: bytes
    is_homes: bool

    @property
    def node(self) -> int:
        return ENTRY_HEAD.unpack(self.body).nodeid

    @property
    def size(self) -> int:
        return ATTR.unpack(self.body, ENTRY_HEAD.size).size


class Ends:
    """Exports `root` as to a guest or, with `for_everybody`, as for /mfs. `top` is the FUSE node ID of `root`."""

    def __init__(self, root: Path, *, for_everybody: bool = False, believed_s: float = 600.0) -> None:
        options = ServerConfig(ServerMode.BODY if not for_everybody else ServerMode.PLAIN, cache_s=believed_s)
        asker = Impersonator(AccountRule(own=1, client=2)) if for_everybody else None
        self.session = ServerSession(os.open(root, os.O_PATH), options, flush=False, asker=asker)
        os.chdir("/proc/self/fd")
        self.connection = ServedConnection(self.session)
        self._kernel, self._device = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._home, stream = socket.socketpair()
        for end in (self._kernel, self._home, stream):
            end.setblocking(False)
        jail = None if for_everybody else JailParts()
        self.line = ProxyConnection(self._device.fileno(), stream, None, PlainGate(lambda _: None), jail)
        self.top = self.ask(Opcode.LOOKUP, ROOT_ID, b".\0").node

    def ask(self, opcode: int, node: int, body: bytes, user: int = 0) -> Answer:
        message = request(opcode, 1, node, body, uid=user, gid=user)
        self.line.room()[: len(message)] = message
        self.line.take(len(message))
        is_homes = self.line.is_urgent()
        if is_homes:
            self._serve()
        while True:
            reply = self._kernel.recv(_BYTES)
            _, error, unique = REPLY_HEADER.unpack(reply)
            if unique:
                return Answer(-error, reply[REPLY_HEADER_BYTES:], is_homes)

    def look_up(self, name: str, user: int = 0) -> Answer:
        return self.ask(Opcode.LOOKUP, self.top, os.fsencode(name) + b"\0", user)

    def hear(self, message: bytes | memoryview) -> None:
        """Deliver a message from the server to the FUSE proxy."""
        self._home.sendall(message)
        self.line.receive()

    def _serve(self) -> None:
        self.line.send()
        with contextlib.suppress(BlockingIOError):
            asked = memoryview(self._home.recv(_BYTES))
            while asked:
                self.connection.answer(asked[: message_length(asked)])
                asked = asked[message_length(asked) :]
        self.hear(self.connection.take())
