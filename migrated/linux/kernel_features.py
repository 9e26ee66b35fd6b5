"""What this machine's kernel offers: the requirements of migration, and the optional features.

The rest of the code assumes everything that Linux 6.1 has.  Each newer feature in use has an entry in `Feature`, is
probed once per process, and has a fallback, which its entry describes.  docs/admin/requirements.md has those that an
administrator must know.  Changes nothing on the machine.

For tests, an empty file `features-off/NAME` in the run directory makes the node behave as if its kernel lacked that
feature.  Only root can create it.
"""

import contextlib
import ctypes
import enum
import errno
import fcntl
import functools
import mmap
import os
import re
import socket
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

from migrated.core.rseq_area import ORIGINAL_BYTES
from migrated.linux import userfaultfd
from migrated.linux.libc import libc
from migrated.linux.procfs import fdinfo_field
from omprotocol.paths import Paths

OLDEST_KERNEL: Final = (6, 1)
SWITCH_DIRECTORY: Final = "features-off"

MAP_DROPPABLE: Final = 0x08
PR_TIMER_CREATE_RESTORE_IDS: Final = 77
PAGEMAP_SCAN: Final = 0xC060_6610
PAGE_IS_GUARD: Final = 1 << 8
SO_PASSRIGHTS: Final = 83

_FAN_CLOEXEC, _FAN_CLASS_CONTENT, _FAN_MARK_REMOVE, _FAN_OPEN_PERM = 0x1, 0x4, 0x2, 0x10000
_RESTORE_IDS_GET: Final = 2
_MADV_GUARD_INSTALL: Final = 102
_AT_RSEQ_FEATURE_SIZE: Final = 27
_SYS_USERFAULTFD: Final = 323
_PAGE_IS_SOFT_DIRTY: Final = 1 << 55
_BUILD_OPTIONS: Final = {
    "sys/kernel/ns_last_pid": ("checkpoint/restore support", "CONFIG_CHECKPOINT_RESTORE"),
    "sys/kernel/seccomp/actions_avail": ("seccomp filters", "CONFIG_SECCOMP_FILTER"),
    "self/ns/pid": ("PID namespaces", "CONFIG_PID_NS"),
    "self/ns/net": ("network namespaces", "CONFIG_NET_NS"),
    "self/ns/time": ("time namespaces", "CONFIG_TIME_NS"),
}
"""The required kernel build options, by a file below /proc that exists only with the option."""
_DEVICES: Final = {"fuse": "fuse", "net/tun": "tun"}
"""The required device files below /dev, and the kernel module that provides each."""


class Feature(enum.Enum):
    """Features that are optional, or newer than OLDEST_KERNEL.  The value names the file that switches one off."""

    EXTENSIBLE_RSEQ = "extensible-rseq"
    """6.3: the area for restartable sequences may have more than 32 bytes.

    Without it, a guest with a larger area is refused.  glibc 2.41 registers one where the kernel has RSEQ_FLAGS.
    """
    EVENTFD_SEMAPHORE_INFO = "eventfd-semaphore-info"
    """6.5: /proc/PID/fdinfo says whether an eventfd is a semaphore.

    Without it, the eventfd of the frozen process is read once, and its count is put back.
    """
    PAGEMAP_SCAN = "pagemap-scan"
    """6.7: PAGEMAP_SCAN finds the pages in use without reading an entry for every page.

    Without it, the whole page map is read, and a process that maps over 1 TiB with access cannot come home.
    """
    WRITE_TRACKING = "write-tracking"
    """6.7: a userfaultfd in asynchronous write-protect mode, with PAGEMAP_SCAN, tracks which pages are written.

    Without it, a live move uses SOFT_DIRTY and has one round only.
    """
    SOFT_DIRTY = "soft-dirty"
    """CONFIG_MEM_SOFT_DIRTY: the older way to track them.  Without either, all memory is copied during the freeze."""
    DROPPABLE_MAPPINGS = "droppable-mappings"
    """6.11: MAP_DROPPABLE, in which glibc 2.41 keeps the state of getrandom(3).

    Without it, such memory arrives as private memory that is wiped on fork and never dropped.
    """
    GUARD_REGION_SCAN = "guard-region-scan"
    """6.15: PAGEMAP_SCAN reports guard regions.

    Without it, a process that has some is refused.  If it made its first ones while away, a move to a third node fails
    and it stays where it is.  6.13 and 6.14 have guard regions but do not report them, so they move nothing.
    """
    TIMER_RESTORE_IDS = "timer-restore-ids"
    """6.15: timer_create(2) can be told which id to use.

    Without it, a process that left from home is recalled before it makes a POSIX timer: its deputy's next timer id may
    be past that timer's, or more than 4096 below it.
    """
    SOCKET_PASSRIGHTS = "socket-passrights"
    """6.16: a unix socket can refuse passed descriptors.

    It matters only if a call that passes a descriptor to a process at home was not held for a recall.  Without it, that
    ends the connection instead of failing with EPERM.
    """
    RSEQ_FLAGS = "rseq-flags"
    """7.0: the area for restartable sequences has 33 bytes, and the kernel sets its flags when it is registered.

    Without it, the flags that such a kernel has set are cleared.  They would cause SIGSEGV in a critical section.
    """
    OPEN_PERMISSION = "open-permission"
    """CONFIG_FANOTIFY_ACCESS_PERMISSIONS: the open of a file can be delayed.

    Without it at home, no program is placed, a process with a shared mapping of a file is refused or recalled, and one
    that holds a write lock on a part of a file cannot be restored in place.
    """
    UNTRACED_ACCESS = "untraced-access"
    """CONFIG_PROC_MEM_ALWAYS_FORCE, the default before 7.1: /proc/PID/mem ignores page protections for any thread.

    Without it, an arriving guest gets its protected pages only when CRIU has detached, and stays frozen until then.
    """


