"""The seccomp filter that intercepts the few system calls of a guest that the host cannot answer as home would.

- kill(2) and sigqueue(3): most possible targets are at home.
- fstatfs(2): it reveals which file system a file is on.
- bind(2) and listen(2): home must know where the guest can be reached.
- inotify_add_watch(2), and a non-blocking open(2) for writing, whose target may be a FIFO.
- The stat(2) calls, only for a guest that compares device numbers.
- The calls in POLLS, only for a guest that shares semaphores and a pipe with processes at home.
- getsid(2) of SEMAPHORE_PID, by which a guest asks for a call on a semaphore at home.
- The calls in RECALLING, before which the guest may have to come home.

The filter applies to the processes in a jail and to no others.  It blocks the calling thread until the process that
holds the listener descriptor has answered.  Filters are inherited, so this one must be installed before the restore
begins: `start_intercepted` starts a program under it.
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
POLLS: Final = (7, 23, 232, 270, 271, 281, 441)
"""poll, select, epoll_wait, pselect6, ppoll, epoll_pwait, epoll_pwait2."""
SEMAPHORE_PID: Final = MARKER_PID + 1
MMAP, SHMGET, SHMAT, EXECVE, SEMGET, MSGGET, GETSID = 9, 29, 30, 59, 64, 68, 124
ARCH_PRCTL, MQ_OPEN, MQ_UNLINK, EXECVEAT, IO_URING_SETUP = 158, 240, 241, 322, 425
_REQUEST_XCOMP_PERM: Final = 0x1023
_WITH_ANY_ARGUMENT: Final = (SHMAT, EXECVE, EXECVEAT, MQ_OPEN, MQ_UNLINK, IO_URING_SETUP)
_WITH_A_KEY: Final = (SHMGET, SEMGET, MSGGET)
RECALLING: Final = frozenset({MMAP, GETSID, ARCH_PRCTL, *_WITH_A_KEY, *_WITH_ANY_ARGUMENT})
"""The system calls that may cause a recall.

MMAP is intercepted only for a shared mapping of a file, GETSID only with MARKER_PID, ARCH_PRCTL only when it requests
AMX, and the System V lookups only with a key other than IPC_PRIVATE.
"""
FILTERS_OF_A_JAIL: Final = 1
"""The number of seccomp filters of a guest that has installed none itself."""
NOTIFY: Final = 0x7FC00000
_ALLOW: Final = 0x7FFF0000
_X86_64: Final = 0xC000003E
_LOAD, _AND, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x54, 0x15, 0x35, 0x06
_NUMBER_AT, _ARCHITECTURE_AT, _TARGET_AT, _SECOND_AT, _THIRD_AT, _FOURTH_AT = 0, 4, 16, 24, 32, 40
_OPEN_FLAGS: Final = os.O_ACCMODE | os.O_NONBLOCK | os.O_CREAT
"""The open flags that the filter tests.  O_CREAT is among them so that touch(1) is not intercepted."""
_SET_MODE_FILTER: Final = 1
_SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE = 4, 8, 32
_RECEIVE, _SEND, _IS_VALID = 0xC0502100, 0xC0182101, 0x40082102
_CONTINUE: Final = 1
_MEMBERS_MAX: Final = 200
"""The most PIDs that the filter lists: a BPF jump skips at most 255 instructions."""
_NOTIFICATION: Final = struct.Struct("=QIIiIQ6Q")
_ANSWER: Final = struct.Struct("=QqiI")
_ID: Final = struct.Struct("=Q")


class InterceptedCall(NamedTuple):
    """A system call in which a thread waits for the listener's answer.

    `tid`: the thread's id in the listener's PID namespace.  `number`: KILL, QUEUE, FSTATFS, BIND, LISTEN, WATCH, OPEN,
    OPENAT, or one of STATS, POLLS or RECALLING.  `words`: the argument registers.
    """

    id: int
    tid: int
    number: int
    words: tuple[int, ...]

    def integer(self, which: int) -> int:
        """Argument number `which` as a C int: the kernel uses only the lower half of the register."""
        return int(ctypes.c_int(self.words[which] & 0xFFFFFFFF).value)


def filter_program(members: Sequence[int], unborn: range, *, stats: bool, polls: bool = False) -> bytes:
    """Build the filter.  With `stats` it intercepts the calls in STATS too, and with `polls` those in POLLS.

    kill(2) is not intercepted if its target is in `members` or in `unborn`, the PIDs for children forked on the host.
    An intercepted call fails with EINTR if a signal arrives before the listener has received it, and a real kill(2)
    never does.
    """
    always = (QUEUE, FSTATFS, BIND, LISTEN, WATCH, *(STATS if stats else ()), *(POLLS if polls else ()))
    members = members[:_MEMBERS_MAX]
    kill = 3 + len(always) + 7
    notify = kill + 4 + len(members)
    allow = notify + 1
    return _recalling_program() + b"".join(
        (
            _instruction(_LOAD, _ARCHITECTURE_AT),
            _instruction(_IF_EQUAL, _X86_64, 0, allow - 2),
            _instruction(_LOAD, _NUMBER_AT),
            *(_instruction(_IF_EQUAL, number, notify - at - 1) for at, number in enumerate(always, 3)),
            _instruction(_IF_EQUAL, OPEN, 0, 2),
            _instruction(_LOAD, _SECOND_AT),
            _instruction(_IF_AT_LEAST, 0, 2),
            _instruction(_IF_EQUAL, OPENAT, 0, 3),
            _instruction(_LOAD, _THIRD_AT),
            _instruction(_AND, _OPEN_FLAGS),
            _instruction(_IF_EQUAL, os.O_WRONLY | os.O_NONBLOCK, notify - kill, allow - kill),
            _instruction(_IF_EQUAL, KILL, 0, allow - kill - 1),
            _instruction(_LOAD, _TARGET_AT),
            *(_instruction(_IF_EQUAL, member, allow - at - 1) for at, member in enumerate(members, kill + 2)),
            _instruction(_IF_AT_LEAST, unborn.start, 0, 1),
            _instruction(_IF_AT_LEAST, unborn.stop, 0, 1),
            _instruction(_RETURN, NOTIFY),
            _instruction(_RETURN, _ALLOW),
        )
    )


def _recalling_program() -> bytes:
    """The first part of the filter: it intercepts the calls in RECALLING, and other calls fall through."""
    notify = _instruction(_RETURN, NOTIFY)
    first = _instruction(_LOAD, _TARGET_AT)
    shared_file = (
        _instruction(_LOAD, _FOURTH_AT),
        _instruction(_AND, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS),  # MAP_SHARED_VALIDATE has that bit, too
        _instruction(_IF_EQUAL, mmap.MAP_SHARED, 0, 1),
    )
    conditions: dict[int, tuple[bytes, ...]] = {
        MMAP: shared_file,
        GETSID: (first, _instruction(_IF_EQUAL, MARKER_PID, 1, 0), _instruction(_IF_EQUAL, SEMAPHORE_PID, 0, 1)),
        ARCH_PRCTL: (first, _instruction(_IF_EQUAL, _REQUEST_XCOMP_PERM, 0, 1)),
        **dict.fromkeys(_WITH_A_KEY, (first, _instruction(_IF_EQUAL, 0, 1, 0))),
        **dict.fromkeys(_WITH_ANY_ARGUMENT, ()),
    }
    steps = [_instruction(_LOAD, _NUMBER_AT)]
    for number, condition in conditions.items():
        block = [*condition, notify, _instruction(_RETURN, _ALLOW)] if condition else [notify]
        steps += [_instruction(_IF_EQUAL, number, 0, len(block)), *block]
    return b"".join((_instruction(_LOAD, _ARCHITECTURE_AT), _instruction(_IF_EQUAL, _X86_64, 0, len(steps)), *steps))


def _instruction(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
    return struct.pack("=HBBI", code, if_true, if_false, value)


def is_jail_filter(program: bytes) -> bool:
    """Whether `program` is a jail's filter, judged by its use of notifications: only one filter can have a listener."""
    notify_instruction = struct.pack("=HBBI", _RETURN, 0, 0, NOTIFY)
    return any(
        program[at : at + len(notify_instruction)] == notify_instruction
        for at in range(0, len(program), len(notify_instruction))
    )


