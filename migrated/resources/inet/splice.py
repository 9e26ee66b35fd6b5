"""Two connected stream sockets joined: what one end says is said to the other, with its ends, resets and slowness.

Never reads more than can soon be written on, and never changes a flag of a description: one of the two may be the
process's own, shared with others.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
import struct
from collections.abc import Callable

from migrated.core.ip_packets import Address
from migrated.linux.queues import disconnect_socket, unread_bytes, unsent_bytes
from migrated.resources.inet.inherited import KeptSocket
from migrated.resources.inet.proxy_namespace import plain

_CHUNK_BYTES = 256 << 10
_RESETS = {errno.ECONNRESET, errno.EPIPE, errno.ECONNABORTED}
_AT_ONCE = struct.pack("ii", 1, 0)


class Half:
    """One direction: from `source` to `sink`."""

    def __init__(self, source: socket.socket, sink: socket.socket, changed: Callable[[OSError | None], None]) -> None:
        self._source = source
        self._sink = sink
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._waiting = b""
        self._ended = False
        self._paused = True
        self._is_greedy = False
        self.finished = False

    @property
    def is_empty(self) -> bool:
        """Nothing that was read waits to be written."""
        return not self._waiting

    def resume(self) -> None:
        """Carry on."""
        self._paused = self._is_greedy = False
        if self._waiting or self._ended:
            self._write()
        else:
            self._loop.add_reader(self._source.fileno(), self._read)

    def read_all(self) -> None:
        """Read whatever comes, although what was read before is not written yet, until `resume`."""
        self._is_greedy = True
        if not self._ended:
            self._loop.add_reader(self._source.fileno(), self._read)

    def put_in_front(self, data: bytes, *, has_ended: bool) -> None:
        """Before anything is read: `data` was read already, and with `has_ended` nothing comes after it."""
        self._waiting, self._ended = data, has_ended

    @property
    def rest(self) -> tuple[bytes, bool]:
        """What was read and is not written yet, and whether nothing comes after it."""
        return self._waiting, self._ended

    def pause(self) -> None:
        """Read nothing more; what was read is still written."""
        self._paused = True
        self._loop.remove_reader(self._source.fileno())

    def stop(self) -> None:
        """Forget everything."""
        self.pause()
        self._loop.remove_writer(self._sink.fileno())

    def _read(self) -> None:
        try:
            data = self._receive()
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._changed(error)
            return
        self._ended = not data
        self._waiting += data
        if self._ended or not self._is_greedy:
            self._loop.remove_reader(self._source.fileno())
        self._write()

    def _receive(self) -> bytes:
        return self._source.recv(_CHUNK_BYTES, socket.MSG_DONTWAIT)

    def _write(self) -> None:
        try:
            while self._waiting:
                count = self._sink.send(self._waiting, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
                self._waiting = self._waiting[count:]
        except (BlockingIOError, InterruptedError):
            self._loop.add_writer(self._sink.fileno(), self._write)
            return
        except OSError as error:
            self._changed(error)
            return
        self._loop.remove_writer(self._sink.fileno())
        if self.finished:
            return
        if self._ended:
            with contextlib.suppress(OSError):
                self._sink.shutdown(socket.SHUT_WR)
            self.finished = True
            self._changed(None)
        elif not self._paused:
            self._loop.add_reader(self._source.fileno(), self._read)


class SharedHalf(Half):
    """One whose source others read, too: it takes what is wanted, and `tell` says when there is something."""

    tell: Callable[[], None]
    _wanted_bytes = 0

    def want(self, count: int) -> None:
        """Take so many bytes, if they are still there."""
        self._wanted_bytes = count
        if not (self._paused or self._waiting or self._ended):
            self._loop.add_reader(self._source.fileno(), self._read)

    def _receive(self) -> bytes:
        if not self._wanted_bytes and self._source.recv(1, socket.MSG_DONTWAIT | socket.MSG_PEEK):
            self._loop.remove_reader(self._source.fileno())
            self.tell()
            raise BlockingIOError
        count, self._wanted_bytes = min(self._wanted_bytes or _CHUNK_BYTES, _CHUNK_BYTES), 0
        return self._source.recv(count, socket.MSG_DONTWAIT)


class Stream:
    """A connection of the body: `inner` talks with the body, `outer` with the peer at home.  Owns both.

    `kept`: whose `outer` is, when the process had it at its departure; it is not closed then.  `front`: what the peer
    had said before, and whether that was all.  `tell`: for one that others at home read, too, says that there is
    something; it is taken when it is wanted.
    """

    def __init__(
        self,
        inner: socket.socket,
        outer: socket.socket,
        on_end: Callable[[Stream], None],
        *,
        kept: KeptSocket | None = None,
        front: tuple[bytes, bool] = (b"", False),
        tell: Callable[[], None] | None = None,
    ) -> None:
        self.inner = inner
        self.outer = outer
        self.ends = ends_of(inner)
        self.kept = kept
        self._on_end = on_end
        self._outward = Half(inner, outer, self._changed)
        self._inward = Half(outer, inner, self._changed)
        if tell is not None:
            self._inward = SharedHalf(outer, inner, self._changed)
            self._inward.tell = tell
        self._inward.put_in_front(front[0], has_ended=front[1])
        self.ended = False

    @property
    def is_finished(self) -> bool:
        """Both sides have said that they have said all."""
        return self._outward.finished and self._inward.finished

    @property
    def has_passed_on(self) -> bool:
        """The peer's machine has all that has come from the body."""
        return self.ended or (self._outward.is_empty and not unread_bytes(self.inner))

    @property
    def has_arrived(self) -> bool:
        """The body's machine has all that was taken from the peer."""
        return self.ended or (self._inward.is_empty and not unsent_bytes(self.inner))

    def want(self, count: int) -> None:
        """The body waits for so many bytes of what others may read, too."""
        if isinstance(self._inward, SharedHalf) and not self.ended:
            self._inward.want(count)

    def resume(self) -> None:
        """Carry both ways."""
        self._outward.resume()
        self._inward.resume()

    def pause_input(self) -> None:
        """Leave what the peer says where it is, and take all that the body has said: it is about to be stopped."""
        self._inward.pause()
        self._outward.read_all()

    def part(self) -> tuple[socket.socket, tuple[bytes, bool]]:
        """End the connection with the body only; the peer's socket, and the `front` for another one."""
        self.ended = True
        self._outward.stop()
        self._inward.stop()
        break_off(self.inner)
        self.inner.close()
        return self.outer, self._inward.rest

    def close(self, *, reset: bool = False) -> None:
        """Let go of both ends; `reset`: as if the machine at either end had broken the connection off."""
        if self.ended:
            return
        self.ended = True
        self._outward.stop()
        self._inward.stop()
        if reset:
            break_off(self.inner)
            if self.kept is None:
                break_off(self.outer)
            else:
                disconnect(self.outer, is_shared=self.kept.is_shared)
        self.inner.close()
        if self.kept is None:
            self.outer.close()

    def _changed(self, error: OSError | None) -> None:
        if error is not None:
            self.close(reset=error.errno in _RESETS or error.errno == errno.ETIMEDOUT)
        elif self.is_finished:
            self.close()
        if self.ended:
            self._on_end(self)


def ends_of(sock: socket.socket) -> tuple[Address, Address] | None:
    """Its own address and its peer's; None when it is not connected any more."""
    with contextlib.suppress(OSError):
        return plain(sock.getsockname()), plain(sock.getpeername())
    return None


def break_off(sock: socket.socket) -> None:
    """Have close() reset the connection."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _AT_ONCE)


def disconnect(sock: socket.socket, *, is_shared: bool) -> None:
    """Reset a connection that the deputy holds open, too; only end it, if it `is_shared` with others who may read."""
    with contextlib.suppress(OSError):
        if is_shared:
            sock.shutdown(socket.SHUT_RDWR)
        else:
            disconnect_socket(sock)
