"""Builds the machine code that takes the place of one instruction at a system call's site.  Pure.

Where it can, it replaces the instruction after the call, so that a thread blocks and receives signals in the C library.
Backtraces and pthread_cancel(3) need the library's unwind tables there.
"""

import struct
from collections.abc import Sequence
from typing import Final

from iced_x86 import Register

from migrated.patcher.instructions import relocate
from migrated.patcher.sites import ANY_NUMBER, Site
from migrated.ptrace.code_pages import CALL, JUMP, JUMP_BYTES, relative
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION
from migrated.resources.identity.call_sites import ANNOUNCED, MAY_BLOCK, OPENS, REPLACED, RT_SIGRETURN
from migrated.resources.identity.translate import (
    AFTER_HANDLER_OFFSET,
    BEFORE_FUNCTION_OFFSET,
    FAILED_OFFSET,
    MAKE_CALL_OFFSET,
)

BITMAP_BYTES: Final = 64
"""The size of the set of calls that are hooked at a common site."""
_IS_EINTR: Final = bytes.fromhex("83f8fc")  # cmp eax, -EINTR
_IS_IN_BITMAP: Final = struct.pack("=2sI", b"\x48\x3d", BITMAP_BYTES * 8)  # cmp rax, a constant
_TEST_BIT: Final = b"\x0f\xa3\x05"  # bt [rip+...], eax
_PASS_STACK_AND_ADDRESS: Final = bytes.fromhex("4889e7488d35")  # mov rdi, rsp; lea rsi, [rip+...]
_SAVE_RESULT, _LOAD_RESULT = bytes.fromhex("4989c3"), bytes.fromhex("4c89d8")  # mov r11, rax; mov rax, r11
_IF_NOT, _IF_NO_CARRY, _SHORT_IF_NOT, _SHORT_IF_NO_CARRY, _SHORT_JUMP = b"\x0f\x85", b"\x0f\x83", 0x75, 0x73, 0xEB
_SKIP_RED_ZONE: Final = bytes.fromhex("4883c480")  # add rsp, -128; the called function undoes that when it returns
_PUSH: Final[dict[int, bytes]] = {
    Register.RDI: b"\x57",
    Register.RSI: b"\x56",
    Register.RDX: b"\x52",
    Register.RCX: b"\x51",
    Register.R10: b"\x41\x52",
}
_OF_SYSCALL: Final = (Register.RDI, Register.RSI, Register.RDX, Register.R10)
_SHORT_IF: Final = 0x74
_PUSH_CONSTANT, _COMPARE = (b"\x6a", b"\x68"), (b"\x83\xf8", b"\x3d")  # push; cmp eax
"""The opcodes for a constant of one byte, and of four."""
_SHORT: Final = struct.Struct("=Bb")


def trampoline(site: Site, at: int, bitmap: int) -> tuple[int, bytes]:
    """The address of the instruction to replace in `site`, and the code for address `at` that takes its place.

    All addresses count from the start of the pages that hold translate.c.
    """
    behind = site.address + len(site.call)
    if site.arguments:
        return site.address, _before_function(site, at)
    if site.number == RT_SIGRETURN:
        return site.address, _before_sigreturn(site, at, bitmap)
    if site.number in REPLACED or (not site.check and site.number in (ANY_NUMBER, *MAY_BLOCK)):
        return site.address, _instead_of_call(site, at, bitmap)
    if not site.check:
        code = relocate(site.call, site.address, at) + _IS_EINTR
        code += relative(_IF_NOT, at + len(code), behind) + site.call[:JUMP_BYTES]
        to_syscall = len(site.call) - len(SYSCALL_INSTRUCTION) - len(code) - _SHORT.size
        return site.address, code + _SHORT.pack(_SHORT_JUMP, to_syscall)
    if site.number in (ANY_NUMBER, *OPENS):
        code = _after_call(site, at, bitmap)
    else:
        again = _after_call(site, at + len(_IS_EINTR) + _SHORT.size, bitmap)
        code = _IS_EINTR + _SHORT.pack(_SHORT_IF_NOT, len(again)) + again
    code += relocate(site.check, behind, at + len(code))
    return behind, code + relative(JUMP, at + len(code), behind + len(site.check))


