"""Builds the machine code that takes the place of one instruction at a system call's site.  Pure.

Where it can, it replaces the instruction after the call, so that a thread blocks and receives signals in the C library.
Backtraces and pthread_cancel(3) need the library's unwind tables there.
"""

from __future__ import annotations

import struct
from typing import Final

from migrated.ptrace.code_pages import CALL, JUMP, JUMP_BYTES, relative
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION
from migrated.resources.identity.call_sites import ANY_CALL, MAY_BLOCK, TRANSLATED, Site
from migrated.resources.identity.translate import INTERRUPTED_OFFSET, STAT_CALL_OFFSET

_IS_EINTR: Final = bytes.fromhex("4883f8fc")  # cmp rax, -EINTR
_IS_NUMBER: Final = b"\x48\x3d"  # cmp rax, a constant of 32 bits
_IF_NOT, _SHORT_IF_NOT, _SHORT_JUMP = b"\x0f\x85", 0x75, 0xEB
_SHORT: Final = struct.Struct("=Bb")


def trampoline(site: Site, at: int) -> tuple[int, bytes]:
    """The address of the instruction to replace in `site`, and the code for address `at` that takes its place.

    All addresses count from the start of the pages that hold translate.c.
    """
    behind, load_number = site.address + len(site.call), site.call[:JUMP_BYTES]
    if site.number in TRANSLATED:
        code = site.call.removesuffix(SYSCALL_INSTRUCTION)
        if site.call == ANY_CALL:
            code += struct.pack("=2sI", _IS_NUMBER, site.number)
            code += relative(_IF_NOT, at + len(code), behind - len(SYSCALL_INSTRUCTION))
        code = _with_call(code, at, STAT_CALL_OFFSET)
        return site.address, code + relative(JUMP, at + len(code), behind)
    if not site.check:
        code = site.call + _IS_EINTR
        code += relative(_IF_NOT, at + len(code), behind) + load_number
        to_syscall = len(site.call) - len(SYSCALL_INSTRUCTION) - len(code) - _SHORT.size
        return site.address, code + _SHORT.pack(_SHORT_JUMP, to_syscall)
    again_at, again, jump = at + len(_IS_EINTR) + _SHORT.size, load_number, JUMP
    if site.number in MAY_BLOCK:
        again, jump = _with_call(load_number, again_at, INTERRUPTED_OFFSET) + _IS_EINTR, _IF_NOT
    again += relative(jump, again_at + len(again), behind - len(SYSCALL_INSTRUCTION))
    code = _IS_EINTR + _SHORT.pack(_SHORT_IF_NOT, len(again)) + again + site.check
    return behind, code + relative(JUMP, at + len(code), behind + len(site.check))


def _with_call(code: bytes, at: int, function: int) -> bytes:
    """`code`, which is for address `at`, followed by a call of `function` that spares the red zone."""
    code += bytes.fromhex("488d642480")  # lea rsp, [rsp-128]
    return code + relative(CALL, at + len(code), function) + bytes.fromhex("488da42480000000")  # lea rsp, [rsp+128]
