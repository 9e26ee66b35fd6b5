"""The messages and sections of terminals.  Pure."""

from typing import Final

import msgspec

from migrated.relay.termios import TerminalState
from migrated.wire.messages import Captured, Dumped, Message, Prepare, Section

CONTENTS_KIND: Final = "terminal-contents"
"""The kind of a RelaySpec that accompanies TerminalContents, so that a host which would drop them refuses the tree."""


class UnreadBytes(msgspec.Struct):
    """What waits in a pseudo terminal.

    `output`: for the master.  For the slave, in this order: `lines`, each the result of one read in canonical mode;
    the `rest` of what the line discipline has taken in; and the `backlog`, which it has yet to edit and echo.
    """

    output: bytes = b""
    lines: list[bytes] = []
    rest: bytes = b""
    backlog: bytes = b""


class InternalTerminal(msgspec.Struct):
    """The state of an internal pseudo terminal.

    `foreground`: its foreground process group, 0 if unknown.
    """

    state: TerminalState
    foreground: int
    unread: UnreadBytes
    output: bytes = b""
    input: bytes = b""
    """Only a home shim of PREVIOUS_PROTOCOL reads these two."""


class TerminalSet(Message, tag="TerminalSet"):
    """The home terminal changed: its size, its modes, or whether the body's group is in the foreground."""

    is_effect = False
    size: list[int] | None = None
    modes: TerminalState | None = None
    foreground: bool | None = None


class ModesChanged(Message, tag="ModesChanged"):
    """The body changed the modes of its terminal."""

    terminal: TerminalState


class InputLeft(Message, tag="InputLeft"):
    """The host's terminal now holds this many bytes that the body has not read."""

    is_effect = False
    count: int


class RelayedTerminal(Section):
    """The state of home's terminal; None without one, or when it is hung up."""

    carriers = (Prepare,)
    terminal: TerminalState | None = None


class TerminalFlags(Section):
    """The result of `status_flags.unusual_flags` for the relayed terminal."""

    carriers = (Prepare, Dumped)
    terminal_flags: dict[int, dict[int, int]] = {}


class TerminalContents(Section):
    """For a dump: the PID and descriptor of each internal master whose terminal holds bytes, and those bytes."""

    carriers = (Prepare, Dumped)
    terminal_contents: list[tuple[int, int, UnreadBytes]] = []


class InternalTerminals(Section):
    """A returning tree's own pseudo terminals by path, and the foreground group of its relayed one, 0 if unknown.

    `leaders`: the path of the controlling terminal of each session leader that has one.
    """

    carriers = (Captured,)
    terminals: dict[str, InternalTerminal] = {}
    foreground: int = 0
    leaders: dict[int, str] = {}
