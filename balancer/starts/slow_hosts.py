"""Decides which programs may be placed on a host behind a slow link.

The first run there fetches the program and its files, and a build may have to wait for it.  So a program is tried only
once it has been in use for much longer than that takes.  Every later run still waits for home, so the program's runs
must also use more CPU time than they would wait.
"""

from collections.abc import Hashable, Mapping
from typing import Final

from balancer.links import LinkSpeed
from omprotocol.bounded_dict import BoundedDict

FIRST_RUN: Final = 500, 32e6
"""The round trips and bytes that are assumed of a program's first run on a host.  Its compiler may be unlike home's."""
LATER_RUN: Final = 30, 100e3
USES_PER_FIRST_RUN: Final = 10.0
PAUSE_S: Final = 30.0
"""A program is in use until it has not been seen for so long."""
CACHED_S: Final = 600.0
"""For how long a host is taken to have the files of a program that it has run."""
_WEIGHT_OF_A_RUN: Final = 0.1
_PROGRAMS_MAX: Final = 64


class _Use:
    def __init__(self, now: float) -> None:
        self.since = self.seen_at = now
        self.mean_cpu_s: float | None = None
        self.ran_at: dict[int, float] = {}


class SlowHosts[Program: Hashable]:
    """The recent use of each program.  `now` is in seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._uses: BoundedDict[Program, _Use] = BoundedDict(_PROGRAMS_MAX)

    def seen(self, program: Program, now: float) -> None:
        """A run of the program competes for home's processors."""
        use = self._uses[program] = self._uses.get(program) or _Use(now)
        if now - use.seen_at > PAUSE_S:
            use.since = now
        use.seen_at = now

    def ran(self, program: Program, node: int, cpu_s: float, now: float) -> None:
        """A run has ended on a host."""
        self.seen(program, now)
        use = self._uses[program]
        mean_s = cpu_s if use.mean_cpu_s is None else use.mean_cpu_s
        use.mean_cpu_s, use.ran_at[node] = mean_s + _WEIGHT_OF_A_RUN * (cpu_s - mean_s), now

    def admitted(self, links: Mapping[int, LinkSpeed], now: float) -> frozenset[tuple[Program, int]]:
        """Each program with each of the hosts in `links` that may run it."""
        pairs = ((program, node) for program in self._uses for node in links)
        return frozenset(pair for pair in pairs if _pays(self._uses[pair[0]], pair[1], links[pair[1]], now))


def _pays(use: _Use, node: int, link: LinkSpeed, now: float) -> bool:
    if use.mean_cpu_s is not None and use.mean_cpu_s < link.added_s(*LATER_RUN):
        return False
    if node in use.ran_at and now - use.ran_at[node] < CACHED_S:
        return True
    return now - use.seen_at <= PAUSE_S and use.seen_at - use.since >= USES_PER_FIRST_RUN * link.added_s(*FIRST_RUN)
