"""Finds the memory that prevents a move: unknown kinds of mapping, and memory shared with processes outside the tree.

`mapping_reasons` is cheap.  The other checks make the kernel walk page tables, which takes about 10 ms per GiB.

A tree that comes to reserve too much address space while away can only be restored in place, and before Linux 6.7 only
up to 1 TiB.  /proc does not show a protection key that no mapping uses.  Such a key stays allocated in the deputy, and
its first use causes a recall.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from migrated.core.deleted_suffix import DELETED
from migrated.core.errors import ProcessGone
from migrated.core.mapping_kinds import WRITE_PROTECTED, flag_reason, may_be_pseudo_file, name_reason
from migrated.core.page_runs import Run, within
from migrated.core.reasons.staying import Why
from migrated.linux.procfs import read_mounts
from migrated.memory.sharing import multiplying_reason
from migrated.probe.maps import SPECIAL, MapsLine, maps_any_of, maps_lines, read_vm_flags
from migrated.probe.relatives import is_outside
from migrated.probe.status import ProcessVanished
from migrated.probe.tree import Survey
from omprotocol.reason import NO_REASON, Reason

_QUICK_BYTES: Final = 512 << 20
Tracked = Callable[[int], Sequence[Run]]
"""PID -> the ranges whose writes the present move tracks."""


def mapping_reasons(pid: int, pids: set[int]) -> list[Reason]:
    """Return the refusal reasons, as `cantmove` names them, for the mappings of `pid`.  Raises ProcessVanished.

    `pids` holds the PIDs of its process tree.
    """
    try:
        lines = maps_lines(pid)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone
    if not lines:  # it is exiting, and has released its memory
        raise ProcessVanished(pid)
    reasons = []
    own_memory: set[tuple[str, str]] = set()
    for line in (one for one in lines if not one.is_semaphore):  # see resources/pools/semaphores
        name, shared = line.name, line.is_shared
        if reason := _kind_reason(pid, line):
            reasons.append(reason)
        elif shared and _moves_if_internal(name, is_written=line.is_writable):
            own_memory.add((line.device, line.inode))
        elif name.startswith("/dev/") and not name.startswith("/dev/shm/") and name != "/dev/zero (deleted)":
            if name not in ("/dev/zero", "/dev/null"):
                reasons.append(Why.MAPPED_DEVICE())
        elif shared and name.startswith(("/memfd:", "/dev/zero")):
            reasons.append(Why.SHARED_MEMORY())
    if own_memory and _mapped_elsewhere(pids, own_memory):
        reasons.append(Why.SHARED_MEMORY())
    return reasons


def flag_reasons(pids: Iterable[int], tracked: Tracked | None = None) -> list[Reason]:
    """The refusal reasons for the kinds, flags and protection keys of these processes' mappings, at home or on a host.

    Without `tracked`, all tracking of writes counts as that of a move.
    """
    reasons = []
    for pid in pids:
        with contextlib.suppress(ProcessGone, ProcessVanished):
            for line, flags, key in read_vm_flags(pid):
                if WRITE_PROTECTED in flags and (tracked is None or _overlaps(line, tracked(pid))):
                    flags.remove(WRITE_PROTECTED)
                if line.name not in SPECIAL:
                    reasons.append(_kind_reason(pid, line) or flag_reason(flags, key))
    return list(dict.fromkeys(filter(None, reasons)))


def page_table_reasons(pids: Collection[int], tracked: Tracked | None = None) -> list[Reason]:
    """The refusal reasons that only the page tables of a tree show.  See `flag_reasons` for `tracked`."""
    return flag_reasons(pids, tracked) or list(filter(None, [multiplying_reason(pids)]))


def quick_page_table_reasons(tree: Survey) -> list[Reason]:
    """Like `page_table_reasons`, for surveys that are frequent.  A large tree is only checked when it is to move."""
    facts = [one.facts for one in tree.all_processes]
    is_quick = sum(one.rss_bytes for one in facts) <= _QUICK_BYTES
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
        raise ProcessVanished(pid) from gone


def _overlaps(line: MapsLine, runs: Sequence[Run]) -> bool:
    start, end = line.bounds
    return bool(within([(start, end - start)], runs))


def _moves_if_internal(name: str, *, is_written: bool) -> bool:
    """Whether a shared mapping can migrate provided that no process outside the tree maps it too.

    A file that the tree only reads may have other readers (see resources/mappings), unless it moves as a copy.
    """
    if name.startswith(("/memfd:", "/dev/zero")):
        return name.endswith(DELETED)
    if name.startswith("/dev/shm/"):
        return is_written or name.endswith(DELETED)
    return is_written and name.startswith("/") and not name.startswith(("/dev/", "/SYSV"))


def _mapped_elsewhere(pids: set[int], wanted: set[tuple[str, str]]) -> bool:
    """Whether a process outside the tree maps one of `wanted`, given as (device, inode) as in /proc/PID/maps."""
    for name in os.listdir("/proc"):
        if name.isdigit() and int(name) not in pids:
            with contextlib.suppress(OSError):  # the process has exited
                if maps_any_of(int(name), wanted) and is_outside(int(name), pids):
                    return True
    return False
