"""Can this process move, and with what?  The answer is taken before anything is frozen.

`survey(pid)` gathers facts, descriptors and mappings and names every reason against a move, in openMosix's
words where there is one (`cantmove`, reference: kernel 2.4.26-om).  An empty list of reasons means: may move.
A process moves together with its descendants, so what only they share with it is theirs to take along.
Reads only; safe on any process.
"""

from __future__ import annotations

import contextlib
import os

from migrated.core.refusals import NOT_MOUNTED
from migrated.linux import syscalls
from migrated.linux.procfs import read_mount_ids
from migrated.memory.check import mapping_reasons
from migrated.probe.fds import Descriptor, descriptor_limit_reason, mount_ids, read_descriptors
from migrated.probe.job_limits import limit_reasons
from migrated.probe.relatives import PROXY_CHILD_NAME, sharing_reasons, tree_reasons
from migrated.probe.reserved_memory import reserved_reason
from migrated.probe.status import (
    ProcessFacts,
    ProcessVanished,
    descendants,
    is_32_bit,
    namespaces,
    personality_of,
    read_facts,
)
from migrated.probe.tree import Survey
from migrated.registry.table import RESOURCES
from migrated.resources.interface import Check, Tables

_BY_PATH = ("file", "deleted", "directory", "fifo", "null")
_HEADLESS = "its main thread has ended"
_REALTIME_POLICIES = {1, 2, 6}  # SCHED_FIFO, SCHED_RR, SCHED_DEADLINE
# UNAME26, ADDR_NO_RANDOMIZE, ADDR_COMPAT_LAYOUT, READ_IMPLIES_EXEC
_CARRIED_PERSONALITY = 0x0020000 | 0x0040000 | 0x0200000 | 0x0400000
_NAMESPACE_WORDS = {
    "pid": "PID",
    "mnt": "mount",
    "net": "network",
    "ipc": "IPC",
    "uts": "UTS",
    "user": "user",
}


def survey(pid: int) -> Survey:
    """Look at `pid` and its family, and list the reasons why it cannot move: its own, else those of a child.
    Raises ProcessVanished.
    """
    facts = read_facts(pid)
    if facts.kernel_thread:
        return Survey(facts=facts, descriptors=[], reasons=["system"])
    if facts.state in "ZX":
        return Survey(facts=facts, descriptors=[], reasons=[_HEADLESS if facts.threads > 1 else "zombie"])
    if pid == 1:
        return Survey(facts=facts, descriptors=[], reasons=["system"])
    members, zombies = _relatives(pid)
    tables = {pid: read_descriptors(pid)}
    for member in members:
        with contextlib.suppress(ProcessVanished):
            tables[member.pid] = read_descriptors(member.pid)
    checks = [resource.check(set(tables)) for resource in RESOURCES]
    for check in checks:
        tables = check.classify(tables)
    found = [Survey(facts=facts, descriptors=tables[pid], reasons=_own_reasons(facts, tables, checks))]
    for member in members:
        with contextlib.suppress(ProcessVanished, KeyError):  # it has ended meanwhile
            reasons = _own_reasons(member, tables, checks)
            found.append(Survey(facts=member, descriptors=tables[member.pid], reasons=reasons))
    reasons = [*found[0].reasons, *tree_reasons(facts, members)]
    refused = next((one for one in found[1:] if one.reasons), None)
    if refused and not reasons:  # one member's are enough for one line
        reasons = [f"its child process {refused.facts.pid}: {reason}" for reason in refused.reasons]
    reasons += limit_reasons({*tables, *zombies}, pid)
    reasons += filter(None, [reserved_reason(tables)])
    reasons += [reason for check in checks for reason in check.tree_reasons(found)]
    return Survey(
        facts=facts,
        descriptors=tables[pid],
        reasons=list(dict.fromkeys(reasons)),
        members=found[1:],
        zombies=zombies,
    )


