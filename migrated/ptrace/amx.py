"""Check whether a process has permission to use Intel AMX.

A move carries neither the tile registers nor the permission. The kernel reports the permission only to the process
itself, so the query is an injected system call. Source: Documentation/arch/x86/xstate.rst of Linux.
"""

import struct
from collections.abc import Sequence
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.core.x86 import PAGE_BYTES, Call
from migrated.linux.cpuid import this_processor
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.seize import Freezable, release_all, seize_tree
from migrated.ptrace.tracee import Tracee

TILE_DATA: Final = 18
"""Number of the XSAVE component that holds the AMX tile registers."""
USES_AMX: Final = Why.AMX()
_GET_XCOMP_PERM: Final = 0x1022


def has_amx() -> bool:
    """Whether processes of this machine can enable AMX."""
    return any(number == TILE_DATA for number, _, _ in this_processor().xsave)


def is_permitted(pids: Sequence[int], freezer: Freezable, component: int = TILE_DATA) -> bool:
    """Whether any process of a frozen process tree may use the XSAVE component `component`.

    The tree is being frozen again on return; the caller must wait for that. Raises ProcessGone, OSError, TimeoutError.
    """
    tree = seize_tree(pids, freezer)
    try:
        return any(_permitted_components(threads[0]) >> component & 1 for threads in tree.values())
    finally:
        freezer.refreeze()
        release_all([thread for threads in tree.values() for thread in threads])


def _permitted_components(main: Tracee) -> int:
    main.prepare()
    try:
        with scratch_in(main, PAGE_BYTES) as scratch:
            main.call(Call.ARCH_PRCTL, _GET_XCOMP_PERM, scratch)
            return int(struct.unpack("Q", main.read(scratch, 8))[0])
    finally:
        main.put_back()
