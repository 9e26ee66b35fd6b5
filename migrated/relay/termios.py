"""Terminal modes and sizes as values, and the modes of the relay terminal on the host.

The relay terminal runs with EXTPROC, so that echo, line editing and keyboard signals happen only once, at the home
terminal.  A lone end-of-file character still reads as end of file (n_tty under EXTPROC).  Output processing stays as
the body has set it, and `without_returns` undoes its effect.  When the body changes the modes, `home_state` translates
them for the home terminal.
"""

import contextlib
import fcntl
import os
import struct
import termios
from typing import Any

import msgspec

from migrated.relay.reopen import reopen_nonblocking
from omprotocol.errors import MosixError

EXTPROC = 0o200000
_TIOCPKT, _TIOCGPTPEER = 0x5420, 0x5441
_UNDONE = termios.OPOST | termios.ONLCR
_IFLAG, _OFLAG, _CFLAG, _LFLAG, _ISPEED, _OSPEED, _CC = range(7)
_CHARACTERS = 32
_INPUT_BYTES = 4096
"""The size of a terminal's input buffer (N_TTY_BUF_SIZE)."""


def read_state(fd: int) -> TerminalState:
    """Modes and size of the terminal behind `fd`."""
    attributes = termios.tcgetattr(fd)
    characters = [c if isinstance(c, bytes) else bytes([c]) for c in attributes[_CC]]
    return TerminalState(
        modes=list(attributes[:4]), speeds=list(attributes[4:6]), characters=characters, size=read_size(fd)
    )


def write_modes(fd: int, state: TerminalState) -> None:
    """Set the modes of the terminal behind `fd`.  Raises MosixError if `state` is malformed."""
    if len(state.modes) != 4 or len(state.speeds) != 2 or len(state.characters) != _CHARACTERS:
        raise MosixError("bad-message", "The other shim sent terminal modes of an unknown shape.")
    characters: list[bytes | int] = list(state.characters)
    if not state.modes[_LFLAG] & termios.ICANON:
        for index in (termios.VMIN, termios.VTIME):
            characters[index] = state.characters[index][0]
    attributes: list[Any] = [*state.modes, *state.speeds, characters]
    termios.tcsetattr(fd, termios.TCSANOW, attributes)


def read_size(fd: int) -> list[int]:
    """Rows, columns, width and height in pixels."""
    return list(struct.unpack("4H", fcntl.ioctl(fd, termios.TIOCGWINSZ, b"\0" * 8)))


def write_size(fd: int, size: list[int]) -> None:
    """Set the terminal's window size.  If that changes it, the kernel sends SIGWINCH to the foreground group."""
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("4H", *(value & 0xFFFF for value in size[:4])))


def open_relay() -> tuple[int, int]:
    """Create a pseudo terminal for a guest and return (master, slave).  The master is non-blocking, in packet mode."""
    master, slave = os.openpty()
    packet_mode(master)
    return master, slave


def peer_of(master: int, access: int = os.O_RDWR) -> int:
    """The slave of a pseudo terminal that was made in another mount namespace."""
    return fcntl.ioctl(master, _TIOCGPTPEER, access | os.O_NOCTTY | os.O_CLOEXEC)


def packet_mode(master: int) -> None:
    """Make a pty master non-blocking and put it in packet mode (TIOCPKT), in which it reports mode changes."""
    os.set_blocking(master, False)
    fcntl.ioctl(master, _TIOCPKT, struct.pack("i", 1))


def pseudo_terminal_index(path: str) -> int | None:
    """The number of /dev/pts/<number>; None for another terminal."""
    number = path.removeprefix("/dev/pts/")
    return int(number) if path != number and number.isdigit() else None


