"""Finds the two common sites through which glibc, since 2.41, makes the calls of all cancellation points.  Pure.

__internal_syscall_cancel either calls __syscall_cancel_arch, or has a `syscall` of its own for a thread that cannot be
cancelled.  It has no symbol, and is written in C.  So it is found as the caller of the other function, and its sites by
following its branches and its registers.  Source: nptl/cancellation.c and x86_64/syscall_cancel.S of glibc.
"""

import re
import struct
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from iced_x86 import Code, FlowControl, Instruction, Mnemonic, OpKind, Register

from migrated.patcher.instructions import decode_around, is_plain, relocate, written_registers
from migrated.patcher.sites import ANY_NUMBER, Site
from migrated.ptrace.code_pages import JUMP_BYTES

_CANCELLABLE_CALL: Final = bytes.fromhex("4c8b4c2410 4c895c2408 0f05 c3")
"""The end of __syscall_cancel_arch.  It leaves the call's arguments in their registers, but not its number."""
_FUNCTION_BYTES: Final = 64
"""Its entry is at most this far before that."""
_NEAR_CALL: Final = re.compile(rb"\xe8(?=(...[\0\xff]))", re.DOTALL)
_REACH_BYTES: Final = 256
_GOES_ON: Final = (FlowControl.NEXT, FlowControl.CONDITIONAL_BRANCH, FlowControl.CALL, FlowControl.INDIRECT_CALL)
_LOAD_RAX: Final = {Register.RSP: b"\x48\x8b\x84\x24", Register.RBP: b"\x48\x8b\x85"}
"""mov rax, [that register + a distance of 32 bits]."""


def has_common_cancellation(text: bytes) -> bool:
    """Whether the machine code `text` has __syscall_cancel_arch."""
    return _CANCELLABLE_CALL in text


def cancellation_sites(text: bytes) -> list[Site]:
    """Both sites of every caller of __syscall_cancel_arch.  Raises ValueError if one is not understood."""
    sites = set()
    for end in (found.start() for found in re.finditer(re.escape(_CANCELLABLE_CALL), text)):
        for found in _NEAR_CALL.finditer(text):
            if 0 < end - found.end(1) - int.from_bytes(found[1], "little", signed=True) <= _FUNCTION_BYTES:
                caller = _Caller(text, found.start())
                if caller.calls_code_before(end):
                    sites |= {caller.site_after_call(), *caller.own_sites()}
    if not sites:
        raise ValueError("nothing calls __syscall_cancel_arch")
    return sorted(sites)


