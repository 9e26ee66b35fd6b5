"""The survey: checks whether a process tree can move.

`survey(pid)` reads facts, descriptors and mappings, and lists every reason against a move, in the words of openMosix's
`cantmove` (kernel 2.4.26-om) where it has any.  An empty list means that the tree may move.  Descendants move with
their root, so a resource shared only among them can move too.  The survey only reads, and is safe on any process.
"""

import contextlib
import os
from functools import partial

from migrated.core.call_options import personality_name
from migrated.core.dormant_memory import DormantMapping
from migrated.core.errors import ProcessGone
from migrated.core.login_rights import is_privileged
from migrated.core.reasons.staying import Why
from migrated.core.refusals import distinct, of_child
from migrated.linux import syscalls
from migrated.linux.guest_cgroup import is_guest
from migrated.linux.process_title import is_debugger, is_helper
from migrated.linux.procfs import read_mount_ids, status_field
from migrated.memory.check import mapping_reasons
from migrated.probe.fds import Descriptor, descriptor_limit_reason, high_descriptor_reason, mount_ids, read_descriptors
from migrated.probe.job_limits import limit_reasons
from migrated.probe.network_filters import filtered_group
from migrated.probe.relatives import PROXY_CHILD_NAME, sharing_reasons, tree_reasons
from migrated.probe.reserved_memory import reserved_reason
from migrated.probe.shared_readings import read_once
from migrated.probe.status import (
    ProcessStatus,
    confining_label,
    descendants,
    is_32_bit,
    limits_cpu_time,
    namespaces,
    personality_of,
    read_facts,
    read_rlimits,
)
from migrated.probe.tree import Survey
from migrated.registry.table import RESOURCES
from migrated.resources.interface.check import Check
from migrated.survey.dormant import dormant_numbers
from migrated.survey.dormant_memory import dormant_memory
from migrated.survey.size_limits import count_reasons, size_reasons
from migrated.survey.uncarried import uncarried_reason
from omprotocol.reason import Reason

_BY_PATH = ("file", "deleted", "directory", "fifo", "null")
_MAIN_THREAD_ENDED = Why.MAIN_THREAD_ENDED()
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


def survey(pid: int, *, for_move: bool = False, for_save: bool = False) -> Survey:
    """Survey `pid` and its descendants.  A descendant's reasons are listed only if the root has none.

    `for_move`: deputies will remain, so unused descriptors and memory can stay behind.  `for_save`: only the caches
    of nscd can.  Raises ProcessGone.
    """
    facts = read_facts(pid)
    if facts.kernel_thread:
        return Survey(facts=facts, descriptors=[], reasons=[Why.SYSTEM()])
    if facts.state in "ZX":
        return Survey(facts=facts, descriptors=[], reasons=[_MAIN_THREAD_ENDED if facts.threads > 1 else Why.ENDED()])
    if pid == 1:
        return Survey(facts=facts, descriptors=[], reasons=[Why.SYSTEM()])
    members, zombies = _relatives(pid)
    if for_move and (too_many := count_reasons(1 + len(members))) and not (facts.seccomp and is_guest(pid)):
        return Survey(facts=facts, descriptors=[], reasons=too_many)
    read_tree = partial(_TreeReading, facts, members, zombies, for_move=for_move)
    tree = read_tree(frozenset())
    found = tree.survey(())
    left = dormant_memory(found) if (for_move or for_save) and Why.SHARED_MEMORY.is_among(found.reasons) else None
    if left and (for_move or (not left.descriptors and all(one.memory.is_nscd_cache for one in left.mappings))):
        return (read_tree(left.descriptors) if left.descriptors else tree).survey(left.mappings)
    return found


