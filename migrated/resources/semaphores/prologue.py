"""Copies the first instructions of an x86-64 function to another address, so that a jump can replace them.  Pure.

Only the instructions with which compilers begin small functions are known.  Anything else raises ValueError.
Source: Intel's Software Developer's Manual, volume 2, chapter 2.
"""

from __future__ import annotations

import re
from typing import Final

from migrated.ptrace.code_pages import JUMP, JUMP_BYTES, relative

_FIXED: Final = re.compile(rb"\xf3\x0f\x1e\xfa|\x41?[\x50-\x57]|\x41?[\xb8-\xbf].{4}", re.DOTALL)
"""endbr64, push of a register, and mov of a 32-bit constant."""
_WITH_MODRM: Final = re.compile(rb"[\x40-\x4f]?([\x31\x39\x3b\x63\x81\x83\x85\x89\x8b\x8d])(.)(.)", re.DOTALL)
"""xor, cmp, movsxd, arithmetic with a constant, test, mov and lea; then the ModR/M byte and the next."""
_IMMEDIATE_BYTES: Final = {b"\x81": 4, b"\x83": 1}
_BRANCH: Final = re.compile(rb"([\x70-\x7f\xeb])(.)|(?:\x0f([\x80-\x8f])|[\xe8\xe9])(.{4})", re.DOTALL)
_CALL, _SHORT_JUMP = 0xE8, 0xEB
_LEA_R11, _PUSH_R11 = b"\x4c\x8d\x1d", b"\x41\x53"


def relocate(function: bytes, address: int, to: int) -> tuple[int, bytes]:
    """Build the code for address `to` that begins the `function` at `address`, and then continues it in place.

    Returns the number of bytes that are no longer needed at `address`, at least JUMP_BYTES, and that code.
    """
    length, code = 0, b""
    while length < JUMP_BYTES:
        if (branch := _BRANCH.match(function, length)) is None:
            end = _end_of_instruction(function, length)
            code, length = code + function[length:end], end
            continue
        target, length = address + _target(branch), branch.end()
        if branch[0][0] == _CALL:  # with the original return address, for which the library has unwind tables
            code += relative(_LEA_R11, to + len(code), address + length) + _PUSH_R11
        condition = (branch[1] or branch[3]) if branch[0][0] != _SHORT_JUMP else None
        code += relative(bytes((0x0F, 0x80 | condition[0] & 0xF)) if condition else JUMP, to + len(code), target)
    # Every byte is taken for the start of an instruction, which can find too many branches but misses none.
    branches = filter(None, (_BRANCH.match(function, at) for at in range(len(function))))
    if any(0 < _target(branch) < length for branch in branches):
        raise ValueError("a branch leads into its first instructions")
    return length, code + relative(JUMP, to + len(code), address + length)


def _target(branch: re.Match[bytes]) -> int:
    return branch.end() + int.from_bytes(branch[2] or branch[4], "little", signed=True)


def _end_of_instruction(function: bytes, at: int) -> int:
    if (found := _FIXED.match(function, at)) is not None:
        return found.end()
    if (found := _WITH_MODRM.match(function, at)) is None or found[2][0] & 0xC7 == 5:  # the latter: relative to rip
        raise ValueError(f"it has the unknown instruction {function[at : at + 4].hex()}")
    mode, has_index = found[2][0] >> 6, found[2][0] < 0xC0 and found[2][0] & 7 == 4
    displacement = 4 if has_index and not mode and found[3][0] & 7 == 5 else (0, 1, 4, 0)[mode]
    return found.end(2) + has_index + displacement + _IMMEDIATE_BYTES.get(found[1], 0)
