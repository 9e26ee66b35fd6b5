"""Whether a process may use AMX, which no move carries: neither the tile registers nor the kernel's permission.

Only the process itself can ask the kernel for that, so it is made to.
Source: Documentation/arch/x86/xstate.rst of Linux.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from migrated.core.x86 import PAGE_BYTES, Call
from migrated.linux.cpuid import this_processor
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.seize import Freezing, release_all, seize_family
from migrated.ptrace.tracee import Tracee

TILE_DATA: Final = 18
"""The XSAVE component."""
USES_AMX: Final = "it has enabled the processor's AMX tiles"
_GET_XCOMP_PERM: Final = 0x1022


def has_amx() -> bool:
    """Whether processes of this machine can enable AMX."""
    return any(number == TILE_DATA for number, _, _ in this_processor().xsave)


def is_permitted(pids: Sequence[int], freezer: Freezing, component: int = TILE_DATA) -> bool:
    """Whether any process of a frozen family may use that XSAVE component.

    They are being frozen again at the end: wait for that.  Raises ProcessGone, OSError, TimeoutError.
    """
    family = seize_family(pids, freezer)
    try:
        return any(_permitted_components(threads[0]) >> component & 1 for threads in family.values())
    finally:
        freezer.refreeze()
        release_all([thread for threads in family.values() for thread in threads])


def _permitted_components(main: Tracee) -> int:
    main.prepare()
    try:
        with scratch_in(main, PAGE_BYTES) as scratch:
            main.call(Call.ARCH_PRCTL, _GET_XCOMP_PERM, scratch)
            return int(struct.unpack("Q", main.read(scratch, 8))[0])
    finally:
        main.put_back()
