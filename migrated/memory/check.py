"""Finds the memory that prevents a move: unknown kinds of mapping, and memory shared with processes outside the tree.

`mapping_reasons` is cheap.  The other checks make the kernel walk page tables, which takes about 10 ms per GiB.

A tree that comes to map too much unused memory while away can only be restored in place, and before Linux 6.7 only
up to 1 TiB.  /proc does not show a protection key that no mapping uses.  Such a key stays allocated in the deputy, and
its first use causes a recall.
"""

import contextlib
import os
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.mapping_kinds import WRITE_PROTECTED, flag_reason, may_be_pseudo_file, name_reason
from migrated.core.page_runs import Run, within
from migrated.core.reasons.staying import Why
from migrated.linux.procfs import read_mounts
from migrated.memory.sharing import multiplying_reason, no_room_reason
from migrated.probe.maps import SPECIAL, MapsLine, maps_lines, read_vm_flags
from migrated.probe.shared_memory import is_exclusive, shared_outside
from migrated.probe.tree import Survey
from omprotocol.reason import NO_REASON, Reason

_QUICK_BYTES: Final = 512 << 20
Tracked = Callable[[int], Sequence[Run]]
"""PID -> the ranges whose writes the present move tracks."""


def mapping_reasons(pid: int, pids: set[int], dormant: Container[int] = ()) -> list[Reason]:
    """Return the refusal reasons, as `cantmove` names them, for the mappings of `pid`.  Raises ProcessGone.

    `pids` holds the PIDs of its process tree.  `dormant`: the starts of the mappings that stay at home.
    """
    try:
        lines = maps_lines(pid)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessGone(pid) from gone
    if not lines:  # it is exiting, and has released its memory
        raise ProcessGone(pid)
    reasons = []
    exclusive = []
    for line in (one for one in lines if not one.is_semaphore):  # see resources/pools/semaphores
        name, shared = line.name, line.is_shared
        if reason := _kind_reason(pid, line):
            reasons.append(reason)
        elif shared and line.bounds[0] in dormant:
            continue
        elif shared and is_exclusive(line):
            exclusive.append(line)
        elif name.startswith("/dev/") and not name.startswith("/dev/shm/") and name != "/dev/zero (deleted)":
            if name not in ("/dev/zero", "/dev/null"):
                reasons.append(Why.MAPPED_DEVICE())
        elif shared and name.startswith(("/memfd:", "/dev/zero")):
            reasons.append(Why.SHARED_MEMORY())
    if outside := shared_outside(pids, exclusive):
        reasons.append(_naming(outside[max(outside, key=lambda line: len(range(*line.bounds)))]))
    return reasons


def flag_reasons(pids: Iterable[int], tracked: Tracked | None = None) -> list[Reason]:
    """The refusal reasons for the kinds, flags and protection keys of these processes' mappings, at home or on a host.

    Without `tracked`, all tracking of writes counts as that of a move.
    """
    reasons = []
    for pid in pids:
        with contextlib.suppress(ProcessGone):
            for line, flags, key in read_vm_flags(pid):
                if WRITE_PROTECTED in flags and (tracked is None or _overlaps(line, tracked(pid))):
                    flags.remove(WRITE_PROTECTED)
                if line.name not in SPECIAL:
                    reasons.append(_kind_reason(pid, line) or flag_reason(flags, key))
    return list(dict.fromkeys(filter(None, reasons)))


def page_table_reasons(pids: Collection[int], tracked: Tracked | None = None) -> list[Reason]:
    """The refusal reasons that only the page tables of a tree show.  See `flag_reasons` for `tracked`."""
    return flag_reasons(pids, tracked) or list(filter(None, [multiplying_reason(pids) or no_room_reason(pids)]))


def quick_page_table_reasons(tree: Survey) -> list[Reason]:
    """Like `page_table_reasons`, for surveys that are frequent.  A large tree is only checked when it is to move."""
    facts = [one.facts for one in tree.all_processes]
    is_quick = sum(one.memory_bytes for one in facts) <= _QUICK_BYTES
    return page_table_reasons([one.pid for one in facts]) if is_quick else []


def _kind_reason(pid: int, line: MapsLine) -> Reason:
    if line.name in SPECIAL:
        return NO_REASON
    return name_reason(line.name, is_mounted=not may_be_pseudo_file(line.name) or _is_mounted(pid, line.device))


def _is_mounted(pid: int, device: str) -> bool:
    major, minor = (int(number, 16) for number in device.split(":"))
    try:
        return bool(major) or any(mount.device == os.makedev(major, minor) for mount in read_mounts(pid))
    except OSError as gone:
        raise ProcessGone(pid) from gone


def _overlaps(line: MapsLine, runs: Sequence[Run]) -> bool:
    start, end = line.bounds
    return bool(within([(start, end - start)], runs))


def _naming(label: str) -> Reason:
    plain = Why.SHARED_MEMORY()
    return Reason(plain, plain.code, {"name": label}, f"{plain.sentence} ({label})", plain.advice)
