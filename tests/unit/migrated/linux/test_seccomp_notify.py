"""The seccomp filter intercepts the intended system calls and no others, for a process tree of any size."""

import itertools
import mmap
import os
import re
import socket
import struct
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from migrated.core import memory_uses
from migrated.core.fork_rules import intercepting_forks
from migrated.core.recall import Cause
from migrated.core.syscall_filter import compile_filter, watching, watching_memory
from migrated.core.syscall_rules import (
    HOOK_MARK,
    HOOK_PAGE_OFFSET,
    PASS_MARK,
    ByArgument,
    Recall,
    decide,
    is_intercepted,
    verdicts,
)
from migrated.core.syscall_table import RECALL, TABLE, entry_for, numbers_of
from migrated.core.x86 import Call
from migrated.jail.standing.syscalls import childless_entry_for
from migrated.linux.seccomp_notify import (
    ARCH_PRCTL,
    BIND,
    EXECVE,
    FSTATFS,
    GETSID,
    KILL,
    LISTEN,
    MMAP,
    NOTIFY,
    OPEN,
    OPENAT,
    QUEUE,
    SENDMSG,
    STAT,
    STATS,
    filter_program,
    is_jail_filter,
)
from migrated.resources.identity.translate import CODE
from omprotocol.home_marker import MARKER_PID

ALLOW = 0x7FFF0000
X86_64, I386 = 0xC000003E, 0x40000003
WRITE = 1
IN_A_LIBRARY = 0x7F12_3456_7000


def verdict(program, number, first=0, architecture=X86_64, more=(), address=IN_A_LIBRARY):
    """Interpret the filter for one call, as the kernel would.  It uses only loads, masks, jumps and returns."""
    data = struct.pack("=iIQ6Q", number, architecture, address, *(first, *more, 0, 0, 0, 0, 0)[:6])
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
        elif code == 0x05:
            at += value
        else:
            at += if_true if {0x15: loaded == value, 0x25: loaded > value, 0x35: loaded >= value}[code] else if_false


@pytest.mark.parametrize("members", [[40], [40, 41, 42], list(range(40, 340))])
@pytest.mark.parametrize("stats", [False, True])
def test_which_calls_are_intercepted(members: list[int], stats: bool) -> None:
    program = filter_program(members, range(1000, 2000), stats=stats)
    assert is_jail_filter(program)
    assert [verdict(program, number, 40) for number in (QUEUE, FSTATFS, BIND, LISTEN)] == [NOTIFY] * 4
    assert verdict(program, STAT) == (NOTIFY if stats else ALLOW)
    assert verdict(program, WRITE) == ALLOW
    assert verdict(program, OPEN) == verdict(program, OPENAT) == ALLOW
    assert {verdict(program, KILL, member) for member in (*members[:200], 1000, 1999)} == {ALLOW}
    assert {verdict(program, KILL, other) for other in (1, 39, 999, 2000, 2**32 - 1)} == {NOTIFY}


def test_calls_that_may_recall_are_intercepted_only_with_the_relevant_arguments() -> None:
    program = filter_program([40], range(1000, 2000), stats=False)
    shared_validate = 3
    for flags in (mmap.MAP_SHARED, shared_validate | mmap.MAP_POPULATE):
        assert verdict(program, MMAP, more=(0, 0, flags)) == NOTIFY
    for flags in (mmap.MAP_PRIVATE, mmap.MAP_SHARED | mmap.MAP_ANONYMOUS):
        assert verdict(program, MMAP, more=(0, 0, flags)) == ALLOW
    assert [verdict(program, GETSID, pid) for pid in (0, 40, MARKER_PID)] == [ALLOW, ALLOW, NOTIFY]
    set_fs, request_permission = 0x1002, 0x1023
    assert [verdict(program, ARCH_PRCTL, code) for code in (set_fs, request_permission)] == [ALLOW, NOTIFY]


