"""Public names of release 0.1.0 whose successors take other arguments.  Only aliases.py refers to this module."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Sequence

from migrated.jail.ancestors import AncestorChain
from migrated.jail.spec import JailSpec
from migrated.linux import cgroup_limits
from migrated.linux.cgroups import write_file
from migrated.survey import retry


class Chain(AncestorChain):
    """An `AncestorChain` without a memory cgroup."""

    def __init__(self, spec: JailSpec, sock: socket.socket, tty_fd: int | None) -> None:
        super().__init__(spec, sock, tty_fd, None)


class GuestLimits(cgroup_limits.GuestLimits):
    """The cgroups of one jail, given by their directories."""

    create = staticmethod(cgroup_limits.GuestLimits.create)
    of = staticmethod(cgroup_limits.GuestLimits.of)

    def __init__(self, paths: list[str], freezer_parent: str | None = None) -> None:
        super().__init__(groups={path: path for path in paths})
        self.freezer_parent = freezer_parent

    def join(self) -> None:
        """Move the single-threaded caller into each group, or into its `helpers` if it has one.  Raises OSError."""
        for path in self.paths:
            helpers = os.path.join(path, "helpers")
            write_file(helpers if os.path.isdir(helpers) else path, "cgroup.procs", 0)


async def until_settled(is_unsettled: Callable[[Sequence[int]], bool], family: Sequence[int]) -> None:
    """`retry.until_settled`, whose second argument has another name."""
    await retry.until_settled(is_unsettled, family)
