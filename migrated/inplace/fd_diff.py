"""Plan which descriptors of a deputy to keep, close, open or duplicate so that they match the body's.

Pure. Pipes, sockets and terminals stayed open at home; the body has relay ends in their place.
"""

import os
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec
from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.file_locks import POSIX, FileLock
from migrated.core.reasons.returning import WhyNotBack
from migrated.inplace.event_fd_diff import can_make, can_set, is_far_below
from migrated.ptrace.process_state import OpenFile
from omprotocol.reason import Reason

AS_OPENED = os.O_ACCMODE | os.O_PATH | os.O_SYNC
"""The flags that cannot be changed after open(2)."""
PATH_KINDS = frozenset({"file", "directory", "device"})
# A directory offset from the body is valid at home, because MFS passes offsets through unchanged.
SEEKABLE_KINDS = frozenset({"file", "directory"})


class DescriptorPlan(msgspec.Struct):
    """The changes to make to a deputy's descriptors.

    They are applied in this order: `copies` (from, to), `closes`, `opens`, `twins` (from, to), `seeks`. The sources of
    `copies` are descriptors as they were before the first copy; those of `twins` are the body's numbers. `events`:
    event descriptors that stay but need new settings. `marks`: descriptors that stay but differ in O_CLOEXEC.
    `reasons`: why the plan cannot be carried out, if so.
    """

    copies: list[tuple[int, int]]
    closes: list[int]
    opens: list[OpenFile]
    twins: list[tuple[int, int]]
    seeks: list[OpenFile]
    reasons: list[Reason]
    events: list[OpenFile] = msgspec.field(default_factory=list)
    marks: list[int] = msgspec.field(default_factory=list)
    locked: set[str] = msgspec.field(default_factory=set)
    """The files on which the deputy holds a record lock, which closing any descriptor of them would release."""

    @property
    def replaced(self) -> set[int]:
        """The descriptor numbers that the plan closes or replaces."""
        return {*self.closes, *(to for _, to in (*self.copies, *self.twins)), *(entry.fd for entry in self.opens)}


def plan_descriptors(
    home: list[OpenFile],
    body: list[OpenFile],
    relays: Mapping[str, int] | None = None,
    given: Collection[int] = (),
) -> DescriptorPlan:
    """Compare the descriptors at home with the body's, and return the plan that makes them match.

    `home` excludes the deputy's own descriptors. `relays`: /proc link of a relay end in the body -> descriptor at home;
    if None, relays are matched by number and kind. `given`: descriptors of the body that the caller provides.
    """
    plan = DescriptorPlan([], [], [], [], [], [])
    at_home = {entry.fd: entry for entry in home}
    wanted = {entry.fd for entry in body}
    plan.closes = sorted(fd for fd in at_home if fd not in wanted)
    sources: dict[int, int | None] = {}
    for entry in (one for one in body if one.fd not in given):
        if entry.twin != entry.fd and entry.twin in sources:
            _plan_duplicate(plan, at_home, entry, sources[entry.twin])
        elif entry.kind in PATH_KINDS:
            sources[entry.fd] = _plan_file(plan, at_home, entry)
        elif entry.kind == "anonymous":
            sources[entry.fd] = _plan_event_fd(plan, at_home.get(entry.fd), entry, wanted)
        else:
            sources[entry.fd] = _plan_relay(plan, at_home, entry, relays)
    staying = at_home.keys() - plan.replaced - set(given)
    plan.marks = [one.fd for one in body if one.fd in staying and (one.flags ^ at_home[one.fd].flags) & os.O_CLOEXEC]
    return plan


def loses_lock(home: list[OpenFile], body: list[OpenFile], locks: Iterable[FileLock]) -> bool:
    """Whether the body lacks a descriptor of a file on which the deputy holds a record lock.  Any close releases that.

    Other locks belong to an open file description, and follow it (resources/locks/return_side.py).
    """
    numbers = {lock.fd for lock in locks if lock.kind == POSIX}
    inodes = {entry.inode for entry in home if entry.fd in numbers}
    staying = {(entry.fd, entry.inode) for entry in body}
    return any(entry.inode in inodes and (entry.fd, entry.inode) not in staying for entry in home)


