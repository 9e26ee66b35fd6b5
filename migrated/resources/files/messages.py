"""The sections of regular files.  Pure."""

import msgspec

from migrated.wire.messages import Captured, Prepare, Section


class MemfdState(msgspec.Struct):
    """A memfd: inode number, name, size, seals (F_GET_SEALS), data by offset, permissions and owner.

    `attachment`: if not 0, the data is in that attachment instead.
    """

    inode: int
    name: str
    size_bytes: int
    seals: int
    parts: list[tuple[int, bytes]]
    mode: int = 0o777
    uid: int = 0
    gid: int = 0
    attachment: int = 0


class FilePlan(Section):
    """What the guest shim needs to know about the tree's files.

    `tracked`: the root's descriptors whose final offset home needs.  `file_systems`: the types of home's file systems,
    by mount point.  `mount_facts`: the id and the flags that statvfs(3) reports for the local ones.
    """

    carriers = (Prepare,)
    tracked: dict[str, int] = {}
    has_tmpfiles: bool = False
    file_systems: dict[str, str] = {}
    mount_facts: dict[str, tuple[int, int]] = {}


class WatchedOffsets(Section):
    """The contested offsets (see shared_offsets.py).

    `at_home`: the descriptors that had marks at departure.  `logs`: those of logs, each with their inode numbers.
    """

    carriers = (Prepare,)
    at_home: list[int] = []
    logs: dict[int, list[int]] = {}


class MemoryFiles(Section):
    """The memfds of a returning tree."""

    carriers = (Captured,)
    own_memory: list[MemfdState] = []


class LaterMounts(Section):
    """For a placed job: the `file_systems` and `mount_facts` that replace those of its standing jail."""

    carriers = (Prepare,)
    later_mounts: tuple[dict[str, str], dict[str, tuple[int, int]]] | None = None