class _TreeReading:
    """All of a survey that does not depend on which mappings stay at home.  `left`: descriptors that stay with them."""

    def __init__(
        self,
        root: ProcessStatus,
        members: list[ProcessStatus],
        zombies: list[int],
        left: frozenset[int],
        *,
        for_move: bool,
    ) -> None:
        self._root, self._for_move, pid = root, for_move, root.pid
        self._members, self._zombies = members, zombies
        tables = {pid: read_descriptors(pid)}
        for member in self._members:
            with contextlib.suppress(ProcessGone):
                tables[member.pid] = read_descriptors(member.pid)
        self._checks = checks = [resource.check(set(tables)) for resource in RESOURCES]
        for check in checks:
            tables = check.classify(tables)
        is_refused = partial(_one_descriptor, pid, checks=checks)
        self._dormant = left | (dormant_numbers(root, tables, is_refused) if for_move else frozenset())
        self._tables = {key: [one for one in table if one.fd not in self._dormant] for key, table in tables.items()}
        self._own = {pid: _own_reasons(root, self._tables[pid], checks)}
        for member in self._members:
            with contextlib.suppress(ProcessGone, KeyError):  # it has ended meanwhile
                self._own[member.pid] = _own_reasons(member, self._tables[member.pid], checks)
        self._limits = [*limit_reasons({*tables, *self._zombies}, pid), *filter(None, [reserved_reason(self._tables)])]
        if for_move:
            for facts in (root, *members):
                self._limits += filter(None, [uncarried_reason(facts, self._tables.get(facts.pid, []))])
                self._limits += filter(None, [high_descriptor_reason(facts.pid, self._dormant)])

    def survey(self, left: tuple[DormantMapping, ...]) -> Survey:
        """The survey if these mappings stay at home.  Raises ProcessGone."""
        root, descriptors = self._root, self._tables[self._root.pid]
        found = [Survey(root, descriptors, self._reasons_of(root, left), dormant_memory=left)]
        for member in self._members:
            with contextlib.suppress(ProcessGone, KeyError):  # it has ended meanwhile
                found.append(Survey(member, self._tables[member.pid], self._reasons_of(member, left)))
        reasons = [*found[0].reasons, *tree_reasons(root, self._members)]
        refused = next((one for one in found[1:] if one.reasons), None)
        if refused and not reasons:  # one descendant's reasons are enough for a one-line message
            reasons = [of_child(refused.facts.pid, reason) for reason in refused.reasons]
        reasons += self._limits
        reasons += size_reasons(found) if self._for_move else []
        reasons += [reason for check in self._checks for reason in check.tree_reasons(found)]
        if root.seccomp and is_guest(root.pid):  # the filter and the namespaces are the jail's
            reasons = [Why.PART_OF_GUEST()]
        return Survey(
            facts=root,
            descriptors=descriptors,
            reasons=distinct(reasons),
            members=found[1:],
            zombies=self._zombies,
            dormant=self._dormant,
            dormant_memory=left,
        )

    def _reasons_of(self, facts: ProcessStatus, left: tuple[DormantMapping, ...]) -> list[Reason]:
        of_process, of_resources = self._own[facts.pid]
        if facts.state in "ZX":
            return of_process
        starts = {one.start for one in left if one.pid == facts.pid}
        return [*of_process, *mapping_reasons(facts.pid, set(self._tables), starts), *of_resources]


def inherited_reasons(pid: int) -> list[Reason]:
    """The reasons that also hold for every program that `pid` starts, such as a sandbox.  Raises ProcessGone."""
    reasons = [*_class_reasons(read_facts(pid)), *_namespace_reasons(pid)]
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
        reasons += [Why.CPU_LIMIT()] if limits_cpu_time(read_rlimits(pid)) else []
    return reasons


def _relatives(pid: int) -> tuple[list[ProcessStatus], list[int]]:
    """The facts of the living descendants, parents first, and the PIDs of the zombies."""
    living, ended = [], []
    for child in descendants(pid):
        with contextlib.suppress(ProcessGone):
            facts = read_facts(child)
            if facts.state in "ZX" and facts.threads <= 1:
                ended.append(child)
            else:
                living.append(facts)
    return living, ended


def _own_reasons(
    facts: ProcessStatus, descriptors: list[Descriptor], checks: list[Check]
) -> tuple[list[Reason], list[Reason]]:
    """The reasons of one process that are listed before those of its mappings, and after them."""
    if facts.state in "ZX":
        return [_MAIN_THREAD_ENDED], []
    return [
        *_tracer_reasons(facts),
        *_class_reasons(facts),
        *sharing_reasons(facts),
        *_namespace_reasons(facts.pid),
        *_execution_reasons(facts.pid),
    ], [
        *(reason for check in checks for reason in check.process_reasons(facts, descriptors)),
        *_descriptor_reasons(facts, descriptors, checks),
    ]


def _tracer_reasons(facts: ProcessStatus) -> list[Reason]:
    if not facts.tracer_pid:
        return []
    if facts.comm == PROXY_CHILD_NAME:
        return [Why.PROXY_CHILD(parent=facts.ppid)]
    if is_debugger(facts.tracer_pid):
        return [Why.TRACED(tracer=facts.tracer_pid)]
    return [Why.BEING_PLACED() if is_helper(facts.tracer_pid, "catcher", "placer") else Why.BEING_MOVED()]


