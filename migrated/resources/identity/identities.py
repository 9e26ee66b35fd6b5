"""The identity (st_dev, st_ino) that each file in a jail has at home.

Home reports its numbers for the places that a jail does not get from MFS, and the guest shim pairs them with its own.
"""

import contextlib
import os
from collections.abc import Collection, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from migrated.core.devices import DeviceRow, FileIdentity, Identities, mount_point
from migrated.jail.jail import Jail
from migrated.jail.standing.packets import OWN_MOUNTS
from migrated.linux.cached_stat import stat_cached
from migrated.linux.procfs import read_mounts
from migrated.mfs.mount_point import mounted_here
from migrated.resources.identity.messages import HomeNumbers

_DEVICES: Final = ("null", "zero", "full", "random", "urandom", "tty", "fd", "stdin", "stdout", "stderr")
_RESTRICTED: Final = (1 << 64) - 1
"""The device of the first row, which matches no file and carries `HomeNumbers.restricted` to translate.c."""
_COMMON_LOG: Final = _RESTRICTED - 1
"""The device of the last rows, which carry the inode numbers of contested logs to translate.c."""
_FILES: Final = ("/dev", *(f"/dev/{name}" for name in _DEVICES))


def describe_home(run_dir: Path) -> HomeNumbers:
    """At home: the numbers that a guest shim needs."""
    places = _identities("", (*_file_systems(mounted_here(run_dir)), *_FILES))
    return HomeNumbers(places, restricted=_restricted_devices(), no_exec=_no_exec_points())


def pair_with_home(home: HomeNumbers, jail: Jail) -> Identities:
    """The translation for a jail whose root is MFS.  May block on home."""
    return _pair(home, jail.init_pid, _file_systems(jail.spec.mfs))


def pair_standing_jail(home: HomeNumbers, init_pid: int, cluster_files: str | None) -> Identities:
    """The translation for a standing jail, without /proc and /dev/pts, which differ by job.  May block on home."""
    return _pair(home, init_pid, [path for path in _file_systems(cluster_files) if path not in OWN_MOUNTS])


def with_logs(identities: Identities, inodes: Iterable[int]) -> Identities:
    """The translation for a job, with its contested logs."""
    return replace(identities, rows=(*identities.rows, *(DeviceRow(_COMMON_LOG, inode, 0, 0) for inode in inodes)))


def _pair(home: HomeNumbers, init_pid: int, mounts: Collection[str]) -> Identities:
    """A row for each of the file systems `mounts`, and one for each file in /dev."""
    here = _identities(f"/proc/{init_pid}/root", (*mounts, *_FILES))
    pairs = [(path, ours, home.places[path]) for path, ours in here.items() if path in home.places]
    systems = [DeviceRow(ours[0], 0, homes[0], 0) for path, ours, homes in pairs if path in mounts]
    files = [DeviceRow(*ours, *homes) for path, ours, homes in pairs if path in _FILES]
    return Identities(
        here["/"][0], (DeviceRow(_RESTRICTED, 0, *home.restricted), *systems, *files), no_exec=home.no_exec
    )


def _restricted_devices() -> tuple[int, int]:
    read_only = no_exec = 0
    for mount in read_mounts("self"):
        bit = 1 << os.minor(mount.device) % 64
        read_only |= bit if "ro" in mount.options else 0
        no_exec |= bit if "noexec" in mount.options else 0
    return read_only, no_exec


def _no_exec_points() -> dict[str, bool]:
    flags = {mount.point: "noexec" in mount.options for mount in read_mounts("self")}
    restricted = {point: flag for point, flag in flags.items() if flag}
    return {point: flag for point, flag in flags.items() if mount_point(point, restricted)}


def _file_systems(cluster_files: str | None) -> tuple[str, ...]:
    """The mount points whose files keep their inode numbers, if any can.  The root comes first."""
    return "/", "/proc", "/sys", "/sys/devices/system", "/dev/pts", *filter(None, [cluster_files])


def _identities(root: str, paths: Iterable[str]) -> dict[str, FileIdentity]:
    found = {}
    for path in paths:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            status = os.lstat(root + path) if path in _FILES else stat_cached(root + path)
            found[path] = status.st_dev, status.st_ino
    return found
