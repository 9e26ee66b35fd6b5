"""What the relay terminal adds to a program's output is taken away again, and only that."""

import pytest

from migrated.relay.termios import without_returns


@pytest.mark.parametrize("written", [b"", b"line\n", b"\n\n", b"10 %\r20 %\r\n", b"\r\r\n\n\r", b"no end"])
def test_the_returns_that_a_terminal_adds_are_undone(written: bytes) -> None:
    on_terminal = written.replace(b"\n", b"\r\n")
    for cut in range(len(on_terminal) + 1):
        first, waits = without_returns(on_terminal[:cut])
        second, last = without_returns(waits + on_terminal[cut:])
        assert first + second + last == written
