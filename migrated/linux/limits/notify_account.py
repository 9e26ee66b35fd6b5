"""Makes inotify instances and fanotify groups that count against no user's limits.

Linux charges an instance, and all its later watches or marks, to the effective uid that has made it.  It allows each
uid 128 instances and 128 groups by default, and each job that is away needs some.  So a process makes them under a uid
of its own, which no account has.  Source: inotify_new_group and fanotify_init in fs/notify/.
"""

import contextlib
import ctypes
import errno
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.libc import libc

NO_ACCOUNT: Final = 65535
"""No account has this uid, which is -1 in 16 bits."""
_FIRST_UID: Final = 0xFF000000
"""Far above the ranges that are given to users and containers."""
_SYS_SETRESUID: Final = 117
_PR_GET_DUMPABLE: Final = 3


def charged_uids() -> tuple[int, int]:
    """The uid of this process, and the one that all processes share if their user namespace lacks it."""
    return _FIRST_UID + os.getpid(), NO_ACCOUNT


def inotify_instance() -> int:
    """A non-blocking inotify descriptor.  Raises OSError."""
    return _make(lambda: libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "inotify instance")


def fanotify_group(flags: int, event_flags: int) -> int:
    """fanotify_init(2).  Raises OSError."""
    return _make(lambda: libc.fanotify_init(flags, event_flags), "fanotify group")


def _make(call: Callable[[], int], what: str) -> int:
    """The uid is changed in a thread that ends afterwards, so that nothing else ever runs under it.

    That takes root, or one of `charged_uids` as the real or saved uid.  Any other caller is charged itself.
    """

    def charged() -> int:
        with contextlib.suppress(PermissionError):  # it has no capabilities to keep
            fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, fs_syscalls.SECBIT_NO_SETUID_FIXUP)
        for uid in charged_uids():
            if libc.syscall(_SYS_SETRESUID, -1, ctypes.c_uint(uid), -1) == 0:
                break
        if (fd := call()) < 0:
            raise OSError(ctypes.get_errno(), f"no {what} is available: {os.strerror(ctypes.get_errno())}")
        return fd

    is_dumpable = libc.prctl(_PR_GET_DUMPABLE, 0, 0, 0, 0) == 1
    try:
        with ThreadPoolExecutor(1, what) as thread:
            return thread.submit(charged).result()
    except RuntimeError as error:
        raise OSError(errno.ENOMEM, f"no {what} is available: {error}") from None
    finally:
        fs_syscalls.prctl(fs_syscalls.PR_SET_DUMPABLE, is_dumpable)  # a change of uid resets it for the whole process
