"""Moves the pages of a deputy that do not come from the body: the vdso with its data, and the deputy's code and stack.

The functions that take the prepared main thread raise OSError or ProcessGone.
"""

import errno
import itertools
from typing import Final

from msgspec.structs import replace

from migrated.core.page_runs import union
from migrated.core.x86 import PAGE_BYTES, TASK_TOP, WORD, Call
from migrated.deputy.create import Deputy
from migrated.inplace.vdso_layout import vdso_parts
from migrated.probe.maps import Mapping, read_layout, without
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_MOVE_THERE: Final = 3  # MREMAP_MAYMOVE | MREMAP_FIXED
_FIXED_PRIVATE_ANONYMOUS: Final = 0x32
_ARCH_MAP_VDSO_64: Final = 0x2003


def move_pages(main: Tracee, start: int, size_bytes: int, target: int) -> None:
    """Move a part of one mapping to `target`, over whatever is there."""
    main.call(Call.MREMAP, start, size_bytes, size_bytes, _MOVE_THERE, target)


def place_vdso(main: Tracee, wanted: list[Mapping]) -> None:
    """Give the process exactly those parts of the vdso that `wanted` has, at their addresses there.

    The process may have lost parts of its own, so the kernel maps a new one.
    """
    present, targets = vdso_parts(read_layout(main.tid)), vdso_parts(wanted)
    if present == targets:
        return
    for run in present.values():
        main.call(Call.MUNMAP, *run)
    for run in targets.values():  # so that the new one lies elsewhere
        main.call(Call.MMAP, *run, 0, _FIXED_PRIVATE_ANONYMOUS, WORD, 0)
    main.call(Call.ARCH_PRCTL, _ARCH_MAP_VDSO_64, 0)
    for name, run in vdso_parts(read_layout(main.tid)).items():
        if name in targets:
            move_pages(main, *run, targets[name][0])
        else:
            main.call(Call.MUNMAP, *run)
    if vdso_parts(read_layout(main.tid)) != targets:
        raise OSError(errno.ENOEXEC, "home's kernel has another vdso")


def out_of_the_way(deputy: Deputy, wanted: list[Mapping]) -> Deputy:
    """The record of `deputy` with addresses that the body, whose mappings are `wanted`, does not use."""
    if without(wanted, *deputy.own_ranges) == wanted:
        return deputy
    used = union((one.start, one.end - one.start) for one in (*wanted, *read_layout(deputy.pid)))
    gaps = [(sum(below), above[0]) for below, above in itertools.pairwise([(0, 0), *used, (TASK_TOP, 0)])]
    start, end = max(gaps, key=lambda gap: gap[1] - gap[0])
    middle = (start + end) // 2 & -PAGE_BYTES
    return replace(deputy, code=middle, stack=middle + 2 * PAGE_BYTES)


def move_deputy(main: Tracee, deputy: Deputy, target: Deputy) -> None:
    """Move both of the deputy's pages to the addresses in `target`, or neither.  Then prepare its threads again."""
    move_pages(main, deputy.stack, PAGE_BYTES, target.stack)
    try:
        move_pages(main, deputy.code, PAGE_BYTES, target.code)
    except InjectedCallFailed:
        move_pages(main, target.stack, PAGE_BYTES, deputy.stack)
        raise
