"""The resource kind for anonymous inodes: eventfd, epoll, timerfd, signalfd, inotify and pidfd."""

import contextlib
import os

from migrated.core.errors import ProcessGone
from migrated.core.reasons.staying import Why
from migrated.linux.procfs import fdinfo_lines, fields_of
from migrated.probe.fds import SET, Descriptor
from migrated.probe.shared_readings import read_once, read_once_per_survey
from migrated.probe.status import ProcessStatus, children, parent_of, read_facts
from migrated.probe.tree import Survey
from migrated.resources.anonfd.shared_watches import (
    GuestEpollWatches,
    HomeEpollWatches,
    PlacerEpollWatches,
    closed_watch_reasons,
    shared_watch_reasons,
)
from migrated.resources.interface.check import Check
from migrated.resources.interface.resource import Resource
from migrated.resources.interface.standing_site import per_job
from omprotocol.reason import Reason

_EVENTFD, _PIDFD = "[eventfd]", "[pidfd]"
_MOVABLE = frozenset({_EVENTFD, "[eventpoll]", "[timerfd]", "[signalfd]", "inotify"})
_ENDED = -1


def anonymous_reasons(pid: int, fd: int, target: str, pids: set[int]) -> list[Reason]:
    """Why descriptor `fd` of `pid`, whose /proc link reads `target`, cannot be recreated on another node.

    `pids` holds the PIDs of the moving process tree.
    """
    name = target.removeprefix("anon_inode:")
    if name == _PIDFD:
        other = int(_fields(pid, fd).get("Pid", _ENDED))
        outside = other != _ENDED and other not in pids and not _is_ended_child(other, pids)
        return [Why.PIDFD_OF_OTHER(fd=fd, other=other)] if outside else []
    if name == _EVENTFD and (other := _other_holder(pid, _fields(pid, fd), pids)):
        return [Why.SHARED_EVENTFD(fd=fd, other=other)]
    return [] if name in _MOVABLE else [_unsupported(fd, name)]


def unsupported_descriptors(pid: int) -> list[Reason]:
    """Reasons to refuse those anonymous descriptors of the guest process `pid` whose type cannot be recreated.

    Unlike `anonymous_reasons`, this does not check for sharing: the tree is alone in its jail.
    """
    reasons = []
    with contextlib.suppress(OSError):  # it has ended
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # closed meanwhile
                kind, _, name = os.readlink(f"/proc/{pid}/fd/{fd}").partition(":")
                if kind == "anon_inode" and name not in {*_MOVABLE, _PIDFD}:
                    reasons.append(_unsupported(int(fd), name))
    return reasons


def _unsupported(fd: int, name: str) -> Reason:
    kind = name.strip("[]")
    return Why.IO_URING(fd=fd) if kind == "io_uring" else Why.UNSUPPORTED_DESCRIPTOR(fd=fd, kind=kind)


def _is_ended_child(pid: int, pids: set[int]) -> bool:
    """Whether `pid` is gone, or is a zombie that a process of the tree has yet to reap."""
    try:
        facts = read_facts(pid)
    except ProcessGone:
        return True
    return facts.state == "Z" and facts.ppid in pids


def _other_holder(pid: int, counter: dict[str, str], pids: set[int]) -> int:
    """The PID of a parent or sibling outside the tree that holds the same eventfd, or 0.

    Related processes often wake each other through one.  After a move, each would have a separate counter.
    """
    with contextlib.suppress(ProcessGone):
        holders = read_once(_eventfds_of_family, read_once_per_survey(parent_of, pid))
        return next((other for other in holders.get(counter.get("eventfd-id"), ()) if other not in pids), 0)
    return 0


def _eventfds_of_family(parent: int) -> dict[str | None, list[int]]:
    """By the id of each eventfd, its holders among a process and its children.  Raises ProcessGone."""
    holders: dict[str | None, list[int]] = {}
    for pid in (parent, *children(parent)):
        with contextlib.suppress(OSError):  # it has ended
            for fd in map(int, os.listdir(f"/proc/{pid}/fd")):
                with contextlib.suppress(OSError):
                    if os.readlink(f"/proc/{pid}/fd/{fd}").endswith(_EVENTFD):
                        holders.setdefault(_fields(pid, fd).get("eventfd-id"), []).append(pid)
    return holders


def _fields(pid: int, fd: int) -> dict[str, str]:
    try:
        return fields_of(fdinfo_lines(pid, fd))
    except OSError:
        return {}  # closed meanwhile


class AnonymousCheck(Check):
    """CRIU and the in-place restorer rebuild these descriptors themselves, so this kind only refuses and recalls."""

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[Reason] | None:
        return anonymous_reasons(pid, entry.fd, entry.target, self.pids) if entry.kind == "anon" else None

    def process_reasons(self, facts: ProcessStatus, descriptors: list[Descriptor]) -> list[Reason]:
        return closed_watch_reasons(facts.pid) if any(entry.target == SET for entry in descriptors) else []

    def tree_reasons(self, tree: list[Survey]) -> list[Reason]:
        return shared_watch_reasons(tree)

    def acquired_reasons(self, pid: int) -> list[Reason]:
        return unsupported_descriptors(pid) + closed_watch_reasons(pid)


ANONYMOUS = Resource(
    "anonfd",
    AnonymousCheck,
    HomeEpollWatches,
    GuestEpollWatches,
    placer=[PlacerEpollWatches],
    placed=per_job(GuestEpollWatches),
)
