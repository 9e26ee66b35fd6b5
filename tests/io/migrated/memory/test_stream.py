"""The page stream copies memory exactly, and rejects truncated, altered and unauthenticated streams."""

import contextlib
import ctypes
import mmap
import os
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from migrated.core.page_runs import Run
from migrated.memory.process_vm import ProcessMemory
from migrated.memory.stream import RECORD_BYTES, STREAMS, PageStream, Part, StreamBroken, batches

PAGE = mmap.PAGESIZE
STALL_S = 5


class Memory:
    """Anonymous memory of the test process, which is both source and target of the stream."""

    def __init__(self, content: bytes) -> None:
        self.map = mmap.mmap(-1, len(content), flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
        self.map[:] = content
        self.address = ctypes.addressof(ctypes.c_char.from_buffer(self.map))


class OwnMemory:
    """A sink that writes into this process."""

    def is_ready(self, pid):
        return True

    def write(self, pid, runs, data):
        with ProcessMemory(os.getpid()) as memory:
            memory.write(runs, data)


def recorded(runs: list[Run], skips_zeros: bool = False) -> list[bytes]:
    """Return the bytes that are sent on each connection, the longest first."""

    def listen(connection):
        parts = []
        with connection:
            connection.shutdown(socket.SHUT_WR)
            while part := connection.recv(1 << 20):
                parts.append(part)
        return b"".join(parts)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(STREAMS) as threads:
        with PageStream("secret", "test") as stream, ProcessMemory(os.getpid()) as memory:
            stream.connect(*listener.getsockname())
            heard = [threads.submit(listen, listener.accept()[0]) for _ in range(STREAMS)]
            stream.send([Part(1, memory, runs, skips_zeros)])
            stream.finish()
        return sorted((one.result() for one in heard), key=len, reverse=True)


def played(streams: list[bytes], purpose: str = "test", timeout_s: float = 0.3) -> None:
    """Replay `streams` into this process.  The receiver waits `timeout_s` for its connections."""

    def play(connection, recording):
        with connection, contextlib.suppress(ConnectionError):
            connection.sendall(recording)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(len(streams)) as threads:
        for recording in streams:
            threads.submit(play, socket.create_connection(listener.getsockname()), recording)
        with PageStream("secret", purpose) as stream:
            stream.accept(listener, timeout_s)
            stream.receive(OwnMemory())


def test_pages_of_zeros_are_left_out_where_the_receiver_has_them() -> None:
    pages = [os.urandom(PAGE), bytes(PAGE), bytes(PAGE), bytes(PAGE - 1) + b"!", bytes(PAGE), os.urandom(PAGE)]
    memory = Memory(b"".join(pages))
    streams = recorded([(memory.address, 2 * PAGE), (memory.address + 2 * PAGE, 4 * PAGE)], skips_zeros=True)
    memory.map[:] = b"?" * len(memory.map)
    played(streams, timeout_s=60.0)
    assert memory.map[:] == b"".join(page if any(page) else b"?" * PAGE for page in pages)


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
        lambda stream: stream[: -(4 + 8 + 16)],
        lambda stream: stream[:-1] + bytes([stream[-1] ^ 1]),
        lambda stream: stream[:100] + bytes([stream[100] ^ 1]) + stream[101:],
        lambda stream: b"GET / HTTP/1.1\r\n\r\n",
        lambda stream: b"",
        lambda stream: bytes([stream[0] ^ 1]) + stream[1:],
    ],
    ids=["cut", "without its end", "another end", "another byte", "a stranger", "nothing", "as another"],
)
def test_an_altered_stream_is_refused(change: Callable[[bytes], bytes]) -> None:
    memory = Memory(os.urandom(PAGE))
    first, *others = recorded([(memory.address, PAGE)])
    with pytest.raises(StreamBroken):
        played([change(first), *others])


def test_a_stall_within_a_record_counts_from_its_last_byte() -> None:
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        for recording in recorded([]):
            stack.enter_context(socket.create_connection(listener.getsockname())).sendall(recording[:-1])
        stream = stack.enter_context(PageStream("secret", "test", STALL_S))
        stream.accept(listener)
        began_s = time.monotonic()
        with pytest.raises(StreamBroken, match="stopped arriving"):
            stream.receive(OwnMemory())
    assert STALL_S <= time.monotonic() - began_s < 2 * STALL_S


def test_one_stream_cannot_be_replayed_as_another() -> None:
    with pytest.raises(StreamBroken):
        played(recorded([])[:1] * STREAMS)


def test_another_transfer_has_another_key() -> None:
    with pytest.raises(StreamBroken):
        played(recorded([]), "another")


def test_batches_keep_order_and_fit() -> None:
    runs = [(0, PAGE), (9 * PAGE, 3 * RECORD_BYTES), *((n << 40, PAGE) for n in range(1, 3000))]
    cut = list(batches(runs))
    assert sum(length for batch in cut for _, length in batch) == sum(length for _, length in runs)
    assert [address for batch in cut for address, _ in batch] == sorted(
        address for batch in cut for address, _ in batch
    )
    assert all(sum(length for _, length in batch) <= RECORD_BYTES and len(batch) <= 1024 for batch in cut)


@pytest.mark.parametrize("is_swapped", [False, True])
def test_an_offer_is_taken_only_from_a_sibling_with_the_same_contents(is_swapped: bool) -> None:
    """Swapped pages have the same sum, which is all that the tag of an OCB encryption would cover."""
    first, second = os.urandom(PAGE), os.urandom(PAGE)
    memory, received = Memory(first + second), []

    class Collecting(OwnMemory):
        def write(self, pid, runs, data):
            received.append(bytes(data))

    def read_sibling(sibling, runs, into):
        into[:] = second + first if is_swapped else first + second
        return True

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor(1) as thread,
        PageStream("secret", "test") as sender,
        PageStream("secret", "test") as receiver,
        ProcessMemory(os.getpid()) as own,
    ):
        sender.connect(*listener.getsockname())
        receiver.accept(listener)
        receiving = thread.submit(receiver.receive, Collecting(), read_sibling)
        sender.send([Part(1, own, [(memory.address, 2 * PAGE)], sibling=2)])
        sender.finish()
        receiving.result()
    assert received == [first + second]
    assert (sender.carried_bytes > PAGE) == is_swapped
