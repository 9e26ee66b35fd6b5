"""Which descriptors of the deputy stay, and which must be closed, opened or copied to be the body's.

Pure. What is a pipe, socket or terminal at home stayed at home: the body has relay ends of it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.core.file_locks import POSIX, FileLock
from migrated.ptrace.process_state import OpenFile
from migrated.resources.anonfd.kinds import can_make, can_set, is_far_below

_AS_OPENED = os.O_ACCMODE | os.O_PATH | os.O_SYNC
"""The flags that an open file keeps."""
_PATH_KINDS = frozenset({"file", "directory", "device"})
# The offset in a directory is home's own: MFS hands it through.
SEEKABLE_KINDS = frozenset({"file", "directory"})


class DescriptorPlan(msgspec.Struct):
    """What to do, in this order: copies (from, to), closes, opens, then twins (from, to), then offsets.  `events`:
    those for events that stay, but must be set anew; `marks`: those that stay, but differ in O_CLOEXEC.  All copies are
    of what is there before the first of them.
    """

    copies: list[tuple[int, int]]
    closes: list[int]
    opens: list[OpenFile]
    twins: list[tuple[int, int]]
    seeks: list[OpenFile]
    reasons: list[str]
    events: list[OpenFile] = msgspec.field(default_factory=list)
    marks: list[int] = msgspec.field(default_factory=list)

    @property
    def replaced(self) -> set[int]:
        """The numbers at which something else will be, or nothing."""
        return {*self.closes, *(to for _, to in (*self.copies, *self.twins)), *(entry.fd for entry in self.opens)}


def plan_descriptors(
    home: list[OpenFile],
    body: list[OpenFile],
    relays: Mapping[str, int] | None = None,
    given: Collection[int] = (),
) -> DescriptorPlan:
    """Compare. `home`: without the deputy's own; `relays`: the body's link of a relay -> its descriptor at home;
    None: a descriptor of the same kind at the same number is taken for its relay.  `given`: those of the body that
    somebody else sees to.
    """
    plan = DescriptorPlan([], [], [], [], [], [])
    ours = {entry.fd: entry for entry in home}
    wanted = {entry.fd for entry in body}
    plan.closes = sorted(fd for fd in ours if fd not in wanted)
    sources: dict[int, int | None] = {}
    for entry in (one for one in body if one.fd not in given):
        if entry.twin != entry.fd and entry.twin in sources:
            _follow_twin(plan, ours, entry, sources[entry.twin])
        elif entry.kind in _PATH_KINDS:
            sources[entry.fd] = _place_file(plan, ours, entry)
        elif entry.kind == "anonymous":
            sources[entry.fd] = _place_events(plan, ours.get(entry.fd), entry, wanted)
        else:
            sources[entry.fd] = _place_relay(plan, ours, entry, relays)
    staying = ours.keys() - plan.replaced - set(given)
    plan.marks = [one.fd for one in body if one.fd in staying and (one.flags ^ ours[one.fd].flags) & os.O_CLOEXEC]
    return plan


def loses_lock(home: list[OpenFile], body: list[OpenFile], locks: Iterable[FileLock]) -> bool:
    """Whether the process at home would lose one of its locks with the descriptors that the body has closed or opened
    anew: a record lock with any descriptor of the file, others with the last one of the open file.
    """
    stays = {entry.fd: any(entry.fd == other.fd and entry.inode == other.inode for other in body) for entry in home}
    ours = {entry.fd: entry for entry in home}
    for lock in locks:
        own = ours[lock.fd]
        if lock.kind == POSIX:
            if not all(stays[entry.fd] for entry in home if entry.inode == own.inode):
                return True
        elif not any(stays[entry.fd] for entry in home if entry.twin == own.twin):
            return True
    return False


def follow_renames(home: list[OpenFile], body: list[OpenFile], inode_at: Callable[[str], int | None]) -> None:
    """Give the body's files that home has renamed or deleted the names they have at home now.

    `inode_at`: inode number behind a path at home, None when nothing is there.
    """
    ours = {entry.fd: entry for entry in home}
    for entry in body:
        own = ours.get(entry.fd)
        if own is None or own.link == entry.link or own.kind != entry.kind or own.inode != entry.inode:
            continue
        if entry.kind in SEEKABLE_KINDS and inode_at(entry.link) != entry.inode:
            entry.link = own.link


def _follow_twin(plan: DescriptorPlan, ours: dict[int, OpenFile], entry: OpenFile, source: int | None) -> None:
    """`source`: the home descriptor that the twin stays or was copied from; None: it is opened anew."""
    own = ours.get(entry.fd)
    if source is not None and own is not None and own.twin == ours[source].twin:
        return
    plan.twins.append((entry.twin, entry.fd))


def _place_file(plan: DescriptorPlan, ours: dict[int, OpenFile], entry: OpenFile) -> int | None:
    own = ours.get(entry.fd)
    if (
        own is None
        or own.link != entry.link
        or own.kind != entry.kind
        or (own.flags ^ entry.flags) & _AS_OPENED
        or _is_copy(own, entry)
        or entry.is_parted
    ):
        if entry.link.endswith(DELETED):
            plan.reasons.append(f"it opened {entry.link} while away")
        plan.opens.append(entry)
        return None
    if entry.kind in SEEKABLE_KINDS and own.offset != entry.offset:
        plan.seeks.append(entry)
    return own.fd


def _is_copy(own: OpenFile, entry: OpenFile) -> bool:
    """Whether the body had a copy of a file without a name, to which it may have written."""
    return entry.kind == "file" and entry.link.endswith(DELETED) and own.inode != entry.inode


def _mode(entry: OpenFile) -> int:
    return entry.flags & os.O_ACCMODE


def _place_events(plan: DescriptorPlan, own: OpenFile | None, entry: OpenFile, body: set[int]) -> int | None:
    """`body`: its descriptors."""
    is_there = own is not None and own.link == entry.link and not entry.is_parted
    if own is not None and is_there and own.details == entry.details:
        return entry.fd
    if own is not None and is_there and can_set(entry, body) and not is_far_below(entry, own):
        plan.events.append(entry)
        return entry.fd
    if can_make(entry, body):
        plan.opens.append(entry)
    else:
        plan.reasons.append(f"its {entry.link} was made or changed while away (descriptor {entry.fd})")
    return None


def _place_relay(
    plan: DescriptorPlan, ours: dict[int, OpenFile], entry: OpenFile, relays: Mapping[str, int] | None
) -> int | None:
    number = relays.get(entry.link) if relays is not None else entry.fd
    own = ours.get(number) if number is not None else None
    same = ours.get(entry.fd)
    if own is not None and same is not None and same.link == own.link and _mode(same) == _mode(entry):
        own = same  # the two ends of a pipe have one link
    if own is None or own.kind != entry.kind:
        plan.reasons.append(f"it opened a {entry.kind} while away (descriptor {entry.fd})")
        return None
    if own.fd != entry.fd and (ours.get(entry.fd) is None or ours[entry.fd].twin != own.twin):
        plan.copies.append((own.fd, entry.fd))
    return own.fd
