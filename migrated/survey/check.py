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
from migrated.probe.fds import Descriptor, kernel_device, mount_ids, read_descriptors, spare_reason
from migrated.probe.inet_diag import listening_sockets
from migrated.probe.job_limits import limit_reasons
from migrated.probe.other_holders import (
    held_elsewhere,
    identity,
    is_held_elsewhere,
    is_read_elsewhere,
)
from migrated.probe.relatives import STAND_IN, family_reasons, sharing_reasons
from migrated.probe.reserved_memory import reserved_reason
from migrated.probe.socket_state import socket_reasons, unix_reasons
from migrated.probe.status import (
    ProcessFacts,
    ProcessVanished,
    descendants,
    is_32_bit,
    namespaces,
    personality_of,
    read_facts,
)
from migrated.probe.sysv_ipc import own_queues, own_semaphores, shared_memory_reasons
from migrated.probe.tree import PIPES, Survey, inner_pipes, inner_terminals
from migrated.probe.unix_diag import UnixSocket
from migrated.resources.anonfd.check import anonymous_reasons
from migrated.resources.pipes.shared import with_parted_pipes
from migrated.resources.unix.classify import (
    inner_sockets,
    known_sockets,
    lost_name_reasons,
    name_reasons,
    with_outer_sockets,
)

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
    everything = [entry for table in tables.values() for entry in table]
    common = held_elsewhere(set(tables), inner) if (inner := inner_pipes(everything)) else set()
    tables = with_parted_pipes(tables, common)
    everything = [entry for table in tables.values() for entry in table]
    known = known_sockets(everything)
    pairs = _without_common(set(tables), inner_sockets(everything, known), known)
    tables = {holder: with_outer_sockets(table, known, pairs) for holder, table in tables.items()}
    found = [Survey(facts=facts, descriptors=tables[pid], reasons=_own_reasons(facts, tables, pairs))]
    for member in members:
        with contextlib.suppress(ProcessVanished, KeyError):  # it has ended meanwhile
            reasons = _own_reasons(member, tables, pairs)
            found.append(Survey(facts=member, descriptors=tables[member.pid], reasons=reasons))
    reasons = [*found[0].reasons, *family_reasons(facts, members)]
    refused = next((one for one in found[1:] if one.reasons), None)
    if refused and not reasons:  # one member's are enough for one line
        reasons = [f"its child process {refused.facts.pid}: {reason}" for reason in refused.reasons]
    reasons += shared_memory_reasons(tables) + limit_reasons({*tables, *zombies}, pid)
    reasons += filter(None, [reserved_reason(tables)])
    everybody = [facts, *members]
    reasons += own_semaphores(everybody).reasons + own_queues(everybody).reasons
    reasons += _shared_reasons(set(tables), everything, common) + _inner_session_reasons(found, everything)
    reasons += name_reasons([entry for table in tables.values() for entry in table], known)
    reasons += [reason for holder in (tables if known else ()) for reason in lost_name_reasons(holder)]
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


def _own_reasons(facts: ProcessFacts, tables: dict[int, list[Descriptor]], pairs: set[int]) -> list[str]:
    if facts.state in "ZX":
        return [_HEADLESS]
    descriptors = tables[facts.pid]
    return [
        *_class_reasons(facts),
        *sharing_reasons(facts),
        *_namespace_reasons(facts.pid),
        *_execution_reasons(facts.pid),
        *mapping_reasons(facts.pid, set(tables)),
        *_session_reasons(facts, descriptors),
        *_descriptor_reasons(facts, descriptors, pairs, set(tables)),
    ]


def _without_common(family: set[int], pairs: set[int], known: dict[int, UnixSocket]) -> set[int]:
    """`pairs` but for those of which others have an end, too: whoever is forked inherits them.  They stay at home."""
    common = held_elsewhere(family, {f"socket:[{inode}]" for inode in pairs}) if pairs else set()
    stays = {inode for inode in pairs if f"socket:[{inode}]" in common}
    return pairs - stays - {known[inode].peer for inode in stays}


def _class_reasons(facts: ProcessFacts) -> list[str]:
    reasons = []
    if facts.tracer_pid and facts.comm == STAND_IN:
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


