"""Makes `exe` and `environ` of a deputy those of the program that its body has started, for `pidof` and `killall`.

The deputy executes that program, as it would in a restore in place (deputy_exec.py).  Nobody can write to the file from
then on, and a descendant's deputy ends a little later than its body, whose parent may overwrite the file at once.  So
that deputy follows only to a program that its user cannot change.
"""

import os
import stat
from functools import partial
from typing import Final

import msgspec

from migrated.core.x86 import PAGE_BYTES, WORD, Call
from migrated.deputy.cmdline import change_layout, read_names, show_names
from migrated.deputy.create import Deputy
from migrated.deputy.exit_delay import allow_exit
from migrated.deputy.remote_calls import hurried, run_in_deputy
from migrated.inplace.deputy_exec import exec_in_deputy
from migrated.inplace.restore_state import read_death_signal, set_death_signal
from migrated.probe.maps import read_stat, read_status, read_text
from migrated.probe.paths import read_own_links
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.tracee import Tracee

_ENVIRONMENT_BYTES: Final = 256 << 10
"""A longer environment is shown only up to here."""
_READ_WRITE, _NEW_STACK = 3, 0x100122  # MAP_FIXED_NOREPLACE | MAP_GROWSDOWN | MAP_ANONYMOUS | MAP_PRIVATE


class RunningProgram(msgspec.Struct, frozen=True):
    """`start`: see `program_start`.  `path`, `environment`: /proc/PID/exe and /proc/PID/environ."""

    start: tuple[int, int]
    path: bytes
    environment: bytes


def program_start(pid: int) -> tuple[int, int]:
    """The addresses of code and stack, which an exec picks anew, and a fork or a move keeps.  Raises ProcessGone."""
    fields = read_stat(pid)
    return fields.startcode, fields.startstack


def read_running_program(pid: int) -> RunningProgram:
    """Blocks while the process changes its mappings.  Raises ProcessGone, OSError."""
    start, (path,) = program_start(pid), read_own_links(pid, ["exe"])
    return RunningProgram(start, os.fsencode(path), os.fsencode(read_text(pid, "environ"))[:_ENVIRONMENT_BYTES])


def show_program(deputy: Deputy, wanted: RunningProgram, *, is_root: bool) -> bool:
    """Make the deputy show `wanted`.  Returns whether it has called execve(2), and so has lost its memory and threads.

    Blocks for about 10 ms.  Raises as `run_in_deputy` does.
    """
    present = read_running_program(deputy.pid)
    if present.start == wanted.start or (present.path, present.environment) == (wanted.path, wanted.environment):
        return False
    names = read_names(deputy.pid)
    allow_exit(deputy.pid)
    with hurried(deputy.pid):
        if has_executed := run_in_deputy(deputy.pid, deputy, partial(_execute, deputy, wanted, is_root)):
            show_names(deputy, names)
    return has_executed


def _execute(deputy: Deputy, wanted: RunningProgram, is_root: bool, main: Tracee) -> bool:
    program = call_with_path(main, deputy.stack, Call.OPEN, os.fsdecode(wanted.path), os.O_PATH | os.O_CLOEXEC, 0)
    interrupted = main.saved, main.saved_mask
    try:
        if not is_root and _may_change(deputy.pid, program):
            return False
        main.die_with_us()
        death_signal = read_death_signal(main, deputy.stack)
        exec_in_deputy(main, deputy, program)
        set_death_signal(main, death_signal)
        _show_environment(main, deputy, wanted.environment[:_ENVIRONMENT_BYTES])
        return True
    finally:
        main.saved, main.saved_mask = interrupted  # its own pages are as they were, so it goes on where it was stopped
        main.call(Call.CLOSE, program)


def _may_change(pid: int, fd: int) -> bool:
    file = os.stat(f"/proc/{pid}/fd/{fd}")
    return bool(file.st_uid or file.st_mode & (stat.S_IWGRP | stat.S_IWOTH)) or "0" in read_status(pid)["Uid"].split()


def _show_environment(main: Tracee, deputy: Deputy, environment: bytes) -> None:
    """It takes the place of the former stack, which a return neither keeps nor uses for the rounds."""
    end = -(-deputy.arguments[1] // PAGE_BYTES) * PAGE_BYTES
    start = end - len(environment)
    low = min(start, deputy.arguments[0]) & -PAGE_BYTES
    main.call(Call.MMAP, low, end - low, _READ_WRITE, _NEW_STACK, WORD, 0)
    main.write(start, environment)
    change_layout(main, deputy, deputy.arguments, stack=(low, start, end))
