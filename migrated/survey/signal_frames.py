"""Detects threads that are inside a signal handler, so that a move can wait for its return.  Only reads.

The registers of the interrupted code are in a frame on the stack, where no move adapts them.  They may point into the
vdso, whose code and data differ between nodes, and the layout of the vector registers differs between processors.

An old frame can survive in a variable that was never initialised.  So a frame counts only while the thread blocks a
signal that it did not block before, as it does in any handler without SA_NODEFER.
Source: struct sigcontext in arch/x86/include/uapi/asm/sigcontext.h of Linux.
"""

import contextlib
import os
import re
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.linux.procfs import status_field
from migrated.probe.maps import Mapping, read_layout, read_threads
from migrated.probe.status import read_syscall
from migrated.ptrace.vdso import vdso_ranges
from omprotocol.reason import NO_REASON, Reason

_FRAME: Final = re.compile(rb"\x33\0\0\0\0\0\x2b\0.{16}(.{8}).{8}(.{8})", re.DOTALL)
"""The fields cs, gs, fs and ss, which are the same for all 64-bit code; err and trapno; oldmask; cr2; and fpstate."""
_RIP_BEFORE_CS_BYTES: Final = 16
_SEARCHED_BYTES: Final = 32 << 10


class SignalFrame(NamedTuple):
    """The address and signal mask with which interrupted code goes on, and the address of its vector registers."""

    address: int
    mask: int
    registers_at: int


def is_in_handler(pids: Iterable[int]) -> bool:
    """Whether a thread of the frozen processes is inside a signal handler, or may be."""
    return any(map(_interrupted_addresses, pids))


def handler_reason(pids: Iterable[int], *, converts_registers: bool) -> Reason:
    """Why a handler of the frozen processes must return before a move; empty if none must.

    `converts_registers`: the two processors differ in the layout of their vector registers.
    """
    for pid in pids:
        with contextlib.suppress(ProcessGone, OSError):  # it has ended
            for address in _interrupted_addresses(pid):
                if converts_registers or any(start <= address < end for start, end in vdso_ranges(pid)):
                    return Why.IN_HANDLER()
    return NO_REASON


def _interrupted_addresses(pid: int) -> list[int]:
    """Where each handler of the process will return to.  0 stands for a thread that cannot be examined yet."""
    found: list[int] = []
    with contextlib.suppress(ProcessGone, OSError):  # it has ended
        masks = {tid: mask for tid in read_threads(pid) if (mask := int(status_field(tid, "SigBlk"), 16))}
        mappings = read_layout(pid) if masks else []
        for tid, mask in masks.items():
            found += _frames_of(tid, mask, mappings)
    return found


def _frames_of(tid: int, mask: int, mappings: list[Mapping]) -> Iterator[int]:
    if (state := read_syscall(tid)).is_running:  # it has only just been frozen
        yield 0
        return
    yield from (frame.address for frame in frames_above(tid, state.stack_pointer, mappings) if mask & ~frame.mask)


def frames_above(tid: int, top: int, mappings: list[Mapping]) -> Iterator[SignalFrame]:
    """What looks like a signal frame on the stack of a thread, innermost first.  Raises OSError."""
    end = next((one.end for one in mappings if one.start <= top < one.end), top)
    with open(f"/proc/{tid}/mem", "rb", buffering=0) as memory:
        stack = os.pread(memory.fileno(), min(end - top, _SEARCHED_BYTES), top)
    for frame in _FRAME.finditer(stack, _RIP_BEFORE_CS_BYTES):
        (address,) = struct.unpack_from("Q", stack, frame.start() - _RIP_BEFORE_CS_BYTES)
        yield SignalFrame(address, *struct.unpack("QQ", frame[1] + frame[2]))
