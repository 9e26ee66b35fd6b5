"""Finds a thread of a process tree by the id that it has in its own PID namespace.  Only reads /proc."""

import contextlib
from collections.abc import Callable

from migrated.core.errors import ProcessGone
from migrated.linux.procfs import innermost_id, status_fields
from migrated.probe.maps import read_threads
from migrated.probe.status import children_or_empty


class TreeIds:
    """The ids of a tree's threads and zombies.  `tree_pids` lists its processes by their PIDs on this machine.

    It remembers where it has found each id, so that a call for every thread does not read every thread each time.
    Several threads may use it at once.
    """

    def __init__(self, tree_pids: Callable[[], list[int]]) -> None:
        self._tree_pids = tree_pids
        self._found: dict[int, int] = {}
        """The id in the tree's namespace -> the id on this machine.  Either may have been reused since."""

    def __contains__(self, wanted: object) -> bool:
        if not isinstance(wanted, int):
            return False
        return self._is_current(wanted) or self._search(wanted, self._found) or self._search(wanted, {})

    def _is_current(self, wanted: int) -> bool:
        if (tid := self._found.get(wanted)) is None:
            return False
        try:
            status = status_fields(tid)
        except OSError:  # it has ended
            return False
        is_same = int(status["NSpid"].split()[-1]) == wanted
        return is_same and not {int(status["Tgid"]), int(status["PPid"])}.isdisjoint(self._tree_pids())

    def _search(self, wanted: int, known: dict[int, int]) -> bool:
        """Read the ids of the threads that are not `known`."""
        tids: set[int] = set()
        for pid in self._tree_pids():
            with contextlib.suppress(ProcessGone):
                tids.update(read_threads(pid), children_or_empty(pid))
        found = {inner: tid for inner, tid in known.items() if tid in tids and inner != wanted}
        for tid in tids.difference(found.values()):
            with contextlib.suppress(OSError):  # it has ended
                found[innermost_id(tid)] = tid
        self._found = found
        return wanted in found