class FuseFeature(enum.Enum):
    """Features that the kernel announces in FUSE_INIT, once per mount, so they have a switch but no probe."""

    EXPIRE_ONLY = "fuse-expire-only"
    """6.2: a cached name can be expired without being unhashed.

    Without it, getcwd(3) fails for a moment after the directory was renamed at home, and an open file that was renamed
    there shows as "(deleted)" in /proc/PID/fd at once.
    """
    DIRECT_IO_MMAP = "fuse-direct-io-mmap"
    """6.6: a file that is open without the page cache can be mapped shared.

    Without it, files that are open for reading and writing go through the host's page cache.  Appended lines can then
    be mixed with those of other writers, and a reader can see zeros at the end of a file that its own tree appends to.
    """


def has(feature: Feature) -> bool:
    """Whether the kernel has the feature and it is not switched off.  Raises OSError if the probe cannot be made."""
    return _probed(feature) and not is_switched_off(feature)


def is_switched_off(feature: Feature | FuseFeature) -> bool:
    """Whether a test has switched the feature off on this node."""
    return os.path.exists(Paths.from_environment().run_dir / SWITCH_DIRECTORY / feature.value)


def problems() -> list[str]:
    """Why no process can migrate from or to this machine, one line each; empty if nothing is missing.

    Takes well under a millisecond and is not cached, so a module that was loaded since counts at once.
    """
    found = problems_of(os.uname().release, Path("/proc"), Path("/dev"))
    if _has_guard_regions() and not _probed(Feature.GUARD_REGION_SCAN):
        found.append(
            "this kernel hides the guard regions of a process, which a move would lose; boot Linux 6.15 or later"
        )
    return found


def problems_of(release: str, proc: Path, dev: Path, search_path: str = "") -> list[str]:
    """Like `problems`, for a machine with this `uname -r` and these directories for /proc and /dev.

    `search_path` has no effect: migration needs no program from the PATH.
    """
    found = []
    if tuple(map(int, re.findall(r"\d+", release)[:2])) < OLDEST_KERNEL:
        oldest = ".".join(map(str, OLDEST_KERNEL))
        found.append(f"Linux {release} is too old for migration; boot Linux {oldest} or later")
    for name, (what, option) in _BUILD_OPTIONS.items():
        if not os.path.lexists(proc / name):
            found.append(f"the kernel has no {what}; boot one built with {option}")
    found += missing_devices(dev)
    yama = proc / "sys/kernel/yama/ptrace_scope"
    if yama.exists() and yama.read_text().strip() == "3":
        found.append("kernel.yama.ptrace_scope is 3, which forbids ptrace even to root; set it to 2 or less and reboot")
    return found


def missing_devices(dev: Path = Path("/dev")) -> list[str]:
    """Those of the `problems` that can also arise while the daemon runs."""
    return [
        f"{dev / name} is missing; run `modprobe {module}`, or pass the device into the container"
        for name, module in _DEVICES.items()
        if not (dev / name).is_char_device()
    ]


@functools.cache
def _probed(feature: Feature) -> bool:
    try:
        return _PROBES[feature]()
    except OSError as error:
        if error.errno in (errno.EINVAL, errno.ENOTTY, errno.ENOPROTOOPT, errno.EIO):
            return False
        raise


def _eventfd_semaphore_info() -> bool:
    fd = os.eventfd(0, os.EFD_CLOEXEC)
    try:
        return bool(fdinfo_field("self", fd, "eventfd-semaphore"))
    finally:
        os.close(fd)


