"""The checks of what this machine cannot do although nothing is broken, each with what follows from it.

Such a finding is "skipped", not "failed": jobs stay correct, but stay at home, run slower or cannot be recovered.
Changes nothing, and blocks on the name service and on local disks.
"""

import contextlib
import ctypes
import math
import os
import pwd
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path

from balancer.speed import STANDARD_SPEED
from migrated.core.devices import mount_point
from migrated.linux import kernel_features
from migrated.linux.disks.file_systems import ROOM_BYTES, FileSystem, file_system_named, room_bytes
from migrated.linux.kernel_features import Feature
from migrated.linux.switch_events import switch_event
from migrated.patcher.library import library_name, merged_glibc
from migrated.probe.maps import read_layout
from migrated.probe.mounts import kinds_of_mounts
from migrated.resources.identity.call_hooks import can_repeat_calls
from omdiscd.balancing import speed
from omdiscd.balancing.capacity import processors
from omdiscd.configuration.config import load_config, section
from omdiscd.configuration.sections import MigrationForm
from omdiscd.doctor.finding import Finding
from omdiscd.io.user_names import ordinary_accounts
from omprotocol import timeouts
from omprotocol.errors import MosixError
from omprotocol.paths import Paths

_SLOWEST_SPEED = STANDARD_SPEED / 10
"""An estimate of what the default time-outs allow for.  An emulated processor is slower."""
_SLOWER_FILES = "jobs that are away use files more slowly"
_NO_ROLLBACK = "a job that has changed files is not recovered if its host is lost"
_NO_MERGING = "{} is off, so guests share no forked data"
_NOTIFY_LIMITS = {
    "inotify/max_user_instances": (128, "a job may be refused, or stay on its host, for want of an instance"),
    "inotify/max_user_watches": (8192, _SLOWER_FILES),
    "inotify/max_queued_events": (16384, _SLOWER_FILES),
    "fanotify/max_user_groups": (128, "programs may not be placed, and jobs may lose their recovery points"),
    "fanotify/max_user_marks": (8192, "a job that changes many files loses its recovery point"),
    "fanotify/max_queued_events": (16384, "a job loses its recovery point when its files are used much"),
}
"""The sysctls below fs: the least that a kernel has by default, and what follows from less."""
_FALLBACKS = {
    Feature.WRITE_TRACKING: "a move freezes a process for longer (Linux 6.7 helps)",
    Feature.GUARD_REGION_SCAN: "a process with guard regions does not move (Linux 6.15 helps)",
}


def check_abilities(paths: Paths) -> list[Finding]:
    """Check this machine.  Any user but root learns only of its own home folder."""
    own_speed = speed.kept_speed(paths.state_dir) or speed.estimate()
    accounts = [one for one in ordinary_accounts() if os.geteuid() in (0, one.pw_uid)]
    return [
        *home_folders(accounts, kinds_of_mounts(os.getpid())),
        *c_library(),
        *notifications(Path("/proc/sys/fs")),
        *_features(paths),
        *time_outs(own_speed * min(1.0, processors()), timeouts.scale()),
    ]


def home_folders(accounts: Iterable[pwd.struct_passwd], kinds: dict[str, str]) -> list[Finding]:
    """What the file systems of these accounts' folders lack.  `kinds`: the type of each mount point."""
    by_mount: defaultdict[str, list[pwd.struct_passwd]] = defaultdict(list)
    for account in accounts:
        parent, name = os.path.split(os.path.normpath(account.pw_dir))  # the folder's own server may hang
        if point := mount_point(os.path.join(os.path.realpath(parent), name), kinds):
            by_mount[point].append(account)
    places, limits = [f"{point} ({kinds[point]})" for point in by_mount], []
    for place, (point, owners) in zip(places, by_mount.items(), strict=True):
        system = file_system_named(kinds[point])
        if lacks := _lacks_of(system):
            limits.append(f"on {place}, {'; '.join(lacks)}; ext4, XFS and btrfs have no such limit")
        if system.is_local and (full := sum(map(_is_nearly_full, owners))):
            limits.append(
                f"on {place}, the disk or a quota leaves {full} of {len(owners)} home folders less than "
                f"{ROOM_BYTES >> 30} GiB, so jobs that are away write there more slowly, and are not recovered once "
                "they have overwritten or removed a file; make room"
            )
    return _limited("home-folders", limits, f"on {', '.join(places)}" if places else "there is none")


