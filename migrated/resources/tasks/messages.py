"""What the two shims say about signals that the body, or one of its family, sends or is to get."""

from __future__ import annotations

import msgspec

BORN_AWAY = -1
"""As the `pid` of a Signal: all of the process's group who have no deputy."""


class SignalSent(msgspec.Struct, tag="SignalSent", tag_field="t"):
    """The guest: `sender`, with these real and effective user ids, waits in kill(2), or with `info` in sigqueue(3).

    `target`: as for kill(2), but its own group by its number instead of 0; `info`: the 128 bytes of a siginfo.
    """

    number: int
    sender: int
    uids: tuple[int, int]
    target: int
    signo: int
    info: bytes = b""


class SignalAnswered(msgspec.Struct, tag="SignalAnswered", tag_field="t"):
    """Home: it was sent (`error` 0), or why not, as an errno."""

    number: int
    error: int


class ChildBorn(msgspec.Struct, tag="ChildBorn", tag_field="t"):
    """The guest, once: somebody of the family has no deputy."""


SignalMessage = SignalSent | SignalAnswered | ChildBorn
"""`number`: made up by the guest."""
