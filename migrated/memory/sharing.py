"""Which pages that processes share since a fork stay shared in a move, and whether the others are too many.

CRIU forks the copies.  So a page stays shared only between a child and its parent, and only if both have a mapping with
the same bounds (check_cow_vmas in criu/mem.c).  Every other process gets its own copy: siblings whose parent has freed
or rewritten the page, and a process that moves without those it shares with.

At home, the deputy of such a process keeps what it shares with its parent, so that a return makes no copy of that.
"""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.page_runs import Run, largest, size_of, union, within, without
from migrated.core.reasons.staying import Why
from migrated.memory.node_memory import free_bytes
from migrated.memory.pages import common_runs, extents, is_plain, own_runs
from migrated.probe.forked_memory import read_forked_memory
from migrated.probe.maps import read_layout, read_memory_totals, read_status
from migrated.probe.status import children, parent_of
from omprotocol.reason import NO_REASON, Reason

_TOLERATED_BYTES: Final = 64 << 20
"""More than a pool worker inherits of an interpreter and its usual libraries."""
_TOLERATED_SHARE: Final = 0.25
_DEPUTY_BYTES: Final = 1 << 20
_INHERITED_RUNS_MAX: Final = 2048
"""Each costs an injected call when the process becomes a deputy."""


class Sharing(NamedTuple):
    """The pages of the parent snapshot, by PID: those that a process has from its parent, and those it adds."""

    inherited: dict[int, list[Run]]
    owned: dict[int, list[Run]]


def parents_within(pids: Collection[int]) -> dict[int, int]:
    """The parent of each process whose parent is among `pids`, parents first.  Raises ProcessGone."""
    parents = {pid: parent for pid in pids if (parent := parent_of(pid)) in pids}

    def depth(pid: int) -> int:
        return 1 + depth(parents[pid]) if pid in parents else 0

    return {pid: parents[pid] for pid in sorted(parents, key=depth)}


def find_sharing(pages: Mapping[int, Sequence[Run]]) -> Sharing:
    """Find those of `pages`, by PID, that a child shares with its parent.  Raises OSError, ProcessGone.

    The snapshot has one page per address, so a second page that is shared at the same address is left out.
    """
    found = Sharing({pid: [] for pid in pages}, {pid: [] for pid in pages})
    taken: list[Run] = []
    for pid, parent in parents_within(pages).items():
        common = common_runs(pid, parent, within(pages[pid], pages[parent]))
        new = without(common, taken)
        taken, found.owned[parent] = union(taken, new), union(found.owned[parent], new)
        found.inherited[pid] = within(common, union(found.inherited[parent], found.owned[parent]))
    return found


def inherited_runs(pid: int) -> list[Run]:
    """The plain pages that a process still shares with its parent, if they are many.  Walks its page tables."""
    if anonymous_bytes(pid) <= _TOLERATED_BYTES:
        return []
    with contextlib.suppress(OSError, ProcessGone):  # one of the two has ended
        totals = read_memory_totals(pid)
        # After MADV_FREE the kernel may take a page away until it is written, so a restore must not skip that write.
        if totals.get("Anonymous", 0) - totals.get("Pss_Anon", 0) > _TOLERATED_BYTES / 2 and not totals.get("LazyFree"):
            own = own_runs(pid, extents(filter(is_plain, read_layout(pid))))
            runs = largest(common_runs(pid, parent_of(pid), own), _INHERITED_RUNS_MAX)
            return runs if size_of(runs) > _TOLERATED_BYTES else []
    return []


def multiplying_reason(pids: Collection[int]) -> Reason:
    """A refusal reason if a copy of this tree would take much more memory than the tree does; otherwise "".

    A single worker is refused only if its home would have no room for its return.  Walks the page tables of a large
    tree, which may be running.
    """
    while True:
        try:
            added_bytes = _excess_bytes(pids)
        except ProcessGone, FileNotFoundError, ProcessLookupError:
            if len(living := [pid for pid in pids if anonymous_bytes(pid)]) == len(pids):
                return NO_REASON  # one has just started another program
            pids = living
        else:
            return Why.FORKED_MEMORY(copies_mib=added_bytes >> 20) if added_bytes else NO_REASON


def no_room_reason(pids: Collection[int]) -> Reason:
    """At home: a refusal reason if there is no room for the copies that this tree's return would make; otherwise "".

    Half of the room is kept for other jobs, and for growth.  Walks the page tables of a large tree.
    """
    living = [pid for pid in pids if anonymous_bytes(pid)]
    if len(living) > 1 and sum(map(anonymous_bytes, living)) > _TOLERATED_BYTES:
        with contextlib.suppress(ProcessGone):  # the survey is repeated when the tree is frozen
            forked = read_forked_memory(living)
            if (
                forked.would_multiply
                and (added := forked.unshared_bytes - forked.used_bytes) > free_bytes(living[0]) / 2
            ):
                return Why.FORKED_MEMORY(copies_mib=added >> 20)
    return NO_REASON


def _excess_bytes(pids: Collection[int]) -> int:
    """The memory that a move would add, if that is more than is tolerated; otherwise 0."""
    if sum(map(anonymous_bytes, pids)) <= _TOLERATED_BYTES:
        return 0
    totals = [read_memory_totals(pid) for pid in pids]
    used, unshared = (sum(one.get(name, 0) for one in totals) for name in ("Pss_Anon", "Anonymous"))
    added, tolerated = unshared - used, max(_TOLERATED_BYTES, _TOLERATED_SHARE * used)
    if added > tolerated and len(pids) > 1:
        added -= _kept_bytes(pids)
    elif added > tolerated and _can_return(min(pids), added):
        return 0
    return added if added > tolerated else 0


def _can_return(pid: int, added_bytes: int) -> bool:
    """Whether this node could take back a worker with its own copy, and so too all its siblings that have left.

    A deputy has next to no memory, unless it has kept its `inherited_runs` and so needs no room.  Half of the room is
    kept for workers that are leaving now, and for growth.
    """
    away = sum(anonymous_bytes(sibling) < _DEPUTY_BYTES for sibling in children(parent_of(pid)))
    return (away + 1) * added_bytes <= free_bytes(pid) / 2


def anonymous_bytes(pid: int) -> int:
    """The private memory of a process that is in RAM; 0 if it has ended."""
    with contextlib.suppress(ProcessGone):
        return int(read_status(pid).get("RssAnon", "0 kB").split()[0]) << 10
    return 0


def _kept_bytes(pids: Collection[int]) -> int:
    """How much memory the children in a copy would share with their parents."""
    areas = {pid: extents(one for one in read_layout(pid) if not (one.is_shared or one.is_special)) for pid in pids}
    inherited = find_sharing({pid: own_runs(pid, areas[pid]) for pid in pids}).inherited
    return sum(
        size_of(within(inherited[pid], sorted({*areas[pid]} & {*areas[parent]})))
        for pid, parent in parents_within(pids).items()
    )
