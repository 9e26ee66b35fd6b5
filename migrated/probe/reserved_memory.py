"""Detects address space that is reserved but unused; sanitizers and some runtimes reserve terabytes.  Read-only.

CRIU's dump takes 4 MB and about 20 ms for each GiB of private mappings, whether they have pages or not
(create_page_pipe in criu/page-pipe.c).
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Final

from migrated.core.reasons.staying import Why
from migrated.probe.maps import maps_lines
from migrated.probe.status import ProcessVanished, read_facts
from omprotocol.reason import NO_REASON, Reason

DUMP_LIMIT_BYTES: Final = 128 << 30
"""With more reserved space than this, a dump would keep a process frozen for more than a few seconds."""
PAGEMAP_LIMIT_BYTES: Final = 1 << 40
"""The corresponding limit for reading all of /proc/PID/pagemap."""


def reserved_reason(pids: Iterable[int], limit_bytes: int = DUMP_LIMIT_BYTES) -> Reason:
    """A refusal reason if these processes together reserve too much address space; otherwise ""."""
    processes = []
    for pid in pids:
        with contextlib.suppress(ProcessVanished):
            processes.append(read_facts(pid))
    used_bytes = sum(facts.memory_bytes for facts in processes)
    allowed_bytes = limit_bytes + 2 * used_bytes
    if sum(facts.size_bytes for facts in processes) <= allowed_bytes:
        return NO_REASON
    reserved_bytes = sum(_dumped_bytes(facts.pid) for facts in processes)
    if reserved_bytes <= allowed_bytes:
        return NO_REASON
    return Why.RESERVED_MEMORY(reserved_gib=reserved_bytes >> 30)


def _dumped_bytes(pid: int) -> int:
    """The total size of the mappings that CRIU dumps: all except shared mappings of files that still have a name."""
    total = 0
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for line in maps_lines(pid):
            if not line.is_shared or line.name.endswith(" (deleted)"):
                start, end = line.bounds
                total += end - start
    return total
