"""A few instructions that have a stopped thread do the rest of a call, and return as if it had been one.

They lie in a page of their own in the process and move with it.  What ends the rest early, say a handler, ends the call
with what was done by then, as it would have done before.  A place is never used twice: a handler that is running may
return to it.  Source: System V ABI for x86-64, A.2.1: a system call changes rax, rcx and r11 only.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from migrated.core.x86 import ERESTARTNOHAND, PAGE_BYTES, WORD, Call, Registers
from migrated.probe.maps import read_mappings
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee

Part = tuple[int, int]
"""Address and length of memory that a call was given."""

WRITEV: Final = 20
SENDMSG: Final = 46
IOV: Final = struct.Struct("=QQ")
MESSAGE_IOV_OFFSET: Final = 16
"""Where struct msghdr has its parts."""

_MAGIC: Final = b"\x0f\x0bomRest"  # begins with an instruction that ends who comes here by mistake
_HEADER: Final = struct.Struct("=8sQ")  # _MAGIC, and the offset of the next free place
_CODE: Final = bytes.fromhex(
    "0f05"  # syscall
    "4885c0 7902 31c0"  # if it has failed: xor eax, eax
    "4803051a000000"  # add rax, [done]
    "488b351b000000"  # mov rsi, [second]
    "488b151c000000"  # mov rdx, [third]
    "ff251e000000"  # jmp [back]
    "0f0b 0f0b 0f0b"
)
_DATA: Final = struct.Struct("=QQQQ")  # done, second, third, back
_MESSAGE: Final = struct.Struct("=QQQQQQQ")  # struct msghdr
_PROTECTION, _PRIVATE_ANONYMOUS = 5, 0x22


def continue_call(tracee: Tracee, registers: Registers, rest: Sequence[Part]) -> None:
    """Change the registers of a prepared thread, whose call has come back after a part, so that it does the `rest`.

    With too many parts for a page nothing is changed.  Raises OSError, ProcessGone.
    """
    number = registers.orig_rax
    needed = len(_CODE) + _DATA.size + _MESSAGE.size + IOV.size * len(rest)
    if needed > PAGE_BYTES - _HEADER.size:
        return
    page, used = _place(tracee, needed)
    at = page + used
    message = at + len(_CODE) + _DATA.size
    parts = message + _MESSAGE.size
    data = _DATA.pack(registers.rax, registers.rsi, registers.rdx, registers.rip)
    tracee.write(
        at,
        _CODE + data + _MESSAGE.pack(0, 0, parts, len(rest), 0, 0, 0) + b"".join(IOV.pack(*part) for part in rest),
    )
    tracee.write(page, _HEADER.pack(_MAGIC, used + -(-needed // IOV.size) * IOV.size))
    # As one that a stop has interrupted: the kernel begins it, unless a handler comes first, which ends it.
    registers.rip, registers.rax = at + len(SYSCALL_INSTRUCTION), WORD + 1 - ERESTARTNOHAND
    if number == WRITEV:
        registers.rsi, registers.rdx = parts, len(rest)
    elif number == SENDMSG:
        registers.rsi = message
    else:
        registers.rsi, registers.rdx = rest[0]


def _place(tracee: Tracee, needed: int) -> tuple[int, int]:
    """A page with so much room, and where in it."""
    for mapping in read_mappings(tracee.tid):
        if mapping.flags == "r-xp" and not mapping.name and mapping.end - mapping.start == PAGE_BYTES:
            magic, used = _HEADER.unpack(tracee.read(mapping.start, _HEADER.size))
            if magic == _MAGIC and used + needed <= PAGE_BYTES:
                return mapping.start, used
    return tracee.call(Call.MMAP, 0, PAGE_BYTES, _PROTECTION, _PRIVATE_ANONYMOUS, WORD, 0), _HEADER.size
