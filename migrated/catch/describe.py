"""Describes a waiting process, if everything about it can be given to a new process on another node.

The list is closed: each kind of state that survives execve(2) is either part of the description or checked here.  The
exceptions are in `migrated.catch.waiting`, since only the process itself can ask for them.  Source: execve(2).
"""

import functools
import os
import resource
import signal
import time
from collections.abc import Iterable
from typing import Final

from migrated.catch.command import read_exec_call
from migrated.catch.description import JobOwner, ProgramStart
from migrated.core.call_options import personality_name
from migrated.core.errors import ProcessGone
from migrated.core.login_rights import LOGIN_CAPABILITIES, is_privileged
from migrated.core.processor import native_argument
from migrated.core.reasons.placing import NotPlaced, StaysHome
from migrated.core.x86 import WORD
from migrated.linux.cgroup_limits import JobLimits
from migrated.linux.libc import libc
from migrated.linux.process_title import is_debugger
from migrated.linux.procfs import cgroup_paths, status_fields
from migrated.probe.fdinfo import descriptor_locks
from migrated.probe.fds import Descriptor, read_descriptors
from migrated.probe.job_limits import has_own_limits, limits_of
from migrated.probe.network_filters import filtered_group
from migrated.probe.paths import LONG_PATH
from migrated.probe.sched_attributes import Attributes, add_process_attributes, attributes_of_thread
from migrated.probe.status import children_of_thread, confining_label, limits_cpu_time, read_rlimits, stat_fields
from omprotocol.reason import Reason

DESCRIPTORS_MAX: Final = 64
IN_CONTAINER: Final = NotPlaced.START_CONFINED(what="namespaces of its own, as in a container")
_KINDS: Final = frozenset({"file", "deleted", "pipe", "tty", "null", "socket"})
_NAMESPACES: Final = ("pid", "pid_for_children", "mnt", "net", "ipc", "uts", "user", "time", "cgroup")
_POLICIES: Final = (os.SCHED_OTHER, os.SCHED_BATCH, os.SCHED_IDLE)
_PERSONALITY: Final = 0x0020000 | 0x0040000 | 0x0200000  # UNAME26, ADDR_NO_RANDOMIZE, ADDR_COMPAT_LAYOUT
_SYS_KCMP, _KCMP_FILE, _KCMP_FS = 312, 0, 3
_IGNORED_BY_DEFAULT: Final = sum(1 << signo - 1 for signo in (signal.SIGCHLD, signal.SIGURG, signal.SIGWINCH))
"""The kernel queues even an ignored signal for a traced process."""
_SPARE_DESCRIPTORS: Final = 6  # for the deputy, after a recall
_LIMITS_KEPT_S: Final = 2.0
_limits_by_group: dict[tuple[str, ...], tuple[float, JobLimits]] = {}


def owner_of(status: dict[str, str]) -> JobOwner:
    """The owner of a process with these `status_fields`.  Raises StaysHome if its ids differ among themselves."""
    uids, gids = set(status["Uid"].split()), set(status["Gid"].split())
    if len(uids) > 1 or len(gids) > 1:
        raise StaysHome(NotPlaced.START_PRIVILEGED())
    return JobOwner(int(uids.pop()), int(gids.pop()), tuple(map(int, status["Groups"].split())))


def check_processor_use(arguments: Iterable[bytes]) -> None:
    """Raise StaysHome if the arguments ask a compiler to detect the processor, or name a file with more arguments."""
    if native := native_argument(list(arguments)):
        raise StaysHome(NotPlaced.START_NATIVE(argument=native))


def tracer_reason(pid: int) -> Reason:
    """Why a process that has had a tracer just now is not placed."""
    try:
        tracer = int(status_fields(pid)["TracerPid"])
    except OSError:
        return NotPlaced.START_ENDED()
    return NotPlaced.START_TRACED() if is_debugger(tracer) else NotPlaced.START_SUPERVISED()


def check_signals(status: dict[str, str]) -> None:
    """Raise StaysHome if a signal is pending that would act on a new program, or has stopped or killed it."""
    pending = int(status["SigPnd"], 16) | int(status["ShdPnd"], 16)
    discarded = (_IGNORED_BY_DEFAULT | int(status["SigIgn"], 16)) & ~int(status["SigBlk"], 16)
    if pending & ~discarded or status["State"][0] in "TZX":
        raise StaysHome(NotPlaced.START_SIGNAL_PENDING())


