"""Creates the user namespace of a guest with a private uid (private_uid.py).  Source: user_namespaces(7).

The namespace maps every id to itself, except that the guest's uid and the private uid change places.  So the guest sees
all owners and groups as it does at home.

The private uid owns the namespace.  The kernel charges the guest's processes, signals and inotify instances to the
owner, and lets the shim follow the guest's links in /proc while it acts as that user.  The creator keeps CAP_SYS_ADMIN,
so no restriction of unprivileged user namespaces applies.
"""

import contextlib
import ctypes
import errno
import os
import resource
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from migrated.linux import fs_syscalls, private_uid
from migrated.linux.libc import libc, libc_holding_gil, syscall_holding_gil

_CLONE_CHILD_CLEARTID, _CLONE_CHILD_SETTID = 0x20_0000, 0x100_0000
_SYS_CLONE, _SYS_SETRESUID = 56, 117
_PR_GET_DUMPABLE, _PR_GET_TID_ADDRESS = 3, 40
_ID_COUNT: Final = 2**32 - 1
_RLIMITS: Final = range(16)
_COUNTED: Final = (resource.RLIMIT_NPROC, resource.RLIMIT_MSGQUEUE, resource.RLIMIT_SIGPENDING, resource.RLIMIT_MEMLOCK)
"""The creator's soft limits of these kinds hold for the namespace as a whole."""


def why_unavailable() -> str:
    """Why this node cannot create such namespaces, as the end of a sentence about the node; "" if it can."""
    try:
        if Path("/proc/self/uid_map").read_text().split() != ["0", "0", str(_ID_COUNT)]:
            return "runs in a user namespace itself"
        if int(Path("/proc/sys/user/max_user_namespaces").read_text()) == 0:
            return "has user.max_user_namespaces = 0"
    except FileNotFoundError:
        return "has a kernel without user namespaces"
    return ""


def prepare_for_guests() -> None:
    """Do in advance what only the host's root may do, and the processes in the namespace will inherit.

    They can neither raise a hard limit nor replace a login uid.  Root in a container may not be allowed to either.
    """
    with contextlib.suppress(PermissionError, FileNotFoundError), open("/proc/self/loginuid", "wb", 0) as login:
        login.write(b"%d" % _ID_COUNT)
    most = {resource.RLIMIT_NOFILE: int(Path("/proc/sys/fs/nr_open").read_text())}
    for kind in _RLIMITS:
        soft, hard = resource.getrlimit(kind)
        for wanted in (hard, most.get(kind, resource.RLIM_INFINITY)):
            with contextlib.suppress(ValueError):  # it lacks CAP_SYS_RESOURCE
                resource.setrlimit(kind, (wanted if kind in _COUNTED else soft, wanted))


def fork_into_new(others: int) -> int:
    """Like fork(2), but the child is root of a new user namespace, which owns new namespaces of the kinds `others`.

    The caller must have no other thread, because the C library's handlers for fork(2) do not run.  Raises OSError.
    """
    if threading.active_count() > 1:
        raise OSError(errno.EDEADLK, "no user namespace can be created once the shim has threads")
    return _mapped_child(lambda: _clone(os.CLONE_NEWUSER | others))


def open_new() -> int:
    """A descriptor for a new user namespace without processes.  Raises OSError."""
    release, hold = os.pipe()

    def fork() -> int:
        if (child := os.fork()) == 0:
            os.unshare(os.CLONE_NEWUSER)
        return child

    with open(release, "rb") as released, open(hold, "wb") as held:
        if (child := _mapped_child(fork)) == 0:
            try:
                held.close()
                released.read()
            finally:
                os._exit(0)
        try:
            return os.open(f"/proc/{child}/ns/user", os.O_RDONLY | os.O_CLOEXEC)
        finally:
            held.close()
            os.waitpid(child, 0)


def _mapped_child(fork: Callable[[], int]) -> int:
    """Call `fork`, whose child is in a new user namespace, and define the ids there.  Returns like fork(2)."""
    parent, (ours, theirs) = os.getpid(), socket.socketpair()
    with ours, theirs:
        try:
            with _as_owner():
                if (child := fork()) == 0:
                    ours.close()
                    theirs.send(b".")
                    if not theirs.recv(1):
                        os._exit(1)
        except OSError as error:
            if os.getpid() != parent:
                os._exit(1)
            raise OSError(error.errno, f"no user namespace can be created: {error.strerror}") from None
        if child == 0:
            private_uid.forget()
            return 0
        theirs.close()
        try:
            if not ours.recv(1):
                raise OSError(errno.EPERM, "no user namespace can be created")
            _write_maps(child)
            ours.send(b".")
        except OSError:
            ours.close()
            os.waitpid(child, 0)
            raise
    return child


@contextlib.contextmanager
def _as_owner() -> Iterator[None]:
    """Give the calling thread the private uid as its effective one.  It keeps its capabilities."""
    is_dumpable = libc.prctl(_PR_GET_DUMPABLE, 0, 0, 0, 0)
    fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, fs_syscalls.SECBIT_NO_SETUID_FIXUP)
    try:
        _set_effective_uid(private_uid.chosen())
        yield
    finally:
        _set_effective_uid(0)
        fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, 0)
        fs_syscalls.prctl(fs_syscalls.PR_SET_DUMPABLE, is_dumpable)  # a change of uid resets it


def _set_effective_uid(uid: int) -> None:
    if libc.syscall(_SYS_SETRESUID, -1, uid, -1):
        raise OSError(code := ctypes.get_errno(), f"uid {uid}: {os.strerror(code)}")


def _clone(flags: int) -> int:
    """os.fork with more flags.  The kernel stores the child's id where the C library keeps that of the thread."""
    tid_address = ctypes.c_void_p()
    libc.prctl(_PR_GET_TID_ADDRESS, ctypes.addressof(tid_address), 0, 0, 0)
    flags |= _CLONE_CHILD_CLEARTID | _CLONE_CHILD_SETTID | signal.SIGCHLD
    libc_holding_gil.PyOS_BeforeFork()
    child: int = syscall_holding_gil(_SYS_CLONE, ctypes.c_long(flags), None, None, tid_address, None)
    code = ctypes.get_errno()
    (libc_holding_gil.PyOS_AfterFork_Parent if child else libc_holding_gil.PyOS_AfterFork_Child)()
    if child < 0:
        raise OSError(code, os.strerror(code))
    return child


def _write_maps(pid: int) -> None:
    low, high = sorted((private_uid.chosen(), private_uid.swapped(private_uid.chosen())))
    unchanged = (range(low), range(low + 1, high), range(high + 1, _ID_COUNT))
    rows = [f"{low} {high} 1", f"{high} {low} 1", *(f"{ids.start} {ids.start} {len(ids)}" for ids in unchanged if ids)]
    Path(f"/proc/{pid}/uid_map").write_text("\n".join(rows))
    for name in ("gid_map", "projid_map"):
        Path(f"/proc/{pid}/{name}").write_text(f"0 0 {_ID_COUNT}")
