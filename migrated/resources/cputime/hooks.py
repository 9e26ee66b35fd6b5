"""Redirects a process's queries for CPU time through the code of amend.c.

The process gets one page of code and space for its account.  In its private copy of the GNU C library, the instruction
after the system calls getrusage, times and wait4 becomes a jump to that page.  The library's pointer to the vDSO's
clock_gettime is redirected too.  Exactly one whole instruction is replaced, so a thread may be stopped anywhere, even
inside one of these calls.  No file changes.  The patch is ordinary memory: it moves with the process and disappears at
the next execve(2).
"""

import ctypes
import errno
import os
import struct
from typing import Final

from migrated.core.vdso_image import CLOCK_GETTIME, entry_points
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.patcher.library import Read, library_code, relocated_constants
from migrated.patcher.sites import Site, find_sites, numbered_sites
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.code_pages import CALL, JUMP, address_near, find_page, map_pages, relative
from migrated.ptrace.tracee import Tracee
from migrated.ptrace.vdso import linked_vdso, read_vdso
from migrated.resources.cputime.amend import AFTER_CALL_OFFSET, CODE, GET_CLOCK_OFFSET

ACCOUNT_BYTES: Final = 16 * PAGE_BYTES
_SIZE_BYTES: Final = PAGE_BYTES + ACCOUNT_BYTES
_MARK: Final = b"\x0f\x0bomCPU1"  # the digit is the version of the account's layout
_AMENDED: Final = (Call.GETRUSAGE, Call.TIMES, Call.WAIT4)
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
    code = next(iter(library_code(mappings, with_constants=True)), None)
    if code is None or not tracee.is_64_bit or not (sites := _sites(code, tracee.read)):
        return None
    clock = _kernels_clock(tracee.tid, mappings)
    page = address_near(mappings, code, _SIZE_BYTES)
    try:
        tracee.prepare()
        map_pages(tracee, page, _SIZE_BYTES)
    finally:
        tracee.put_back()
    content = _MARK + clock + CODE
    changes = dict.fromkeys(_pointers(mappings, tracee.read, clock), struct.pack("=Q", page + GET_CLOCK_OFFSET))
    for site in sites:
        behind = site.end - len(site.check)
        changes[behind] = relative(JUMP, behind, page + len(content)).ljust(len(site.check), b"\xcc")
        content += _trampoline(page + len(content), site, page + AFTER_CALL_OFFSET)
    tracee.write(page, content)
    for address, data in changes.items():
        tracee.write(address, data)
    return page + PAGE_BYTES


def has_found_clock(tracee: Tracee) -> bool:
    """Whether a program that is just starting has its pointer to the vDSO's clock_gettime.  A static one has not."""
    mappings = read_layout(tracee.tid)
    return bool(_pointers(mappings, tracee.read, _kernels_clock(tracee.tid, mappings)))


def _kernels_clock(pid: int, mappings: list[Mapping]) -> bytes:
    vdso_address, vdso = linked_vdso(pid, mappings)
    return struct.pack("=Q", vdso_address + clock_offset(vdso) if vdso else 0)


def _sites(code: Mapping, read: Read) -> list[Site]:
    """The sites at which the C library checks the result of a hooked system call, with their addresses in memory."""
    found = ((code.start + part.offset, site) for part in find_sites(code, read, _search) for site in part.sites)
    return [site._replace(address=start + site.address) for start, site in found]


def _search(text: bytes, _code: Mapping, _read: Read) -> list[Site]:
    return [site for site in numbered_sites(text, _AMENDED) if site.check][:_SITES_MAX]


def search_own_library() -> None:
    """Search this process's C library, which most jobs have too.  Takes a few ms."""
    for code in library_code(read_layout(os.getpid()))[:1]:
        _sites(code, ctypes.string_at)


def _pointers(mappings: list[Mapping], read: Read, value: bytes) -> list[int]:
    """The aligned addresses that hold `value` in `relocated_constants`.  None for 0: there is no vdso."""
    found = []
    for one in relocated_constants(mappings) if any(value) else ():
        content, at = read(one.start, one.end - one.start), -1
        while (at := content.find(value, at + 1)) >= 0:
            if at % len(value) == 0:
                found.append(one.start + at)
    return found


def _trampoline(at: int, site: Site, amend: int) -> bytes:
    """A trampoline for address `at`: skip the red zone, call `amend`, run the replaced instruction, and jump back."""
    code = bytes.fromhex("488d642480") + struct.pack("=BI", 0xB9, site.number)  # lea rsp, [rsp-128]; mov ecx, number
    code += relative(CALL, at + len(code), amend)
    code += bytes.fromhex("488da42480000000") + site.check  # lea rsp, [rsp+128]
    return code + relative(JUMP, at + len(code), site.end)


def clock_offset(vdso: bytes | None = None) -> int:
    """The offset of clock_gettime in `vdso`, by default this kernel's.  Raises OSError if the symbol is missing."""
    offset = entry_points(read_vdso(os.getpid(), read_layout(os.getpid())) if vdso is None else vdso).get(CLOCK_GETTIME)
    if offset is None:
        raise OSError(errno.ENOEXEC, "the vdso has no clock_gettime")
    return offset
