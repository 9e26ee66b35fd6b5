"""The file system a guest sees, built inside its fresh mount namespace.

Root is the home node's (FUSE), so no path below it is trusted: everything of this node that is bound in is
opened before the change of root and named by descriptor afterwards, and nothing of the old root stays
mounted. What belongs to the jail itself lives on its own /dev, in JAIL_DIR, with the images where only root
may look.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Callable

from migrated.core.fuse_root import INNER_ROOT
from migrated.jail.criu_runtime import JAIL_DIR
from migrated.jail.spec import JailSpec
from migrated.linux import syscalls

_PRIVATE_DIR = f"{JAIL_DIR}/private"  # not even the guest's user looks in here
IMAGES_DIR = f"{_PRIVATE_DIR}/images"
WORK_DIR = f"{_PRIVATE_DIR}/work"
FREEZER_DIR = f"{JAIL_DIR}/freezer"
_GUARD = syscalls.MS_NOSUID | syscalls.MS_NODEV
_DEVICES = {"null": (1, 3), "zero": (1, 5), "full": (1, 7), "random": (1, 8), "urandom": (1, 9), "tty": (5, 0)}
_LINKS = {
    "fd": "/proc/self/fd",
    "stdin": "/proc/self/fd/0",
    "stdout": "/proc/self/fd/1",
    "stderr": "/proc/self/fd/2",
    "ptmx": "pts/ptmx",
}
_TRIES, _PAUSE_S = 50, 0.02
_TTY_GROUP = 5  # Debian's gid of tty, which owns terminals


def build(spec: JailSpec, fuse_fd: int | None, runtime_dir: str | None, on_mounted: Callable[[], None]) -> None:
    """Make the root of the calling process, which is alone in new mount and PID namespaces. Closes `fuse_fd`. OSError
    when it cannot.
    """
    if spec.root == "local":
        syscalls.mount("none", "/", None, syscalls.MS_REC | syscalls.MS_SLAVE)
        syscalls.mount("proc", "/proc", "proc", _GUARD | syscalls.MS_NOEXEC)
        _bind(_hold(spec.images_dir), spec.images_dir, _GUARD)
        if spec.tty_index is not None:  # its number is taken here, by the true one
            _own_terminals()
        return
    if runtime_dir is None:
        raise ValueError("a jail with another root needs the gathered CRIU")
    syscalls.mount("none", "/", None, syscalls.MS_REC | syscalls.MS_PRIVATE)
    new_root = os.path.join(spec.work_dir, "root")
    if spec.root == "bind":
        syscalls.mount("/", new_root, None, syscalls.MS_BIND)
    else:
        options = (
            f"fd={fuse_fd},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,"
            f"max_read={spec.max_read_bytes}"
        )
        syscalls.mount("openmosix", new_root, "fuse.mosix", _GUARD, options)
        assert fuse_fd is not None
        os.close(fuse_fd)  # as long as it is open here, whoever waits for a home that is gone waits for ever
        on_mounted()  # before anything asks the file system: from here on somebody must answer
        syscalls.mount(os.path.join(new_root, INNER_ROOT), new_root, None, syscalls.MS_BIND)
    sources = {path: _hold(path) for path in spec.dfsa}
    mfs = _hold(spec.mfs) if spec.mfs is not None else None
    own = {
        f"{JAIL_DIR}/criu": _hold(runtime_dir),
        IMAGES_DIR: _hold(spec.images_dir),
        WORK_DIR: _hold(spec.work_dir),
    }
    if spec.freezer_dir:
        own[FREEZER_DIR] = _hold(spec.freezer_dir)
    cache = _hold(os.path.join(runtime_dir, "criu.kdat"))
    old_root = os.open("/", os.O_RDONLY | os.O_DIRECTORY)
    os.chdir(new_root)
    syscalls.pivot_root(".", ".")
    os.chdir("/")
    syscalls.mount("proc", "/proc", "proc", _GUARD | syscalls.MS_NOEXEC)
    if os.path.isdir("/sys"):
        syscalls.mount("sysfs", "/sys", "sysfs", _GUARD | syscalls.MS_NOEXEC | syscalls.MS_RDONLY)
    shared = _hold("/dev/shm") if spec.root == "mfs" and os.path.isdir("/dev/shm") else None
    _make_dev()
    if shared is not None:
        _bind(shared, "/dev/shm", _GUARD)  # home's, so that what a family shares by name comes and goes with it
    for path, fd in sources.items():
        _bind(fd, path, _GUARD)
    if mfs is not None and spec.mfs is not None:
        if os.path.isdir(spec.mfs):
            _bind(mfs, spec.mfs, _GUARD)
        else:
            os.close(mfs)
    # Passable: CRIU asks for the freezer with access(2), by the real uid, which may be the guest's.
    os.mkdir(JAIL_DIR, 0o711)
    os.mkdir(_PRIVATE_DIR, 0o700)
    for path, fd in own.items():
        os.mkdir(path, 0o711)
        # Also takes away the noexec that /run usually has: CRIU and deleted libraries are executed from there.
        guard = _GUARD | syscalls.MS_RDONLY if path == f"{JAIL_DIR}/criu" else _GUARD
        # Below WORK_DIR is the FUSE mount that the root was bound from: CRIU would name watched files by that.
        _bind(fd, path, guard, with_mounts=path != WORK_DIR)
    _bind_cache(cache)
    os.fchdir(old_root)
    syscalls.unmount(".", syscalls.MNT_DETACH)
    os.chdir("/")
    os.close(old_root)


def _hold(path: str) -> int:
    return os.open(path, os.O_PATH | os.O_CLOEXEC)


def _bind(fd: int, target: str, guard: int, *, with_mounts: bool = True) -> None:
    syscalls.mount(f"/proc/self/fd/{fd}", target, None, syscalls.MS_BIND | (syscalls.MS_REC if with_mounts else 0))
    if guard:
        syscalls.mount("none", target, None, syscalls.MS_REMOUNT | syscalls.MS_BIND | guard)
    os.close(fd)


def _bind_cache(fd: int) -> None:
    """CRIU reads its cache at a fixed path of the root. Home's own file there describes home's kernel, so
    ours must cover it; where there is none and none can be made, CRIU just probes the kernel again.
    """
    target = "/run/criu.kdat"
    for left in reversed(range(_TRIES)):
        try:
            if not os.path.lexists(target):
                os.close(os.open(target, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_NOFOLLOW, 0o600))
            if not stat.S_ISREG(os.lstat(target).st_mode):
                raise OSError(f"{target} is not a file")
        except FileExistsError:
            continue
        except OSError:
            os.close(fd)
            return
        try:
            _bind(fd, target, 0)
            return
        except FileNotFoundError:
            if not left:
                raise
            time.sleep(_PAUSE_S)  # home is just making its own anew
    os.close(fd)


def _make_dev() -> None:
    syscalls.mount("tmpfs", "/dev", "tmpfs", syscalls.MS_NOSUID | syscalls.MS_NOEXEC, "mode=755,size=1m")
    previous = os.umask(0)
    try:
        for name, (major, minor) in _DEVICES.items():
            os.mknod(f"/dev/{name}", stat.S_IFCHR | 0o666, os.makedev(major, minor))
        for name, target in _LINKS.items():
            os.symlink(target, f"/dev/{name}")
        os.mkdir("/dev/pts", 0o755)
        os.mkdir("/dev/shm", 0o1777)
    finally:
        os.umask(previous)
    _own_terminals()
    syscalls.mount("tmpfs", "/dev/shm", "tmpfs", _GUARD, "mode=1777")


def _own_terminals() -> None:
    guard = syscalls.MS_NOSUID | syscalls.MS_NOEXEC
    syscalls.mount("devpts", "/dev/pts", "devpts", guard, f"newinstance,ptmxmode=0666,mode=620,gid={_TTY_GROUP}")
    if os.path.ismount("/dev/ptmx"):  # as in some containers: it would lead to the old ones
        syscalls.mount("/dev/pts/ptmx", "/dev/ptmx", None, syscalls.MS_BIND)
