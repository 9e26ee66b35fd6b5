"""The page stream copies memory exactly, and rejects truncated, altered and unauthenticated streams."""

from __future__ import annotations

import contextlib
import ctypes
import mmap
import os
import socket
import threading
from collections.abc import Callable

import pytest

from migrated.images.pagemap import Run
from migrated.memory.stream import (
    RECORD_BYTES,
    STREAMS,
    MemoryReceiver,
    StreamBroken,
    batches,
    send_memory,
    stream_keys,
)

KEYS = stream_keys("secret", "1234")
PAGE = mmap.PAGESIZE


class Memory:
    """Anonymous memory of the test process, which is both source and target of the stream."""

    def __init__(self, content: bytes) -> None:
        self.map = mmap.mmap(-1, len(content), flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        self.map[:] = content
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self.map))


def recorded(runs: list[Run]) -> list[bytes]:
    """Return the bytes that are sent on each connection."""
    return [recorded_stream(runs, number) for number in range(STREAMS)]


def recorded_stream(runs: list[Run], number: int) -> bytes:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        parts: list[bytes] = []

        def listen() -> None:
            while part := theirs.recv(1 << 20):
                parts.append(part)

        listener = threading.Thread(target=listen)
        listener.start()
        sent = send_memory(ours, KEYS, number, os.getpid(), runs)
        ours.close()
        listener.join()
    assert sent == sum(map(len, parts))
    return b"".join(parts)


def played(streams: list[bytes], keys: list[bytes] = KEYS, timeout_s: float = 0.2) -> None:
    """Replay `streams` into this process.  The receiver waits `timeout_s` for each connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        receiver = MemoryReceiver(listener, keys, timeout_s)
        receiver.write_into(os.getpid())
        try:
            for stream in streams:
                with socket.create_connection(listener.getsockname()) as sender, contextlib.suppress(ConnectionError):
                    sender.sendall(stream)
            for written in receiver.written:
                written.result()
        finally:
            receiver.end()


def test_every_byte_is_written_to_its_address() -> None:
    content = os.urandom(RECORD_BYTES * 2 + 3 * PAGE)
    memory = Memory(content)
    left_out = slice(PAGE, 2 * PAGE)
    runs = [(memory.address, PAGE), (memory.address + 2 * PAGE, len(content) - 2 * PAGE)]
    streams = recorded(runs)
    assert content[:64] not in b"".join(streams)
    memory.map[:] = bytes(len(content))
    played([b"GET / HTTP/1.1\r\n\r\n", *reversed(streams)], timeout_s=60.0)
    expected = bytearray(content)
    expected[left_out] = bytes(PAGE)
    assert memory.map[:] == expected


@pytest.mark.parametrize(
    "change",
    [
        lambda stream: stream[:-1],
        lambda stream: stream[: -(4 + 4 + 16)],
        lambda stream: stream[:-1] + bytes([stream[-1] ^ 1]),
        lambda stream: stream[:100] + bytes([stream[100] ^ 1]) + stream[101:],
        lambda stream: b"GET / HTTP/1.1\r\n\r\n",
        lambda stream: b"",
        lambda stream: b"\x01" + stream[1:],
    ],
    ids=["cut", "without its end", "another end", "another byte", "a stranger", "nothing", "as another"],
)
def test_an_altered_stream_is_refused(change: Callable[[bytes], bytes]) -> None:
    memory = Memory(os.urandom(PAGE))
    first, *others = recorded([(memory.address, PAGE)])
    with pytest.raises(StreamBroken):
        played([change(first), *others])


def test_one_stream_cannot_be_replayed_as_another() -> None:
    with pytest.raises(StreamBroken):
        played(recorded([])[:1] * STREAMS)


def test_another_migration_has_another_key() -> None:
    with pytest.raises(StreamBroken):
        played(recorded([]), stream_keys("secret", "1235"))


def test_batches_keep_order_and_fit() -> None:
    runs = [(0, PAGE), (9 * PAGE, 3 * RECORD_BYTES), *((n << 40, PAGE) for n in range(1, 3000))]
    cut = list(batches(runs))
    assert sum(length for batch in cut for _, length in batch) == sum(length for _, length in runs)
    assert [address for batch in cut for address, _ in batch] == sorted(
        address for batch in cut for address, _ in batch
    )
    assert all(sum(length for _, length in batch) <= RECORD_BYTES and len(batch) <= 1024 for batch in cut)
