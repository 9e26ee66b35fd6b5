"""Compute the steps that turn one address space layout into another.

Pure: works on lists of mappings, and ignores their contents.
"""

import itertools
from collections import Counter
from collections.abc import Sequence

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.core.page_runs import Run, within
from migrated.core.reasons.returning import WhyNotBack
from migrated.probe.maps import Mapping
from omprotocol.reason import Reason


class Unmap(msgspec.Struct, frozen=True):
    """A step that unmaps an address range with munmap(2)."""

    start: int
    end: int


class Protect(msgspec.Struct, frozen=True):
    """A step that gives an address range the PROT_ bits `protection` with mprotect(2)."""

    start: int
    end: int
    protection: int


class Map(msgspec.Struct, frozen=True):
    """A step that maps a fixed address range: a file from `offset`, or anonymous memory if `path` is empty."""

    start: int
    end: int
    protection: int
    path: str
    offset: int
    is_shared: bool


class Grow(msgspec.Struct, frozen=True):
    """A step that makes the kernel extend the stack down to `start`."""

    start: int
    end: int


Step = Unmap | Protect | Map | Grow


def layout_steps(present: list[Mapping], wanted: list[Mapping], inherited: Sequence[Run] = ()) -> list[Step]:
    """Return the steps that turn the mappings `present` into `wanted`, in execution order.

    The kernel's own mappings are left alone, and the caller must have set brk already. A mapping that is only partly
    present is recreated in one piece, because mremap(2) refuses a range that spans several mappings.  One with
    `inherited` pages is only completed, since they would no longer be shared with the parent.
    """
    edges = sorted({edge for mapping in (*present, *wanted) for edge in (mapping.start, mapping.end)})
    old, new = _Cursor(present), _Cursor(wanted)
    steps: list[Step] = []
    mapped_to = 0
    for start, end in itertools.pairwise(edges):
        if start < mapped_to:
            continue
        before, after = old.at(start), new.at(start)
        if (before is not None and before.is_special) or (after is not None and after.is_special):
            continue
        if after is None:
            if before is not None:
                steps.append(Unmap(start, end))
        elif before is not None and _backing(before, start) == _backing(after, start):
            if before.protection != after.protection:
                steps.append(Protect(start, end, after.protection))
        elif before is None and after.name == "[stack]":
            steps.append(Grow(start, end))
        else:
            if after.name != "[heap]" and not after.is_shared_anonymous and not _has_any(after, inherited):
                start, end = after.start, after.end
                while steps and steps[-1].start >= start:
                    steps.pop()
                mapped_to = end
            path, offset, is_shared = ("", 0, True) if after.is_shared_anonymous else _backing(after, start)
            steps.append(Map(start, end, after.protection, path, offset, is_shared))
    return _merged(steps)


def layout_reasons(present: list[Mapping], wanted: list[Mapping]) -> list[Reason]:
    """Return the reasons why the layout `wanted` cannot be restored in place; empty if it can."""
    reasons = []
    if any(m.is_shared and not m.is_shared_anonymous and is_memory_shared(m) for m in wanted):
        reasons.append(WhyNotBack.NEW_SHARED_MEMORY())
    for step in layout_steps(present, wanted):
        if isinstance(step, Map) and step.path.endswith(DELETED):
            reasons.append(WhyNotBack.NEW_MAPPING(path=step.path))
    return reasons


def sharing_reasons(layouts: list[tuple[list[Mapping], list[Mapping]]]) -> list[Reason]:
    """Return the reasons why memory shared within a process tree cannot be shared again at home; empty if it can.

    `layouts`: the present and wanted mappings of each process. A shared mapping at its old address reuses the old
    memory. New shared memory can be created only if a single mapping uses it.
    """
    counts = Counter(mapping.inode for _, wanted in layouts for mapping in wanted if mapping.is_shared_anonymous)
    partners: dict[int, int] = {}
    for present, wanted in layouts:
        places = {(own.start, own.end, own.offset): own.inode for own in present if own.is_shared_anonymous}
        for mapping in wanted:
            if not mapping.is_shared_anonymous:
                continue
            own = places.get((mapping.start, mapping.end, mapping.offset))
            if own is None and counts[mapping.inode] > 1:
                return [WhyNotBack.NEWLY_SHARED()]
            if own is not None and partners.setdefault(mapping.inode, own) != own:
                return [WhyNotBack.SHARED_OTHERWISE()]
    return [] if len(set(partners.values())) == len(partners) else [WhyNotBack.SHARED_OTHERWISE()]


def is_memory_shared(mapping: Mapping) -> bool:
    """Whether a shared mapping has no named file at home behind it: it is anonymous, System V, a memfd or deleted."""
    if not mapping.is_file or mapping.name.endswith(DELETED):
        return True
    return mapping.name.startswith(("/dev/zero", "/SYSV", "/memfd:", "anon_inode:"))


def _has_any(mapping: Mapping, anonymous: Sequence[Run]) -> bool:
    return not mapping.is_file and bool(within([(mapping.start, mapping.end - mapping.start)], anonymous))


def _backing(mapping: Mapping, address: int) -> tuple[str, int, bool]:
    if not mapping.is_file:
        return "", 0, mapping.is_shared
    return mapping.name, mapping.offset + address - mapping.start, mapping.is_shared


class _Cursor:
    """Looks up the mapping at an address; addresses must be queried in ascending order."""

    def __init__(self, mappings: list[Mapping]) -> None:
        self._mappings = mappings
        self._index = 0

    def at(self, address: int) -> Mapping | None:
        while self._index < len(self._mappings) and self._mappings[self._index].end <= address:
            self._index += 1
        if self._index == len(self._mappings) or self._mappings[self._index].start > address:
            return None
        return self._mappings[self._index]


def _merged(steps: list[Step]) -> list[Step]:
    merged: list[Step] = []
    for step in steps:
        last = merged[-1] if merged else None
        if isinstance(last, Unmap) and isinstance(step, Unmap) and last.end == step.start:
            merged[-1] = Unmap(last.start, step.end)
        else:
            merged.append(step)
    # Unmap first, to make room for the new mappings.
    return sorted(merged, key=lambda step: not isinstance(step, Unmap))
