"""Decides which eventfd, signalfd, timerfd, pidfd and epoll descriptors of a body can be restored in place.  Pure.

Their state is in `OpenFile.details`, as lines in the format of proc_pid_fdinfo(5).
"""

from collections import Counter
from collections.abc import Collection, Iterable

from migrated.probe.fdinfo import epoll_targets
from migrated.probe.fds import COUNTER, SET, SIGNALS, TIMER
from migrated.ptrace.process_state import OpenFile

_READINGS_MAX = 100_000
"""The most reads spent on lowering a semaphore.  They take about 50 ms."""

Watch = tuple[int, int]
"""Events and data of one descriptor in an epoll set."""


def can_set(file: OpenFile, body: Collection[int]) -> bool:
    """Whether the deputy's descriptor can be given the state of the body's `file`.  `body`: the body's descriptors."""
    if file.link == SET:
        return own_watches(file).keys() <= set(body)
    return file.link in (COUNTER, SIGNALS)


def is_far_below(file: OpenFile, own: OpenFile) -> bool:
    """Whether `file` is a semaphore whose count is too far below the deputy's `own`: each read lowers it by only 1."""
    return is_semaphore(file) and value_of(own) - value_of(file) > _READINGS_MAX


def can_make(file: OpenFile, body: Collection[int]) -> bool:
    """Whether a new descriptor with the state of `file` can be created."""
    return file.link == TIMER or process_of(file) != 0 or can_set(file, body)


def process_of(file: OpenFile) -> int:
    """The PID to which a pidfd refers; -1 if that process has been reaped, and 0 if `file` is no pidfd."""
    return next((int(line.split()[1]) for line in file.details if line.startswith("process ")), 0)


def is_semaphore(file: OpenFile) -> bool:
    """Whether an eventfd has EFD_SEMAPHORE set."""
    return "eventfd-semaphore: 1" in file.details


def value_of(file: OpenFile) -> int:
    """The count of an eventfd, or the signal mask of a signalfd."""
    return int(file.details[0].split()[1], 16)


def own_watches(file: OpenFile) -> dict[int, Watch]:
    """Like `watches`, without the displaced entries."""
    displaced = Counter((one.fd, one.events, one.data) for one in file.displaced)
    return {fd: (events, data) for fd, events, data in Counter(epoll_targets(file.details)) - displaced}


def watches(details: Iterable[str]) -> dict[int, Watch]:
    """What an epoll set watches, by descriptor."""
    return {fd: (events, data) for fd, events, data in epoll_targets(details)}
