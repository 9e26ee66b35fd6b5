"""Descriptors that lead to no file: events, timers, signals, watches, processes.  Reads only."""

from __future__ import annotations

import contextlib
import os

from migrated.linux.procfs import fdinfo_lines, fields_of
from migrated.probe.fds import Descriptor
from migrated.probe.status import ProcessVanished, children, parent_of, read_facts
from migrated.resources.interface import Check, Resource

_COUNTER, _PROCESS = "[eventfd]", "[pidfd]"
_MOVABLE = frozenset({_COUNTER, "[eventpoll]", "[timerfd]", "[signalfd]", "inotify"})
_ENDED = -1


def anonymous_reasons(pid: int, fd: int, target: str, family: set[int]) -> list[str]:
    """Why descriptor `fd` of `pid`, whose link reads `target`, cannot be made anew at the other node; `family`: who
    goes along.
    """
    name = target.removeprefix("anon_inode:")
    if name == _PROCESS:
        other = int(_fields(pid, fd).get("Pid", _ENDED))
        outside = other != _ENDED and other not in family and not _is_ended_child(other, family)
        return [f"descriptor {fd} is the pidfd of process {other}, which stays"] if outside else []
    if name == _COUNTER and (other := _sharer(pid, _fields(pid, fd), family)):
        return [f"descriptor {fd} is an eventfd that process {other}, which stays, has as well"]
    return [] if name in _MOVABLE else [_of_its_kind(fd, name)]


def acquired_kinds(pid: int) -> list[str]:
    """As `anonymous_reasons`, for all descriptors of a guest, whose family is alone in its jail."""
    reasons = []
    with contextlib.suppress(OSError):  # it has ended
        for fd in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # closed meanwhile
                kind, _, name = os.readlink(f"/proc/{pid}/fd/{fd}").partition(":")
                if kind == "anon_inode" and name not in {*_MOVABLE, _PROCESS}:
                    reasons.append(_of_its_kind(int(fd), name))
    return reasons


def _of_its_kind(fd: int, name: str) -> str:
    return f"descriptor {fd} is {name.strip('[]')}"


def _is_ended_child(pid: int, family: set[int]) -> bool:
    """Whether it is a zombie that one of the family has yet to wait for."""
    try:
        facts = read_facts(pid)
    except ProcessVanished:
        return True
    return facts.state == "Z" and facts.ppid in family


def _sharer(pid: int, counter: dict[str, str], family: set[int]) -> int:
    """Who of its parent and siblings has this eventfd, too, by which they often wake each other; 0: nobody.

    Each would have a counter of its own after a move.
    """
    with contextlib.suppress(ProcessVanished):
        parent = parent_of(pid)
        for other in {parent, *children(parent)} - family - {0}:
            with contextlib.suppress(OSError):  # it has ended
                for fd in map(int, os.listdir(f"/proc/{other}/fd")):
                    with contextlib.suppress(OSError):
                        is_counter = os.readlink(f"/proc/{other}/fd/{fd}").endswith(_COUNTER)
                        if is_counter and _fields(other, fd).get("eventfd-id") == counter.get("eventfd-id"):
                            return other
    return 0


def _fields(pid: int, fd: int) -> dict[str, str]:
    try:
        return fields_of(fdinfo_lines(pid, fd))
    except OSError:
        return {}  # closed meanwhile


class AnonymousCheck(Check):
    """CRIU and the in-place restorer rebuild these descriptors themselves, so this kind only refuses."""

    def descriptor_reasons(self, pid: int, entry: Descriptor) -> list[str] | None:
        return anonymous_reasons(pid, entry.fd, entry.target, self.pids) if entry.kind == "anon" else None

    def acquired_reasons(self, pid: int) -> list[str]:
        return acquired_kinds(pid)


ANONYMOUS = Resource("anonfd", check=AnonymousCheck)