def _lacks_of(system: FileSystem) -> list[str]:
    lacks = {
        _NO_ROLLBACK: not system.is_watched,
        _SLOWER_FILES: not system.is_watched,
        "programs that are stored there are not placed": not system.is_local,
        "a process that watches files there with inotify does not move": not system.has_handles,
        "a job moves only if root may search its directories and read its programs": system.is_served,
    }
    return [what for what, holds in lacks.items() if holds]


def _is_nearly_full(account: pwd.struct_passwd) -> bool:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError, PermissionError), contextlib.ExitStack() as held:
        held.callback(os.close, fd := os.open(account.pw_dir, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC))
        return room_bytes(fd, (account.pw_uid, account.pw_gid)) < ROOM_BYTES
    return False


def c_library() -> list[Finding]:
    """What the hooks cannot do with this process's C library, which is the system's."""
    mappings, limits = read_layout(os.getpid()), []
    name = library_name(mappings)
    if not can_repeat_calls(mappings, ctypes.string_at):
        limits.append(
            f"the code of {name} is not known, so a program with a signal handler without SA_RESTART, such as Python, "
            "runs only at home; upgrade openMosix"
        )
    if merged_glibc(mappings) is None:
        limits.append(f"{name} is not glibc 2.34 or later, so processes that share POSIX semaphores do not move")
    return _limited("c-library", limits, name)


def notifications(sysctls: Path) -> list[Finding]:
    """The limits of inotify and fanotify in the directory `sysctls`."""
    limits = []
    if not (sysctls / "fanotify").exists():
        limits.append(f"the kernel has no fanotify, so {_NO_ROLLBACK}; boot one built with CONFIG_FANOTIFY")
    for name, (least, follows) in _NOTIFY_LIMITS.items():
        if (sysctls / name).exists() and (value := int((sysctls / name).read_text())) < least:
            limits.append(f"fs.{name.replace('/', '.')} is {value}, so {follows}; raise it to {least} or more")
    return _limited("notifications", limits, "the limits of inotify and fanotify suffice")


def _may_merge_pages(paths: Paths) -> bool:
    try:
        return section(
            load_config(paths.config_file).migration, MigrationForm, paths.config_file, "migration"
        ).merge_pages
    except MosixError:  # the check of the configuration reports that
        return False


def idle_polling() -> list[str]:
    """Why the shims of an idle job must keep polling; empty if they need not."""
    try:
        with switch_event(os.getpid()):
            return []
    except OSError as error:
        return [f"a sleeping job away costs more CPU time ({error.strerror})"]


def _features(paths: Paths) -> list[Finding]:
    if os.geteuid():
        return [Finding("features", "skipped", "only root can probe the kernel's optional features")]
    limits = []
    if not kernel_features.has(Feature.OPEN_PERMISSION):
        limits.append(
            "the kernel cannot delay an open, so no program is placed, and a process that maps a file shared runs at "
            "home; boot one built with CONFIG_FANOTIFY_ACCESS_PERMISSIONS"
        )
    fallbacks = [follows for feature, follows in _FALLBACKS.items() if not kernel_features.has(feature)]
    fallbacks += idle_polling()
    if not kernel_features.is_merging_pages():
        fallbacks.append(_NO_MERGING.format("KSM"))
    elif not _may_merge_pages(paths):
        fallbacks.append(_NO_MERGING.format("merge_pages"))
    return _limited("features", limits, "; ".join(["programs can be placed", *fallbacks]))


def time_outs(own_speed: float, scale: int) -> list[Finding]:
    """`own_speed`: that of one CPU, or of a smaller quota, in openMosix's units."""
    needed = min(timeouts.SCALE_MAX, math.ceil(_SLOWEST_SPEED / own_speed))
    why = (
        f"this node has {own_speed / STANDARD_SPEED:.0%} of the standard speed, so moves may time out, and others may "
        f"declare it down; set [timeouts] scale = {needed} on all nodes"
    )
    return _limited("time-outs", [why] * (needed > scale), f"[timeouts] scale = {scale} suits this node's speed")


def _limited(check: str, limits: Sequence[str], otherwise: str) -> list[Finding]:
    return [Finding(check, "skipped", text) for text in limits] or [Finding(check, "ok", otherwise)]
