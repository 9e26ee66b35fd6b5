"""The page stream: carries the pages of a process tree between two nodes, in every direction.

Each byte is read, encrypted, sent, decrypted and written once, with no pipe or file in between.  The records are
distributed over STREAMS plain TCP connections, which either end may open.  A connection begins with its number (1 byte)
and a proof of its key.  The keys derive from a secret that was sent over TLS, and serve one transfer.

A record is a length (4 bytes) followed by a payload encrypted with AES-128-OCB, with the record's number as the nonce.
The payload holds the contents of some address ranges ("runs"), a table of these runs (address, length), their count and
the PID.  A record without runs ends a round or, with the highest PID, the stream, which is incomplete without it.

A *page offer* is a record with the highest bit of its PID set.  In place of the contents it has their GMAC, and the
PID of a sibling on the receiving node.  The receiver answers at once, with one encrypted byte, whether that sibling has
the same contents at these addresses.  If not, an ordinary record follows.

In a record with the second highest bit of its PID set, the contents are compressed (compression.py).

OCB (RFC 7253) took 0.7 of the time of GCM on an AMD Zen 2, which has no VAES.  The contents come first so that they are
page-aligned: at a small offset the kernel takes twice as long to copy them.

The methods block.  `end`, called from another thread, makes them raise OSError.
"""

import asyncio
import contextlib
import hmac
import itertools
import math
import os
import socket
import struct
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, Protocol, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, AESOCB3

from migrated.core.page_runs import Run, size_of
from migrated.core.x86 import PAGE_BYTES
from migrated.linux.buffers import buffer
from migrated.linux.tcp_info import progress_of
from migrated.memory.compression import RecordCompressor, decompress
from migrated.memory.process_vm import RUNS_LIMIT, ProcessMemory
from migrated.probe.progress import STALL_S
from migrated.wire.screened_listener import screened
from omprotocol.timeouts import scaled

STREAMS: Final = 2
"""The number of parallel connections.  A single one saturates one core of the host and only half of a fast network."""
RECORD_BYTES: Final = 512 << 10
"""The memory per record: small enough to stay in the CPU cache while it is read, encrypted and sent."""
_QUIET_S: Final = 1.0
"""After so long without a record, zeros are sent too, so that the receiver sees progress."""
_CALL_TIMEOUT_S: Final = 1
"""For one system call.  One that has carried a part of a record returns only then, and hides when the stall began."""
_BUFFERED_RECORDS: Final = 24
"""The records buffered per connection until their target exists.

This is about as much as the CPUs can handle alongside dump and restore.  More would be slower, because every buffered
page is allocated twice.
"""
_NICE: Final = -5
"""Lower priority than the shims, whose dump and restore the stream waits for anyway, but higher than users' jobs."""
_CONNECT_TIMEOUT_S, _POLL_S = scaled(10.0), 0.1
_LENGTH, _RUN, _TRAILER = struct.Struct("!I"), struct.Struct("!QQ"), struct.Struct("!II")
_END: Final = 0xFFFF_FFFF
_OFFERED, _COMPRESSED = 1 << 31, 1 << 30
_TAG_BYTES: Final = 16
_OFFER: Final = struct.Struct(f"!{_TAG_BYTES}sI")
_KEY_BYTES: Final = 16
"""AES-128 is as strong as the secret and the TLS that carried it; AES-256 takes a third longer."""
_GREETING_BYTES: Final = 1 + 32 - _KEY_BYTES
_PLAIN_LIMIT_BYTES: Final = RECORD_BYTES + RUNS_LIMIT * _RUN.size + _TRAILER.size
_BUFFER_BYTES: Final = RECORD_BYTES + (32 << 10)
"""The buffer size for one record, encrypted or not, in whole pages."""
_ZERO_PAGE: Final = bytes(PAGE_BYTES)
_NOT_TAKEN: Final = "the other node takes no more of its memory"
_NOT_ARRIVING: Final = "its memory has stopped arriving"
ReadSibling = Callable[[int, Sequence[Run], memoryview], bool]
"""Reads these runs of the sibling with this PID at home into the buffer.  Returns False if that is not possible."""


