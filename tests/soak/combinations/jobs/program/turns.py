"""A turn under a lock, in which a worker checks what the last holder has left, and writes its row.

All write through one inherited descriptor.  A turn is known by the offset at which it begins, which is also in the name
of a marker, in the target of a link, and in the contents of a file.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

DESCRIPTOR, ROWS = 9, "shared/rows"
_TURN, _LINK, _NEW_LINK = Path("shared/turn"), Path("shared/link"), Path("shared/new-link")
_own_turns: list[int] = []


def _marker(turn: int) -> Path:
    return Path(f"shared/marker-{turn}")


def prepare() -> None:
    with open(ROWS, "ab") as rows:  # the use of any other shared offset causes a recall
        os.dup2(rows.fileno(), DESCRIPTOR)
    _TURN.write_text("0")
    _marker(0).touch()
    _LINK.symlink_to("0")


def take(line: bytes) -> None:
    """Says on the standard error what is not as it should be."""
    link, offset = int(os.readlink(_LINK)), os.lseek(DESCRIPTOR, 0, os.SEEK_CUR)
    old = [one for one in _own_turns if _marker(one).exists()]
    turn = int(_TURN.read_text())
    seen = {
        "the link": [link],
        "the offset": [offset],
        "the size": [os.fstat(DESCRIPTOR).st_size],
        "the names": sorted({*old, turn} if _marker(turn).exists() else old),
        "the listing": [int(name[7:]) for name in os.listdir("shared") if name.startswith("marker-")],
    }
    if wrong := {what: turns for what, turns in seen.items() if turns != [turn]}:
        print(f"turn {turn} has found {wrong}", file=sys.stderr, flush=True)
    following = turn + os.write(DESCRIPTOR, line)
    _marker(turn).rename(_marker(following))
    _NEW_LINK.symlink_to(str(following))
    _NEW_LINK.replace(_LINK)
    _TURN.write_text(str(following))
    _own_turns[:] = turn, following
    _marker(following).stat()  # a host may now cache that name
