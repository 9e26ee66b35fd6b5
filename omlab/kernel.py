"""ctypes wrappers for the system calls that the virtual cluster needs and Python lacks.

They cover mounts and process attributes. A failure raises OSError with the arguments in its message; there
are no retries or fallbacks.
"""

import ctypes
import os
import signal
from pathlib import Path

CLONE_NEWCGROUP = 0x02000000

MS_NOSUID = 0x2
MS_NODEV = 0x4
MS_NOEXEC = 0x8
MS_BIND = 0x1000
MS_REC = 0x4000
MS_PRIVATE = 0x40000
MS_SHARED = 0x100000

_MNT_DETACH = 2
_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36
# System call numbers of pivot_root, which glibc does not wrap, and rt_sigaction, whose wrapper rejects some signals.
_NUMBERS = {"x86_64": (155, 13), "aarch64": (41, 134)}
_SIGNALS_MAX = 64
_CAPABILITY_VERSION_3 = 0x20080522
_CAP_WAKE_ALARM = 35

_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, what: str) -> None:
    if result == -1:
        code = ctypes.get_errno()
        raise OSError(code, f"{what}: {os.strerror(code)}")


def mount(source: str, target: Path | str, kind: str = "", flags: int = 0, options: str = "") -> None:
    """mount(2); `kind` is the file system type, empty for binds and changes of propagation."""
    arguments = [text.encode() if text else None for text in (source, str(target), kind)]
    result = _libc.mount(*arguments, ctypes.c_ulong(flags), options.encode() or None)
    _check(result, f"mount {source} on {target} ({kind or 'bind'})")


def unmount_detached(target: str) -> None:
    """Detach a mount tree from the namespace immediately, even if it is busy (MNT_DETACH)."""
    _check(_libc.umount2(target.encode(), ctypes.c_int(_MNT_DETACH)), f"umount {target}")


def pivot_root(new_root: str, put_old: str) -> None:
    """pivot_root(2): `new_root` becomes /, the old root appears at `put_old` below it."""
    number = _NUMBERS[os.uname().machine][0]
    _check(_libc.syscall(ctypes.c_long(number), new_root.encode(), put_old.encode()), f"pivot_root {new_root}")


def set_hostname(name: str) -> None:
    """Set the host name of this UTS namespace."""
    _check(_libc.sethostname(name.encode(), ctypes.c_size_t(len(name.encode()))), f"sethostname {name}")


def die_with_parent() -> None:
    """Have the kernel send SIGKILL to this process when its parent thread exits."""
    _check(_libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0), "prctl PDEATHSIG")


def adopt_orphans() -> None:
    """Become a subreaper: orphaned descendants become children of this process."""
    _check(_libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), "prctl CHILD_SUBREAPER")


def set_process_name(name: str) -> None:
    """Set the name that ps shows, truncated to 15 bytes."""
    _check(_libc.prctl(_PR_SET_NAME, name.encode()[:15], 0, 0, 0), "prctl NAME")


def inherit_wake_alarm() -> None:
    """Make CAP_WAKE_ALARM inheritable, as pam_systemd does for a desktop's login, unless this process lacks it."""
    header, halves = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 3 * 2)()
    _check(_libc.capget(header, halves), "capget")
    half, bit = divmod(_CAP_WAKE_ALARM, 32)
    effective, permitted, inheritable = halves[half]
    halves[half][:] = [effective, permitted, inheritable | permitted & 1 << bit]
    _check(_libc.capset(header, halves), "capset")


def reset_signals() -> None:
    """Reset every signal to its default action and unblock all, as a newly started program expects."""
    for number in range(1, _SIGNALS_MAX + 1):
        if number not in (signal.SIGKILL, signal.SIGSTOP):
            _set_default(number)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])


def reset_ignored_internal_signals() -> None:
    """Reset signals 32 and 33 to their default action if they are ignored.

    glibc reserves these two signals. A program started with posix_spawn, as make does, inherits them as ignored, and a
    process would keep that unusual state when it migrates.
    """
    status = Path("/proc/self/status").read_text()
    ignored = int(status.partition("SigIgn:")[2].split()[0], 16)
    for number in (32, 33):
        if ignored & 1 << (number - 1):
            _set_default(number)


def _set_default(number: int) -> None:
    action = (ctypes.c_ulong * 4)()
    call = ctypes.c_long(_NUMBERS[os.uname().machine][1])
    size = ctypes.c_size_t(_SIGNALS_MAX // 8)
    _libc.syscall(call, ctypes.c_long(number), ctypes.byref(action), None, size)
