"""Leading a process's questions for CPU time through amend.c.

The process gets one page of code and room for its account.  In its own copy of the GNU C library the instruction after
the system calls getrusage, times and wait4 becomes a jump to that page, and so does the library's pointer to the vdso's
clock_gettime.  One whole instruction is exchanged for another, so a thread may stand anywhere, also in one of these
calls.  No file is changed.  All of it is ordinary memory: it moves with the process, and ends with its next execve(2).
"""

from __future__ import annotations

import ctypes
import errno
import functools
import os
import re
import struct
from collections.abc import Callable
from typing import Final

from migrated.core.vdso_image import CLOCK_GETTIME, entry_points
from migrated.core.x86 import PAGE_BYTES, WORD, Call
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee
from migrated.ptrace.vdso import linked_vdso, read_vdso
from migrated.resources.cputime.amend import AFTER_CALL_OFFSET, CODE, GET_CLOCK_OFFSET

Read = Callable[[int, int], bytes]
"""So many bytes (second) at an address (first) of a process."""

ACCOUNT_BYTES: Final = 16 * PAGE_BYTES
_SIZE_BYTES: Final = PAGE_BYTES + ACCOUNT_BYTES
_MARK: Final = b"\x0f\x0bomCPU1"  # the digit names the layout of the account
_CHECK: Final = bytes.fromhex("483d00f0ffff")  # cmp rax, -4096: what the library does after a system call
_PATTERNS: Final = {
    call: struct.pack("=BI", 0xB8, call) + SYSCALL_INSTRUCTION + _CHECK  # mov eax, call
    for call in (Call.GETRUSAGE, Call.TIMES, Call.WAIT4)
}
_LIBRARY: Final = re.compile(r"/libc(\.so\.6|-2\.\d+\.so)( \(deleted\))?$")
_LOADER: Final = re.compile(r"/ld(-linux-x86-64\.so\.2|-2\.\d+\.so)( \(deleted\))?$")
_SEARCHED_BYTES: Final = 16 << 20
"""A larger mapping of a statically linked program is not read: the process stands still meanwhile."""
_SITES_MAX: Final = 32
_REACH_BYTES: Final = 1 << 30
"""Half of what a jump can go."""
_READ_WRITE, _READ_EXECUTE = 3, 5
_ANONYMOUS_IF_FREE: Final = 0x100022  # MAP_FIXED_NOREPLACE | MAP_ANONYMOUS | MAP_PRIVATE


def find_account(mappings: list[Mapping], read: Read) -> int | None:
    """The address of the account of a process that has been hooked.  Raises OSError."""
    for one in mappings:
        is_page_of_code = one.flags == "r-xp" and not one.name and one.end - one.start == PAGE_BYTES
        if is_page_of_code and read(one.start, len(_MARK)) == _MARK:
            return one.end
    return None


def hook(tracee: Tracee, mappings: list[Mapping]) -> int | None:
    """Hook a process; returns the address of its account, None for a program without the GNU C library.

    All of its threads are held; `tracee` is not prepared.  Raises OSError, ProcessGone; it can go on whatever was done.
    """
    code = _code(mappings)
    if code is None or not tracee.is_64_bit or not (sites := _sites(code, tracee.read)):
        return None
    vdso_address, vdso = linked_vdso(tracee.tid, mappings)
    clock = struct.pack("=Q", vdso_address + clock_offset(vdso))
    page = _place(mappings, code)
    try:
        tracee.prepare()
        tracee.call(Call.MMAP, page, _SIZE_BYTES, _READ_WRITE, _ANONYMOUS_IF_FREE, WORD, 0)
        tracee.call(Call.MPROTECT, page, PAGE_BYTES, _READ_EXECUTE)
    finally:
        tracee.put_back()
    content = _MARK + clock + CODE
    changes = dict.fromkeys(_pointers(mappings, tracee.read, clock), struct.pack("=Q", page + GET_CLOCK_OFFSET))
    for site, number in sites:
        changes[site] = _relative(b"\xe9", site, page + len(content)).ljust(len(_CHECK), b"\xcc")
        content += _detour(page + len(content), number, page + AFTER_CALL_OFFSET, site + len(_CHECK))
    tracee.write(page, content)
    for address, data in changes.items():
        tracee.write(address, data)
    return page + PAGE_BYTES


