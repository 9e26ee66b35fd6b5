"""Draws names that Linux allows and that programs mishandle."""

import os
import random

PIECES = (
    *(b" ", b"\nX", b"\rX", b"\t", b"\x1b[31m", b"\x07", b"\x0b\x1c", b"\x7f", b"\rTgid: 1", b") R 1 (", b" (deleted)"),
    *(b"'", b'"', b"\\", b"\\012", b"$(x)", b"!", b"*", b"%s", b"{0}", b"<b>", b",", b"="),
    *(
        b"\xe9",
        b"\xff",
        b"\x9b",
        b"\xe6\x97",
        b"\xed\xa0\x80",
        *(one.encode() for one in "\u00e9\u65e5\x85\u2028\u202e"),
    ),
)


def odd_name(draw: random.Random) -> str:
    """It has all pieces, in a drawn order.  The first 15 bytes, a process's name, have a control and are not UTF-8."""
    start = [draw.choice((b"\n", b"\r", b"\x1b")), draw.choice((b"\xe9", b"\xff"))]
    return os.fsdecode(b"".join([*draw.sample(start, 2), *draw.sample(PIECES, len(PIECES))]))
