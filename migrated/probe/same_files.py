"""Checks, before a restored copy runs, that it has the same files as its original.

CRIU reopens every file by its path, as root, and follows symbolic links.  The user controls many of those paths and may
change them during a move.  So the node that dumps adds a list of the files to the images, and the node that restores
compares the copy with that list at the post-restore barrier.
"""

import bisect
import itertools
import os
import stat
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

import msgspec

from migrated.core.deleted_suffix import DELETED
from migrated.core.devices import without_device
from migrated.core.reasons.staying import Why
from migrated.linux.cached_stat import size_and_mtime, stat_cached
from migrated.probe.paths import read_own_links
from migrated.probe.sockets.fds_in_flight import peeked, sockets_with_descriptors
from migrated.probe.status import read_facts
from omprotocol.errors import MosixError

IMAGE: Final = "openmosix-files.img"
_NOT_BY_PATH: Final = (b"/memfd:", b"/dev/zero", b"/SYSV", b"/[aio]")
_NODE_LOCAL: Final = (b"/proc/", b"/sys/", b"/dev/")
_MAPPED: Final = "map_files/"
_SENT: Final = "sent/"
_GHOST: Final = b".ghost"
_DELETED: Final = DELETED.encode()


class OpenedFile(msgspec.Struct, frozen=True, array_like=True):
    """The identity of a file that a process has open or mapped.

    `is_served`: it comes from home's file server.  `is_hosts`: it is one of the host's own files in a jail.
    `version`: the size and modification time of a regular file.
    """

    path: bytes
    inode: int
    mode: int
    uid: int
    gid: int
    is_served: bool = False
    is_hosts: bool = False
    version: tuple[int, int] | None = None


class _Listed(msgspec.Struct, frozen=True, array_like=True):
    """The files of one process of user `uid`, by *place*: the name of the link below /proc/PID, such as "fd/3"."""

    uid: int
    files: dict[str, OpenedFile]


def list_files(pids: Mapping[int, int], served_jail: int | None = None) -> dict[str, bytes]:
    """Build the image that lists the files of a frozen tree.  Raises OSError, MosixError.

    `pids`: maps each PID in the tree's own namespace to the PID on this machine.  `served_jail`: the init process of
    the tree's jail, if that jail's root comes from home's file server.
    """
    listed = {}
    for inner, pid in pids.items():
        if (facts := read_facts(pid)).state not in "ZX":
            files = _with_paths(pid, _opened(pid, served_jail))
            listed[inner] = _Listed(facts.uids[3], {place: one for place, one in files.items() if _has_path(one)})
    return {IMAGE: msgspec.msgpack.encode(listed)}


def without_mappings(images: dict[str, bytes], addresses: Mapping[int, Collection[int]]) -> dict[str, bytes]:
    """The images, with a list that omits the mappings at `addresses`, by PID: the copy will not have them."""
    listed = msgspec.msgpack.decode(images[IMAGE], type=dict[int, _Listed])
    for pid, starts in addresses.items():
        files = listed[pid].files
        for place in [place for place in files if place.startswith(_MAPPED) and _addresses(place).start in starts]:
            del files[place]
    return images | {IMAGE: msgspec.msgpack.encode(listed)}


def without_descriptors(images: dict[str, bytes], numbers: Collection[int]) -> dict[str, bytes]:
    """The images, with a list that omits these descriptors of every process."""
    listed = msgspec.msgpack.decode(images[IMAGE], type=dict[int, _Listed])
    for process, number in itertools.product(listed.values(), numbers):
        process.files.pop(f"fd/{number}", None)
    return images | {IMAGE: msgspec.msgpack.encode(listed)}


def check_files(images_dir: Path, pids: Mapping[int, int], served_jail: int | None) -> None:
    """Raise MosixError unless the restored copies have the listed files.  Arguments as for `list_files`.

    Also raises OSError, KeyError, ValueError.
    """
    for inner, listed in msgspec.msgpack.decode((images_dir / IMAGE).read_bytes(), type=dict[int, _Listed]).items():
        copies = _opened(pids[inner], served_jail)
        doubtful = {}
        for place, found in _find_places(listed.files, copies).items():
            if found is None and place.startswith(_SENT):
                continue  # in flight in a socket that stays at home
            if found is None:
                raise _mismatch_error(listed.files[place])
            if not _is_same_inode(listed.files[place], copies[found]):
                doubtful[place] = found
        copies = _with_paths(pids[inner], {found: copies[found] for found in doubtful.values()})
        for place, found in doubtful.items():
            if not is_same_file(listed.files[place], copies[found], listed.uid):
                raise _mismatch_error(listed.files[place])


