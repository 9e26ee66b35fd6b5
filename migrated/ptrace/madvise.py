"""What a process has asked of the kernel about its memory: read from a body, and asked again by its original.

That is advice for ranges, of which "wipe on fork" keeps the children of OpenSSL's users from getting their parent's
random numbers, and the registrations without which membarrier(2) fails.  Source: madvise(2), proc_pid_smaps(5).
"""

from __future__ import annotations

import bisect
import contextlib
from typing import Final

import msgspec

from migrated.core.x86 import Call
from migrated.probe.maps import read_flagged, read_locked
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_ADVICE: Final = {"dc": (10, 11), "hg": (14, None), "nh": (15, None), "dd": (16, 17), "wf": (18, 19)}
"""By flag in smaps: the advice that sets it, and the one that takes it back."""
_MAPPED_WITH: Final = {"gd": 0x100, "nr": 0x4000}
"""MAP_GROWSDOWN, MAP_NORESERVE."""
_OPEN_FOR_WRITING: Final = "sh"
_FLAGS: Final = {*_ADVICE, *_MAPPED_WITH, _OPEN_FOR_WRITING}
_BARRIERS: Final = (8, 32, 128)
"""The private ones; twice the number registers for each."""
_PR_SET_THP_DISABLE, _PR_GET_THP_DISABLE = 41, 42


class MemoryWishes(msgspec.Struct, array_like=True, frozen=True):
    """`advised`: flag, start and end, in the order of addresses; `barriers`: those that it may use; `no_huge_pages`: as
    PR_GET_THP_DISABLE says.
    """

    advised: list[tuple[str, int, int]] = []
    barriers: list[int] = []
    no_huge_pages: int = 0

    def mapped_with(self, address: int) -> int:
        """Those flags of mmap(2) for the mapping there that /proc/PID/maps does not tell."""
        return sum(_MAPPED_WITH.get(flag, 0) for flag in self._flags_at(address))

    def may_write(self, address: int) -> bool:
        """Whether a shared mapping there is of a file that was open for writing, whatever its protection is now."""
        return _OPEN_FOR_WRITING in self._flags_at(address)

    def _flags_at(self, address: int) -> set[str]:
        after = bisect.bisect_right(self.advised, address, key=lambda one: one[1])
        return {flag for flag, _, end in self.advised[max(0, after - len(_FLAGS)) : after] if address < end}


def read_wishes(main: Tracee) -> MemoryWishes:
    """Those of a process whose thread is ready for injected calls.  Raises ProcessGone."""
    barriers = []
    for barrier in _BARRIERS:
        with contextlib.suppress(InjectedCallFailed):  # not registered
            main.call(Call.MEMBARRIER, barrier, 0, 0)
            barriers.append(barrier)
    no_huge_pages = main.call(Call.PRCTL, _PR_GET_THP_DISABLE, 0, 0, 0, 0)
    return MemoryWishes(read_flagged(main.tid, _FLAGS), barriers, no_huge_pages)


def ask_again(main: Tracee, wishes: MemoryWishes) -> None:
    """Have the original, which has the body's mappings, ask for the same.  Raises ProcessGone."""
    present, wanted = set(read_flagged(main.tid, _ADVICE)), {one for one in wishes.advised if one[0] in _ADVICE}
    advice = [(start, end - start, _ADVICE[flag][1]) for flag, start, end in present - wanted]
    touched = {flag for flag, _, _ in present - wanted}
    advice += [(s, e - s, _ADVICE[flag][0]) for flag, s, e in wanted if flag in touched or (flag, s, e) not in present]
    for start, length, how in advice:
        if how is not None:
            _ask(main, Call.MADVISE, start, length, how)
    for barrier in set(_BARRIERS) & set(wishes.barriers):
        _ask(main, Call.MEMBARRIER, 2 * barrier, 0, 0)
    _ask(main, Call.PRCTL, _PR_SET_THP_DISABLE, wishes.no_huge_pages & 1, wishes.no_huge_pages & ~1, 0, 0)


def lock_again(main: Tracee, wanted: list[tuple[int, int]]) -> None:
    """Have the original lock these ranges, and no others.  Raises OSError, ProcessGone."""
    for start, end in set(read_locked(main.tid)) - set(wanted):
        main.call(Call.MUNLOCK, start, end - start)
    for start, end in wanted:
        main.call(Call.MLOCK, start, end - start)


def _ask(main: Tracee, call: Call, *arguments: int) -> None:
    with contextlib.suppress(InjectedCallFailed):  # what this kernel does not know, it could not have had here
        main.call(call, *arguments)
