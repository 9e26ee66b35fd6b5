"""A call outside the C library is repeated only if the code before it leaves no doubt about its number."""

import ctypes
import mmap

import pytest

from migrated.resources.identity.translate import AFTER_HANDLER_OFFSET, CODE

CODE_AT, CALLER_AT, RAX, RCX, RIP, EINTR = 1024, 8192 + 256, 18, 19, 21, -4


@pytest.mark.parametrize(
    ("before", "number"),
    [
        ("b804000000", 4),
        ("b806010000 48c7c79cffffff 4c89f6 488d542440 4531d2 4154 49b80100000000000000", 262),
        ("b804000000 488d3d00100000 488bb42400010000", 4),
        ("b800000000", None),  # read(2) is not hooked
        ("b804000000 4889f8", None),  # mov rax, rdi
        ("b804000000 8b0424", None),  # mov eax, [rsp]
        ("b804000000 31c0", None),
        ("b804000000 e800000000", None),  # a call
        ("89d8 41b804000000", None),  # mov r8d, 4
        ("89d8 48c745b804000000", None),  # mov qword [rbp-72], 4
        ("89d8 498bb806010000", None),  # mov rdi, [r8+262]
        ("89d8 817db806010000", None),  # cmp dword [rbp-72], 262
        ("b807000000 eb05 b804000000", None),  # two calls share the instruction
        ("b807000000 e905000000 b804000000", None),
        ("b807000000 7405 b804000000", None),
        ("b807000000 0f8405000000 b804000000", None),
    ],
)
def test_what_is_repeated(before, number):
    caller = bytes.fromhex(f"{before} 0f05")
    pages = mmap.mmap(-1, 3 * mmap.PAGESIZE, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
    pages[CODE_AT : CODE_AT + len(CODE)], pages[CALLER_AT : CALLER_AT + len(caller)] = CODE, caller
    start = ctypes.addressof(ctypes.c_char.from_buffer(pages))
    context, behind = (ctypes.c_long * 32)(), start + CALLER_AT + len(caller)
    context[RAX], context[RCX], context[RIP] = EINTR, behind, behind
    ctypes.CFUNCTYPE(None)(start + AFTER_HANDLER_OFFSET)(context, (1 << 4 | 1 << 262).to_bytes(64, "little"))
    assert (context[RAX], context[RIP]) == ((EINTR, behind) if number is None else (number, behind - 2))


def test_the_code_fits_into_its_two_pages():
    assert CODE_AT + len(CODE) <= 8192
