"""Finds home shims whose recalls wait for each other.

A tree cannot come home while its file server or deputy waits in an open.  If two trees open each other's mapped files,
neither could.  So each shim lists in its directory whom it makes wait, and any of them can follow these lists.

In a cycle, a file server may go on once its guest's freeze is pending, so that the guest uses the file only at home.
If its restore in place then fails, it runs on its host until the next attempt, and may read old contents there.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

import msgspec

_NAME: Final = "waiting-openers"


class WaitList(msgspec.Struct):
    """The processes that the home shim `shim` makes wait.  `is_freezing`: a freeze of its own body is pending."""

    shim: int
    waiting: set[int]
    is_freezing: bool


class WaitCycles:
    """Publishes one shim's list.  `work_dir`: its directory, beside those of the other home shims."""

    def __init__(self, work_dir: Path) -> None:
        self._path = work_dir / _NAME
        self._published: WaitList | None = None

    def publish(self, waiting: set[int], *, is_freezing: bool) -> None:
        """Replace the list, or remove it if nobody waits.  Raises OSError."""
        own = WaitList(os.getpid(), waiting, is_freezing) if waiting else None
        if own != self._published:
            self._published = own
            if own is None:
                self._path.unlink(missing_ok=True)
            else:
                self._path.write_bytes(msgspec.json.encode(own))

    def read_all(self) -> dict[int, WaitList]:
        """The lists of this node, by shim."""
        lists = {}
        for path in self._path.parent.parent.glob(f"*/{_NAME}"):
            with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):  # it is being replaced
                found = msgspec.json.decode(path.read_bytes(), type=WaitList)
                lists[found.shim] = found
        return lists


def waits_for(shims: Collection[int], lists: Mapping[int, WaitList]) -> bool:
    """Whether one of `shims` makes this shim wait, directly or through others."""
    reached, left = list(shims), dict(lists)
    for shim in reached:  # grows while it is walked
        reached += left.pop(shim).waiting if shim in left else ()
    return os.getpid() in reached
