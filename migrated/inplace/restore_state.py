"""Restore the body's per-thread and per-process state in a deputy through injected system calls.

The functions take a prepared Tracee and the address of a scratch page, of which they use the first half. They raise
OSError if the kernel refuses an essential setting.
"""

import contextlib
import errno
import fcntl
import os
import struct
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from migrated.core.x86 import WORD, Call
from migrated.inplace.fd_diff import SEEKABLE_KINDS, DescriptorPlan
from migrated.linux.credentials import Credentials
from migrated.linux.syscalls import PR_GET_PDEATHSIG, PR_SET_PDEATHSIG
from migrated.probe.maps import read_status, read_timers
from migrated.probe.status import read_comm
from migrated.ptrace.capabilities import set_thread_credentials
from migrated.ptrace.fd_state import CREATION_FLAGS, read_limits
from migrated.ptrace.madvise import restore_memory_settings
from migrated.ptrace.posix_timers import restore_timers
from migrated.ptrace.process_state import BodyState, OpenFile, ThreadState
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.timerfd_state import set_timer_descriptor
from migrated.ptrace.tracee import InjectedCallFailed, Rseq, Tracee

_PR_GET_DUMPABLE, _PR_SET_DUMPABLE, _PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 3, 4, 15, 36
_SS_ONSTACK = 1
_O_CLOEXEC = 0o2000000
_UNCATCHABLE = frozenset({9, 19})
_REFUSED = frozenset({errno.EACCES, errno.EPERM})
_LEASE_POLL_S = 0.01


def restore_thread_state(tracee: Tracee, thread: ThreadState, scratch: int) -> None:
    """Restore a thread's alternate stack, robust list, TID address, name, nice value, rseq area and FPU state."""
    start, flags, padding, size = struct.unpack("QiiQ", thread.alternate_stack)
    tracee.write(scratch, struct.pack("QiiQ", start, flags & ~_SS_ONSTACK, padding, size))
    tracee.call(Call.SIGALTSTACK, scratch, 0)
    tracee.call(Call.SET_ROBUST_LIST, thread.robust_list[0], thread.robust_list[1] or 24)
    tracee.call(Call.SET_TID_ADDRESS, thread.clear_tid)
    if read_comm(tracee.tid) != thread.name:
        tracee.write(scratch, thread.name[:15] + b"\0")
        tracee.call(Call.PRCTL, _PR_SET_NAME, scratch)
    # The host may have been unable to keep the nice value; that is no reason to fail.
    with contextlib.suppress(InjectedCallFailed):
        if thread.nice is not None and os.getpriority(os.PRIO_PROCESS, tracee.tid) != thread.nice:
            tracee.call(Call.SETPRIORITY, 0, 0, thread.nice)
    tracee.register_rseq(Rseq(*thread.rseq))
    tracee.set_xstate(thread.xstate, thread.xsave_layout)


def restore_descriptors(
    main: Tracee,
    state: BodyState,
    plan: DescriptorPlan,
    scratch: int,
    reopen: Callable[[OpenFile], bool],
    patience_s: float,
) -> None:
    """Carry out `plan`.  The files that it opens still need their status flags.  For `patience_s`, see `open_path`.

    `reopen` injects what the process cannot open itself (an event descriptor, or a file that it no longer has
    permission to open) and returns whether it did.
    """
    flags = {entry.fd: entry.flags & _O_CLOEXEC for entry in state.files}
    _copy(main, plan, flags)
    for fd in plan.marks:
        set_cloexec(main, fd, flags[fd])
    for fd in plan.closes:
        main.call(Call.CLOSE, fd)
    for entry in plan.opens:
        if entry.kind == "anonymous":
            reopen(entry)
            continue
        try:
            with (
                _as_next_descriptor(main, entry.fd, scratch) if entry.link in plan.locked else contextlib.nullcontext()
            ):
                _open(main, entry, scratch, patience_s)
        except InjectedCallFailed as error:
            if error.errno not in _REFUSED or entry.link in plan.locked or not reopen(entry):
                raise
    for source, target in plan.twins:
        main.call(Call.DUP3, source, target, flags[target])
    for entry in plan.seeks:
        main.call(Call.LSEEK, entry.fd, entry.offset, os.SEEK_SET)


