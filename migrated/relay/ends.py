"""The two ends of a relay: a Source reads a descriptor and sends Data, a Sink writes that Data to a descriptor.

Input has its Source at home and its Sink on the host, and output the reverse.  A Source stops reading while a window
of bytes is in flight; the Sink acknowledges what it has written with `Taken`.  O_NONBLOCK is never set on an open file
description of the process itself: callers pass in separate descriptions.
"""

import asyncio
import contextlib
import errno
import fcntl
import math
import os
import select
from collections import deque
from collections.abc import Callable

from migrated.linux.poll import readable
from migrated.relay.input_order import InputOrder
from migrated.relay.messages import Broken, Data, EndOfInput, Taken
from migrated.relay.output_order import OutputOrder
from migrated.relay.reopen import read_nonblocking
from migrated.wire.messages import Message

WINDOW_BYTES = 128 << 10
"""The window of a terminal."""
BULK_WINDOW_BYTES = 256 << 10
"""The window of a pipe or socket."""
WIDE_PIPE_BYTES = 256 << 10
"""Up to this size a pipe is enlarged to keep output in order.  A return may need the rest of the usual 1 MiB."""
_BULK_WRITE_BYTES = 32 << 10
"""Writes of this size are acknowledged together: an acknowledgement costs nearly as much as the data."""
_READ_BYTES = 64 << 10
Post = Callable[[Message], None]


class Source:
    """Reads `fd` while the window is open and it is not paused.  Owns `fd`.

    If `post` is an OutputOrder, that decides when to read.
    """

    def __init__(self, relay: int, fd: int, post: Post, *, terminal: bool = False, paused: bool = False) -> None:
        self.relay = relay
        self.fd = fd
        self._post = post
        self._order = post if isinstance(post, OutputOrder) else None
        self._inputs: InputOrder | None = None
        self._was_full = False
        self._terminal = terminal
        self._window_bytes = WINDOW_BYTES if terminal else BULK_WINDOW_BYTES
        self._in_flight = 0
        self._paused = paused
        self._watched = False
        self.ended = False
        self._loop = asyncio.get_running_loop()
        self._update()

    def join(self, inputs: InputOrder) -> None:
        """At home: be read in order with the body's other inputs."""
        self._inputs = inputs
        inputs.watch(self)

    def catch_up(self) -> bool:
        """See `Input`."""
        while self._may_read() and self._read_once():
            pass
        return self.has_unsent

    @property
    def has_unsent(self) -> bool:
        """Whether data, or the end of file, is waiting in the descriptor."""
        return not self.ended and bool(readable([self.fd], 0))

    def taken(self, count: int) -> None:
        """Open the window by `count` bytes, which the Sink has acknowledged."""
        self._in_flight = max(0, self._in_flight - count)
        self._update()

    def pause(self) -> None:
        """Read no more until `resume`."""
        self._paused = True
        self._update()

    def resume(self) -> None:
        """Read again."""
        self._paused = False
        self._update()

    def put_in_front(self, data: bytes) -> None:
        """Send `data` before anything that is read."""
        self._deliver(data)
        self._update()

    def drain(self) -> None:
        """Read and send all available data, ignoring the window.  For use when the writing process is stopped."""
        while not self.ended and self._read_once():
            pass

    @property
    def is_in_flight(self) -> bool:
        """Whether data is unacknowledged."""
        return self._in_flight > 0

    @property
    def has_backlog(self) -> bool:
        """Whether the window is full, or has been since the descriptor was last emptied."""
        return not self.ended and (self._was_full or self._in_flight >= self._window_bytes)

    def send_next(self) -> None:
        """Read once, and send that."""
        self._readable()

    def send_present(self) -> None:
        """Like `drain`, for a running writer, which may write as fast as this reads."""
        most_bytes = 0 if self.ended else self._in_flight + self._capacity_bytes()
        while not (self._paused or self.ended) and self._in_flight < most_bytes and self._read_once():
            pass

    def send_announced(self) -> None:
        """Send what is waiting, ahead of a message that may announce it.  Exceeds the window by a bounded amount."""
        most_bytes = self._window_bytes + BULK_WINDOW_BYTES
        while not (self._paused or self.ended) and self._in_flight < most_bytes and self._read_once():
            pass

    def hang_up(self) -> None:
        """The destination has no reader left: stop reading."""
        self.close()

    def close(self) -> None:
        """Stop reading and close the descriptor."""
        if self.fd < 0:
            return
        self.ended = True
        self._update()
        os.close(self.fd)
        self.fd = -1

    def _capacity_bytes(self) -> int:
        return BULK_WINDOW_BYTES  # more than the default buffer of a socket or terminal

    def _update(self) -> None:
        if self.ended and self._inputs is not None:
            self._inputs.unwatch(self)
        wanted = self._may_read()
        self._was_full |= self._in_flight >= self._window_bytes
        if wanted == self._watched:
            return
        self._watched = wanted
        if self._order is None and wanted:
            self._loop.add_reader(self.fd, self._readable)
        elif self._order is None:
            self._loop.remove_reader(self.fd)
        elif wanted:
            self._order.watch(self.fd, self)
        else:
            self._order.unwatch(self.fd)

    def _may_read(self) -> bool:
        return not (self._paused or self.ended) and self._in_flight < self._window_bytes

    def _readable(self) -> None:
        self._read_once()

    def _read_once(self) -> bool:
        if self._order is not None:
            self._order.note_read(self)
        with contextlib.nullcontext() if self._inputs is None else self._inputs.reading(self):
            try:
                data = self._read()
            except BlockingIOError, InterruptedError:
                self._was_full = False
                return False
            if data:
                self._deliver(data)
            else:
                self._at_end()
        self._update()
        return bool(data)

    def _read(self) -> bytes:
        """Read what is available; b"" at end of file.  Raises BlockingIOError."""
        try:
            return (os.read if self._terminal else read_nonblocking)(self.fd, _READ_BYTES)
        except OSError as error:
            if error.errno == errno.EIO and self._terminal:
                return b""  # a hung-up terminal reads as its end
            raise

    def _deliver(self, data: bytes) -> None:
        self._in_flight += len(data)
        self._post(Data(relay=self.relay, data=data))

    def _at_end(self) -> None:
        self.ended = True
        self._post(EndOfInput(relay=self.relay))