def _has_several_uids(facts: ProcessStatus) -> bool:
    uids = set(facts.uids)
    if uids == {0} and facts.threads > 1:  # each thread has its own, and only root can change them
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            for tid in os.listdir(f"/proc/{facts.pid}/task"):
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    uids.update(map(int, status_field(f"{facts.pid}/task/{tid}", "Uid").split()))
    return len(uids) > 1


def _class_reasons(facts: ProcessStatus) -> list[Reason]:
    reasons = []
    if facts.policy in _REALTIME_POLICIES:
        reasons.append(Why.REAL_TIME(pid=facts.pid))
    if _has_several_uids(facts):  # a jail has one private uid, and capabilities hold only in its user namespace
        reasons.append(Why.SEVERAL_UIDS())
    elif facts.uid and is_privileged(facts.permitted_capabilities):
        reasons.append(Why.CAPABILITIES())
    if facts.seccomp:
        reasons.append(Why.SECCOMP())
    if label := confining_label(facts.pid):  # a profile of that name on the host may allow more
        reasons.append(Why.SECURITY_LABEL(label=label))
    if group := filtered_group(facts.pid):
        reasons.append(Why.NETWORK_FILTER(group=group))
    return reasons


def _namespace_reasons(pid: int) -> list[Reason]:
    try:
        own, theirs = read_once(namespaces, "self"), namespaces(pid)
    except PermissionError:
        return [Why.SYSTEM()]  # not even root may inspect it
    foreign = [_NAMESPACE_WORDS[name] for name in own if own[name] != theirs[name]]
    reasons = [Why.NAMESPACE(namespaces=" and ".join(foreign))] if foreign else []
    return reasons + _root_reasons(pid)


def _root_reasons(pid: int) -> list[Reason]:
    """Reasons to refuse a process with a changed root directory.

    The jail provides devices and kernel file systems only under its own root.  Where /proc is missing, CRIU makes the
    process mount one, which needs CAP_SYS_ADMIN.
    """
    try:
        if os.readlink(f"/proc/{pid}/root") == "/":
            return []
        has_more = len(read_mount_ids(pid)) > 1
    except OSError as gone:
        raise ProcessGone(pid) from gone
    if has_more or os.path.exists(f"/proc/{pid}/root/dev/null"):
        return [Why.CHANGED_ROOT_WITH_MOUNTS()]
    return [] if syscalls.has_capability(syscalls.CAP_SYS_ADMIN, pid) else [Why.CHANGED_ROOT()]


def _execution_reasons(pid: int) -> list[Reason]:
    """Reasons to refuse an instruction set or personality that CRIU cannot dump or restore."""
    reasons = []
    try:
        if is_32_bit(pid):
            reasons.append(Why.PROGRAM_32_BIT())
        if (personality := personality_of(pid)) & ~_CARRIED_PERSONALITY:
            reasons.append(Why.PERSONALITY(personality=personality_name(personality & ~_CARRIED_PERSONALITY)))
    except FileNotFoundError as gone:
        raise ProcessGone(pid) from gone
    except OSError:
        pass  # another user's process that we may not inspect, and so cannot move either
    return reasons


def _descriptor_reasons(facts: ProcessStatus, descriptors: list[Descriptor], checks: list[Check]) -> list[Reason]:
    reasons = [reason] if (reason := descriptor_limit_reason(facts.pid)) else []
    known_mounts = mount_ids(facts.pid) | read_once(mount_ids, os.getpid())  # a chrooted process sees only some
    for entry in descriptors:
        reasons += _one_descriptor(facts.pid, entry, checks)
        if entry.kind in _BY_PATH and entry.mount_id not in known_mounts and not entry.target.startswith("/memfd:"):
            reasons.append(Why.NOT_MOUNTED(fd=entry.fd))
    return reasons


def _one_descriptor(pid: int, entry: Descriptor, checks: list[Check]) -> list[Reason]:
    if entry.is_on_demand:
        return [Why.INPUT_ON_DEMAND(fd=entry.fd)]
    for check in checks:
        if (reasons := check.descriptor_reasons(pid, entry)) is not None:
            return reasons
    return [Why.DEVICE()] if entry.kind == "device" else []
