"""The unread bytes of a pseudo terminal, copied to another one, read as they would have."""

import contextlib
import os
import select
import termios
import tty
from collections.abc import Callable, Iterator

import pytest

from migrated.resources.tty.unread_bytes import put_unread, take_unread

pytestmark = pytest.mark.root  # for TIOCSTI
Ends = tuple[int, int]
ALL_BYTES = bytes(range(256))


@pytest.fixture
def new_terminal() -> Iterator[Callable[[str], Ends]]:
    with contextlib.ExitStack() as opened:

        def new(mode: str) -> Ends:
            master, slave = os.openpty()
            for fd in (master, slave):
                opened.callback(os.close, fd)
                os.set_blocking(fd, False)
            if mode != "cooked":
                {"raw": tty.setraw, "cbreak": tty.setcbreak}[mode](slave)
            return master, slave

        yield new


def reads(fd: int) -> list[bytes]:
    found = []
    with contextlib.suppress(BlockingIOError):
        while True:
            found.append(os.read(fd, 8192))
    return found


def send(ends: Ends, output: bytes, typed: bytes) -> None:
    master, slave = ends
    os.write(slave, output)
    assert os.write(master, typed) == len(typed)
    select.select([slave], [], [], 0)  # the line discipline catches up


def outcome(ends: Ends, mode: str) -> tuple[list[bytes], bytes]:
    """What both ends read after more typing, which shows whether the last line can still be edited."""
    master, slave = ends
    lines = reads(slave)
    os.write(master, b"\x7f!\n")
    lines += reads(slave)
    return lines if mode == "cooked" else [b"".join(lines)], b"".join(reads(master))


@pytest.mark.parametrize("mode", ["cooked", "cbreak", "raw"])
@pytest.mark.parametrize(
    ("output", "typed"),
    [
        pytest.param(b"output\n", b"input\n", id="lines"),
        pytest.param(ALL_BYTES, b"one\ntw\x7fo\rhalf a li", id="unfinished line"),
        pytest.param(b"", b"a\x04\x04b\n\x04", id="ends of file"),
        pytest.param(b"", b"a\x16\nb\x16\r\x16\x7f\x16\x15\x16\x04\x16\x16\0\xff\nc\x16\nd", id="quoted"),
        pytest.param(b"", b"a line\x7f\r" * 700, id="more than the buffer"),
        pytest.param(b"", b"x" * 5000 + b"\n", id="overlong line"),
    ],
)
def test_a_copy_reads_like_the_original(
    new_terminal: Callable[[str], Ends], mode: str, output: bytes, typed: bytes
) -> None:
    untouched, emptied, copy = (new_terminal(mode) for _ in range(3))
    for ends in (untouched, emptied):
        send(ends, output, typed)
    modes = termios.tcgetattr(emptied[1])
    put_unread(*copy, take_unread(*emptied))
    assert reads(emptied[0]) == reads(emptied[1]) == []
    assert termios.tcgetattr(emptied[1]) == termios.tcgetattr(copy[1]) == modes
    assert outcome(copy, mode) == outcome(untouched, mode)


def test_input_that_has_just_been_typed_behind_a_line_is_edited(new_terminal: Callable[[str], Ends]) -> None:
    for _ in range(20):  # the kernel's worker is sometimes faster than the test
        ends = new_terminal("cooked")
        send(ends, b"", b"first\r")
        os.write(ends[0], b"a line\x7f\r" * 250)
        assert take_unread(*ends).lines == [b"first\n", *[b"a lin\n"] * 250]


@pytest.mark.parametrize("piece_bytes", [1, 100, 256, 1000, 1792, 3584, 65536])
@pytest.mark.parametrize("writer", [0, 1], ids=["input", "output"])
def test_all_that_a_full_terminal_holds_fits_again(
    new_terminal: Callable[[str], Ends], writer: int, piece_bytes: int
) -> None:
    ends, data, count = new_terminal("raw"), ALL_BYTES * 1024, 0
    with contextlib.suppress(BlockingIOError):
        while True:
            count += os.write(ends[writer], data[count : count + piece_bytes])
            select.select([ends[1 - writer]], [], [], 0)
    put_unread(*ends, take_unread(*ends))
    assert b"".join(reads(ends[1 - writer])) == data[:count]
