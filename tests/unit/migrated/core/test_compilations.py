"""Which runs start in a compiler jail, and the inode numbers that it shows."""

import pytest

from migrated.catch.compilations import is_compilation, only_links, prints_only_diagnostics
from migrated.core.devices import real_inode, unique_inode


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/usr/bin/x86_64-linux-gnu-gcc-12 -O2 -c a.c", True),
        ("/opt/gcc/bin/g++ -S a.cc", True),
        ("/usr/bin/gfortran-13.2 -E a.F90", True),
        ("/usr/bin/gcc a.c", False),
        ("/usr/bin/gcc -c --coverage a.c", False),
        ("/usr/bin/gcc -c -fprofile-use=data a.c", False),
        ("/usr/bin/gcc -c -fbranch-probabilities a.c", False),
        ("/usr/bin/gcc -c -fauto-profile a.c", False),
        ("/usr/bin/g++ -c -fmodules-ts a.cc", False),
        ("/usr/bin/gcc -c @options", False),
        ("/usr/bin/gcc-ar-12 -c", False),
        ("/usr/bin/clang++ -c a.cc", False),
        ("/usr/bin/rustc -c", False),
    ],
)
def test_only_gcc_runs_that_translate_are_compilations(command: str, expected: bool) -> None:
    assert is_compilation(command.split()[0], command.encode().split()) is expected


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("-O2 a.cc.o b.cc.o -o a lib/libgtest.a", True),
        ("-shared -o b.so @objects.rsp", True),
        ("-c a.c -o a.o", False),
        ("-c @options", False),
        ("a.cpp b.o -o a", False),
        ("-x c - b.o", False),
        ("-flto=auto a.o b.o", False),
        ("--crate-type cdylib lib.rs -o a.so", False),
        ("-dumpversion", False),
    ],
)
def test_a_run_only_links_if_it_translates_nothing(arguments: str, expected: bool) -> None:
    assert only_links(arguments.encode().split()) is expected


@pytest.mark.parametrize("inode", [2, (1 << 40) - 1])
def test_an_inode_number_tells_devices_apart_and_can_be_restored(inode: int) -> None:
    shown = {unique_inode(inode, device) for device in (0, 0x25, 0x801, 0x10303)}
    assert len(shown) == 4
    assert set(map(real_inode, {*shown, inode})) == {inode}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [("-c a.c -MMD -MF a.d", True), ("-E a.c", False), ("-MM a.c", False), ("-S a.c -o -", False), ("@list", False)],
)
def test_a_result_on_standard_output_is_no_diagnostic(arguments: str, expected: bool) -> None:
    assert prints_only_diagnostics(arguments.encode().split()) == expected
