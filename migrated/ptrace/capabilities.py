"""Read the credentials of a thread on the host, and apply them to the original thread at home.

The original still has the credentials with which it left. The body can only have dropped privileges or regained those
it was entitled to, so the original can make the same changes through injected system calls. If it cannot, that is an
error: it must never run at home with different credentials. Source: credentials(7), capabilities(7).
"""

import ctypes
import errno
import os
import struct
from collections.abc import Iterator

import msgspec

from migrated.core.login_rights import is_privileged
from migrated.core.x86 import WORD, Call
from migrated.linux.libc import libc
from migrated.probe.maps import read_status
from migrated.ptrace.tracee import Tracee

_PR_SET_KEEPCAPS, _PR_CAPBSET_DROP = 8, 24
_PR_GET_SECUREBITS, _PR_SET_SECUREBITS = 27, 28
_PR_SET_NO_NEW_PRIVS, _PR_CAP_AMBIENT = 38, 47
_AMBIENT_RAISE, _AMBIENT_CLEAR_ALL = 2, 4
_KEEP_CAPS = 1 << 4
_CAP_SETPCAP = 1 << 8
_VERSION = 0x20080522
_LOW = 0xFFFF_FFFF
_UNCHANGED = WORD  # -1: leave this ID unchanged
_CallWithData = tuple[Call, *tuple[int | bytes, ...]]
"""A system call and its arguments. Bytes are passed by their address."""


class ThreadCredentials(msgspec.Struct, array_like=True, frozen=True):
    """A thread's credentials. IDs are (real, effective, saved, file system); capability sets are bit masks."""

    uids: tuple[int, ...]
    gids: tuple[int, ...]
    groups: tuple[int, ...]
    inheritable: int
    permitted: int
    effective: int
    bounding: int
    ambient: int
    securebits: int
    no_new_privs: int

    def belong_to(self, uid: int, gid: int) -> bool:
        """Whether the thread has only these IDs, and no more capabilities than a login of that user."""
        return (set(self.uids), set(self.gids)) == ({uid}, {gid}) and not (uid and is_privileged(self.permitted))


def read_thread_credentials(tracee: Tracee) -> ThreadCredentials:
    """Read the credentials of a thread that is prepared for injected calls. Raises ProcessGone."""
    return credentials_of(tracee.tid, tracee.call(Call.PRCTL, _PR_GET_SECUREBITS))


def credentials_of(tid: int, securebits: int) -> ThreadCredentials:
    """The credentials of a thread that has these `securebits`, which /proc does not show. Raises ProcessGone."""
    status = read_status(tid)
    return ThreadCredentials(
        uids=tuple(map(int, status["Uid"].split())),
        gids=tuple(map(int, status["Gid"].split())),
        groups=tuple(map(int, status.get("Groups", "").split())),
        inheritable=int(status["CapInh"], 16),
        permitted=int(status["CapPrm"], 16),
        effective=int(status["CapEff"], 16),
        bounding=int(status["CapBnd"], 16),
        ambient=int(status.get("CapAmb", "0"), 16),
        securebits=securebits,
        no_new_privs=int(status.get("NoNewPrivs", "0")),
    )


def set_thread_credentials(tracee: Tracee, wanted: ThreadCredentials, scratch: int) -> None:
    """Give a prepared thread exactly the credentials `wanted`.

    `scratch`: address of half a page of scratch memory in the process. Raises OSError if the result differs.
    """
    present = read_thread_credentials(tracee)
    if not present.permitted & _CAP_SETPCAP:
        # Changing the bounding set takes CAP_SETPCAP, so any difference comes from the host, not the process.
        wanted = msgspec.structs.replace(wanted, bounding=present.bounding)
    if present == wanted:
        return
    for number, *arguments in credential_calls(present, wanted):
        words, free = [], scratch
        for argument in arguments:
            if isinstance(argument, bytes):
                tracee.write(free, argument)
                words.append(free)
                free += len(argument)
            else:
                words.append(argument)
        tracee.call(number, *words)
    if (reached := read_thread_credentials(tracee)) != wanted:
        raise OSError(errno.EPERM, f"thread {tracee.tid} would have other rights: {reached} instead of {wanted}")


def set_own_credentials(wanted: ThreadCredentials) -> None:
    """Give this process, which has one thread, the credentials `wanted`. Raises OSError."""
    for number, *arguments in credential_calls(credentials_of(os.getpid(), 0), wanted):
        words = (one if isinstance(one, bytes) else ctypes.c_long(one) for one in (*arguments, 0, 0, 0))
        if libc.syscall(number, *words) < 0:
            raise OSError(ctypes.get_errno(), f"{number.name.lower()}: {os.strerror(ctypes.get_errno())}")


def remains_after_exec(before: ThreadCredentials, after: ThreadCredentials) -> ThreadCredentials:
    """The credentials `before` an execve(2), without the capabilities that it has taken, and with its secure bits."""
    return msgspec.structs.replace(
        before,
        permitted=before.permitted & after.permitted,
        effective=before.effective & after.permitted,
        ambient=before.ambient & after.permitted,
        securebits=after.securebits,
    )


def credential_calls(present: ThreadCredentials, wanted: ThreadCredentials) -> Iterator[_CallWithData]:
    """The system calls by which a thread gets from `present` to `wanted`."""
    held = present.permitted
    if 0 in present.uids[:3]:
        yield Call.SETRESUID, _UNCHANGED, 0, _UNCHANGED
    yield _capset(held, held, present.inheritable)
    for number in range(64):
        if (present.bounding & ~wanted.bounding) >> number & 1:
            yield Call.PRCTL, _PR_CAPBSET_DROP, number
    if wanted.groups != present.groups:
        yield Call.SETGROUPS, len(wanted.groups), struct.pack(f"{len(wanted.groups)}I", *wanted.groups)
    yield Call.SETRESGID, *wanted.gids[:3]
    yield Call.SETFSGID, wanted.gids[3]
    if held:  # or changing the UIDs would clear the capabilities
        yield Call.PRCTL, _PR_SET_KEEPCAPS, 1
    yield Call.SETRESUID, *wanted.uids[:3]
    yield Call.SETFSUID, wanted.uids[3]
    yield _capset(held, held, present.inheritable)
    if held & _CAP_SETPCAP:
        yield Call.PRCTL, _PR_SET_SECUREBITS, wanted.securebits
    elif held:
        yield Call.PRCTL, _PR_SET_KEEPCAPS, int(bool(wanted.securebits & _KEEP_CAPS))
    yield _capset(wanted.effective, wanted.permitted, wanted.inheritable)
    yield Call.PRCTL, _PR_CAP_AMBIENT, _AMBIENT_CLEAR_ALL
    for number in range(64):
        if wanted.ambient >> number & 1:
            yield Call.PRCTL, _PR_CAP_AMBIENT, _AMBIENT_RAISE, number
    if wanted.no_new_privs:
        yield Call.PRCTL, _PR_SET_NO_NEW_PRIVS, 1


def _capset(effective: int, permitted: int, inheritable: int) -> _CallWithData:
    halves = [value >> shift & _LOW for shift in (0, 32) for value in (effective, permitted, inheritable)]
    return Call.CAPSET, struct.pack("Ii", _VERSION, 0), struct.pack("6I", *halves)
