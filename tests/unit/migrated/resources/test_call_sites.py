"""Only code that is understood is hooked."""

import pytest

from migrated.patcher.cancellation import cancellation_sites
from migrated.patcher.function_starts import Hook, start_site
from migrated.patcher.library import library_code
from migrated.probe.maps import Mapping
from migrated.resources.identity.call_sites import covers_library, hooked_sites, search

STAT = bytes.fromhex("b8040000000f05")


@pytest.mark.parametrize(
    ("code", "numbers"),
    [
        ("b806010000 0f05", [262]),
        ("b805000000 4889d6 4889ef 0f05", [5]),
        ("b83e000000 0f05 483d01f0ffff", [62]),
        ("41b804000000 0f05", []),  # loads r8d
        ("c745b804000000 0f05", []),  # stores 4 at [rbp-72]
        ("b805000000 488b7df8 488d3500100000 0f05", [5]),  # arguments from a frame, and relative to rip
        ("b804000000 7402 0f05", []),  # a branch
        ("b804000000 4c89c0 0f05", []),  # replaces the number
        ("b800000000 0f05 483d00f0ffff", []),  # read(2) is never intercepted
        ("b82c000000 8b7c2408 0f05 483d00f0ffff", [44]),  # only a placed job's sendto(2) is intercepted
        ("b82c000000 8b442408 0f05 483d00f0ffff", []),  # replaces the number
        ("b8ea000000 0f05 c3", []),  # abort(3) must make it in the library
    ],
)
def test_what_counts_as_a_site(code, numbers):
    assert [site.number for site in search(b"\x90" + bytes.fromhex(code), False)] == numbers


def test_a_check_that_another_call_shares_is_not_hooked():
    (site,) = search(bytes.fromhex("b83e000000 0f05 483d01f0ffff c3 31c0 0f05 ebf3"), False)
    assert (site.number, site.check) == (62, b"")


SIGACTION, CONNECT = "b80d000000 0f05 483d00f0ffff c3", "b82a000000 0f05 483d00f0ffff c3"
CANCELLABLE_CALL = "4889f0 4c8b4c2410 4c895c2408 0f05 c3"
CALLERS = {
    "2.41": "53 803d0000000000 751b 4151 4150 488b742420 4c89df e8{} 8b9308030000 59 5e 5b c3 488b442410 0f05 5b c3",
    "2.43": "53 803d0000000000 751a 4151 4150 488b742430 4c89df e8{} 4c8b5c2418 59 5e 5b c3 488b442420 0f05 5b c3",
    "frame": "55 4889e5 803d0000000000 7518 4151 488b7510 4150 4c89df e8{} 8b9308030000 c9 c3 488b4510 0f05 c9 c3",
    "pop first": "803d0000000000 7514 4151 488b742410 e8{} 59 8b9308030000 c3 488b442408 0f05 c3",
    "push after the load": "803d0000000000 7517 488b442408 4151 4889c6 e8{} 8b9308030000 59 c3 488b442408 0f05 c3",
}


def with_caller(caller: str) -> bytes:
    before = bytes.fromhex(CANCELLABLE_CALL + caller.partition("{")[0])
    return bytes.fromhex(CANCELLABLE_CALL + caller.format((-len(before) - 4).to_bytes(4, "little", signed=True).hex()))


@pytest.mark.parametrize(
    ("caller", "load_number", "first"),
    [
        ("2.41", "488b8424 20000000", "488b442410"),
        ("2.43", "488b8424 30000000", "488b442420"),
        ("frame", "488b85 10000000", "803d0000000000"),  # its own load is too short for a jump
        ("pop first", "488b8424 08000000", "488b442408"),
        ("push after the load", "488b8424 10000000", "488b442408"),
    ],
)
def test_the_sites_of_cancellation_points(caller, load_number, first):
    after_call, own = sorted(cancellation_sites(with_caller(CALLERS[caller])), key=lambda site: site.call)
    assert after_call.load_number == bytes.fromhex(load_number)
    assert own.call.startswith(bytes.fromhex(first))
    assert own.call.endswith(b"\x0f\x05")


