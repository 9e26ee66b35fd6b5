"""The memory of a process on its way to its host: out of the frozen original, into the copy at its gate.

Each byte is read once, sealed, sent, opened and written once: no pipe, no file, no second copy.
It goes over STREAMS connections of plain TCP at once, each with every so-manyth record.  A connection begins with its
number (1 byte); its key comes from the secret of the offer, which travelled by TLS.
A record is its length (4 bytes) and, under AES-128-OCB with the record's number as nonce, the bytes of some runs, the
table of these runs (address, length), and their number.  One without runs is the last: what ends before it is no
memory.  OCB (RFC 7253) took 0.7 of the time of GCM on an AMD Zen 2, which has no VAES.
The bytes stand first, so that pages are copied to where pages begin: a little further the kernel takes twice the time.
Everything here blocks: it belongs into a thread, and ends with an OSError once somebody shuts its socket down.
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
"""One keeps one core of the host busy, and a fast network half idle."""
RECORD_BYTES = 512 << 10
"""Memory in one record: what is read, sealed and sent in one go stays in the processor's cache."""
_HELD_RECORDS = 24
"""Of each stream, while the copy is still being made: as much as the processors have time for beside dump and restore.
More costs more than it gains, since every page that waits is allocated twice."""
_NICE = -5
"""Behind the shims, for whose dump and restore the memory has to wait anyway, and still before the jobs of users."""
_FIRST_RECORD_TIMEOUT_S = scaled(10.0)
STALL_S = scaled(60)
"""How long home may send nothing."""
_LENGTH, _COUNT, _RUN = struct.Struct("!I"), struct.Struct("!I"), struct.Struct("!QQ")
_TAG_BYTES = 16
_KEY_BYTES = 16
"""As strong as the secret and the TLS that it came by; twice as many take a third more time."""
_PLAIN_LIMIT_BYTES = RECORD_BYTES + RUNS_LIMIT * _RUN.size + _COUNT.size
_ROOM_BYTES = RECORD_BYTES + (32 << 10)
"""For one record, sealed or not, in whole pages."""


class MemoryCut(OSError):
    """The stream ended early, or its bytes are not those that home has sent."""


def keys_of(token: str, migration_id: str) -> list[bytes]:
    """The keys of one migration's streams."""
    labels = [f"openmosix/memory/v3 {migration_id} {number}" for number in range(STREAMS)]
    return [hmac.digest(token.encode(), label.encode(), "sha256")[:_KEY_BYTES] for label in labels]


def send_memory(stream: socket.socket, keys: Sequence[bytes], number: int, pid: int, runs: Iterable[Run]) -> int:
    """Send the part of stream `number` in these runs of process `pid`, which stands still; returns the bytes sent.

    Raises OSError.
    """
    cipher = AESOCB3(keys[number])
    stream.sendall(bytes([number]))
    plain, sealed = buffer(_ROOM_BYTES), buffer(_ROOM_BYTES)
    nonces = itertools.count()
    sent = 1
    with _behind_the_shims(), ProcessMemory(pid) as memory:
        for batch in itertools.chain(itertools.islice(batches(runs), number, None, STREAMS), [[]]):
            at = sum(length for _, length in batch)
            memory.read(batch, plain[:at])
            for run in batch:
                _RUN.pack_into(plain, at, *run)
                at += _RUN.size
            _COUNT.pack_into(plain, at, len(batch))
            at += _COUNT.size
            end = _LENGTH.size + at + _TAG_BYTES
            _LENGTH.pack_into(sealed, 0, at + _TAG_BYTES)
            cipher.encrypt_into(_nonce(nonces), plain[:at], None, sealed[_LENGTH.size : end])
            stream.sendall(sealed[:end])
            sent += end
    return sent


