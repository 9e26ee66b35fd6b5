"""What home reads from a terminal for a process that is away."""

import asyncio
import os
import termios

from migrated.relay.messages import Data
from migrated.resources.tty.home_input import HomeTerminalSource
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
