"""The wording of the reasons why a process cannot move, and advice for each.  Pure.

The survey gives some reasons as the keywords of openMosix's `cantmove` file (`monkey`, `clone_vm`).  That file and JSON
output keep the keywords; messages use the sentences here.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

_SHOWN = 4
NOT_MOUNTED = "is a POSIX message queue, or was opened in another mount namespace"
"""A reason that follows the words "descriptor N"."""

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
    ("monkey|shares POSIX semaphores", "Processes that share memory can only move together: try their common parent."),
    ("since a fork", "Memory stays shared only between a parent and its children that move together."),
    ("io_uring", "If it can do without one, as Node.js and Julia can, start it with mosrun --no-io-uring."),
    ("mmap_dev|direct_io", "It can move once it has closed the device."),
    ("clone_vm|is making a connection|is about to|on its way|not received yet", "Try again in a moment."),
    ("rt_sched", "It can move with a normal policy: chrt --other --pid 0 {pid}."),
    ("traced by", "Detach the debugger or tracer first."),
    ("^(system|zombie)$", ""),
    ("which stays|that others|with its parent|group that stays", "Try the parent of all processes involved."),
    ("nearly all of", "Raise its limit with prlimit --pid {pid} --nofile."),
    ("^descriptor ", "It can move once it has closed that descriptor."),
    ("namespace|seccomp|32-bit|personality|changed root|address space", _START_THERE),
    ("Linux AIO|hugetlb|shadow stack|sealed|secret memory|protection keys|userfaultfd|an unknown", _START_THERE),
)
NAME_CHANGED = "was renamed or replaced just then"


def split(reason: str) -> tuple[int | None, str]:
    """Split a reason into the PID of the descendant it concerns (None for the root) and the reason itself."""
    child = _OF_A_CHILD.match(reason)
    return (int(child[1]), reason[child.end() :]) if child else (None, reason)


def plain(reason: str) -> str:
    """Replace an openMosix keyword by its sentence; other reasons are returned unchanged."""
    word = split(reason)[1]
    return reason.removesuffix(word) + _PLAIN.get(word, word)


def listed(reasons: Sequence[str]) -> str:
    """Join the reasons into one line, showing only the first few: a thousand sockets can give a thousand reasons."""
    more = len(reasons) - _SHOWN
    return ", ".join([*map(plain, reasons[:_SHOWN]), *([f"and {more} more"] if more > 0 else [])])


def advice(pid: int, reason: str) -> str:
    """What the owner of process `pid` can do about the reason, as one sentence; empty when there is nothing."""
    child, word = split(reason)
    found = (text for pattern, text in _ADVICE if re.search(pattern, word))
    return next(found, "Try again when that has changed.").format(pid=child or pid)
