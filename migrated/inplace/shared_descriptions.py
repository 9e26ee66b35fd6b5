"""Open files that several of a family have in common: at home they must be one again, with one offset.

What a body has opened, or given another number, while away is opened anew by its name.  That is left to the first who
has it; the others get it from him.  What was one when they left, and is not any more, must not be one at home either.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence

from msgspec.structs import replace

from migrated.core.file_locks import FLOCK
from migrated.deputy.file_locks import read_file_locks
from migrated.inplace.fd_diff import SEEKABLE_KINDS
from migrated.inplace.fork_deputy import WITH_STATE
from migrated.probe.fds import Descriptor
from migrated.ptrace.fd_state import first_of
from migrated.ptrace.process_state import BodyState
from migrated.resources.locks.taken_remotely import TakenLock

Holder = tuple[int, int]
"""PID and number of a descriptor."""


def first_holders(states: Sequence[BodyState], newborns: Container[int]) -> dict[Holder, Holder]:
    """For each descriptor that is to be had from somebody who comes earlier in `states`, from whom.

    An original that holds a lock keeps what it has: the lock would end with a descriptor that is replaced.
    """
    firsts: dict[Holder, Holder] = {}
    found: dict[Holder, Holder] = {}
    for state in states:
        own = {}
        for file in state.files:
            if file.kind in WITH_STATE and file.shared is not None:
                first = firsts.setdefault(file.shared, (state.pid, file.fd))
                if first[0] != state.pid and (state.pid in newborns or file.kind in SEEKABLE_KINDS):
                    own[state.pid, file.fd] = first
        if own and not any(read_file_locks(state.pid)):
            found |= own
    return found


def mark_parted(states: Sequence[BodyState], present: Mapping[int, Sequence[Descriptor]]) -> None:
    """Set `is_parted` where a body has opened a file again in the place of a descriptor that was the twin of an earlier
    one.  `present`: what each original has, by PID.
    """
    firsts: dict[str, list[Holder]] = {}
    heirs: dict[Holder, Holder] = {}
    for state in states:
        links = {entry.fd: entry.target for entry in present[state.pid]}
        for file in state.files:
            if file.kind in WITH_STATE and links.get(file.fd) == file.link:
                at_home = first_of((state.pid, file.fd), firsts.setdefault(file.link, []))
                away = file.shared or (state.pid, file.twin)
                file.is_parted = heirs.setdefault(at_home, away) != away


def with_first_holder(taken: TakenLock, firsts: dict[Holder, Holder]) -> TakenLock:
    """A lock of an open file goes to him from whom the others get that."""
    first = firsts.get((taken.lock.pid, taken.lock.fd))
    if first is None or taken.lock.kind != FLOCK:
        return taken
    return taken._replace(lock=replace(taken.lock, pid=first[0], fd=first[1]))
