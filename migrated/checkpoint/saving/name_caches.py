"""Leaves the caches of nscd out of a checkpoint.  A restarted process has a page that tells it to ask the daemon."""

import os
from collections.abc import Mapping

from migrated.checkpoint.saving.obstacles import Unsavable
from migrated.core.name_services import as_if_collecting, is_nscd_cache
from migrated.core.x86 import PAGE_BYTES
from migrated.probe import maps
from migrated.ptrace.process_state import BodyState


def replace_caches(states: Mapping[int, BodyState]) -> dict[tuple[int, int], bytes]:
    """Describe each such mapping as private memory.  `states`: of a frozen tree, by PID on this machine.

    Returns the first pages, by the process's own PID and the address.  Raises Unsavable, OSError.
    """
    pages = {}
    for pid, state in states.items():
        for at, one in enumerate(state.mappings):
            if one.flags == "r--s" and not one.offset and is_nscd_cache(one.name):
                with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
                    page = as_if_collecting(os.pread(memory.fileno(), PAGE_BYTES, one.start))
                if not page:
                    raise Unsavable(f"{one.name} has an unknown format")
                pages[state.pid, one.start] = page
                state.mappings[at] = maps.Mapping(one.start, one.end, "r--p", 0, 0, "")
    return pages
