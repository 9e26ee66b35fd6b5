"""Make `ps` show the body's current name and command line for its deputy, for example after execve(2).

The command line is stored after the deputy's code, and the kernel is pointed at it. The original arguments are never
overwritten, and `show_own_arguments` points the kernel back at them. Source: PR_SET_MM_MAP(2const), which needs no
privilege.
"""

import os
import struct

import msgspec

from migrated.core.x86 import PAGE_BYTES, Call
from migrated.deputy.blob import CODE
from migrated.deputy.create import Deputy
from migrated.deputy.remote_calls import run_in_deputy
from migrated.probe.maps import argument_range, read_stat, read_text
from migrated.ptrace.tracee import Tracee

_PR_SET_NAME, _PR_SET_MM, _PR_SET_MM_MAP = 15, 35, 14
_MAP = struct.Struct("=12QIi")  # struct prctl_mm_map
_NAME_BYTES = 15
LINE_BYTES = 3000
_SCRATCH_AT, _LINE_AT = len(CODE), PAGE_BYTES - LINE_BYTES
assert _SCRATCH_AT + _MAP.size <= _LINE_AT


class Names(msgspec.Struct, frozen=True):
    """The contents of /proc/PID/comm (without the newline) and /proc/PID/cmdline."""

    name: bytes
    line: bytes

    def cut(self) -> Names:
        """Return the names truncated to the lengths that a deputy can show."""
        return Names(self.name[:_NAME_BYTES], self.line[: LINE_BYTES - 1].rstrip(b"\0") + b"\0")


def read_names(pid: int) -> Names:
    """Read the truncated names of a process. Blocks while it changes its mappings. Raises ProcessGone."""
    name, line = (os.fsencode(read_text(pid, file)) for file in ("comm", "cmdline"))
    return Names(name.removesuffix(b"\n"), line).cut()


def show_names(record: Deputy, names: Names) -> None:
    """Make the deputy show `names`, unless it already does. Blocks and raises as `run_in_deputy` does."""
    present, wanted = read_names(record.pid), names.cut()

    def show(deputy: Tracee) -> None:
        # Move the arguments only if needed: their address identifies the deputy as a fork of its program.
        if present.line != wanted.line:
            line = record.code + _LINE_AT
            deputy.write(line, wanted.line)
            change_layout(deputy, record, (line, line + len(wanted.line)))
        deputy.write(record.code + _SCRATCH_AT, wanted.name + b"\0")
        deputy.call(Call.PRCTL, _PR_SET_NAME, record.code + _SCRATCH_AT)

    if present != wanted:
        run_in_deputy(record.pid, record, show)


def show_own_arguments(deputy: Tracee, record: Deputy) -> None:
    """Point the kernel back at the original command line of a prepared deputy. Raises OSError, ProcessGone."""
    if argument_range(record.pid)[0] == record.code + _LINE_AT:
        change_layout(deputy, record, record.arguments)


def change_layout(
    tracee: Tracee, deputy: Deputy, line: tuple[int, int], stack: tuple[int, int, int] | None = None
) -> None:
    """Set the address range of a prepared deputy's command line. Raises OSError, ProcessGone.

    `stack`: a new address of its stack, and the range of its environment.
    """
    stat = read_stat(deputy.pid)  # PR_SET_MM_MAP sets the whole layout, so pass the rest unchanged
    stack_start, *environment = stack or (stat.startstack, stat.env_start, stat.env_end)
    layout = [stat.startcode, stat.endcode, stat.start_data, stat.end_data, stat.start_brk]
    layout += [tracee.call(Call.BRK, 0), stack_start, *line, *environment]
    tracee.write(deputy.code + _SCRATCH_AT, _MAP.pack(*layout, 0, 0, -1))  # no auxiliary vector, no executable
    tracee.call(Call.PRCTL, _PR_SET_MM, _PR_SET_MM_MAP, deputy.code + _SCRATCH_AT, _MAP.size, 0)
