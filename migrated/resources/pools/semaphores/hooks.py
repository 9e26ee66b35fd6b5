"""Redirects the sem_* functions of a process through the code of forward.c.

The process gets one page of code, and in its private copy of the GNU C library each function begins with a jump to
that page.  No file changes.  The hooks change nothing for a real semaphore, so they are installed at home, where a
failure can still refuse the move, and are never removed.  They disappear at the next execve(2).
"""

import struct
from collections.abc import Collection, Sequence
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.core.x86 import PAGE_BYTES
from migrated.patcher.instructions import relocate_prologue
from migrated.patcher.library import merged_glibc
from migrated.patcher.symbols import find_functions
from migrated.probe.maps import Mapping, read_layout
from migrated.ptrace.code_pages import JUMP, JUMP_BYTES, address_near, find_page, map_pages, relative
from migrated.ptrace.tracee import Tracee
from migrated.resources.pools.semaphores import forward
from migrated.resources.pools.semaphores.leave_library import Hazards, leave_library, leave_ranges

NO_LIBRARY: Final = Why.SEMAPHORE_LIBRARY()
_MARK: Final = b"\x0f\x0bomSEM2"  # the digit is the version of the page
_REWOUND: Final = {_MARK: forward.REWOUND_OFFSET, b"\x0f\x0bomSEM1": 0x59C}
"""Where `rewound` is in each version.  A process keeps the page that it got from an earlier release."""
_CALLED: Final = ("__errno_location", "pthread_setcanceltype")
_CONTINUED: Final = {
    "sem_post": forward.POST_OFFSET,
    "sem_wait": forward.WAIT_OFFSET,
    "sem_timedwait": forward.TIMEDWAIT_OFFSET,
    "sem_clockwait": forward.CLOCKWAIT_OFFSET,
}
"""The functions that go on in the library for a real semaphore, in the order of their trampolines in forward.ld."""
_REPLACED: Final = {"sem_trywait": forward.TRYWAIT_OFFSET, "sem_getvalue": forward.GETVALUE_OFFSET}
_SLOT_BYTES: Final = 64
_CODE_OFFSET: Final = (1 + len(_CONTINUED)) * _SLOT_BYTES
_OBSOLETE: Final = ("query_module", "create_module", "get_kernel_syms")
"""These only fail with ENOSYS.  They are written in assembly, so no compiler option gives them a stack frame."""


def hook_process(threads: Sequence[Tracee], semaphores: Collection[int]) -> None:
    """Ensure that a process has the hooks, and that no thread is past them with one of the addresses `semaphores`.

    All threads must be prepared.  Raises ValueError with a reason to refuse the move, OSError or ProcessGone; the
    process can keep running after each.
    """
    main = threads[0]
    mappings = read_layout(main.tid)
    if (code := merged_glibc(mappings)) is None:
        raise ValueError(NO_LIBRARY)
    pages = (find_page(mappings, main.read, mark) for mark in _REWOUND)
    page = next(filter(None, pages), 0) or _install(threads, mappings, code)
    hazards = Hazards(mappings, [range(code.start, code.end), range(page, page + PAGE_BYTES)], semaphores)
    for thread in threads:
        leave_library(thread, hazards, page + _REWOUND[main.read(page, len(_MARK))])


def _install(threads: Sequence[Tracee], mappings: list[Mapping], code: Mapping) -> int:
    main, page = threads[0], address_near(mappings, code, PAGE_BYTES)
    content, jumps, replaced = _plan(main, mappings, code, page)
    for thread in threads:
        leave_ranges(thread, mappings, replaced)
    map_pages(main, page, PAGE_BYTES)
    main.write(page, content)
    for address, jump in jumps.items():
        main.write(address, jump)
    main.write(page, _MARK)  # last, so that only a complete installation is found
    return page


def _plan(
    main: Tracee, mappings: list[Mapping], code: Mapping, page: int
) -> tuple[bytes, dict[int, bytes], list[range]]:
    """The contents of the `page`, the jumps to it by address, and the addresses at which no thread may continue."""
    try:
        found = find_functions(main.read, mappings, code, (*_CALLED, *_CONTINUED, *_REPLACED, *_OBSOLETE))
        sleep = _sleep_in(*(found[name] for name in _OBSOLETE))
        called = (*(found[name].start for name in _CALLED), found[_OBSOLETE[0]].start + JUMP_BYTES)
        content = struct.pack("=8x3Q", *called).ljust(_SLOT_BYTES, b"\0")
        replaced = [found[name][1:] for name in _REPLACED] + [function[1:] for function in sleep]
        for name in _CONTINUED:
            function = found[name]
            text = main.read(function.start, len(function))
            length, trampoline = relocate_prologue(text, function.start, page + len(content))
            content += trampoline.ljust(_SLOT_BYTES, b"\xcc")
            replaced.append(function[1:length])
        if any(len(found[name]) < JUMP_BYTES for name in _REPLACED) or any(len(at) < len(sleep[at]) for at in sleep):
            raise ValueError("a function is too short")
    except ValueError as error:
        raise ValueError(Why.SEMAPHORE_REDIRECTION(error=str(error))) from error
    entries = {found[name].start: page + offset for name, offset in (_CONTINUED | _REPLACED).items()}
    patches = {at: relative(JUMP, at, target) for at, target in entries.items()}
    return content + forward.CODE, patches | {at.start: text for at, text in sleep.items()}, replaced


def _sleep_in(first: range, second: range, third: range) -> dict[range, bytes]:
    """New code for two of the obsolete functions: a jump to the third, and then a part of `sleep` of forward.c."""
    page = bytes(_CODE_OFFSET) + forward.CODE
    head = relative(JUMP, first.start, third.start) + page[forward.SLEEP_OFFSET : forward.SLEEP_REST_OFFSET]
    rest = relative(JUMP, second.start, third.start) + page[forward.SLEEP_REST_OFFSET : forward.SLEEP_END_OFFSET]
    return {first: head + relative(JUMP, first.start + len(head), second.start + JUMP_BYTES), second: rest}
