"""Read the open descriptors and resource limits of a process from /proc, without changing the process.

Source: proc(5), asm-generic/resource.h.
"""

import os
from collections.abc import Container, Mapping

from migrated.core.errors import ProcessGone
from migrated.images.eventfd import counts_as_semaphore
from migrated.images.timerfd import SAME_CLOCKS
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import fdinfo_lines, fields_of
from migrated.probe.fd_kinds import reported_kind
from migrated.probe.fdinfo import inotify_watch
from migrated.probe.fds import COUNTER
from migrated.probe.maps import as_process_gone
from migrated.probe.paths import read_own_links
from migrated.probe.status import read_rlimits
from migrated.ptrace.process_state import BodyState, OpenFile
from migrated.ptrace.timerfd_state import read_timer_descriptor
from migrated.ptrace.tracee import raw_syscall

_SYS_KCMP = 312
_KCMP_FILE, _LESS = 0, 1
_DETAILS = ("tfd:", "eventfd-count:", "sigmask:", "inotify ", "clockid:", "NSpid:")
_INOTIFY_EVENTS = 0xFFF
ALL_NUMBERS = range(1 << 31)
CREATION_FLAGS = os.O_CREAT | os.O_EXCL | os.O_TRUNC | os.O_NOCTTY
PATH_ONLY_FLAGS = CREATION_FLAGS | os.O_NOFOLLOW | os.O_TMPFILE
"""Flags of open(2) that must be left out when a file is reopened through /proc/PID/fd."""


def read_open_files(pid: int, without_details: Container[int] = ()) -> list[OpenFile]:
    """Return all descriptors of a stopped process, in ascending order. Raises ProcessGone, OSError.

    `without_details` must include any eventfd that a running process shares: on older kernels, examining it changes
    its count for a moment.
    """
    try:
        numbers = sorted(int(name) for name in os.listdir(f"/proc/{pid}/fd"))
    except (FileNotFoundError, ProcessLookupError) as error:
        raise ProcessGone(pid) from error
    links = read_own_links(pid, [f"fd/{fd}" for fd in numbers])
    found: list[OpenFile] = []
    firsts: dict[str, list[tuple[int, int]]] = {}
    for fd, link in zip(numbers, links, strict=True):
        try:
            status = stat_cached(f"/proc/{pid}/fd/{fd}")
        except FileNotFoundError as error:
            raise ProcessGone(pid) from error
        with as_process_gone(pid):
            info = fdinfo_lines(pid, fd)
        fields = fields_of(info)
        _, twin = first_with_same_file((pid, fd), firsts.setdefault(link, []))
        details = [] if fd in without_details else details_of(pid, fd, link, info)
        flags, offset = int(fields["flags"], 8), int(fields["pos"])
        timer = read_timer_descriptor(fields)
        found.append(
            OpenFile(fd, link, reported_kind(link, status), flags, offset, twin, details, status.st_ino, timer)
        )
    return found


def find_shared(states: Mapping[int, BodyState]) -> None:
    """Set `OpenFile.shared` for all files of a stopped process tree. `states` is keyed by PID on this machine."""
    firsts: dict[str, list[tuple[int, int]]] = {}
    for pid, state in states.items() if len(states) > 1 else ():
        for file in state.files:
            holder, fd = first_with_same_file((pid, file.fd), firsts.setdefault(file.link, []))
            file.shared = states[holder].pid, fd


def details_of(pid: int, fd: int, link: str, info: list[str]) -> list[str]:
    """`OpenFile.details` of a descriptor whose fdinfo has the lines `info`.  Raises OSError."""
    details = sorted(detail_of(line) for line in info if line.startswith(_DETAILS))
    return [*details, f"eventfd-semaphore: {counts_as_semaphore(pid, fd):d}"] if link == COUNTER else details


def detail_of(line: str) -> str:
    """Reduce a line of fdinfo to the part that is the same on every node."""
    words = line.split()
    if words[0] == "clockid:":
        return f"clockid: {SAME_CLOCKS.get(int(words[1]), words[1])}"
    if words[0] == "NSpid:":
        return f"process {words[-1]}"
    if words[0] != "inotify":
        return " ".join(words[:6])
    fields = inotify_watch(line)
    return f"inotify {fields['wd']} {int(fields['mask'], 16) & _INOTIFY_EVENTS:x}"


def first_with_same_file(descriptor: tuple[int, int], firsts: list[tuple[int, int]]) -> tuple[int, int]:
    """Return the first (PID, fd) seen so far that has the same open file description as `descriptor`.

    `firsts` has one entry for each description seen with the same /proc link, in kcmp(2) order. If none matches,
    `descriptor` is inserted and returned.
    """
    low, high = 0, len(firsts)
    while low < high:
        middle = (low + high) // 2
        order = _compare(descriptor, firsts[middle])
        if order == 0:
            return firsts[middle]
        low, high = (low, middle) if order == _LESS else (middle + 1, high)
    firsts.insert(low, descriptor)
    return descriptor


def is_same_open_file(first: tuple[int, int], second: tuple[int, int]) -> bool:
    """Whether two descriptors, each given as (PID, fd), refer to the same open file description."""
    return _compare(first, second) == 0


def _compare(first: tuple[int, int], second: tuple[int, int]) -> int:
    """Order two open file descriptions with kcmp(2): 0 if equal, _LESS if the first is less or the call fails."""
    try:
        return raw_syscall(_SYS_KCMP, first[0], second[0], _KCMP_FILE, first[1], second[1])
    except OSError:
        return _LESS


def read_limits(pid: int) -> dict[int, tuple[int, int]]:
    """Return the resource limits of a process: RLIMIT_ number -> (soft, hard)."""
    with as_process_gone(pid):
        return read_rlimits(pid)