def as_relay(state: TerminalState) -> TerminalState:
    """The modes the relay terminal gets when the home terminal (or the body) has `state`."""
    modes = list(state.modes)
    if modes[_OFLAG] & termios.OPOST:
        modes[_OFLAG] &= _UNDONE
    modes[_LFLAG] |= EXTPROC
    return TerminalState(modes=modes, speeds=state.speeds, characters=state.characters, size=state.size)


def home_state(state: TerminalState, known: list[int]) -> TerminalState:
    """The modes for the home terminal when the relay terminal has `state`.  `known`: home's previous modes.

    Output flags that `as_relay` has hidden from the body keep their values, unless the body has set any of them.
    """
    modes = list(state.modes)
    if modes[_OFLAG] & known[_OFLAG] & termios.OPOST and not modes[_OFLAG] & ~_UNDONE:
        modes[_OFLAG] |= known[_OFLAG] & ~_UNDONE
    modes[_LFLAG] &= ~EXTPROC
    return TerminalState(modes=modes, speeds=state.speeds, characters=state.characters, size=state.size)


def are_alike(one: TerminalState, other: TerminalState) -> bool:
    """Whether two terminal states are equal apart from the window size."""
    return (one.modes, one.speeds, one.characters) == (other.modes, other.speeds, other.characters)


def adds_returns(modes: list[int]) -> bool:
    """Whether a terminal with these modes puts a carriage return before each newline that is written."""
    return modes[_OFLAG] & _UNDONE == _UNDONE


def without_returns(data: bytes) -> tuple[bytes, bytes]:
    """Undo a terminal's translation of NL to CR NL.

    Returns what the program wrote and, separately, a trailing CR whose NL may still follow.
    """
    written = data.removesuffix(b"\r")
    return written.replace(b"\r\n", b"\n"), data[len(written) :]


def take_input(slave: int) -> bytes:
    """Remove and return all unread input of a terminal.  The body must be frozen or gone."""
    before, attributes = termios.tcgetattr(slave), termios.tcgetattr(slave)
    attributes[_LFLAG] &= ~(termios.ICANON | EXTPROC)
    attributes[_CC][termios.VMIN] = 0
    attributes[_CC][termios.VTIME] = 0
    termios.tcsetattr(slave, termios.TCSANOW, attributes)
    parts = []
    with contextlib.suppress(BlockingIOError):  # another process is reading
        while part := os.read(slave, _INPUT_BYTES):
            parts.append(part)
    termios.tcsetattr(slave, termios.TCSANOW, before)
    return b"".join(parts)


def push_input(fd: int, data: bytes) -> None:
    """Append `data` to the terminal's input, without echo (TIOCSTI; needs CAP_SYS_ADMIN)."""
    if not data:
        return
    before = termios.tcgetattr(fd)
    quiet = [*before[:_LFLAG], before[_LFLAG] & ~(termios.ECHO | termios.ISIG), *before[_ISPEED:]]
    termios.tcsetattr(fd, termios.TCSANOW, quiet)
    try:
        for byte in data:
            fcntl.ioctl(fd, termios.TIOCSTI, bytes([byte]))
    finally:
        termios.tcsetattr(fd, termios.TCSANOW, before)


def type_in_front(fd: int, data: bytes) -> None:
    """Like `push_input`, but insert `data` before the input that is already queued."""
    modes, own = termios.tcgetattr(fd), reopen_nonblocking(fd, os.O_RDONLY)
    try:
        with contextlib.suppress(BlockingIOError):
            for _ in range(_INPUT_BYTES if modes[_LFLAG] & termios.ICANON else 0):
                line = os.read(own, _INPUT_BYTES)
                data += line if line.endswith(b"\n") else line + modes[_CC][termios.VEOF]
        push_input(fd, data + take_input(own))
    finally:
        os.close(own)


class TerminalState(msgspec.Struct):
    """A terminal's modes, as the fields of `termios.tcgetattr`, and its window size, as `read_size` returns it."""

    modes: list[int]
    speeds: list[int]
    characters: list[bytes]
    size: list[int]
