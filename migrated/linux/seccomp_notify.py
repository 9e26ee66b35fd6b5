"""The seccomp filter of a jail, and the system calls that it intercepts.  `migrated.core.syscall_table` says which.

The filter applies to the processes in a jail and to no others.  It blocks the calling thread until the process that
holds the listener descriptor has answered.  Filters are inherited, so this one must be installed before the restore
begins: `start_intercepted` starts a program under it.
Sources: seccomp(2), seccomp_unotify(2).
"""

import ctypes
import errno
import fcntl
import os
import select
import struct
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from migrated.core import syscall_filter, syscall_table
from migrated.core.fork_rules import intercepting_forks
from migrated.core.root_rules import for_user
from migrated.core.syscall_table import numbers_of
from migrated.linux import syscalls

OPEN, OPENAT = 2, 257
BIND: Final = 49
LISTEN: Final = 50
KILL: Final = 62
QUEUE: Final = 129
"""rt_sigqueueinfo, which is sigqueue(3)."""
FSTATFS: Final = 138
EPOLL_CTL: Final = 233
STAT, FSTAT, LSTAT, NEWFSTATAT, STATX = 4, 5, 6, 262, 332
STATS: Final = (STAT, FSTAT, LSTAT, NEWFSTATAT, STATX)
POLLS: Final = numbers_of("poll select epoll_wait pselect6 ppoll epoll_pwait epoll_pwait2")
SEMAPHORE_PID: Final = syscall_table.SEMAPHORE_PID
SENDMSG, SENDMMSG = 46, 307
MMAP, EXECVE, GETSID = 9, 59, 124
ARCH_PRCTL, EXECVEAT = 158, 322
FILTERS_OF_A_JAIL: Final = 1
"""The number of seccomp filters of a guest that has installed none itself."""
NOTIFY: Final = syscall_filter.NOTIFY
_SET_MODE_FILTER: Final = 1
_SPEC_ALLOW, _NEW_LISTENER, _WAIT_KILLABLE = 4, 8, 32
_RECEIVE, _SEND, _IS_VALID = 0xC0502100, 0xC0182101, 0x40082102
_CONTINUE: Final = 1
_NOTIFICATION: Final = struct.Struct("=QIIiIQ6Q")
_ANSWER: Final = struct.Struct("=QqiI")
_ADD_FD, _NEW_FD = 0x4018_2103, struct.Struct("=Q4I")  # SECCOMP_IOCTL_NOTIF_ADDFD
_ID: Final = struct.Struct("=Q")


class InterceptedCall(NamedTuple):
    """A system call in which a thread waits for the listener's answer.

    `tid`: the thread's id in the listener's PID namespace.  `number`: that of x86-64, or `syscall_table.FOREIGN`.
    `words`: the argument registers.  `address`: that of the instruction after the call.
    """

    id: int
    tid: int
    number: int
    words: tuple[int, ...]
    address: int = 0

    def integer(self, which: int) -> int:
        """Argument number `which` as a C int: the kernel uses only the lower half of the register."""
        return int(ctypes.c_int(self.words[which] & 0xFFFFFFFF).value)


def filter_program(
    members: Sequence[int],
    unborn: range,
    *,
    stats: bool,
    polls: bool = False,
    is_root: bool = False,
) -> bytes:
    """Build the filter.  With `stats` it intercepts STATS too, and with `polls` POLLS.

    Most calls on a process are not intercepted if their target is in `members` or in `unborn`, the ids for children and
    threads created on the host.  `is_root`: see `root_rules`.
    """
    options = {
        syscall_table.STATS_OPTION: stats,
        syscall_table.POLLS_OPTION: polls,
    }
    entries = for_user(syscall_table.entry_for, is_root=is_root)
    entries = intercepting_forks(entries)
    return syscall_filter.compile_filter(members, unborn, frozenset(filter(options.get, options)), entries)


def is_jail_filter(program: bytes) -> bool:
    """Whether `program` is a jail's filter, judged by its use of notifications: only one filter can have a listener."""
    return syscall_filter.uses_notifications(program)


def start_intercepted(start: Callable[[], int], program: bytes, hear: Callable[[int], None]) -> int:
    """Call `start` under the filter `program`, and return its result.

    First `hear` is given the listener descriptor, which must be served from then on for every process that `start`
    creates.  The filter is installed in a temporary thread, so the rest of this process is not filtered.  Raises
    OSError, and whatever the two callbacks raise.
    """
    with ThreadPoolExecutor(1) as filtered:
        listener = filtered.submit(_listen, program).result()
        try:
            hear(listener)  # not in the filtered thread, whose calls nobody could answer yet
        finally:
            os.close(listener)
        return filtered.submit(start).result()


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
    number, tid, _, call, architecture, address, *words = _NOTIFICATION.unpack(buffer)
    is_native = architecture == syscall_filter.X86_64
    return InterceptedCall(number, tid, call if is_native else syscall_table.FOREIGN, tuple(words), address)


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


def answer_with_descriptor(listener: int, call: InterceptedCall, fd: int, *, cloexec: bool) -> None:
    """Like `answer`, for a call that returns a new descriptor: a duplicate of `fd`.  Blocks until the thread has it."""
    while True:
        try:
            result = fcntl.ioctl(listener, _ADD_FD, bytearray(_NEW_FD.pack(call.id, 0, fd, 0, cloexec * os.O_CLOEXEC)))
        except InterruptedError:
            continue
        except OSError as error:  # it has too many, or has ended
            result = -(error.errno or errno.EIO)
        answer_with(listener, call, result)
        return


def _send(listener: int, response: bytes) -> None:
    try:
        fcntl.ioctl(listener, _SEND, response)
    except FileNotFoundError:
        pass
