"""The end of a relay that reads a FIFO."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from migrated.relay.ends import Source, reading_end
from migrated.relay.messages import Data, EndOfInput
from migrated.relay.packet_ends import PacketSource
from migrated.wire.messages import Message


@pytest.mark.parametrize("kind", [Source, PacketSource])
def test_a_silent_new_writer_does_not_block_the_source(tmp_path: Path, kind: type[Source]) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    told: list[Message] = []

    async def read(original: int) -> None:
        fifo.write_bytes(b"")
        source = kind(1, reading_end(original), told.append, paused=True)
        with fifo.open("wb", buffering=0) as writer:
            source.drain()
            assert not told
            writer.write(b"late")
        source.drain()
        source.close()

    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as original:
        os.set_blocking(original.fileno(), True)
        asyncio.run(read(original.fileno()))
        assert os.get_blocking(original.fileno())
    assert [type(message) for message in told] == [Data, EndOfInput]