def _relatives(pid: int) -> tuple[list[ProcessFacts], list[int]]:
    """Facts of the living descendants, parents first, and the PIDs of those that have ended."""
    living, ended = [], []
    for child in descendants(pid):
        with contextlib.suppress(ProcessVanished):
            facts = read_facts(child)
            if facts.state in "ZX" and facts.threads <= 1:
                ended.append(child)
            else:
                living.append(facts)
    return living, ended


def _own_reasons(facts: ProcessFacts, tables: Tables, checks: list[Check]) -> list[str]:
    if facts.state in "ZX":
        return [_HEADLESS]
    descriptors = tables[facts.pid]
    return [
        *_class_reasons(facts),
        *sharing_reasons(facts),
        *_namespace_reasons(facts.pid),
        *_execution_reasons(facts.pid),
        *mapping_reasons(facts.pid, set(tables)),
        *(reason for check in checks for reason in check.process_reasons(facts, descriptors)),
        *_descriptor_reasons(facts, descriptors, checks),
    ]


def _class_reasons(facts: ProcessFacts) -> list[str]:
    reasons = []
    if facts.tracer_pid and facts.comm == PROXY_CHILD_NAME:
        return [f"it only stands for children that are away with process {facts.ppid}"]
    if facts.tracer_pid:
        reasons.append(f"traced by process {facts.tracer_pid}")
    if facts.policy in _REALTIME_POLICIES:
        reasons.append("rt_sched")
    if facts.seccomp:
        reasons.append("seccomp filter")
    return reasons


def _namespace_reasons(pid: int) -> list[str]:
    try:
        own, theirs = namespaces("self"), namespaces(pid)
    except PermissionError:
        return ["system"]  # not even root may look into it
    foreign = [_NAMESPACE_WORDS[name] for name in own if own[name] != theirs[name]]
    reasons = [f"in another {' and '.join(foreign)} namespace"] if foreign else []
    return reasons + _root_reasons(pid)


def _root_reasons(pid: int) -> list[str]:
    """Devices and kernel file systems are the jail's own, and stand in the jail's own root only.  Where there is no
    /proc, CRIU has the process mount one.
    """
    try:
        if os.readlink(f"/proc/{pid}/root") == "/":
            return []
        has_more = len(read_mount_ids(pid)) > 1
    except OSError as gone:
        raise ProcessVanished(pid) from gone
    if has_more or os.path.exists(f"/proc/{pid}/root/dev/null"):
        return ["changed root directory, with devices or file systems in it"]
    return [] if syscalls.has_capability(syscalls.CAP_SYS_ADMIN, pid) else ["changed root directory"]


def _execution_reasons(pid: int) -> list[str]:
    """What neither CRIU nor its restore can live with: another instruction set, another execution domain."""
    reasons = []
    try:
        if is_32_bit(pid):
            reasons.append("32-bit program")
        if (personality := personality_of(pid)) & ~_CARRIED_PERSONALITY:
            reasons.append(f"personality {personality:#x}")
    except FileNotFoundError as gone:
        raise ProcessVanished(pid) from gone
    except OSError:
        pass  # a process of another user, looked at without the right to: it will not be moved either
    return reasons


def _descriptor_reasons(facts: ProcessFacts, descriptors: list[Descriptor], checks: list[Check]) -> list[str]:
    reasons = [reason] if (reason := descriptor_limit_reason(facts.pid)) else []
    known_mounts = mount_ids(facts.pid) | mount_ids(os.getpid())  # under another root it sees only a part
    for entry in descriptors:
        reasons += _one_descriptor(facts.pid, entry, checks)
        if entry.kind in _BY_PATH and entry.mount_id not in known_mounts and not entry.target.startswith("/memfd:"):
            reasons.append(f"descriptor {entry.fd} {NOT_MOUNTED}")
    return reasons


def _one_descriptor(pid: int, entry: Descriptor, checks: list[Check]) -> list[str]:
    for check in checks:
        if (reasons := check.descriptor_reasons(pid, entry)) is not None:
            return reasons
    return ["direct_io"] if entry.kind == "device" else []
