"""Builds the error for a process that cannot leave home: the cause, where the process is, and what to do.

The survey reports only that there is a device or shared memory.  This module looks up which one in /proc, and only for
a move that was explicitly requested.  It changes nothing.  If the cause has disappeared meanwhile, the general reason
is given.
"""

import contextlib
import os
from collections.abc import Collection, Iterator, Sequence

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.refusals import listed, of_child
from migrated.probe.fds import read_descriptors
from migrated.probe.maps import maps_lines
from migrated.probe.status import descendants, read_facts
from migrated.survey.check import survey
from omprotocol.errors import MosixError
from omprotocol.reason import NO_REASON, Reason, as_reason

STAYS = "It keeps running at home."
_HARMLESS_DEVICES = ("/dev/shm/", "/dev/zero", "/dev/null")
_SHOWN = 4


def refusal(pid: int, reasons: Sequence[str], exit_status: int, *, is_home: bool = True) -> MosixError:
    """Return the error "unmovable" for the survey's `reasons` (at least one).  May read the maps of all processes."""
    typed = [as_reason(one) for one in reasons]
    detailed = [_detailed(pid, reason) for reason in typed]
    line = listed(detailed)
    stays = "" if Why.ENDED.is_among(typed) else STAYS if is_home else "It keeps running on its host."
    sentences = (f"Process #{pid} is unmovable: {line}.", stays, line.advice)
    error = MosixError("unmovable", " ".join(filter(None, sentences)), exit_status)
    error.reasons = detailed
    return error


def _detailed(root: int, reason: Reason) -> Reason:
    """The reason with what /proc tells about it.  Its keyword stays."""
    pid, found = int(reason.details.get("child", root)), NO_REASON
    with contextlib.suppress(OSError, ProcessGone):
        if reason.code == Why.DEVICE.code:
            devices = (entry for entry in read_descriptors(pid) if entry.kind == "device")
            found = next((Why.NAMED_DEVICE(path=one.target, fd=one.fd) for one in devices), found)
        elif reason.code == Why.MAPPED_DEVICE.code:
            names = (line.name for line in maps_lines(pid) if line.name.startswith("/dev/"))
            found = next((Why.NAMED_MAPPED_DEVICE(path=n) for n in names if not n.startswith(_HARMLESS_DEVICES)), found)
        elif reason.code == Why.SHARED_MEMORY.code:
            found = _shared_memory(root, pid)
    if not found:
        return reason
    return found if pid == root else of_child(pid, found)


def _shared_memory(root: int, pid: int) -> Reason:
    own = {
        (line.device, line.inode): line.name
        for line in maps_lines(pid)
        if line.name and line.is_shared and (line.is_writable or line.name.startswith(("/SYSV", "/dev/", "/memfd:")))
        if not line.is_semaphore
    }
    sharers = dict(_sharers(own, {root, *descendants(root)})) if own else {}
    if not sharers:
        return NO_REASON
    others = ", ".join(f"{other} ({read_facts(other).comm})" for other in list(sharers)[:_SHOWN])
    others += f" and {len(sharers) - _SHOWN} more" if len(sharers) > _SHOWN else ""
    memory = _describe_memory(next(iter(sharers.values())))
    ancestor = _common_ancestor([root, *sharers])
    if ancestor and not survey(ancestor, for_move=True).reasons:
        return Why.SHARED_WITHIN_TREE(memory=memory, others=others, ancestor=ancestor)
    return Why.SHARED_BEYOND_TREE(memory=memory, others=others)


def _sharers(own: dict[tuple[str, str], str], tree: Collection[int]) -> Iterator[tuple[int, str]]:
    """The processes outside `tree` that map one of the files `own`, each with that file's name."""
    for other in (int(name) for name in os.listdir("/proc") if name.isdecimal() and int(name) not in tree):
        with contextlib.suppress(OSError, ProcessGone):
            keys = ((line.device, line.inode) for line in maps_lines(other) if line.name)
            if name := next((own[key] for key in keys if key in own), None):
                yield other, name


def _common_ancestor(pids: Sequence[int]) -> int:
    """The root of the smallest process tree that has all of `pids`; 0 if there is none."""
    lines = [list(_ancestry(pid)) for pid in pids]
    return next((pid for pid in lines[0] if all(pid in line for line in lines)), 0)


def _ancestry(pid: int) -> Iterator[int]:
    while pid:
        yield pid
        pid = read_facts(pid).ppid


def _describe_memory(name: str) -> str:
    if name.startswith("/SYSV"):
        return "System V memory"
    return "anonymous memory" if name.startswith("/dev/zero") else f"the memory of {name.removesuffix(' (deleted)')}"
