"""Has a program that gains privileges at home started again there.  A jail's mounts are nosuid, so it gains none here.

The same goes for a program whose loader has mapped a file that is on a noexec mount at home, and for those
of unhooked_programs.py.

The execve(2) itself cannot be held, since a child of vfork(2) or posix_spawn(3) cannot move before it.  The new program
is stopped instead when it has been loaded, before any of its own code has run.
"""

import errno
import os
import stat
import struct
from collections.abc import Collection
from typing import Final

from migrated.core.devices import mount_point
from migrated.core.syscall_table import NO_EXEC_PID, PRIVILEGED_PID, UNHOOKED_PID
from migrated.core.x86 import WORD, Call
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import status_fields
from migrated.probe.maps import Mapping
from migrated.probe.status import stat_fields
from migrated.ptrace.tracee import Tracee
from migrated.resources.identity.unhooked_programs import bypasses_hooks, has_ordered, has_unseen_lookups

_GETSID = 124
_SET_GROUP_ID: Final = stat.S_ISGID | stat.S_IXGRP
_FAILURE: Final = b"openMosix: a program that needs its home node could not be started there.\n"
_CALL: Final = struct.Struct("=3sQ2sQBI3s")
_CODE: Final = bytes.fromhex(
    "83f8fd 750a"  # unless getsid has failed with ESRCH, as it does at home, skip the next line
    "4889df b83b000000 0f05"  # execve(rbx, rsi, rdx)
    f"bf02000000 4889ee ba{len(_FAILURE):02x}000000 b801000000 0f05"  # write(2, rbp, its length)
    "bf7e000000 b8e7000000 0f05"  # exit_group(126)
)


def gains_privileges(pid: int) -> bool:
    """Whether the process runs a program whose set-ID bits or capabilities would have counted.  Raises OSError."""
    program = stat_cached(path := f"/proc/{pid}/exe")
    sets_user, sets_group = program.st_mode & stat.S_ISUID, program.st_mode & _SET_GROUP_ID == _SET_GROUP_ID
    has_capabilities = _has_capabilities(path)
    if not (sets_user or sets_group or has_capabilities):
        return False
    status = status_fields(pid)
    uid, gid = (int(status[name].split()[1]) for name in ("Uid", "Gid"))
    gains = (
        (sets_user and uid != program.st_uid) or (sets_group and gid != program.st_gid) or (has_capabilities and uid)
    )
    return bool(gains) and status["NoNewPrivs"] == "0"


def forbidden_code(mappings: list[Mapping], no_exec: dict[str, bool]) -> list[Mapping]:
    """Those of these mappings that are code from a mount that is noexec at home."""
    return [one for one in mappings if one.is_file and "x" in one.flags and no_exec.get(mount_point(one.name, no_exec))]


def why_at_home(pid: int, mappings: list[Mapping], forbidden: list[Mapping], ordered: Collection[str]) -> int:
    """The argument of getsid(2) that recalls this new program; 0 if it may stay.  Raises OSError, ProcessGone."""
    if forbidden:
        return NO_EXEC_PID
    if gains_privileges(pid):
        return PRIVILEGED_PID
    is_unordered = has_ordered(pid, ordered) and bypasses_hooks(pid, mappings)
    return UNHOOKED_PID if is_unordered or has_unseen_lookups(pid) else 0


def start_again_at_home(tracee: Tracee, mappings: list[Mapping], forbidden: list[Mapping], why: int) -> None:
    """Make a stopped process ask for a recall, and then repeat its execve(2).  Raises OSError, ProcessGone.

    The code overwrites the loader's, which the process no longer needs.  The arguments are still on its stack.  It
    first unmaps the `forbidden` code, which home could not map.
    """
    registers, path = tracee.registers(), os.readlink(b"/proc/%d/exe" % tracee.tid)
    start = next(one.start for one in mappings if one.start <= registers.rip < one.end)
    stack = stat_fields(tracee.tid).startstack
    (count,) = struct.unpack("=Q", tracee.read(stack, 8))
    calls: list[tuple[int, int, int]] = [(Call.MUNMAP, one.start, one.end - one.start) for one in forbidden]
    calls.append((_GETSID, why, 0))
    code = b"".join(_code_for(*call) for call in calls) + _CODE
    tracee.write(start, code + _FAILURE + path + b"\0")
    registers.rip, registers.orig_rax = start, WORD
    registers.rbp, registers.rbx = start + len(code), start + len(code + _FAILURE)
    registers.rsi, registers.rdx = stack + 8, stack + 8 * (count + 2)
    tracee.set_registers(registers)


def _code_for(number: int, first: int, second: int) -> bytes:
    """push rsi; mov rdi, first; mov rsi, second; mov eax, number; syscall; pop rsi"""
    return _CALL.pack(b"\x56\x48\xbf", first, b"\x48\xbe", second, 0xB8, number, b"\x0f\x05\x5e")


def _has_capabilities(path: str) -> bool:
    try:
        return bool(os.getxattr(path, "security.capability"))
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.EOPNOTSUPP):
            raise
        return False
