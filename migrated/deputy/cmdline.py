"""Name and command line that `ps` shows of a deputy, when its body has got others, as by execve(2).

The line lies behind the deputy's code, and the kernel is told to look there.  The process's own arguments are never
touched: `show_own_arguments` has it look at those again.  Source: PR_SET_MM_MAP(2const), which needs no privilege.
"""

from __future__ import annotations

import os
import struct

import msgspec

from migrated.core.x86 import PAGE_BYTES, Call
from migrated.deputy.blob import CODE
from migrated.deputy.create import Hollow
from migrated.deputy.remote_calls import order
from migrated.probe.maps import argument_range, read_stat, read_text
from migrated.ptrace.tracee import Tracee

_PR_SET_NAME, _PR_SET_MM, _PR_SET_MM_MAP = 15, 35, 14
_MAP = struct.Struct("=12QIi")  # struct prctl_mm_map
_BEFORE_BREAK = (23, 24, 42, 43, 44)
"""start_code, end_code, start_data, end_data and start_brk, counted as read_stat does."""
_STACK, _ENVIRONMENT = 25, (47, 48)
_NAME_BYTES = 15
LINE_BYTES = 3000
_SCRATCH_AT, _LINE_AT = len(CODE), PAGE_BYTES - LINE_BYTES
assert _SCRATCH_AT + _MAP.size <= _LINE_AT


class Names(msgspec.Struct, frozen=True):
    """As `comm` (without its newline) and `cmdline` in /proc."""

    name: bytes
    line: bytes

    def cut(self) -> Names:
        """As much of them as a deputy can show."""
        return Names(self.name[:_NAME_BYTES], self.line[: LINE_BYTES - 1].rstrip(b"\0") + b"\0")


def read_names(pid: int) -> Names:
    """Those of a process, cut.  Blocks while that changes its mappings.  Raises ProcessGone."""
    name, line = (os.fsencode(read_text(pid, file)) for file in ("comm", "cmdline"))
    return Names(name.removesuffix(b"\n"), line).cut()


def show_names(hollow: Hollow, names: Names) -> None:
    """Have the deputy show these, unless it does.  Blocks and raises as `order` does."""
    present, wanted = read_names(hollow.pid), names.cut()

    def show(deputy: Tracee) -> None:
        if present.line != wanted.line:  # else it stays known as a fork of its program, by where its arguments lie
            line = hollow.code + _LINE_AT
            deputy.write(line, wanted.line)
            _point_at(deputy, hollow, line, line + len(wanted.line))
        deputy.write(hollow.code + _SCRATCH_AT, wanted.name + b"\0")
        deputy.call(Call.PRCTL, _PR_SET_NAME, hollow.code + _SCRATCH_AT)

    if present != wanted:
        order(hollow.pid, hollow, show)


def show_own_arguments(deputy: Tracee, hollow: Hollow) -> None:
    """The deputy, which is held, is to be the process again.  Raises OSError, ProcessGone."""
    if argument_range(hollow.pid)[0] == hollow.code + _LINE_AT:
        _point_at(deputy, hollow, *hollow.arguments)


def _point_at(deputy: Tracee, hollow: Hollow, start: int, end: int) -> None:
    """The call sets all that the kernel knows of the layout; the rest stays as it is."""
    stat = read_stat(hollow.pid)
    layout = [int(stat[field]) for field in _BEFORE_BREAK]
    layout += [deputy.call(Call.BRK, 0), int(stat[_STACK]), start, end, *(int(stat[field]) for field in _ENVIRONMENT)]
    deputy.write(hollow.code + _SCRATCH_AT, _MAP.pack(*layout, 0, 0, -1))  # no auxiliary vector, no executable
    deputy.call(Call.PRCTL, _PR_SET_MM, _PR_SET_MM_MAP, hollow.code + _SCRATCH_AT, _MAP.size, 0)
