"""Finds out which programs the busy processes run, and which of their parents could be placed in their stead."""

from __future__ import annotations

import contextlib
import os
from typing import Final

from balancer.lifetimes import BusyJob, Executable
from migrated.probe.status import ProcessVanished, children_or_empty, parent_of, stat_fields
from omdiscd.balancing.traffic import Traffic, traffic_of
from omdiscd.io.program_keys import arguments_of, is_interpreter, script_checksum

PATH_BYTES_MAX: Final = 255
"""So that all programs and rests fit into one message to the catcher."""
SYSTEM_SHARE: Final = 0.3
"""Beyond this part of its CPU time in the kernel, a process probably works with files, which is slow away."""
CALLS_AT_START, CALLS_PER_CPU_S = 300, 10_000
"""The same for its reads and writes.  Unlike the system time, their count is exact after a few milliseconds."""
_FORKED_WITHOUT_EXEC: Final = 0x40  # PF_FORKNOEXEC
_FLAGS, _CHILDREN_FAULTS, _USER_TIME, _SYSTEM_TIME, _CHILDREN_TIMES = 6, 8, 11, 12, slice(13, 15)
_SCHEDULERS: Final = frozenset({"make", "gmake", "ninja", "samu", "xargs", "find", "cargo", "go", "cmake", "ctest"})
"""These may have one child at the moment, but start many."""


def executable_of(pid: int) -> Executable:
    """The program that a process runs.  Raises OSError."""
    path = os.readlink(f"/proc/{pid}/exe")
    return Executable(path, script_checksum(os.path.basename(path), arguments_of(pid)))


def own_and_parents_file(pid: int) -> tuple[str, ...]:
    """The ELF files of a process and its parent, as far as they can be read."""
    paths = []
    with contextlib.suppress(OSError, ProcessVanished):
        paths.append(os.readlink(f"/proc/{pid}/exe"))
        paths.append(os.readlink(f"/proc/{parent_of(pid)}/exe"))
    return tuple(dict.fromkeys(paths))


def busy_job(pid: int, cpu_s: float, known: list[Executable]) -> BusyJob | None:
    """None for a process that has ended, or is only a fork, which no exec could place.

    Also None for one that works much in the kernel, unless it is a compiler, whose first runs load its libraries.
    """
    with contextlib.suppress(OSError, ProcessVanished):
        stat = stat_fields(pid)
        user_ticks, system_ticks = int(stat[_USER_TIME]), int(stat[_SYSTEM_TIME])
        is_computing = system_ticks <= 1 or system_ticks <= SYSTEM_SHARE * (user_ticks + system_ticks)
        is_computing &= sum(traffic_of(pid, Traffic()).counters[2:]) <= CALLS_AT_START + CALLS_PER_CPU_S * cpu_s
        program = executable_of(pid)
        if (is_computing or program.is_compiler) and not int(stat[_FLAGS]) & _FORKED_WITHOUT_EXEC:
            uid, parent = os.stat(f"/proc/{pid}").st_uid, int(stat[1])
            parents = []
            if stat[_CHILDREN_FAULTS] != "0" or children_or_empty(pid):
                parents.append(program)
            with contextlib.suppress(OSError):
                parents.append(executable_of(parent))
            job = BusyJob(uid, program, cpu_s, parent, _driver(parent, uid, known), tuple(parents))
            if all(len(os.fsencode(one.path)) <= PATH_BYTES_MAX for one in (job.program, job.driver) if one):
                return job
    return None


def _driver(pid: int, uid: int, known: list[Executable]) -> Executable | None:
    """The program of a parent that has been started just for its child.

    An interpreter is never taken for one: its script may be a whole build.
    """
    with contextlib.suppress(OSError, ProcessVanished):
        stat, program = stat_fields(pid), executable_of(pid)
        if program in known:
            return program
        name = os.path.basename(program.path)
        is_first_child = stat[_CHILDREN_TIMES] == ["0", "0"] and not int(stat[_FLAGS]) & _FORKED_WITHOUT_EXEC
        is_plain = not is_interpreter(name) and name not in _SCHEDULERS
        if is_first_child and is_plain and os.stat(f"/proc/{pid}").st_uid == uid:
            return program
    return None