class Sink:
    """Writes what arrives to `fd`, acknowledging each byte written.  Owns `fd`."""

    def __init__(self, relay: int, fd: int, post: Post) -> None:
        self.relay = relay
        self.fd = fd
        self._post = post
        self._buffer: deque[bytes] = deque()
        self._end_wanted = False
        self._watched = self._watches_readers = False
        self._unacknowledged = 0
        self._delayed_bytes = 0
        self._delays = not os.isatty(fd)  # home needs the exact count of a terminal's input in flight
        self.broken = False
        self._loop = asyncio.get_running_loop()
        self._empty = asyncio.Event()
        self._empty.set()

    def data(self, data: bytes) -> None:
        """Queue bytes to be written.  If the descriptor is closed or has no reader, acknowledge and drop them."""
        if self.broken or self.fd < 0:
            self._post(Taken(relay=self.relay, count=len(data)))
            return
        self._buffer.append(data)
        self._empty.clear()
        self._writable()

    def write_queued(self) -> None:
        """Write now as much of the queue as fits."""
        if self._buffer:
            self._writable()

    def watch_readers(self) -> None:
        """For a pipe: notice at once when its last reader closes, not only at the next write.  Idempotent."""
        if self.fd >= 0 and not self.broken:
            self._watches_readers = True
            self._loop.add_reader(self.fd, self.mark_broken)  # POLLERR is all that makes a writing end readable

    def end(self) -> None:
        """Handle the end of input: close the descriptor once the queue is written."""
        self._end_wanted = True
        self._finish_if_done()

    def leave(self) -> None:
        """The source was closed.  Like `end`, but a socket is not shut down."""
        self.end()

    def post(self, message: Message) -> None:
        """Send a message to the shim that has the source."""
        self._post(message)

    @property
    def is_written(self) -> bool:
        """Whether nothing is queued."""
        return self._empty.is_set()

    async def written(self) -> None:
        """Wait until everything queued is written, or cannot be."""
        await self._empty.wait()

    def unwritten(self) -> bytes:
        """Empty the queue, acknowledge its bytes and return them."""
        rest = b"".join(self._buffer)
        self._buffer.clear()
        self._acknowledge(max(0, len(rest) - self._unacknowledged))
        self._unacknowledged = 0
        self._watch(False)
        self._empty.set()
        return rest

    def widen(self, most_bytes: float = math.inf) -> bool:
        """Write the whole queue now, enlarging the pipe as needed, up to `most_bytes`.

        Returns False if the pipe cannot grow enough (/proc/sys/fs/pipe-max-size), or if it is a terminal.
        """
        self._writable()
        while self._buffer:
            try:
                if (size_bytes := 2 * fcntl.fcntl(self.fd, fcntl.F_GETPIPE_SZ)) > most_bytes:
                    return False
                fcntl.fcntl(self.fd, fcntl.F_SETPIPE_SZ, size_bytes)
            except OSError:
                return False
            self._writable()
        return True

    def give(self, data: bytes) -> None:
        """Queue bytes that were taken back earlier.  They were acknowledged then, and are not acknowledged again."""
        self._unacknowledged += len(data)
        self.data(data)

    def charge_requeued(self) -> None:
        """Count the unwritten bytes from `give` against the source's window, so that it does not send a full one."""
        if self._unacknowledged:
            self._post(Taken(relay=self.relay, count=-self._unacknowledged))
            self._unacknowledged = 0

    def reopen(self, fd: int) -> None:
        """Use a new descriptor for a pipe that was closed at end of input.  It is closed again once written."""
        self.fd = fd

    def end_again(self) -> None:
        """Close the descriptor if the input has ended and the queue is empty."""
        self._finish_if_done()

    def close(self) -> None:
        """Drop the queue and close the descriptor."""
        if self.fd < 0:
            return
        self._acknowledge(0)
        self._drop_queue()
        os.close(self.fd)
        self.fd = -1

    def mark_broken(self) -> None:
        """The descriptor has no reader left: report that once, and drop the queue."""
        if self.broken:
            return
        self.broken = True
        self._drop_queue()
        self._report_broken()

    def _drop_queue(self) -> None:
        if self._watches_readers:
            self._watches_readers = False
            self._loop.remove_reader(self.fd)
        self._watch(False)
        self._buffer.clear()
        self._empty.set()

    def _writable(self) -> None:
        while self._buffer:
            try:
                count = self._write(self._buffer[0])
            except BlockingIOError, InterruptedError:
                self._watch(True)
                return
            except OSError:
                self.mark_broken()
                return
            silent = min(count, self._unacknowledged)
            self._unacknowledged -= silent
            if self._delays and count - silent >= _BULK_WRITE_BYTES and self._delayed_bytes + count < WINDOW_BYTES:
                self._delayed_bytes += count - silent  # less than any window, so the Source keeps reading
            else:
                self._acknowledge(count - silent)
            if count < len(self._buffer[0]):
                self._buffer[0] = self._buffer[0][count:]
            else:
                self._buffer.popleft()
        self._watch(False)
        self._empty.set()
        self._finish_if_done()

    def _acknowledge(self, count: int) -> None:
        """Acknowledge `count` bytes, and those whose acknowledgement was delayed."""
        count, self._delayed_bytes = count + self._delayed_bytes, 0
        if count:
            self._post(Taken(relay=self.relay, count=count))

    def _report_broken(self) -> None:
        self._post(Broken(relay=self.relay))

    def _write(self, data: bytes) -> int:
        """Write as much of `data` as possible, and return the byte count.  Raises OSError."""
        return os.write(self.fd, data)

    def _finish_if_done(self) -> None:
        if self._end_wanted and not self._buffer:
            self.close()

    def _watch(self, wanted: bool) -> None:
        if wanted and not self._watched:
            self._loop.add_writer(self.fd, self._writable)
        elif self._watched and not wanted:
            self._loop.remove_writer(self.fd)
        self._watched = wanted


def hung_up(fd: int) -> bool:
    """Whether the read end of a pipe has no writer left, or a terminal is hung up."""
    return _polls_as(fd, select.POLLHUP)


def has_no_reader(fd: int) -> bool:
    """Whether the write end of a pipe has no reader left."""
    return _polls_as(fd, select.POLLERR)


def _polls_as(fd: int, wanted: int) -> bool:
    poll = select.poll()
    poll.register(fd, select.POLLIN)
    return any(event & wanted for _, event in poll.poll(0))
