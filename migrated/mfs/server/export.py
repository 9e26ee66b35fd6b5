"""Confines a file server to the file tree that a process sees, with the permissions of that process's user.

The server enters the process's mount namespace and root, makes a private copy of the mounts, and drops its privileges.
The copy omits kernel file systems, and openMosix's own FUSE mounts, on which the server would deadlock. This cannot be
undone, and the server must be single-threaded at the time.
"""

import os
import signal
from dataclasses import dataclass, field
from typing import Final

from migrated.linux import fs_syscalls
from migrated.linux.credentials import Credentials
from migrated.linux.disks.file_systems import file_system_named
from migrated.linux.disks.quotas import keep_quotas_readable
from migrated.linux.limits.notify_account import NO_ACCOUNT, charged_uids
from migrated.linux.procfs import open_own_mountinfo, parse_mounts
from migrated.mfs.server.impersonation import AccountRule

HIDDEN_TYPES: Final = frozenset(
    {
        "proc",
        "sysfs",
        "devtmpfs",
        "devpts",
        "cgroup",
        "cgroup2",
        "securityfs",
        "debugfs",
        "tracefs",
        "configfs",
        "efivarfs",
        "pstore",
        "bpf",
        "mqueue",
        "hugetlbfs",
        "binfmt_misc",
        "fusectl",
        "selinuxfs",
        "rpc_pipefs",
        "nfsd",
        "fuse.mosix",
        "fuse.hpc",
        "fuse.mfs",
    }
)
SHARED_MEMORY: Final = "/dev/shm"
"""Where POSIX shared memory has its names: the one part of /dev that is exported."""
_FOR_EVERYBODY: Final = 0b11011111
"""Capabilities of a multi-user server: CHOWN, DAC_OVERRIDE, DAC_READ_SEARCH, FOWNER, FSETID, SETGID and SETUID.

setfsuid(2) drops and restores the first five.
"""
_ROUNDS: Final = 64
"""Mounts can be stacked on one path; at most this many layers are removed."""


