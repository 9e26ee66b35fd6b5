"""The messages and sections of regular files.  Pure."""

from __future__ import annotations

import msgspec

from migrated.wire.messages import Captured, Delivery, Message, Prepare, Section


class OffsetMoved(Message, tag="OffsetMoved"):
    """The sender's offset of the file that was descriptor `fd` at departure.

    `as_told` marks an acknowledgement: the sender has applied the offset that the other side reported.  `serial`:
    counts home's reports for this file, one of which can overtake another at a sync point; 0 if they are not counted.
    """

    delivery = Delivery.UPDATE
    fd: int
    offset: int
    as_told: bool = False
    serial: int = 0


class SyncRequest(Message, tag="SyncRequest"):
    """From the host: the job is at a sync point, and waits for the SyncAnswer with this number."""

    is_effect = False
    is_observable = True
    number: int


class SyncAnswer(Message, tag="SyncAnswer"):
    """From home: it has carried out all earlier messages, and has sent its changed offsets."""

    is_effect = False
    delivery = Delivery.URGENT
    number: int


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

    `tracked`: the root's descriptors whose final offset home needs.  `followed`: inode and offset of the descriptors
    that shared_offsets.py synchronizes.  `file_systems`: the types of home's file systems, by mount point.
    `mount_facts`: the id and the flags that statvfs(3) reports for the local ones.
    """

    carriers = (Prepare,)
    tracked: dict[str, int] = {}
    followed: dict[int, tuple[int, int]] = {}
    has_tmpfiles: bool = False
    file_systems: dict[str, str] = {}
    mount_facts: dict[str, tuple[int, int]] = {}
    is_from_home: bool = False
    """Whether the tree had home's own open files until its dump."""


class MemoryFiles(Section):
    """The memfds of a returning tree."""

    carriers = (Captured,)
    own_memory: list[MemfdState] = []


class LaterMounts(Section):
    """For a placed job: the `file_systems` and `mount_facts` that replace those of its standing jail."""

    carriers = (Prepare,)
    later_mounts: tuple[dict[str, str], dict[str, tuple[int, int]]] | None = None
