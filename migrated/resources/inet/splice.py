"""Splices two connected stream sockets, forwarding data, end of file, resets and backpressure.

It reads no more than it can soon write.  It never changes file status flags, since one of the sockets may be the
process's own.
"""

import asyncio
import contextlib
import errno
import socket
import struct
from collections.abc import Callable

from migrated.core.ip_packets import Address
from migrated.linux.clock import now
from migrated.linux.poll import readable, until_writable
from migrated.linux.queues import disconnect_socket, unread_bytes, unsent_bytes
from migrated.probe.sockets.state import CLOSED, has_urgent_data, tcp_state
from migrated.resources.inet.inherited import InheritedSocket
from migrated.resources.inet.proxy_namespace import normalize_address
from migrated.resources.inet.replacement.tcp_queues import SendQueue, read_sent
from omprotocol.rhythm import BEAT_S

_CHUNK_BYTES = 256 << 10
_FIRST_PAUSE_S, _STUCK_S = 0.0005, 1.0
_LINGER_ZERO = struct.pack("ii", 1, 0)


class OneWaySplice:
    """Forwards one direction, from `source` to `sink`.  `failed` gets each error with its socket."""

    def __init__(
        self,
        source: socket.socket,
        sink: socket.socket,
        on_finish: Callable[[], None],
        failed: Callable[[socket.socket, OSError], None],
    ) -> None:
        self._source = source
        self._sink = sink
        self._on_finish, self._failed = on_finish, failed
        self._loop = asyncio.get_running_loop()
        self._waiting = b""
        self._ended = False
        self.is_paused = True
        self._is_greedy = False
        self._is_reading = self._is_writing = False
        self.finished = False
        self.total_bytes = 0
        self.forwards_end = True
        self.must_wait: Callable[[], bool] = lambda: False
        """Asked before each read.  If it is true, the splice pauses."""

    @property
    def is_empty(self) -> bool:
        """Whether all data that was read has been written."""
        return not self._waiting

    def resume(self) -> None:
        """Start or continue forwarding."""
        self.is_paused = self._is_greedy = False
        if self._waiting or self._ended:
            self._write()
        else:
            self._watch_source(True)

    def read_all(self) -> None:
        """Read without backpressure until `resume`, buffering what cannot be written yet."""
        self._is_greedy = True
        if not self._ended:
            self._watch_source(True)

    def catch_up(self) -> None:
        """Forward now what the sink accepts."""
        while self._is_reading and readable([self._source], 0):
            self._read()

    def put_in_front(self, data: bytes, *, has_ended: bool) -> None:
        """Preload `data`, before the first read.  With `has_ended`, end of file follows it."""
        self._waiting, self._ended = data, has_ended
        self.total_bytes = len(data)

    @property
    def rest(self) -> tuple[bytes, bool]:
        """The buffered data, and whether end of file follows it."""
        return self._waiting, self._ended

    def take_waiting(self) -> bytes:
        """Remove and return the buffered data."""
        data, self._waiting = self._waiting, b""
        return data

    def pause(self) -> None:
        """Stop reading.  Buffered data is still written."""
        self.is_paused = True
        self._watch_source(False)

    def stop(self) -> None:
        """Stop reading and writing."""
        self.pause()
        self._watch_sink(False)

    def _watch_source(self, wanted: bool) -> None:
        if wanted and not self._is_reading:
            self._loop.add_reader(self._source.fileno(), self._read)
        elif self._is_reading and not wanted:
            self._loop.remove_reader(self._source.fileno())
        self._is_reading = wanted

    def _watch_sink(self, wanted: bool) -> None:
        if wanted and not self._is_writing:
            self._loop.add_writer(self._sink.fileno(), self._write)
        elif self._is_writing and not wanted:
            self._loop.remove_writer(self._sink.fileno())
        self._is_writing = wanted

    def _read(self) -> None:
        if self.must_wait():
            self.pause()
            return
        try:
            data = self._source.recv(_CHUNK_BYTES, socket.MSG_DONTWAIT)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            self._failed(self._source, error)  # the next read finds end of file
            return
        self._ended = not data
        self._waiting += data
        self.total_bytes += len(data)
        self._write()
        if self._ended or (not self._is_greedy and (self._waiting or self.is_paused)):
            self._watch_source(False)

    def _write(self) -> None:
        try:
            while self._waiting:
                count = self._sink.send(self._waiting, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
                self._waiting = self._waiting[count:]
        except BlockingIOError, InterruptedError:
            self._watch_sink(True)
            return
        except OSError as error:
            self._failed(self._sink, error)
            return
        self._watch_sink(False)
        if self.finished:
            return
        if self._ended:
            with contextlib.suppress(OSError):
                if self.forwards_end:
                    self._sink.shutdown(socket.SHUT_WR)
            self.finished = True
            self._on_finish()
        elif not self.is_paused:
            self._watch_source(True)


class SplicedConnection:
    """One TCP connection of the body: `inner` is connected to the body, `outer` to the real peer.  Owns both.

    `kept` is set if `outer` is inherited, and `outer` is then not closed.  `front` holds data that was already read
    from the peer, and whether end of file followed.
    """

    def __init__(
        self,
        inner: socket.socket,
        outer: socket.socket,
        on_end: Callable[[SplicedConnection], None],
        *,
        kept: InheritedSocket | None = None,
        front: tuple[bytes, bool] = (b"", False),
    ) -> None:
        self.inner = inner
        self.outer = outer
        self.ends = ends_of(inner)
        self.kept = kept
        self._on_end = on_end
        self._outward = OneWaySplice(inner, outer, self._close_if_finished, self._failed)
        self._inward = OneWaySplice(outer, inner, self._close_if_finished, self._failed)
        self._inward.put_in_front(front[0], has_ended=front[1])
        self.ended = False
        self._resetting: asyncio.Task[None] | None = None

    @property
    def is_finished(self) -> bool:
        """Whether end of file has been forwarded in both directions."""
        return self._outward.finished and self._inward.finished and self._resetting is None

    @property
    def is_output_forwarded(self) -> bool:
        """Whether all data received from the body has been written to the real socket."""
        return self.ended or (self._outward.is_empty and not unread_bytes(self.inner))

    @property
    def is_input_delivered(self) -> bool:
        """Whether all data read from the peer has reached the host."""
        return self.ended or (self._inward.is_empty and not unsent_bytes(self.inner))

    def last_input(self) -> SendQueue:
        """The end of the data that was read from the peer.  Input must be paused.  Raises OSError."""
        return read_sent(self.inner, self._inward.rest[0])

    def unforwarded_output(self) -> bytes:
        """Remove and return what the stopped body has sent, and the real socket has not taken.  Call `close` next."""
        count = unread_bytes(self.inner)
        return self._outward.take_waiting() + (self.inner.recv(count, socket.MSG_DONTWAIT) if count else b"")

    def stop_at_urgent_data(self, request_recall: Callable[[], bool]) -> None:
        """Leave urgent data, which a read would skip, in the real socket if the process can come home for it."""
        self._inward.must_wait = lambda: has_urgent_data(self.outer) and request_recall()

    def look_for_urgent_data(self) -> None:
        """Call this regularly, because urgent data alone does not make a socket readable."""
        if not self.ended and self._inward.must_wait():
            self._inward.pause()

    def resume(self) -> None:
        """Forward in both directions."""
        self._outward.resume()
        self._inward.resume()

    def pass_output(self) -> None:
        """Forward the body's output now.  Its host may hold back more until that is acknowledged."""
        self._outward.catch_up()
        if not self.ended:
            self.inner.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)

    def pause_input(self) -> None:
        """Stop reading from the peer, and drain the body's output: the body has ended, or is about to be frozen."""
        if self._resetting is not None:  # no move carries that state
            self._end()
        else:
            self._inward.pause()
            self._outward.read_all()

    def input_after(self, count: int) -> bytes:
        """What was read from the peer after the first `count` bytes, which have reached the body.  Raises OSError."""
        last = self.last_input().data
        return last[len(last) - (self._inward.total_bytes - count) :]

    def detach_peer(self) -> tuple[socket.socket, tuple[bytes, bool]]:
        """Reset only the connection to the body.  Returns the real socket and the `front` for a new splice."""
        self.ended = True
        self._outward.stop()
        self._inward.stop()
        reset_on_close(self.inner)
        self.inner.close()
        return self.outer, self._inward.rest

    def close(self) -> None:
        """Close both ends.  If one has failed, the other gets a reset."""
        if self.ended:
            return
        self.ended = True
        self._outward.stop()
        self._inward.stop()
        if self._resetting is not None:
            self._resetting.cancel()
            reset_on_close(self.inner)
            if self.kept is None:
                reset_on_close(self.outer)
            else:  # the deputy keeps it open
                with contextlib.suppress(OSError):
                    disconnect_socket(self.outer)
        self.inner.close()
        if self.kept is None:
            self.outer.close()

    def _end(self) -> None:
        self.close()
        self._on_end(self)

    def _close_if_finished(self) -> None:
        if self.is_finished:
            self._end()

    def _failed(self, sock: socket.socket, error: OSError) -> None:
        """What a socket has received before its reset can still be read, so the other side gets that first."""
        is_outer = sock is self.outer
        last, useless = (self._inward, self._outward) if is_outer else (self._outward, self._inward)
        useless.stop()
        if self._resetting is None:
            last.forwards_end = error.errno == errno.EPIPE  # that reset has followed a FIN
            self._resetting = asyncio.create_task(self._reset(last, self.inner if is_outer else self.outer))
        if last.is_paused:
            self._end()

    async def _reset(self, last: OneWaySplice, sink: socket.socket) -> None:
        """A receiver that goes on sending instead of reading loses the rest, since only the reset can stop it."""
        pause_s, progress, progress_s = _FIRST_PAUSE_S, (0, 0), now()
        while tcp_state(sink) != CLOSED and (unsent_bytes(sink) or not last.finished):
            if progress != (progress := (last.total_bytes, unsent_bytes(sink))):
                progress_s = now()
            elif now() - progress_s > _STUCK_S and unread_bytes(sink):
                break
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, BEAT_S)
        self._end()


async def send_rest(sock: socket.socket, data: bytes) -> None:
    """Send the last output of a connection that the body has closed, however slow its peer is.  Owns `sock`."""
    rest = memoryview(data)
    with sock, contextlib.suppress(OSError):  # the peer has reset the connection, or is unreachable
        while rest:
            await until_writable(sock.fileno())
            with contextlib.suppress(BlockingIOError):
                rest = rest[sock.send(rest, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL) :]


def ends_of(sock: socket.socket) -> tuple[Address, Address] | None:
    """The socket's local and peer addresses, or None if it is no longer connected."""
    with contextlib.suppress(OSError):
        return normalize_address(sock.getsockname()), normalize_address(sock.getpeername())
    return None


def reset_on_close(sock: socket.socket) -> None:
    """Have close() reset the connection."""
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER_ZERO)
