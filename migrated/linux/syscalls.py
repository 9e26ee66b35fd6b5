"""System calls that Python lacks: mounts, process control, and other processes' descriptors.

The wrappers are thin and synchronous, and raise OSError with the errno and the object of the call.  They use the C
library that the interpreter has already loaded, so nothing here loads a file after import.  That matters in the jail,
where the file system is no longer this node's own.
"""

import contextlib
import ctypes
import os
import struct
from collections.abc import Iterator

from migrated.linux.libc import libc
from migrated.linux.procfs import status_field
from omprotocol import linux_calls

_CAPABILITY_VERSION_3 = 0x20080522
CAP_SYS_ADMIN = 21
CAP_SYS_RESOURCE = 24

MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_NOEXEC = 8
MS_REMOUNT = 32
MS_BIND = 4096
MS_REC = 16384
MS_PRIVATE = 1 << 18
MS_SLAVE = 1 << 19
MNT_DETACH = 2

PR_SET_PDEATHSIG, PR_GET_PDEATHSIG = 1, 2
_SYS_PIVOT_ROOT = 155  # x86-64 numbers; the deputy supports no other architecture
_SYS_PIDFD_GETFD = 438
_AT_FDCWD = -100
_SYS_SECCOMP = 317
_SYS_NEWFSTATAT, _SYS_STATX, _SYS_OPENAT2 = 262, 332, 437
_AT_EMPTY_PATH, _RESOLVE_NO_XDEV, _RESOLVE_BENEATH, _RESOLVE_IN_ROOT = 0x1000, 0x1, 0x8, 0x10
_HANDLE_BYTES = 128
_SYS_SETGROUPS, _SYS_SETRESUID, _SYS_SETRESGID = 116, 117, 119
_SYS_RT_SIGQUEUEINFO = 129
_SYS_IOPRIO_SET, _SYS_IOPRIO_GET = 251, 252
_IOPRIO_WHO_PROCESS = 1


def _check(result: int, what: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")
    return result


def set_effective_capabilities(mask: int) -> None:
    """Put those of the calling thread's permitted capabilities into effect that are in `mask`, and no others."""
    header, halves = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 3 * 2)()
    _check(libc.capget(header, halves), "capget")
    for half, (_, permitted, inheritable) in enumerate(halves):
        halves[half][:] = [permitted & mask >> 32 * half, permitted, inheritable]
    _check(libc.capset(header, halves), "capset")


def set_effective_ids(uid: int, gid: int, groups: tuple[int, ...]) -> None:
    """Set the effective ids and the groups of the calling thread alone.

    The real and saved ids stay, so that the thread can switch back to root.  Its capabilities are not in effect while
    its effective user is not root.
    """
    listed = struct.pack(f"={len(groups)}I", *groups)
    if uid:
        _check(libc.syscall(_SYS_SETGROUPS, len(groups), listed), "setgroups")
        _check(libc.syscall(_SYS_SETRESGID, -1, gid, -1), "setresgid")
        _check(libc.syscall(_SYS_SETRESUID, -1, uid, -1), "setresuid")
    else:
        _check(libc.syscall(_SYS_SETRESUID, -1, uid, -1), "setresuid")
        _check(libc.syscall(_SYS_SETRESGID, -1, gid, -1), "setresgid")
        _check(libc.syscall(_SYS_SETGROUPS, len(groups), listed), "setgroups")


def mount(source: str, target: str, kind: str | None = None, flags: int = 0, data: str | None = None) -> None:
    """mount(2). For a FUSE file system it returns before the other end has answered anything."""
    result = libc.mount(
        source.encode(),
        target.encode(),
        kind.encode() if kind else None,
        ctypes.c_ulong(flags),
        data.encode() if data else None,
    )
    _check(result, f"mount {source} on {target}")


def unmount(target: str, flags: int = 0) -> None:
    """umount2(2)."""
    _check(libc.umount2(target.encode(), ctypes.c_int(flags)), f"unmount {target}")


def pivot_root(new_root: str, put_old: str) -> None:
    """pivot_root(2); both may be "." (the old root is then stacked on the new one)."""
    _check(libc.syscall(_SYS_PIVOT_ROOT, new_root.encode(), put_old.encode()), f"pivot_root {new_root}")


def parent_death_signal() -> int:
    """The signal that the caller gets when the thread that forked it ends; 0 for none."""
    signo = ctypes.c_int()
    _check(libc.prctl(PR_GET_PDEATHSIG, ctypes.byref(signo), 0, 0, 0), "prctl PR_GET_PDEATHSIG")
    return signo.value


def set_parent_death_signal(signo: int) -> None:
    """Ask for `signo` when the thread that forked the caller ends."""
    _check(libc.prctl(PR_SET_PDEATHSIG, signo, 0, 0, 0), "prctl PR_SET_PDEATHSIG")


@contextlib.contextmanager
def keeping_parent_death_signal() -> Iterator[None]:
    """Around a change of user or group, which clears that signal.  Sends it if the parent has ended meanwhile."""
    parent, signo = os.getppid(), parent_death_signal()
    try:
        yield
    finally:
        set_parent_death_signal(signo)
        if signo and os.getppid() != parent:
            os.kill(os.getpid(), signo)


def set_file_user(uid: int) -> None:
    """Set the calling thread's file system user to `uid`, one of its own ids, until its effective id changes."""
    libc.setfsuid(uid)


