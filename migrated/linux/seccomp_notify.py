"""Hearing of the few calls of a guest that this node's kernel cannot answer as home's would.

These are kill(2) and sigqueue(3), as most of whom the guest may mean are at home, fstatfs(2), which tells where a file
is, bind(2) and listen(2), since home must know where it is called, inotify_add_watch(2), open(2) of what may be a FIFO
for writing without waiting, for a guest that compares device numbers stat(2) and its kin, and RECALLING, before which
the guest may have to come home.  A seccomp filter holds them up in everything in a jail, and nothing else, until the
process behind its listener has answered.  It is inherited, so it must be there before the restore begins: `start_heard`
starts a program under it.
Sources: seccomp(2), seccomp_unotify(2), linux/bpf_common.h.
"""

from __future__ import annotations

import ctypes
import fcntl
import mmap
import os
import select
import struct
import threading
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from migrated.linux import syscalls
from omprotocol.at_home import MARKER_PID

OPEN, OPENAT = 2, 257
BIND: Final = 49
LISTEN: Final = 50
KILL: Final = 62
QUEUE: Final = 129
"""rt_sigqueueinfo, which is sigqueue(3)."""
FSTATFS: Final = 138
WATCH: Final = 254
STAT, FSTAT, LSTAT, NEWFSTATAT, STATX = 4, 5, 6, 262, 332
STATS: Final = (STAT, FSTAT, LSTAT, NEWFSTATAT, STATX)
MMAP, SHMGET, SHMAT, EXECVE, SEMGET, MSGGET, GETSID = 9, 29, 30, 59, 64, 68, 124
ARCH_PRCTL, MQ_OPEN, MQ_UNLINK, EXECVEAT, IO_URING_SETUP = 158, 240, 241, 322, 425
_REQUEST_XCOMP_PERM: Final = 0x1023
_WITH_ANY_ARGUMENT: Final = (SHMAT, EXECVE, EXECVEAT, MQ_OPEN, MQ_UNLINK, IO_URING_SETUP)
_WITH_A_KEY: Final = (SHMGET, SEMGET, MSGGET)
RECALLING: Final = frozenset({MMAP, GETSID, ARCH_PRCTL, *_WITH_A_KEY, *_WITH_ANY_ARGUMENT})
"""MMAP is heard only for a shared mapping of a file, GETSID only with MARKER_PID, ARCH_PRCTL only when it asks
for AMX, and IPC_PRIVATE is no key.
"""
FILTERS_OF_A_JAIL: Final = 1
"""How many seccomp filters a guest has that has made none itself."""
NOTIFY: Final = 0x7FC00000
_ALLOW: Final = 0x7FFF0000
_X86_64: Final = 0xC000003E
_LOAD, _AND, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x15, 0x35, 0x06
_NUMBER_AT, _ARCHITECTURE_AT, _TARGET_AT, _SECOND_AT, _THIRD_AT, _FOURTH_AT = 0, 4, 16, 24, 32, 40
_OPEN_FLAGS: Final = os.O_ACCMODE | os.O_NONBLOCK | os.O_CREAT
"""Who also creates is touch(1), which is not to wait for us."""
_SET_MODE_FILTER: Final = 1
_SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE = 4, 8, 32
_RECEIVE, _SEND, _IS_VALID = 0xC0502100, 0xC0182101, 0x40082102
_CONTINUE: Final = 1
_MEMBERS_MAX: Final = 200
"""A jump in a filter goes at most 255 steps."""
_NOTIFICATION: Final = struct.Struct("=QIIiIQ6Q")
_ANSWER: Final = struct.Struct("=QqiI")
_ID: Final = struct.Struct("=Q")


class HeardCall(NamedTuple):
    """A thread that waits in one of these calls. `tid`: as the listener counts; `number`: KILL, QUEUE, FSTATFS,
    BIND, LISTEN, WATCH, OPEN, OPENAT, one of STATS or of RECALLING; `words`: the registers of its arguments.
    """

    id: int
    tid: int
    number: int
    words: tuple[int, ...]

    def integer(self, which: int) -> int:
        """An argument of the type int, of which the kernel takes the lower half of the register."""
        return int(ctypes.c_int(self.words[which] & 0xFFFFFFFF).value)


