"""A trampoline that makes a thread finish a partial transfer and return the total, as if from one system call.

The code is placed in a separate page of the process and migrates with it. If the remainder is interrupted, for example
by a signal handler, the call returns the count so far, as the original call would. A slot is never reused, because a
running handler may still return to it. Source: System V ABI for x86-64, A.2.1: a system call changes only rax, rcx and
r11.
"""

import struct
from collections.abc import Sequence
from typing import Final

from migrated.core.x86 import ERESTARTNOHAND, PAGE_BYTES, WORD, Call, Registers
from migrated.probe.maps import read_mappings
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee

BufferPart = tuple[int, int]
"""Address and length of a buffer passed to a system call."""

WRITEV: Final = 20
SENDMSG: Final = 46
IOV: Final = struct.Struct("=QQ")
MESSAGE_IOV_OFFSET: Final = 16
"""Offset of `msg_iov` in struct msghdr."""

_MAGIC: Final = b"\x0f\x0bomRest"  # starts with ud2, so a stray jump here faults
_HEADER: Final = struct.Struct("=8sQ")  # _MAGIC, and the offset of the next free slot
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


def continue_call(tracee: Tracee, registers: Registers, rest: Sequence[BufferPart]) -> None:
    """Point a prepared thread, whose call returned a short count, at a trampoline that transfers `rest`.

    Changes `registers` in place. Does nothing if the list of buffers does not fit in a page. Raises OSError,
    ProcessGone.
    """
    number = registers.orig_rax
    needed = len(_CODE) + _DATA.size + _MESSAGE.size + IOV.size * len(rest)
    if needed > PAGE_BYTES - _HEADER.size:
        return
    page, used = _find_slot(tracee, needed)
    at = page + used
    message = at + len(_CODE) + _DATA.size
    parts = message + _MESSAGE.size
    data = _DATA.pack(registers.rax, registers.rsi, registers.rdx, registers.rip)
    tracee.write(
        at,
        _CODE + data + _MESSAGE.pack(0, 0, parts, len(rest), 0, 0, 0) + b"".join(IOV.pack(*part) for part in rest),
    )
    tracee.write(page, _HEADER.pack(_MAGIC, used + -(-needed // IOV.size) * IOV.size))
    # Make it look like an interrupted call: the kernel restarts it, unless a signal handler runs first and ends it.
    registers.rip, registers.rax = at + len(SYSCALL_INSTRUCTION), WORD + 1 - ERESTARTNOHAND
    if number == WRITEV:
        registers.rsi, registers.rdx = parts, len(rest)
    elif number == SENDMSG:
        registers.rsi = message
    else:
        registers.rsi, registers.rdx = rest[0]


def _find_slot(tracee: Tracee, needed: int) -> tuple[int, int]:
    """Find or map a trampoline page with `needed` free bytes; return its address and the offset of the free slot."""
    for mapping in read_mappings(tracee.tid):
        if mapping.flags == "r-xp" and not mapping.name and mapping.end - mapping.start == PAGE_BYTES:
            magic, used = _HEADER.unpack(tracee.read(mapping.start, _HEADER.size))
            if magic == _MAGIC and used + needed <= PAGE_BYTES:
                return mapping.start, used
    return tracee.call(Call.MMAP, 0, PAGE_BYTES, _PROTECTION, _PRIVATE_ANONYMOUS, WORD, 0), _HEADER.size