@pytest.mark.parametrize(
    ("code", "is_covered"),
    [
        (bytes.fromhex(CONNECT), True),  # glibc 2.36
        (with_caller(CALLERS["2.41"]), True),
        (b"", False),  # it makes the calls of its cancellation points in an unknown way
        (bytes.fromhex(CANCELLABLE_CALL), False),
        (with_caller(CALLERS["2.41"].replace("488b742420", "488b7220 90")), False),  # the number is not on the stack
        (with_caller(CALLERS["2.41"].replace("8b9308030000", "8b13 90909090")), False),  # no room after the call
        (with_caller(CALLERS["pop first"].replace(" 59 ", " 5e ")), False),  # an argument is lost before the hook
        (with_caller(CALLERS["2.41"].replace("0f05", "9090")), False),  # the other way is elsewhere
    ],
    ids=lambda value: str(len(value)) if isinstance(value, bytes) else None,
)
def test_only_a_glibc_that_is_understood_is_covered(code, is_covered):
    assert is_covered == covers(code + bytes.fromhex(SIGACTION))


@pytest.mark.parametrize(
    ("code", "position", "address"),
    [
        ("803d0000000000 7417 b801000000 0f05", 0, 0),  # glibc 2.36
        ("f30f1efa 4883ec10 4863ff 4531c9 6a01 e800010000 c3", 0, 16),  # 2.41, with endbr64
        ("4989ca b828000000 0f05", 0, 3),
        ("4889d7 b801000000 0f05", 0, None),  # the descriptor is gone
        ("4889d7 b801000000 0f05", 2, 3),
        ("4863fe b801000000 0f05", 0, None),  # another argument takes its place
        ("85ff 7805 b801000000 0f05", 0, None),  # not every call comes there
        ("85ff b801000000 7802 0f05", 0, None),  # the hook would change the flags
        ("53 b801000000 0f05 85c0 78f5", 0, None),  # a loop
    ],
)
def test_where_a_hook_can_precede_a_function(code, position, address):
    text = bytes.fromhex(code)
    site = start_site(text, range(len(text)), Hook(1, (position,)))
    assert (site and site.address) == address


def test_musl_is_not_covered():
    assert not covers(bytes.fromhex(CONNECT + "b80d000000 0f05 4889c7"))


def covers(text: bytes) -> bool:
    code = Mapping(0, len(text), "r-xp", 4096, 1, "/libc.so.6")
    return covers_library(hooked_sites(code, lambda at, size: text[at : at + size]))


def test_another_library_of_the_same_name_and_size_is_searched_again():
    code = Mapping(0, 16, "r-xp", 4096, 1, "/lib/twin.so")
    for offset in (0, 3):
        text = (b"\x90" * offset + STAT).ljust(16, b"\x90")
        assert [part.offset for part in hooked_sites(code, lambda at, size, text=text: text[at : at + size])] == [
            offset
        ]


def test_constants_and_half_loaded_programs_are_left_alone():
    program, loader = Mapping(0, 16, "r-xp", 4096, 1, "/a.out"), Mapping(32, 48, "r-xp", 4096, 2, "/ld-2.31.so")
    vdso = Mapping(64, 80, "r-xp", 0, 0, "[vdso]")
    assert library_code([program, vdso]) == [program]
    assert library_code([program, loader, vdso]) == []
    assert library_code([Mapping(0, 16, "r-xp", 0, 1, "/a.out"), vdso]) == []


def test_a_process_without_a_vdso_is_patched_only_if_linux_has_loaded_its_library():
    emulated, native = (Mapping(at, at + 16, "r-xp", 4096, 1, "/libc.so.6") for at in (0x4800000, 0x7F00 << 32))
    assert (library_code([emulated]), library_code([native])) == ([], [native])
