"""The ends of a relay that read and write pipes."""

import os
from collections.abc import Callable

import pytest

from migrated.relay.ends import WINDOW_BYTES, Sink
from migrated.relay.messages import Data, Taken
from migrated.relay.packet_ends import PacketSource
from migrated.relay.packet_framing import unframed


@pytest.mark.parametrize("flags", [0, os.O_DIRECT], ids=["bytes", "packets"])
@pytest.mark.parametrize("sizes", [[4096] * 16, [4096] * 15 + [4095], [3000] * 16])
async def test_no_frame_splits_or_joins_the_pages_of_a_full_pipe(flags: int, sizes: list[int]) -> None:
    reader, writer = os.pipe2(os.O_NONBLOCK | flags)
    told: list[Data] = []
    source = PacketSource(1, reader, told.append, paused=True)
    writes = [os.urandom(size) for size in sizes]
    for data in writes:
        os.write(writer, data)
    source.drain()
    source.close()
    os.close(writer)
    assert [unframed(message.data) for message in told] == [writes]


@pytest.mark.parametrize("end", [Sink.close, Sink.unwritten])
async def test_large_writes_are_acknowledged_together_and_completely(end: Callable[[Sink], object]) -> None:
    reader, writer = os.pipe2(os.O_NONBLOCK)
    told: list[Taken] = []
    sink, sent = Sink(1, writer, told.append), 0
    for size in (65536, 65536, 40000, 1, 40000, 40000, 40000, 40000, 65536):
        sink.data(bytes(size))
        sent += len(os.read(reader, size))
        assert sent - sum(one.count for one in told) < WINDOW_BYTES, "a Source of any release can go on"
    end(sink)
    sink.close()
    os.close(reader)
    assert [one.count for one in told] == [131072, 40001, 160000, 65536]
