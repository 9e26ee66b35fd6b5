"""The largest process tree that leaves home; docs/sizes.md states these limits.

A tree stands still for a time that grows with its size.  Beyond the limits a move would run into a time-out, or into a
limit of CRIU or the kernel, and only after it has frozen the tree.  They never keep a tree from coming home.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.probe.maps import count_mappings
from migrated.probe.tree import PIPES, Survey
from omprotocol.reason import Reason

PROCESSES_MAX, THREADS_MAX = 256, 2500
PIPES_MAX: Final = 1024
"""CRIU's NR_PIPES_WITH_DATA, against which an empty pipe counts too."""
DESCRIPTORS_MAX, MAPPINGS_MAX = 12_000, 60_000
"""Of each process.  A restore needs some further mappings, and vm.max_map_count is often 65,530."""


def count_reasons(processes: int) -> list[Reason]:
    """The limit of living processes, if it is exceeded.  Such a tree is not examined further."""
    return [Why.TOO_MANY(count=processes, what="processes", most=PROCESSES_MAX)] if processes > PROCESSES_MAX else []


def size_reasons(tree: Sequence[Survey]) -> list[Reason]:
    """The other limits that these processes exceed."""
    pipes = {entry.key for one in tree for entry in one.descriptors if entry.kind in PIPES}
    sizes = (
        ("threads", sum(one.facts.threads for one in tree), THREADS_MAX),
        ("pipes", len(pipes), PIPES_MAX),
        ("descriptors in one process", max(len(one.descriptors) for one in tree), DESCRIPTORS_MAX),
        ("mappings in one process", max(_mappings(one.facts.pid) for one in tree), MAPPINGS_MAX),
    )
    return [Why.TOO_MANY(count=count, what=what, most=most) for what, count, most in sizes if count > most]


def _mappings(pid: int) -> int:
    with contextlib.suppress(ProcessGone, PermissionError):  # it has ended, or has another reason to stay
        return count_mappings(pid)
    return 0
