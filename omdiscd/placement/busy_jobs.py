"""Finds out which programs the busy processes and their parents run."""

import contextlib
import os
from typing import Final

from balancer.starts.lifetimes import BusyJob, Executable
from migrated.core.errors import ProcessGone
from migrated.probe.status import parent_of, stat_fields
from omdiscd.balancing.sampling.traffic import Traffic, traffic_of
from omdiscd.io.program_keys import arguments_of, options_checksum, script_checksum, script_of
from omprotocol.known_programs import SHELLS, profile_of

PATH_BYTES_MAX: Final = 255
"""So that all programs and rests fit into one message to the catcher."""
SYSTEM_SHARE: Final = 0.3
"""Beyond this part of its CPU time in the kernel, a process probably works with files, which is slow away."""
CALLS_AT_START, CALLS_PER_CPU_S = 300, 10_000
"""The same for its reads and writes.  Unlike the system time, their count is exact after a few milliseconds."""
LAUNCHED_S, LAUNCHERS_SHARE = 0.3, 0.5
"""Once a job has used this CPU time, ancestors that together have used at most this part of it are its launchers."""
_LAUNCHERS_MAX: Final = 3  # as in npx, sh and a wrapper script
FORKED_WITHOUT_EXEC: Final = 0x40  # PF_FORKNOEXEC


def executable_of(pid: int, path: str = "") -> Executable:
    """The program that a process runs.  `path`: its ELF file, if that is known.  Raises OSError."""
    path = path or os.readlink(f"/proc/{pid}/exe")
    profile = profile_of(path)
    if profile.has_compiler_arguments:
        return Executable(path, options_checksum(arguments_of(pid)))
    if not profile.is_interpreter:
        return Executable(path)
    # That a script gains away by itself says nothing about its runs in a pipeline.
    return Executable(path, script_checksum(path, arguments_of(pid)) + bool(_stage_pipes(pid)))


def _stage_pipes(pid: int) -> frozenset[str]:
    """The new pipes that a shell has given the process as its input or output."""
    with contextlib.suppress(OSError, ProcessGone):  # one has ended, or has closed that descriptor
        if os.path.basename(os.readlink(f"/proc/{(parent := parent_of(pid))}/exe")) in SHELLS:
            own, shells = ({os.readlink(f"/proc/{one}/fd/{fd}") for fd in (0, 1)} for one in (pid, parent))
            return frozenset(name for name in own - shells if name.startswith("pipe:"))
    return frozenset()


def source_of(pid: int) -> str:
    """The path of a process's script, or else of its ELF file; empty if it has ended.  The file need not exist."""
    with contextlib.suppress(OSError):
        path = os.readlink(f"/proc/{pid}/exe")
        script = script_of(os.path.basename(path), arguments_of(pid))
        return os.path.join(os.readlink(f"/proc/{pid}/cwd"), os.fsdecode(script)) if script else path
    return ""


def own_and_parents_file(pid: int) -> tuple[str, ...]:
    """The ELF files of a process and its parent, as far as they can be read."""
    paths = []
    with contextlib.suppress(OSError, ProcessGone):
        paths.append(os.readlink(f"/proc/{pid}/exe"))
        paths.append(os.readlink(f"/proc/{parent_of(pid)}/exe"))
    return tuple(dict.fromkeys(paths))


def busy_job(pid: int, cpu_s: float, *, is_streaming: bool = False) -> BusyJob | None:
    """None for a process that has ended, or is only a fork.  A script's fork, such as a subshell, counts as its run.

    Also None for one that works much in the kernel, unless its program is known to be worth placing.
    """
    with contextlib.suppress(OSError, ProcessGone):
        stat = stat_fields(pid)
        user_ticks, system_ticks = stat.utime, stat.stime
        is_computing = system_ticks <= 1 or system_ticks <= SYSTEM_SHARE * (user_ticks + system_ticks)
        is_computing &= sum(traffic_of(pid, Traffic()).counters[2:]) <= CALLS_AT_START + CALLS_PER_CPU_S * cpu_s
        program = executable_of(pid)
        is_run = program.variant or not stat.flags & FORKED_WITHOUT_EXEC
        if (is_computing or is_streaming or program.profile.is_worth_placing) and is_run and fits_message(program):
            uid, parent = os.stat(f"/proc/{pid}").st_uid, stat.ppid
            launchers, pipes = _launchers(parent, cpu_s), _stage_pipes(pid)
            return BusyJob(uid, program, cpu_s, parent, _parents_program(parent), launchers, is_streaming, pipes)
    return None


def _launchers(ancestor: int, job_cpu_s: float) -> tuple[Executable, ...]:
    """Children that have ended count for their parent: a script with many steps is best placed as a whole."""
    found: list[Executable] = []
    used_s = 0.0
    with contextlib.suppress(OSError, ProcessGone):
        while job_cpu_s >= LAUNCHED_S and len(found) < _LAUNCHERS_MAX:
            stat = stat_fields(ancestor)
            used_s += (stat.cpu_ticks + stat.childrens_ticks) / os.sysconf("SC_CLK_TCK")
            if used_s > LAUNCHERS_SHARE * job_cpu_s:
                break
            found.append(executable_of(ancestor))
            ancestor = stat.ppid
    return tuple(found)


def _parents_program(pid: int) -> Executable | None:
    with contextlib.suppress(OSError):
        if fits_message(program := executable_of(pid)):
            return program
    return None


def fits_message(program: Executable) -> bool:
    """Whether its path is short enough to be passed to the catcher."""
    return len(os.fsencode(program.path)) <= PATH_BYTES_MAX