@dataclass(frozen=True, slots=True)
class Export:
    """What to export: the directory `root` as process `pid` sees it (None: the calling process).

    The server takes on `credentials`, or keeps its own if that is None. With `for_everybody` it can act as any
    requesting user, and keeps only the capabilities needed for that and for file access. The caller must make sure that
    `pid` is not reused, by holding a pidfd or by being in charge of that deputy.

    `unmounted`: a directory below which no mount is exported, not even a later one.
    """

    pid: int | None = None
    root: str = "/"
    credentials: Credentials | None = None
    for_everybody: AccountRule | None = None
    hidden_types: frozenset[str] = field(default=HIDDEN_TYPES)
    unmounted: str = ""

    def enter(self) -> tuple[int, bool]:
        """Enter the export for good. Returns an O_PATH descriptor of its root, and whether close() can report errors.

        Afterwards the process has the export's root and user, and /proc/self/fd as its working directory.
        Raises OSError.
        """
        keep_quotas_readable()
        proc_fd = os.open("/proc/self", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        fds_fd = os.open("/proc/self/fd", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            if self.pid is not None:
                _enter_root_of(self.pid)
            else:
                os.chdir("/")
            _isolate_tree(os.path.join(".", self.root.lstrip("/")))
            types = _hide(proc_fd, self.hidden_types)
            if self.unmounted:
                fs_syscalls.mount(self.unmounted, self.unmounted, None, fs_syscalls.MS_BIND)
                fs_syscalls.mount("none", self.unmounted, None, fs_syscalls.MS_PRIVATE)
            root_fd = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            os.fchdir(fds_fd)
        finally:
            os.close(proc_fd)
            os.close(fds_fd)
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        if self.for_everybody is not None:
            fs_syscalls.keep_capabilities(_FOR_EVERYBODY)
        else:
            _become(self.credentials)
        fs_syscalls.prctl(fs_syscalls.PR_SET_NO_NEW_PRIVS, 1)
        fs_syscalls.prctl(fs_syscalls.PR_SET_DUMPABLE, 0)
        return root_fd, any(file_system_named(kind).is_served for kind in types)


def _enter_root_of(pid: int) -> None:
    """Enter the mount namespace of `pid`; the working directory is that process's root afterwards."""
    namespace_fd = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
    root_fd = os.open(f"/proc/{pid}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if os.stat(namespace_fd).st_ino != os.stat("/proc/self/ns/mnt").st_ino:
            os.setns(namespace_fd, os.CLONE_NEWNS)
        os.fchdir(root_fd)
    finally:
        os.close(namespace_fd)
        os.close(root_fd)


def _isolate_tree(root: str) -> None:
    """Move to a new mount namespace that contains only the mounts at and below `root`.

    They are slave mounts, so later mounts and unmounts at home propagate: the guest sees new file systems, and the
    server does not keep unmounted ones busy.
    """
    os.unshare(os.CLONE_NEWNS)
    tree_fd = fs_syscalls.clone_tree(root)
    try:
        fs_syscalls.mount("none", "/", None, fs_syscalls.MS_REC | fs_syscalls.MS_SLAVE)
        fs_syscalls.attach_tree(tree_fd, "/")
        os.fchdir(tree_fd)
        fs_syscalls.mount("none", ".", None, fs_syscalls.MS_REC | fs_syscalls.MS_SLAVE)
        fs_syscalls.pivot_root_here()
    finally:
        os.close(tree_fd)
    os.chdir("/")


def _hide(proc_fd: int, hidden: frozenset[str]) -> set[str]:
    """Unmount the file systems of the `hidden` types below /. Returns the types that remain."""
    shared = fs_syscalls.clone_tree(SHARED_MEMORY) if (SHARED_MEMORY, "tmpfs") in _mounts(proc_fd) else -1
    for _ in range(_ROUNDS):
        mounts = _mounts(proc_fd)
        wrong = [point for point, kind in mounts if kind in hidden and point != "/"]
        if not wrong:
            break
        for point in reversed(wrong):
            _unmount_or_cover(point)
    if shared >= 0:
        if (SHARED_MEMORY, "tmpfs") not in mounts:  # it was unmounted along with /dev
            fs_syscalls.mount("none", "/dev", "tmpfs", 0, "size=4k,mode=755,nr_inodes=4")
            os.mkdir(SHARED_MEMORY)
            fs_syscalls.attach_tree(shared, SHARED_MEMORY)
        os.close(shared)
    return {kind for _, kind in mounts}


def _unmount_or_cover(point: str) -> None:
    try:
        fs_syscalls.umount(point, fs_syscalls.MNT_DETACH | fs_syscalls.UMOUNT_NOFOLLOW)
    except FileNotFoundError:
        return
    except OSError:
        # Mounts of a container with its own user namespace are locked: cover what cannot be detached.
        fs_syscalls.mount("none", point, "tmpfs", fs_syscalls.MS_RDONLY, "size=0,mode=555,nr_inodes=2")


def _mounts(proc_fd: int) -> list[tuple[str, str]]:
    """(mount point, type) of every mount reachable from our root, in order of mounting."""
    with open_own_mountinfo(".", proc_fd) as file:
        return [(mount.point, mount.kind) for mount in parse_mounts(file.read())]


def _become(credentials: Credentials | None) -> None:
    if credentials is not None:
        os.setgroups(credentials.groups)
        os.setresgid(credentials.gid, credentials.gid, credentials.gid)
    if (credentials.uid if credentials is not None else os.geteuid()) == 0:
        # New files get their owner by setfsuid(), which must not cost us the capabilities.
        fs_syscalls.prctl(fs_syscalls.PR_SET_SECUREBITS, fs_syscalls.SECBIT_NO_SETUID_FIXUP)
    elif credentials is not None:
        # kill(2) goes by the real and the saved uid: the user must not be able to end the server of a running job.
        try:
            os.setresuid(NO_ACCOUNT, credentials.uid, charged_uids()[0])
        except OSError:  # the user namespace of a container lacks that uid
            os.setresuid(NO_ACCOUNT, credentials.uid, NO_ACCOUNT)