def duplicated_from(kept: Iterable[OpenFile], body: list[OpenFile]) -> list[OpenFile]:
    """`body` for `plan_descriptors`, such that the deputy's descriptors `kept` are the sources of their duplicates."""
    there = {(entry.fd, entry.link) for entry in kept}
    sources = {entry.twin: entry.fd for entry in reversed(body) if (entry.fd, entry.link) in there}
    files = [replace(entry, twin=sources[entry.twin]) if entry.twin in sources else entry for entry in body]
    return sorted(files, key=lambda entry: entry.twin > entry.fd)


def follow_renames(home: list[OpenFile], body: list[OpenFile], inode_at: Callable[[str], int | None]) -> None:
    """Update the paths of the body's files that have been renamed or deleted at home.

    `inode_at` returns the inode number of a path at home, or None if it does not exist.
    """
    at_home = {entry.fd: entry for entry in home}
    for entry in body:
        own = at_home.get(entry.fd)
        if own is None or own.link == entry.link or own.kind != entry.kind or own.inode != entry.inode:
            continue
        if entry.kind in SEEKABLE_KINDS and inode_at(entry.link) != entry.inode:
            entry.link = own.link


def _plan_duplicate(plan: DescriptorPlan, at_home: dict[int, OpenFile], entry: OpenFile, source: int | None) -> None:
    """Plan `entry` as a duplicate of its twin, a lower descriptor, unless it already is one at home.

    `source`: the descriptor at home that provides the twin, or None if the twin is newly opened.
    """
    own = at_home.get(entry.fd)
    if source is not None and own is not None and own.twin == at_home[source].twin:
        return
    plan.twins.append((entry.twin, entry.fd))


def _plan_file(plan: DescriptorPlan, at_home: dict[int, OpenFile], entry: OpenFile) -> int | None:
    own = at_home.get(entry.fd)
    if (
        own is None
        or own.link != entry.link
        or own.kind != entry.kind
        or (own.flags ^ entry.flags) & AS_OPENED
        or _is_copy(own, entry)
        or entry.is_parted
    ):
        if entry.link.endswith(DELETED):
            plan.reasons.append(WhyNotBack.OPENED_FILE(path=entry.link))
        plan.opens.append(entry)
        return None
    if entry.kind in SEEKABLE_KINDS and own.offset != entry.offset and not entry.keeps_offset:
        plan.seeks.append(entry)
    return own.fd


def _is_copy(own: OpenFile, entry: OpenFile) -> bool:
    """Whether the body had its own copy of a deleted file, which it may have changed."""
    return entry.kind == "file" and entry.link.endswith(DELETED) and own.inode != entry.inode


def _mode(entry: OpenFile) -> int:
    return entry.flags & os.O_ACCMODE


def _plan_event_fd(plan: DescriptorPlan, own: OpenFile | None, entry: OpenFile, body: set[int]) -> int | None:
    """Plan an event descriptor; return its number if the one at home is kept. `body`: all the body's numbers."""
    is_there = own is not None and own.link == entry.link and not (entry.is_parted or entry.displaced or own.displaced)
    if own is not None and is_there and own.details == entry.details:
        return entry.fd
    if own is not None and is_there and can_set(entry, body) and not is_far_below(entry, own):
        plan.events.append(entry)
        return entry.fd
    if can_make(entry, body):
        plan.opens.append(entry)
    else:
        plan.reasons.append(WhyNotBack.CHANGED_DESCRIPTOR(kind=entry.link, fd=entry.fd))
    return None


def _plan_relay(
    plan: DescriptorPlan, at_home: dict[int, OpenFile], entry: OpenFile, relays: Mapping[str, int] | None
) -> int | None:
    number = relays.get(entry.link) if relays is not None else entry.fd
    own = at_home.get(number) if number is not None else None
    same = at_home.get(entry.fd)
    if own is not None and same is not None and same.link == own.link and _mode(same) == _mode(entry):
        own = same  # the two ends of a pipe have one link
    if own is None or own.kind != entry.kind:
        plan.reasons.append(WhyNotBack.OPENED_DESCRIPTOR(kind=entry.kind, fd=entry.fd))
        return None
    if own.fd != entry.fd and (at_home.get(entry.fd) is None or at_home[entry.fd].twin != own.twin):
        plan.copies.append((own.fd, entry.fd))
    return own.fd
