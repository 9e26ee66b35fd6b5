"""Has a deputy call execve(2) and stay a deputy, so that its `exe` link names its body's program.

Any other way to set that link takes a capability.  The program runs no instruction: its mappings are dropped at once,
and so are any privileges that its file gives.  An execve can kill its caller halfway, so a temporary child goes through
all steps first.  While that child exists, nobody can write to the file.

The user can rewrite the deputy's pages, and so choose which file is executed, with its privileges.  Hence nothing from
those pages enters the process until /proc shows that it has its former rights.  Source: "Effect on process attributes"
in execve(2).
"""

import contextlib
import errno
import os
import signal
import struct
from collections.abc import Iterator
from typing import Final

from migrated.core.login_rights import HARMLESS_MODES
from migrated.core.x86 import PAGE_BYTES, TASK_TOP, WORD, Call
from migrated.deputy.blob import CODE, SITE_OFFSET
from migrated.deputy.create import Deputy
from migrated.deputy.fanotify import own_exec_unwatched
from migrated.images.processes import signal_number
from migrated.inplace.own_pages import move_pages
from migrated.inplace.restore_state import set_cloexec
from migrated.probe.status import security_label
from migrated.ptrace.capabilities import (
    ThreadCredentials,
    credentials_of,
    read_thread_credentials,
    remains_after_exec,
    set_thread_credentials,
)
from migrated.ptrace.fd_state import read_open_files
from migrated.ptrace.scratch import scratch_in
from migrated.ptrace.tracee import InjectedCallFailed, Tracee

_USER_TOP: Final = TASK_TOP - PAGE_BYTES
_CLONE_VM: Final = 0x100
_AT_EMPTY_PATH: Final = 0x1000
_PR_GET_DUMPABLE, _PR_SET_DUMPABLE, _PR_SET_NAME, _PR_GET_NAME = 3, 4, 15, 16
_READ_EXECUTE, _READ_WRITE = 5, 3
_PRIVATE_ANONYMOUS, _MAP_FIXED, _MAP_GROWSDOWN, _MAP_NORESERVE = 0x22, 0x10, 0x100, 0x4000
_ARGUMENTS: Final = struct.Struct("=2Q")
"""An argument vector of one string.  Its closing null pointer also serves as that string, path and environment."""


def exec_in_deputy(main: Tracee, deputy: Deputy, program: int) -> None:
    """Make the prepared deputy, which has one thread, execute the file at its descriptor `program`.

    It keeps its descriptors, its name and its own pages, and has no other mapping afterwards.  Raises OSError,
    ProcessGone or TimeoutError; it is then still a deputy, or has been killed.
    """
    with own_exec_unwatched(f"/proc/{main.tid}/fd/{program}"), main.temporary_child(_CLONE_VM) as trial:
        _execute(trial, deputy, program)
        with _descriptors_kept(main):
            _execute(main, deputy, program)


@contextlib.contextmanager
def _descriptors_kept(main: Tracee) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        for entry in read_open_files(main.tid):
            if entry.flags & os.O_CLOEXEC:
                set_cloexec(main, entry.fd, 0)
                undo.callback(set_cloexec, main, entry.fd, os.O_CLOEXEC)
        yield


def _execute(process: Tracee, deputy: Deputy, program: int) -> None:
    before, label = credentials_of(process.tid, 0), security_label(process.tid)
    is_dumpable = process.call(Call.PRCTL, _PR_GET_DUMPABLE) == 1
    process.call(Call.SET_ROBUST_LIST, 0, 24)  # or the kernel follows these stale addresses
    process.call(Call.SET_TID_ADDRESS, 0)
    arguments, null, name = deputy.stack, deputy.stack + 8, deputy.stack + _ARGUMENTS.size
    process.call(Call.PRCTL, _PR_GET_NAME, name)
    process.write(arguments, _ARGUMENTS.pack(null, 0))
    code, stack = process.read(deputy.code, PAGE_BYTES), process.read(deputy.stack, PAGE_BYTES)
    _use_lasting_ids(process, before)
    refusal = None
    with _killed_on_failure(process):
        try:
            process.call(Call.EXECVEAT, program, null, arguments, null, _AT_EMPTY_PATH)
        except InjectedCallFailed as error:
            if signal.SIGSEGV in map(signal_number, process.pending(shared=False)):  # it has failed halfway
                raise
            refusal = error
        _restore_rights(process, before, label)
        if not is_dumpable:  # or its user could take the descriptors that it has kept
            process.call(Call.PRCTL, _PR_SET_DUMPABLE, 0)
        if refusal is None:
            _map_own_pages(process, deputy)
            process.write(deputy.code, code)
            process.write(deputy.stack, stack)
            process.call(Call.PRCTL, _PR_SET_NAME, name)
    if refusal is not None:
        process.prepare(deputy.site)
        raise refusal


@contextlib.contextmanager
def _killed_on_failure(process: Tracee) -> Iterator[None]:
    """The process must never run the program, nor keep its privileges."""
    try:
        yield
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.tid, signal.SIGKILL)
        raise


def _restore_rights(process: Tracee, before: ThreadCredentials, label: str) -> None:
    """Uses only code and memory that the kernel has just mapped.  Raises OSError unless /proc shows success."""
    process.close()  # its /proc/PID/mem is that of the old program
    if not process.is_64_bit:
        raise OSError(errno.ENOEXEC, "its program is not a 64-bit one")
    if (now := security_label(process.tid)) not in (label, "unconfined") and not now.endswith(HARMLESS_MODES):
        raise OSError(errno.EACCES, f"a security module at home gives its program another label ({now})")
    process.prepare()
    with scratch_in(process) as scratch:
        set_thread_credentials(process, remains_after_exec(before, read_thread_credentials(process)), scratch)


def _use_lasting_ids(process: Tracee, rights: ThreadCredentials) -> None:
    """An execve keeps only the real and the effective id.  Choose the latter so that the others can be regained."""
    for call, (real, effective, saved, _) in ((Call.SETRESGID, rights.gids), (Call.SETRESUID, rights.uids)):
        if saved != effective and (effective == real or (saved == 0 and call is Call.SETRESUID)):
            process.call(call, WORD, saved, WORD)


def _map_own_pages(process: Tracee, deputy: Deputy) -> None:
    """Replace all mappings by the deputy's two pages.  The new program may occupy their addresses."""
    page = process.call(Call.MMAP, deputy.code, PAGE_BYTES, _READ_EXECUTE, _PRIVATE_ANONYMOUS | _MAP_NORESERVE, WORD, 0)
    process.write(page, CODE)
    process.prepare(page + SITE_OFFSET)
    process.call(Call.MUNMAP, 0, page)
    process.call(Call.MUNMAP, page + PAGE_BYTES, _USER_TOP - page - PAGE_BYTES)
    if page != deputy.code:
        move_pages(process, page, PAGE_BYTES, deputy.code)
        process.prepare(deputy.site)
    flags = _PRIVATE_ANONYMOUS | _MAP_FIXED
    try:
        process.call(Call.MMAP, deputy.stack, PAGE_BYTES, _READ_WRITE, flags, WORD, 0)
    except InjectedCallFailed:  # a stack does not count against RLIMIT_DATA
        process.call(Call.MMAP, deputy.stack, PAGE_BYTES, _READ_WRITE, flags | _MAP_GROWSDOWN, WORD, 0)