def start_intercepted(start: Callable[[], int], program: bytes, hear: Callable[[int], None]) -> int:
    """Call `start` under the filter `program`, and return its result.

    First `hear` is given the listener descriptor, which must be served from then on for every process that `start`
    creates.  The filter is installed in a temporary thread, so the rest of this process is not filtered.  Raises
    OSError, and whatever the two callbacks raise.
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
    """Install the filter in the calling thread, permanently, and return the listener descriptor."""
    buffer = ctypes.create_string_buffer(program, len(program))
    described = struct.pack("=H6xQ", len(program) // 8, ctypes.addressof(buffer))
    return syscalls.seccomp(_SET_MODE_FILTER, _NEW_LISTENER | _SPEC_ALLOW | _WAIT_KILLABLE, described)


def next_call(listener: int) -> InterceptedCall | None:
    """Receive the next intercepted call; None if there is none.  Does not block."""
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
    return InterceptedCall(number, tid, call, tuple(words))


def still_waits(listener: int, call: InterceptedCall) -> bool:
    """Whether the thread is still blocked in `call`, so that `call.tid` cannot have been reused."""
    try:
        fcntl.ioctl(listener, _IS_VALID, _ID.pack(call.id))
    except FileNotFoundError:
        return False
    return True


def answer(listener: int, call: InterceptedCall, error: int | None) -> None:
    """Answer an intercepted call.  Does nothing if the thread has ended.

    `error`: an errno, 0 for success, or None to let the kernel execute the call.
    """
    _send(listener, _ANSWER.pack(call.id, 0, -(error or 0), _CONTINUE if error is None else 0))


def answer_with(listener: int, call: InterceptedCall, result: int) -> None:
    """Like `answer`, with the call's result: a value, or a negative errno."""
    _send(listener, _ANSWER.pack(call.id, max(result, 0), min(result, 0), 0))


def _send(listener: int, response: bytes) -> None:
    try:
        fcntl.ioctl(listener, _SEND, response)
    except FileNotFoundError:
        pass
