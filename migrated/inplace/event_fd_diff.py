"""Descriptors for events: which of them can be set or made like a body's.  Pure.

What is to be known of one stands in OpenFile.details, as the lines of proc_pid_fdinfo(5) have it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from migrated.probe.fdinfo import epoll_targets
from migrated.probe.fds import COUNTER, SET, SIGNALS, TIMER
from migrated.ptrace.process_state import OpenFile

_READINGS_MAX = 100_000
"""Some 50 ms."""

Watch = tuple[int, int]
"""Events and data of one descriptor in an epoll set."""


def can_set(file: OpenFile, body: Collection[int]) -> bool:
    """Whether the original's own can be set as the body's `file` is; `body`: the descriptors of that."""
    if file.link == SET:
        return watches(file.details).keys() <= set(body)
    return file.link in (COUNTER, SIGNALS)


def is_far_below(file: OpenFile, own: OpenFile) -> bool:
    """Whether the original's `own` semaphore, which goes down by one at each reading, would take too long to set."""
    return is_semaphore(file) and value_of(own) - value_of(file) > _READINGS_MAX


def can_make(file: OpenFile, body: Collection[int]) -> bool:
    """Whether one like it can be made."""
    return file.link == TIMER or can_set(file, body)


def is_semaphore(file: OpenFile) -> bool:
    """Whether a counter gives one at each reading."""
    return "eventfd-semaphore: 1" in file.details


def value_of(file: OpenFile) -> int:
    """What a counter has counted, or the signals of a signalfd."""
    return int(file.details[0].split()[1], 16)


def watches(details: Iterable[str]) -> dict[int, Watch]:
    """What an epoll set watches, by descriptor."""
    return {fd: (events, data) for fd, events, data in epoll_targets(details)}
