"""What the shims tell each other about locks."""

from typing import Final

from migrated.wire.messages import Captured, Prepare, Section

IN_FLIGHT: Final = 0
"""Stands for the PID of an open file that is only in flight.  Its number is `OpenFile.fd`."""


class InheritedInodes(Section):
    """The inode numbers of the regular files that a placed job inherits."""

    carriers = (Prepare,)
    inherited_inodes: list[int] = []


class LockedInodes(Section):
    """The inode numbers of the files on which a deputy holds a record lock, and a lock of any kind."""

    carriers = (Prepare,)
    record_locked: list[int] = []
    any_locked: list[int] = []


class Lockers(Section):
    """The processes of a placed job that have asked for a lock, by their PIDs in the standing jail.

    `own_pids`: the PID that each of them has in the job.
    """

    carriers = (Captured,)
    lockers: list[int] = []
    own_pids: list[int] = []


class WithoutFlock(Section):
    """PID and number of descriptors that are known to hold no flock(2) lock that was taken while away.

    `lock_holders`: PID and number of descriptors that may hold a lock, with the type and offset from FLOCK_QUERY.
    """

    carriers = (Captured,)
    without_flock: list[tuple[int, int]] = []
    lock_holders: list[tuple[int, int, int, int]] = []