def describe(pid: int) -> ProgramStart:
    """Describe the waiting process.  The caller is root.  Raises StaysHome."""
    try:
        return _describe(pid)
    except ProcessGone, ProcessLookupError:
        raise StaysHome(NotPlaced.START_ENDED()) from None
    except OSError as error:
        raise StaysHome(NotPlaced.START_UNREADABLE(error=error.strerror or str(error))) from None


def _describe(pid: int) -> ProgramStart:
    status, stat = status_fields(pid), stat_fields(pid)
    if "Umask" not in status or stat.state in "ZX":
        raise ProcessGone(pid)
    owner = owner_of(status)
    ppid, pgid, sid, tty_device, foreground_pgid = stat.ppid, stat.pgrp, stat.session, stat.tty_nr, stat.tpgid
    check_confinement(pid, status)  # first, because root of a user namespace has capabilities too
    _check_privileges(pid, owner, status)
    check_signals(status)
    if children_of_thread(pid):
        raise StaysHome(NotPlaced.START_HAS_CHILDREN())
    if libc.syscall(_SYS_KCMP, pid, ppid, _KCMP_FS, 0, 0) == 0:
        raise StaysHome(NotPlaced.START_INHERITED_STATE(what="a working directory that it shares with its parent"))
    if sid == pid and tty_device:
        raise StaysHome(NotPlaced.START_LEADS_SESSION())
    rlimits = read_rlimits(pid)
    if limits_cpu_time(rlimits):
        raise StaysHome(NotPlaced.START_CPU_LIMIT())
    descriptors = _descriptors(pid, rlimits)
    return ProgramStart(
        pid=pid,
        ppid=ppid,
        pgid=pgid,
        sid=sid,
        start_ticks=stat.start_ticks,
        owner=owner,
        **read_exec_call(pid, stat)._asdict(),
        descriptors=descriptors,
        duplicates=_duplicates(pid, descriptors),
        tty_device=tty_device & 0xFFFFFFFF,
        foreground_pgid=foreground_pgid,
        umask=int(status["Umask"], 8),
        nice=stat.nice,
        blocked_signals=int(status["SigBlk"], 16),
        ignored_signals=int(status["SigIgn"], 16),
        rlimits=[(_signed(soft), _signed(hard)) for soft, hard in rlimits.values()],
        no_new_privileges=status["NoNewPrivs"] != "0",
        inheritable_capabilities=int(status["CapInh"], 16) & LOGIN_CAPABILITIES,
        ambient_capabilities=int(status["CapAmb"], 16) & LOGIN_CAPABILITIES,
        attributes=_attributes(pid),
        limits=_limits(pid),
    )


def _check_privileges(pid: int, owner: JobOwner, status: dict[str, str]) -> None:
    if owner.uid == 0:
        is_plain = int(status["CapPrm"], 16) == int(status["CapBnd"], 16) >= int(_own_status()["CapBnd"], 16)
    else:
        # After an exec, the permitted set differs from the ambient set only if the file has capabilities.
        has_capabilities = is_privileged(int(status["CapInh"], 16)) or status["CapPrm"] != status["CapAmb"]
        # The files in /proc belong to root if the program may be executed but not read.
        is_plain = not has_capabilities and os.stat(f"/proc/{pid}/mem").st_uid != 0
    if not is_plain:
        raise StaysHome(NotPlaced.START_PRIVILEGED())


def check_confinement(pid: int, status: dict[str, str]) -> None:
    """Raise StaysHome if the process is in a container or a sandbox.  Raises OSError."""
    if is_in_other_namespaces(pid):
        raise StaysHome(IN_CONTAINER)
    what = ""
    if status.get("Seccomp", "0") != "0":
        what = "a seccomp filter"
    elif status["NoNewPrivs"] > _own_status()["NoNewPrivs"]:
        what = "no_new_privs, as in a sandbox"  # the only visible sign of Landlock
    elif os.readlink(f"/proc/{pid}/root") != "/":
        what = "a changed root directory"
    elif confining_label(pid):
        what = "a security module"
    elif group := filtered_group(pid):
        what = f"a network filter on its cgroup {group}"
    if what:
        raise StaysHome(NotPlaced.START_CONFINED(what=what))


