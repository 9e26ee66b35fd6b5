"""The machines that a node has known as members, by their node IDs.  Pure.

Unlike the member list, this outlasts the daemon, and follows a machine from one address and number to the next.
"""

from collections.abc import Collection, Iterator
from typing import Final

import msgspec

from omdiscd.core.roster import MEMBERS_MAX

_FORMER_MAX, _RETIRED_MAX, _SHUT_OUT_MAX = 8, 16, 256
_ID_PREFIX_MIN: Final = 8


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
    """The known machines, this one included.  The one heard last is at the end.

    `shut_out`: those that were removed.  `retired_keys`: the cluster keys that this node had before such a removal.
    """

    nodes: list[KnownNode] = []
    shut_out: list[KnownNode] = []
    retired_keys: list[bytes] = []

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
        self.shut_out = [one for one in self.shut_out if one.key != heard.key]  # it has been invited again
        return True

    def has(self, node_id: str) -> bool:
        """Whether the machine with this node ID is known, and not shut out."""
        return bool(node_id) and any(one.node_id == node_id for one in self.nodes)

    def called(self, name: str) -> list[KnownNode]:
        """The machines whose number, address or host name is `name`, or whose node ID begins with it."""
        may_be_id = len(name) >= _ID_PREFIX_MIN
        return [
            one
            for one in self.nodes
            if name in (str(one.node), one.address, one.name) or (may_be_id and one.node_id.startswith(name))
        ]

    def after_key_change(self, old_key: bytes, members: Collection[str]) -> KnownNodes:
        """What is known once all machines but those with these node IDs are shut out."""
        return KnownNodes(
            [one for one in self.nodes if one.node_id in members],
            [*self.shut_out, *(one for one in self.nodes if one.node_id not in members)][-_SHUT_OUT_MAX:],
            [*self.retired_keys, old_key][-_RETIRED_MAX:],
        )

    def successor(self, number: int) -> int:
        """The number of the machine that has last given up `number`; 0 if there is none."""
        return next((one.node for one in reversed(self.nodes) if number in one.former), 0)

    def has_had(self, node: int, number: int) -> bool:
        """Whether the machine that is now `node` has had `number` before."""
        return any(one.node == node and number in one.former for one in self.nodes)
