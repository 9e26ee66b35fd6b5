"""What home reads from a terminal for a process that is away."""

import asyncio
import contextlib
import os
import select
import termios
from types import SimpleNamespace

import pytest

from migrated.relay.messages import Data, InputWanted
from migrated.resources.tty.home_input import HomeTerminalSource
from migrated.resources.tty.home_side import HomeTerminal
from migrated.wire.messages import Message


def test_an_empty_read_is_end_of_file_only_in_canonical_mode() -> None:
    async def read() -> list[Message]:
        master, slave = os.openpty()
        os.set_blocking(slave, False)
        posted: list[Message] = []
        source = HomeTerminalSource(7, os.dup(slave), posted.append, lambda: True, ())
        try:
            modes = termios.tcgetattr(slave)
            modes[3] &= ~termios.ICANON
            modes[6][termios.VMIN], modes[6][termios.VTIME] = 0, 0
            termios.tcsetattr(slave, termios.TCSANOW, modes)
            source.drain()
            assert posted == []
            modes[3] |= termios.ICANON
            termios.tcsetattr(slave, termios.TCSANOW, modes)
            os.write(master, b"\x04")
            source.drain()
            return posted
        finally:
            source.close()
            os.close(master)
            os.close(slave)

    assert asyncio.run(read()) == [Data(relay=7, data=b"\x04")]


@pytest.fixture
def typed_ahead():
    """The slave of a terminal that holds a typed line."""
    master, slave = os.openpty()
    os.write(master, b"ls\n")
    os.set_blocking(slave, False)
    assert select.select([slave], [], [], 60)[0]
    yield slave
    os.close(master)
    os.close(slave)


@pytest.mark.root
async def test_input_that_is_put_back_at_the_end_of_a_job_is_not_read_again(typed_ahead):
    posted = []
    source = HomeTerminalSource(7, os.dup(typed_ahead), posted.append, lambda: True, ())
    source.drain()
    assert posted == [Data(relay=7, data=b"ls\n")]
    home = SimpleNamespace(relays=SimpleNamespace(terminal=SimpleNamespace(source=source)))
    with contextlib.closing(source), HomeTerminal(home).ending(None):
        source.handle_reply(InputWanted(relay=7, count=1))
        source.resume()
        source.catch_up()
    assert os.read(typed_ahead, 9) == b"ls\n"


async def test_a_job_that_loses_the_foreground_during_the_search_for_readers_gets_no_input(typed_ahead):
    searched = asyncio.Event()
    source = HomeTerminalSource(7, os.dup(typed_ahead), [].append, lambda: not searched.is_set(), (), searched.set)
    with contextlib.closing(source):
        source.resume()
        await searched.wait()
    assert os.read(typed_ahead, 9) == b"ls\n"
