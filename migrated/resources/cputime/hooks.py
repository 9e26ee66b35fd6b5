"""Redirects a process's queries for CPU time through the code of amend.c.

The process gets one page of code and space for its account.  In its private copy of the GNU C library, the instruction
after the system calls getrusage, times and wait4 becomes a jump to that page.  The library's pointer to the vDSO's
clock_gettime is redirected too.  Exactly one whole instruction is replaced, so a thread may be stopped anywhere, even
inside one of these calls.  No file changes.  The patch is ordinary memory: it moves with the process and disappears at
the next execve(2).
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
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.code_pages import CALL, JUMP, address_near, find_page, map_pages, relative
from migrated.ptrace.tracee import SYSCALL_INSTRUCTION, Tracee
from migrated.ptrace.vdso import linked_vdso, read_vdso
from migrated.resources.cputime.amend import AFTER_CALL_OFFSET, CODE, GET_CLOCK_OFFSET

Read = Callable[[int, int], bytes]
"""Reads a process's memory: (address, size) -> bytes."""

ACCOUNT_BYTES: Final = 16 * PAGE_BYTES
_SIZE_BYTES: Final = PAGE_BYTES + ACCOUNT_BYTES
_MARK: Final = b"\x0f\x0bomCPU1"  # the digit is the version of the account's layout
_CHECK: Final = bytes.fromhex("483d00f0ffff")  # cmp rax, -4096: what the library does after a system call
_PATTERNS: Final = {
    call: struct.pack("=BI", 0xB8, call) + SYSCALL_INSTRUCTION + _CHECK  # mov eax, call
    for call in (Call.GETRUSAGE, Call.TIMES, Call.WAIT4)
}
_LIBRARY: Final = re.compile(r"/libc(\.so\.6|-2\.\d+\.so)( \(deleted\))?$")
_LOADER: Final = re.compile(r"/ld(-linux-x86-64\.so\.2|-2\.\d+\.so)( \(deleted\))?$")
_SEARCHED_BYTES: Final = 16 << 20
"""Larger mappings, as of a big static program, are not searched: the process is stopped during the search."""
_SITES_MAX: Final = 32


def find_account(mappings: list[Mapping], read: Read) -> int | None:
    """The address of the process's account, or None if it has not been hooked.  Raises OSError."""
    page = find_page(mappings, read, _MARK)
    return None if page is None else page + PAGE_BYTES


def install_hooks(tracee: Tracee, mappings: list[Mapping]) -> int | None:
    """Install the hooks and return the account's address, or None for a program without the GNU C library.

    All threads must be ptrace-stopped, and `tracee.prepare` not yet called.  Raises OSError or ProcessGone; the process
    can keep running after a partial installation.
    """
    code = _code(mappings)
    if code is None or not tracee.is_64_bit or not (sites := _sites(code, tracee.read)):
        return None
    vdso_address, vdso = linked_vdso(tracee.tid, mappings)
    clock = struct.pack("=Q", vdso_address + clock_offset(vdso))
    page = address_near(mappings, code, _SIZE_BYTES)
    try:
        tracee.prepare()
        map_pages(tracee, page, _SIZE_BYTES)
    finally:
        tracee.put_back()
    content = _MARK + clock + CODE
    changes = dict.fromkeys(_pointers(mappings, tracee.read, clock), struct.pack("=Q", page + GET_CLOCK_OFFSET))
    for site, number in sites:
        changes[site] = relative(JUMP, site, page + len(content)).ljust(len(_CHECK), b"\xcc")
        content += _trampoline(page + len(content), number, page + AFTER_CALL_OFFSET, site + len(_CHECK))
    tracee.write(page, content)
    for address, data in changes.items():
        tracee.write(address, data)
    return page + PAGE_BYTES


def _parts(mappings: list[Mapping], name: re.Pattern[str]) -> list[Mapping]:
    """The private mappings of the shared object `name`, or else of the program, which may be statically linked."""
    files = [one for one in mappings if one.is_file and not one.is_shared and one.end - one.start <= _SEARCHED_BYTES]
    program = next((one.name for one in files if one.flags == "r-xp"), "")
    return [one for one in files if name.search(one.name)] or [one for one in files if one.name == program]


def _code(mappings: list[Mapping]) -> Mapping | None:
    return next((one for one in _parts(mappings, _LIBRARY) if one.flags == "r-xp"), None)


def _sites(code: Mapping, read: Read) -> list[tuple[int, Call]]:
    """The addresses at which the C library checks the result of a hooked system call, each with that call.

    The library is usually the same as this process's, which saves the search.
    """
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
    """The code size of this process's C library, and the offsets of the hooked calls in it.  Takes a few ms, once."""
    code = _code(read_layout(os.getpid()))
    return (0, []) if code is None else (code.end - code.start, _search(code, ctypes.string_at))


def _pointers(mappings: list[Mapping], read: Read, value: bytes) -> list[int]:
    """The aligned addresses that hold `value` in the loader's last read-only mapping (RELRO)."""
    found = []
    for one in [part for part in _parts(mappings, _LOADER) if part.flags == "r--p"][-1:]:
        content, at = read(one.start, one.end - one.start), -1
        while (at := content.find(value, at + 1)) >= 0:
            if at % len(value) == 0:
                found.append(one.start + at)
    return found


def _trampoline(at: int, number: Call, amend: int, back: int) -> bytes:
    """A trampoline for address `at`: skip the red zone, call `amend`, run the replaced instruction, jump `back`."""
    code = bytes.fromhex("488d642480") + struct.pack("=BI", 0xB9, number)  # lea rsp, [rsp-128]; mov ecx, number
    code += relative(CALL, at + len(code), amend)
    code += bytes.fromhex("488da42480000000") + _CHECK  # lea rsp, [rsp+128]
    return code + relative(JUMP, at + len(code), back)


def clock_offset(vdso: bytes | None = None) -> int:
    """The offset of clock_gettime in `vdso`, by default this kernel's.  Raises OSError if the symbol is missing."""
    offset = entry_points(read_vdso(os.getpid(), read_layout(os.getpid())) if vdso is None else vdso).get(CLOCK_GETTIME)
    if offset is None:
        raise OSError(errno.ENOEXEC, "the vdso has no clock_gettime")
    return offset
