"""Reproduce at home which descriptors of a process tree share an open file description, and so an offset.

A file that a body opened or renumbered while away is reopened by path. Only its first holder does that; the others get
a copy of that descriptor. Descriptors that shared a description at departure but no longer do are separated at home
too.
"""

from collections.abc import Container, Mapping, Sequence

from msgspec.structs import replace

from migrated.core.file_locks import FLOCK
from migrated.deputy.file_locks import read_file_locks
from migrated.deputy.taken_locks import TakenLock
from migrated.inplace.fd_diff import SEEKABLE_KINDS
from migrated.inplace.fork_deputy import UNINHERITED_KINDS
from migrated.probe.fds import SET, Descriptor
from migrated.ptrace.fd_state import first_with_same_file, is_same_open_file
from migrated.ptrace.process_state import BodyState

Holder = tuple[int, int]
"""PID and number of a descriptor."""


def first_holders(states: Sequence[BodyState], newborns: Container[int]) -> dict[Holder, Holder]:
    """Map each descriptor that must be copied from a process earlier in `states` to the descriptor to copy.

    A process that holds a file lock at home keeps its files, because replacing a descriptor could release the lock.  An
    epoll set is always left to its first holder, since the others may have closed what it watches.
    """
    firsts: dict[Holder, Holder] = {}
    found: dict[Holder, Holder] = {}
    for state in states:
        own = {}
        for file in state.files:
            if file.kind in UNINHERITED_KINDS and file.shared is not None:
                first = firsts.setdefault(file.shared, (state.pid, file.fd))
                holder = state.pid, file.fd
                if first[0] != state.pid and file.kind in SEEKABLE_KINDS:
                    own[holder] = first
                elif first[0] != state.pid and (
                    state.pid in newborns or file.link == SET or not is_same_open_file(first, holder)
                ):
                    found[holder] = first
        if own and not any(read_file_locks(state.pid)):
            found |= own
    return found


def mark_unshared(states: Sequence[BodyState], present: Mapping[int, Sequence[Descriptor]]) -> None:
    """Set `is_parted` on descriptors that share a description with an earlier one at home, but not on the host.

    That happens when a body reopens the same file at the same number. `present`: the descriptors at home, by PID.
    """
    firsts: dict[str, list[Holder]] = {}
    on_host: dict[Holder, Holder] = {}
    for state in states:
        links = {entry.fd: entry.target for entry in present[state.pid]}
        for file in state.files:
            if file.kind in UNINHERITED_KINDS and links.get(file.fd) == file.link:
                at_home = first_with_same_file((state.pid, file.fd), firsts.setdefault(file.link, []))
                away = file.shared or (state.pid, file.twin)
                file.is_parted = on_host.setdefault(at_home, away) != away


def with_first_holder(taken: TakenLock, firsts: dict[Holder, Holder]) -> TakenLock:
    """Reassign an flock to the first holder of its open file description, from which the others copy it."""
    first = firsts.get((taken.lock.pid, taken.lock.fd))
    if first is None or taken.lock.kind != FLOCK:
        return taken
    return taken._replace(lock=replace(taken.lock, pid=first[0], fd=first[1]))
