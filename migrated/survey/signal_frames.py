"""Detects threads that are inside a signal handler, so that a move can wait for its return.  Only reads.

The registers of the interrupted code are in a frame on the stack, where no move adapts them.  They may point into the
vdso, whose code and data differ between nodes, and the layout of the vector registers differs between processors.

The frame of a handler that has returned can survive in a variable that was never initialised, and looks the same.  A
move to a host waits for every complete frame that would not fit there.  A return must not be put off for long by an
old one, so it also considers the thread's signal mask (guest/handler_frames.py).
Source: struct sigcontext in arch/x86/include/uapi/asm/sigcontext.h of Linux.
"""

import contextlib
import functools
import os
import re
import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.core.xsave import is_whole_frame
from migrated.linux.procfs import status_field
from migrated.probe.maps import Mapping, read_layout, read_threads
from migrated.probe.status import read_syscall
from migrated.probe.thread_activity import until_asleep
from migrated.ptrace.vdso import vdso_ranges
from omprotocol.reason import NO_REASON, Reason

_FRAME: Final = re.compile(rb"\x33\0\0\0\0\0\x2b\0.{16}(.{8}).{8}(.{8})", re.DOTALL)
"""The fields cs, gs, fs and ss, which are the same for all 64-bit code; err and trapno; oldmask; cr2; and fpstate."""
_CONTEXT: Final = struct.Struct("=Q8xQ120xQQ8x")
"""What precedes them: the address and size of the alternate stack, the general registers, rsp, rip and the flags."""
_FRAME_BYTES: Final = 1 << 14
"""More than a frame takes with all its registers."""
_SEARCHED_BYTES: Final = 1 << 20
"""A stack can be a part of a large heap, as in Go."""


class SignalFrame(NamedTuple):
    """The address and signal mask with which interrupted code goes on, and the address of its vector registers."""

    address: int
    mask: int
    registers_at: int


def is_in_handler(pids: Iterable[int]) -> bool:
    """Whether a thread of the frozen processes has a frame, and has blocked a signal since, as most handlers do."""
    return any(_interrupted_addresses(pid, only_blocking=True) for pid in pids)


def handler_reason(pids: Iterable[int], *, converts_registers: bool) -> Reason:
    """Why a handler of the frozen processes must return before a move; empty if none must.

    `converts_registers`: the two processors differ in the layout of their vector registers.
    """
    for pid in pids:
        with contextlib.suppress(ProcessGone, OSError):  # it has ended
            for address in _interrupted_addresses(pid):
                if converts_registers or not address or any(start <= address < end for start, end in vdso_ranges(pid)):
                    return Why.IN_HANDLER()
    return NO_REASON


def _interrupted_addresses(pid: int, *, only_blocking: bool = False) -> list[int]:
    """Where each handler of the process will return to.  0 stands for a thread that cannot be examined yet."""
    found: list[int] = []
    with contextlib.suppress(ProcessGone, OSError):  # it has ended
        mappings = functools.cache(read_layout)
        for tid in read_threads(pid):
            if only_blocking and not (mask := int(status_field(tid, "SigBlk"), 16)):
                continue
            until_asleep([tid])
            if (state := read_syscall(tid)).is_running:
                return [0]
            frames = frames_above(tid, state.stack_pointer, mappings(pid))
            found += [frame.address for frame in frames if not only_blocking or mask & ~frame.mask]
    return found


def frames_above(tid: int, top: int, mappings: list[Mapping]) -> Iterator[SignalFrame]:
    """The complete signal frames on the stacks of a thread, innermost first.  Raises OSError."""
    for frame, interrupted_top in _frames_on_stack(tid, top, mappings):
        yield frame
        if interrupted_top:
            yield from (outer for outer, _ in _frames_on_stack(tid, interrupted_top, mappings))
            return


def _frames_on_stack(tid: int, top: int, mappings: list[Mapping]) -> Iterator[tuple[SignalFrame, int]]:
    """Each frame, and for the last one of an alternate stack the pointer into the interrupted stack, otherwise 0."""
    end = next((one.end for one in mappings if one.start <= top < one.end), top)
    with open(f"/proc/{tid}/mem", "rb", buffering=0) as memory:
        stack = os.pread(memory.fileno(), min(end - top, _SEARCHED_BYTES), top)
    for found in _FRAME.finditer(stack, _CONTEXT.size):
        alternate, size, pointer, address = _CONTEXT.unpack_from(stack, found.start() - _CONTEXT.size)
        frame = SignalFrame(address, *struct.unpack("QQ", found[1] + found[2]))
        at = frame.registers_at - top
        if 0 < at - found.start() < _FRAME_BYTES and is_whole_frame(stack[at : at + _FRAME_BYTES]):
            if 0 < pointer - frame.registers_at < _FRAME_BYTES:
                yield frame, 0
            elif alternate <= top < frame.registers_at < alternate + size:
                yield frame, pointer