class _Caller:
    """The code around the call at the offset `at`."""

    def __init__(self, text: bytes, at: int) -> None:
        self._text, self._at = text, at
        self._code = {one.ip: one for one in decode_around(text, at, _REACH_BYTES)}
        self._sources: defaultdict[int, list[int]] = defaultdict(list)
        """For each instruction, those that can run just before it."""
        for one in self._code.values():
            is_padding = one.mnemonic == Mnemonic.NOP and not self._sources[one.ip]
            if one.flow_control in _GOES_ON and not is_padding and not self._never_returns(one):
                self._sources[one.next_ip].append(one.ip)
            if one.op0_kind == OpKind.NEAR_BRANCH64 and not one.is_call_near:
                self._sources[one.near_branch_target].append(one.ip)

    def calls_code_before(self, end: int) -> bool:
        """Whether it is a call indeed, of a function that runs on to the offset `end`."""
        if self._at not in self._code:
            return False
        entry = self._code[self._at].near_branch_target
        body = [one for one in decode_around(self._text, entry, _FUNCTION_BYTES) if entry <= one.ip < end]
        return all(one.flow_control in _GOES_ON for one in body)

    def site_after_call(self) -> Site:
        """The number is the call's second argument.  It must come from the stack, where it still is afterwards."""
        after, popped_bytes = self._room_after_call()
        holder, changed, pushed_bytes = Register.RSI, set[int](), -popped_bytes
        for one in self._leading_to(self._at):
            if holder in (written := written_registers(one)):
                if one.code in (Code.MOV_R64_RM64, Code.MOV_RM64_R64) and one.op1_kind == OpKind.REGISTER:
                    holder = one.op1_register
                elif one.code == Code.MOV_R64_RM64 and not one.memory_index and not one.segment_prefix:
                    if (base := one.memory_base) not in _LOAD_RAX.keys() - changed:
                        break
                    distance = (one.memory_displacement + pushed_bytes * (base == Register.RSP)) & 0xFFFF_FFFF
                    load = _LOAD_RAX[base] + struct.pack("=I", distance)
                    return Site(after.ip, ANY_NUMBER, b"", self._text[after.ip : after.next_ip], load)
                else:
                    break
            if one.mnemonic == Mnemonic.PUSH:
                pushed_bytes -= one.stack_pointer_increment
            elif one.code == Code.SUB_RM64_IMM8 and one.op0_register == Register.RSP:
                pushed_bytes += one.immediate8to64
            else:
                changed |= written
        raise ValueError("the number of a cancellable call is not on the stack")

    def own_sites(self) -> list[Site]:
        """One for each `syscall` in the same function."""
        function = self._before(self._at)
        calls = [one for one in self._code.values() if one.mnemonic == Mnemonic.SYSCALL]
        if not (sites := [self._site_of(one) for one in calls if function & self._before(one.ip)]):
            raise ValueError("the caller of __syscall_cancel_arch has no system call of its own")
        return sites

    def _room_after_call(self) -> tuple[Instruction, int]:
        """The first instruction with room for a jump, and by how much the stack has shrunk before it.

        Until then the result and the arguments must stay in their registers, and rcx, r11 and the flags hold nothing.
        """
        one, popped_bytes = self._code[self._at], 0
        while self._sources[one.next_ip] == [one.ip] and one.next_ip in self._code:
            if is_plain(one := self._code[one.next_ip]) and one.len >= JUMP_BYTES:
                return one, popped_bytes
            if one.code == Code.POP_R64 and one.op0_register in (Register.RCX, Register.R11):
                popped_bytes += one.stack_pointer_increment
            elif one.code == Code.ADD_RM64_IMM8 and one.op0_register == Register.RSP:
                popped_bytes += one.immediate8to64
            else:
                break
        raise ValueError("there is no room for a jump after the call of __syscall_cancel_arch")

    def _site_of(self, call: Instruction) -> Site:
        """It begins at the last instruction that has room for a jump, and through which every way to `call` leads."""
        for start in sorted(self._before(call.ip), reverse=True):
            ways = self._before(call.ip, start) - {start}
            is_closed = all(start < one <= call.ip and self._sources[one] for one in ways)
            if is_closed and self._code[start].len >= JUMP_BYTES:
                relocate(self._text[start : call.ip], start, start)
                return Site(start, ANY_NUMBER, self._text[start : call.next_ip], b"")
        raise ValueError("there is no room for a jump before a call that cannot be cancelled")

    def _before(self, end: int, start: int = -1) -> set[int]:
        """The instructions on all ways to the one at `end`, but not before `start`."""
        found, fresh = set[int](), {end}
        while fresh:
            found |= fresh
            fresh = {source for one in fresh - {start} for source in self._sources[one]} - found
        return found

    def _leading_to(self, at: int) -> Iterator[Instruction]:
        """The instructions before the one at `at`, last first, as long as there is only one way, and no call on it."""
        for _ in self._code:
            sources = [self._code[source] for source in self._sources[at]]
            if len(sources) != 1 or sources[0].flow_control == FlowControl.CALL:
                return
            yield sources[0]
            at = sources[0].ip

    def _never_returns(self, one: Instruction) -> bool:
        """The only other call of the function ends the thread.  Whatever follows it has another way to it, or none."""
        return one.is_call_near and one.ip != self._at
