"""Inspect the vdso of a live process, and run its threads out of it before a move.

The vdso that the program calls may be a proxy that jumps to the real one (see core/vdso_image.py). Every function
raises OSError or ProcessGone.
"""

import contextlib
import os
from collections.abc import Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.vdso_image import CLOCK_GETRES, CLOCK_GETRES_BY_SYSCALL, MARK_BYTES, entry_points, proxied_addresses
from migrated.probe.maps import VDSO, VVAR, Mapping, read_layout, vdso_of, without
from migrated.probe.status import auxv_value
from migrated.ptrace.protected_pages import WriteMemory, write_protected
from migrated.ptrace.tracee import Tracee

_AT_SYSINFO_EHDR: Final = 33

Range = tuple[int, int]


def read_vdso(pid: int, mappings: list[Mapping]) -> bytes:
    """The content of the mapping called [vdso]; empty without one."""
    vdso = vdso_of(mappings)
    return b"" if vdso is None else _read(pid, vdso.start, vdso.end - vdso.start)


def linked_vdso(pid: int, mappings: list[Mapping]) -> tuple[int, bytes]:
    """Return address and content of the vdso that the program got at execve(2); (0, b"") if it is unmapped."""
    address = auxv_value(pid, _AT_SYSINFO_EHDR)
    end = next((one.end for one in mappings if one.start <= address < one.end), 0)
    return (address, _read(pid, address, end - address)) if end else (0, b"")


def without_proxy(pid: int, mappings: list[Mapping]) -> list[Mapping]:
    """Return the mappings as they were before CRIU made a vdso proxy.

    The proxy's pages are listed as [vvar] and [vdso], and the real ones are left out.
    """
    proxy = _proxy(pid, mappings)
    if not proxy:
        return mappings
    others = without([one for one in mappings if not one.is_special], (proxy[0].start, proxy[-1].end))
    return sorted([*others, *proxy], key=lambda one: one.start)


def complete_proxy(pid: int, write: WriteMemory = write_protected) -> None:
    """Repair clock_getres(2) in the vdso proxy of a process that CRIU has just restored; it would return 0."""
    proxy = _proxy(pid, read_layout(pid))
    if proxy and (offset := entry_points(read_vdso(pid, proxy)).get(CLOCK_GETRES)) is not None:
        write(pid, proxy[-1].start + offset, CLOCK_GETRES_BY_SYSCALL)


def vdso_ranges(pid: int) -> list[Range]:
    """The code that a move may replace: the real vdso, and CRIU's proxy."""
    mappings = read_layout(pid)
    return [(one.start, one.end) for one in (*mappings, *_proxy(pid, mappings)) if one.name == VDSO]


def leave_vdso(tracees: Sequence[Tracee]) -> None:
    """Run each prepared thread of a process that is inside the vdso until it has left the vdso.

    After a move the thread would otherwise resume in different code, or with another machine's clock data.  Raises
    ProcessGone, OSError, TimeoutError.
    """
    ranges = vdso_ranges(tracees[0].tid)
    for tracee in tracees:
        while inside := [(start, end) for start, end in ranges if start <= tracee.registers().rip < end]:
            tracee.step_out_of(*inside[0])


def _proxy(pid: int, mappings: list[Mapping]) -> list[Mapping]:
    """[vvar] and [vdso] of CRIU's proxy, which /proc shows as anonymous memory; empty without one."""
    real = vdso_of(mappings)
    addresses = None if real is None else proxied_addresses(_read(pid, real.start, MARK_BYTES))
    if addresses is None:
        return []
    vvar, vdso = addresses
    end = next((one.end for one in mappings if one.start <= vdso < one.end and not one.name), 0)
    if not vvar < vdso < end:
        return []  # the program has unmapped it
    return [Mapping(vvar, vdso, "r--p", 0, 0, VVAR), Mapping(vdso, end, "r-xp", 0, 0, VDSO)]


def _read(pid: int, address: int, size: int) -> bytes:
    data = b""
    gone = contextlib.suppress(FileNotFoundError, ProcessLookupError)  # a freeze does not stop an exit
    with gone, open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        data = os.pread(memory.fileno(), size, address)
    if not data:
        raise ProcessGone(pid)
    return data
