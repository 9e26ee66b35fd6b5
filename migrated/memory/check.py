"""Finds the mappings that prevent a move: devices, and memory shared with processes outside the tree."""

from __future__ import annotations

import contextlib
import os

from migrated.core.deleted_suffix import DELETED
from migrated.probe.maps import maps_any_of, maps_lines
from migrated.probe.status import ProcessVanished


def mapping_reasons(pid: int, family: set[int]) -> list[str]:
    """Return the refusal reasons, as `cantmove` names them, for the mappings of `pid`.  Raises ProcessVanished.

    `family` holds the PIDs of its process tree.
    """
    try:
        lines = maps_lines(pid)
    except (FileNotFoundError, ProcessLookupError) as gone:
        raise ProcessVanished(pid) from gone
    if not lines:
        return ["clone_vm"]
    reasons = []
    own_memory: set[tuple[str, str]] = set()
    for line in (one for one in lines if not one.is_semaphore):  # see resources/semaphores
        name, shared = line.name, line.is_shared
        if shared and _moves_if_internal(name, is_written=line.is_writable):
            own_memory.add((line.device, line.inode))
        elif name.startswith("/dev/") and not name.startswith("/dev/shm/") and name != "/dev/zero (deleted)":
            if name not in ("/dev/zero", "/dev/null"):
                reasons.append("mmap_dev")
        elif name == "anon_inode:[io_uring]":
            reasons.append("it has an io_uring mapped")
        elif shared and name.startswith(("/memfd:", "/dev/zero", "anon_inode:")):
            reasons.append("monkey")
    if own_memory and _mapped_elsewhere(family, own_memory):
        reasons.append("monkey")
    return reasons


def _moves_if_internal(name: str, *, is_written: bool) -> bool:
    """Whether a shared mapping can migrate provided that no process outside the tree maps it too."""
    if name.startswith(("/memfd:", "/dev/zero")):
        return name.endswith(DELETED)
    is_file = name.startswith("/") and not name.startswith(("/dev/", "/SYSV"))
    return name.startswith("/dev/shm/") or (is_file and is_written)


def _mapped_elsewhere(family: set[int], wanted: set[tuple[str, str]]) -> bool:
    """Whether a process outside the tree maps one of `wanted`, given as (device, inode) as in /proc/PID/maps."""
    for name in os.listdir("/proc"):
        if name.isdigit() and int(name) not in family:
            with contextlib.suppress(OSError):  # the process has exited
                if maps_any_of(int(name), wanted):
                    return True
    return False
