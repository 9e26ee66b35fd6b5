"""Builds the file system that a guest sees, in its new mount namespace.

The root is the home node's, mounted through FUSE, so no path below it is trusted.  Everything that is bind-mounted from
this node is opened before pivot_root and referred to by descriptor afterwards, and the old root is unmounted.  The
jail's own files are in JAIL_DIR on its private /dev; only root can read the images there.
"""

import os
import stat
import sys
import time
from collections.abc import Callable

from migrated.core.fuse_root import INNER_ROOT
from migrated.jail.criu_runtime import JAIL_DIR
from migrated.jail.spec import JailSpec
from migrated.linux import syscalls

_PRIVATE_DIR = f"{JAIL_DIR}/private"  # closed even to the guest's user
IMAGES_DIR = f"{_PRIVATE_DIR}/images"
WORK_DIR = f"{_PRIVATE_DIR}/work"
FREEZER_DIR = f"{JAIL_DIR}/freezer"
_SAFE_FLAGS = syscalls.MS_NOSUID | syscalls.MS_NODEV
_DEVICES = {"null": (1, 3), "zero": (1, 5), "full": (1, 7), "random": (1, 8), "urandom": (1, 9), "tty": (5, 0)}
_LINKS = {
    "fd": "/proc/self/fd",
    "stdin": "/proc/self/fd/0",
    "stdout": "/proc/self/fd/1",
    "stderr": "/proc/self/fd/2",
    "ptmx": "pts/ptmx",
}
_TRIES, _PAUSE_S = 50, 0.02
DEVPTS_OPTIONS = {"ptmxmode": "0666", "mode": "620", "gid": "5"}  # 5: Debian's group tty, which owns terminals


def build(spec: JailSpec, fuse_fd: int | None, runtime_dir: str | None, on_mounted: Callable[[], None]) -> None:
    """Set up the root file system of the jail whose mount, network and PID namespaces the caller is in.

    Without `runtime_dir` the jail has no CRIU, and none of the files in JAIL_DIR.  Closes `fuse_fd`.  Raises OSError.
    """
    syscalls.mount("none", "/", None, syscalls.MS_REC | syscalls.MS_PRIVATE)
    new_root = os.path.join(spec.work_dir, "root")
    if spec.root == "bind":
        syscalls.mount("/", new_root, None, syscalls.MS_BIND)
    else:
        options = (
            f"fd={fuse_fd},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions,"
            f"max_read={spec.max_read_bytes}"
        )
        syscalls.mount("openmosix", new_root, "fuse.mosix", _SAFE_FLAGS, options)
        assert fuse_fd is not None
        os.close(fuse_fd)  # while it is open here, requests to a home that is gone would block forever
        on_mounted()  # before the first access, which blocks until the FUSE proxy runs
        syscalls.mount(os.path.join(new_root, INNER_ROOT), new_root, None, syscalls.MS_BIND)
    for_criu = None if runtime_dir is None else _open_for_criu(spec, runtime_dir)
    old_root = os.open("/", os.O_RDONLY | os.O_DIRECTORY)
    os.chdir(new_root)
    syscalls.pivot_root(".", ".")
    os.chdir("/")
    syscalls.mount("proc", "/proc", "proc", _SAFE_FLAGS | syscalls.MS_NOEXEC)
    if os.path.isdir("/sys"):
        syscalls.mount("sysfs", "/sys", "sysfs", _SAFE_FLAGS | syscalls.MS_NOEXEC | syscalls.MS_RDONLY)
    shared = _open_path("/dev/shm") if spec.root == "mfs" and os.path.isdir("/dev/shm") else None
    _make_dev()
    if shared is not None:
        _bind(shared, "/dev/shm", _SAFE_FLAGS)  # home's /dev/shm, so that named shared memory follows the process tree
    if for_criu is not None:
        _bind_for_criu(*for_criu)
    os.fchdir(old_root)
    syscalls.unmount(".", syscalls.MNT_DETACH)
    os.chdir("/")
    os.close(old_root)


def disable_imports() -> None:
    """Disable imports: the root file system will be home's, and no code may be loaded from it."""
    sys.path.clear()
    sys.meta_path.clear()
    sys.path_hooks.clear()


def _open_for_criu(spec: JailSpec, runtime_dir: str) -> tuple[dict[str, int], int]:
    """Open the directories that CRIU needs, by their paths in the jail, and its kernel feature cache."""
    own = {
        f"{JAIL_DIR}/criu": _open_path(runtime_dir),
        IMAGES_DIR: _open_path(spec.images_dir),
        WORK_DIR: _open_path(spec.work_dir),
    }
    if spec.freezer_dir:
        own[FREEZER_DIR] = _open_path(spec.freezer_dir)
    return own, _open_path(os.path.join(runtime_dir, "criu.kdat"))


def _bind_for_criu(own: dict[str, int], cache: int) -> None:
    # Searchable by all: CRIU checks the freezer with access(2), which uses the real uid, possibly the guest's.
    os.mkdir(JAIL_DIR, 0o711)
    os.mkdir(_PRIVATE_DIR, 0o700)
    for path, fd in own.items():
        os.mkdir(path, 0o711)
        # The remount also clears the noexec that /run usually has: CRIU and deleted libraries are executed from there.
        flags = _SAFE_FLAGS | syscalls.MS_RDONLY if path == f"{JAIL_DIR}/criu" else _SAFE_FLAGS
        # Leave out the FUSE mount below WORK_DIR, or CRIU would record the paths of watched files through it.
        _bind(fd, path, flags, with_mounts=path != WORK_DIR)
    _bind_cache(cache)


def _open_path(path: str) -> int:
    return os.open(path, os.O_PATH | os.O_CLOEXEC)


def _bind(fd: int, target: str, flags: int, *, with_mounts: bool = True) -> None:
    syscalls.mount(f"/proc/self/fd/{fd}", target, None, syscalls.MS_BIND | (syscalls.MS_REC if with_mounts else 0))
    if flags:
        syscalls.mount("none", target, None, syscalls.MS_REMOUNT | syscalls.MS_BIND | flags)
    os.close(fd)


def _bind_cache(fd: int) -> None:
    """Bind-mount this node's kernel feature cache over /run/criu.kdat, where CRIU looks for it.

    Home's file at that path describes home's kernel.  If there is no such file and none can be created, CRIU probes the
    kernel again.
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
            time.sleep(_PAUSE_S)  # home is replacing its file right now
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
    _mount_devpts()
    syscalls.mount("tmpfs", "/dev/shm", "tmpfs", _SAFE_FLAGS, "mode=1777")


def _mount_devpts() -> None:
    flags = syscalls.MS_NOSUID | syscalls.MS_NOEXEC
    options = ",".join(f"{name}={value}" for name, value in DEVPTS_OPTIONS.items())
    syscalls.mount("devpts", "/dev/pts", "devpts", flags, f"newinstance,{options}")