@pytest.mark.parametrize("stats", [False, True])
def test_a_lookup_in_a_program_s_own_code_is_intercepted(stats: bool) -> None:
    program = filter_program([40], range(1000, 2000), stats=stats)
    for address in (0x40_1000, 0x5555_5555_4000, 0x6555_5555_4000):
        assert verdict(program, OPENAT, address=address) == (NOTIFY if stats else ALLOW)
    for of_library in (0x1555_0000_0000, 0x2AAA_AAAA_B000, 0x6FFF_0000_0000):
        assert verdict(program, OPENAT, address=of_library) == ALLOW
    assert (verdict(program, OPENAT), verdict(program, WRITE, address=0x40_1000)) == (ALLOW, ALLOW)
    of_musl = verdict(program, OPEN, more=(0o100000,)), verdict(program, OPENAT, more=(0, 0o100000))
    assert set(of_musl) == {NOTIFY if stats else ALLOW}


@pytest.mark.needs("cc")
def test_the_table_has_every_call_of_the_kernels_header():
    header = subprocess.run(
        ["cc", "-E", "-dM", "-include", "asm/unistd_64.h", "-x", "c", os.devnull],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    known = {int(number): name for name, number in re.findall(r"#define __NR_(\w+) (\d+)", header)}
    assert len(known) > 350
    assert {number: TABLE.get(number, ("",))[0] for number in known} == known


@pytest.mark.parametrize("number", [337, 423, max(TABLE) + 1, 1000, 0x4000_0000 | WRITE, -1])
def test_an_unlisted_number_causes_a_recall(number):
    assert verdict(filter_program([40], range(1000, 2000), stats=False), number) == NOTIFY
    assert isinstance(decide(entry_for(number)[1], [0] * 6, ()), Recall)


def test_a_32_bit_program_runs_only_at_home():
    assert verdict(filter_program([40], range(1000, 2000), stats=False), WRITE, 1, I386) == NOTIFY


def passed_with(mark, address=0):
    """The numbers of the calls that pass a filter which would intercept all."""
    program = compile_filter([40], range(0), frozenset(), entries=lambda _: ("", RECALL))
    return {number for number in TABLE if verdict(program, number, more=(0, 0, 0, 0, mark), address=address) == ALLOW}


def test_the_pass_mark_passes_only_calls_that_are_injected_into_guests():
    rules = {call: childless_entry_for(call)[1] for call in Call}
    intercepted = {call for call, rule in rules.items() if any(map(is_intercepted, verdicts(rule)))}
    not_into_guests = {Call.CLONE, Call.CLONE3, Call.VFORK, Call.EXECVEAT, Call.SCHED_SETSCHEDULER}
    not_into_guests |= {Call.SOCKET, Call.CONNECT, Call.SETPGID, Call.SETSID}
    of_the_spawner = {STAT, SENDMSG, EXECVE, *numbers_of("setrlimit chdir")}
    with_allowed_arguments = {Call.MMAP, Call.UNSHARE}
    assert passed_with(PASS_MARK) == intercepted - not_into_guests - with_allowed_arguments | of_the_spawner
    assert passed_with(PASS_MARK ^ 1) == passed_with(PASS_MARK ^ 1 << 40) == set()


def test_the_mark_of_the_hooks_counts_only_at_their_instruction():
    openat2 = 437
    assert passed_with(HOOK_MARK, 0x7F12_3456_7000 + HOOK_PAGE_OFFSET) == {*STATS, Call.RT_SIGACTION, openat2}
    assert passed_with(HOOK_MARK, 0x7F12_3456_7001 + HOOK_PAGE_OFFSET) == set()
    assert passed_with(HOOK_MARK ^ 1, HOOK_PAGE_OFFSET) == set()
    assert CODE[: HOOK_PAGE_OFFSET - 1024].endswith(b"\x0f\x05")


@pytest.mark.parametrize(
    ("name", "words", "cause"),
    [
        ("io_setup", (8,), Cause.SYSTEM_CALL),
        ("pkey_alloc", (), Cause.NAMESPACE),
        ("mseal", (), Cause.SYSTEM_CALL),
        ("keyctl", (), Cause.SYSTEM_CALL),
        ("landlock_restrict_self", (), Cause.SYSTEM_CALL),
        ("prctl", (1234,), Cause.SYSTEM_CALL),
        ("ioctl", (0, 0x5410), Cause.PRECAUTION),
        ("ioctl", (3, 0x1234), Cause.SYSTEM_CALL),
        ("fcntl", (3, 4, os.O_ASYNC), Cause.SYSTEM_CALL),
        ("fcntl", (3, 4, os.O_NONBLOCK), None),
        ("socket", (socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP), Cause.NAMESPACE),
        ("socket", (socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP), Cause.NAMESPACE),
        ("socket", (socket.AF_INET6, socket.SOCK_STREAM | socket.SOCK_CLOEXEC, 0), Cause.PRECAUTION),
        ("setsockopt", (3, socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP), Cause.NAMESPACE),
        ("setsockopt", (3, socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP), Cause.NAMESPACE),
        ("setsockopt", (3, socket.IPPROTO_TCP, socket.TCP_NODELAY), None),
        ("setpriority", (os.PRIO_PROCESS, 41), Cause.NAMESPACE),
        ("setpriority", (os.PRIO_PROCESS, 40), None),
    ],
)
def test_the_verdict(name, words, cause):
    rule = dict(TABLE.values())[name]
    assert getattr(decide(rule, (*words, 0, 0, 0, 0, 0, 0), {40}), "cause", None) is cause


@pytest.mark.parametrize("number", [0, WRITE, 3, 14, 24, 39, EXECVE, 202, 228])
def test_the_kernel_can_skip_the_filter_for_common_calls(number):
    """It does so where the verdict is reached without reading an argument."""
    program = filter_program([40], range(1000, 2000), stats=False)
    without_arguments = b"".join(
        struct.pack("=HBBI", *((0x06, 0, 0, NOTIFY) if one[0] == 0x20 and one[3] > 4 else one))
        for one in struct.iter_unpack("=HBBI", program)
    )
    assert verdict(without_arguments, number) == ALLOW


def arguments_for(rule, data):
    """Argument registers that follow a random path through the rule."""
    words = data.draw(
        st.lists(st.sampled_from([0, 1, 39, 40, 999, 1000, 1999, 2000, 2**64 - 1]), min_size=6, max_size=6)
    )
    while isinstance(rule, ByArgument):
        value, case = data.draw(st.sampled_from([(one, case) for values, case in rule.cases.items() for one in values]))
        if data.draw(st.booleans()):
            words[rule.argument], rule = value | data.draw(st.sampled_from([0, 1 << 32])), case
        else:
            words[rule.argument], rule = value + 1, rule.otherwise
    return words


@given(st.data(), st.booleans())
def test_the_filter_agrees_with_the_table(data, stats):
    program = filter_program([40], range(1000, 2000), stats=stats)
    own, options = {40, *range(1000, 2000)}, ["stats"] if stats else []
    chosen = data.draw(st.sampled_from([number for number, (_, rule) in TABLE.items() if isinstance(rule, ByArgument)]))
    words = arguments_for(TABLE[chosen][1], data)
    for number in range(max(TABLE) + 2):
        wanted = (
            NOTIFY if is_intercepted(decide(intercepting_forks(entry_for)(number)[1], words, own, options)) else ALLOW
        )
        if stats and number in (OPEN, OPENAT) and words[1 if number == OPEN else 2] & 0o100000:
            wanted = NOTIFY
        assert verdict(program, number, words[0], more=tuple(words[1:])) == wanted, number


DORMANT = [(0x1000, 0x1000), (0x7F00_FFFF_F000, (1 << 32) + 0x2000)]
EDGES = [edge + step for start, length in DORMANT for edge in (start, start + length) for step in (-1, 0, 1 << 32)]


def test_a_call_is_intercepted_if_and_only_if_it_may_use_watched_memory():
    program = watching_memory(DORMANT) + struct.pack("=HBBI", 0x06, 0, 0, ALLOW)
    numbers = [*(calls[-1] for calls in memory_uses.FEWER_ADDRESSES.values()), SENDMSG, BIND]
    for number, position, address in itertools.product(numbers, range(6), EDGES):
        words = [address * (at == position) for at in range(6)]
        is_used = memory_uses.first_within(memory_uses.direct_addresses(number, words), DORMANT) or number == SENDMSG
        assert verdict(program, number, words[0], more=words[1:]) == (NOTIFY if is_used else ALLOW)


def test_the_most_watched_ranges_fit_into_a_filter_with_two_descriptors_for_each():
    ranges = [((at << 33) - 4096, 8192) for at in range(1, memory_uses.RANGES_MAX + 1)]
    watches = watching_memory(ranges) + watching(range(3, 3 + 2 * len(ranges)))
    assert len(watches + filter_program(list(range(1, 200)), range(500, 600), stats=True, polls=True)) <= 8 * 4096
