"""The machines that a node has known as members, by their node IDs.  Pure.

Unlike the member list, this outlasts the daemon, and follows a machine from one address and number to the next.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from omdiscd.core.roster import MEMBERS_MAX

_FORMER_MAX: Final = 8


class KnownNode(msgspec.Struct, frozen=True):
    """A machine as it was last heard.  `node_id` is empty if its release has none.

    `since`: when it was first heard, in seconds of the epoch.  `former`: its earlier numbers, the oldest first.
    """

    node: int
    address: str
    gossip_port: int
    name: str = ""
    node_id: str = ""
    since: float = 0.0
    former: tuple[int, ...] = ()

    @property
    def key(self) -> str | int:
        """What tells it from all others."""
        return self.node_id or self.node


class KnownNodes(msgspec.Struct):
    """The known machines, this one included.  The one heard last is at the end."""

    nodes: list[KnownNode] = []

    def __iter__(self) -> Iterator[KnownNode]:
        return iter(self.nodes)

    def note(self, heard: KnownNode) -> bool:
        """Record a member.  Returns whether that is news."""
        before = next((one for one in self.nodes if one.key == heard.key), None)
        if before is not None:
            former = (number for number in dict.fromkeys((*before.former, before.node)) if number != heard.node)
            heard = msgspec.structs.replace(heard, since=before.since, former=tuple(former)[-_FORMER_MAX:])
        if heard == before:
            return False
        others = [one for one in self.nodes if one.key not in (heard.key, heard.node)]  # the latter: now upgraded
        self.nodes = [*others[-MEMBERS_MAX:], heard]
        return True

    def successor(self, number: int) -> int:
        """The number of the machine that has last given up `number`; 0 if there is none."""
        return next((one.node for one in reversed(self.nodes) if number in one.former), 0)

    def has_had(self, node: int, number: int) -> bool:
        """Whether the machine that is now `node` has had `number` before."""
        return any(one.node == node and number in one.former for one in self.nodes)
