"""The messages and sections of terminals.  Pure."""

from __future__ import annotations

import msgspec

from migrated.relay.termios import TerminalState
from migrated.wire.messages import Captured, Dumped, Message, Prepare, Section


class InternalTerminal(msgspec.Struct):
    """The state of an internal pseudo terminal.

    `foreground`: its foreground process group, 0 if unknown.  `output`, `input`: unread data at master and slave.
    """

    state: TerminalState
    foreground: int
    output: bytes
    input: bytes


class TerminalSet(Message, tag="TerminalSet"):
    """The home terminal changed: its size, its modes, or whether the body's group is in the foreground."""

    is_effect = False
    size: list[int] | None = None
    modes: TerminalState | None = None
    foreground: bool | None = None


class ModesChanged(Message, tag="ModesChanged"):
    """The body changed the modes of its terminal."""

    terminal: TerminalState


class RelayedTerminal(Section):
    """The state of home's terminal; None without one, or when it is hung up."""

    carriers = (Prepare,)
    terminal: TerminalState | None = None


class TerminalFlags(Section):
    """The result of `status_flags.unusual_flags` for the relayed terminal."""

    carriers = (Prepare, Dumped)
    terminal_flags: dict[int, dict[int, int]] = {}


class InternalTerminals(Section):
    """A returning tree's own pseudo terminals by path, and the foreground group of its relayed one, 0 if unknown.

    `leaders`: the path of the controlling terminal of each session leader that has one.
    """

    carriers = (Captured,)
    terminals: dict[str, InternalTerminal] = {}
    foreground: int = 0
    leaders: dict[int, str] = {}
