"""The page stream: copies memory from the frozen process at home into its body at the post-restore barrier.

Each byte is read, encrypted, sent, decrypted and written once, with no pipe, file or extra copy in between.  The
records are distributed round-robin over STREAMS plain TCP connections.  A connection begins with its number (1 byte).
Its key is derived from the offer's secret, which was sent over TLS.

A record is a length (4 bytes) followed by a payload encrypted with AES-128-OCB, with the record's number as the nonce.
The payload holds the contents of some address ranges ("runs"), a table of these runs (address, length), and their
count.  A record without runs ends the stream; a stream that ends without it is incomplete.

OCB (RFC 7253) took 0.7 of the time of GCM on an AMD Zen 2, which has no VAES.  The contents come first so that they are
page-aligned: at a small offset the kernel takes twice as long to copy them.

Everything here blocks and must run in a thread.  Shutting the socket down ends it with an OSError.
"""

from __future__ import annotations

import contextlib
import hmac
import itertools
import os
import socket
import struct
import threading
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import CancelledError, Future

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESOCB3

from migrated.images.pagemap import Run
from migrated.linux.buffers import buffer
from migrated.memory.process_vm import RUNS_LIMIT, ProcessMemory
from omprotocol.timeouts import scaled

STREAMS = 2
"""The number of parallel connections.  A single one saturates one core of the host and only half of a fast network."""
RECORD_BYTES = 512 << 10
"""The memory per record: small enough to stay in the CPU cache while it is read, encrypted and sent."""
_BUFFERED_RECORDS = 24
"""The records buffered per stream until the body exists.

This is about as much as the CPUs can handle alongside dump and restore.  More would be slower, because every buffered
page is allocated twice.
"""
_NICE = -5
"""Lower priority than the shims, whose dump and restore the stream waits for anyway, but higher than users' jobs."""
_FIRST_RECORD_TIMEOUT_S = scaled(10.0)
STALL_S = scaled(60)
"""How long the receiver waits for data from home before it gives up."""
_LENGTH, _COUNT, _RUN = struct.Struct("!I"), struct.Struct("!I"), struct.Struct("!QQ")
_TAG_BYTES = 16
_KEY_BYTES = 16
"""AES-128 is as strong as the secret and the TLS that carried it; AES-256 takes a third longer."""
_PLAIN_LIMIT_BYTES = RECORD_BYTES + RUNS_LIMIT * _RUN.size + _COUNT.size
_BUFFER_BYTES = RECORD_BYTES + (32 << 10)
"""The buffer size for one record, encrypted or not, in whole pages."""


class StreamBroken(OSError):
    """The page stream ended early or failed authentication."""


def stream_keys(token: str, migration_id: str) -> list[bytes]:
    """Derive the key of each stream of one migration."""
    labels = [f"openmosix/memory/v3 {migration_id} {number}" for number in range(STREAMS)]
    return [hmac.digest(token.encode(), label.encode(), "sha256")[:_KEY_BYTES] for label in labels]


def send_memory(stream: socket.socket, keys: Sequence[bytes], number: int, pid: int, runs: Iterable[Run]) -> int:
    """Send stream `number`'s share of the `runs` of the frozen process `pid`, and return the bytes sent.

    Raises OSError.
    """
    cipher = AESOCB3(keys[number])
    stream.sendall(bytes([number]))
    plain, encrypted = buffer(_BUFFER_BYTES), buffer(_BUFFER_BYTES)
    nonces = itertools.count()
    sent = 1
    with _lowered_priority(), ProcessMemory(pid) as memory:
        for batch in itertools.chain(itertools.islice(batches(runs), number, None, STREAMS), [[]]):
            at = sum(length for _, length in batch)
            memory.read(batch, plain[:at])
            for run in batch:
                _RUN.pack_into(plain, at, *run)
                at += _RUN.size
            _COUNT.pack_into(plain, at, len(batch))
            at += _COUNT.size
            end = _LENGTH.size + at + _TAG_BYTES
            _LENGTH.pack_into(encrypted, 0, at + _TAG_BYTES)
            cipher.encrypt_into(_nonce(nonces), plain[:at], None, encrypted[_LENGTH.size : end])
            stream.sendall(encrypted[:end])
            sent += end
    return sent