class StreamBroken(OSError):
    """The page stream ended early or failed authentication."""


class Part(NamedTuple):
    """Pages to send under the name `pid`.  `skips_zeros`: the receiver takes a page that it is not sent for zeros.

    `sibling`: a process on the receiving node that probably has the same pages; they are offered before they are sent.
    """

    pid: int
    memory: ProcessMemory
    runs: Sequence[Run]
    skips_zeros: bool = False
    sibling: int = 0


@dataclass
class Sent:
    """By PID and in no order: the runs that were sent, and those that were skipped as zeros."""

    data: dict[int, list[Run]] = field(default_factory=lambda: defaultdict(list))
    zeros: dict[int, list[Run]] = field(default_factory=lambda: defaultdict(list))


class PageSink(Protocol):
    """Where received pages go.  Called from several threads."""

    def is_ready(self, pid: int) -> bool:
        """Whether `write` would go ahead without waiting for its target."""

    def write(self, pid: int, runs: Sequence[Run], data: memoryview) -> None:
        """Store `data`, the contents of `runs`.  Raises OSError."""


def load_algorithms() -> None:
    """Have OpenSSL load what a page stream needs, as it would for the first one."""
    key = hmac.digest(b"", b"", "sha256")[:_KEY_BYTES]
    for cipher in (AESOCB3, AESGCM):
        cipher(key).encrypt(bytes(12), b"", None)


