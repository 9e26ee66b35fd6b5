"""Takes the unread bytes out of a pseudo terminal, and puts them back as they were.  Its users must be stopped.

The line discipline has already translated, edited and echoed them, so both happen in modes that do none of that.  The
exception is input for which its buffer has had no room yet.  Source: the kernel's drivers/tty/n_tty.c.
"""

import contextlib
import fcntl
import os
import struct
import termios
import time
from collections.abc import Iterator
from typing import Any, Final

from migrated.linux.clock import now
from migrated.linux.poll import readable
from migrated.linux.queues import unread_bytes
from migrated.relay.termios import EXTPROC, take_input
from migrated.resources.tty.messages import UnreadBytes
from omprotocol.timeouts import scaled

_TIOCPKT, TIOCGPKT = 0x5420, 0x80045438
_LFLAG, _CC = 3, 6
_QUOTE, _END = b"\x16", b"\x04"
_BUFFER_BYTES: Final = 4095
"""What the line discipline takes in.  The end of a line without a delimiter counts as one byte."""
_SMALL_BYTES, _LARGE_BYTES = 256, 1792
"""The kernel's buffers hold the most if all are of the smallest size, except for the one that exceeds their limit.
Each holds twice its size (drivers/tty/tty_buffer.c)."""
_ROOM_TIMEOUT_S, _PAUSE_S = scaled(1.0), 0.001
_QUIET_S = scaled(0.05)


def take_unread(master: int, slave: int) -> UnreadBytes:
    """Empty both directions.  Raises OSError."""
    _wait_for_line_discipline(slave)
    with _borrowed(master, slave), _plain_modes(slave, quotes=False) as delimiters:
        lines = list(_reads(slave)) if delimiters else []
        unread = UnreadBytes(backlog=take_input(slave), output=b"".join(_reads(master)))
    room = _BUFFER_BYTES
    while lines and (_size(lines[0], delimiters) <= room or not unread.lines):
        room -= _size(lines[0], delimiters)
        unread.lines.append(lines.pop(0))
    rest, room = b"".join(lines) + unread.backlog, max(room, 0)
    unread.rest, unread.backlog = rest[:room], rest[room:]
    return unread


def put_unread(master: int, slave: int, unread: UnreadBytes) -> None:
    """Fill an empty terminal that has the modes of the one from which `unread` was taken.  Raises OSError."""
    with _borrowed(master, slave):
        with _plain_modes(slave, quotes=True) as delimiters:
            if unread.output:
                termios.tcflow(slave, termios.TCOON)
                _write(slave, unread.output)
            for line in unread.lines:
                end = line[-1:] if line.endswith(delimiters) else b""
                _type(slave, _quoted(line.removesuffix(end)) + (end or _END))
            _type(slave, _quoted(unread.rest) if delimiters else unread.rest)
        _write(master, unread.backlog)


def _wait_for_line_discipline(slave: int) -> None:
    """Let the kernel's worker process the input that has just been written, while the terminal has its own modes.

    poll(2) waits for the worker only if nothing is readable yet, and no other call does so without consuming input.
    The worker then counts as finished when the readable input has stopped growing.
    """
    before = -1
    while readable([slave], 0) and (count := unread_bytes(slave)) > before:
        before = count
        time.sleep(_QUIET_S)


def _size(line: bytes, delimiters: tuple[bytes, ...]) -> int:
    return len(line) + (not line.endswith(delimiters))


def _quoted(data: bytes) -> bytes:
    return b"".join(_QUOTE + bytes([byte]) for byte in data)


def _type(slave: int, keys: bytes) -> None:
    """Unlike a write to the master, this is over when it returns, so the modes can change."""
    for key in keys:
        fcntl.ioctl(slave, termios.TIOCSTI, bytes([key]))


def _reads(fd: int) -> Iterator[bytes]:
    """An empty result is an end of file that was typed."""
    with contextlib.suppress(BlockingIOError):
        while True:
            yield os.read(fd, _BUFFER_BYTES + 1)


def _write(fd: int, data: bytes) -> None:
    deadline = now() + _ROOM_TIMEOUT_S
    while data:
        small_bytes = min(len(data) - 2 * _LARGE_BYTES, _SMALL_BYTES)
        try:
            data = data[os.write(fd, data[: small_bytes if small_bytes > 0 else _LARGE_BYTES]) :]
        except BlockingIOError:  # the line discipline has yet to take in its share
            if now() > deadline:
                raise
            time.sleep(_PAUSE_S)


@contextlib.contextmanager
def _borrowed(master: int, slave: int) -> Iterator[None]:
    """Neither end blocks, and the master is not in packet mode."""
    packets, blocking = fcntl.ioctl(master, TIOCGPKT, bytes(4)), {fd: os.get_blocking(fd) for fd in (master, slave)}
    fcntl.ioctl(master, _TIOCPKT, struct.pack("i", 0))
    try:
        for fd in blocking:
            os.set_blocking(fd, False)
        yield
    except termios.error as error:
        raise OSError(*error.args) from error
    finally:
        for fd, waits in blocking.items():
            os.set_blocking(fd, waits)
        fcntl.ioctl(master, _TIOCPKT, packets)


@contextlib.contextmanager
def _plain_modes(slave: int, *, quotes: bool) -> Iterator[tuple[bytes, ...]]:
    """Yields the bytes that end a line; none if input is not read in lines.  `quotes`: _QUOTE and _END are special.

    ICANON and EXTPROC stay, because a change of either makes the kernel forget where the lines end.
    """
    before = termios.tcgetattr(slave)
    kept = before[_LFLAG] & (termios.ICANON | EXTPROC)
    characters: list[Any] = [b"\0"] * len(before[_CC])
    delimiters = [b"\n"]
    for index in (termios.VEOL, termios.VEOL2):
        if before[_CC][index] not in (b"\0", _QUOTE, _END):
            characters[index] = before[_CC][index]
            delimiters.append(characters[index])
    if quotes:
        characters[termios.VLNEXT], characters[termios.VEOF] = _QUOTE, _END
    termios.tcsetattr(slave, termios.TCSANOW, [0, 0, before[2], kept | termios.IEXTEN, *before[4:6], characters])
    try:
        yield tuple(delimiters) if kept == termios.ICANON else ()
    finally:
        termios.tcsetattr(slave, termios.TCSANOW, before)