def open_path(main: Tracee, scratch: int, path: str, flags: int, patience_s: float) -> int:
    """Inject open(2) with O_NONBLOCK, so that neither a FIFO nor a device can hold up the shim.

    If another process has a lease on the file, it is asked to give that up, and gets `patience_s` for it.
    """
    deadline_s = time.monotonic() + patience_s
    while True:
        try:
            return call_with_path(main, scratch, Call.OPEN, path, flags | os.O_NONBLOCK, 0)
        except InjectedCallFailed as error:
            if error.errno != errno.EWOULDBLOCK:
                raise
            if time.monotonic() > deadline_s:
                raise OSError(error.errno, f"another process has a lease on {path}") from None
        time.sleep(_LEASE_POLL_S)


def restore_process_state(main: Tracee, state: BodyState, scratch: int) -> None:
    """Restore umask, signal actions, subreaper flag and memory settings."""
    main.call(Call.UMASK, state.umask)
    _actions(main, state, scratch)
    main.call(Call.PRCTL, _PR_SET_CHILD_SUBREAPER, state.is_subreaper)
    restore_memory_settings(main, state.wishes)


def possible_users(pid: int) -> list[Credentials]:
    """The ids with which a process may use files, the present ones first.  Raises ProcessGone."""
    status = read_status(pid)
    uids, gids, groups = (tuple(map(int, status[name].split())) for name in ("Uid", "Gid", "Groups"))
    return list(dict.fromkeys(Credentials(uid, gid, groups) for uid in reversed(uids) for gid in reversed(gids)))


def enter_directory(main: Tracee, fd: int) -> None:
    """fchdir(2), if necessary with the process's real or saved ids, which the body may have used for that."""
    present, *others = possible_users(main.tid)
    with contextlib.ExitStack() as undo:
        while True:
            try:
                main.call(Call.FCHDIR, fd)
                return
            except InjectedCallFailed as error:
                if error.errno != errno.EACCES or not others:
                    raise
            undo.callback(_use_files_as, main, present)
            _use_files_as(main, others.pop())


def _use_files_as(main: Tracee, user: Credentials) -> None:
    main.call(Call.SETFSGID, user.gid)
    main.call(Call.SETFSUID, user.uid)


def set_cloexec(main: Tracee, fd: int, flags: int) -> None:
    """Set or clear close-on-exec of a descriptor, according to O_CLOEXEC in `flags`."""
    main.call(Call.FCNTL, fd, fcntl.F_SETFD, fcntl.FD_CLOEXEC if flags & _O_CLOEXEC else 0)


def restore_credentials(tracees: Sequence[Tracee], state: BodyState, scratch: int) -> None:
    """Restore the resource limits and each thread's credentials. `tracees` starts with the main thread.

    Call this after every step that needs the old credentials. The parent-death signal and the dumpable flag are set
    afterwards, because a change of credentials resets them.
    """
    _limits(tracees[0], state, scratch)
    threads = {thread.tid: thread for thread in state.threads}
    for tracee in tracees:
        thread = threads[tracee.tid]
        set_thread_credentials(tracee, thread.rights, scratch)
        set_death_signal(tracee, thread.death_signal)
        tracee.call(Call.PERSONALITY, thread.personality)
    with contextlib.suppress(InjectedCallFailed):
        if tracees[0].call(Call.PRCTL, _PR_GET_DUMPABLE) != state.dumpable:
            tracees[0].call(Call.PRCTL, _PR_SET_DUMPABLE, state.dumpable)


def read_death_signal(main: Tracee, scratch: int) -> int:
    """The signal that the process gets when its parent exits, or 0."""
    main.call(Call.PRCTL, PR_GET_PDEATHSIG, scratch)
    return int.from_bytes(main.read(scratch, 4), "little")


def set_death_signal(tracee: Tracee, signo: int) -> None:
    """The inverse of `read_death_signal`."""
    tracee.call(Call.PRCTL, PR_SET_PDEATHSIG, signo)


def put_back_limits(main: Tracee, former: Mapping[int, tuple[int, int]], scratch: int) -> None:
    """Give the process the limits `former` again, as far as a hard limit that it has lowered allows."""
    for number, present in read_limits(main.tid).items():
        if present != former[number]:
            try:
                _set_limit(main, number, former[number], scratch)
            except InjectedCallFailed:
                _set_limit(main, number, (min(former[number][0], present[1]), present[1]), scratch)


def stop_timers(main: Tracee, scratch: int) -> None:
    """Disarm the interval timers and the POSIX timers."""
    main.write(scratch, bytes(32))
    for which in range(3):
        main.call(Call.SETITIMER, which, scratch, 0)
    for timer in read_timers(main.tid):
        main.call(Call.TIMER_SETTIME, int(timer["ID"]), 0, scratch, 0)