def _session_reasons(facts: ProcessFacts, descriptors: list[Descriptor]) -> list[str]:
    """The leader of a terminal's session gets one of its own at the other node, which can only be a pseudo terminal."""
    leads = facts.sid == facts.pid and facts.tty_device != 0
    consoles = [entry for entry in descriptors if entry.kind == "tty" and not entry.target.startswith("/dev/pts/")]
    return ["leads the session of a console"] if leads and consoles else []


def _inner_session_reasons(found: list[Survey], everything: list[Descriptor]) -> list[str]:
    """A session on a terminal whose master the family has, as script(1) makes one, may be ended by a move."""
    own = inner_terminals(everything)
    leaders = [one for one in found if one.facts.sid == one.facts.pid and one.facts.tty_device]
    return [
        "holds the terminal of a session"
        for one in leaders
        for entry in one.descriptors
        if entry.target in own and kernel_device(entry.special_device) == one.facts.tty_device
    ]


def _descriptor_reasons(
    facts: ProcessFacts, descriptors: list[Descriptor], pairs: set[int], family: set[int]
) -> list[str]:
    """`pairs`: sockets whose other end the family holds as well.  A look at one that is being closed keeps it open."""
    reasons = [reason] if (reason := spare_reason(facts.pid)) else []
    known_mounts = mount_ids(facts.pid) | mount_ids(os.getpid())  # where its root is another, it sees only a part
    pairs = pairs | (listening_sockets() if any(entry.kind == "socket" for entry in descriptors) else set())
    for entry in descriptors:
        if entry.kind != "socket" or entry.inode not in pairs:
            reasons.extend(_one_descriptor(facts.pid, entry, family))
        if entry.kind in _BY_PATH and entry.mount_id not in known_mounts and not entry.target.startswith("/memfd:"):
            reasons.append(f"descriptor {entry.fd} {NOT_MOUNTED}")
    return reasons


def _shared_reasons(family: set[int], everything: list[Descriptor], common: set[str]) -> list[str]:
    """What the family shares among itself cannot be shared with others as well.  `common`: pipes that they have."""
    reasons: list[str] = []
    memory = {entry.target: (entry.device, entry.inode) for entry in everything if entry.target.startswith("/memfd:")}
    if memory and is_held_elsewhere(family, set(memory), set(memory.values())):
        reasons.append("monkey")
    own_terminals = inner_terminals(everything)
    slaves = {identity(f"/proc/{min(family)}/root{path}") for path in own_terminals}
    if slaves and is_held_elsewhere(family, own_terminals, slaves):
        reasons.append("holds a terminal that others use")
    terminals = {entry.key for entry in everything if entry.kind == "tty" and entry.target not in own_terminals}
    if len(terminals) > 1:
        reasons.append("more than one terminal")
    inner = inner_pipes(everything)
    if inner & common:
        reasons.append("holds both ends of a pipe that others hold too")
    fifos = [entry for entry in everything if entry.kind == "fifo" and entry.key in inner]
    # Who reads by a description for both never reads an end, and so need not know who else has it for writing.
    are_heard = all(entry.access != os.O_RDONLY and not entry.flags & os.O_DIRECT for entry in fifos)
    have_names = not any(entry.target.endswith(" (deleted)") for entry in fifos)
    is_shared = is_read_elsewhere if are_heard and have_names else is_held_elsewhere
    if fifos and is_shared(family, {one.target for one in fifos}, {(one.device, one.inode) for one in fifos}):
        reasons.append("holds both ends of a FIFO that others hold too")
    return reasons


def _one_descriptor(pid: int, entry: Descriptor, family: set[int]) -> list[str]:
    if entry.kind == "socket":
        return socket_reasons(pid, entry.fd)
    if entry.kind == "unix":
        return unix_reasons(pid, entry.fd)
    if entry.kind in PIPES and entry.flags & os.O_PATH:  # CRIU takes it for a reading end, and fails to read it
        return [f"descriptor {entry.fd} only names a pipe or FIFO (O_PATH)"]
    if entry.kind == "device":
        return ["direct_io"]
    if entry.kind == "anon":
        return anonymous_reasons(pid, entry.fd, entry.target, family)
    return []
