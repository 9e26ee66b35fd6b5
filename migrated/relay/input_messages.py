"""What the two shims say about input that others at home may read, too."""

from __future__ import annotations

import msgspec


class InputWaits(msgspec.Struct, tag="InputWaits", tag_field="t"):
    """Home: there is something, which is not taken before it is wanted."""

    relay: int


class InputWanted(msgspec.Struct, tag="InputWanted", tag_field="t"):
    """The guest: somebody waits for so many bytes."""

    relay: int
    count: int


class InputShown(msgspec.Struct, tag="InputShown", tag_field="t"):
    """Home: a copy of what lies in a pipe; without `data`, the last one holds no longer."""

    relay: int
    data: bytes = b""


class ShownRead(msgspec.Struct, tag="ShownRead", tag_field="t"):
    """The guest: the body has read so many more bytes of the copy; `is_over`: it has nothing of that any more."""

    relay: int
    count: int
    is_over: bool


class KeysLeft(msgspec.Struct, tag="KeysLeft", tag_field="t"):
    """The guest: the body has ended, and not read the last `count` bytes that its terminal has taken."""

    relay: int
    count: int


class KeysFlushed(msgspec.Struct, tag="KeysFlushed", tag_field="t"):
    """The guest: the body has thrown away what was typed so far, as before it asks for a password."""

    relay: int


InputOffer = InputWaits | InputShown
InputAnswer = InputWanted | ShownRead | KeysLeft | KeysFlushed
