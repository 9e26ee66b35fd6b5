"""Restart blocking system calls that a dump has interrupted, instead of letting them fail with EINTR.

CRIU restarts the calls that the kernel would restart after a signal, except those that resume through a restart block,
which stays in the old kernel.  It makes these fail with EINTR, which a program without signal handlers never expects.
A restarted call waits only for the time that it had left (probe/timed_waits.py).  If a signal is about to be handled,
the call is left alone, because the program may rely on EINTR.
"""

import os
from collections.abc import Iterable
from pathlib import Path

from migrated.core.syscall_rules import is_intercepted, verdicts
from migrated.core.syscall_table import TABLE, numbers_of
from migrated.images.image import edit_core, images_of, read_first
from migrated.images.messages import Entry
from migrated.images.processes import core_path, queued_signals, signal_number, tasks
from migrated.linux.procfs import innermost_id
from migrated.probe.sockets.finished_connects import CONNECT
from migrated.probe.status import descendants
from migrated.probe.timed_waits import RESTARTED, Wait

WITH_RESTART_BLOCK = frozenset(numbers_of("poll nanosleep futex clock_nanosleep"))
_TIMED_ON_SOCKETS = frozenset(
    numbers_of("read write readv writev connect accept sendto recvfrom sendmsg recvmsg accept4 recvmmsg sendmmsg")
)
_READING_A_PATH = frozenset(
    numbers_of(
        "open stat lstat access chdir readlink statfs getxattr lgetxattr listxattr llistxattr openat "
        "newfstatat readlinkat faccessat name_to_handle_at statx openat2 faccessat2"
    )
)
_CHANGING_A_NAME = frozenset(
    numbers_of(
        "bind rename mkdir rmdir creat link unlink symlink mknod mkdirat mknodat unlinkat renameat linkat "
        "symlinkat renameat2"
    )
)
_CHANGING_A_FILE = frozenset(
    numbers_of(
        "truncate chmod chown lchown utime setxattr lsetxattr removexattr lremovexattr utimes fchownat "
        "futimesat fchmodat utimensat fchmodat2"
    )
)
WITH_A_PATH = (
    _READING_A_PATH | _CHANGING_A_NAME | _CHANGING_A_FILE | set(numbers_of("execve inotify_add_watch execveat"))
)
"""In a RecallMount, freezing makes them fail with EINTR (guest/recalls.py)."""
_CHANGING_AN_OPEN_FILE = frozenset(
    numbers_of("pwrite64 ftruncate fchmod fchown fsetxattr fremovexattr pwritev copy_file_range pwritev2")
)
"""/mfs holds them."""
_IN_A_MOUNT = WITH_A_PATH | _CHANGING_AN_OPEN_FILE | set(numbers_of("pread64 sendfile splice preadv preadv2"))
"""A read there waits for home too."""
INTERRUPTED_BY_STOPS = (
    frozenset(
        numbers_of(
            "semop rt_sigtimedwait io_getevents semtimedop epoll_wait epoll_pwait fallocate io_pgetevents epoll_pwait2"
        )
    )
    | _TIMED_ON_SOCKETS
    | _IN_A_MOUNT
)
"""Even stopping or freezing makes them fail with EINTR: fallocate only on a tmpfs, and calls on sockets only with
SO_RCVTIMEO or SO_SNDTIMEO (signal(7))."""
ALWAYS_INTERRUPTED = frozenset(
    numbers_of(
        "poll select pause nanosleep semop msgsnd msgrcv rt_sigtimedwait rt_sigsuspend semtimedop "
        "clock_nanosleep epoll_wait pselect6 ppoll epoll_pwait epoll_pwait2"
    )
)
"""Sleeps, and waits for descriptors, signals or System V objects: SA_RESTART does not apply (signal(7))."""
_INTERCEPTED = frozenset(number for number, (_, rule) in TABLE.items() if any(map(is_intercepted, verdicts(rule))))
_MAY_BLOCK = ALWAYS_INTERRUPTED | set(
    numbers_of(
        "open ioctl sendmsg fcntl syslog io_getevents mq_timedsend mq_timedreceive request_key openat "
        "sendmmsg io_pgetevents io_uring_enter futex_wait writev"
    )
)
"""The intercepted calls that a signal can interrupt at home too."""
NEVER_INTERRUPTED = frozenset(numbers_of("clone fork vfork execve execveat clone3")) | _INTERCEPTED - _MAY_BLOCK
"""Forks, execs, and the calls that block only because the jail intercepts them."""
_EINTR = (1 << 64) - 4
_SYSCALL = b"\x0f\x05"
_NO_CALL = (1 << 64) - 1
_REGISTER_FIELDS = {"r10": "r10", "rdx": "dx", "rdi": "di"}