def is_in_other_namespaces(pid: int) -> bool:
    """Whether any namespace of the process differs from the caller's.  Raises OSError."""
    directory = os.open(f"/proc/{pid}/ns", os.O_PATH | os.O_CLOEXEC)
    try:
        return any(os.readlink(name, dir_fd=directory) != own for name, own in _own_namespaces().items())
    finally:
        os.close(directory)


@functools.cache
def _own_status() -> dict[str, str]:
    return status_fields("self")


@functools.cache
def _own_namespaces() -> dict[str, str]:
    present = (name for name in _NAMESPACES if os.path.exists(f"/proc/self/ns/{name}"))
    return {name: os.readlink(f"/proc/self/ns/{name.removesuffix('_for_children')}") for name in present}


def _descriptors(pid: int, rlimits: dict[int, tuple[int, int]]) -> list[Descriptor]:
    descriptors = read_descriptors(pid)
    if len(descriptors) > min(DESCRIPTORS_MAX, rlimits.get(resource.RLIMIT_NOFILE, (0, 0))[0] - _SPARE_DESCRIPTORS):
        raise StaysHome(NotPlaced.START_TOO_LARGE(what="descriptors"))
    for one in descriptors:
        what = ""
        if one.kind not in _KINDS or one.target.startswith(("/proc/", "/sys/", "/memfd:", LONG_PATH)):
            what = _name_of(one.target)
        elif one.flags & (os.O_PATH | os.O_ASYNC):
            what = f"{_name_of(one.target)}, opened with O_PATH or O_ASYNC"
        elif one.kind in ("file", "deleted") and any(descriptor_locks(pid, one.fd)):
            what = f"locked: {one.target}"
        if what:
            raise StaysHome(NotPlaced.START_DESCRIPTOR(fd=one.fd, what=what))
    return descriptors


def _name_of(target: str) -> str:
    """A path stays as it is.  "socket:[4711]" and "anon_inode:[eventfd]" become the kind of descriptor."""
    if target.startswith("/"):
        return target
    return "of the kind " + target.removeprefix("anon_inode:").partition(":")[0].strip("[]")


def _duplicates(pid: int, descriptors: list[Descriptor]) -> dict[int, int]:
    found = {}
    for index, one in enumerate(descriptors):
        for lower in descriptors[:index]:
            if lower.inode == one.inode and libc.syscall(_SYS_KCMP, pid, pid, _KCMP_FILE, lower.fd, one.fd) == 0:
                found[one.fd] = lower.fd
                break
    return found


def _attributes(pid: int) -> Attributes:
    attributes = attributes_of_thread(pid)
    add_process_attributes(pid, attributes)
    if not os.sched_getaffinity(pid) >= os.sched_getaffinity(0) or attributes.policy not in _POLICIES:
        raise StaysHome(NotPlaced.START_SCHEDULING())
    if attributes.personality & ~_PERSONALITY:
        name = personality_name(attributes.personality & ~_PERSONALITY)
        raise StaysHome(NotPlaced.START_INHERITED_STATE(what=f"the personality {name}"))
    return attributes


def _limits(pid: int) -> JobLimits:
    """Its cgroup limits.  The jobs of a build have the same, and reading them costs as much as all the rest."""
    groups, now = tuple(cgroup_paths(pid).values()), time.monotonic()
    read_at, limits = _limits_by_group.get(groups, (-_LIMITS_KEPT_S, JobLimits()))
    if now - read_at >= _LIMITS_KEPT_S:
        limits = limits_of(pid)
        _limits_by_group.clear()
        _limits_by_group[groups] = now, limits
    if limits.deliberate != JobLimits() and has_own_limits(pid):  # the jobs of a standing jail share their limits
        raise StaysHome(NotPlaced.START_LIMITED(what="it apart from its user's other jobs"))
    return limits


def _signed(limit: int) -> int:
    return -1 if limit == WORD else limit
