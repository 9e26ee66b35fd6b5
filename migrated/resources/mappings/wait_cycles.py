"""Tells the shims of a node who waits for whose recall.

A tree cannot come home while its file server or deputy waits in an open.  If two trees open each other's mapped files,
neither could.  So each tree lists in its directory whom it makes wait, and any shim can follow these lists.

In a cycle, each guest is frozen until it is at home, and its file server may go on once that freeze is pending.
If its recall fails for 20 s, it runs on its host until an attempt succeeds, and may read old contents there.

The deputy of a placed job never waits, since the placer would wait with it, and so would its other jobs.  It is listed
as *returning*, and its open is *let through*.  The job then stays stopped until no list names a file that it writes,
or that it uses and another writes.
"""

import contextlib
import os
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

import msgspec

from migrated.probe.file_users import FileKey
from omprotocol.atomic_file import replace_file

_NAME: Final = "waiting-openers"
_RETURNING: Final = "returning"


class WaitList(msgspec.Struct):
    """The processes that the home shim `shim` makes wait.  `is_freezing`: a freeze of its own body is pending.

    `let_through`: the mapped files that a placed job has opened without waiting, each with whether the tree writes it.
    """

    shim: int
    waiting: set[int]
    is_freezing: bool
    let_through: set[tuple[FileKey, bool]] = set()


class WaitCycles:
    """Publishes one tree's list.  `work_dir`: its directory, beside those of the other trees."""

    def __init__(self, work_dir: Path) -> None:
        self._path = work_dir / _NAME
        self._published: WaitList | None = None

    def publish(self, waiting: set[int], let_through: set[tuple[FileKey, bool]], *, is_freezing: bool) -> None:
        """Replace the list, or remove it if it is empty.  Raises OSError."""
        own = WaitList(os.getpid(), waiting, is_freezing, let_through) if waiting or let_through else None
        if own != self._published:
            if own is None:
                self._path.unlink(missing_ok=True)
            else:
                replace_file(self._path, msgspec.json.encode(own), sync=False)
            self._published = own

    def read_all(self) -> dict[int, WaitList]:
        """The lists of this node, by shim.  Those of a placer's jobs are merged."""
        lists: dict[int, WaitList] = {}
        for _, found in self._lists():
            merged = lists.setdefault(found.shim, found)
            merged.waiting |= found.waiting
            merged.is_freezing |= found.is_freezing
        return lists

    def let_through_by_others(self) -> dict[FileKey, bool]:
        """Those that another tree still has mapped on a host, and whether one writes to them there."""
        others = (one for path, one in self._lists() if path != self._path and os.path.exists(f"/proc/{one.shim}"))
        return dict(sorted(entry for one in others for entry in one.let_through))

    @contextlib.contextmanager
    def returning(self, pids: Collection[int]) -> Iterator[None]:
        """List the processes of a placed job while this shim restores them.  Raises OSError."""
        path = self._path.with_name(_RETURNING)
        replace_file(path, msgspec.json.encode((os.getpid(), list(pids))), sync=False)
        try:
            yield
        finally:
            path.unlink(missing_ok=True)

    def is_returning(self, pid: int, tracer: int) -> bool:
        """Whether the process is listed so by its tracer."""
        for path in self._path.parent.parent.glob(f"*/{_RETURNING}"):
            with contextlib.suppress(FileNotFoundError):
                shim, pids = msgspec.json.decode(path.read_bytes())
                if shim == tracer and pid in pids:
                    return True
        return False

    def _lists(self) -> Iterator[tuple[Path, WaitList]]:
        for path in self._path.parent.parent.glob(f"*/{_NAME}"):
            with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):  # it is being replaced
                yield path, msgspec.json.decode(path.read_bytes(), type=WaitList)


def waits_for(shims: Collection[int], lists: Mapping[int, WaitList]) -> bool:
    """Whether one of `shims` makes this shim wait, directly or through others."""
    reached, left = list(shims), dict(lists)
    for shim in reached:  # grows while it is walked
        reached += left.pop(shim).waiting if shim in left else ()
    return os.getpid() in reached
