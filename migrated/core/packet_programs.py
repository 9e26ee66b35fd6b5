"""Tells a BPF program that only counts packets, as for systemd's IPAccounting=, from a filter.  Pure.

Source: Documentation/bpf/standardization/instruction-set.rst of Linux.
"""

import struct
from typing import Final

_INSTRUCTION: Final = struct.Struct("<BBhi")
_CLASS, _DESTINATION = 0x07, 0x0F
_STORES, _JUMPS = (2, 3), (5, 6)
_GOTO, _LONG_GOTO, _IF_EQUAL, _CALL, _EXIT = 0x05, 0x06, 0x15, 0x85, 0x95
_SET, _ATOMIC = (0xB4, 0xB7), (0xC3, 0xDB)
_RESULT, _STACK = 0, 10
_TAIL_CALL: Final = 12


def passes_every_packet(code: bytes) -> bool:
    """Whether a program of the type cgroup_skb certainly leaves each packet unmarked, and returns 1 for it.

    `code`: its instructions after the kernel's verifier, which has removed those that cannot be reached.
    """
    instructions = list(_INSTRUCTION.iter_unpack(code))
    waiting, seen = {(0, False)}, set()
    while waiting:
        seen.add(state := waiting.pop())
        at, has_set_1 = state
        if not 0 <= at < len(instructions):
            return False
        opcode, registers, offset, constant = instructions[at]
        destination = registers & _DESTINATION
        may_mark = opcode & _CLASS in _STORES and destination != _STACK and opcode not in _ATOMIC
        if may_mark or (opcode == _EXIT and not has_set_1) or (opcode, constant) == (_CALL, _TAIL_CALL):
            return False
        if opcode == _CALL or opcode & _CLASS not in _JUMPS:
            steps, has_set_1 = [0], opcode in _SET and (destination, constant) == (_RESULT, 1)
        elif has_set_1 and (opcode, destination, constant) == (_IF_EQUAL, _RESULT, 0):
            steps = [0]
        else:
            steps = {_EXIT: [], _GOTO: [offset], _LONG_GOTO: [constant]}.get(opcode, [0, offset])
        waiting |= {(at + 1 + step, has_set_1) for step in steps} - seen
    return True