def is_same_file(original: OpenedFile, copy: OpenedFile, uid: int) -> bool:
    """Whether `copy` is `original`, or a legitimate substitute for it in a process of user `uid` on another node."""
    if stat.S_IFMT(original.mode) != stat.S_IFMT(copy.mode):
        return False
    if _is_same_inode(original, copy):
        return True
    is_alike = _is_alike(original, copy)
    if stat.S_ISFIFO(copy.mode):  # relayed through a pipe of ours
        return not copy.path.startswith(b"/") or copy.path.endswith(_DELETED) or copy.is_served or is_alike
    if stat.S_ISCHR(copy.mode):  # a terminal is relayed through another
        return original.path.startswith(b"/dev/") and copy.path.startswith(b"/dev/")
    if copy.path.endswith((_DELETED, _GHOST)):  # recreated; CRIU removes such a directory only after the barrier
        return original.path.endswith(_DELETED) and (copy.is_served or copy.uid in (original.uid, uid))
    if (original.path + b"/").startswith(_NODE_LOCAL) and not original.path.startswith(b"/dev/shm/"):
        return original.path == copy.path
    return (original.is_hosts or copy.is_hosts) and original.path == copy.path and is_alike


def _is_same_inode(original: OpenedFile, copy: OpenedFile) -> bool:
    """Compare inode numbers, and mode and owner too, as a number is unique only within one file system.

    For a served file the number is enough: the file server opens it with the user's rights anyway.
    """
    is_same_number = original.inode == copy.inode
    if stat.S_ISDIR(original.mode) and original.is_served != copy.is_served:
        is_same_number = without_device(original.inode) == without_device(copy.inode)
    return is_same_number and (_is_alike(original, copy) or copy.is_served)


def _is_alike(original: OpenedFile, copy: OpenedFile) -> bool:
    return (original.mode, original.uid, original.gid) == (copy.mode, copy.uid, copy.gid)


def _has_path(file: OpenedFile) -> bool:
    return file.path.startswith(b"/") and not file.path.startswith(_NOT_BY_PATH)


def _mismatch_error(original: OpenedFile) -> MosixError:
    path = os.fsdecode(original.path.removesuffix(_DELETED))
    reason = Why.COPY_GOT_OTHER_FILE(path=path)
    return MosixError("name-changed", reason.sentence).because(reason)


def _opened(pid: int, served_jail: int | None) -> dict[str, OpenedFile]:
    """The files of a stopped process by link name ("fd/3"), without their paths.  Never waits for a file server."""
    served_device = None if served_jail is None else stat_cached(f"/proc/{served_jail}/root").st_dev

    def file(link: str, path: bytes = b"") -> OpenedFile:
        status = stat_cached(link)
        is_served = status.st_dev == served_device
        is_hosts = served_device is not None and not is_served
        version = size_and_mtime(status) if stat.S_ISREG(status.st_mode) else None
        return OpenedFile(
            path, status.st_ino, status.st_mode, status.st_uid, status.st_gid, is_served, is_hosts, version
        )

    places = ["exe", "cwd", "root"]
    places += [f"{table}/{name}" for table in ("fd", "map_files") for name in os.listdir(f"/proc/{pid}/{table}")]
    files = {place: file(f"/proc/{pid}/{place}") for place in places}
    for fd in sockets_with_descriptors(pid):
        with peeked(pid, fd) as links:
            files |= {f"{_SENT}{fd}/{n}": file(link, os.fsencode(os.readlink(link))) for n, link in enumerate(links)}
    return files


def _with_paths(pid: int, files: dict[str, OpenedFile]) -> dict[str, OpenedFile]:
    places = [place for place, one in files.items() if not one.path]
    paths = zip(places, read_own_links(pid, places) if places else [], strict=True)
    return files | {place: msgspec.structs.replace(files[place], path=os.fsencode(path)) for place, path in paths}


def _find_places(wanted: Iterable[str], present: Collection[str]) -> dict[str, str | None]:
    """Map each /proc link name of the original to the copy's, or None.  Adjacent mappings may have been merged."""
    mappings = sorted((_addresses(place).start, place) for place in present if place.startswith(_MAPPED))

    def find(place: str) -> str | None:
        if place in present:
            return place
        if not place.startswith(_MAPPED):
            return None
        start = _addresses(place).start
        after = bisect.bisect_right(mappings, start, key=lambda mapping: mapping[0])
        return found if after and start in _addresses(found := mappings[after - 1][1]) else None

    return {place: find(place) for place in wanted}


def _addresses(place: str) -> range:
    start, end = place.removeprefix(_MAPPED).split("-")
    return range(int(start, 16), int(end, 16))