def _droppable_mappings() -> bool:
    mmap.mmap(-1, mmap.PAGESIZE, MAP_DROPPABLE).close()
    return True


def _has_guard_regions() -> bool:
    return bool(libc.madvise(None, ctypes.c_size_t(0), _MADV_GUARD_INSTALL) == 0)  # only the advice is checked


def _pagemap_scan(categories: int = 0) -> bool:
    empty_range = struct.pack("12Q", 96, 0, 0, 0, 0, 0, 0, 0, 0, categories, 0, categories)  # pm_scan_arg
    with open("/proc/self/pagemap", "rb", buffering=0) as pagemap:
        fcntl.ioctl(pagemap, PAGEMAP_SCAN, bytearray(empty_range))
    return True


def _userfaultfd(features: int) -> bool:
    fd = libc.syscall(_SYS_USERFAULTFD, os.O_CLOEXEC)
    if fd < 0:  # the kernel lacks it, or a container forbids it
        return False
    with contextlib.closing(userfaultfd.Userfaultfd(fd)) as faults:
        faults.enable(features)
    return True


def _open_permission() -> bool:
    fd = libc.fanotify_init(_FAN_CLOEXEC | _FAN_CLASS_CONTENT, os.O_RDONLY)
    if fd < 0:  # the kernel lacks fanotify, or a container forbids it, or root has no group to spare
        return ctypes.get_errno() in (errno.EMFILE, errno.ENOMEM)
    try:
        libc.fanotify_mark(fd, _FAN_MARK_REMOVE, _FAN_OPEN_PERM, -1, b"/")
        return ctypes.get_errno() == errno.ENOENT  # there is no such mark; an unknown event gives EINVAL
    finally:
        os.close(fd)


def _soft_dirty() -> bool:
    with (
        mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE) as page,
        open("/proc/self/pagemap", "rb", buffering=0) as pagemap,
    ):
        page.write_byte(1)
        number = ctypes.addressof(ctypes.c_char.from_buffer(page)) // mmap.PAGESIZE
        return bool(int.from_bytes(os.pread(pagemap.fileno(), 8, 8 * number), "little") & _PAGE_IS_SOFT_DIRTY)


def _untraced_access() -> bool:
    with mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE) as page, open("/proc/self/mem", "r+b", buffering=0) as memory:
        address = ctypes.addressof(ctypes.c_char.from_buffer(page))
        if libc.mprotect(ctypes.c_void_p(address), ctypes.c_size_t(mmap.PAGESIZE), mmap.PROT_READ) < 0:
            raise OSError(ctypes.get_errno(), "mprotect failed")
        return os.pwrite(memory.fileno(), b"\0", address) == 1


def _timer_restore_ids() -> bool:
    return bool(libc.prctl(PR_TIMER_CREATE_RESTORE_IDS, _RESTORE_IDS_GET, 0, 0, 0) >= 0)


def _socket_passrights() -> bool:
    with socket.socket(socket.AF_UNIX) as sock:
        sock.getsockopt(socket.SOL_SOCKET, SO_PASSRIGHTS)
    return True


_PROBES: Final[dict[Feature, Callable[[], bool]]] = {
    Feature.EXTENSIBLE_RSEQ: lambda: bool(libc.getauxval(_AT_RSEQ_FEATURE_SIZE)),
    Feature.RSEQ_FLAGS: lambda: bool(libc.getauxval(_AT_RSEQ_FEATURE_SIZE) > ORIGINAL_BYTES),
    Feature.EVENTFD_SEMAPHORE_INFO: _eventfd_semaphore_info,
    Feature.DROPPABLE_MAPPINGS: _droppable_mappings,
    Feature.PAGEMAP_SCAN: _pagemap_scan,
    Feature.WRITE_TRACKING: lambda: _pagemap_scan() and _userfaultfd(userfaultfd.WRITE_PROTECT_ASYNC),
    Feature.OPEN_PERMISSION: _open_permission,
    Feature.SOFT_DIRTY: _soft_dirty,
    Feature.GUARD_REGION_SCAN: functools.partial(_pagemap_scan, PAGE_IS_GUARD),
    Feature.TIMER_RESTORE_IDS: _timer_restore_ids,
    Feature.SOCKET_PASSRIGHTS: _socket_passrights,
    Feature.UNTRACED_ACCESS: _untraced_access,
}


def is_merging_pages() -> bool:
    """Whether the kernel's same-page merging, KSM, runs.  That can change at any time."""
    with contextlib.suppress(FileNotFoundError), open("/sys/kernel/mm/ksm/run") as switch:
        return switch.read().strip() == "1"
    return False
