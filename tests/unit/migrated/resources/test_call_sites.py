"""Only code that is understood is hooked."""

import pytest

from migrated.probe.maps import Mapping
from migrated.resources.identity.call_sites import find_sites, library_code, search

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
        ("b82e000000 0f05 c3", []),  # may block, and has no instruction to replace behind it
    ],
)
def test_what_counts_as_a_site(code, numbers):
    assert [site.number for part in search(b"\x90" + bytes.fromhex(code)) for site in part.sites] == numbers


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
