"""Turn a deputy into the program that its body has started with execve(2), without calling execve.

A real execve could kill the deputy halfway, and could combine the privileges of a set-user-ID file with memory that the
user has written. Instead the deputy, with its own credentials, sets what the kernel records about a program: the memory
layout, the auxiliary vector and the `exe` link. After any step it can become a deputy again. Source:
PR_SET_MM_MAP(2const); prctl_set_mm_map in kernel/sys.c.
"""

from __future__ import annotations

import contextlib
import errno
import os
import struct
from pathlib import Path

from msgspec.structs import replace

from migrated.core.deleted_suffix import DELETED
from migrated.core.reasons.returning import WhyNotBack
from migrated.core.x86 import WORD, Call
from migrated.deputy.create import Deputy
from migrated.deputy.inject_fd import inject_descriptor
from migrated.inplace.own_pages import place_vdso
from migrated.linux import syscalls
from migrated.linux.cached_stat import size_and_mtime, stat_cached
from migrated.probe.maps import Mapping, read_stat
from migrated.probe.status import read_auxv
from migrated.ptrace.process_state import BodyState, Program
from migrated.ptrace.scratch import call_with_path
from migrated.ptrace.tracee import InjectedCallFailed, Tracee
from omprotocol.reason import Reason

_BOUNDS = (23, 24, 42, 43, 44, 25, 45, 46, 47, 48)
"""Indexes in the result of `read_stat`: code, data, start of heap and stack, arguments, environment."""
_BEFORE_BREAK, _ARGUMENTS = 5, slice(6, 8)
_PR_SET_MM, _PR_SET_MM_MAP = 35, 14
_MAP = struct.Struct("=12QIi")  # struct prctl_mm_map
_SCRATCH_BYTES = 2048
_STACK = 0x132  # MAP_GROWSDOWN | MAP_ANONYMOUS | MAP_FIXED | MAP_PRIVATE
_CLONE_VM, _CLONE_NEWUSER = 0x100, 0x1000_0000
_FORBIDDING = {
    "user/max_user_namespaces": "0",
    "kernel/unprivileged_userns_clone": "0",  # Debian
    "kernel/apparmor_restrict_unprivileged_userns": "1",  # Ubuntu: it can be created, but gives no capability
}
"""The sysctls, with their values, that deny a user the capability in a new user namespace."""


def can_replace_program(pid: int) -> bool:
    """Whether this node's settings let the deputy of `pid` set its `exe` link.  Raises ProcessGone."""
    return syscalls.has_capability(syscalls.CAP_SYS_ADMIN, pid) or allows_user_namespaces()


def allows_user_namespaces() -> bool:
    """Whether no sysctl takes from ordinary users what `_call_as_capable` needs."""
    return not sysctls_against_user_namespaces()


def sysctls_against_user_namespaces() -> list[str]:
    """Those that make `allows_user_namespaces` false, each as NAME=VALUE."""
    found = []
    for name, forbidding in _FORBIDDING.items():
        with contextlib.suppress(FileNotFoundError):  # this kernel lacks it
            if Path("/proc/sys", name).read_text().strip() == forbidding:
                found.append(f"{name.replace('/', '.')}={forbidding}")
    return found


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


def become_program(
    main: Tracee, deputy: Deputy, present: list[Mapping], state: BodyState, exe: int | None = None
) -> None:
    """Make the prepared deputy the program of `state`, with an empty stack.

    Of `present`, its mappings without the deputy's own pages, only the kernel's remain. `exe`: the shim's descriptor of
    the program, if that has no path. Raises OSError, ProcessGone, TimeoutError.
    """
    for one in present:
        if not one.is_special:
            main.call(Call.MUNMAP, one.start, one.end - one.start)
    place_vdso(main, state.mappings)
    for one in state.mappings:
        if one.name == "[stack]":
            main.call(Call.MMAP, one.start, one.end - one.start, one.protection, _STACK, WORD, 0)
    _set_mm_map(main, deputy, state, exe)


def _set_mm_map(main: Tracee, deputy: Deputy, state: BodyState, exe: int | None) -> None:
    program, scratch = state.program, deputy.stack
    if _MAP.size + len(program.vector) > _SCRATCH_BYTES:
        raise OSError(errno.E2BIG, "its auxiliary vector is too long")
    if exe is None:
        file = call_with_path(main, scratch, Call.OPEN, program.path, os.O_RDONLY | os.O_CLOEXEC, 0)
    else:
        file = inject_descriptor(main, deputy.pid, deputy, exe)
    try:
        layout = *program.bounds[:_BEFORE_BREAK], state.brk, *program.bounds[_BEFORE_BREAK:]
        main.write(scratch, _MAP.pack(*layout, scratch + _MAP.size, len(program.vector), file) + program.vector)
        arguments = _PR_SET_MM, _PR_SET_MM_MAP, scratch, _MAP.size, 0
        try:
            main.call(Call.PRCTL, *arguments)
        except InjectedCallFailed as error:
            if error.errno != errno.EPERM:
                raise
            _call_as_capable(main, arguments)
    finally:
        main.call(Call.CLOSE, file)


def _call_as_capable(main: Tracee, arguments: tuple[int, ...]) -> None:
    """Make the prctl call from a temporary child that shares the deputy's memory and has a new user namespace.

    Setting `exe` takes a capability in the caller's user namespace, which such a child has. Any user may create one if
    the administrator allows unprivileged user namespaces. The child runs no code of its own.
    """
    with main.temporary_child(_CLONE_VM | _CLONE_NEWUSER) as child:
        child.call(Call.PRCTL, *arguments)


def _bounds(pid: int) -> list[int]:
    stat = read_stat(pid)
    return [int(stat[field]) for field in _BOUNDS]
