"""Read a body's madvise, mlock and membarrier settings, and apply them to the original process at home.

They affect correctness: MADV_WIPEONFORK keeps the children of a program that uses OpenSSL from repeating their parent's
random numbers, and membarrier(2) fails unless the process has registered. Source: madvise(2), proc_pid_smaps(5).
"""

import bisect
import contextlib
from typing import Final

import msgspec

from migrated.core.x86 import Call
from migrated.probe.maps import read_flagged, read_locked
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

ADVICE: Final = {
    "dc": (10, 11),
    "hg": (14, None),
    "nh": (15, None),
    "dd": (16, 17),
    "wf": (18, 19),
    "rr": (1, 0),
    "sr": (2, 0),
    "mg": (12, 13),
}
"""Flag in smaps -> (advice that sets it, advice that clears it)."""
_MAPPED_WITH: Final = {"gd": 0x100, "nr": 0x4000}
"""MAP_GROWSDOWN, MAP_NORESERVE."""
_OPEN_FOR_WRITING: Final = "sh"
_FLAGS: Final = {*ADVICE, *_MAPPED_WITH, _OPEN_FOR_WRITING}
_BARRIERS: Final = (8, 32, 128)
"""The private expedited membarrier commands. The command that registers for each has twice its value."""
_PR_SET_THP_DISABLE, _PR_GET_THP_DISABLE = 41, 42


class MemorySettings(msgspec.Struct, array_like=True, frozen=True):
    """The memory settings of a process that /proc/PID/maps does not show.

    `advised`: (smaps flag, start, end), sorted by address. `barriers`: the membarrier commands it has registered for.
    `no_huge_pages`: the result of PR_GET_THP_DISABLE.
    """

    advised: list[tuple[str, int, int]] = []
    barriers: list[int] = []
    no_huge_pages: int = 0

    def mapped_with(self, address: int) -> int:
        """Return those mmap(2) flags of the mapping at `address` that /proc/PID/maps does not show."""
        return sum(_MAPPED_WITH.get(flag, 0) for flag in self._flags_at(address))

    def may_write(self, address: int) -> bool:
        """Whether the shared mapping at `address` is of a file opened for writing, whatever its protection is now."""
        return _OPEN_FOR_WRITING in self._flags_at(address)

    def _flags_at(self, address: int) -> set[str]:
        after = bisect.bisect_right(self.advised, address, key=lambda one: one[1])
        return {flag for flag, _, end in self.advised[max(0, after - len(_FLAGS)) : after] if address < end}


def read_memory_settings(main: Tracee) -> MemorySettings:
    """Read the memory settings of a process through its prepared main thread. Raises ProcessGone."""
    barriers = []
    for barrier in _BARRIERS:
        with contextlib.suppress(InjectedCallFailed):  # not registered
            main.call(Call.MEMBARRIER, barrier, 0, 0)
            barriers.append(barrier)
    no_huge_pages = main.call(Call.PRCTL, _PR_GET_THP_DISABLE, 0, 0, 0, 0)
    return MemorySettings(read_flagged(main.tid, _FLAGS), barriers, no_huge_pages)


def restore_memory_settings(main: Tracee, wishes: MemorySettings) -> None:
    """Apply the body's memory settings to the original, which already has its mappings. Raises ProcessGone."""
    present, wanted = set(read_flagged(main.tid, ADVICE)), {one for one in wishes.advised if one[0] in ADVICE}
    advice = [(start, end - start, ADVICE[flag][1]) for flag, start, end in present - wanted]
    touched = {flag for flag, _, _ in present - wanted}
    advice += [(s, e - s, ADVICE[flag][0]) for flag, s, e in wanted if flag in touched or (flag, s, e) not in present]
    for start, length, how in advice:
        if how is not None:
            _try_call(main, Call.MADVISE, start, length, how)
    for barrier in set(_BARRIERS) & set(wishes.barriers):
        _try_call(main, Call.MEMBARRIER, 2 * barrier, 0, 0)
    _try_call(main, Call.PRCTL, _PR_SET_THP_DISABLE, wishes.no_huge_pages & 1, wishes.no_huge_pages & ~1, 0, 0)


def restore_mlocks(main: Tracee, wanted: list[tuple[int, int]]) -> None:
    """Make the process mlock exactly the ranges `wanted`. Raises OSError, ProcessGone."""
    for start, end in set(read_locked(main.tid)) - set(wanted):
        main.call(Call.MUNLOCK, start, end - start)
    for start, end in wanted:
        main.call(Call.MLOCK, start, end - start)


def _try_call(main: Tracee, call: Call, *arguments: int) -> None:
    with contextlib.suppress(InjectedCallFailed):  # unsupported here, so it would have failed at home anyway
        main.call(call, *arguments)
