"""The seccomp filter intercepts the intended system calls and no others, for a process tree of any size."""

import mmap
import os
import struct

import pytest

from migrated.linux.seccomp_notify import (
    ARCH_PRCTL,
    BIND,
    FSTATFS,
    GETSID,
    KILL,
    LISTEN,
    MMAP,
    NOTIFY,
    OPEN,
    OPENAT,
    QUEUE,
    RECALLING,
    SEMGET,
    STAT,
    filter_program,
    is_jail_filter,
)
from omprotocol.at_home import MARKER_PID

ALLOW = 0x7FFF0000
X86_64, I386 = 0xC000003E, 0x40000003
WRITE = 1


def verdict(program: bytes, number: int, first: int = 0, architecture: int = X86_64, more: tuple[int, ...] = ()) -> int:
    """Interpret the filter for one call, as the kernel would.  It uses only loads, masks, comparisons and returns."""
    data = struct.pack("=iIQ6Q", number, architecture, 0, *(first, *more, 0, 0, 0, 0, 0)[:6])
    loaded, at = 0, 0
    while True:
        code, if_true, if_false, value = struct.unpack_from("=HBBI", program, at * 8)
        at += 1
        if code == 0x06:
            return int(value)
        if code == 0x20:
            (loaded,) = struct.unpack_from("=I", data, value)
        elif code == 0x54:
            loaded &= value
        else:
            assert code in (0x15, 0x35)
            at += if_true if loaded == value or (code == 0x35 and loaded > value) else if_false


@pytest.mark.parametrize("members", [[40], [40, 41, 42], list(range(40, 340))])
@pytest.mark.parametrize("stats", [False, True])
def test_which_calls_are_intercepted(members: list[int], stats: bool) -> None:
    program = filter_program(members, range(1000, 2000), stats=stats)
    assert is_jail_filter(program)
    assert [verdict(program, number, 40) for number in (QUEUE, FSTATFS, BIND, LISTEN)] == [NOTIFY] * 4
    assert verdict(program, STAT) == (NOTIFY if stats else ALLOW)
    assert verdict(program, WRITE) == ALLOW
    at_once = os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC
    for flags in (at_once, at_once | os.O_CREAT, os.O_WRONLY, os.O_NONBLOCK):
        verdicts = {verdict(program, OPEN, more=(flags, 0)), verdict(program, OPENAT, more=(0, flags))}
        assert verdicts == {NOTIFY if flags == at_once else ALLOW}
    assert {verdict(program, KILL, member) for member in (*members[:200], 1000, 1999)} == {ALLOW}
    assert {verdict(program, KILL, other) for other in (1, 39, 999, 2000, 2**32 - 1)} == {NOTIFY}
    assert {verdict(program, number, 1, I386) for number in (KILL, LISTEN, STAT)} == {ALLOW}


def test_calls_that_may_recall_are_intercepted_only_with_the_relevant_arguments() -> None:
    program = filter_program([40], range(1000, 2000), stats=False)
    shared_validate = 3
    for flags in (mmap.MAP_SHARED, shared_validate | mmap.MAP_POPULATE):
        assert verdict(program, MMAP, more=(0, 0, flags)) == NOTIFY
    for flags in (mmap.MAP_PRIVATE, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS):
        assert verdict(program, MMAP, more=(0, 0, flags)) == ALLOW
    assert [verdict(program, SEMGET, key) for key in (0, 7)] == [ALLOW, NOTIFY]
    assert [verdict(program, GETSID, pid) for pid in (0, 40, MARKER_PID)] == [ALLOW, ALLOW, NOTIFY]
    assert {verdict(program, number, 7) for number in RECALLING - {MMAP, GETSID, ARCH_PRCTL}} == {NOTIFY}
    set_fs, request_permission = 0x1002, 0x1023
    assert [verdict(program, ARCH_PRCTL, code) for code in (set_fs, request_permission)] == [ALLOW, NOTIFY]
    assert {verdict(program, number, 7, I386) for number in RECALLING} == {ALLOW}
