"""Redirects system calls in a process's C library, so that the process does not notice its jail.

The stat(2) calls go through translate.c, which reports each file's identity at home without asking the guest shim.
Other calls are repeated if they fail with EINTR, which they do if a signal arrives before the guest shim has received
their seccomp notification.  For a library in which not all of them can be found, see signal_handlers.py.  A call in any
other code is repeated when the handler returns, if call_number.h can tell its number.

The process gets four pages of code.  In its private copy of the library, one instruction next to each call becomes a
jump to them.  It is exactly one whole instruction, so a thread may be stopped anywhere.  No file changes.  The patch is
ordinary memory: it moves with the process and disappears at the next execve(2).  A stat call that is not redirected is
emulated by the guest shim, which is slower but has the same result.

A call that can block at home too, such as open(2) or flock(2), is repeated only if it would not have blocked.
The functions that write to a descriptor first announce a change of output; see relay/output_switches.py.
Those that read or poll first make sure that earlier input has arrived; see relay/input_looks.py.
"""

import ctypes
import functools
import mmap
import os
import re
import struct
from collections.abc import Iterator
from typing import Final

from migrated.core.devices import Identities
from migrated.core.x86 import PAGE_BYTES, WORD, Call
from migrated.patcher.library import Read, library_code
from migrated.patcher.sites import Excerpt
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.code_pages import JUMP, JUMP_BYTES, address_near, find_page, relative
from migrated.ptrace.tracee import Tracee
from migrated.resources.identity.call_sites import HOOKED_AT_COMMON_SITES, covers_library, hooked_sites
from migrated.resources.identity.trampolines import BITMAP_BYTES, trampoline
from migrated.resources.identity.translate import CODE

_MARK: Final = b"\x0f\x0bomSTA1"  # the digit is the version of the table's layout
_CODE_OFFSET: Final = 1024
_SIZE_BYTES: Final = 2 * PAGE_BYTES
"""The size of each of the two mappings.  The first has the mark, by which every release finds the table."""
_BITMAP_OFFSET: Final = _SIZE_BYTES + PAGE_BYTES
"""The start of the second, which has the trampolines.  The gap keeps the kernel from joining them."""
_SPAN_BYTES: Final = _BITMAP_OFFSET + _SIZE_BYTES
_WORD: Final = struct.Struct("=Q")
_HEADER: Final = struct.Struct("=3Q")
_ROW: Final = struct.Struct("=4Q")
_ROWS_MAX: Final = (_CODE_OFFSET - len(_MARK) - _WORD.size - _HEADER.size) // _ROW.size
_REACH_BYTES: Final = (1 << 31) - _SPAN_BYTES
_ANONYMOUS_IF_FREE: Final = 0x100022  # MAP_FIXED_NOREPLACE | MAP_ANONYMOUS | MAP_PRIVATE
_DISTANCE: Final = struct.Struct("=i")
_FIELD: Final = re.compile(rb"[^\0]...", re.DOTALL)
_Parts = tuple[tuple[int, tuple[Excerpt, ...]], ...]
"""The start of each mapping, and its excerpts."""
_Plan = tuple[bytes, list[tuple[int, bytes]]]
"""The trampolines, and the address and new text of each excerpt."""
_Field = tuple[int, int, int, int]
"""A jump's distance in a plan: 0 or the excerpt's number from 1, the offset there, its value, and 1 or -1."""


def update_table(tracee: Tracee, identities: Identities, mappings: list[Mapping] | None = None) -> bool:
    """Give a stopped process the table for the node on which it is.  Returns False if it has no hooks.

    Raises OSError or ProcessGone.
    """
    page = find_page(mappings or read_layout(tracee.tid), tracee.read, _MARK, _SIZE_BYTES)
    if page is not None:
        (generation,) = _WORD.unpack(tracee.read(page + len(_MARK), _WORD.size))
        tracee.write(page + len(_MARK), _table(identities, (generation + 1) & WORD))
    return page is not None


def install_hooks(tracee: Tracee, identities: Identities, mappings: list[Mapping], site: int = 0) -> None:
    """Hook a process that has no hooks, as far as its code is understood.  For `site`, see `Tracee.prepare`.

    All threads must be ptrace-stopped, and `tracee.prepare` not yet called.  Raises OSError or ProcessGone; the process
    can keep running after a partial installation.
    """
    if not (code := library_code(mappings)):
        return
    pages = address_near(mappings, code[0], _SPAN_BYTES)
    reached = [part for part in code if max(pages - part.start, part.end - pages) < _REACH_BYTES]
    trampolines, patches = _plan(tuple((part.start - pages, hooked_sites(part, tracee.read)) for part in reached))
    if not trampolines:
        return
    try:
        tracee.prepare(site)
        for start in (pages + _BITMAP_OFFSET, pages):
            tracee.call(Call.MMAP, start, _SIZE_BYTES, mmap.PROT_READ | mmap.PROT_EXEC, _ANONYMOUS_IF_FREE, WORD, 0)
    finally:
        tracee.put_back()
    tracee.write(pages + _BITMAP_OFFSET, trampolines)
    tracee.write(pages, (_MARK + _table(identities, 0)).ljust(_CODE_OFFSET, b"\0") + CODE)
    for distance, text in patches:
        tracee.write(pages + distance, text)


