"""Builds the error for a process that cannot leave home: the cause, where the process is, and what to do.

The survey reports only that there is a device or shared memory.  This module looks up which one in /proc, and only for
a move that was explicitly requested.  It changes nothing.  If the cause has disappeared meanwhile, the general reason
is given.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence

from migrated.core.refusals import advice, listed, split
from migrated.probe.fds import read_descriptors
from migrated.probe.maps import maps_lines
from migrated.probe.status import ProcessVanished, descendants, read_facts
from omprotocol.errors import MosixError

STAYS = "It keeps running at home."
_HARMLESS_DEVICES = ("/dev/shm/", "/dev/zero", "/dev/null")


def refusal(pid: int, reasons: Sequence[str], exit_status: int) -> MosixError:
    """Return the error "unmovable" for the survey's `reasons` (at least one).  May read the maps of all processes."""
    named = [_detailed_reason(pid, reason) for reason in reasons]
    stays = "" if reasons[0] == "zombie" else STAYS
    sentences = (f"Process #{pid} is unmovable: {listed(named)}.", stays, advice(pid, reasons[0]))
    error = MosixError("unmovable", " ".join(filter(None, sentences)), exit_status)
    error.reasons = list(reasons)
    return error


def _detailed_reason(root: int, reason: str) -> str:
    child, word = split(reason)
    pid, found = child or root, None
    with contextlib.suppress(OSError, ProcessVanished):
        if word == "direct_io":
            devices = (entry for entry in read_descriptors(pid) if entry.kind == "device")
            found = next((f"it has the device {one.target} open (descriptor {one.fd})" for one in devices), None)
        elif word == "mmap_dev":
            names = (line.name for line in maps_lines(pid) if line.name.startswith("/dev/"))
            found = next((f"it has the device {n} mapped" for n in names if not n.startswith(_HARMLESS_DEVICES)), None)
        elif word == "monkey":
            found = _shared_memory(pid, {root, *descendants(root)})
    return reason.removesuffix(word) + (found or word)


def _shared_memory(pid: int, tree: set[int]) -> str | None:
    own = {
        (line.device, line.inode): line.name
        for line in maps_lines(pid)
        if line.name and line.is_shared and (line.is_writable or line.name.startswith(("/SYSV", "/dev/", "/memfd:")))
        if not line.is_semaphore
    }
    for other in (int(name) for name in os.listdir("/proc") if own and name.isdecimal() and int(name) not in tree):
        with contextlib.suppress(OSError, ProcessVanished):
            keys = ((line.device, line.inode) for line in maps_lines(other) if line.name)
            if name := next((own[key] for key in keys if key in own), None):
                return f"it shares {_describe_memory(name)} with process {other} ({read_facts(other).comm})"
    if any(name.startswith("/SYSV") and not name.startswith("/SYSV00000000") for name in own.values()):
        return "it has System V shared memory that other processes can attach by its key"
    return None


def _describe_memory(name: str) -> str:
    if name.startswith("/SYSV"):
        return "System V memory"
    return "anonymous memory" if name.startswith("/dev/zero") else f"the memory of {name.removesuffix(' (deleted)')}"