def filter_program(members: Sequence[int], unborn: range, *, stats: bool) -> bytes:
    """The filter. Who signals one of `members` or `unborn`, by its PID, is not held up; `stats`: who calls STATS is.

    A signal that comes before the listener has taken a call up would end it with EINTR, which kill(2) never says.
    """
    always = (QUEUE, FSTATFS, BIND, LISTEN, WATCH, *(STATS if stats else ()))
    members = members[:_MEMBERS_MAX]
    kill = 3 + len(always) + 7
    notify = kill + 4 + len(members)
    allow = notify + 1
    return _recalling_program() + b"".join(
        (
            _step(_LOAD, _ARCHITECTURE_AT),
            _step(_IF_EQUAL, _X86_64, 0, allow - 2),
            _step(_LOAD, _NUMBER_AT),
            *(_step(_IF_EQUAL, number, notify - at - 1) for at, number in enumerate(always, 3)),
            _step(_IF_EQUAL, OPEN, 0, 2),
            _step(_LOAD, _SECOND_AT),
            _step(_IF_AT_LEAST, 0, 2),
            _step(_IF_EQUAL, OPENAT, 0, 3),
            _step(_LOAD, _THIRD_AT),
            _step(_AND, _OPEN_FLAGS),
            _step(_IF_EQUAL, os.O_WRONLY | os.O_NONBLOCK, notify - kill, allow - kill),
            _step(_IF_EQUAL, KILL, 0, allow - kill - 1),
            _step(_LOAD, _TARGET_AT),
            *(_step(_IF_EQUAL, member, allow - at - 1) for at, member in enumerate(members, kill + 2)),
            _step(_IF_AT_LEAST, unborn.start, 0, 1),
            _step(_IF_AT_LEAST, unborn.stop, 0, 1),
            _step(_RETURN, NOTIFY),
            _step(_RETURN, _ALLOW),
        )
    )


def _recalling_program() -> bytes:
    """The beginning of the filter: it holds up RECALLING, and passes all else on to what follows."""
    notify = _step(_RETURN, NOTIFY)
    first = _step(_LOAD, _TARGET_AT)
    shared_file = (
        _step(_LOAD, _FOURTH_AT),
        _step(_AND, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS),  # MAP_SHARED_VALIDATE has that bit, too
        _step(_IF_EQUAL, mmap.MAP_SHARED, 0, 1),
    )
    conditions: dict[int, tuple[bytes, ...]] = {
        MMAP: shared_file,
        GETSID: (first, _step(_IF_EQUAL, MARKER_PID, 0, 1)),
        ARCH_PRCTL: (first, _step(_IF_EQUAL, _REQUEST_XCOMP_PERM, 0, 1)),
        **dict.fromkeys(_WITH_A_KEY, (first, _step(_IF_EQUAL, 0, 1, 0))),
        **dict.fromkeys(_WITH_ANY_ARGUMENT, ()),
    }
    steps = [_step(_LOAD, _NUMBER_AT)]
    for number, condition in conditions.items():
        block = [*condition, notify, _step(_RETURN, _ALLOW)] if condition else [notify]
        steps += [_step(_IF_EQUAL, number, 0, len(block)), *block]
    return b"".join((_step(_LOAD, _ARCHITECTURE_AT), _step(_IF_EQUAL, _X86_64, 0, len(steps)), *steps))


def _step(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
    return struct.pack("=HBBI", code, if_true, if_false, value)


def is_jails(program: bytes) -> bool:
    """Whether a filter is one of these: a thread can have only one that asks somebody."""
    asking = struct.pack("=HBBI", _RETURN, 0, 0, NOTIFY)
    return any(program[at : at + len(asking)] == asking for at in range(0, len(program), len(asking)))


def start_heard(start: Callable[[], int], program: bytes, hear: Callable[[int], None]) -> int:
    """What `start` returns; before it is called, `hear` gets the listener for it and all that it starts, which must be
    served from then on.  Raises what they raise, OSError.

    The filter is that of a thread, which is gone before this returns: nothing else of this process has it.
    """
    results: list[int] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            listener = _listen(program)
            try:
                hear(listener)
            finally:
                os.close(listener)
            results.append(start())
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]


def _listen(program: bytes) -> int:
    """Put the calling thread under the filter for good."""
    buffer = ctypes.create_string_buffer(program, len(program))
    described = struct.pack("=H6xQ", len(program) // 8, ctypes.addressof(buffer))
    return syscalls.seccomp(_SET_MODE_FILTER, _NEW_LISTENER | _SPEC_ALLOW | _WAIT_KILLABLE, described)


def next_call(listener: int) -> HeardCall | None:
    """The next thread that waits, or None.  Does not block."""
    # A listener whose last process has ended wakes its reader with POLLHUP, and on Linux 6.1 receiving then blocks.
    poll = select.poll()
    poll.register(listener, select.POLLIN)
    if not any(events & select.POLLIN for _, events in poll.poll(0)):
        return None
    buffer = bytearray(_NOTIFICATION.size)
    try:
        fcntl.ioctl(listener, _RECEIVE, buffer)
    except FileNotFoundError:
        return None
    number, tid, _, call, _, _, *words = _NOTIFICATION.unpack(buffer)
    return HeardCall(number, tid, call, tuple(words))


def still_waits(listener: int, call: HeardCall) -> bool:
    """Whether the thread still waits, so that `tid` is still its number."""
    try:
        fcntl.ioctl(listener, _IS_VALID, _ID.pack(call.id))
    except FileNotFoundError:
        return False
    return True


def answer(listener: int, call: HeardCall, error: int | None) -> None:
    """End the wait: with `error`, an errno or 0, or (None) by letting the kernel do what it was asked for. Nothing
    happens when the thread has ended.
    """
    flags = _CONTINUE if error is None else 0
    try:
        fcntl.ioctl(listener, _SEND, _ANSWER.pack(call.id, 0, -(error or 0), flags))
    except FileNotFoundError:
        pass
