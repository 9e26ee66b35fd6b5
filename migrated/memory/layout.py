"""Decides how the memory of a running tree will be sent, and which mappings are copied before the freeze."""

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from migrated.core import precopy_policy as policy
from migrated.core.errors import ProcessGone
from migrated.core.page_runs import Run, size_of
from migrated.criu.syscall_overrides import restricted_ids
from migrated.memory.pages import extents, is_plain, used_runs
from migrated.memory.tracking import can_track
from migrated.probe.forked_memory import read_forked_memory
from migrated.probe.maps import heap_start, read_flagged, read_layout
from migrated.probe.status import ProcessStatus, is_32_bit, read_facts
from migrated.wire.memory_messages import Area, MemoryLayout

NO_RESERVE, HUGE_PAGES = "nr", "hg"
_IMAGED_LIMIT_BYTES: Final = 16 << 20


def can_be_streamed(tree: Iterable[ProcessStatus]) -> bool:
    """Whether a tree can use the page stream: it has little shared or locked memory, which a dump puts into images."""
    return sum(facts.shared_bytes + facts.locked_bytes for facts in tree) <= _IMAGED_LIMIT_BYTES


def is_small(tree: Iterable[ProcessStatus]) -> bool:
    """Whether a tree is certainly too small for pre-copy."""
    return sum(facts.memory_bytes for facts in tree) < policy.SMALL_BYTES


def inspect_memory(pids: Mapping[int, int]) -> MemoryLayout:
    """Look at a running tree.  `pids`: PID at home -> PID on this machine.  Walks the page tables of a large one."""
    tree: dict[int, ProcessStatus] = {}
    for name, pid in pids.items():
        with contextlib.suppress(ProcessGone):
            tree[name] = read_facts(pid)
    layout = MemoryLayout(can_be_streamed(tree.values()), list(tree), why_not=_obstacle(list(tree.values())))
    if layout.why_not:
        return layout
    with contextlib.suppress(ProcessGone):  # the return decides again
        layout.would_multiply = read_forked_memory([facts.pid for facts in tree.values()]).would_multiply
    used_bytes = 0
    for name, facts in tree.items():
        with contextlib.suppress(ProcessGone, OSError):  # it has ended
            if facts.memory_bytes >= policy.AREA_BYTES and not is_32_bit(facts.pid) and (found := _areas(facts.pid)):
                layout.areas[name] = list(found)
                used_bytes += sum(found.values())
    if used_bytes < policy.SMALL_BYTES:
        layout.areas, layout.why_not = {}, policy.SMALL
    return layout


def ranges_of(areas: Iterable[Area]) -> list[Run]:
    """The address range of each area."""
    return [(area.start, area.end - area.start) for area in areas]


def _obstacle(tree: Sequence[ProcessStatus]) -> str:
    if is_small(tree):
        return policy.SMALL
    if any(facts.state == "T" for facts in tree):
        return policy.STOPPED
    # Its own seccomp filter might kill it for the call that is injected.
    return "" if can_track() and not restricted_ids(facts.pid for facts in tree) else policy.UNTRACKED


def _areas(pid: int) -> dict[Area, int]:
    """The mappings that are worth tracking, with the bytes in use in each."""
    flagged = set(read_flagged(pid, (NO_RESERVE, HUGE_PAGES)))
    found = {}
    for one in read_layout(pid):
        is_candidate = is_plain(one) and one.flags[0] == "r" and one.end - one.start >= policy.AREA_BYTES
        if is_candidate and (used_bytes := size_of(used_runs(pid, extents([one])))) >= policy.AREA_BYTES:
            flags = frozenset(flag for flag in (NO_RESERVE, HUGE_PAGES) if (flag, one.start, one.end) in flagged)
            found[Area(one.start, one.end, heap_start(pid) if one.name == "[heap]" else 0, flags)] = used_bytes
    return found