def forget_finished_calls(images_dir: str, pid: int) -> None:
    """Clear the call number of each thread that only looks as if it were set up to repeat a call.  Do this first.

    CRIU sets a thread up for that by copying orig_ax to ax, and moving ip back to the `syscall` instruction.  But the
    two registers are also equal after a read that returns 0 or a write that returns 1.  Only the code at ip tells the
    cases apart.  `pid`: the root of the dumped tree, still frozen.  Raises ValueError, OSError.
    """
    pids_here = {innermost_id(each): each for each in (pid, *descendants(pid))}
    for task in tasks(images_dir):
        for path in filter(os.path.exists, (core_path(images_dir, tid) for tid in task.threads)):
            with edit_core(path) as core:
                regs = core.thread_info.gpregs
                if _restarting_call(core) is not None and not _is_syscall(pids_here[task.pid], regs.ip):
                    regs.orig_ax = _NO_CALL


def restart_calls(images_dir: str) -> int:
    """Make each thread repeat a system call that would fail with EINTR only because of the dump.

    Returns the number of such threads.  Raises ValueError, OSError.
    """
    count = 0
    for path in images_of(images_dir, "core-"):
        with edit_core(path) as core:
            regs = core.thread_info.gpregs
            if (
                regs.ax == _EINTR
                and regs.orig_ax in WITH_RESTART_BLOCK | INTERRUPTED_BY_STOPS
                and not _deliverable(core)
            ):
                _restart(regs, regs.orig_ax)
                count += 1
    return count


def set_remaining_timeouts(images_dir: str, waits: Iterable[Wait]) -> None:
    """Set the timeout of each restarted call to the time that it has left.  Raises ValueError, OSError."""
    for wait in waits:
        if not (path := core_path(images_dir, wait.own_tid)).exists():
            continue
        with edit_core(path) as core:
            if _deliverable(core):
                continue
            regs = core.thread_info.gpregs
            if regs.ax == _EINTR and regs.orig_ax == RESTARTED:
                _restart(regs, wait.call)
            if _restarting_call(core) == wait.call:
                setattr(regs, _REGISTER_FIELDS[wait.register], wait.value)
                if wait.rsi is not None:
                    regs.si = wait.rsi


def complete_connects(images_dir: str, threads: Iterable[int]) -> None:
    """Make these threads return 0 from a connect(2) that has completed meanwhile.  Raises ValueError, OSError."""
    for tid in threads:
        if (path := core_path(images_dir, tid)).exists():
            with edit_core(path) as core:
                if _restarting_call(core) == CONNECT:
                    _return(core.thread_info.gpregs, 0)


def repeated_calls(images_dir: str | Path) -> dict[int, tuple[int, int]]:
    """The call that each thread is set up to repeat, and the address of its `syscall` instruction, by thread id.

    Raises ValueError, OSError.
    """
    cores = {int(path.stem.removeprefix("core-")): read_first(path) for path in images_of(images_dir, "core-")}
    calls = {tid: _restarting_call(core) for tid, core in cores.items()}
    return {tid: (call, cores[tid].thread_info.gpregs.ip) for tid, call in calls.items() if call is not None}


def _restarting_call(core: Entry) -> int | None:
    """The number of the system call that the thread is set up to repeat, if any.  A zombie has no registers."""
    regs = core.thread_info.gpregs
    return regs.ax if core.HasField("thread_info") and regs.ax == regs.orig_ax != _NO_CALL else None


def _is_syscall(pid: int, address: int) -> bool:
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        return os.pread(memory.fileno(), len(_SYSCALL), address) == _SYSCALL


def _restart(regs: Entry, call: int) -> None:
    regs.ax = regs.orig_ax = call
    regs.ip -= len(_SYSCALL)


def _return(regs: Entry, result: int) -> None:
    regs.ax = result
    regs.ip += len(_SYSCALL)


def _deliverable(core: Entry) -> list[int]:
    """The pending signals that are not blocked.  A blocked one, as for a signalfd, interrupts no call."""
    blocked = core.tc.blk_sigset | core.thread_core.blk_sigset
    return [signo for signo in map(signal_number, queued_signals(core)) if not blocked >> (signo - 1) & 1]
