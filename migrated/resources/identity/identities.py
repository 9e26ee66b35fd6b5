"""The identity (st_dev, st_ino) that each file in a jail has at home.

Home reports its numbers for the places that a jail does not get from MFS, and the guest shim pairs them with its own.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Container, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from migrated.core.devices import DeviceRow, FileIdentity, Identities
from migrated.jail.jail import Jail
from migrated.jail.standing.packets import OWN_MOUNTS
from migrated.linux import syscalls
from migrated.linux.cached_stat import stat_cached
from migrated.linux.libc import libc
from migrated.mfs.dfsa.identical import identical, inode_fingerprints
from migrated.mfs.dfsa.mount_point import mounted_here
from migrated.resources.identity.messages import HomeNumbers
from migrated.resources.identity.mount_tables import read_mount_tables

_DEVICES: Final = ("null", "zero", "full", "random", "urandom", "tty", "ptmx", "fd", "stdin", "stdout", "stderr")
_FILES: Final = ("/dev", *(f"/dev/{name}" for name in _DEVICES))
_CLONE_FS, _CLONE_NEWNS = 0x200, 0x20000
_SYS_OPEN_TREE, _OPEN_TREE_CLONE, _AT_FDCWD = 428, 1, -100
_REMEMBERED_MAX: Final = 100_000
_ONLY_HERE: Final = 1 << 62
"""Sets apart the inode number of a file that only the host has, as one in __pycache__ may be."""


def describe_home(run_dir: Path) -> HomeNumbers:
    """At home: the numbers that a guest shim needs."""
    numbered = inode_fingerprints(run_dir)
    places = _identities("", (*_file_systems(mounted_here(run_dir)), *_FILES, *numbered))
    return HomeNumbers(places, numbered, read_mount_tables())


def pair_with_home(home: HomeNumbers, jail: Jail, run_dir: Path) -> Identities:
    """The translation for a jail whose root is MFS.  May block on home."""
    cloned = set(identical(home.inode_fingerprints, inode_fingerprints(run_dir)))
    copies, mounts = set(jail.spec.dfsa), _file_systems(jail.spec.mfs)
    here = _identities(f"/proc/{jail.init_pid}/root", (*mounts, *_FILES, *copies))
    pairs = {path: (found, home.places[path]) for path, found in here.items() if path in home.places}
    # A tree with home's inode numbers needs only another device number, if it is the same for all trees on its device.
    wanted = {(here[path][0], pairs[path][1][0] if path in cloned and path in pairs else 0) for path in copies}
    trees = [
        DeviceRow(ours, 0, homes, 0) for ours, homes in wanted if homes and sum(one == ours for one, _ in wanted) == 1
    ]
    systems, files = _rows(here, home, mounts)
    asks = len(trees) < len(wanted)
    nameless = [DeviceRow(device, 0, device, 0) for device in _nameless_devices()] if asks else []
    return Identities(here["/"][0], (*systems[:1], *trees, *nameless, *systems[1:], *files), asks)


def pair_standing_jail(home: HomeNumbers, init_pid: int, cluster_files: str | None) -> Identities:
    """The translation for a standing jail, without /proc and /dev/pts, which differ by job.  May block on home."""
    mounts = [path for path in _file_systems(cluster_files) if path not in OWN_MOUNTS]
    here = _identities(f"/proc/{init_pid}/root", (*mounts, *_FILES))
    systems, files = _rows(here, home, mounts)
    return Identities(here["/"][0], (*systems, *files))


def _rows(here: dict[str, FileIdentity], home: HomeNumbers, mounts: Container[str]) -> tuple[list[DeviceRow], ...]:
    """The rows for the file systems `mounts`, and those for the files in /dev."""
    pairs = [(path, ours, home.places[path]) for path, ours in here.items() if path in home.places]
    return (
        [DeviceRow(ours[0], 0, homes[0], 0) for path, ours, homes in pairs if path in mounts],
        [DeviceRow(*ours, *homes) for path, ours, homes in pairs if path in _FILES],
    )


def copied_devices(jail: Jail) -> frozenset[int]:
    """The devices of the directories that a jail has from its host (DFSA)."""
    return frozenset(device for device, _ in _identities(f"/proc/{jail.init_pid}/root", jail.spec.dfsa).values())


class HomeCopies:
    """Looks up at home the files that a jail has from its host (DFSA), if their inode numbers differ there."""

    def __init__(self, jail: Jail) -> None:
        """Raises OSError."""
        self._trees = tuple(f"{path}/" for path in jail.spec.dfsa)
        self._found: dict[FileIdentity, FileIdentity] = {}
        with ThreadPoolExecutor(1) as own_thread:
            self._root = own_thread.submit(_uncovered_root, jail.init_pid).result()

    def identity(self, fd: int, here: FileIdentity, identities: Identities) -> FileIdentity:
        """The identity at home of the host's file `fd`, which is `here` on the host.  May block on home."""
        if here in self._found:
            return self._found[here]
        path = os.readlink(f"/proc/self/fd/{fd}")
        if not f"{path}/".startswith(self._trees):
            return here
        try:
            status = os.stat(f".{path}", dir_fd=self._root, follow_symlinks=False)
        except OSError:
            return here[0], here[1] ^ _ONLY_HERE
        found = identities.at_home(status.st_dev, status.st_ino, status.st_atime_ns // 10**9, status.st_mode)
        assert found is not None
        if len(self._found) < _REMEMBERED_MAX:
            self._found[here] = found[:2]
        return found[:2]

    def close(self) -> None:
        os.close(self._root)


def _uncovered_root(pid: int) -> int:
    """A copy of the jail's root mount, without the mounts on it.  The calling thread stays in the jail's namespace."""
    with open(f"/proc/{pid}/ns/mnt", "rb") as namespace:
        syscalls.unshare(_CLONE_FS)
        syscalls.set_namespace(namespace.fileno(), _CLONE_NEWNS)
    fd: int = libc.syscall(_SYS_OPEN_TREE, _AT_FDCWD, b"/", _OPEN_TREE_CLONE | os.O_CLOEXEC)
    if fd < 0:
        raise OSError("the root mount of the jail cannot be copied")
    return fd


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


def _nameless_devices() -> list[int]:
    """The device numbers of this kernel's pipes and sockets."""
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb"), socket.socket(socket.AF_UNIX) as sock:
        return [os.fstat(reader).st_dev, os.fstat(sock.fileno()).st_dev]