class MemoryReceiver:
    """The other ends of `send_memory`: threads that hold what comes until there is a process to write it into."""

    def __init__(self, listener: socket.socket, keys: Sequence[bytes], timeout_s: float) -> None:
        """Wait for home on `listener`, at most `timeout_s`; strangers are dropped."""
        self.written: list[Future[None]] = [Future() for _ in keys]
        """Done when all of the memory is in its place; an OSError when it did not come or the process is gone."""
        self._target: Future[int] = Future()
        self._awaited = dict(enumerate(keys))
        self._sockets = [listener]
        listener.settimeout(timeout_s)
        for written in self.written:
            threading.Thread(target=self._run, args=(listener, written), name="memory", daemon=True).start()

    def write_into(self, pid: int) -> None:
        """The process is there.  Returns at once; see `written`."""
        self._target.set_result(pid)

    def end(self) -> None:
        """Have the thread end.  Idempotent."""
        self._target.cancel()
        for waiting in self._sockets:
            with contextlib.suppress(OSError):
                waiting.shutdown(socket.SHUT_RDWR)  # a close would not wake it

    def _run(self, listener: socket.socket, written: Future[None]) -> None:
        try:
            while not self._receive_from(listener.accept()[0]):
                pass
            written.set_result(None)
        except TimeoutError:
            written.set_exception(MemoryCut("its memory did not come"))
        except (OSError, CancelledError) as error:
            written.set_exception(error)

    def _receive_from(self, stream: socket.socket) -> bool:
        """False when it was a stranger's connection.  Raises OSError when home's was cut."""
        self._sockets.append(stream)
        with stream, _behind_the_shims():
            stream.settimeout(_FIRST_RECORD_TIMEOUT_S)
            rooms = _rooms()
            first = next(rooms)
            try:
                number = stream.recv(1)
                records = _Records(stream, self._awaited[number[0]])
                held = [records.take(first)]
                del self._awaited[number[0]]
            except (OSError, LookupError):
                return False
            stream.settimeout(None)
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", STALL_S, 0))
            while not records.over and not self._target.done() and (room := next(rooms, None)):
                held.append(records.take(room))
            with ProcessMemory(self._target.result()) as memory:
                for record in held:
                    _write_record(memory, record)
                while not records.over:
                    _write_record(memory, records.take(first))
        return True


@contextlib.contextmanager
def _behind_the_shims() -> Iterator[None]:
    """For the calling thread alone."""
    own = os.getpriority(os.PRIO_PROCESS, 0)
    os.setpriority(os.PRIO_PROCESS, 0, max(own, _NICE))
    try:
        yield
    finally:
        os.setpriority(os.PRIO_PROCESS, 0, own)


def _rooms() -> Iterator[memoryview]:
    """Places for the records that may be held, each taking memory only when it is used."""
    area = buffer(_HELD_RECORDS * _ROOM_BYTES, huge_pages=True)
    return (area[at : at + _ROOM_BYTES] for at in range(0, len(area), _ROOM_BYTES))


class _Records:
    """The records that come on one stream."""

    def __init__(self, stream: socket.socket, key: bytes) -> None:
        self.over = False
        """Whether the last one has been taken."""
        self._stream = stream
        self._cipher = AESOCB3(key)
        self._nonces = itertools.count()
        self._sealed = buffer(_ROOM_BYTES)

    def take(self, room: memoryview) -> memoryview:
        """The next record, opened into `room`.  Raises MemoryCut, OSError."""
        head = self._sealed[: _LENGTH.size]
        _fill(self._stream, head)
        (size,) = _LENGTH.unpack(head)
        if not _COUNT.size + _TAG_BYTES <= size <= _PLAIN_LIMIT_BYTES + _TAG_BYTES:
            raise MemoryCut("a record of its memory has an impossible length")
        sealed, plain = self._sealed[:size], room[: size - _TAG_BYTES]
        _fill(self._stream, sealed)
        try:
            self._cipher.decrypt_into(_nonce(self._nonces), sealed, None, plain)
        except InvalidTag:
            raise MemoryCut("a record of its memory is forged or damaged") from None
        self.over = not _COUNT.unpack_from(plain, len(plain) - _COUNT.size)[0]
        return plain


def _fill(stream: socket.socket, room: memoryview) -> None:
    while room:
        try:
            count = stream.recv_into(room, 0, socket.MSG_WAITALL)
        except BlockingIOError:
            raise MemoryCut(f"nothing of its memory came for {STALL_S} s") from None
        if not count:
            raise MemoryCut("its memory did not arrive")
        room = room[count:]


def _write_record(memory: ProcessMemory, plain: memoryview) -> None:
    end = len(plain) - _COUNT.size
    table = end - _COUNT.unpack_from(plain, end)[0] * _RUN.size
    runs: list[Run] = list(_RUN.iter_unpack(plain[table:end])) if table >= 0 else []
    if sum(length for _, length in runs) != table:
        raise MemoryCut("a record of its memory is cut short")
    memory.write(runs, plain[:table])


def batches(runs: Iterable[Run]) -> Iterator[list[Run]]:
    """The runs in order, cut and gathered into what fits one record."""
    batch: list[Run] = []
    room = RECORD_BYTES
    for address, length in runs:
        while length:
            part = min(length, room)
            batch.append((address, part))
            address, length, room = address + part, length - part, room - part
            if not room or len(batch) == RUNS_LIMIT:
                yield batch
                batch, room = [], RECORD_BYTES
    if batch:
        yield batch


def _nonce(numbers: Iterator[int]) -> bytes:
    return next(numbers).to_bytes(12, "big")