def _before_function(site: Site, at: int) -> bytes:
    """Announces the call, and then goes on with the function."""
    code = _announce(site.number, site.arguments, at)
    code += relocate(site.call, site.address, at + len(code))
    return code + relative(JUMP, at + len(code), site.end)


def _announce(number: int, registers: Sequence[int], at: int) -> bytes:
    """Passes translate.c the number and two arguments.  Only the flags change."""
    code = _SKIP_RED_ZONE + _PUSH[registers[-1]] + _PUSH[registers[0]] + _with_constant(_PUSH_CONSTANT, number)
    return code + relative(CALL, at + len(code), BEFORE_FUNCTION_OFFSET)


def _announce_by_number(at: int) -> bytes:
    """Announces the system call in the registers, if its function would have done so."""
    code = b""
    for hook, (*others, last) in ANNOUNCED:
        tests = _with_constant(_COMPARE, last)
        for number in others:
            tests = _with_constant(_COMPARE, number) + _SHORT.pack(_SHORT_IF, len(tests)) + tests
        registers = [_OF_SYSCALL[position] for position in hook.positions]
        then = _announce(hook.number, registers, at + len(code + tests) + _SHORT.size)
        code += tests + _SHORT.pack(_SHORT_IF_NOT, len(then)) + then
    return code


def _with_constant(opcodes: tuple[bytes, bytes], number: int) -> bytes:
    return opcodes[0] + bytes([number]) if number < 0x80 else opcodes[1] + number.to_bytes(4, "little")


def _before_sigreturn(site: Site, at: int, bitmap: int) -> bytes:
    """Passes translate.c the interrupted context.  It is on top of the stack, and the call restores every register."""
    code = relative(_PASS_STACK_AND_ADDRESS, at, bitmap)
    code += relative(CALL, at + len(code), AFTER_HANDLER_OFFSET)
    load = site.call.removesuffix(SYSCALL_INSTRUCTION)
    return code + load + relative(JUMP, at + len(code + load), site.address + len(load))


def _instead_of_call(site: Site, at: int, bitmap: int) -> bytes:
    """Has translate.c make the call.  At a common site, the library still makes those that are not in the bitmap."""
    preparation = site.call.removesuffix(SYSCALL_INSTRUCTION)
    code = relocate(preparation, site.address, at)
    if site.is_public:
        code += _announce_by_number(at + len(code))
    if site.number == ANY_NUMBER:
        in_library = site.address + len(preparation)
        code += _IS_IN_BITMAP
        code += relative(_IF_NO_CARRY, at + len(code), in_library)
        code += relative(_TEST_BIT, at + len(code), bitmap)
        code += relative(_IF_NO_CARRY, at + len(code), in_library)
    code = _with_call(code, at, MAKE_CALL_OFFSET)
    return code + relative(JUMP, at + len(code), site.address + len(site.call))


def _after_call(site: Site, at: int, bitmap: int) -> bytes:
    """Repeats the call in the library, or falls through with the result that translate.c has decided on."""
    if site.number == ANY_NUMBER:
        load = site.load_number
        code = _SAVE_RESULT + load
        code += relative(_TEST_BIT, at + len(code), bitmap) + _LOAD_RESULT
        hooked = _with_call(load, at + len(code) + _SHORT.size, FAILED_OFFSET)
        return code + _SHORT.pack(_SHORT_IF_NO_CARRY, len(hooked)) + hooked
    code = site.call[:JUMP_BYTES]
    if site.number in MAY_BLOCK:
        return _with_call(_SAVE_RESULT + code, at, FAILED_OFFSET)
    return code + relative(JUMP, at + len(code), site.address + len(site.call) - len(SYSCALL_INSTRUCTION))


def _with_call(code: bytes, at: int, function: int) -> bytes:
    """`code`, which is for address `at`, followed by a call of `function` that spares the red zone."""
    code += _SKIP_RED_ZONE
    return code + relative(CALL, at + len(code), function)
