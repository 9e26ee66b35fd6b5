"""A SEQPACKET connection of the catcher, which carries one MessagePack record per packet and never blocks."""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

import msgspec

from migrated.core.msgpack_paths import decode, encode

PACKET_LIMIT_BYTES: Final = 1 << 17


class PacketChannel[Received]:
    """Owns `connection`.  A packet that `decoder` cannot read is from another release, and is ignored."""

    def __init__(
        self,
        connection: socket.socket,
        decoder: msgspec.msgpack.Decoder[Received],
        on_message: Callable[[Received], None],
        on_close: Callable[[], None],
    ) -> None:
        self._connection, self._decoder = connection, decoder
        self._on_message, self._on_close = on_message, on_close
        self._buffer = memoryview(bytearray(PACKET_LIMIT_BYTES))
        self.is_open = True
        connection.setblocking(False)
        asyncio.get_running_loop().add_reader(connection.fileno(), self.receive)

    def send(self, message: object) -> bool:
        """False if the peer is gone or does not read, or if the message is too long."""
        packet = encode(message)
        with contextlib.suppress(OSError):
            return len(packet) <= PACKET_LIMIT_BYTES and self._connection.send(packet, socket.MSG_NOSIGNAL) > 0
        return False

    def receive(self) -> None:
        """Handle all messages that have arrived."""
        while self.is_open:
            try:
                size = self._connection.recv_into(self._buffer)
            except BlockingIOError:
                return
            except ConnectionError:
                size = 0
            if not size:
                self.close()
                self._on_close()
                return
            try:
                message = decode(self._buffer[:size], self._decoder)
            except msgspec.MsgspecError, ValueError:
                continue
            self._on_message(message)

    def close(self) -> None:
        """Close the connection, without calling `on_close`."""
        if self.is_open:
            self.is_open = False
            asyncio.get_running_loop().remove_reader(self._connection.fileno())
            self._connection.close()