def can_repeat_calls(mappings: list[Mapping], read: Read) -> bool:
    """Whether the hooks that a process has, or would get on a host, cover its C library.  Raises OSError."""
    page = find_page(mappings, read, _MARK, _SIZE_BYTES)
    if page is None:
        return any(covers_library(hooked_sites(code, read)) for code in library_code(mappings)[:1])
    if read(page + _CODE_OFFSET, len(CODE)) != CODE:
        return True  # another release has hooked it, and it is no worse off than before
    return bool(int.from_bytes(read(page + _BITMAP_OFFSET, BITMAP_BYTES), "little") >> Call.RT_SIGACTION & 1)


def plan_for_own_library() -> None:
    """Search this process's C library, which most guests have too, and assemble its hooks.  Takes about 40 ms."""
    _relocatable(tuple(hooked_sites(code, ctypes.string_at) for code in library_code(read_layout(os.getpid()))))


@functools.lru_cache(maxsize=16)
def _plan(parts: _Parts) -> _Plan:
    """The result of `_assemble`, by relocation.  The place of a library differs between runs of a large program."""
    (trampolines, patches), fields = _relocatable(tuple(excerpts for _, excerpts in parts))
    pieces = [bytearray(trampolines), *(bytearray(text) for _, text in patches)]
    for (start, _), of_part in zip(parts, fields, strict=True):
        for piece, at, value, sign in of_part:
            _DISTANCE.pack_into(pieces[piece], at, value + sign * start)
    places = [start + excerpt.offset for start, excerpts in parts for excerpt in excerpts]
    return bytes(pieces[0]), list(zip(places, map(bytes, pieces[1:]), strict=True))


@functools.lru_cache(maxsize=16)
def _relocatable(parts: tuple[tuple[Excerpt, ...], ...]) -> tuple[_Plan, list[list[_Field]]]:
    """The plan for mappings that all start at 0, and for each mapping the jump distances that change when it moves."""
    plan, *moved = (
        _assemble(tuple((int(index == chosen), excerpts) for index, excerpts in enumerate(parts)))
        for chosen in (None, *range(len(parts)))
    )
    return plan, [list(_changed_fields(plan, other)) for other in moved]


def _changed_fields(plan: _Plan, moved: _Plan) -> Iterator[_Field]:
    """The distances that differ after a mapping has moved by one byte.  Each begins with a byte that differs."""
    before, after = ([trampolines, *(text for _, text in patches)] for trampolines, patches in (plan, moved))
    for piece, (old, new) in enumerate(zip(before, after, strict=True)):
        differences = (int.from_bytes(old) ^ int.from_bytes(new)).to_bytes(len(old))
        for found in _FIELD.finditer(differences):
            (value,), (changed,) = (_DISTANCE.unpack_from(code, found.start()) for code in (old, new))
            yield piece, found.start(), value, changed - value


def _assemble(parts: _Parts) -> _Plan:
    """The trampolines for the excerpts of these mappings, and the excerpts with jumps to them.

    Addresses count from the start of the new pages.  The trampolines begin with their bitmap, and are empty if there
    is no site or they do not fit.
    """
    is_covered = any(covers_library(excerpts) for _, excerpts in parts[:1])
    numbers = HOOKED_AT_COMMON_SITES if is_covered else HOOKED_AT_COMMON_SITES - {Call.RT_SIGACTION}
    trampolines, patches = sum(1 << number for number in numbers).to_bytes(BITMAP_BYTES, "little"), []
    for start, excerpts in parts:
        for offset, original, sites in excerpts:
            begin, text = start + offset, bytearray(original)
            for one in sites:
                at = _BITMAP_OFFSET + len(trampolines)
                replaced, code = trampoline(one._replace(address=begin + one.address), at, _BITMAP_OFFSET)
                text[replaced - begin : replaced - begin + JUMP_BYTES] = relative(JUMP, replaced, at)
                trampolines += code
            patches.append((begin, bytes(text)))
    return trampolines if patches and len(trampolines) <= _SIZE_BYTES else b"", patches


def _table(identities: Identities, generation: int) -> bytes:
    """The table in the layout of translate.c.  For the rows that do not fit, the process asks the guest shim."""
    rows = identities.rows[:_ROWS_MAX]
    header = _HEADER.pack(identities.served, identities.asks or len(rows) < len(identities.rows), len(rows))
    return _WORD.pack(generation) + header + b"".join(_ROW.pack(*row) for row in rows)
