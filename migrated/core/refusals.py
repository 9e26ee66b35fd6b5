"""Reasons against a move, worded for people.  Pure.

The survey gives some reasons as the words of openMosix's `cantmove` file (`monkey`, `clone_vm`).  Those stay in that
file and in JSON; messages use the sentences here.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

_SHOWN = 4
NOT_MOUNTED = "is a POSIX message queue, or was opened in another mount namespace"
"""Said of a descriptor."""

_OF_A_CHILD = re.compile(r"its child process ([0-9]+): ")
_PLAIN = {
    "monkey": "it shares memory with a process outside its own tree",
    "mmap_dev": "it has the memory of a device mapped",
    "direct_io": "it has a device open",
    "clone_vm": "it is in a vfork, with a child that still runs in its parent's memory",
    "rt_sched": "it has a real-time scheduling policy",
    "system": "it is init, a kernel thread, or closed even to root",
    "zombie": "it has ended",
}
_START_THERE = "Such a process cannot move; to use another node, start it there."
_ADVICE = (
    ("^root may not access", "It can move if root may search the directories on that path and read its programs."),
    ("^it shares the ", "Try the parent of all processes under that limit."),
    ("monkey", "Processes that share memory can only move together: try their common parent."),
    ("mmap_dev|direct_io", "It can move once it has closed the device."),
    ("clone_vm|is making a connection|is about to|on its way|not received yet", "Try again in a moment."),
    ("rt_sched", "It can move with a normal policy: chrt --other --pid 0 {pid}."),
    ("traced by", "Detach the debugger or tracer first."),
    ("^(system|zombie)$", ""),
    ("which stays|that others|with its parent|group that stays", "Try the parent of all processes involved."),
    ("nearly all of", "Raise its limit with prlimit --pid {pid} --nofile."),
    ("^descriptor ", "It can move once it has closed that descriptor."),
    ("namespace|seccomp|32-bit|personality|changed root|address space", _START_THERE),
)
NAME_CHANGED = "was renamed or replaced just then"


def split(reason: str) -> tuple[int | None, str]:
    """The descendant that a reason is about (None: the process itself), and the reason proper."""
    child = _OF_A_CHILD.match(reason)
    return (int(child[1]), reason[child.end() :]) if child else (None, reason)


def plain(reason: str) -> str:
    """The reason with a sentence in place of openMosix's word; other reasons are returned as they are."""
    word = split(reason)[1]
    return reason.removesuffix(word) + _PLAIN.get(word, word)


def listed(reasons: Sequence[str]) -> str:
    """All of them in one line, or the first few: a thousand sockets can be a thousand reasons."""
    more = len(reasons) - _SHOWN
    return ", ".join([*map(plain, reasons[:_SHOWN]), *([f"and {more} more"] if more > 0 else [])])


def advice(pid: int, reason: str) -> str:
    """What the owner of process `pid` can do about the reason, as one sentence; empty when there is nothing."""
    child, word = split(reason)
    found = (text for pattern, text in _ADVICE if re.search(pattern, word))
    return next(found, "Try again when that has changed.").format(pid=child or pid)