class MemoryReceiver:
    """Receives the page stream, with one thread per connection.  Buffers records until the target process exists."""

    def __init__(self, listener: socket.socket, keys: Sequence[bytes], timeout_s: float) -> None:
        """Accept home's connections on `listener`, waiting at most `timeout_s`.  Unauthenticated ones are dropped."""
        self.written: list[Future[None]] = [Future() for _ in keys]
        """One future per thread: done when its share is written, OSError if the stream or the process is lost."""
        self._target: Future[int] = Future()
        self._awaited = dict(enumerate(keys))
        self._sockets = [listener]
        listener.settimeout(timeout_s)
        for written in self.written:
            threading.Thread(target=self._run, args=(listener, written), name="memory", daemon=True).start()

    def write_into(self, pid: int) -> None:
        """Start writing into process `pid`.  Returns at once; wait for `written`."""
        self._target.set_result(pid)

    def end(self) -> None:
        """Make the threads exit.  Idempotent."""
        self._target.cancel()
        for waiting in self._sockets:
            with contextlib.suppress(OSError):
                waiting.shutdown(socket.SHUT_RDWR)  # close() would not wake a blocked thread

    def _run(self, listener: socket.socket, written: Future[None]) -> None:
        try:
            while not self._receive_from(listener.accept()[0]):
                pass
            written.set_result(None)
        except TimeoutError:
            written.set_exception(StreamBroken("its memory did not come"))
        except (OSError, CancelledError) as error:
            written.set_exception(error)

    def _receive_from(self, stream: socket.socket) -> bool:
        """Receive one stream.  Returns False if it fails to authenticate; raises OSError if it is cut later."""
        self._sockets.append(stream)
        with stream, _lowered_priority():
            stream.settimeout(_FIRST_RECORD_TIMEOUT_S)
            buffers = _record_buffers()
            first = next(buffers)
            try:
                number = stream.recv(1)
                records = _RecordReader(stream, self._awaited[number[0]])
                buffered = [records.take(first)]
                del self._awaited[number[0]]
            except (OSError, LookupError):
                return False
            stream.settimeout(None)
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", STALL_S, 0))
            while not records.finished and not self._target.done() and (slot := next(buffers, None)):
                buffered.append(records.take(slot))
            with ProcessMemory(self._target.result()) as memory:
                for record in buffered:
                    _write_record(memory, record)
                while not records.finished:
                    _write_record(memory, records.take(first))
        return True


@contextlib.contextmanager
def _lowered_priority() -> Iterator[None]:
    """Lower the calling thread's priority to _NICE for the duration of the block."""
    own = os.getpriority(os.PRIO_PROCESS, 0)
    os.setpriority(os.PRIO_PROCESS, 0, max(own, _NICE))
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, own)


def _record_buffers() -> Iterator[memoryview]:
    """Return the buffers for records that arrive early.  Their pages are allocated only on first use."""
    area = buffer(_BUFFERED_RECORDS * _BUFFER_BYTES, huge_pages=True)
    return (area[at : at + _BUFFER_BYTES] for at in range(0, len(area), _BUFFER_BYTES))


class _RecordReader:
    """Reads and decrypts the records of one stream."""

    def __init__(self, stream: socket.socket, key: bytes) -> None:
        self.finished = False
        """Whether the last record has been read."""
        self._stream = stream
        self._cipher = AESOCB3(key)
        self._nonces = itertools.count()
        self._encrypted = buffer(_BUFFER_BYTES)

    def take(self, slot: memoryview) -> memoryview:
        """Read the next record and decrypt it into `slot`.  Raises StreamBroken, OSError."""
        head = self._encrypted[: _LENGTH.size]
        _receive_exactly(self._stream, head)
        (size,) = _LENGTH.unpack(head)
        if not _COUNT.size + _TAG_BYTES <= size <= _PLAIN_LIMIT_BYTES + _TAG_BYTES:
            raise StreamBroken("a record of its memory has an impossible length")
        encrypted, plain = self._encrypted[:size], slot[: size - _TAG_BYTES]
        _receive_exactly(self._stream, encrypted)
        try:
            self._cipher.decrypt_into(_nonce(self._nonces), encrypted, None, plain)
        except InvalidTag:
            raise StreamBroken("a record of its memory is forged or damaged") from None
        self.finished = not _COUNT.unpack_from(plain, len(plain) - _COUNT.size)[0]
        return plain


def _receive_exactly(stream: socket.socket, slot: memoryview) -> None:
    while slot:
        try:
            count = stream.recv_into(slot, 0, socket.MSG_WAITALL)
        except BlockingIOError:
            raise StreamBroken(f"nothing of its memory came for {STALL_S} s") from None
        if not count:
            raise StreamBroken("its memory did not arrive")
        slot = slot[count:]


def _write_record(memory: ProcessMemory, plain: memoryview) -> None:
    end = len(plain) - _COUNT.size
    table = end - _COUNT.unpack_from(plain, end)[0] * _RUN.size
    runs: list[Run] = list(_RUN.iter_unpack(plain[table:end])) if table >= 0 else []
    if sum(length for _, length in runs) != table:
        raise StreamBroken("a record of its memory is cut short")
    memory.write(runs, plain[:table])


def batches(runs: Iterable[Run]) -> Iterator[list[Run]]:
    """Split and group the runs, in order, into batches that each fit one record."""
    batch: list[Run] = []
    space = RECORD_BYTES
    for address, length in runs:
        while length:
            part = min(length, space)
            batch.append((address, part))
            address, length, space = address + part, length - part, space - part
            if not space or len(batch) == RUNS_LIMIT:
                yield batch
                batch, space = [], RECORD_BYTES
    if batch:
        yield batch


def _nonce(numbers: Iterator[int]) -> bytes:
    return next(numbers).to_bytes(12, "big")
