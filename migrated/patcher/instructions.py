"""Decodes x86-64 code, and copies it to another address.  Pure."""

import struct
from collections.abc import Iterable
from typing import Final

from iced_x86 import (
    Decoder,
    FlowControl,
    Instruction,
    InstructionInfoFactory,
    Mnemonic,
    OpAccess,
    OpKind,
    RegisterExt,
)

from migrated.ptrace.code_pages import JUMP, JUMP_BYTES, relative

_SETTLING_BYTES: Final = 128
"""Decoding that begins inside an instruction meets the true boundaries again after a few instructions."""
_READS: Final = (OpAccess.NONE, OpAccess.READ, OpAccess.COND_READ, OpAccess.NO_MEM_ACCESS)
_LEA_R11, _PUSH_R11 = b"\x4c\x8d\x1d", b"\x41\x53"
_DISTANCE: Final = struct.Struct("=i")
_ORIGIN: Final = 1 << 40
"""Where code is decoded for a copy, so that no address in it is negative."""
_facts: Final = InstructionInfoFactory()


def decode_around(text: bytes, at: int, reach_bytes: int) -> list[Instruction]:
    """The instructions of `text` at least `reach_bytes` before and after the offset `at`.  Addresses are offsets."""
    start = max(0, at - reach_bytes - _SETTLING_BYTES)
    return list(Decoder(64, text[start : at + reach_bytes], ip=start))


def written_registers(instruction: Instruction) -> set[int]:
    """The registers, at their full width, that it may change."""
    used = _facts.info(instruction).used_registers()
    return {RegisterExt.full_register(one.register) for one in used if one.access not in _READS}


def is_plain(instruction: Instruction) -> bool:
    """Whether execution always goes on with the next instruction, and with no other in between."""
    return instruction.flow_control == FlowControl.NEXT


def jump_targets(instructions: Iterable[Instruction]) -> set[int]:
    """The addresses to which these instructions jump or branch directly."""
    return {one.near_branch_target for one in instructions if one.op0_kind == OpKind.NEAR_BRANCH64}


def relocate(code: bytes, address: int, to: int) -> bytes:
    """Whole instructions from `address`, changed to do the same at `to`.  A branch to their end leads to the copy's.

    A call returns to the original, for which the library has unwind tables.  The size does not depend on the addresses.
    Raises ValueError for an instruction that cannot be moved.
    """
    places = _copy(code, address, to, {})[1]
    return _copy(code, address, to, places)[0]


def _copy(code: bytes, address: int, to: int, places: dict[int, int]) -> tuple[bytes, dict[int, int]]:
    """Returns the copy, and the new address of each instruction.  Branches within it lead to `places`."""
    decoder, copy, found = Decoder(64, code, ip=_ORIGIN + address), b"", {}
    for one in decoder:
        start, end, at = one.ip - _ORIGIN, one.next_ip - _ORIGIN, to + len(copy)
        original, target = bytearray(code[start - address : end - address]), one.near_branch_target - _ORIGIN
        found[start] = at
        if one.is_jcc_short_or_near:
            condition = original[-2 if one.is_jcc_short else -5] & 0xF
            copy += relative(bytes((0x0F, 0x80 | condition)), at, places.get(target, target))
        elif one.is_jmp_short_or_near:
            copy += relative(JUMP, at, places.get(target, target))
        elif one.is_call_near and start - address >= JUMP_BYTES:
            copy += relative(JUMP, at, start)
        elif one.is_call_near:  # the jump to the copy overwrites it
            copy += (push := relative(_LEA_R11, at, end) + _PUSH_R11) + relative(JUMP, at + len(push), target)
        elif is_plain(one) or one.mnemonic in (Mnemonic.RET, Mnemonic.SYSCALL):
            if one.is_ip_rel_memory_operand:
                distance = one.ip_rel_memory_address - _ORIGIN - at - one.len
                _DISTANCE.pack_into(original, decoder.get_constant_offsets(one).displacement_offset, distance)
            copy += original
        else:
            raise ValueError(f"it has the instruction {original.hex()}, which cannot be moved")
    return copy, found | {address + len(code): to + len(copy)}


def relocate_prologue(function: bytes, address: int, to: int) -> tuple[int, bytes]:
    """Build the code for address `to` that begins the `function` at `address`, and then continues it in place.

    Returns the number of bytes that are no longer needed at `address`, at least JUMP_BYTES, and that code.
    Raises ValueError.
    """
    instructions = list(Decoder(64, function))
    length = next((one.next_ip for one in instructions if one.next_ip >= JUMP_BYTES), 0)
    if not length:
        raise ValueError("a function is too short")
    if any(0 < target < length for target in jump_targets(instructions)):
        raise ValueError("a branch leads into its first instructions")
    code = relocate(function[:length], address, to)
    return length, code + relative(JUMP, to + len(code), address + length)