def pidfd_getfd(pidfd: int, fd: int) -> int:
    """Duplicate descriptor `fd` of the process that `pidfd` refers to.  Both share the open file description."""
    return _check(libc.syscall(_SYS_PIDFD_GETFD, pidfd, fd, 0), f"pidfd_getfd {fd}")


def copy_descriptor(pid: int, fd: int) -> int:
    """Duplicate descriptor `fd` of process `pid`.  Both share the open file description."""
    pidfd = linux_calls.pidfd_open(pid)
    try:
        return pidfd_getfd(pidfd, fd)
    finally:
        os.close(pidfd)


def seccomp(operation: int, flags: int, arguments: bytes) -> int:
    """seccomp(2) of the calling thread."""
    return _check(libc.syscall(_SYS_SECCOMP, operation, flags, arguments), f"seccomp {operation}")


def open_in_root(root_fd: int, path: bytes, flags: int) -> int:
    """Open `path` as if the directory `root_fd` were the root (openat2(2) with RESOLVE_IN_ROOT)."""
    return _openat2(root_fd, path, flags, _RESOLVE_IN_ROOT)


def open_beneath(directory: int, path: bytes, flags: int) -> int:
    """Open `path` in `directory`.  Fails with EXDEV if it leads out of that (RESOLVE_BENEATH)."""
    return _openat2(directory, path, flags, _RESOLVE_BENEATH)


def open_on_mount(start: int, path: bytes, flags: int) -> int:
    """Open `path` from `start`, which is the root of an absolute one.  Fails with EXDEV if it leaves that mount."""
    return _openat2(start, path, flags, _RESOLVE_NO_XDEV | (_RESOLVE_IN_ROOT if path.startswith(b"/") else 0))


def _openat2(directory: int, path: bytes, flags: int, resolve: int) -> int:
    how = struct.pack("=QQQ", flags, 0, resolve)
    return _check(libc.syscall(_SYS_OPENAT2, directory, path, how, len(how)), f"open {path!r}")


def open_same(directory: int, file: int, flags: int) -> int:
    """Reopen `file`, which may be deleted, through the mount of `directory`.  Both must be on one file system.

    Raises OSError, also on a file system without file handles, such as overlayfs.
    """
    handle = ctypes.create_string_buffer(struct.pack("=Ii", _HANDLE_BYTES, 0), 8 + _HANDLE_BYTES)
    mount_id = ctypes.c_int()
    _check(libc.name_to_handle_at(file, b"", handle, ctypes.byref(mount_id), _AT_EMPTY_PATH), f"handle of {file}")
    return _check(libc.open_by_handle_at(directory, handle, flags), f"open {file} again")


def raw_stat(fd: int, size: int) -> bytes:
    """struct stat of a descriptor, as the kernel writes it."""
    buffer = ctypes.create_string_buffer(size)
    _check(libc.syscall(_SYS_NEWFSTATAT, fd, b"", buffer, _AT_EMPTY_PATH), f"stat {fd}")
    return buffer.raw


def raw_statx(fd: int, flags: int, mask: int, size: int) -> bytes:
    """struct statx of a descriptor."""
    buffer = ctypes.create_string_buffer(size)
    _check(libc.syscall(_SYS_STATX, fd, b"", flags | _AT_EMPTY_PATH, mask, buffer), f"statx {fd}")
    return buffer.raw


def has_capability(number: int, pid: int | None = None) -> bool:
    """Whether process `pid`, by default the caller, has this effective capability.  Even root may lack one."""
    effective = status_field(pid or "self", "CapEff") or "0"
    return bool(int(effective, 16) >> number & 1)


def set_personality(value: int) -> int:
    """Set the caller's personality(2), which children and executed programs inherit.  Returns the previous one."""
    return _check(libc.personality(ctypes.c_ulong(value)), f"personality {value:#x}")


def io_priority(tid: int) -> int:
    """ioprio_get(2) of a thread: class and level, or 0 if they follow from its nice value."""
    return _check(libc.syscall(_SYS_IOPRIO_GET, _IOPRIO_WHO_PROCESS, tid), f"I/O priority of {tid}")


def set_io_priority(tid: int, value: int) -> None:
    """ioprio_set(2)."""
    _check(libc.syscall(_SYS_IOPRIO_SET, _IOPRIO_WHO_PROCESS, tid, value), f"I/O priority of {tid}")


def queue_signal(pid: int, signo: int, siginfo: bytes) -> None:
    """Send a signal with a complete 128-byte siginfo, by rt_sigqueueinfo(2).

    The kernel rejects an si_code that claims to come from kill(2), tgkill(2) or the kernel: >= 0, or -6.
    """
    _check(libc.syscall(_SYS_RT_SIGQUEUEINFO, pid, signo, siginfo), f"signal {signo} to {pid}")


def user_siginfo(signo: int, code: int, sender_pid: int, sender_uid: int, value: int = 0) -> bytes:
    """A siginfo of the kill/sigqueue layout, 128 bytes."""
    head = struct.pack("=iiii", signo, 0, code, 0) + struct.pack("=iIQ", sender_pid, sender_uid, value & (2**64 - 1))
    return head.ljust(128, b"\0")


def close_descriptors_except(keep: set[int]) -> None:
    """Close every descriptor of this process that is not in `keep`."""
    low = 0
    for fd in sorted(keep):
        if fd > low:
            os.closerange(low, fd)
        low = fd + 1
    os.closerange(low, max(low, _highest_descriptor() + 1))


def _highest_descriptor() -> int:
    return max((int(name) for name in os.listdir("/proc/self/fd")), default=2)
