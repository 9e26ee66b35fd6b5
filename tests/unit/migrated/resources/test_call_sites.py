"""Only code that is understood is hooked."""

import pytest

from migrated.probe.maps import Mapping
from migrated.resources.identity.call_sites import covers_library, find_sites, library_code, search

STAT = bytes.fromhex("b8040000000f05")


@pytest.mark.parametrize(
    ("code", "numbers"),
    [
        ("b806010000 0f05", [262]),
        ("b805000000 4889d6 4889ef 0f05", [5]),
        ("b83e000000 0f05 483d01f0ffff", [62]),
        ("41b804000000 0f05", []),  # loads r8d
        ("b804000000 4c89c0 0f05", []),  # replaces the number
        ("b800000000 0f05 483d00f0ffff", []),  # read(2) is never intercepted
        ("b82c000000 8b7c2408 0f05 483d00f0ffff", [44]),  # only a placed job's sendto(2) is intercepted
        ("b82c000000 8b442408 0f05 483d00f0ffff", []),  # replaces the number
        ("b8ea000000 0f05 c3", []),  # abort(3) must make it in the library
    ],
)
def test_what_counts_as_a_site(code, numbers):
    assert [site.number for part in search(b"\x90" + bytes.fromhex(code)) for site in part.sites] == numbers


SIGACTION = "b80d000000 0f05 483d00f0ffff"
CANCELLABLE_CALL = "4c8b4c2410 4c895c2408 0f05 c3"
ITS_CALLER = "488b742420 4989d0 4889fa 4c89df e878b30000 8b9308030000 59 5e 4883f8fc 741a 5b c3 488b442410 0f05"


@pytest.mark.parametrize(
    ("code", "is_covered"),
    [
        (SIGACTION, True),  # glibc 2.36
        (SIGACTION + CANCELLABLE_CALL + ITS_CALLER, True),  # glibc 2.41
        (SIGACTION + CANCELLABLE_CALL, False),  # the same, compiled in another way
        ("b80d000000 0f05 4889c7", False),  # musl
    ],
)
def test_only_a_glibc_that_is_understood_is_covered(code, is_covered):
    assert covers_library(search(bytes.fromhex(code))) == is_covered


def test_another_library_of_the_same_name_and_size_is_searched_again():
    code = Mapping(0, 16, "r-xp", 4096, 1, "/lib/twin.so")
    for offset in (0, 3):
        text = (b"\x90" * offset + STAT).ljust(16, b"\x90")
        assert [part.offset for part in find_sites(code, lambda at, size, text=text: text[at : at + size])] == [offset]


def test_constants_and_half_loaded_programs_are_left_alone():
    program, loader = Mapping(0, 16, "r-xp", 4096, 1, "/a.out"), Mapping(32, 48, "r-xp", 4096, 2, "/ld-2.31.so")
    assert library_code([program]) == [program]
    assert library_code([program, loader]) == []
    assert library_code([Mapping(0, 16, "r-xp", 0, 1, "/a.out")]) == []
