"""Questions of CRIU's that are answered here instead of by the kernel, through a seccomp filter.

* prlimit(2) tells root without CAP_SYS_RESOURCE only of processes all of whose ids are its own; /proc/PID/limits tells
  everybody.
* CRIU dumps all System V objects of a namespace.  Of those that are not to travel it is told that they are not there,
  so that it does not read them either.

* Under a filter itself, CRIU may neither suspend nor read those of others.  For the one that every guest has from its
  jail it need not: that holds up nothing but signals, and no image may hold it (`seccomp_images`).  So it is told that
  this was done, and that there is none.  A process with filters of its own is dumped with its ids, without any of this.

* When it exits with an error, that waits a moment: see `giving_up`.

All other calls go on.  Source: seccomp_unotify(2), linux/seccomp.h, ptrace(2), CRIU's compel/src/lib/infect.c,
criu/seccomp.c and criu/ipc_ns.c, shmctl(2), semctl(2), msgctl(2).
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import functools
import os
import struct
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from migrated.core.errors import ProcessGone
from migrated.criu.aborted_dump import heard_out
from migrated.linux.poll import readable
from migrated.linux.seccomp_notify import FILTERS_OF_A_JAIL
from migrated.probe.status import read_of_threads
from migrated.ptrace.fd_state import read_limits

_SYS_SECCOMP, _SYS_PRLIMIT64, _SYS_PTRACE, _SYS_EXIT_GROUP = 317, 302, 101, 231
_SET_OPTIONS, _GET_FILTER, _SUSPEND_SECCOMP = 0x4200, 0x420C, 1 << 21
_FIRST_AT, _OPTIONS_AT = 16, 40
_LISTS = {31: ("shm", 1, 13, 0), 66: ("sem", 2, 18, 28), 71: ("msg", 1, 11, 0)}
"""shmctl, semctl, msgctl: kind of object, which argument is the command, the one that goes through the list (SHM_STAT),
and where the next one (SHM_INFO) says how many there are."""

_SET_MODE_FILTER, _NEW_LISTENER = 1, 8
_LOAD, _JUMP_IF_EQUAL, _JUMP_IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06
_ASK_LISTENER, _ALLOW = 0x7FC00000, 0x7FFF0000
_RECEIVE, _SEND = 0xC0502100, 0xC0182101
_NOTICE = struct.Struct("QIIiIQ6Q")
_ANSWER = struct.Struct("QqiI")
_Answer = tuple[int, int, int]  # result, error, flags
_GO_ON: _Answer = (0, 0, 1)
_STATUS_BYTES = 256  # more than any struct shmid_ds, semid_ds, msqid_ds
_COUNTS_BYTES = 32  # the part that struct shm_info, seminfo and msginfo have in common

_libc = ctypes.CDLL(None, use_errno=True)
_libc.syscall.restype = ctypes.c_long


@contextlib.contextmanager
def answered_questions(shown: Mapping[str, Collection[int]] | None) -> Iterator[None]:
    """Have a thread answer what the calling thread starts meanwhile, which must end before.

    `shown`: the System V objects that there are for CRIU: ids by kind, "shm", "sem" and "msg"; None: all.
    The caller stays under the filter.  Raises OSError.
    """
    reader, writer = os.pipe()
    server = threading.Thread(target=_serve, args=(reader, shown), name="CRIU's questions")
    server.start()  # before the filter, which it would inherit
    try:
        os.write(writer, struct.pack("i", _listener(_filter(lists=shown is not None))))
        yield
    finally:
        os.close(writer)
        server.join()
        os.close(reader)


def _listener(instructions: list[tuple[int, int, int, int]]) -> int:
    code = b"".join(struct.pack("HBBI", *instruction) for instruction in instructions)
    held = ctypes.create_string_buffer(code, len(code))
    program = struct.pack("H6xQ", len(code) // 8, ctypes.addressof(held))
    listener = _libc.syscall(_SYS_SECCOMP, _SET_MODE_FILTER, _NEW_LISTENER, program)
    if listener < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"a filter for CRIU's questions: {os.strerror(number)}")
    return int(listener)


def restricted_ids(pids: Iterable[int]) -> tuple[int, int] | None:
    """Real user and group of the first of these processes that has a seccomp filter of its own; None: nobody has."""
    for pid in pids:
        for text in read_of_threads(pid, "status"):
            status = dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
            if int(status.get("Seccomp_filters", "0")) > FILTERS_OF_A_JAIL:
                return int(status["Uid"].split()[0]), int(status["Gid"].split()[0])
    return None


def _filter(*, lists: bool) -> list[tuple[int, int, int, int]]:
    """Instructions of the filter: operation, jump if it holds, jump if not, value.  `lists`: with System V objects."""
    calls = list(_LISTS) if lists else []
    to_end = len(calls) + 12
    return [
        (_LOAD, 0, 0, 0),  # the number of the call
        *((_JUMP_IF_EQUAL, to_end - at, 0, call) for at, call in enumerate(calls)),
        (_JUMP_IF_EQUAL, 0, 2, _SYS_EXIT_GROUP),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 9, 10, 0),
        (_JUMP_IF_EQUAL, 0, 2, _SYS_PRLIMIT64),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 6, 7, 0),  # its own limits: posix_spawn asks for them while it holds the interpreter's lock
        (_JUMP_IF_EQUAL, 0, 5, _SYS_PTRACE),
        (_LOAD, 0, 0, _FIRST_AT),
        (_JUMP_IF_EQUAL, 4, 0, _GET_FILTER),
        (_JUMP_IF_EQUAL, 0, 2, _SET_OPTIONS),
        (_LOAD, 0, 0, _OPTIONS_AT),
        (_JUMP_IF_SET, 1, 0, _SUSPEND_SECCOMP),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _ASK_LISTENER),
    ]


def _serve(orders: int, shown: Mapping[str, Collection[int]] | None) -> None:
    if not (order := os.read(orders, 4)):
        return  # there is no filter
    (listener,) = struct.unpack("i", order)
    try:
        _answer_all(listener, orders, shown)
    finally:
        os.close(listener)  # whoever still asks gets an error instead of waiting for ever


def _answer_all(listener: int, orders: int, shown: Mapping[str, Collection[int]] | None) -> None:
    limits_of = functools.cache(read_limits)  # they are asked for one by one
    while orders not in readable([orders, listener]):
        notice = bytearray(_NOTICE.size)
        with contextlib.suppress(FileNotFoundError), contextlib.ExitStack() as after:  # who asked may have ended
            fcntl.ioctl(listener, _RECEIVE, notice)
            identifier, asker, _, call, _, _, *arguments = _NOTICE.unpack(notice)
            if call == _SYS_PTRACE:
                answer = (0, -errno.ENOENT if arguments[0] == _GET_FILTER else 0, 0)
            elif call == _SYS_EXIT_GROUP:
                after.enter_context(heard_out(asker))
                answer = _GO_ON
            elif call == _SYS_PRLIMIT64:
                answer = _tell_limit(asker, arguments, limits_of)
            else:
                answer = _tell_objects(asker, call, arguments, shown or {})
            fcntl.ioctl(listener, _SEND, _ANSWER.pack(identifier, *answer))


def _tell_limit(asker: int, arguments: list[int], limits_of: Callable[[int], Mapping[int, tuple[int, int]]]) -> _Answer:
    pid, limit, new, old = arguments[:4]
    if old and not new:
        with contextlib.suppress(ProcessGone, KeyError, OSError):  # then the kernel says what is wrong
            _write(asker, old, struct.pack("QQ", *limits_of(pid)[limit]))
            return 0, 0, 0
    return _GO_ON


def _tell_objects(asker: int, call: int, arguments: list[int], shown: Mapping[str, Collection[int]]) -> _Answer:
    """CRIU asks how many there are, then what is at each place of the list."""
    kind, at, next_one, count_offset = _LISTS[call]
    command, status = arguments[at], ctypes.create_string_buffer(_STATUS_BYTES)
    if command not in (next_one, next_one + 1):
        return _GO_ON
    result = _libc.syscall(call, arguments[0], *[0] * (at - 1), command, status)
    ids = shown.get(kind, ())
    if command == next_one:
        return _GO_ON if result in ids else (0, -errno.EINVAL, 0)
    struct.pack_into("i", status, count_offset, len(ids))
    _write(asker, arguments[at + 1], status.raw[:_COUNTS_BYTES])
    return result, 0, 0


def _write(pid: int, address: int, data: bytes) -> None:
    memory = os.open(f"/proc/{pid}/mem", os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.pwrite(memory, data, address)
    finally:
        os.close(memory)
