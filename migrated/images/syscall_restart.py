"""Blocking calls that a dump has interrupted are begun again, instead of failing with EINTR at the other node.

CRIU itself restarts what the kernel would restart after a signal, but for the calls that go on by a restart block,
which stays behind with the kernel: those it ends with EINTR, which a program without signal handlers never saw.
What they had waited before is not waited again: survey/waits.py knows the time left.  Where a signal waits to be
handled, its handler may rely on EINTR: the call is left as it is then.
Works on images only.  Source of the numbers: CRIU's images/core-x86.proto, asm/unistd_64.h.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path

from migrated.images.codec import (
    fields,
    images_of,
    numbers_of,
    pending_signals,
    read_entries,
    replace_bytes,
    rewrite_core,
    set_varints,
    signal_number,
    tasks,
)
from migrated.linux.seccomp_notify import RECALLING
from migrated.probe.finished_connects import CONNECT
from migrated.probe.timed_waits import RESTARTED, Wait

BEGUN_AGAIN = frozenset({7, 35, 202, 230})
"""poll, nanosleep, futex, clock_nanosleep: the calls with a restart block."""
_TIMED_ON_SOCKETS = frozenset({0, 1, 19, 20, 42, 43, 44, 45, 46, 47, 288, 299, 307})
"""read, write, readv, writev, connect, accept, sendto, recvfrom, sendmsg, recvmsg, accept4, recvmmsg, sendmmsg."""
WITH_A_PATH = frozenset({2, 4, 6, 21, 76, 80, 89, 137, 191, 192, 257, 262, 267, 269, 332, 437, 439})
"""open, stat, lstat, access, truncate, chdir, readlink, statfs, getxattr, lgetxattr, openat, newfstatat, readlinkat,
faccessat, statx, openat2, faccessat2: a freezing ends them with EINTR in the hpc tree (shim/guest_recalls.py)."""
ENDED_BY_STOPS = frozenset({65, 128, 208, 220, 232, 281, 285, 333, 441}) | _TIMED_ON_SOCKETS | WITH_A_PATH
"""semop, rt_sigtimedwait, io_getevents, semtimedop, epoll_wait, epoll_pwait, fallocate (on a tmpfs), io_pgetevents,
epoll_pwait2: even a stop or a freezing ends them with EINTR, and those on sockets with SO_RCVTIMEO or SO_SNDTIMEO
(signal(7))."""
ALWAYS_INTERRUPTED = frozenset({7, 23, 34, 35, 65, 69, 70, 128, 130, 220, 230, 232, 270, 271, 281, 441})
"""Sleeping, and waiting for descriptors, signals or System V objects: whatever the handler's flags say (signal(7))."""
NEVER_INTERRUPTED = frozenset({56, 57, 58, 435}) | RECALLING
"""clone, fork, vfork, clone3, and the calls that wait only because a jail holds them."""
_SA_RESTART = 0x10000000
_TASK, _ACTIONS = 3, 15
_EINTR = (1 << 64) - 4
_SYSCALL_BYTES = 2
_THREAD_INFO, _REGISTERS = 2, 2
_AX, _ORIG_AX, _IP = 11, 16, 17
_ARGUMENTS = {"r10": 8, "rdx": 13, "rdi": 15}
_MASKS = {3: 5, 5: 6}  # of blocked signals: in the part of the process, in that of the thread


def begin_calls_again(images_dir: str) -> int:
    """Rewrite the registers of every thread of the images that was in such a call; returns how many there were.

    Raises ValueError for an image that is cut short, OSError.
    """
    return sum(rewrite_core(path, partial(_core, path)) for path in images_of(images_dir, "core-"))


def go_on_waiting(images_dir: str, waits: Iterable[Wait]) -> None:
    """Give calls that are begun again the time they have left.  Raises ValueError, OSError."""
    for wait in waits:
        path = Path(images_dir) / f"core-{wait.own_tid}.img"
        if path.exists() and not _is_disturbed(path):
            rewrite_core(path, partial(_with_registers, change=partial(_with_time_left, wait=wait)))


def end_connects(images_dir: str, threads: Iterable[int]) -> None:
    """Have these threads come back from a connect(2) that was done meanwhile.  Raises ValueError, OSError."""
    for tid in threads:
        path = Path(images_dir) / f"core-{tid}.img"
        if path.exists():
            rewrite_core(path, partial(_with_registers, change=_connected))