def _parts(mappings: list[Mapping], name: re.Pattern[str]) -> list[Mapping]:
    """The private mappings of this shared object; without one those of the program, which may have it linked in."""
    files = [one for one in mappings if one.is_file and not one.is_shared and one.end - one.start <= _SEARCHED_BYTES]
    program = next((one.name for one in files if one.flags == "r-xp"), "")
    return [one for one in files if name.search(one.name)] or [one for one in files if one.name == program]


def _code(mappings: list[Mapping]) -> Mapping | None:
    return next((one for one in _parts(mappings, _LIBRARY) if one.flags == "r-xp"), None)


def _sites(code: Mapping, read: Read) -> list[tuple[int, Call]]:
    """Where the library checks the result of one of the calls, and of which.  Mostly it is the same as ours."""
    size, found = own_library()
    is_ours = code.end - code.start == size and all(
        read(code.start + at, len(_PATTERNS[number])) == _PATTERNS[number] for at, number in found
    )
    found = found if is_ours else _search(code, read)
    return [(code.start + at + len(_PATTERNS[number]) - len(_CHECK), number) for at, number in found]


def _search(code: Mapping, read: Read) -> list[tuple[int, Call]]:
    text = read(code.start, code.end - code.start)
    found = [(match.start(), call) for call, one in _PATTERNS.items() for match in re.finditer(re.escape(one), text)]
    return found[:_SITES_MAX]


@functools.cache
def own_library() -> tuple[int, list[tuple[int, Call]]]:
    """The size of the code of this process's C library, and the offsets of the calls in it.  Takes some ms, once."""
    code = _code(read_layout(os.getpid()))
    return (0, []) if code is None else (code.end - code.start, _search(code, ctypes.string_at))


def _pointers(mappings: list[Mapping], read: Read, value: bytes) -> list[int]:
    """Where the loader has put `value` into what it has made read-only afterwards (RELRO), its last such mapping."""
    found = []
    for one in [part for part in _parts(mappings, _LOADER) if part.flags == "r--p"][-1:]:
        content, at = read(one.start, one.end - one.start), -1
        while (at := content.find(value, at + 1)) >= 0:
            if at % len(value) == 0:
                found.append(one.start + at)
    return found


def _place(mappings: list[Mapping], code: Mapping) -> int:
    """Near the `code` and never in a hole that the program has made: below a program at a fixed address, else above
    the libraries, from where the kernel gives out addresses downwards.
    """
    if code.end < _REACH_BYTES:
        return mappings[0].start - PAGE_BYTES - _SIZE_BYTES
    limit = min([code.start + _REACH_BYTES, *(one.start for one in mappings if one.name == "[stack]")])
    return max([code.end, *(one.end for one in mappings if one.end < limit)]) + PAGE_BYTES


def _detour(at: int, number: Call, amend: int, back: int) -> bytes:
    """Code for the address `at`: calls `amend` clear of the red zone, and does what the jump to it has replaced."""
    code = bytes.fromhex("488d642480") + struct.pack("=BI", 0xB9, number)  # lea rsp, [rsp-128]; mov ecx, number
    code += _relative(b"\xe8", at + len(code), amend)
    code += bytes.fromhex("488da42480000000") + _CHECK  # lea rsp, [rsp+128]
    return code + _relative(b"\xe9", at + len(code), back)


def _relative(operation: bytes, at: int, target: int) -> bytes:
    """A call (e8) or jump (e9) for the address `at`."""
    return operation + struct.pack("=i", target - at - 5)


def clock_offset(vdso: bytes | None = None) -> int:
    """Where clock_gettime is in this vdso, by default in that of this kernel.  Raises OSError if it is none."""
    offset = entry_points(read_vdso(os.getpid(), read_layout(os.getpid())) if vdso is None else vdso).get(CLOCK_GETTIME)
    if offset is None:
        raise OSError(errno.ENOEXEC, "the vdso has no clock_gettime")
    return offset
