"""One connection of /mfs to the file server of a node.

Owns the requests that wait for that node: each gets an answer, at the latest when the connection is lost, so that
nobody hangs because a node is gone.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import ssl
import sys
import time
from collections.abc import Callable
from typing import Final

from migrated.cluster_files.layout import GREETING, GREETING_WORD, first_id
from migrated.mfs.access_lists import NO_LIST, PlainFiles
from migrated.mfs.fuse_structs import REPLY_HEADER, Buffer
from migrated.mfs.fuse_wire import REPLY_HEADER_BYTES, error_reply
from migrated.shim.streams import tune
from omprotocol.certificates import node_name

log = logging.getLogger(__name__)

CONNECT_S: Final = 5.0
STALL_S: Final = 15.0
"""How long a node may owe an answer without a sign of life; its server gives one every few seconds."""
_READ_BYTES: Final = 1 << 18


class Branch:
    """The files of `node` as branch `number`, for as long as the connection lives.  `send` gives the kernel a reply."""

    def __init__(self, number: int, node: int, send: Callable[[Buffer], None]) -> None:
        self.number = number
        self.node = node
        self.lost = False
        self._send = send
        self._due: set[int] = set()
        self._unsent: list[bytes] = []
        self._writer: asyncio.StreamWriter | None = None
        self._heard_at = time.monotonic()
        self._why = errno.EIO
        self.plain = PlainFiles()

    def ask(self, message: bytes, unique: int | None) -> None:
        """Pass a request on; `unique` when an answer is due."""
        if self.lost:
            if unique is not None:
                self._send(error_reply(unique, self._why))
            return
        if unique is not None:
            if not self._due:
                self._heard_at = time.monotonic()
            self._due.add(unique)
        if self._writer is None:
            self._unsent.append(message)
        else:
            self._writer.write(message)

    async def run(self, address: str, port: int, context: ssl.SSLContext) -> None:
        """Connect and carry answers until the node is gone or stalled.  Network errors are not raised."""
        try:
            async with asyncio.timeout(None) as limit:
                self._watch(limit)
                await self._converse(address, port, context)
        except (OSError, TimeoutError, ssl.SSLError) as error:
            # Who serves no files (mosctl nomfs) does not listen.
            self._why = errno.EACCES if isinstance(error, ConnectionRefusedError) else errno.EHOSTDOWN
            log.info("mfs.node_lost", extra={"node": self.node, "why": str(error) or "no answer in time"})
        finally:
            self._lose()

    def _watch(self, limit: asyncio.Timeout) -> None:
        """Have `limit` run out once the node owes an answer and has been silent for too long."""
        if self.lost:
            return
        loop = asyncio.get_running_loop()
        silent_s = time.monotonic() - self._heard_at if self._due else 0.0
        if silent_s >= STALL_S:
            limit.reschedule(loop.time())
        else:
            loop.call_later(STALL_S - silent_s, self._watch, limit)

    async def _converse(self, address: str, port: int, context: ssl.SSLContext) -> None:
        async with asyncio.timeout(CONNECT_S):
            reader, writer = await asyncio.open_connection(
                address, port, ssl=context, server_hostname=node_name(self.node), limit=4 * _READ_BYTES
            )
        try:
            tune(writer.get_extra_info("socket"))
            writer.write(GREETING.pack(GREETING_WORD, first_id(self.number)) + b"".join(self._unsent))
            self._unsent.clear()
            self._writer = writer
            await self._carry_answers(reader)
        finally:
            writer.transport.abort()

    async def _carry_answers(self, reader: asyncio.StreamReader) -> None:
        pending = bytearray()
        while data := await reader.read(_READ_BYTES):
            self._heard_at = time.monotonic()
            pending += data
            start = 0
            with memoryview(pending) as view:
                while len(view) - start >= REPLY_HEADER_BYTES:
                    length = int.from_bytes(view[start : start + 4], sys.byteorder)
                    if length < REPLY_HEADER_BYTES:
                        raise ConnectionError("the node sent something that is no answer")
                    if len(view) - start < length:
                        break
                    self._answer(view[start : start + length])
                    start += length
            del pending[:start]

    def _answer(self, message: memoryview) -> None:
        _, code, unique = REPLY_HEADER.unpack(message)
        if not unique and code == NO_LIST:
            self.plain.told(message, self._heard_at)
        elif unique in self._due:
            self._due.discard(unique)
            self._send(message)

    def _lose(self) -> None:
        self.lost = True
        for unique in self._due:
            self._send(error_reply(unique, self._why))
        self._due.clear()
        self._unsent.clear()