def _connected(registers: bytes) -> bytes:
    values = numbers_of(registers)
    if not values.get(_AX) == CONNECT == values.get(_ORIG_AX):
        return registers
    return set_varints(registers, {_AX: 0, _IP: values[_IP] + _SYSCALL_BYTES})


def _with_time_left(registers: bytes, wait: Wait) -> bytes:
    values = numbers_of(registers)
    argument = {_ARGUMENTS[wait.register]: wait.value}
    if values.get(_AX) == wait.call == values.get(_ORIG_AX):
        return set_varints(registers, argument)
    if values.get(_AX) == _EINTR and values.get(_ORIG_AX) == RESTARTED:
        again = {_AX: wait.call, _ORIG_AX: wait.call, _IP: values[_IP] - _SYSCALL_BYTES}
        return set_varints(registers, argument | again)
    return registers


def interrupt_calls(images_dir: str, fired: Mapping[int, set[int]]) -> None:
    """Have calls fail with EINTR that a handler is about to interrupt, where CRIU would have them begun again.

    `fired`: signals of timers that come first thing, by process.  Raises ValueError, OSError.
    """
    for task in tasks(images_dir):
        path = Path(images_dir) / f"core-{task.pid}.img"
        if not (coming := _disturbing(path, fired.get(task.pid, ()))):
            continue
        flags = _handlers(path)
        if first := next((signo for signo in coming if signo in flags), 0):
            restarts = bool(flags[first] & _SA_RESTART)
            rewrite_core(path, partial(_with_registers, change=partial(_interrupted, restarts=restarts)))


def _interrupted(registers: bytes, *, restarts: bool) -> bytes:
    values = numbers_of(registers)
    call = values.get(_AX)
    if call != values.get(_ORIG_AX) or call in NEVER_INTERRUPTED or (restarts and call not in ALWAYS_INTERRUPTED):
        return registers
    return set_varints(registers, {_AX: _EINTR, _IP: values[_IP] + _SYSCALL_BYTES})


def _handlers(path: Path) -> dict[int, int]:
    """The flags of each signal that has a handler."""
    actions = [
        numbers_of(action)
        for entry in read_entries(str(path))
        for number, _, part in fields(entry)
        if number == _TASK and isinstance(part, bytes)
        for inner, _, action in fields(part)
        if inner == _ACTIONS and isinstance(action, bytes)
    ]
    signals = [signo for signo in range(1, 65) if signo not in (signal.SIGKILL, signal.SIGSTOP)]
    return {signo: action.get(2, 0) for signo, action in zip(signals, actions, strict=False) if action.get(1, 0) > 1}


def _is_disturbed(path: Path) -> bool:
    return bool(_disturbing(path))


def _disturbing(path: Path, fired: Iterable[int] = ()) -> list[int]:
    """The signals that wait, or come at once, and are not blocked: one for a signalfd interrupts nothing."""
    blocked = 0
    for entry in read_entries(str(path)):
        for number, _, part in fields(entry):
            mask = _MASKS.get(number)
            if mask is not None and isinstance(part, bytes):
                blocked |= next(
                    (value for field, _, value in fields(part) if field == mask and isinstance(value, int)), 0
                )
    waiting = pending_signals(str(path.parent), int(path.stem.removeprefix("core-")))
    return [signo for signo in [*map(signal_number, waiting), *fired] if not blocked >> (signo - 1) & 1]


def _core(path: Path, core: bytes) -> bytes:
    again = _with_registers(core, _begun_again)
    return core if again == core or _is_disturbed(path) else again


def _with_registers(core: bytes, change: Callable[[bytes], bytes]) -> bytes:
    return replace_bytes(core, _THREAD_INFO, lambda info: replace_bytes(info, _REGISTERS, change))


def _begun_again(registers: bytes) -> bytes:
    values = numbers_of(registers)
    if values.get(_AX) != _EINTR or values.get(_ORIG_AX) not in BEGUN_AGAIN | ENDED_BY_STOPS:
        return registers
    return set_varints(registers, {_AX: values[_ORIG_AX], _IP: values[_IP] - _SYSCALL_BYTES})