def start_timers(main: Tracee, state: BodyState, scratch: int) -> None:
    """Arm the POSIX timers under their old IDs, then the interval timers and the timerfds."""
    restore_timers(main, state.timers, scratch)
    for which, setting in enumerate(state.interval_timers):
        if any(setting):
            main.write(scratch, armed(setting))
            main.call(Call.SETITIMER, which, scratch, 0)
    for entry in state.files:
        if entry.timer is not None and entry.twin == entry.fd:
            set_timer_descriptor(main, entry.fd, entry.timer, scratch)


def armed(setting: bytes) -> bytes:
    """Return the struct itimerval with which to re-arm an interval timer.

    An expired timer whose signal is still pending shows no time left. Setting that value would disarm it, so the next
    interval is used instead.
    """
    interval, value = setting[:16], setting[16:]
    return setting if any(value) else interval + interval


def _copy(main: Tracee, plan: DescriptorPlan, flags: Mapping[int, int]) -> None:
    """Carry out `plan.copies`. The target of one copy may be the source of another, as after `3>&1 1>&2 2>&3`."""
    targets = {target for _, target in plan.copies}
    in_the_way = targets & {source for source, _ in plan.copies}
    spares = {fd: main.call(Call.FCNTL, fd, fcntl.F_DUPFD, max(targets) + 1) for fd in in_the_way}
    for source, target in plan.copies:
        main.call(Call.DUP3, spares.get(source, source), target, flags[target])
    for spare in spares.values():
        main.call(Call.CLOSE, spare)


@contextlib.contextmanager
def _as_next_descriptor(main: Tracee, number: int, scratch: int) -> Iterator[None]:
    """Make `number` the lowest free descriptor, so that a file gets it without a temporary one."""
    used = set(map(int, os.listdir(f"/proc/{main.tid}/fd")))
    with contextlib.ExitStack() as fillers:
        for free in sorted(set(range(number)) - used):
            main.call(Call.SIGNALFD4, WORD, scratch, 8, 0)  # any new descriptor will do
            fillers.callback(main.call, Call.CLOSE, free)
        if number in used:
            main.call(Call.CLOSE, number)
        yield


def _open(main: Tracee, entry: OpenFile, scratch: int, patience_s: float) -> None:
    fd = open_path(main, scratch, entry.link, entry.flags & ~CREATION_FLAGS, patience_s)
    if entry.is_served and os.stat(f"/proc/{main.tid}/fd/{fd}").st_ino != entry.inode:
        main.call(Call.CLOSE, fd)
        raise OSError(errno.ESTALE, f"{entry.link} has just been replaced")
    if fd != entry.fd:
        main.call(Call.DUP3, fd, entry.fd, entry.flags & _O_CLOEXEC)
        main.call(Call.CLOSE, fd)
    if entry.kind in SEEKABLE_KINDS and entry.offset:
        main.call(Call.LSEEK, entry.fd, entry.offset, os.SEEK_SET)


def _actions(main: Tracee, state: BodyState, scratch: int) -> None:
    status = read_status(main.tid)
    present = int(status["SigCgt"], 16) | int(status["SigIgn"], 16)
    for signo in range(1, 65):
        if signo in _UNCATCHABLE or not (signo in state.actions or present >> (signo - 1) & 1):
            continue
        main.write(scratch, state.actions.get(signo, bytes(32)))
        main.call(Call.RT_SIGACTION, signo, scratch, 0, 8)


def _limits(main: Tracee, state: BodyState, scratch: int) -> None:
    """Apply the resource limits that the body changed, but not those that are lower only because of the host."""
    present = read_limits(main.tid)
    for number, (soft, hard) in state.limits.items():
        own_soft, own_hard = present[number]
        given = min(own_hard, state.ceilings.get(number, own_hard))
        wanted_hard = own_hard if hard == given else hard
        wanted = min(own_soft if soft == min(own_soft, given) else soft, wanted_hard), wanted_hard
        if wanted != (own_soft, own_hard):
            _set_limit(main, number, wanted, scratch)


def _set_limit(main: Tracee, number: int, limit: tuple[int, int], scratch: int) -> None:
    main.write(scratch, struct.pack("QQ", *limit))
    main.call(Call.PRLIMIT64, 0, number, scratch, 0)
