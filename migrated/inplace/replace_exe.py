"""Turn a deputy into the program that its body has started with execve(2).

The deputy, with its own credentials, sets what the kernel records about a program: the `exe` link if that differs, the
memory layout and the auxiliary vector. After any step it can become a deputy again. Source: PR_SET_MM_MAP(2const);
prctl_set_mm_map in kernel/sys.c.
"""

import contextlib
import errno
import os
import struct
from collections.abc import Iterator

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.x86 import WORD, Call
from migrated.deputy.create import Deputy
from migrated.deputy.inject_fd import inject_descriptor
from migrated.inplace.own_pages import place_vdso
from migrated.linux.cached_stat import size_and_mtime, stat_cached
from migrated.probe.maps import Mapping, read_stat
from migrated.probe.paths import read_path
from migrated.probe.status import read_auxv
from migrated.ptrace.process_state import BodyState, Program
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.tracee import Tracee
from omprotocol.reason import Reason

_BEFORE_BREAK, _ARGUMENTS = 5, slice(6, 8)
_PR_SET_MM, _PR_SET_MM_MAP = 35, 14
_MAP = struct.Struct("=12QIi")  # struct prctl_mm_map
_SAME_EXE = -1
_SCRATCH_BYTES = 2048
_STACK = 0x132  # MAP_GROWSDOWN | MAP_ANONYMOUS | MAP_FIXED | MAP_PRIVATE


def read_program(pid: int, path: str, mappings: list[Mapping]) -> Program:
    """Describe the program of a stopped process; `path` is its executable as it sees it.

    Raises OSError, ProcessGone.
    """
    versions = {
        one.name: size_and_mtime(stat_cached(f"/proc/{pid}/map_files/{one.start:x}-{one.end:x}"))
        for one in mappings
        if one.is_file and one.flags == "r-xp" and not one.name.endswith(DELETED)
    }
    return Program(path, _bounds(pid), read_auxv(pid), versions)


def is_other_program(deputy: Deputy, program: Program) -> bool:
    """Whether the deputy's layout or auxiliary vector differs from `program`. Raises OSError, ProcessGone."""
    bounds = _bounds(deputy.pid)
    bounds[_ARGUMENTS] = deputy.arguments  # the deputy may be showing its body's command line
    return bounds != program.bounds or read_auxv(deputy.pid) != program.vector


def with_names_at_home(program: Program, mappings: list[Mapping]) -> Program:
    """`program` with the names that its `mappings` have been given at home, where its files may have lost theirs."""
    code = next((one.name for one in mappings if one.is_file and one.start <= program.bounds[0] < one.end), "")
    names = {one.name for one in mappings}
    versions = {name: version for name, version in program.versions.items() if name in names}
    return replace(program, path=code or program.path, versions=versions)


def program_reasons(pid: int, program: Program) -> list[Reason]:
    """Return the reasons why the deputy `pid` cannot become `program`; empty if it can."""
    if program.path.endswith(DELETED):
        return [WhyNotBack.OTHER_PROGRAM(path=program.path)]
    for name, version in program.versions.items():
        try:
            if size_and_mtime(stat_cached(f"/proc/{pid}/root{name}")) != version:
                return [WhyNotBack.OTHER_FILE(path=name)]
        except OSError as error:
            return [WhyNotBack.MISSING_FILE(path=name, error=str(error.strerror))]
    return []


def kept_mappings(present: list[Mapping], wanted: list[Mapping]) -> list[Mapping]:
    """Return the mappings that `become_program` keeps: the kernel's own, moved to their address in `wanted`."""
    return [one for one in wanted if one.is_special]


@contextlib.contextmanager
def opened_program(main: Tracee, deputy: Deputy, path: str, given: int | None) -> Iterator[int | None]:
    """Yield the prepared deputy's descriptor of the program at `path`, or None if its `exe` link is that already.

    `given`: the shim's descriptor of the program, if that has no path. Raises OSError, ProcessGone.
    """
    if given is None:
        fd = call_with_path(main, deputy.stack, Call.OPEN, path, os.O_PATH | os.O_CLOEXEC, 0)
    else:
        fd = inject_descriptor(main, deputy.pid, deputy, given)
    try:
        yield None if _identity(f"/proc/{deputy.pid}/exe") == _identity(f"/proc/{deputy.pid}/fd/{fd}") else fd
    finally:
        main.call(Call.CLOSE, fd)


def _identity(link: str) -> tuple[str, int, int]:
    status = stat_cached(link)
    return read_path(link), status.st_dev, status.st_ino


def become_program(main: Tracee, deputy: Deputy, present: list[Mapping], state: BodyState) -> None:
    """Give the prepared deputy the layout of the program of `state`, with an empty stack.

    Of `present`, its mappings without the deputy's own pages, only the kernel's remain. Raises OSError, ProcessGone,
    TimeoutError.
    """
    for one in present:
        if not one.is_special:
            main.call(Call.MUNMAP, one.start, one.end - one.start)
    place_vdso(main, state.mappings)
    for one in state.mappings:
        if one.name == "[stack]":
            main.call(Call.MMAP, one.start, one.end - one.start, one.protection, _STACK, WORD, 0)
    _set_mm_map(main, deputy, state)


def _set_mm_map(main: Tracee, deputy: Deputy, state: BodyState) -> None:
    program, scratch = state.program, deputy.stack
    if _MAP.size + len(program.vector) > _SCRATCH_BYTES:
        raise OSError(errno.E2BIG, "its auxiliary vector is too long")
    layout = *program.bounds[:_BEFORE_BREAK], state.brk, *program.bounds[_BEFORE_BREAK:]
    main.write(scratch, _MAP.pack(*layout, scratch + _MAP.size, len(program.vector), _SAME_EXE) + program.vector)
    main.call(Call.PRCTL, _PR_SET_MM, _PR_SET_MM_MAP, scratch, _MAP.size, 0)


def _bounds(pid: int) -> list[int]:
    stat = read_stat(pid)
    before_break = stat.startcode, stat.endcode, stat.start_data, stat.end_data, stat.start_brk
    return [*before_break, stat.startstack, stat.arg_start, stat.arg_end, stat.env_start, stat.env_end]