class PageStream:
    """One end of one transfer, as a context manager.  `purpose` tells apart the transfers that have the same secret.

    `stall_s`: how long a connection may carry nothing; None if it waits for a dump or a restore, and its owner ends it.
    `may_compress`: this end sends, and may compress records.
    """

    def __init__(
        self, secret: str, purpose: str, stall_s: float | None = STALL_S, *, may_compress: bool = False
    ) -> None:
        labels = [f"openmosix/memory/v4 {purpose} {number}".encode() for number in range(STREAMS)]
        digests = [hmac.digest(secret.encode(), label, "sha256") for label in labels]
        self._keys = {bytes([number]) + one[_KEY_BYTES:]: one[:_KEY_BYTES] for number, one in enumerate(digests)}
        """The keys not yet used, by the greeting that proves them."""
        self._stall_s, self._may_compress = stall_s, may_compress
        self._connections: list[_Connection] = []
        self._is_ended = False
        self._round_over = threading.Barrier(STREAMS)
        """A page can be sent again in the next round on another connection, which must not overtake this one."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections:
            connection.socket.close()

    @property
    def carried_bytes(self) -> int:
        """The bytes of records sent or received so far."""
        return sum(connection.carried_bytes for connection in self._connections)

    @property
    def read_bytes(self) -> int:
        """The bytes of memory that `send` has dealt with so far, whether it sent them or not."""
        return sum(connection.read_bytes for connection in self._connections)

    def connect(self, address: str, port: int) -> None:
        """Open the connections."""
        for greeting in list(self._keys):
            self._add(opened := socket.create_connection((address, port), _CONNECT_TIMEOUT_S), greeting)
            opened.sendall(greeting)

    def accept(self, listener: socket.socket, timeout_s: float = _CONNECT_TIMEOUT_S) -> None:
        """Accept the connections that prove a key, without waiting for any other."""
        end_s = time.monotonic() + timeout_s
        with screened(listener) as port:
            while self._keys:
                if self._is_ended or time.monotonic() > end_s:
                    raise StreamBroken("the other end of its page stream did not connect")
                if (accepted := port.take(self.is_greeting, _POLL_S)) is not None:
                    self._add(accepted, accepted.recv(_GREETING_BYTES))

    def is_greeting(self, first_bytes: bytes) -> bool:
        """Whether a connection that begins with these bytes proves a key that is not yet used."""
        return any(hmac.compare_digest(one, first_bytes[:_GREETING_BYTES]) for one in self._keys)

    def send(self, parts: Iterable[Part], *, is_running: bool = False) -> Sent:
        """Send one round.  If the process `is_running`, pages that it has unmapped meanwhile are left out."""
        work = ((part, batch) for part in parts for batch in batches(part.runs))
        lock, sent = threading.Lock(), Sent()

        def send_share(connection: _Connection) -> None:
            while True:
                with lock:
                    part, batch = next(work, (None, []))
                if part is None:
                    return connection.write(0, [])
                data, zeros = connection.send_pages(part, batch, is_running=is_running)
                with lock:
                    sent.data[part.pid] += data
                    sent.zeros[part.pid] += zeros

        self._on_all(send_share)
        return sent

    def finish(self) -> None:
        """After the last round: wait until the receiver has everything and has closed the stream."""
        for connection in self._connections:
            connection.write(_END, [])
        for connection in self._connections:
            connection.wait_for_end()

    def receive(self, sink: PageSink, read_sibling: ReadSibling = lambda *_: False) -> None:
        """Receive until the sender has finished, and then end the stream, for which the sender waits."""

        def receive_share(connection: _Connection) -> None:
            try:
                while connection.receive_round(sink, read_sibling):
                    self._round_over.wait(self._stall_s)
            except threading.BrokenBarrierError:
                raise StreamBroken(_NOT_ARRIVING) from None

        self._on_all(receive_share)
        self.end()

    def end(self) -> None:
        """Break off the transfer.  Idempotent."""
        self._is_ended = True
        self._round_over.abort()
        for connection in self._connections:
            with contextlib.suppress(OSError):
                connection.socket.shutdown(socket.SHUT_RDWR)  # close() would not wake a blocked thread

    async def in_thread[Result](self, work: Callable[[], Result]) -> Result:
        """Run `work`, which uses this stream, in a thread.  Cancellation breaks off the transfer and waits for it."""
        running = asyncio.ensure_future(asyncio.to_thread(work))
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            self.end()
            await asyncio.gather(running, return_exceptions=True)
            raise

    def _add(self, opened: socket.socket, greeting: bytes) -> None:
        compressor = RecordCompressor() if self._may_compress else None
        self._connections.append(_Connection(opened, self._keys.pop(greeting), self._stall_s, compressor))
        if self._is_ended:
            raise StreamBroken("its page stream was broken off")

    def _on_all(self, work: Callable[[_Connection], None]) -> None:
        """Run `work` for each connection in a thread.  The first error ends the others, and is raised."""
        errors: list[BaseException] = []

        def run(connection: _Connection) -> None:
            os.setpriority(os.PRIO_PROCESS, 0, max(os.getpriority(os.PRIO_PROCESS, 0), _NICE))  # this thread only
            try:
                work(connection)
            except BaseException as error:
                errors.append(error)
                self.end()

        with ThreadPoolExecutor(STREAMS, "memory") as threads:
            list(threads.map(run, self._connections))
        if errors:
            raise errors[0]


class _Connection:
    """Writes or reads the records of one connection."""

    def __init__(
        self, opened: socket.socket, key: bytes, stall_s: float | None, compressor: RecordCompressor | None = None
    ) -> None:
        self.socket = opened
        self.carried_bytes = self.read_bytes = 0
        self._stall_s, self._compressor = stall_s, compressor
        self._written_at_s = time.monotonic()
        self._cipher = AESOCB3(key)
        self._nonces = (number.to_bytes(12, "big") for number in itertools.count())
        self._offer_cipher = AESGCM(hmac.digest(key, b"offers", "sha256")[:_KEY_BYTES])
        self._offer_nonces = (number.to_bytes(12, "big") for number in itertools.count())
        self._plain, self._encrypted = buffer(_BUFFER_BYTES), buffer(_BUFFER_BYTES)
        opened.settimeout(None)  # the kernel's timeouts instead, which let MSG_WAITALL take a record in one call
        for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
            opened.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", _CALL_TIMEOUT_S, 0))
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send_pages(self, part: Part, batch: list[Run], *, is_running: bool) -> tuple[list[Run], list[Run]]:
        """Send a batch.  Returns the runs that were sent, and those that were skipped as zeros."""
        self.read_bytes += (size := size_of(batch))
        try:
            part.memory.read(batch, self._plain[:size])
        except OSError:
            if is_running:
                return [], []
            raise
        skips_zeros = part.skips_zeros and time.monotonic() < self._written_at_s + _QUIET_S
        data, zeros = _squeeze_out_zeros(batch, self._plain[:size]) if skips_zeros else (batch, [])
        if data and not (part.sibling and self._offer(part, data)):
            self.write(part.pid, data)
        return data, zeros

    def write(self, pid: int, runs: Sequence[Run]) -> None:
        """Send a record for `runs`, whose contents are in the buffer."""
        size, compressor = size_of(runs), self._compressor
        if runs and compressor and (frame := compressor.compress(self._plain[:size], progress_of(self.socket))):
            size, pid = len(frame), pid | _COMPRESSED
            self._plain[:size] = frame
        self._write_record(self._plain, size, pid, runs)

    def _offer(self, part: Part, runs: Sequence[Run]) -> bool:
        """Whether the receiver has taken `runs`, whose contents stay in the buffer, from the sibling."""
        record = memoryview(bytearray(_OFFER.size + len(runs) * _RUN.size + _TRAILER.size))
        _OFFER.pack_into(record, 0, self._tag_of(self._plain[: size_of(runs)]), part.sibling)
        self._write_record(record, _OFFER.size, part.pid | _OFFERED, runs)
        self._receive_exactly(answer := self._encrypted[: 1 + _TAG_BYTES])
        try:
            return self._cipher.decrypt(next(self._nonces), answer, None) == b"\1"
        except InvalidTag:
            raise StreamBroken("an answer about its memory is forged or damaged") from None

    def _accept(self, offer: memoryview, runs: Sequence[Run], contents: memoryview, read: ReadSibling) -> bool:
        """Answer an offer.  Returns whether `contents` has been filled from the sibling."""
        tag, sibling = _OFFER.unpack(offer)
        is_read = read(sibling, runs, contents)
        is_equal = hmac.compare_digest(tag, self._tag_of(contents)) and is_read
        self._send(memoryview(self._cipher.encrypt(next(self._nonces), bytes([is_equal]), None)))
        return is_equal

    def _tag_of(self, contents: memoryview) -> bytes:
        """Not by OCB, for which OpenSSL takes associated data one block at a time."""
        return self._offer_cipher.encrypt(next(self._offer_nonces), b"", contents)

    def _write_record(self, plain: memoryview, at: int, pid: int, runs: Sequence[Run]) -> None:
        """`plain` has the first `at` bytes of the payload, and room for the rest."""
        for run in runs:
            _RUN.pack_into(plain, at, *run)
            at += _RUN.size
        _TRAILER.pack_into(plain, at, len(runs), pid)
        at += _TRAILER.size
        end = _LENGTH.size + at + _TAG_BYTES
        _LENGTH.pack_into(self._encrypted, 0, at + _TAG_BYTES)
        self._cipher.encrypt_into(next(self._nonces), plain[:at], None, self._encrypted[_LENGTH.size : end])
        self._send(self._encrypted[:end])
        self.carried_bytes += end
        self._written_at_s = time.monotonic()

    def _send(self, left: memoryview) -> None:
        while left:
            left = left[self._unless_stalled(partial(self.socket.send, left), _NOT_TAKEN) :]

    def wait_for_end(self) -> None:
        """Wait until the receiver has closed the connection."""
        self._unless_stalled(partial(self.socket.recv, 1), _NOT_TAKEN)

    def receive_round(self, sink: PageSink, read_sibling: ReadSibling) -> bool:
        """Pass the records of one round to `sink`.  Returns False at the end of the stream."""
        spare, slot = _spare_buffers(), self._plain
        waiting: list[tuple[int, list[Run], memoryview]] = []
        while True:
            pid, runs, data = self._read(slot)
            if runs and pid & _OFFERED:
                pid, offer, data = pid ^ _OFFERED, data, slot[: size_of(runs)]
                if not self._accept(offer, runs, data, read_sibling):
                    continue
            waiting += [(pid, runs, data)] if runs else []
            if runs and not sink.is_ready(pid) and (free := next(spare, None)):
                slot = free
                continue
            for record in waiting:
                sink.write(*record)
            waiting, slot = [], self._plain
            if not runs:
                return pid != _END

    def _read(self, slot: memoryview) -> tuple[int, list[Run], memoryview]:
        head = self._encrypted[: _LENGTH.size]
        self._receive_exactly(head)
        (size,) = _LENGTH.unpack(head)
        if not _TRAILER.size + _TAG_BYTES <= size <= _PLAIN_LIMIT_BYTES + _TAG_BYTES:
            raise StreamBroken("a record of its memory has an impossible length")
        encrypted, plain = self._encrypted[:size], slot[: size - _TAG_BYTES]
        self._receive_exactly(encrypted)
        self.carried_bytes += _LENGTH.size + size
        try:
            self._cipher.decrypt_into(next(self._nonces), encrypted, None, plain)
        except InvalidTag:
            raise StreamBroken("a record of its memory is forged or damaged") from None
        end = len(plain) - _TRAILER.size
        count, pid = _TRAILER.unpack_from(plain, end)
        table = end - count * _RUN.size
        runs: list[Run] = list(_RUN.iter_unpack(plain[table:end])) if table >= 0 else []
        data, size = plain[:table], size_of(runs)
        if runs and pid & _COMPRESSED and size <= RECORD_BYTES:
            try:
                pid, data = pid ^ _COMPRESSED, slot[:size]
                data[:] = decompress(plain[:table], size)
            except ValueError as error:
                raise StreamBroken(f"a record of its memory cannot be decompressed: {error}") from None
        if table < 0 or len(data) != (_OFFER.size if runs and pid & _OFFERED else size) or size > _PLAIN_LIMIT_BYTES:
            raise StreamBroken("a record of its memory is cut short")
        return pid, runs, data

    def _receive_exactly(self, slot: memoryview) -> None:
        while slot:
            count = self._unless_stalled(partial(self.socket.recv_into, slot, 0, socket.MSG_WAITALL), _NOT_ARRIVING)
            if not count:
                raise StreamBroken("its memory did not arrive")
            slot = slot[count:]

    def _unless_stalled[Result](self, call: Callable[[], Result], why_stalled: str) -> Result:
        end_s = time.monotonic() + (self._stall_s or math.inf)
        while True:
            try:
                return call()
            except BlockingIOError:
                if time.monotonic() >= end_s:
                    raise StreamBroken(why_stalled) from None


def _spare_buffers() -> Iterator[memoryview]:
    """The buffers for records that arrive early.  Nothing is allocated before the first is needed."""
    area = buffer(_BUFFERED_RECORDS * _BUFFER_BYTES, huge_pages=True)
    for at in range(0, len(area), _BUFFER_BYTES):
        yield area[at : at + _BUFFER_BYTES]


def _squeeze_out_zeros(batch: list[Run], data: memoryview) -> tuple[list[Run], list[Run]]:
    """Remove the pages of zeros from `data`, the contents of `batch`.  Returns the runs left, and those removed."""
    first_words = data.cast("Q")[:: PAGE_BYTES // 8].tolist()
    candidates = [page * PAGE_BYTES for page, word in enumerate(first_words) if not word] if 0 in first_words else []
    empty = {at for at in candidates if data[at : at + PAGE_BYTES].tobytes() == _ZERO_PAGE}
    if not empty:
        return batch, []
    kept: list[Run] = []
    zeros: list[Run] = []
    source = target = 0
    for address, length in batch:
        for is_zero, pages in itertools.groupby(range(source, source + length, PAGE_BYTES), empty.__contains__):
            size = sum(PAGE_BYTES for _ in pages)
            (zeros if is_zero else kept).append((address, size))
            if not is_zero:
                data[target : target + size] = data[source : source + size]
                target += size
            address, source = address + size, source + size
    return kept, zeros


def batches(runs: Iterable[Run]) -> Iterator[list[Run]]:
    """Split and group runs of whole pages, in order, into batches that each fit one record."""
    batch: list[Run] = []
    space = RECORD_BYTES
    for address, length in runs:
        while length:
            part = min(length, space)
            batch.append((address, part))
            address, length, space = address + part, length - part, space - part
            if not space:
                yield batch
                batch, space = [], RECORD_BYTES
    if batch:
        yield batch
