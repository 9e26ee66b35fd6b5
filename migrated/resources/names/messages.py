"""The message that carries a body's name and command line."""

from __future__ import annotations

from migrated.deputy.cmdline import Names
from migrated.wire.messages import Message


class NamesChanged(Message, tag="Named"):
    """Guest to home: the current name and command line of the body of `pid`.  Also sent after arrival."""

    is_effect = False
    pid: int
    names: Names
